"""What was downloaded, and where it is. It is found again without a tracker, and programs need not
read it.

Each artifact has a folder of records, with its manifest, a file for each place and one for each
name. Records of places on this machine's disks are in its state folder. Those of places that
machines share are in the data folder, where the other machines find them if they share that too.
Records are only hints: the mark at a place says whether its files are unchanged."""

import os
import shutil
import stat
from collections.abc import Iterator
from contextlib import closing, suppress
from functools import lru_cache
from pathlib import Path

import msgspec

from strew.api.formats.places import signature_of
from strew.client.local_nodes import OnDisk
from strew.client.machine.state_folder import nearest_folder, short_digest, state_folder
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId, artifact_id_of
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.protocol.publication import Publication
from strew.store.system.folders import folder_of
from strew.store.system.posix import is_local_disk, write_whole
from strew.store.system.private import make_private_folder
from strew.store.target.mark import Mark

ARTIFACTS_MAX = 256
"""Artifacts that are remembered. Each new download lists them all."""

PLACES_MAX = 16
"""Places that are remembered for one artifact. Opening a file may look at them all."""

_FOLDER, _MANIFEST, _WHOLE, _PLACE, _NAME = "downloaded", "manifest", "whole", "place-", "name-"

_Place = tuple[bytes, int, int]
"""A path, with the inode and the time of the last change of what is there."""


def remember_download(
    data: Path | None, manifest: Manifest, target: str, whole: Manifest | None = None
) -> None:
    """Record that an artifact was just installed, which may be an excerpt of `whole`. Failures
    are ignored."""
    with suppress(OSError, StrewError):
        home = state_folder(data)
        if data and not is_local_disk(target) and os.access(nearest_folder(data), os.W_OK):
            home = data
        if home is None:
            return
        folder = _folder_in(home, manifest.id)
        make_private_folder(folder)
        if _manifest_in(folder, manifest.id) is None:
            write_whole(folder / _MANIFEST, manifest.raw, durable=False)
        if whole is not None and whole.id != manifest.id:
            write_whole(folder / _WHOLE, whole.raw, durable=False)
        place = msgspec.msgpack.encode((os.fsencode(target), *_identity(target)))
        write_whole(_place_record(folder, target), place, durable=False)
        for old in sorted(folder.glob(f"{_PLACE}*"), key=os.path.getmtime)[:-PLACES_MAX]:
            old.unlink()
        for old in sorted(folder.parent.iterdir(), key=os.path.getmtime)[:-ARTIFACTS_MAX]:
            shutil.rmtree(old)


def remember_name(data: Path | None, fleet: str, publication: Publication) -> None:
    """Record a name of an artifact that is remembered. Failures are ignored."""
    content = msgspec.json.encode(publication)
    for folder in _folders_of(data, publication.artifact):
        record = folder / _name_record(fleet, publication.reference)
        with suppress(OSError):
            if not record.exists() or record.read_bytes() != content:
                write_whole(record, content, durable=False)


def remembered_names(data: Path | None, fleet: str) -> list[Publication]:
    """The versions of a fleet that were downloaded by name. Their signatures are not checked."""
    found = []
    for home in _homes(data):
        for record in (home / _FOLDER).glob(f"*/{_NAME}*"):
            with suppress(OSError, msgspec.DecodeError):
                publication = msgspec.json.decode(record.read_bytes(), type=Publication)
                if record.name == _name_record(fleet, publication.reference):
                    found.append(publication)
    return found


def remembered_manifest(data: Path | None, artifact: ArtifactId) -> bytes | None:
    """The manifest of an artifact that is still at one of its places."""
    for folder in _folders_of(data, artifact):
        if any(_marks(folder)) and (raw := _manifest_in(folder, artifact)) is not None:
            return raw
    return None


def marked_manifest(data: Path | None, mark: Mark) -> Manifest | None:
    """The manifest of the artifact that a mark names, wherever its files are now."""
    artifact = ArtifactId(mark.record.artifact)
    for folder in _folders_of(data, artifact):
        if (raw := _manifest_in(folder, artifact)) is not None:
            return Manifest.parse(raw)
    return None


def remembered_whole(data: Path | None, excerpt: ArtifactId) -> bytes | None:
    """The manifest from which an excerpt was last taken."""
    for folder in _folders_of(data, excerpt):
        with suppress(OSError):
            return (folder / _WHOLE).read_bytes()
    return None


def downloaded_file(
    data: Path | None, manifest: Manifest, entry_index: int, *, may_read: bool = False
) -> OnDisk | None:
    """A file of an earlier download, if nobody has replaced or changed it since. For `may_read` see
    `is_unchanged`."""
    inside = manifest.entries[entry_index].path if manifest.is_tree else ""
    for folder in _folders_of(data, manifest.id):
        for root, mark in _marks(folder):
            path = os.path.join(root, inside) if inside else root
            with suppress(OSError):
                status = os.lstat(path)
                if not (stat.S_ISREG(status.st_mode) and mark.has_file(inside, status)):
                    continue
                is_quiet = status.st_ctime_ns <= mark.changed_ns
                if is_quiet or (may_read and _have_content(manifest, root, mark, [inside])):
                    return OnDisk(path, signature_of(status))
    return None


