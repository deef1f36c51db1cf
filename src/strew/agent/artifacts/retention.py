"""Decides which artifacts a long-running process keeps on its disk, and deletes the others.

An artifact with a name stays: its origin pins it. One without a name stays until the disk is full;
then the oldest is deleted first, but never while a peer downloads it. When a name is withdrawn, by
`strew rm` or by the settings `keep` and `keep_for`, all machines delete its artifact at once. An
incomplete push is kept for a while, so that it can be resumed; so is what a machine downloaded
early of it (strew.agent.install.early_downloads), unless its space is needed.

Cached artifacts (strew.agent.artifacts.cached) are deleted before all others, the least recently
used first, and never take the last of a disk. If a release needs their room, also those go that are
being downloaded or read.

An installed version that a program or container uses (strew.store.system.usage) is deleted later,
when nobody uses it any more.

`check` derives all of this from the known names and the store's index. Only the artifacts that
moved tags named earlier have to be recorded, for `keep` (strew.agent.artifacts.versions).
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Collection, Mapping
from pathlib import Path
from typing import NamedTuple

from strew.agent.artifacts.swarms import Swarms
from strew.agent.artifacts.transfer import Transfer, running
from strew.agent.artifacts.versions import Versions
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames, run_checks
from strew.agent.install.places import RELEASES, remove_empty_folder, remove_unused_folders
from strew.api.turns import LoopTurns
from strew.content.digest import ArtifactId
from strew.errors import NoRoomError, NotFoundError, StrewError
from strew.logs import Logger
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import is_pointer
from strew.settings.settings import Settings
from strew.store.store import ChunkStore, StoredArtifact
from strew.store.system import reserve
from strew.store.system.posix import (
    as_disk_errors,
    free_bytes_at,
    is_folder_in_memory,
    no_room_error,
)
from strew.store.system.usage import Uses, common_folder
from strew.tracker.service import Tracker

CHECK_EVERY_S = 30.0

UNFINISHED_S = 3600.0
"""How long an incomplete push is kept. Lower: a large one has to start again after a break; higher:
failed pushes fill the disk for longer."""

UNNAMED_S = 600.0
"""How long a complete push is kept without a name, which normally comes within seconds. Lower: a
publisher that loses its network just then has to push again; higher: failed pushes fill the disk
for longer."""

USED_S = 20.0
"""How long a version that was in use counts as such without another look. Lower: /proc is read more
often; higher: it is deleted later."""

USES_S = 3.0
"""How long one look at /proc counts for all versions. Lower: many take longer to delete; higher: a
program that has just begun to use one is not seen."""

CACHE_LEAVES_RATIO, CACHE_LEAVES_BYTES_MAX = 0.05, 5 << 30
"""What a download into the cache leaves free of its disk, for logs, indexes and other programs."""

_log = Logger(__name__)


class _Used(NamedTuple):
    """A version that somebody uses, `seen_s` for the last time. Nothing else keeps it since
    `since_s`."""

    since_s: float
    seen_s: float


class Retention:
    """`run` is for members of a fleet; other processes only call it for disk space."""

    def __init__(
        self,
        settings: Settings,
        driver: Driver,
        store: ChunkStore,
        swarms: Swarms,
        transfers: Mapping[ArtifactId, Transfer],
        names: KnownNames,
        tracker: Tracker | None,
        versions: Versions | None,
        *,
        fetch_again: Callable[[StoredArtifact], None],
        is_followed: Callable[[ArtifactId], bool],
        is_overtaken: Callable[[StoredArtifact, NameIndex], bool],
        is_needed: Callable[[StoredArtifact], bool],
    ) -> None:
        """`fetch_again` downloads what is missing of a held artifact. `is_followed` says whether an
        artifact belongs in the folder of followed names. `is_overtaken` says whether one that is
        installed beside others lost its name to another one, `is_needed` whether an installed one
        stays until another one takes its place."""
        self._settings = settings
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._transfers = transfers
        self._names = names
        self._tracker = tracker
        self._versions = versions
        self._fetch_again = fetch_again
        self._is_followed = is_followed
        self._is_overtaken = is_overtaken
        self._is_needed = is_needed
        self._due = asyncio.Event()
        self._checking = asyncio.Lock()
        self._since_s: dict[ArtifactId, float] = {}
        """When an incomplete artifact last made progress, or an unnamed one was complete."""
        self._used: dict[ArtifactId, _Used] = {}
        """Versions that would be deleted if nobody used them."""
        self._held_bytes = 0
        """Size of the store's own artifacts that are not cached, at the last `check`."""
        self.admitting = asyncio.Lock()
        """Held from `admit_cached` until the space is taken."""
        self._uses: Uses | None = None
        self._uses_s = 0.0
        """When that was read."""

    # --- events ----------------------------------------------------------------------------------

    def named(self, publication: Publication) -> None:
        """An artifact was named, or its name withdrawn."""
        if not is_withdrawn(publication):  # otherwise it may just have been pushed for another name
            self._since_s.pop(publication.artifact, None)
            if self._swarms.is_origin(publication.artifact):
                self._swarms.set_notice(publication.artifact, None)
        else:
            self._names.add(publication)
        if is_withdrawn(publication) or not is_pointer(publication.reference):
            self._due.set()

    async def pushed(self, artifact: ArtifactId) -> None:
        """An artifact was pushed to this process, which is now its origin."""
        self._since_s[artifact] = self._driver.now()
        await asyncio.to_thread(self._store.pin, artifact)

    def given_up(self, transfer: Transfer) -> None:
        """An early download has ended without its name."""
        if transfer.is_begun:
            self._since_s[transfer.artifact] = transfer.progress_s or self._driver.now()

    async def arrived(self) -> None:
        """An artifact was put in place. With `keep` it must be recorded before the next version
        replaces it."""
        self._due.set()
        if self._versions is not None:
            with contextlib.suppress(StrewError):  # the next check repeats it
                await self.check()

    async def named_here(self, publication: Publication) -> None:
        """An artifact was named of which this process is the origin."""
        await asyncio.to_thread(self._store.pin, publication.artifact)
        self.named(publication)

    # --- checks ----------------------------------------------------------------------------------

    async def run(self) -> None:
        """Check regularly, until cancelled."""
        await run_checks(self.check, self._due, CHECK_EVERY_S)

    async def check(self) -> None:
        """Pin artifacts that have a name, and delete those that are no longer kept."""
        async with self._checking:
            await asyncio.to_thread(reserve.make, self._settings.data_folder)
            since_s = self._since_s.copy()  # a push may come after the store was asked
            stored = await asyncio.to_thread(self._store.artifacts)
            by_id = {entry.artifact: entry for entry in stored}
            names = self._names.index()
            await self._count_versions(names, stored)
            await self._look_for_lost(by_id, names)
            for artifact, pushed_s in since_s.items():
                # one that has a name may just have been pushed for another one
                is_named = artifact in by_id and self._is_named(by_id[artifact], names)
                is_new = not is_named or self._driver.now() - pushed_s < UNNAMED_S
                if not (artifact in by_id and is_new) and self._since_s.get(artifact) == pushed_s:
                    del self._since_s[artifact]
            self._used = {key: used for key, used in self._used.items() if key in by_id}
            pace = LoopTurns()
            for entry in stored:
                await self._check(entry, self._names.index())
                await pace.step()
            self._held_bytes = sum(entry.size_bytes for entry in stored if entry.kind == "held")
            await self.keep_cache_limit()

    async def _check(self, stored: StoredArtifact, names: NameIndex) -> None:
        """Pin or delete one artifact, if that is due."""
        artifact = stored.artifact
        is_surplus = self._is_surplus(artifact)
        if self._is_named(stored, names) and not is_surplus:
            self._used.pop(artifact, None)
            await self._keep_named(stored)
        elif stored.state == "partial" or artifact in self._since_s:
            await self._await_push(stored, names)
        elif is_surplus:
            await self._release(stored, "newer versions are kept")
        elif names.was_withdrawn(artifact):
            await self._release(stored, "its name was withdrawn")
        elif stored.kind == "installed" and self._is_overtaken(stored, names):
            await self._release(stored, "its name was given to another version")
        else:
            await self._release(stored, "")

    def _is_running(self, artifact: ArtifactId) -> bool:
        transfer = self._transfers.get(artifact)
        return transfer is not None and not transfer.finished.done()

    def _is_named(self, stored: StoredArtifact, names: NameIndex) -> bool:
        """Whether a name keeps an artifact. An incomplete one in the folder of followed names must
        belong there: an early download may get a name that this machine does not install."""
        is_for_folder = stored.state == "partial" and stored.kind == "installed"
        if is_for_folder and not self._is_followed(stored.artifact):
            return False
        return names.has_artifact(stored.artifact)

    async def _look_for_lost(
        self,
        stored: Mapping[ArtifactId, StoredArtifact],
        names: NameIndex,
    ) -> None:
        """Download named artifacts again whose files were deleted. The follower does that for its
        own folder."""
        for artifact in await asyncio.to_thread(self._store.lost_places):
            entry = stored.get(artifact)
            if entry is None or self._is_running(artifact):
                continue
            if self._is_followed(artifact):
                continue
            folder = entry.path.parent if entry.path is not None else self._settings.data_folder
            if await asyncio.to_thread(self._store.disk_problem, folder):
                continue  # the disk is not mounted
            if not names.has_artifact(artifact):
                await self._delete(entry, "its files were deleted")
                continue
            if artifact in self._swarms:
                self._swarms.close(artifact)
            if entry.kind == "held":  # installed ones are restored only by a followed name
                self._fetch_again(entry)

    async def _keep_named(self, stored: StoredArtifact) -> None:
        """Pin it if this process is a tracker: then all named artifacts were pushed here."""
        if self._tracker is not None and stored.state == "complete" and not stored.pinned:
            await asyncio.to_thread(self._store.pin, stored.artifact)

    async def _await_push(self, stored: StoredArtifact, names: NameIndex) -> None:
        """Keep an incomplete or unnamed push for a while. An incomplete one is deleted at once if
        another version of its file was published since."""
        now = self._driver.now()
        newest_s = max((record.published_s for record in names.of_file(stored.name)), default=0.0)
        can_resume = stored.state == "partial" and not stored.provisional
        timeout_s = UNFINISHED_S if can_resume else UNNAMED_S
        # after a start, the follower may not know yet that it wants a named one
        is_overtaken = newest_s > stored.added_unix_s and (
            self._is_surplus(stored.artifact) or not names.has_artifact(stored.artifact)
        )
        if self._is_running(stored.artifact):
            self._since_s[stored.artifact] = now
        elif stored.state == "partial" and is_overtaken:
            await self._delete(stored, "another version was pushed")
        elif now - self._since_s.setdefault(stored.artifact, now) >= timeout_s:
            await self._delete(stored, "it was not resumed")

    async def _release(self, stored: StoredArtifact, why: str) -> None:
        """Unpin an artifact without a name, so that it may be deleted when the disk is full. With a
        reason `why` it is deleted at once."""
        if stored.pinned:
            await asyncio.to_thread(self._store.unpin, stored.artifact)
            _log.info(
                "no published name any more: deleted when the disk is full",
                artifact=stored.artifact,
                name=stored.name,
            )
        if not why or stored.artifact in self._swarms.requested():
            return
        if stored.kind == "installed" and (self._is_needed(stored) or await self._is_used(stored)):
            return
        await self._delete(stored, why)

    async def _is_used(self, stored: StoredArtifact) -> bool:
        """Whether a program or container uses an installed version that nothing else keeps."""
        now = self._driver.now()
        known = self._used.get(stored.artifact)
        if known is not None and now - known.seen_s < USED_S:
            return True
        since_s = known.since_s if known is not None else now
        path = self._used_path(stored)
        if (
            self._uses is None
            or now - self._uses_s >= USES_S
            or not await asyncio.to_thread(self._uses.knows, path)
        ):
            self._uses = await asyncio.to_thread(self._read_uses, path)
            self._uses_s = now
        if not await asyncio.to_thread(self._uses.has, path, now - since_s):
            self._used.pop(stored.artifact, None)
            return False
        self._used[stored.artifact] = _Used(since_s, now)
        if known is None:
            _log.info(
                "deleted later: a program or container uses it",
                artifact=stored.artifact,
                path=path,
            )
        return True

    def _used_path(self, stored: StoredArtifact) -> str:
        """What programs use of an installed version: a release of one file has a folder, too."""
        path = stored.path
        assert path is not None
        is_release = self._settings.layout == "releases" and path.parent.parent.name == RELEASES
        return str(path.parent if is_release and not stored.is_tree else path)

    def _read_uses(self, path: str) -> Uses:
        """What is in use of a version, and of the others on its disk. To be called in a thread."""
        installed = (stored for stored in self._store.artifacts() if stored.kind == "installed")
        return Uses(common_folder(path, map(self._used_path, installed)))

    def _is_unfinished(self, stored: StoredArtifact) -> bool:
        """Whether it is incomplete and not being downloaded."""
        return stored.state == "partial" and not self._is_running(stored.artifact)

    async def _delete(self, stored: StoredArtifact, why: str) -> None:
        """Delete an artifact, except files that were edited. It stays if it got a name, or is being
        pushed again, since the check began."""
        artifact = stored.artifact
        is_kept = self._is_named(stored, self._names.index()) and not self._is_surplus(artifact)
        if is_kept or self._is_running(artifact):
            return
        self._since_s.pop(artifact, None)
        self._swarms.close(artifact)
        left: tuple[str, ...] = ()
        try:
            if stored.state == "partial":
                await asyncio.to_thread(self._store.abandon, artifact)
                if stored.kind == "installed" and stored.path is not None:
                    self._remove_folders(stored.path)
            else:
                left = await asyncio.to_thread(self._store.uninstall, artifact)
                if stored.path is not None:
                    await asyncio.to_thread(remove_empty_folder, stored.path)
        except StrewError as error:
            _log.warning(
                "cannot delete an artifact", artifact=artifact, name=stored.name, reason=str(error)
            )
            return
        _log.info("deleted", artifact=artifact, name=stored.name, why=why)
        if left:
            _log.warning("edited files were not deleted", name=stored.name, files=", ".join(left))

    def remove_folders_of(self, transfer: Transfer) -> None:
        """Delete the empty folders that were made for an early download."""
        if transfer.is_early and transfer.followed is not None and transfer.manifest is not None:
            self._remove_folders(transfer.followed.target(transfer.manifest))

    def _remove_folders(self, path: Path) -> None:
        """Delete the empty folders of a download to `path` that was given up, unless another one
        may be about to use them."""
        if self._settings.layout != "releases":
            return
        places = (transfer.followed for transfer in running(self._transfers).values())
        in_use = {place.folder for place in places if place is not None}
        if not any(path.is_relative_to(folder.parent) for folder in in_use):
            remove_unused_folders(path)
        elif path.parent not in in_use:
            remove_empty_folder(path)

    # --- versions --------------------------------------------------------------------------------

    async def surplus(self) -> set[ArtifactId]:
        """Versions that the settings do not keep."""
        if self._versions is None:
            return set()
        await self._versions.update(self._names.index())
        return self._versions.surplus()

    def _is_surplus(self, artifact: ArtifactId) -> bool:
        """Whether the settings do not keep a version."""
        return self._versions is not None and self._versions.is_surplus(artifact)

    async def _count_versions(self, names: NameIndex, stored: Collection[StoredArtifact]) -> None:
        """Mark the versions that the settings keep. Withdraw the names of the others."""
        kept: set[ArtifactId] = set()
        if self._versions is not None:
            for name, artifact in await asyncio.to_thread(self._in_use):
                self._versions.succeeded(name, artifact)
            await self._versions.update(names)
            await self._versions.remember(names, {entry.artifact for entry in stored})
            kept = self._versions.known() - self._versions.surplus()
        for entry in stored:
            if entry.kept != (entry.artifact in kept) and entry.state == "complete":
                await asyncio.to_thread(
                    self._store.set_kept, entry.artifact, entry.artifact in kept
                )
        if self._versions is not None and self._tracker is not None:
            for artifact in self._versions.surplus():
                for record in names.of_artifact(artifact):
                    with contextlib.suppress(NotFoundError):  # it was withdrawn already
                        await self._tracker.withdraw(record.reference)

    def _in_use(self) -> set[tuple[str, ArtifactId]]:
        """NAME and version of what nodes of this tracker report to be in use, without a failure."""
        nodes = self._tracker.state.nodes() if self._tracker is not None else ()
        return {
            (release.name, ArtifactId(release.artifact))
            for node in nodes
            if node.deployment is not None
            for release in node.deployment.releases
            if release.state == "done"
        }

    # --- disk space ------------------------------------------------------------------------------

    async def keep_limit(self) -> None:
        """Delete the oldest unpinned artifacts above the store's limit. Errors are only logged."""
        limit_bytes = self._settings.store_limit_bytes
        if limit_bytes is None:
            return
        try:
            await self._collect(limit_bytes, 0)
        except StrewError as error:
            _log.warning("cannot delete artifacts above the store's limit", reason=str(error))

    @property
    def _cache_limit_bytes(self) -> int | None:
        """The cache's own limit, or what other artifacts leave of the store's."""
        own_bytes, store_bytes = self._settings.mirror_keep_bytes, self._settings.store_limit_bytes
        if store_bytes is None:
            return own_bytes
        left_bytes = max(0, store_bytes - self._held_bytes)
        return left_bytes if own_bytes is None else min(own_bytes, left_bytes)

    async def keep_cache_limit(self) -> None:
        """Delete cached artifacts above their limit, and those that take the last of the disk.
        Errors are only logged."""
        try:
            left_bytes = await asyncio.to_thread(_left_bytes, str(self._settings.data_folder))
            await self._trim_cache(self._cache_limit_bytes, left_bytes)
        except StrewError as error:
            _log.warning("cannot delete cached artifacts above their limit", reason=str(error))

    async def admit_cached(self, size_bytes: int) -> None:
        """Make room for a new cached artifact, by deleting others of the cache only. NoRoomError,
        and nothing is deleted, if it would take the last of the disk all the same; DiskError."""
        folder = self._settings.data_folder
        free_bytes, left_bytes = await asyncio.to_thread(
            lambda: (_free_bytes(str(folder)), _left_bytes(str(folder)))
        )
        need_bytes = size_bytes + left_bytes + await self._unreserved_bytes()
        limit_bytes = self._cache_limit_bytes
        if free_bytes >= need_bytes or free_bytes + await self._idle_cached_bytes() >= need_bytes:
            limit_bytes = max(0, limit_bytes - size_bytes) if limit_bytes is not None else None
            if await self._trim_cache(limit_bytes, need_bytes):
                free_bytes = await asyncio.to_thread(_free_bytes, str(folder))
        if free_bytes < need_bytes:
            raise no_room_error(str(folder / "cache"), need_bytes, free_bytes)

    async def _unreserved_bytes(self) -> int:
        """What running releases will still take of a store in memory, where they reserve
        nothing."""
        releases = [key for key, other in running(self._transfers).items() if not other.is_cached]
        folder = str(self._settings.data_folder)

        def count() -> int:
            with as_disk_errors("use store folder", folder):
                if not is_folder_in_memory(folder):
                    return 0
            return sum(
                entry.size_bytes - entry.size_bytes * entry.have_chunks // max(1, entry.chunk_count)
                for entry in filter(None, map(self._store.find, releases))
                if entry.kind == "held" or _same_disk(folder, str(entry.path))
            )

        return await asyncio.to_thread(count) if releases else 0

    async def _idle_cached_bytes(self) -> int:
        """The size of the cached artifacts that may be deleted now."""
        busy = self._swarms.requested() | running(self._transfers).keys()

        def count() -> int:
            stored = filter(None, map(self._store.find, busy))
            busy_bytes = sum(entry.size_bytes for entry in stored if entry.cached)
            return max(0, self._store.cache.usage().size_bytes - busy_bytes)

        return await asyncio.to_thread(count)

    async def _trim_cache(
        self, limit_bytes: int | None, free_bytes: int, *, spares_used: bool = True
    ) -> bool:
        """Whether anything was deleted."""
        deleted = await asyncio.to_thread(
            self._store.cache.trim,
            limit_bytes=limit_bytes,
            free_bytes=free_bytes,
            spare=self._swarms.requested(self._swarms.unlisted) if spares_used else frozenset(),
        )
        for stored in deleted:
            self._swarms.close(stored.artifact)
        if deleted:
            size_bytes = sum(stored.size_bytes for stored in deleted)
            _log.info("cached artifacts deleted", count=len(deleted), bytes=size_bytes)
        return bool(deleted)

    async def make_room(
        self, error: NoRoomError, cancel_cached: Callable[[], Awaitable[bool]] | None = None
    ) -> bool:
        """Delete cached, then unpinned artifacts, the oldest first, until there is enough space;
        last the cached ones that are in use. `cancel_cached` ends one download into the cache, if
        there is any. False, and nothing but early downloads is deleted, if that would not
        suffice."""
        if self._settings.follow and await self._delete_early(error.folder):
            return True
        folder = str(self._settings.data_folder)
        if not await asyncio.to_thread(_same_disk, folder, error.folder):
            return False
        if await asyncio.to_thread(_free_bytes, folder) >= error.need_bytes:
            return False  # a quota, or the disk was full only for a moment
        await self.check()  # unpins what has just lost its name
        if await self.room_bytes() < error.need_bytes:
            return False
        _log.info("deleting artifacts: the disk is full", need_bytes=error.need_bytes)
        left_bytes = await asyncio.to_thread(_left_bytes, folder)
        await self._trim_cache(None, error.need_bytes + left_bytes)
        for stored in await asyncio.to_thread(self._store.artifacts):
            if await asyncio.to_thread(_free_bytes, folder) >= error.need_bytes:
                break
            if self._is_unfinished(stored):
                await self._delete(stored, "the disk is full")
        await self._collect(self._settings.store_limit_bytes, error.need_bytes)
        await self._trim_cache(None, error.need_bytes, spares_used=False)
        while await asyncio.to_thread(_free_bytes, folder) < error.need_bytes:
            if cancel_cached is None or not await cancel_cached():
                return False
        return True

    async def make_room_early(self, error: NoRoomError) -> bool:
        """The same for an early download, which may delete only cached artifacts that are idle."""
        folder = str(self._settings.data_folder)
        if not await asyncio.to_thread(_same_disk, folder, error.folder):
            return False
        free_bytes = await asyncio.to_thread(_free_bytes, folder)
        if not free_bytes < error.need_bytes <= free_bytes + await self._idle_cached_bytes():
            return False
        left_bytes = await asyncio.to_thread(_left_bytes, folder)
        return await self._trim_cache(None, error.need_bytes + left_bytes)

    async def _delete_early(self, folder: str) -> bool:
        """Delete what is left of early downloads on the disk of a folder. Whether there was any."""
        has_deleted = False
        for stored in await asyncio.to_thread(self._store.artifacts):
            if stored.kind != "installed" or not self._is_unfinished(stored):
                continue
            if self._is_named(stored, self._names.index()):
                continue
            if await asyncio.to_thread(_same_disk, str(stored.path), folder):
                await self._delete(stored, "the disk is full")
                has_deleted |= await asyncio.to_thread(self._store.find, stored.artifact) is None
        return has_deleted

    async def room_bytes(self) -> int:
        """Free space on the store's disk, including what may be deleted."""
        folder = str(self._settings.data_folder)
        free_bytes = await asyncio.to_thread(_free_bytes, folder)
        free_bytes += (await asyncio.to_thread(self._store.cache.usage)).size_bytes
        free_bytes += await asyncio.to_thread(self._store.lent_bytes)
        stored = await asyncio.to_thread(self._store.artifacts)
        spare = self._swarms.requested()
        for entry in stored:
            transfer = self._transfers.get(entry.artifact)
            if self._is_unfinished(entry) or (transfer is not None and transfer.is_early):
                free_bytes += entry.size_bytes * entry.have_chunks // max(1, entry.chunk_count)
            elif entry.kind == "held" and not (
                entry.pinned or entry.kept or entry.artifact in spare
            ):
                free_bytes += entry.size_bytes * (entry.state == "complete")
        return free_bytes

    async def _collect(self, limit_bytes: int | None, free_bytes: int) -> None:
        dropped = await asyncio.to_thread(
            self._store.gc,
            limit_bytes=limit_bytes,
            dry_run=False,
            free_bytes=free_bytes,
            spare=self._swarms.requested(),
        )
        for stored in dropped:
            self._swarms.close(stored.artifact)
            _log.info(
                "deleted to free disk space",
                artifact=stored.artifact,
                name=stored.name,
                bytes=stored.size_bytes,
            )


def _left_bytes(folder: str) -> int:
    """What the cache leaves free of a disk."""
    with as_disk_errors("use store folder", folder):
        disk = os.statvfs(folder)
    return min(int(CACHE_LEAVES_RATIO * disk.f_blocks * disk.f_frsize), CACHE_LEAVES_BYTES_MAX)


def _free_bytes(folder: str) -> int:
    with as_disk_errors("use store folder", folder):
        return free_bytes_at(folder)


def _same_disk(one: str, other: str) -> bool:
    return _disk_of(one) == _disk_of(other)


def _disk_of(path: str) -> int:
    """The device of a path, or of its closest parent that exists."""
    while True:
        try:
            return os.stat(path).st_dev
        except OSError:
            if path == os.path.dirname(path):
                return -1
            path = os.path.dirname(path)
