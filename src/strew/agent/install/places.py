"""Where a node installs the artifacts of followed names.

flat      INTO/FILE                     one for each file name, the newest version
releases  INTO/NAME/releases/TAG/...    all versions side by side; INTO/NAME/current is a link
                                        to the active one (strew.agent.install.activating)

A place belongs to one NAME (strew.discovery.announce.places).
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Collection, Iterable
from itertools import chain, islice
from pathlib import Path
from typing import Protocol

from strew.agent.artifacts.running.targets import Followed
from strew.agent.install.followed_names import FollowedNames
from strew.agent.install.owners import Owners
from strew.content.digest import ARTIFACT_ID_PREFIX, ArtifactId
from strew.discovery.announce.patterns import name_of
from strew.discovery.announce.places import (
    CURRENT_LINK,
    RELEASES,
    nesting_of,
    newest_by_name,
    taken,
)
from strew.errors import NotFoundError
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, is_pointer, is_previous
from strew.store.disk import DiskStore
from strew.store.system.posix import disk_error
from strew.store.target import hidden
from strew.store.target.mark import Mark, mark_at
from strew.store.values import StoredArtifact
from strew.tasks import in_thread

DIGEST_CHARS = 8
"""Added to the folder of a version whose tag named another artifact before."""

_FILES_LOOKED_AT = 16
"""The folder of a release of one file has that file, and a few that are hidden or a user's."""


class Places(Protocol):
    """Decides where versions are installed. Each layout of the folder has a subclass."""

    def place_of(self, record: Publication) -> str:
        """The place of the version that a name refers to."""

    def names_at(self, place: str, names: FollowedNames) -> Iterable[Publication]:
        """The names of what may be at a place, the one that counts first."""

    async def find_owner(self, place: str, names: FollowedNames) -> None:
        """Learn from the files at a place whose they are, if that is unknown and matters. Raises
        DiskError."""

    def refusal(self, record: Publication, names: FollowedNames) -> str:
        """Why a version may not have its place, which is another NAME's; empty if it may."""

    def has(self, path: Path) -> bool:
        """Whether an installed artifact is where it belongs."""

    def has_other(self, name: str, artifact: ArtifactId) -> bool:
        """Whether programs find another version than this one under a file name, or under a NAME
        if versions stay beside each other. True if the disk does not tell."""

    def targets(
        self, publications: Collection[Publication], under_way: Collection[str]
    ) -> list[Followed]:
        """Where to install what trusted names name. `under_way` are artifacts that are being
        fetched. Call this in a thread."""

    def upcoming(self, notice: Publication) -> Followed:
        """Where `targets` will most likely install the version that a notice names. The place is
        not reserved. Call this in a thread."""

    def successor(self, stored: StoredArtifact, names: FollowedNames) -> ArtifactId | None:
        """The other artifact that has the name under which this one was installed beside it."""


class FlatPlaces:
    """Each version replaces the one before with the same file name, which is its place."""

    def __init__(self, into: Path, owners: Owners) -> None:
        self._into = into
        self._owners = owners

    def place_of(self, record: Publication) -> str:
        return record.name

    def names_at(self, place: str, names: FollowedNames) -> Iterable[Publication]:
        """The names of what may be at a place. The last published name counts, of those that are
        released. `previous` only says where to go back to: it counts if there is no other."""
        found = names.released(names.of_file(place))
        last = [record for record in found if is_previous(record.reference)]
        first = (record for record in reversed(found) if not is_previous(record.reference))
        return chain(first, reversed(last))

    async def find_owner(self, place: str, names: FollowedNames) -> None:
        """The mark of the files outlasts the data folder, and with it the saved owners."""
        if self._owners.holder(place, names) is not None:
            return
        records = names.of_file(place)
        if len(newest_by_name(records)) < 2:
            return
        try:
            mark = await in_thread(self._mark_at, place)
        except OSError as error:
            raise disk_error(error, "read", self._into / place) from None
        if found := [record for record in records if mark and mark.is_of(record.artifact)]:
            self._owners.installed(found[0], names)

    def refusal(self, record: Publication, names: FollowedNames) -> str:
        name, holder = name_of(record.reference), self._owners.holder(record.name, names)
        if holder is not None and holder.name == name:
            return ""
        records = names.of_file(record.name)
        owner = holder.name if holder is not None else next(iter(newest_by_name(records)), name)
        own = newest_by_name(names.released(records)).get(owner, holder)
        if owner == name or (own is not None and own.artifact == record.artifact):
            return ""
        return taken(record.name)

    def _mark_at(self, place: str) -> Mark | None:
        return mark_at(os.path.realpath(self._into / place))

    def has(self, path: Path) -> bool:
        return str(path.parent) == os.path.realpath(self._into) and not hidden.is_old(path.name)

    def has_other(self, name: str, artifact: ArtifactId) -> bool:
        try:
            mark = self._mark_at(name)
        except OSError:
            return True
        return mark is not None and mark.is_of(artifact) is False

    def targets(
        self, publications: Collection[Publication], under_way: Collection[str]
    ) -> list[Followed]:
        return [Followed(self._into, publication) for publication in publications]

    def upcoming(self, notice: Publication) -> Followed:
        return Followed(self._into, notice)

    def successor(self, stored: StoredArtifact, names: FollowedNames) -> ArtifactId | None:
        return None  # it is replaced in its place


