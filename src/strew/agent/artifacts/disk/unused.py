"""The one list of the artifacts that nothing holds, from which the keeper of the disks deletes.

The list is in the order of last use, whether an artifact is cached, incomplete or a version. What
has the file name of a running download goes last, because that download may take its chunks.

A version that was *just used* may be needed again in a moment, as by the pod that replaces another.
On a disk below `keep-free` it could not come back. So the end of its hold is no reason to delete
it. It goes early only for another release, or if the disk has lost more space since.
"""

from __future__ import annotations

import contextlib
import math
from collections import Counter
from collections.abc import Container, Iterator
from functools import cache, partial
from itertools import takewhile
from typing import Literal, NamedTuple

from strew import clocks
from strew.agent.artifacts.running.runner import Artifacts
from strew.content.digest import ArtifactId
from strew.errors import StrewError
from strew.limits.bounded import BoundedMap
from strew.store.disk import DiskStore
from strew.store.system.disks import is_same_disk, unused_at
from strew.store.system.footprints import Footprint, Unit, first_that_free
from strew.store.values import DeletionCandidate
from strew.tasks import in_thread

RECENT_S = 300.0
"""How long an artifact counts as just used. Lower: a pod that is replaced, or a push that is
repeated, downloads everything again; higher: its space is free later."""

JUST_USED_MAX = 10_000


class Need(NamedTuple):
    """An amount that is to be freed on the disk of a folder, and what may be deleted for it."""

    why: str
    folder: str
    amount: int
    takes: Literal["all", "cached", "stored"] = "all"
    """Which artifacts may be deleted. `stored` is all but the mirrors' cache."""
    unit: Unit = "bytes"
    is_size_limit: bool = False
    """Whether the need counts the content of the store's own artifacts, not a disk's blocks."""
    takes_useful: bool = False
    """Whether artifacts with the file name of a running download may be deleted too."""
    is_precaution: bool = False
    """Whether no limit is crossed yet. Then nothing goes that was just used."""
    leaves_last: bool = False
    """Whether the last artifact of the list goes only if that meets the need. Else a job would
    fetch its model for each run, on a disk that others keep just above `keep-free`."""
    spares_up_to: float = -math.inf
    """A version that was just used stays if at most this much was free at the end of its use."""
    evicts: bool = False
    """Whether the holds of downloaders and mirrors give way."""


class _EndOfUse(NamedTuple):
    """When the last hold on an artifact has ended, and what the store's disk had free then."""

    unix_s: float
    free: dict[Unit, int]


class _Spared(NamedTuple):
    """What is needed at one moment. A thread chooses by it, and the deletion checks it again."""

    held: frozenset[ArtifactId]
    useful_names: frozenset[str]


class Unused:
    """Records the use of artifacts, and chooses those that are deleted for a need."""

    def __init__(self, store: DiskStore, artifacts: Artifacts) -> None:
        self._store = store
        self._folder = str(store.own_folder)
        self._artifacts = artifacts
        self.unrecorded: set[ArtifactId] = set()
        """The artifacts whose last hold has ended since the index was told."""
        self._just_used: BoundedMap[ArtifactId, _EndOfUse] = BoundedMap(JUST_USED_MAX)
        artifacts.on_unheld = self._on_unheld

    def _on_unheld(self, artifact: ArtifactId) -> None:
        self.unrecorded.add(artifact)
        with contextlib.suppress(StrewError):  # the next check reports a disk that fails
            self._just_used[artifact] = self._end_now()

    def _end_now(self) -> _EndOfUse:
        return _EndOfUse(clocks.unix_s(), unused_at(self._folder))

    async def resume(self) -> None:
        """After a start, count as just used what the last process may have used until its end.
        Raises DiskError if the disk or the index cannot be read."""
        end = await in_thread(self._end_now)
        for artifact in await in_thread(self._store.resume_use, end.unix_s - RECENT_S):
            self._just_used[artifact] = end

    async def record_use(self) -> None:
        """Save the ends of holds in the index."""
        if used := list(self.unrecorded):
            self.unrecorded.clear()
            with contextlib.suppress(StrewError):  # a full disk must not prevent deletions
                await in_thread(self._store.record_use, used)

    async def choose(
        self, need: Need, passed_over: Container[ArtifactId] = ()
    ) -> dict[ArtifactId, int]:
        """The first artifacts that meet a need, or all that may go, with what each of them
        frees."""
        await self.record_use()
        spared = self._spared()

        def measured() -> Iterator[tuple[ArtifactId, Footprint]]:
            own_sizes = cache(self._store.own_sizes)
            for candidate in self._candidates(need, spared):
                if (artifact := candidate.artifact) in passed_over:
                    continue
                if need.is_size_limit:
                    size = None if candidate.cached else own_sizes().get(artifact)
                    yield artifact, size or Footprint(candidate.size_bytes, Counter())
                elif footprint := self._store.footprint(artifact, need.unit):
                    yield artifact, footprint  # without one, its disk may not be mounted

        return await in_thread(
            first_that_free, need.amount, need.unit, measured(), leaves_last=need.leaves_last
        )

    def _spared(self) -> _Spared:
        weak = set(filter(self._artifacts.is_weakly_held, self._artifacts.running))
        names = (
            transfer.manifest.name
            for transfer in self._artifacts.running.values()
            if transfer.manifest is not None and transfer.path is None and transfer.demand.listed
            if transfer.artifact not in weak
        )
        return _Spared(frozenset(self._artifacts.held - weak), frozenset(names))

    def _candidates(self, need: Need, spared: _Spared) -> Iterator[DeletionCandidate]:
        """What may be deleted for a need, in the order of the module. To be called in a thread."""
        is_on_disk = cache(partial(is_same_disk, need.folder))
        is_store, recent_unix_s = is_on_disk(self._folder), clocks.unix_s() - RECENT_S
        listed = self._store.candidates(
            cached=need.takes != "stored" and is_store, stored=need.takes != "cached"
        )
        if need.is_precaution:
            listed = takewhile(lambda one: one.used_unix_s < recent_unix_s, listed)

        def is_expected_back(artifact: ArtifactId) -> bool:
            end = self._just_used.get(artifact)
            if end is None or abs(clocks.unix_s() - end.unix_s) > RECENT_S:
                return False
            return need.is_precaution or (is_store and end.free[need.unit] <= need.spares_up_to)

        useful = []
        for one in listed:
            counts = one.kind == "held" if need.is_size_limit else is_on_disk(one.folder)
            if one.cached:  # a mirror can serve without it
                if need.evicts or one.artifact not in spared.held:
                    yield one
            elif counts and one.artifact not in spared.held and not is_expected_back(one.artifact):
                if one.name not in spared.useful_names:
                    yield one
                elif need.takes_useful:
                    useful.append(one)
        yield from useful
