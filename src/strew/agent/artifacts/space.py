"""Keeps the store within its limits, and makes room on a full disk.

What may be deleted goes in this order, and only as much as is needed:

1. early downloads, which a machine can repeat when their name comes; then replaced versions, even
   if others still download them
2. cached artifacts that nobody holds, the least recently used first
3. incomplete artifacts that nobody downloads
4. artifacts in the store that are neither pinned nor kept, the oldest first
5. cached artifacts that are being read or downloaded, whose holds are revoked

Programs that read over HTTP hold an artifact against the store's limit, but not against 4.

An early download may only delete 2, and so may a download into the cache, which also never takes
the last of a disk.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from strew.agent.artifacts.deleting import CACHE_HOLDS, Deleter
from strew.agent.artifacts.runner import Artifacts
from strew.agent.artifacts.swarms import Swarms
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.content.sizes import format_size
from strew.errors import NoRoomError, StrewError
from strew.lifecycle.holds import Hold, HoldKind, Inside
from strew.logs import Logger
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.store.system import room
from strew.store.system.posix import (
    as_disk_errors,
    free_bytes_at,
    is_folder_in_memory,
    no_room_error,
)
from strew.store.values import StoredArtifact
from strew.tasks import in_thread

STATE_BYTES = 16 << 20
"""What a download into the store leaves free for the index and the names, if artifacts without a
name can give it. On a disk that pushes have filled exactly, their names could not be saved."""

_log = Logger(__name__)


class Space:
    """Chooses the artifacts that are deleted for their space."""

    def __init__(
        self,
        settings: Settings,
        driver: Driver,
        store: DiskStore,
        swarms: Swarms,
        artifacts: Artifacts,
        deleter: Deleter,
    ) -> None:
        self._settings = settings
        self._folder = str(store.folder)
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts
        self._deleter = deleter
        self.stored_bytes = 0
        """The size of the store's own artifacts that are not cached, as retention last saw it."""
        self._admitting = asyncio.Lock()

    def apply(self, settings: Settings) -> None:
        """Take over new settings."""
        self._settings = settings

    # --- limits ----------------------------------------------------------------------------------

    async def keep_store_limit(self) -> None:
        """Delete the oldest unpinned artifacts above the store's limit. Errors are only logged."""
        if self._settings.store_limit_bytes is None:
            return
        try:
            await self._collect(0)
        except StrewError as error:
            _log.warning("cannot delete artifacts above the store's limit", reason=str(error))

    @property
    def _cache_limit_bytes(self) -> int | None:
        """The cache's own limit, or what other artifacts leave of the store's."""
        own_bytes, store_bytes = self._settings.mirror_keep_bytes, self._settings.store_limit_bytes
        if store_bytes is None:
            return own_bytes
        left_bytes = max(0, store_bytes - self.stored_bytes)
        return left_bytes if own_bytes is None else min(own_bytes, left_bytes)

    async def keep_cache_limit(self) -> None:
        """Delete cached artifacts above their limit, and those that take the last of the disk.
        Errors are only logged."""
        try:
            await self._trim_cache(self._cache_limit_bytes, await in_thread(self._left_bytes))
        except StrewError as error:
            _log.warning("cannot delete cached artifacts above their limit", reason=str(error))

    # --- room for the cache ----------------------------------------------------------------------

    @asynccontextmanager
    async def admitted(self, size_bytes: int) -> AsyncIterator[None]:
        """Like `admit_cached`. No other download is admitted until the caller has taken the
        room."""
        async with self._admitting:
            await self.admit_cached(size_bytes)
            yield

    async def admit_to_store(self, size_bytes: int) -> None:
        """Delete cached and unpinned artifacts if a new download would take the room of the state
        files. If that would not suffice, nothing is deleted, and the download may still fit."""
        async with self._admitting:
            need_bytes = size_bytes + await self._unreserved_bytes()
            need_bytes += min(STATE_BYTES, await in_thread(self._left_bytes))
            if not await self._has_room(need_bytes) and await self._freeable_bytes() >= need_bytes:
                await self._trim_cache(None, need_bytes)
                await self._collect(need_bytes)

    async def admit_cached(self, size_bytes: int) -> None:
        """Make room for a new cached artifact, by deleting others of the cache only.

        Raises NoRoomError, and deletes nothing, if it would take the last of the disk all the same.
        """
        free_bytes, left_bytes = await in_thread(
            lambda: (_free_bytes(self._folder), self._left_bytes())
        )
        need_bytes = size_bytes + left_bytes + await self._unreserved_bytes()
        if self._settings.keep_free is not None:
            need_bytes += 2 * room.STATE_BYTES  # what the store asks for, and writes before that
        limit_bytes = self._cache_limit_bytes
        if free_bytes >= need_bytes or free_bytes + await self._idle_cached_bytes() >= need_bytes:
            limit_bytes = max(0, limit_bytes - size_bytes) if limit_bytes is not None else None
            if await self._trim_cache(limit_bytes, need_bytes) or free_bytes < need_bytes:
                free_bytes = await in_thread(_free_bytes, self._folder)
        if free_bytes < need_bytes:
            error = no_room_error(os.path.join(self._folder, "cache"), need_bytes, free_bytes)
            if not left_bytes:
                raise error
            if self._settings.keep_free is None:
                purpose, hint = "that the cache leaves free", error.hint
            else:
                purpose, hint = "for keep-free", "free some space, or lower --keep-free"
            raise NoRoomError(
                f"{error.message}; the need includes {format_size(left_bytes)} {purpose}",
                hint=hint,
                need_bytes=need_bytes,
                folder=self._folder,
            )

    async def _unreserved_bytes(self) -> int:
        """What running releases will still take of a store in memory, where they reserve
        nothing."""
        releases = [key for key, other in self._artifacts.running.items() if other.plan.listed]

        def count() -> int:
            with as_disk_errors("use data folder", self._folder):
                if not is_folder_in_memory(self._folder):
                    return 0
            return sum(
                stored.size_bytes - _written_bytes(stored)
                for stored in filter(None, map(self._store.find, releases))
                if stored.kind == "held" or _same_disk(self._folder, str(stored.path))
            )

        return await in_thread(count) if releases else 0

    async def _idle_cached_bytes(self) -> int:
        """The size of the cached artifacts that may be deleted now."""
        held = self._held(self._swarms.unlisted)

        def count() -> int:
            found = filter(None, map(self._store.find, held))
            held_bytes = sum(stored.size_bytes for stored in found if stored.cached)
            return max(0, self._store.cache.usage().size_bytes - held_bytes)

        return await in_thread(count)

    # --- room on a full disk ---------------------------------------------------------------------

    async def make_room(
        self, wish: Hold, error: NoRoomError, unpin: Callable[[], Awaitable[None]]
    ) -> bool:
        """Delete what a wish may delete for its download, which lacks room. Returns whether another
        attempt may succeed. If all of it would not suffice, only early downloads are deleted.

        `unpin` lets go of the artifacts that have just lost their names.
        """
        if not self._store.records.is_empty and await in_thread(
            _same_disk, self._folder, error.folder
        ):
            await in_thread(self._store.records.clear)
            if await self._has_room(error.need_bytes):
                return True
        if wish.place is Inside.CACHE:
            return False
        if wish.kind is HoldKind.NOTICE:
            return await self._make_room_early(error)
        if await self._delete_early(error.folder) or await self._delete_replaced(error.folder):
            return True
        need_bytes = error.need_bytes
        if not await in_thread(_same_disk, self._folder, error.folder):
            return False
        if await self._has_room(need_bytes):
            return False  # a quota, or the disk was full only for a moment
        await unpin()
        if await self._freeable_bytes() < need_bytes:
            return False
        _log.info("deleting artifacts: the disk is full", need_bytes=need_bytes)
        await self._trim_cache_for(need_bytes)
        seen_s = self._driver.now()
        for stored in await in_thread(self._store.artifacts):
            if stored.state == "partial" and not await self._has_room(need_bytes):
                await self._deleter.delete(stored, seen_s, "the disk is full")
        await self._collect(need_bytes)
        await self._trim_cache(None, need_bytes, evicts=True)
        while not await self._has_room(need_bytes):
            if not await self._cancel_cached():
                return False
        return True

    async def _make_room_early(self, error: NoRoomError) -> bool:
        if not await in_thread(_same_disk, self._folder, error.folder):
            return False
        free_bytes = await in_thread(_free_bytes, self._folder)
        if not free_bytes < error.need_bytes <= free_bytes + await self._idle_cached_bytes():
            return False
        return await self._trim_cache_for(error.need_bytes)

    async def _delete_early(self, folder: str) -> bool:
        """End all early downloads, and delete what earlier ones left on the disk of a folder.
        Returns whether anything was deleted."""
        for transfer in list(self._artifacts.running.values()):
            if transfer.plan.is_early:
                self._artifacts.revoke(transfer.artifact, [HoldKind.NOTICE])
        if self._artifacts.is_leaving():
            await self._artifacts.until_left()
            return True
        has_deleted, seen_s = False, self._driver.now()
        for stored in await in_thread(self._store.artifacts) if self._settings.follow else ():
            is_left = stored.kind == "installed" and stored.state == "partial"
            if is_left and await in_thread(_same_disk, str(stored.path), folder):
                has_deleted |= await self._deleter.delete(stored, seen_s, "the disk is full")
        return has_deleted

    async def _delete_replaced(self, folder: str) -> bool:
        """Delete the replaced versions on the disk of a folder. Returns whether there were any."""
        has_deleted, seen_s = False, self._driver.now()
        for stored in await in_thread(self._store.replaced):
            if await in_thread(_same_disk, str(stored.path), folder):
                has_deleted |= await self._deleter.delete(
                    stored, seen_s, "the disk is full", cuts=True
                )
        return has_deleted

    async def _cancel_cached(self) -> bool:
        """End the largest download into the cache, and delete its data. Returns False if there is
        none."""
        sizes = {
            artifact: transfer.manifest.size_bytes
            for artifact, transfer in self._artifacts.running.items()
            if not transfer.plan.listed and transfer.manifest is not None and transfer.path is None
        }
        if not sizes:
            return False
        artifact = max(sizes, key=sizes.__getitem__)
        _log.info("download cancelled: a release needs its space", artifact=artifact)
        self._artifacts.revoke(artifact, CACHE_HOLDS)
        await self._artifacts.until_left()
        return True

    async def room_bytes(self) -> int:
        """The size of the largest push that the store can take, if it deletes what it may."""
        return max(0, await self._freeable_bytes() - await in_thread(self._reserve_bytes))

    async def _freeable_bytes(self) -> int:
        """Free space on the store's disk, including what may be deleted."""
        free_bytes = await in_thread(_free_bytes, self._folder)
        free_bytes += (await in_thread(self._store.cache.usage)).size_bytes
        free_bytes += await in_thread(self._store.lent_bytes)
        listed = await in_thread(self._store.artifacts)
        held = self._held(self._swarms.listed())
        for stored in listed:
            transfer = self._artifacts.running.get(stored.artifact)
            if stored.state == "partial" and (transfer is None or transfer.plan.is_early):
                free_bytes += _written_bytes(stored)
            elif (stored.state, stored.kind) == ("complete", "held"):
                is_spared = stored.pinned or stored.kept or stored.artifact in held
                free_bytes += 0 if is_spared else stored.size_bytes
        return free_bytes

    # --- choosing --------------------------------------------------------------------------------

    def _held(self, swarms: set[ArtifactId]) -> frozenset[ArtifactId]:
        """The artifacts that have holds now, with those that peers hold in these swarms. The store
        chooses others, since their deletion would be refused."""
        return frozenset((*self._artifacts.held, *filter(self._swarms.is_requested, swarms)))

    async def _trim_cache(
        self, limit_bytes: int | None, free_bytes: int, *, evicts: bool = False
    ) -> bool:
        """Delete cached artifacts until they fit into `limit_bytes` and `free_bytes` are free.
        Returns whether any was deleted."""
        deleted: list[StoredArtifact] = []
        refused: set[ArtifactId] = set()
        while True:
            seen_s = self._driver.now()
            held = frozenset() if evicts else self._held(self._swarms.unlisted)
            chosen = await in_thread(
                self._store.cache.trim,
                limit_bytes=limit_bytes,
                free_bytes=free_bytes,
                spare=held | refused,
                dry_run=True,
            )
            freed = await self._deleter.free(chosen, seen_s, evicts=evicts)
            deleted += freed
            if len(freed) == len(chosen):
                break
            refused |= {stored.artifact for stored in chosen}  # others must go in their place
        if deleted:
            size_bytes = sum(stored.size_bytes for stored in deleted)
            _log.info("cached artifacts deleted", count=len(deleted), bytes=size_bytes)
        return bool(deleted)

    async def _collect(self, free_bytes: int) -> None:
        """Delete artifacts that are neither pinned nor kept, until the rest fits into the store's
        limit and `free_bytes` are free."""
        if free_bytes:
            await in_thread(self._store.free_lent, free_bytes)
        seen_s, limit_bytes = self._driver.now(), self._settings.store_limit_bytes
        held = self._held(self._swarms.listed())
        if not free_bytes:
            held = held.union(self._artifacts.readers)
        chosen = await in_thread(self._store.collectable, limit_bytes, free_bytes, held)
        for stored in await self._deleter.free(chosen, seen_s, is_full=free_bytes > 0):
            _log.info(
                "deleted to free disk space",
                artifact=stored.artifact,
                name=stored.name,
                bytes=stored.size_bytes,
            )
        if free_bytes or not limit_bytes:
            await in_thread(self._store.clean_up)

    async def _has_room(self, need_bytes: int) -> bool:
        return await in_thread(_free_bytes, self._folder) >= need_bytes

    def _left_bytes(self) -> int:
        """What the cache leaves free of the store's disk."""
        return self._store.keep_free_bytes(self._store.folder)

    def _reserve_bytes(self) -> int:
        """What releases leave free of it. The `need_bytes` of an error includes that."""
        return self._store.keep_free_bytes(self._store.folder, cached=False)

    async def _trim_cache_for(self, need_bytes: int) -> bool:
        """Delete so much of the cache that it still leaves its share after a release's download."""
        share_bytes = await in_thread(lambda: self._left_bytes() - self._reserve_bytes())
        return await self._trim_cache(None, need_bytes + share_bytes)


def _written_bytes(stored: StoredArtifact) -> int:
    return stored.size_bytes * stored.have_chunks // max(1, stored.chunk_count)


def _free_bytes(folder: str) -> int:
    with as_disk_errors("use data folder", folder):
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