class VersionPlaces:
    """Versions stay beside each other until retention deletes them. The place is the artifact."""

    def __init__(self, into: Path, store: DiskStore) -> None:
        self._into = into
        self._store = store
        self._folders: dict[Path, ArtifactId] | None = None
        """What is or was installed in each folder. None until the store was asked."""
        self._begun: dict[tuple[ArtifactId, Path], Path] = {}
        """The folder of each download, by its artifact and the folder of all its versions."""
        self._swept_count = 0
        """How many folders were left when those of deleted versions were last forgotten."""
        self._under_way: Collection[str] = ()
        """Artifacts that are being fetched by name. Other incomplete ones have no folder."""

    def place_of(self, record: Publication) -> str:
        return record.artifact

    def names_at(self, place: str, names: FollowedNames) -> Iterable[Publication]:
        """The names of the artifact at a place. The first name that it got as a version counts."""
        found = names.of_artifact(place)
        return sorted(found, key=lambda record: is_pointer(record.reference))

    async def find_owner(self, place: str, names: FollowedNames) -> None:
        """Do nothing, because the path of a version has its NAME."""

    def refusal(self, record: Publication, names: FollowedNames) -> str:
        return nesting_of(record.reference)

    def has(self, path: Path) -> bool:
        return release_folder(path, self._into) is not None

    def has_other(self, name: str, artifact: ArtifactId) -> bool:
        try:
            active = os.path.realpath(self._into / name / CURRENT_LINK, strict=True)
            return _has_version(Path(active), artifact) is False
        except (FileNotFoundError, NotADirectoryError):
            return False
        except OSError:
            return True

    def targets(
        self, publications: Collection[Publication], under_way: Collection[str]
    ) -> list[Followed]:
        """Choose the folder of each version, which is named by its tag. If another version has that
        folder, because the tag was moved, it keeps it, also if the index was lost."""
        root = Path(os.path.realpath(self._into))
        if self._folders is None:
            self._folders = {}
            for stored in self._store.artifacts():
                if stored.kind == "installed" and stored.path is not None:
                    folder = _release_below(root, stored.path)
                    if folder is not None:
                        self._take(folder, stored.artifact)
        self._under_way = {*under_way, *(publication.artifact for publication in publications)}
        if len(self._folders) > 2 * self._swept_count:
            self._swept_count = sum(bool(self._occupant_of(known)) for known in [*self._folders])
        return [
            Followed(self._folder_for(publication, root), publication, is_release=True)
            for publication in publications
        ]

    def upcoming(self, notice: Publication) -> Followed:
        name, _, tag = notice.reference.rpartition(":")
        folder = Path(os.path.realpath(self._into), name, RELEASES, tag)
        others = self._store.artifacts_below(folder.parent)
        paths = [stored.path for stored in others if stored.path and stored.state == "complete"]
        is_taken = any(folder in (path, path.parent) for path in paths)
        if is_taken or _has_version(folder, notice.artifact) is False:
            folder = _with_digest(folder, notice.artifact)
        return Followed(folder, notice, is_release=True)

    def _folder_for(self, publication: Publication, root: Path) -> Path:
        artifact = publication.artifact
        digest = artifact.removeprefix(ARTIFACT_ID_PREFIX)
        name, _, tag = publication.reference.rpartition(":")
        if is_pointer(publication.reference):
            tag = digest[:DIGEST_CHARS]
        folder = root / name / RELEASES / tag
        begun = self._begun.get((artifact, folder.parent))
        if begun is not None and self._occupant_of(begun) == artifact:
            return begun
        active = Path(os.path.realpath(root / name / CURRENT_LINK))
        is_unknown = active.parent == folder.parent and self._occupant_of(active) is None
        if is_unknown and _has_version(active, artifact):
            folder = active
        elif (occupant := self._occupant_of(folder)) != artifact and (
            occupant is not None or _has_version(folder, artifact) is False
        ):
            folder = _with_digest(folder, artifact)
        self._take(folder, artifact)
        return folder

    def _take(self, folder: Path, artifact: ArtifactId) -> None:
        assert self._folders is not None
        self._folders[folder] = artifact
        self._begun[artifact, folder.parent] = folder

    def _occupant_of(self, folder: Path) -> ArtifactId | None:
        """The artifact that is installed in a folder, or will be. Other artifacts are forgotten."""
        assert self._folders is not None
        artifact = self._folders.get(folder)
        if artifact is None:
            return None
        try:
            path = self._store.path_of(artifact)
        except NotFoundError:
            path = None
        is_there = artifact in self._under_way if path is None else folder in (path, path.parent)
        if is_there:
            return artifact
        del self._folders[folder]
        self._begun.pop((artifact, folder.parent), None)
        return None

    def successor(self, stored: StoredArtifact, names: FollowedNames) -> ArtifactId | None:
        folder = release_folder(stored.path, self._into) if stored.path is not None else None
        if folder is None or stored.kind != "installed":
            return None
        name = folder.parent.parent.relative_to(os.path.realpath(self._into))
        tag = folder.name
        if stored.artifact.removeprefix(ARTIFACT_ID_PREFIX)[:DIGEST_CHARS] == tag:
            tag = CURRENT  # it got here because it was active, or the one before
        record = names.get(f"{name}:{tag}") or names.get(f"{name}:{tag[: -DIGEST_CHARS - 1]}")
        return None if record is None or record.artifact == stored.artifact else record.artifact


