"""Keeps two downloads that run at the same time from fetching the same chunks.

A fix may be pushed while the version before it is on its way, and a machine may want both. If the
later download needs most of what the earlier one still lacks, that one is its *twin*. The later one
then takes these chunks from its twin as they come, and only joins its own swarm for the rest.
"""

from __future__ import annotations

import asyncio
from collections.abc import Container, Mapping
from functools import partial

from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.lifecycle.states import LifeState
from strew.logs import Logger
from strew.protocol.messages import StateChanged, swarm_key_of
from strew.store.disk import DiskStore
from strew.tasks import Step, stoppable

SHARED_BYTES_MIN = 256 * 1024
"""Fewer bytes are fetched twice, because waiting would cost more than it saves."""

STALLED_S = 30.0
"""A download that has received nothing for this long is no twin. Lower: on a very slow link, chunks
are fetched twice; higher: a version waits longer behind one that no peer has."""

LOOK_EVERY_S = 10.0
"""How often a download that waits takes what its twin has got, so that its progress shows."""

_BRINGING = (LifeState.REUSING, LifeState.FILLING, LifeState.FINISHING)

_log = Logger(__name__)


class Twins:
    """Has a download wait for its twin. `background` are the keys of the background swarms, for
    which no other waits."""

    def __init__(
        self, driver: Driver, store: DiskStore, artifacts: Artifacts, background: Container[int]
    ) -> None:
        self._background = background
        self._driver = driver
        self._store = store
        self._artifacts = artifacts

    def has_earlier(self, transfer: Transfer) -> bool:
        """Whether another download runs that may be the twin of this one."""
        return bool(self._earlier(transfer))

    async def wait(self, transfer: Transfer, *, had_earlier: bool) -> None:
        """Return when a download has no twin, and has all chunks that its twins have brought. An
        origin never waits, because its publisher would give up. Raises DiskError.

        `had_earlier` is what `has_earlier` said before the download first copied chunks. A twin may
        have received more during that copying, and have ended."""
        if not (had_earlier or self.has_earlier(transfer)):
            return
        twin: Transfer | None = None
        while True:
            earlier = self._earlier(transfer)  # first: what ends during the copying is read again
            reused_bytes, awaited = await stoppable(partial(self._reuse, transfer.artifact))
            transfer.reused_bytes += reused_bytes
            before, twin = twin, self._twin(earlier, awaited)
            if twin is None:
                return
            if twin is not before:
                _log.info("waiting for shared chunks", artifact=transfer.artifact, of=twin.artifact)
            have = self._store.bitfield(transfer.artifact)
            reason = f"it shares chunks with {twin.reference or twin.artifact}, which comes first"
            state = StateChanged(transfer.artifact, "fetching", reason, have.count, have.size)
            if not transfer.is_quiet:
                self._driver.tell(state)
            await asyncio.wait({twin.finished}, timeout=LOOK_EVERY_S)

    def _reuse(self, artifact: ArtifactId, step: Step) -> tuple[int, Mapping[ArtifactId, int]]:
        return self._store.reuse_again(artifact, lambda index: step())

    def _earlier(self, transfer: Transfer) -> list[Transfer]:
        """The downloads that a transfer may wait for, the first one first. No two wait for each
        other: one that may still wait itself must have begun earlier."""
        if transfer.demand.is_filling or not _is_large_release(transfer):
            return []
        now = self._driver.now()
        found = (
            other
            for other in self._artifacts.running.values()
            if other.state in _BRINGING and not other.demand.is_early and _is_large_release(other)
            if other.state is not LifeState.REUSING or _position(other) < _position(transfer)
            if not self._is_background(other) or self._is_background(transfer)
            if now - max(other.progress_s, other.begun_s or 0.0) < STALLED_S
        )
        return sorted(found, key=_position)

    def _is_background(self, transfer: Transfer) -> bool:
        return swarm_key_of(transfer.artifact) in self._background

    def _twin(self, earlier: list[Transfer], awaited: Mapping[ArtifactId, int]) -> Transfer | None:
        """The first download of whose missing bytes at least half are `awaited`."""
        for other in earlier:
            shared_bytes = awaited.get(other.artifact, 0)
            if not shared_bytes:
                continue
            if not other.is_running or other.state is LifeState.SETTLING:
                return other  # it has ended just now, and may have left more
            if other.manifest is None or other.state not in _BRINGING:
                continue
            have = self._store.bitfield(other.artifact)
            missing_bytes = other.manifest.size_bytes * (have.size - have.count) // have.size
            if shared_bytes >= SHARED_BYTES_MIN and 2 * shared_bytes >= missing_bytes:
                return other
        return None


def _is_large_release(transfer: Transfer) -> bool:
    manifest = transfer.manifest
    if manifest is None or transfer.begun_s is None or not transfer.demand.listed:
        return False
    return manifest.size_bytes >= SHARED_BYTES_MIN and not manifest.is_provisional


def _position(transfer: Transfer) -> tuple[float, ArtifactId]:
    return transfer.begun_s or 0.0, transfer.artifact
