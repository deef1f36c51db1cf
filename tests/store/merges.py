"""Merges a source into a target, as a command does, but without a network."""

import os
import stat
import tempfile
from contextlib import closing
from pathlib import Path
from typing import NamedTuple

from strew.content.manifest import Manifest
from strew.content.paths import is_strews
from strew.store.disk import DiskStore
from strew.store.ingest.scanning import KeptAttributes
from strew.store.merge.rules import Merged, MergeRules
from strew.store.merge.store import MergingStore
from strew.store.merge.target_paths import TargetPaths


class Outcome(NamedTuple):
    merged: Merged
    notes: str
    fetched_bytes: int
    bases: list[Manifest]
    manifest: Manifest


def merge(
    source: Path, target: Path, /, *, times: bool = False, share: float = 1.0, **flags
) -> Outcome:
    """`flags` are those of MergeRules. With a `share` below 1, the download is interrupted."""
    rules = MergeRules(**{"keeps_manifest": True, **flags})
    kept, bases = KeptAttributes(times=times, selection=rules.selection), []
    with tempfile.TemporaryDirectory() as folder, closing(DiskStore(Path(folder, "a"))) as origin:
        manifest = origin.ingest(source, kept=kept)
        place = TargetPaths.of(target, is_tree=manifest.is_tree)
        with closing(MergingStore(Path(folder, "b"), place, rules)) as store:
            if not store.begin(manifest, target).complete:
                store.reuse(
                    manifest.id, lambda _: None, on_content=lambda old, _: bases.append(old)
                )
            missing = list(store.bitfield(manifest.id).missing())
            missing = missing[: int(share * len(missing))]
            for index in missing:
                store.put(manifest.id, index, origin.read(manifest.id, index))
            if share == 1:
                store.finish(manifest.id)
                served = 0 if store.merged.failure else manifest.chunk_count
                for index in range(served):  # it goes on serving
                    assert store.read(manifest.id, index) == origin.read(manifest.id, index)
            notes = "\n".join(store.notes(manifest.id))
            return Outcome(store.merged, notes, sum(map(manifest.length, missing)), bases, manifest)


def write(top: Path, files: dict[str, str | bytes]) -> Path:
    """Give a folder these files, beside those that it has."""
    top.mkdir(parents=True, exist_ok=True)
    for path, content in files.items():
        (top / path).parent.mkdir(parents=True, exist_ok=True)
        (top / path).write_bytes(content.encode() if isinstance(content, str) else content)
    return top


def edit_unnoticed(file: Path, text: str) -> None:
    """Write as many bytes as a file has, and set its time back."""
    status = file.stat()
    assert len(text) == status.st_size
    file.write_text(text)
    os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))
    after_a_tick(file)


def after_a_tick(file: Path) -> None:
    """Give a file a later ctime than all that strew has written: the disk's clock may be coarse."""
    status = file.stat()
    while file.stat().st_ctime_ns <= status.st_ctime_ns:
        os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))


def texts(top: Path) -> dict[str, str]:
    """The text of each file below a folder, without strew's hidden ones."""
    return {path: found[1].decode() for path, found in picture(top).items() if found[0] == "file"}


def picture(top: Path, *, times: bool = False) -> dict[str, tuple]:
    """The kind, the content, the permissions and perhaps the time of all in a folder."""
    found = {}
    for folder, folders, names in os.walk(top):
        folders[:] = [name for name in folders if not is_strews(name)]
        for name in (".", *folders, *(name for name in names if not is_strews(name))):
            path = Path(folder, name)
            status = path.lstat()
            if stat.S_ISLNK(status.st_mode):
                what = ("link", os.readlink(path))
            elif stat.S_ISREG(status.st_mode):
                what = ("file", path.read_bytes())
            else:
                what = ("folder" if stat.S_ISDIR(status.st_mode) else "other", None)
            mode, time_s = stat.S_IMODE(status.st_mode), int(status.st_mtime) * times
            found[str(path.relative_to(top))] = (*what, mode, time_s)
    return found
