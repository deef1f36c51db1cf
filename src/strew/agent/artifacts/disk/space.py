"""The keeper of a process's disks: it alone deletes artifacts for their space.

What nothing holds is a cache (see the module `unused`). Only as much of it goes as is needed.

Room is needed above `store-limit` and `mirror-keep`, for a download that does not fit, and when too
little of a disk is free, whoever has taken it. The cache begins to go a third above `keep-free`, so
that other programs can write for a moment without crossing that line.

Some holds give way. A repair always does. Below `keep-free`, those who download a replaced or
unpinned version from this machine lose it. A release that does not fit also ends early downloads,
those of mirrors, and uploads whose publisher is gone.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from typing import Any, Literal, Never

from strew.agent.artifacts.disk.deleting import CACHE_HOLDS, Deleter
from strew.agent.artifacts.disk.unused import Need, Unused
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.artifacts.running.targets import FollowedFolder
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.content.sizes import format_size
from strew.errors import NoRoomError, StrewError
from strew.lifecycle.holds import Hold, HoldKind, Inside
from strew.lifecycle.life import DISK_RETRY_S
from strew.lifecycle.states import LifeState
from strew.logs import Logger
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.store.system import room
from strew.store.system.disks import (
    closest_existing,
    disk_of,
    inodes_at,
    is_same_disk,
    unused_bytes,
)
from strew.store.system.footprints import Unit
from strew.store.system.posix import (
    as_disk_errors,
    is_folder_in_memory,
    no_room_error,
)
from strew.store.values import StoredArtifact
from strew.tasks import in_thread, next_beat_when

CHECK_EVERY_S = 1.0
"""The interval of checks near a limit."""

FILL_BYTES_PER_S = 1 << 30
"""The next check comes before a program that writes this fast can reach a limit."""

ALERT_PAUSE_S = 5.0
"""The longest pause with `keep-free`, or during a download, because room can also be reserved at
once. The kubelet looks at its disk every ten seconds, and evicts pods if too little is free."""

PAUSE_MAX_S = 30.0
"""The longest pause otherwise."""

HEADROOM = 1 / 3
"""The share of `keep-free` that the cache leaves in addition."""

DRIFT = 0.05
"""The share of a limit that a disk may lose after the use of a version, before that version goes.
Lower: a growing log takes the model of a pod that is being replaced."""

INODES_KEPT = 0.1
"""The share of a disk's inodes that stays free with `keep-free`. The kubelet evicts below 5 %."""

REST_RATIO = 10
"""After a check that found nothing to delete, the keeper rests this many times as long as that
took. It may have walked large folders, and a disk can stay short for days."""

STATE_BYTES = 16 << 20
"""What stays free on the store's disk for the index and the names, if the cache can give it.
On a disk that pushes have filled exactly, their names could not be saved."""

INTERRUPTED_S = DISK_RETRY_S / 2
"""An upload without a link and without a chunk for this long gives way to another download. It must
be less than the time until that download's retry."""

_FOR_DOWNLOAD = "a download needs the disk space"
_BELOW_KEEP_FREE = "less than keep-free is free"

_log = Logger(__name__)