def _has_version(folder: Path, artifact: ArtifactId) -> bool | None:
    """Whether the version in a release's folder is this one, by the mark of its files. None if the
    folder has no version, or one whose mark does not tell. A folder that cannot be read may have
    another version."""
    try:
        with os.scandir(folder) as entries:
            files = [e.path for e in islice(entries, _FILES_LOOKED_AT) if e.name[0] != "."]
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError:
        return False
    mark = next(filter(None, map(mark_at, [str(folder), *files])), None)
    return mark.is_of(artifact) if mark else None


def _with_digest(folder: Path, artifact: ArtifactId) -> Path:
    """The folder for a version whose tag's folder is taken."""
    digest = artifact.removeprefix(ARTIFACT_ID_PREFIX)
    return folder.with_name(f"{folder.name}-{digest[:DIGEST_CHARS]}")


def installed_tag(path: Path, into: Path, artifact: ArtifactId) -> str:
    """The tag under which a version was installed at a path; empty if it only had a pointer."""
    folder = release_folder(path, into)
    digest = artifact.removeprefix(ARTIFACT_ID_PREFIX)[:DIGEST_CHARS]
    if folder is None or folder.name == digest:
        return ""
    return folder.name.removesuffix(f"-{digest}")


def release_folder(path: Path, into: Path) -> Path | None:
    """The folder INTO/NAME/releases/TAG that an installed path is in; None if it is in none."""
    return _release_below(Path(os.path.realpath(into)), path)


def _release_below(root: Path, path: Path) -> Path | None:
    """Like `release_folder`, for a `root` without links."""
    if hidden.is_old(path.name):
        return None
    for folder in (path, path.parent):
        if folder.parent.name == RELEASES and folder.parent.parent.is_relative_to(root):
            return folder if folder.parent.parent != root else None
    return None


def has_own_folder(path: Path) -> bool:
    """Whether a path is that of a release of one file, for which a folder was made."""
    return path.parent.parent.name == RELEASES and not path.is_dir()


def remove_empty_folder(path: Path) -> None:
    """Delete the folder of a version whose file was deleted."""
    if path.parent.parent.name == RELEASES:
        with contextlib.suppress(OSError):  # it has other files
            path.parent.rmdir()


def remove_unused_folders(path: Path) -> None:
    """Delete the folders that were made for a version that never came to its `path`: its own, and
    those of its NAME if it was the first."""
    remove_empty_folder(path)
    for releases in (path.parent, path.parent.parent):
        if releases.name == RELEASES:
            with contextlib.suppress(OSError):  # there are other versions
                releases.rmdir()
                releases.parent.rmdir()
