"""The record of one download: how far it is, and how it ended. It decides nothing.

Its stages are what users see of the states in strew.lifecycle.states:

    locating -> reusing -> fetching -> finishing -> done
                   ^          |
                   |          v
                   +------ paused (the disk is full or failing)
"""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import Literal

from msgspec import Struct, field

from strew.agent.artifacts.running.targets import Followed
from strew.api.client.arriving import Arriving
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import Peer
from strew.errors import StrewError
from strew.lifecycle.holds import Demand, HoldKind, HostPort, Inside
from strew.lifecycle.messages import Outcome
from strew.lifecycle.states import LifeState

Stage = Literal["locating", "reusing", "fetching", "paused", "finishing", "done", "failed"]

STAGES: dict[LifeState, Stage] = {
    LifeState.LOCATING: "locating",
    LifeState.BEGINNING: "reusing",  # creating half a million files takes minutes
    LifeState.FILLING: "fetching",
    LifeState.PAUSED: "paused",
    LifeState.FINISHING: "finishing",
}
"""The states with which a stage begins."""

STAGES_MAX = 64
"""Stages recorded of one transfer; later ones are dropped. A long pause takes two for each
retry."""


def new_result() -> asyncio.Future[Path | None]:
    """A future for the path of a finished download."""
    return asyncio.get_running_loop().create_future()


def set_result(
    result: asyncio.Future[Path | None], path: Path | None, error: StrewError | None
) -> None:
    """End a future that perhaps nobody awaits."""
    if result.done():
        return  # a task that awaited it was cancelled
    if error is None:
        result.set_result(path)
    else:
        result.set_exception(error)
        result.exception()  # marks it as retrieved, so that asyncio does not log it


class Transfer(Struct, eq=False):
    """One download of an artifact to one place, for all wishes that it has."""

    artifact: ArtifactId
    demand: Demand
    started_s: float
    state: LifeState = LifeState.IDLE

    followed: Followed | None = None
    """The place of the download, if that is in the folder of followed names."""
    reference: str = ""
    version: int = 0
    """The name by which it is fetched and the version of that name, if there is one."""
    uploaded_as: str = ""
    """The name that its publisher is going to give it, if it is an upload."""

    holder: HostPort | None = None
    """A machine to ask for the manifest before any tracker."""
    peers: tuple[Peer, ...] = ()
    """Machines that take part, in addition to those that trackers and gossip name."""
    arriving: Arriving | None = None
    """The manifest while it is being requested."""
    manifest: Manifest | None = None
    located: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the manifest is here, or when the transfer has ended without it."""

    reader_keys: set[bytes] = field(default_factory=set)
    """The keys of the later readers of a provisional artifact."""
    refused_batches: int = 0
    """How often batches of digests were dropped, as when their reader is not in `reader_keys`."""
    successor: Transfer | None = None
    """The transfer that takes over the data of this provisional one."""

    stage: Stage = "locating"
    stages: list[tuple[Stage, float]] = field(default_factory=list)
    """The stages so far, each with the time at which it began. At most STAGES_MAX are kept."""
    begun_s: float | None = None
    """When the store opened its copy."""
    progress_s: float = 0.0
    """When the last chunk came, or the wait for the first began."""
    reused_bytes: int = 0
    fetched_bytes: int = 0
    posted_bytes: int = 0
    """The part of `fetched_bytes` that came in the requests of a publisher."""
    fetched_origin_bytes: int = 0
    saved_bytes: int = 0
    bytes_by_source: dict[str, int] = field(default_factory=dict)
    """Payload received, without duplicates, by source. It is set when the transfer ends."""

    error: StrewError | None = None
    """Why it is paused, or why it has ended without its artifact."""
    path: Path | None = None
    """Where the store has put the artifact."""
    outcome: Outcome | None = None
    ended_s: float | None = None
    finished: asyncio.Future[Path | None] = field(default_factory=new_result)
    """Gives the path, or raises the error."""

    changes: int = 0
    """How often `wake` was called."""
    _changed: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def is_running(self) -> bool:
        """Whether the transfer has not ended yet."""
        return self.outcome is None

    @property
    def is_upload(self) -> bool:
        """Whether a publisher is pushing the artifact to this process."""
        return HoldKind.UPLOAD in self.demand.kinds

    @property
    def is_filling(self) -> bool:
        """Whether this process is the origin of what it is still receiving."""
        return self.demand.is_filling and self.is_running

    @property
    def is_provisional(self) -> bool:
        """Whether the manifest is here, and is provisional."""
        return self.manifest is not None and self.manifest.is_provisional

    @property
    def is_quiet(self) -> bool:
        """True for an early, provisional or cached download. Its failure is not reported to the
        fleet, and it is forgotten when it ends."""
        return self.demand.is_early or self.is_provisional or self.demand.lead.place is Inside.CACHE

    @property
    def reason(self) -> str:
        """The message of its error; empty if it has none."""
        return self.error.message if self.error is not None else ""

    @property
    def failure_code(self) -> str:
        """The error code of its failure or pause; empty otherwise."""
        is_stuck = self.error is not None and self.stage in ("paused", "failed")
        return self.error.code if self.error is not None and is_stuck else ""

    @property
    def installing_s(self) -> float:
        """Seconds from the last verified chunk to the end."""
        began = [at_s for stage, at_s in self.stages if stage == "finishing"]
        return self.ended_s - began[-1] if began and self.ended_s is not None else 0.0

    @property
    def latest(self) -> Transfer:
        """The successor of this transfer, or else the transfer itself."""
        return self.successor or self

    def raise_if_failed(self) -> None:
        """Raise the error of the transfer, if it has failed or was stopped."""
        if self.error is not None and not self.is_running:
            raise self.error

    async def changed(self) -> None:
        """Wait for the next chunk, state or place, or for the end."""
        await self._changed.wait()

    def wake(self) -> None:
        """End the wait of `changed`."""
        self.changes += 1
        self._changed.set()
        self._changed.clear()
        if self.successor is not None:
            self.successor.wake()

    def enter(self, stage: Stage, now: float) -> None:
        """Begin another stage."""
        self.stage = stage
        if len(self.stages) < STAGES_MAX:
            self.stages.append((stage, now))

    def locate(self, manifest: Manifest) -> None:
        """Record that the manifest has arrived."""
        self.manifest, self.arriving = manifest, None
        self.located.set()

    def end(self, outcome: Outcome, error: StrewError | None, now: float) -> None:
        """Record the end, and set `finished`."""
        self.outcome, self.error, self.ended_s = outcome, error, self.ended_s or now
        self.stage = "done" if error is None else "failed"
        self.arriving = None
        self.located.set()
        self.wake()
        set_result(self.finished, self.path, error)