class Space:
    """Applies the rules of the module. Only the members of a fleet `run` it."""

    def __init__(
        self,
        settings: Settings,
        driver: Driver,
        store: DiskStore,
        swarms: Swarms,
        artifacts: Artifacts,
        deleter: Deleter,
        followed: FollowedFolder,
    ) -> None:
        self._settings = settings
        self._folder = str(store.own_folder)
        self._driver = driver
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts
        self._deleter = deleter
        self._followed = followed
        self._unused = Unused(store, artifacts)
        self._deciding = asyncio.Lock()
        """Locked from a look at the disk until the room is freed or taken."""
        self._admitted_bytes = 0
        """The size of the downloads in `admitted_to_store`, which take no room yet."""
        self._logged = ""
        self._checked_s = self._rests_until_s = -math.inf
        self._margin_bytes = 0
        """The distance to the closest limit at the last check."""

    def apply(self, settings: Settings) -> None:
        """Take over new settings."""
        self._settings, self._checked_s = settings, -math.inf

    # --- limits ----------------------------------------------------------------------------------

    async def run(self, pin: Callable[[], Awaitable[None]]) -> Never:
        """Check regularly, until cancelled. `pin` first protects what has a name."""
        with contextlib.suppress(StrewError):  # its own task logs that
            await pin()
        with contextlib.suppress(StrewError):  # the first check logs that
            await self._unused.resume()
        while True:
            await next_beat_when(self._is_due, CHECK_EVERY_S)
            await self.check()

    def _is_due(self) -> bool:
        """Whether a hold has ended, or the next beat would be too late for a check."""
        if self._driver.now() < self._rests_until_s:
            return False
        is_alert = self._settings.keep_free is not None or self._artifacts.running
        longest_s = ALERT_PAUSE_S if is_alert else PAUSE_MAX_S
        due_s = self._checked_s + min(longest_s, self._margin_bytes / FILL_BYTES_PER_S)
        return bool(self._unused.unrecorded) or self._driver.now() + CHECK_EVERY_S > due_s

    async def check(self) -> None:
        """Keep all limits, also on disks that others have filled. Errors are only logged."""

        def find() -> list[Need]:
            folders = self._folders()
            needs = [*self._short_disks(folders), *self._above_limits()]
            self._margin_bytes = 0 if needs else min(self._margins_bytes(folders), default=0)
            return needs

        self._checked_s, self._margin_bytes = self._driver.now(), 0
        await self._keep(find)

    async def keep_limits(self) -> None:
        """Keep the limits of the store and of the mirrors' cache, to which something has just been
        added. Errors are only logged."""
        self._checked_s = -math.inf
        await self._keep(lambda: list(self._above_limits()))

    async def _keep(self, find: Callable[[], list[Need]]) -> None:
        """Meet the needs that `find` measures in a thread. An error is logged once."""
        try:
            await self._unused.record_use()
            if await in_thread(find):  # else a long deletion would hold up those who need nothing
                async with self._deciding:
                    await self._meet(find)
        except StrewError as error:
            if str(error) != self._logged:
                _log.warning("cannot keep the limits of the disk", reason=str(error))
            self._logged = str(error)
        else:
            self._logged = ""

    async def _meet(self, find: Callable[[], list[Need]]) -> None:
        """Meet each need once. They are measured again after a deletion, which may meet others."""
        met: set[tuple[str, str]] = set()
        needs = await in_thread(find)
        began_s, has_freed = self._driver.now(), False
        while need := next((one for one in needs if (one.why, one.folder) not in met), None):
            met.add((need.why, need.folder))
            if await (self._relieve if need.why == _BELOW_KEEP_FREE else self._free)(need):
                needs, has_freed = await in_thread(find), True
        if not has_freed:
            rest_s = min(PAUSE_MAX_S, REST_RATIO * (self._driver.now() - began_s))
            self._rests_until_s = self._driver.now() + rest_s

    def _above_limits(self, coming_bytes: int = 0) -> Iterator[Need]:
        """The needs that bring the store within its limits, if `coming_bytes` are added to the
        mirrors' cache. To be called in a thread."""
        settings, usage = self._settings, self._store.cache.usage()
        cached_bytes = usage.size_bytes + coming_bytes
        if (limit_bytes := settings.mirror_keep_bytes) is not None and cached_bytes > limit_bytes:
            why, surplus_bytes = "the cache is above mirror-keep", cached_bytes - limit_bytes
            yield Need(why, self._folder, surplus_bytes, "cached", is_size_limit=True)
        if (limit_bytes := settings.store_limit_bytes) is not None:
            why = "the store is above store-limit"
            own_bytes = self._store.own_bytes(limit_bytes - cached_bytes)
            if (surplus_bytes := own_bytes + cached_bytes - limit_bytes) > 0:
                takes: Literal["all", "cached"] = "cached" if coming_bytes else "all"
                yield Need(why, self._folder, surplus_bytes, takes, is_size_limit=True)
        left_bytes, free_bytes = self._left_bytes(), unused_bytes(self._folder)
        if settings.keep_free is None and usage.count and free_bytes < left_bytes:
            why = "the cache takes the last of the disk"
            yield Need(why, self._folder, left_bytes - free_bytes, "cached")
        if (short_bytes := min(STATE_BYTES, left_bytes) - free_bytes) > 0:
            need = Need("the index and the names need disk space", self._folder, short_bytes)
            is_urgent = free_bytes < short_bytes
            yield need if is_urgent else need._replace(spares_up_to=math.inf)

    def _folders(self) -> list[str]:
        """A folder on each mounted disk that has something to delete. To be called in a thread."""
        folders = {disk_of(folder): folder for folder in self._store.folders_with_candidates()}
        return list(filter(os.path.isdir, folders.values()))

    def _aim_bytes(self, folder: str) -> int:
        """The free bytes of a disk below which the cache begins to go."""
        kept_bytes = self._store.keep_free_bytes(folder, cached=False)
        return self._store.keep_free_bytes(folder) + int(HEADROOM * kept_bytes)

    def _margins_bytes(self, folders: list[str]) -> Iterator[int]:
        """What each disk and the store can take without a deletion. To be called in a thread."""
        for folder in folders:
            yield unused_bytes(folder) - self._aim_bytes(folder)
        if (limit_bytes := self._settings.store_limit_bytes) is not None:
            left_bytes = limit_bytes - self._store.cache.usage().size_bytes
            yield left_bytes - self._store.own_bytes(left_bytes)

    def _short_disks(self, folders: list[str]) -> Iterator[Need]:
        """The needs of the disks that are short of space or inodes. To be called in a thread."""
        for folder in folders:
            if self._settings.keep_free is not None:
                free, total = inodes_at(folder)
                if free < (kept := int(INODES_KEPT * total)):
                    yield _below_limit("few inodes are free", folder, free, kept, "inodes")
            kept_bytes = self._store.keep_free_bytes(folder, cached=False)
            aim_bytes = self._aim_bytes(folder)
            if (free_bytes := unused_bytes(folder)) >= aim_bytes:
                continue
            if is_same_disk(folder, self._folder):
                free_bytes += self._store.lent_bytes()  # the store frees them within a minute
            if free_bytes < kept_bytes:
                yield _below_limit(_BELOW_KEEP_FREE, folder, free_bytes, kept_bytes, "bytes")
            why, short_bytes = "the disk is almost full", aim_bytes - free_bytes
            yield Need(why, folder, short_bytes, is_precaution=True, leaves_last=kept_bytes > 0)

    async def _relieve(self, need: Need) -> int:
        """Free the bytes that a disk lacks of `keep-free`. Returns how many were freed."""
        await self._clear_records(need.folder)
        freed_bytes = await self._free(need)
        if freed_bytes < need.amount:
            freed_bytes += await self._delete_replaced(need.folder)
        rest = need._replace(amount=need.amount - freed_bytes, takes="stored", evicts=True)
        return freed_bytes + await self._free(rest)

    # --- room for a new download -----------------------------------------------------------------

    @contextlib.asynccontextmanager
    async def admitted(self, size_bytes: int) -> AsyncIterator[None]:
        """Like `admit_cached`. No other download is admitted until the caller has taken the
        room."""
        async with self._deciding:
            await self._admit_cached(size_bytes)
            yield

    async def admit_cached(self, size_bytes: int) -> None:
        """Make room for a new cached artifact, by deleting what nothing holds.

        Raises NoRoomError, and deletes nothing, if it would take the last of the disk all the same.
        """
        async with self._deciding:
            await self._admit_cached(size_bytes)

    async def _admit_cached(self, size_bytes: int) -> None:
        left_bytes = await in_thread(self._left_bytes)
        need_bytes = size_bytes + left_bytes + await self._unreserved_bytes()
        if self._settings.keep_free is not None:
            need_bytes += 2 * room.STATE_BYTES  # what the store asks for, and writes before that
        if await self._free_if_enough(self._folder, need_bytes, is_optional=True):
            limits = await in_thread(lambda: list(self._above_limits(size_bytes)))
            if limits := [need for need in limits if need.is_size_limit]:
                await self._free(max(limits, key=lambda need: need.amount))
            return
        free_bytes = await in_thread(unused_bytes, self._folder)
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

    @contextlib.asynccontextmanager
    async def admitted_to_store(
        self, size_bytes: int, shared_bytes: Callable[[], int]
    ) -> AsyncIterator[None]:
        """Like `admit_to_store`. Later admissions count the size until the caller has taken the
        room, which may take too long to make them wait."""
        others_bytes = self._admitted_bytes
        self._admitted_bytes += size_bytes
        try:
            await self.admit_to_store(others_bytes + size_bytes, shared_bytes)
            yield
        finally:
            self._admitted_bytes -= size_bytes

    async def admit_to_store(
        self, size_bytes: int, shared_bytes: Callable[[], int] = lambda: 0
    ) -> None:
        """Delete what nothing holds if a new download would take the room of the state files. If
        that would not suffice, nothing is deleted, and the download may still fit. `shared_bytes`
        finds out how much of it lies in files that are here already."""
        need_bytes = size_bytes + await self._unreserved_bytes()
        need_bytes += min(STATE_BYTES, await in_thread(self._left_bytes))
        if need_bytes > await in_thread(unused_bytes, self._folder):
            need_bytes -= await in_thread(shared_bytes)
            async with self._deciding:
                await self._free_if_enough(self._folder, need_bytes)

    async def _free_if_enough(
        self, folder: str, free_bytes: int, *, is_optional: bool = False
    ) -> bool:
        """Delete what nothing holds until a disk has `free_bytes`, unless all of it is too little.
        Returns whether the disk has them. A download that `is_optional` takes no version that was
        just used."""
        need = Need(_FOR_DOWNLOAD, folder, free_bytes - await in_thread(unused_bytes, folder))
        if need.amount <= 0:
            return True
        if is_optional:
            need = need._replace(spares_up_to=math.inf)
        downloaded = set(self._artifacts.readers)
        while True:  # only those that are chosen are looked at, because there may be many swarms
            chosen = await self._unused.choose(need, downloaded)
            if not (requested := set(filter(self._swarms.is_requested, chosen))):
                break
            downloaded |= requested
        return sum(chosen.values()) >= need.amount and await self._free(need) >= need.amount

    async def _unreserved_bytes(self) -> int:
        """What running releases will still take of a store in memory, where they reserve
        nothing."""
        releases = [key for key, other in self._artifacts.running.items() if other.demand.listed]

        def count() -> int:
            with as_disk_errors("use data folder", self._folder):
                if not is_folder_in_memory(self._folder):
                    return 0
            return sum(
                stored.size_bytes - _written_bytes(stored)
                for stored in self._listed(releases)
                if stored.kind == "held" or is_same_disk(self._folder, str(stored.path))
            )

        return await in_thread(count) if releases else 0

    # --- room for a download that has failed for lack of it --------------------------------------

    async def make_room(
        self, wish: Hold, error: NoRoomError, unpin: Callable[[], Awaitable[None]]
    ) -> bool:
        """Delete what a wish may delete for its download, which lacks room. Returns whether another
        attempt may succeed. If all of it would not suffice, only early downloads are ended and
        replaced versions deleted.

        `unpin` lets go of the artifacts that have just lost their names.
        """
        folder, need_bytes = error.folder, error.need_bytes
        if await self._clear_records(folder) and not await self._short_bytes(folder, need_bytes):
            return True
        if wish.place is Inside.CACHE:
            return False
        if wish.kind is not HoldKind.NOTICE and (
            await self._end_early() or await self._delete_replaced(folder)
        ):
            return True
        if not await self._short_bytes(folder, need_bytes):
            if error.lacks_bytes or wish.kind is HoldKind.NOTICE:
                return False  # the disk was full only for a moment
            async with self._deciding:  # a quota or the inodes: only the next attempt tells
                need = Need(_FOR_DOWNLOAD, folder, STATE_BYTES, takes_useful=True)
                return await self._free(need) > 0
        if wish.kind is HoldKind.NOTICE:
            async with self._deciding:
                return await self._free_if_enough(folder, need_bytes, is_optional=True)
        await unpin()
        async with self._deciding:
            return await self._make_room_for_release(folder, need_bytes)

    async def _make_room_for_release(self, folder: str, need_bytes: int) -> bool:
        short_bytes = await self._short_bytes(folder, need_bytes)
        need = Need(_FOR_DOWNLOAD, folder, short_bytes, takes_useful=True)
        is_store = await in_thread(is_same_disk, self._folder, folder)
        lent_bytes = await in_thread(self._store.lent_bytes) if is_store else 0
        if (
            lent_bytes + sum((await self._unused.choose(need._replace(evicts=True))).values())
            < short_bytes
        ):
            return False
        freed_bytes = 0
        if lent_bytes:
            await in_thread(self._store.free_lent, need_bytes)
            freed_bytes = short_bytes - await self._short_bytes(folder, need_bytes)
        for step in (need, need._replace(takes="stored", evicts=True), need._replace(evicts=True)):
            freed_bytes += await self._free(step._replace(amount=short_bytes - freed_bytes))
        with contextlib.suppress(StrewError):  # it is tried again the next time
            await in_thread(self._store.clean_up)
        return freed_bytes > 0 or not short_bytes

    async def _short_bytes(self, folder: str, free_bytes: int) -> int:
        """What the disk of a folder lacks of `free_bytes`."""
        return max(0, free_bytes - await in_thread(lambda: unused_bytes(closest_existing(folder))))

    def _left_bytes(self) -> int:
        """What the mirrors' cache leaves free of the store's disk."""
        return self._store.keep_free_bytes(self._folder)

    # --- deleting --------------------------------------------------------------------------------

    async def _clear_records(self, folder: str) -> bool:
        """Delete the records of packed chunks, if there are any on the disk of a folder."""
        records = self._store.records
        if records.is_empty or not await in_thread(is_same_disk, str(self._store.folder), folder):
            return False
        await in_thread(records.clear)
        return True

    async def _end_early(self) -> bool:
        """End all early downloads and interrupted uploads, which frees the space of the chunks that
        they lack. Returns whether any download was ending."""
        for transfer in list(self._artifacts.running.values()):
            if transfer.demand.is_early:
                self._artifacts.revoke(transfer.artifact, [HoldKind.NOTICE])
            elif self._is_interrupted(transfer):
                self._artifacts.revoke(transfer.artifact, [HoldKind.UPLOAD])
        is_leaving = self._artifacts.is_leaving()
        await self._artifacts.until_left()
        return is_leaving

    def _is_interrupted(self, transfer: Transfer) -> bool:
        """Whether a transfer is an upload that waits for a publisher that is not connected."""
        return (
            transfer.is_upload
            and transfer.state is LifeState.FILLING
            and self._driver.now() - transfer.progress_s > INTERRUPTED_S
            and self._artifacts.linked(transfer.artifact).isdisjoint(transfer.demand.sources)
        )

    async def _delete_replaced(self, folder: str) -> int:
        """Delete the replaced versions on the disk of a folder, and return their size."""
        size_bytes, seen_s = 0, self._driver.now()
        for stored in await in_thread(self._store.replaced):
            if await in_thread(
                is_same_disk, str(stored.path), folder
            ) and await self._deleter.delete(stored, seen_s, "the disk is full", cuts=True):
                size_bytes += stored.size_bytes
        return size_bytes

    async def _free(self, need: Need) -> int:
        """Delete artifacts for a need, and return the amount that they count for. The disk is not
        measured in between, because some file systems free blocks only after seconds."""
        freed, tried, deleted = 0, set[ArtifactId](), dict[StoredArtifact, int]()
        while freed < need.amount:
            seen_s = self._driver.now()
            chosen = await self._unused.choose(need._replace(amount=need.amount - freed), tried)
            if not chosen:
                break
            tried.update(chosen)
            found = await in_thread(self._listed, chosen)
            for stored in await self._delete(found, seen_s, evicts=need.evicts):
                freed += deleted.setdefault(stored, chosen[stored.artifact])
        _log_deleted(deleted, need)
        return freed

    def _listed(self, artifacts: Iterable[ArtifactId]) -> list[StoredArtifact]:
        return list(filter(None, map(self._store.find, artifacts)))

    async def _delete(
        self, listed: list[StoredArtifact], seen_s: float, *, evicts: bool
    ) -> list[StoredArtifact]:
        """Delete those of the listed artifacts that are still free, and return them."""
        listed = [s for s in listed if not (s.pinned or s.kept) and not self._is_wanted(s)]
        ending = [s for s in listed if evicts and s.cached and s.state == "partial"]
        for stored in ending:
            self._artifacts.revoke(stored.artifact, CACHE_HOLDS)
            self._artifacts.abandon(stored.artifact)
        if ending:
            await self._artifacts.until_left()
        others = [stored for stored in listed if stored not in ending]
        ended = [stored for stored in ending if stored.artifact not in self._artifacts.held]
        return ended + await self._deleter.free(others, seen_s, evicts=evicts)

    def _is_wanted(self, stored: StoredArtifact) -> bool:
        """Whether an artifact is installed, or is the beginning of what a followed name wants."""
        is_installed = stored.state == "complete" or self._followed.wants(stored.artifact)
        return stored.kind != "held" and is_installed


def _below_limit(why: str, folder: str, free: int, kept: int, unit: Unit) -> Need:
    """The need of a disk that has less free than it is to keep."""
    spares_up_to = free + DRIFT * kept
    return Need(why, folder, kept - free, unit=unit, takes_useful=True, spares_up_to=spares_up_to)


def _log_deleted(deleted: dict[StoredArtifact, int], need: Need) -> None:
    def facts(freed: int) -> dict[str, Any]:
        return {need.unit: freed, "why": need.why}

    if cached := [freed for stored, freed in deleted.items() if stored.cached]:
        _log.info("cached artifacts deleted", count=len(cached), **facts(sum(cached)))
    for stored, freed in deleted.items():
        if not stored.cached:
            artifact, name = stored.artifact, stored.name
            _log.info("deleted to free disk space", artifact=artifact, name=name, **facts(freed))


def _written_bytes(stored: StoredArtifact) -> int:
    return stored.size_bytes * stored.have_chunks // max(1, stored.chunk_count)
