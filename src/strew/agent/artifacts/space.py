"""The keeper of a process's disks: it alone deletes artifacts for their space.

What nothing holds is a cache. It goes in this order, and only as much of it as is needed:

1. cached artifacts, which came through mirrors
2. incomplete downloads that nobody waits for
3. complete artifacts in the store that are neither pinned nor kept

Of each kind the one that was used longest ago goes first. What has the file name of a running
download goes last, because that download may take its chunks or patches against it.

Room is needed above `store-limit` and `mirror-keep`, for a download that does not fit, and when too
little of a disk is free, whoever has taken it. The cache begins to go a third above `keep-free`, so
that other programs can write for a moment without crossing that line.

Some holds give way. A repair always does. Below `keep-free`, those who download a replaced or
unpinned version from this machine lose it. A release that does not fit also ends early downloads
and those of mirrors.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from functools import cache, partial
from itertools import takewhile
from typing import Literal, NamedTuple, Never

from strew import clocks
from strew.agent.artifacts.deleting import CACHE_HOLDS, Deleter
from strew.agent.artifacts.runner import Artifacts
from strew.agent.artifacts.swarms import Swarms
from strew.agent.artifacts.targets import FollowedFolder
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
from strew.store.values import DeletionCandidate, StoredArtifact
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

RECENT_S = 300.0
"""What was used within this time may stay in the headroom. Lower: a pod that is replaced, or a push
that is repeated, downloads everything again; higher: the headroom is free less often."""

STATE_BYTES = 16 << 20
"""What stays free on the store's disk for the index and the names, if the cache can give it.
On a disk that pushes have filled exactly, their names could not be saved."""

_FOR_DOWNLOAD = "a download needs the room"
_BELOW_KEEP_FREE = "less than keep-free is free"

_log = Logger(__name__)


class _Need(NamedTuple):
    """Bytes that are to be freed on the disk of a folder, and what may be deleted for them."""

    why: str
    folder: str
    size_bytes: int
    takes: Literal["all", "cached", "stored"] = "all"
    """Which artifacts may be deleted. `stored` is all but the mirrors' cache."""
    is_size_limit: bool = False
    """Whether the need counts the full sizes of the store's own artifacts, not the blocks of a
    disk."""
    takes_useful: bool = False
    """Whether artifacts with the file name of a running download may be deleted too."""
    before_unix_s: float = math.inf
    """Only what was last used before this time may go."""
    evicts: bool = False
    """Whether the holds of downloaders and mirrors give way."""


