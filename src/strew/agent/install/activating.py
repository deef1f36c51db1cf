"""Keeps the links INTO/NAME/current on the version that followed names say is active.

The link is replaced by one rename, whatever the size of the version. A version that is still being
downloaded is activated once it is complete; until then the one before stays active. The same
holds for a version whose files were deleted or edited here, which is reported as failed. So is
an active version with such files when it is pushed again.

After a restart the names become known one after the other. So a link is not moved by a pointer that
is older than the one that set it, unless that one is known to be withdrawn.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Container, Mapping
from contextlib import AsyncExitStack
from pathlib import Path

from strew import clocks
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.driver import Driver
from strew.agent.install.damage import DamageCheck
from strew.agent.install.followed_names import FollowedNames
from strew.agent.install.hooks import Hooks
from strew.agent.install.places import installed_tag, release_folder
from strew.content.digest import ArtifactId
from strew.content.reference import Name, parse_name
from strew.discovery.announce.patterns import name_of
from strew.discovery.announce.places import CURRENT_LINK, nesting_of
from strew.errors import ConfigurationError, DiskError, NotFoundError, StrewError
from strew.logs import Logger
from strew.protocol.messages import PeerId
from strew.protocol.name_index import rank
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import (
    Running,
    active_versions,
    applies,
    is_active_name,
    is_pointer,
    number_of,
)
from strew.security.members.trusting import Trusting
from strew.security.trust.policy import Floor
from strew.store.disk import DiskStore
from strew.store.system.folders import OPEN_FOLDER
from strew.store.system.posix import disk_error, sync_folder
from strew.tasks import in_thread

_log = Logger(__name__)


class Activator:
    """Points the link of each NAME to its active version, on a node with the layout `releases`."""

    def __init__(
        self,
        into: Path,
        peer: PeerId,
        driver: Driver,
        store: DiskStore,
        artifacts: Artifacts,
        trusting: Trusting,
        hooks: Hooks,
        damage: DamageCheck,
    ) -> None:
        self._into = into
        self._wave, self._number = hooks.deployment.wave, number_of(peer)
        self._driver = driver
        self._store = store
        self._artifacts = artifacts
        self._trusting = trusting
        self._hooks = hooks
        self._damage = damage
        self._names: FollowedNames | None = None
        self._revision: int | None = None
        """The revision of the names at the last `update`."""
        self._active: dict[str, Publication] = {}
        """By NAME, the record that decides."""
        self._done: dict[str, Publication] = {}
        """By NAME, the record whose version is linked and reported."""
        self._tags: dict[tuple[str, ArtifactId], str] = {}
        """By NAME and linked version, the tag under which it was installed."""
        self._earlier: dict[str, list[Floor]] | None = None
        """By NAME, the pointers that were accepted before the restart, until one is acted on."""
        self._linked: dict[str, ArtifactId] = {}
        self._refused: dict[str, str] = {}
        """By NAME, why its version cannot be activated, as it was logged."""
        self._found: dict[str, Running | None] = {}
        """By NAME, what was linked before the start. It is looked up at the first refusal."""
        self._locks: dict[str, asyncio.Lock] = {}

    def apply(self, wave: str, names: FollowedNames) -> None:
        """Apply this machine's wave and patterns, which may have changed. The links of NAMEs that
        it no longer follows stay as they are. The next `update` looks at all NAMEs."""
        self._wave, self._names, self._revision = wave, names, None
        for records in (self._active, self._done):
            for name, record in list(records.items()):
                if not names.activates(record):
                    del records[name]

    def on_name(self, record: Publication, names: FollowedNames) -> None:
        """Activate at once the version that a new record makes active."""
        self._names = names
        if not (
            names.has(record.reference) and applies(record.reference, self._wave, self._number)
        ):
            return
        name = name_of(record.reference)
        known = self._active.get(name)
        if known is None or rank(known) < rank(record):
            self._active[name] = record
            is_linked = self._linked.get(name) == record.artifact
            if is_linked and not self._is_pushed_again(name, record):
                self._hooks.pushed(name, record)
            self._driver.spawn(self._activate(name))

    async def update(
        self, names: FollowedNames, wanted: Container[str], *, with_links: bool
    ) -> None:
        """Compare the links of the NAMEs that have changed with the names; with `with_links`, find
        links that were deleted or changed, too. Only `wanted` artifacts are activated."""
        changed = names.changed_since(self._revision)
        self._names, self._revision = names, names.revision
        if changed is None:
            self._active = active_versions(names.pointers(), self._wave, self._number)
        else:
            for name in {name_of(record) for record in changed if is_active_name(record)}:
                found = active_versions(names.pointers(name), self._wave, self._number)
                self._active.pop(name, None)
                self._active |= found
        due = [name for name, record in self._active.items() if self._done.get(name) != record]
        if with_links:
            due += await in_thread(self._moved, self._done.copy())
        for name in due:
            record = self._active.get(name)
            if record and (record.artifact in wanted or nesting_of(record.reference)):
                await self._activate(name)

    def _moved(self, done: Mapping[str, Publication]) -> list[str]:
        """The NAMEs whose link was deleted or changed. Call this in a thread."""
        return [
            name
            for name, activation in done.items()
            if not self._look(name, activation.artifact)[1]
        ]

    def active(self) -> set[str]:
        """The artifacts that are active, or will be once they are here."""
        return {record.artifact for record in self._active.values()}

    def is_linked(self, artifact: ArtifactId, path: Path) -> bool:
        """Whether an installed version is active, also before the names are known again."""
        if artifact in self._linked.values():
            return True
        folder = release_folder(path, self._into)
        if folder is None:
            return False
        try:
            active = os.path.realpath(folder.parent.with_name(CURRENT_LINK), strict=True)
        except FileNotFoundError:
            return False
        except OSError:
            return True  # it may be active, so it must not be deleted
        return active == str(folder)

    async def _activate(self, name: str) -> None:
        """Point the link of a NAME to what is active, if that is complete here.

        The link comes before the minimum version is on disk, which would delay it by a flush: all
        machines are to switch at the same moment."""
        async with self._locks.setdefault(name, asyncio.Lock()), AsyncExitStack() as held:
            record = self._active.get(name)
            if record is None or not self._is_followed(record):
                return
            # else retention could delete the version between the look at it and the link
            held.enter_context(await self._artifacts.secure(record.artifact))
            artifact, now_s = record.artifact, clocks.unix_s()
            try:
                if nesting := nesting_of(record.reference):
                    raise ConfigurationError(nesting)
                path, is_linked = await in_thread(self._look, name, artifact)
                if path is None:
                    return
                if is_linked:
                    if self._done.get(name) != record and self._is_pushed_again(name, record):
                        await self._damage.require_intact(name, record)
                    with contextlib.suppress(DiskError):  # the link is right all the same
                        await self._trusting.begin([record], now_s)
                elif await self._is_outdated(name, record):
                    return
                else:
                    refusal = self._trusting.trust.refusal(record)
                    if refusal is None and self._trusting.expiry(record, now_s) is None:
                        if self._linked.get(name) != artifact:  # else only its link is restored
                            await self._damage.require_intact(name, record)
                            if self._active.get(name) != record:
                                return  # another version was activated during the check
                        await in_thread(self._link, name, path)
                    if not await self._trusting.begin([record], now_s):
                        return  # this has logged why
                    await in_thread(self._flush, name)
                    _log.info("activated", reference=record.reference, artifact=artifact)
                self._tags.pop((name, self._linked.get(name, artifact)), None)
                self._tags[name, artifact] = self._installed_tag(name, path, artifact)
                self._linked[name] = artifact
                self._refused.pop(name, None)
            except StrewError as error:
                if self._refused.get(name) != str(error):  # it is tried again every few seconds
                    _log.warning("cannot activate", reference=record.reference, reason=str(error))
                self._refused[name] = str(error)
                if name not in self._found and name not in self._linked:
                    self._found[name] = await in_thread(self._find_linked, name)
                version = self._version(name, record)
                self._hooks.refused(name, version, record, str(error), self._found.get(name))
                return
            if not self._is_followed(record):
                return  # the settings have changed meanwhile
            self._done[name] = record
            version = self._version(name, record)
            self._hooks.installed(name, version, record, path, urgent=True)

    def _is_pushed_again(self, name: str, pointer: Publication) -> bool:
        """Whether the linked files of a NAME were pushed again since their activation."""
        assert self._names is not None
        alike = self._names.with_all_tags().alike(pointer)
        versions = (record for record in alike if not is_pointer(record.reference))
        return any(self._hooks.is_pushed_again(name, record) for record in versions)

    def _is_followed(self, record: Publication) -> bool:
        return self._names is not None and self._names.activates(record)

    async def _is_outdated(self, name: str, record: Publication) -> bool:
        """Whether a newer pointer has set the link of a NAME before the restart, and may still
        count."""
        if self._earlier is None:
            self._earlier = await in_thread(self._accepted_pointers)
        names = self._names
        assert names is not None
        for floor in self._earlier.get(name, ()):
            known = next((r for r in names.pointers(name) if r.reference == floor.reference), None)
            if (
                floor.version > record.version
                and applies(floor.reference, self._wave, self._number)
                and floor.key not in self._trusting.trust.revoked
                and not (known and is_withdrawn(known) and known.version >= floor.version)
                and (await in_thread(self._look, name, floor.artifact))[1]
            ):
                return True
        self._earlier.pop(name, None)
        return False

    def _accepted_pointers(self) -> dict[str, list[Floor]]:
        """The saved minimum versions of pointers, by NAME. Call this in a thread."""
        records = self._trusting.records
        found: dict[str, list[Floor]] = {}
        for floor in records.floors() if records is not None else ():
            if is_active_name(floor.reference):
                found.setdefault(name_of(floor.reference), []).append(floor)
        return found

    def _version(self, name: str, record: Publication) -> Name:
        """The name under which the files of a record were installed. It stands in for the tag that
        was activated, if that is not known."""
        tag = self._tags.get((name, record.artifact))
        return Name(name, tag) if tag else parse_name(record.reference)

    def _installed_tag(self, name: str, path: Path, artifact: ArtifactId) -> str:
        """The tag under which a version of a NAME was installed. Equal files may be in the folder
        of another NAME, whose tag means nothing for this NAME."""
        is_own = Path(self._link_to(name, path)[1]).parts[0] != os.pardir
        return installed_tag(path, self._into, artifact) if is_own else ""

    def _look(self, name: str, artifact: ArtifactId) -> tuple[Path | None, bool]:
        """Where a version is installed, None while it is not, and whether the link of a NAME leads
        to it."""
        try:
            path = self._store.path_of(artifact)
        except NotFoundError:
            return None, False
        if path is None or release_folder(path, self._into) is None or not path.exists():
            return None, False
        link, target = self._link_to(name, path)
        try:
            return path, os.readlink(link) == target
        except OSError:
            return path, False

    def _find_linked(self, name: str) -> Running | None:
        """The version to which the link of a NAME leads. Call this in a thread."""
        link = self._into / name / CURRENT_LINK
        if not os.path.islink(link):
            return None
        active = Path(os.path.realpath(link))
        for stored in self._store.artifacts_below(active.parent):
            path, artifact = stored.path, stored.artifact
            if path and stored.state == "complete" and release_folder(path, self._into) == active:
                return Running(artifact, self._installed_tag(name, path, artifact))
        return None

    def _link_to(self, name: str, path: Path) -> tuple[Path, str]:
        """The link of a NAME, and what it contains for this version."""
        folder = release_folder(path, self._into)
        assert folder is not None
        link = Path(os.path.realpath(self._into), name, CURRENT_LINK)
        return link, os.path.relpath(folder, link.parent)

    def _link(self, name: str, path: Path) -> None:
        """Replace the link of a NAME. Raises DiskError if it cannot be written."""
        link, target = self._link_to(name, path)
        try:
            if link.exists() and not link.is_symlink():
                raise DiskError(
                    f"{str(link)!r} is not a link", hint="move it away: strew makes a link there"
                )
            link.parent.mkdir(parents=True, exist_ok=True)
            new = link.with_name(f".{CURRENT_LINK}.new")
            new.unlink(missing_ok=True)
            new.symlink_to(target)
            new.replace(link)
        except OSError as error:
            raise disk_error(error, "link", link) from None

    def _flush(self, name: str) -> None:
        """Wait until the link of a NAME is on disk. Raises DiskError if it cannot be flushed."""
        folder = Path(os.path.realpath(self._into), name)
        try:
            folder_fd = os.open(folder, OPEN_FOLDER)
            try:
                sync_folder(folder_fd)
            finally:
                os.close(folder_fd)
        except OSError as error:
            raise disk_error(error, "flush", folder) from None