def is_downloaded(
    data: Path | None, manifest: Manifest, target: Path, *, may_read: bool = False
) -> bool:
    """Whether an earlier download is at a target, complete and unchanged. For `may_read` see
    `is_unchanged`."""
    root = installed_path(target)
    return any(
        is_unchanged(manifest, root, mark, may_read=may_read)
        for folder in _folders_of(data, manifest.id)
        for _, mark in _marks(folder, root)
    )


def installed_path(target: Path) -> str:
    """The path that the store gives a target: links above it are resolved."""
    target = Path(os.path.abspath(target)) if target.name in ("", "..") else target
    return os.path.join(os.path.realpath(target.parent), target.name)


def is_unchanged(manifest: Manifest, root: str, mark: Mark, *, may_read: bool = False) -> bool:
    """Whether all entries of an artifact are below a path as its mark has them. A later ctime comes
    from an edit whose time was set back, or from a hard link. Such a file counts as changed, unless
    this `may_read` it and finds its content."""
    touched = touched_files(manifest, root, mark)
    if not touched or not may_read:
        return touched == []
    with suppress(OSError):
        return _have_content(manifest, root, mark, touched)
    return False


def touched_files(manifest: Manifest, root: str, mark: Mark) -> list[str] | None:
    """The files of an artifact below a path whose ctime is later than the mark's. None if an entry
    does not fit the mark at all."""
    touched = []
    try:
        for entry in manifest.entries:
            inside = entry.path if manifest.is_tree else ""
            path = os.path.join(root, inside) if inside else root
            status = os.lstat(path)
            if entry.kind == "dir":
                is_same = stat.S_ISDIR(status.st_mode)
            elif entry.kind == "link":
                is_same = os.readlink(path) == entry.target
            else:
                is_same = stat.S_ISREG(status.st_mode) and mark.has_file(inside, status)
                if entry.kind == "file" and status.st_ctime_ns > mark.changed_ns:
                    touched.append(inside)
            if not is_same:
                return None
    except OSError:
        return None
    return touched


def _have_content(manifest: Manifest, root: str, mark: Mark, paths: list[str]) -> bool:
    from strew.store.merge.installed import InstalledContent
    from strew.store.merge.tree import Tree

    with closing(Tree(root, is_tree=manifest.is_tree)) as files:
        return all(map(InstalledContent(files, mark, manifest).has, paths))


def _homes(data: Path | None) -> list[Path]:
    return [home for home in dict.fromkeys((state_folder(data), data)) if home is not None]


def _folder_in(home: Path, artifact: str) -> Path:
    return home / _FOLDER / artifact.removeprefix(ARTIFACT_ID_PREFIX)


def _folders_of(data: Path | None, artifact: str) -> list[Path]:
    return list(filter(os.path.isdir, (_folder_in(home, artifact) for home in _homes(data))))


def _place_record(folder: Path, root: str) -> Path:
    """The file that records a place. Its name depends on the inode too, because containers that
    share a data folder can have different disks at the same path."""
    return folder / (_PLACE + short_digest(f"{root}\0{os.lstat(root).st_ino}"))


def _name_record(fleet: str, reference: str) -> str:
    return _NAME + short_digest(f"{fleet}\0{reference}")


def _manifest_in(folder: Path, artifact: ArtifactId) -> bytes | None:
    with suppress(OSError):
        raw = (folder / _MANIFEST).read_bytes()
        return raw if artifact_id_of(raw) == artifact else None
    return None


def _marks(folder: Path, only: str | None = None) -> Iterator[tuple[str, Mark]]:
    """The places of an artifact that were not replaced since, or `only` one, with their marks."""
    for record in folder.glob(f"{_PLACE}*"):
        try:
            raw, inode, changed_ns = msgspec.msgpack.decode(record.read_bytes(), type=_Place)
            root = os.fsdecode(raw)
            if only not in (None, root) or _identity(root) != (inode, changed_ns):
                continue
            mark = _mark_of(root, inode, changed_ns)
        except (OSError, ValueError, msgspec.DecodeError):
            continue
        # a folder keeps its inode if its files are replaced one at a time
        if mark is not None and mark.record.artifact in ("", ARTIFACT_ID_PREFIX + folder.name):
            yield root, mark


def _identity(root: str) -> tuple[int, int]:
    """The inode of a place and the time of its last change. Another version at the same path has a
    mark too, and may have the same inode and times."""
    status = os.lstat(root)
    return status.st_ino, status.st_ctime_ns


@lru_cache(maxsize=4)
def _mark_of(root: str, _inode: int, _changed_ns: int) -> Mark | None:
    with folder_of(root) as (folder_fd, name):
        return Mark.read(folder_fd, name, name)