class _Spared(NamedTuple):
    """What is needed at one moment. A thread chooses by it, and the deletion checks it again."""

    held: frozenset[ArtifactId]
    useful_names: frozenset[str]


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
        self._used: set[ArtifactId] = set()
        """The artifacts whose last hold has ended since the index was told."""
        artifacts.on_unheld = self._used.add
        self._deciding = asyncio.Lock()
        """Locked from a look at the disk until the room is freed or taken."""
        self._logged = ""
        self._checked_s = -math.inf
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
        while True:
            await next_beat_when(self._is_due, CHECK_EVERY_S)
            await self.check()

    def _is_due(self) -> bool:
        """Whether a hold has ended, or the next beat would be too late for a check."""
        is_alert = self._settings.keep_free is not None or self._artifacts.running
        longest_s = ALERT_PAUSE_S if is_alert else PAUSE_MAX_S
        due_s = self._checked_s + min(longest_s, self._margin_bytes / FILL_BYTES_PER_S)
        return bool(self._used) or self._driver.now() + CHECK_EVERY_S > due_s

    async def check(self) -> None:
        """Keep all limits, also on disks that others have filled. Errors are only logged."""

        def find() -> list[_Need]:
            folders = self._folders()
            needs = [*self._above_limits(), *self._short_disks(folders)]
            self._margin_bytes = 0 if needs else min(self._margins_bytes(folders), default=0)
            return needs

        self._checked_s, self._margin_bytes = self._driver.now(), 0
        await self._keep(find)

    async def keep_limits(self) -> None:
        """Keep the limits of the store and of the mirrors' cache, to which something has just been
        added. Errors are only logged."""
        self._checked_s = -math.inf
        await self._keep(lambda: list(self._above_limits()))

    async def _keep(self, find: Callable[[], list[_Need]]) -> None:
        """Meet the needs that `find` measures in a thread. An error is logged once."""
        try:
            await self._record_use()
            if await in_thread(find):  # else a long deletion would hold up those who need nothing
                async with self._deciding:
                    await self._meet(find)
        except StrewError as error:
            if str(error) != self._logged:
                _log.warning("cannot keep the limits of the disk", reason=str(error))
            self._logged = str(error)
        else:
            self._logged = ""

    async def _meet(self, find: Callable[[], list[_Need]]) -> None:
        """Meet each need once. They are measured again after a deletion, which may meet others."""
        met: set[tuple[str, str]] = set()
        needs = await in_thread(find)
        while need := next((one for one in needs if (one.why, one.folder) not in met), None):
            met.add((need.why, need.folder))
            if await (self._relieve if need.why == _BELOW_KEEP_FREE else self._free)(need):
                needs = await in_thread(find)

    def _above_limits(self, coming_bytes: int = 0) -> Iterator[_Need]:
        """The needs that bring the store within its limits, if `coming_bytes` are added to the
        mirrors' cache. To be called in a thread."""
        settings, usage = self._settings, self._store.cache.usage()
        cached_bytes = usage.size_bytes + coming_bytes
        if (limit_bytes := settings.mirror_keep_bytes) is not None and cached_bytes > limit_bytes:
            why, surplus_bytes = "the cache is above mirror-keep", cached_bytes - limit_bytes
            yield _Need(why, self._folder, surplus_bytes, "cached", is_size_limit=True)
        if (limit_bytes := settings.store_limit_bytes) is not None:
            why = "the store is above store-limit"
            if (surplus_bytes := self._store.own_bytes() + cached_bytes - limit_bytes) > 0:
                takes: Literal["all", "cached"] = "cached" if coming_bytes else "all"
                yield _Need(why, self._folder, surplus_bytes, takes, is_size_limit=True)
        left_bytes, free_bytes = self._left_bytes(), _free_bytes(self._folder)
        if usage.count and free_bytes < left_bytes:
            why = "the cache takes the last of the disk"
            yield _Need(why, self._folder, left_bytes - free_bytes, "cached")
        if (short_bytes := min(STATE_BYTES, left_bytes) - free_bytes) > 0:
            yield _Need("the index and the names need room", self._folder, short_bytes)

    def _folders(self) -> list[str]:
        """A folder on each mounted disk that has something to delete. To be called in a thread."""
        folders = {_disk_of(folder): folder for folder in self._store.folders_with_candidates()}
        return list(filter(os.path.isdir, folders.values()))

    def _aim_bytes(self, folder: str) -> int:
        """The free bytes of a disk below which the cache begins to go."""
        kept_bytes = self._store.keep_free_bytes(folder, cached=False)
        return self._store.keep_free_bytes(folder) + int(HEADROOM * kept_bytes)

    def _margins_bytes(self, folders: list[str]) -> Iterator[int]:
        """What each disk and the store can take without a deletion. To be called in a thread."""
        for folder in folders:
            yield _free_bytes(folder) - self._aim_bytes(folder)
        if (limit_bytes := self._settings.store_limit_bytes) is not None:
            yield limit_bytes - self._store.own_bytes() - self._store.cache.usage().size_bytes

    def _short_disks(self, folders: list[str]) -> Iterator[_Need]:
        """The needs of the disks that are short of space. To be called in a thread."""
        for folder in folders:
            kept_bytes = self._store.keep_free_bytes(folder, cached=False)
            aim_bytes = self._aim_bytes(folder)
            if (free_bytes := _free_bytes(folder)) >= aim_bytes:
                continue
            if _same_disk(folder, self._folder):
                free_bytes += self._store.lent_bytes()  # the store frees them within a minute
            if free_bytes < kept_bytes:
                yield _Need(_BELOW_KEEP_FREE, folder, kept_bytes - free_bytes, takes_useful=True)
            why, before_unix_s = "the disk is almost full", clocks.unix_s() - RECENT_S
            yield _Need(why, folder, aim_bytes - free_bytes, before_unix_s=before_unix_s)

    async def _relieve(self, need: _Need) -> int:
        """Free the bytes that a disk lacks of `keep-free`. Returns how many were freed."""
        await self._clear_records(need.folder)
        freed_bytes = await self._free(need)
        if freed_bytes < need.size_bytes:
            freed_bytes += await self._delete_replaced(need.folder)
        rest = need._replace(size_bytes=need.size_bytes - freed_bytes, takes="stored", evicts=True)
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
        if await self._free_if_enough(self._folder, need_bytes):
            limits = await in_thread(lambda: list(self._above_limits(size_bytes)))
            if limits := [need for need in limits if need.is_size_limit]:
                await self._free(max(limits, key=lambda need: need.size_bytes))
            return
        free_bytes = await in_thread(_free_bytes, self._folder)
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

    async def admit_to_store(
        self, size_bytes: int, shared_bytes: Callable[[], int] = lambda: 0
    ) -> None:
        """Delete what nothing holds if a new download would take the room of the state files. If
        that would not suffice, nothing is deleted, and the download may still fit. `shared_bytes`
        finds out how much of it lies in files that are here already."""
        need_bytes = size_bytes + await self._unreserved_bytes()
        need_bytes += min(STATE_BYTES, await in_thread(self._left_bytes))
        if need_bytes > await in_thread(_free_bytes, self._folder):
            need_bytes -= await in_thread(shared_bytes)
            async with self._deciding:
                await self._free_if_enough(self._folder, need_bytes)

    async def _free_if_enough(self, folder: str, free_bytes: int) -> bool:
        """Delete what nothing holds until a disk has `free_bytes`, unless all of it is too little.
        Returns whether the disk has them."""
        need = _Need(_FOR_DOWNLOAD, folder, free_bytes - await in_thread(_free_bytes, folder))
        if need.size_bytes <= 0:
            return True
        downloaded = set(self._artifacts.readers)
        while True:  # only those that are chosen are looked at, because there may be many swarms
            chosen = await self._choose(need, downloaded)
            if not (requested := set(filter(self._swarms.is_requested, chosen))):
                break
            downloaded |= requested
        return sum(chosen.values()) >= need.size_bytes and await self._free(need) >= need.size_bytes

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
                if stored.kind == "held" or _same_disk(self._folder, str(stored.path))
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
                need = _Need(_FOR_DOWNLOAD, folder, STATE_BYTES, takes_useful=True)
                return await self._free(need) > 0
        if wish.kind is HoldKind.NOTICE:
            async with self._deciding:
                return await self._free_if_enough(folder, need_bytes)
        await unpin()
        async with self._deciding:
            return await self._make_room_for_release(folder, need_bytes)

    async def _make_room_for_release(self, folder: str, need_bytes: int) -> bool:
        short_bytes = await self._short_bytes(folder, need_bytes)
        need = _Need(_FOR_DOWNLOAD, folder, short_bytes, takes_useful=True)
        is_store = await in_thread(_same_disk, self._folder, folder)
        lent_bytes = await in_thread(self._store.lent_bytes) if is_store else 0
        if (
            lent_bytes + sum((await self._choose(need._replace(evicts=True))).values())
            < short_bytes
        ):
            return False
        freed_bytes = 0
        if lent_bytes:
            await in_thread(self._store.free_lent, need_bytes)
            freed_bytes = short_bytes - await self._short_bytes(folder, need_bytes)
        for step in (need, need._replace(takes="stored", evicts=True), need._replace(evicts=True)):
            freed_bytes += await self._free(step._replace(size_bytes=short_bytes - freed_bytes))
        with contextlib.suppress(StrewError):  # it is tried again the next time
            await in_thread(self._store.clean_up)
        return freed_bytes > 0 or not short_bytes

    async def room_bytes(self) -> int:
        """The size of the largest push that the store can take, if it deletes what it may."""
        running = self._artifacts.running.values()
        spared = self._spared()
        spared = spared._replace(
            held=spared.held - {t.artifact for t in running if t.demand.is_early}
        )
        need = _Need(_FOR_DOWNLOAD, self._folder, 0, "stored", takes_useful=True)

        def count() -> int:
            store = self._store
            free_bytes = _free_bytes(self._folder) + store.cache.usage().size_bytes
            for one in self._candidates(need, spared):  # complete folders take too long to walk
                is_complete = one.state == "complete"
                free_bytes += (
                    one.size_bytes if is_complete else store.taken_bytes(one, Counter()) or 0
                )
            return (
                free_bytes + store.lent_bytes() - store.keep_free_bytes(self._folder, cached=False)
            )

        return max(0, await in_thread(count))

    async def _short_bytes(self, folder: str, free_bytes: int) -> int:
        """What the disk of a folder lacks of `free_bytes`."""
        return max(0, free_bytes - await in_thread(lambda: _free_bytes(_existing(folder))))

    def _left_bytes(self) -> int:
        """What the mirrors' cache leaves free of the store's disk."""
        return self._store.keep_free_bytes(self._folder)

    # --- deleting --------------------------------------------------------------------------------

    async def _clear_records(self, folder: str) -> bool:
        """Delete the records of packed chunks, if there are any on the disk of a folder."""
        records = self._store.records
        if records.is_empty or not await in_thread(_same_disk, str(self._store.folder), folder):
            return False
        await in_thread(records.clear)
        return True

    async def _end_early(self) -> bool:
        """End all early downloads, which frees the space of the chunks that they lack. Returns
        whether any download was ending."""
        for transfer in list(self._artifacts.running.values()):
            if transfer.demand.is_early:
                self._artifacts.revoke(transfer.artifact, [HoldKind.NOTICE])
        is_leaving = self._artifacts.is_leaving()
        await self._artifacts.until_left()
        return is_leaving

    async def _delete_replaced(self, folder: str) -> int:
        """Delete the replaced versions on the disk of a folder, and return their size."""
        size_bytes, seen_s = 0, self._driver.now()
        for stored in await in_thread(self._store.replaced):
            if await in_thread(_same_disk, str(stored.path), folder) and await self._deleter.delete(
                stored, seen_s, "the disk is full", cuts=True
            ):
                size_bytes += stored.size_bytes
        return size_bytes

    async def _free(self, need: _Need) -> int:
        """Delete artifacts for a need, and return the bytes that they count for. The disk is not
        measured in between, because some file systems free blocks only after seconds."""
        freed_bytes, tried, deleted = 0, set[ArtifactId](), list[StoredArtifact]()
        while freed_bytes < need.size_bytes:
            seen_s = self._driver.now()
            chosen = await self._choose(
                need._replace(size_bytes=need.size_bytes - freed_bytes), tried
            )
            if not chosen:
                break
            tried.update(chosen)
            found = await in_thread(self._listed, chosen)
            for stored in await self._delete(found, seen_s, evicts=need.evicts):
                freed_bytes += chosen[stored.artifact]
                deleted.append(stored)
        _log_deleted(deleted, need.why)
        return freed_bytes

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

    # --- choosing --------------------------------------------------------------------------------

    async def _choose(
        self, need: _Need, passed_over: set[ArtifactId] | None = None
    ) -> dict[ArtifactId, int]:
        """The first artifacts that meet a need, or all that may go, with the bytes of each."""
        await self._record_use()
        spared = self._spared()

        def choose() -> dict[ArtifactId, int]:
            chosen, total_bytes, going = {}, 0, Counter[int]()
            for candidate in self._candidates(need, spared):
                if total_bytes >= need.size_bytes:
                    break
                if candidate.artifact in (passed_over or ()):
                    continue
                size_bytes: int | None = candidate.size_bytes
                if not need.is_size_limit:
                    size_bytes = self._store.taken_bytes(candidate, going)
                if size_bytes is not None:  # else its disk may not be mounted
                    chosen[candidate.artifact] = size_bytes
                    total_bytes += size_bytes
            return chosen

        return await in_thread(choose)

    def _spared(self) -> _Spared:
        weak = set(filter(self._artifacts.is_weakly_held, self._artifacts.running))
        names = (
            transfer.manifest.name
            for transfer in self._artifacts.running.values()
            if transfer.manifest is not None and transfer.path is None and transfer.demand.listed
            if transfer.artifact not in weak
        )
        return _Spared(frozenset(self._artifacts.held - weak), frozenset(names))

    def _candidates(self, need: _Need, spared: _Spared) -> Iterator[DeletionCandidate]:
        """What may be deleted for a need, in the order of the module. To be called in a thread."""
        is_on_disk = cache(partial(_same_disk, need.folder))

        def is_old(candidate: DeletionCandidate) -> bool:
            return candidate.used_unix_s < need.before_unix_s

        if need.takes in ("all", "cached") and is_on_disk(self._folder):
            cached = takewhile(is_old, self._store.candidates(cached=True))
            yield from (one for one in cached if need.evicts or one.artifact not in spared.held)
        useful = []
        for candidate in self._store.candidates(cached=False) if need.takes != "cached" else ():
            counts = (
                candidate.kind == "held" if need.is_size_limit else is_on_disk(candidate.folder)
            )
            if not counts or candidate.artifact in spared.held or not is_old(candidate):
                continue
            if candidate.name not in spared.useful_names:
                yield candidate
            elif need.takes_useful:
                useful.append(candidate)
        yield from useful

    async def _record_use(self) -> None:
        if used := list(self._used):
            self._used.clear()
            with contextlib.suppress(StrewError):  # a full disk must not prevent deletions
                await in_thread(self._store.record_use, used)


def _log_deleted(deleted: list[StoredArtifact], why: str) -> None:
    if cached := [stored.size_bytes for stored in deleted if stored.cached]:
        _log.info("cached artifacts deleted", count=len(cached), bytes=sum(cached), why=why)
    for stored in deleted:
        if not stored.cached:
            _log.info(
                "deleted to free disk space",
                artifact=stored.artifact,
                name=stored.name,
                bytes=_written_bytes(stored) if stored.state == "partial" else stored.size_bytes,
                why=why,
            )


def _written_bytes(stored: StoredArtifact) -> int:
    return stored.size_bytes * stored.have_chunks // max(1, stored.chunk_count)


def _free_bytes(folder: str) -> int:
    with as_disk_errors("use", folder):
        return free_bytes_at(folder)


def _same_disk(one: str, other: str) -> bool:
    return _disk_of(one) == _disk_of(other)


def _disk_of(path: str) -> int:
    """The device of a path, or of its closest parent that exists."""
    try:
        return os.stat(_existing(path)).st_dev
    except OSError:
        return -1


def _existing(path: str) -> str:
    """A path, or its closest parent that exists."""
    while not os.path.exists(path) and path != os.path.dirname(path):
        path = os.path.dirname(path)
    return path
