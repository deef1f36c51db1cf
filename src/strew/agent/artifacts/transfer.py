"""One artifact on its way to this machine: from its id to a finished file or folder.

locating -> reusing -> fetching -> finishing -> done
                          |  ^
                          v  |
                        paused (disk full or failing; retried)

A transfer that is early (`Awaited`) stays in `fetching` until its name comes. One of a provisional
manifest never leaves it: its `successor` takes the data over.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

from strew.api.arriving import Arriving
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import Peer
from strew.errors import NotFoundError, StrewError
from strew.protocol.publication import Publication
from strew.security.trust.notice import Notice

Stage = Literal["locating", "reusing", "fetching", "paused", "finishing", "done", "failed"]

Outcome = Literal["done", "failed", "stopped"]
"""Stopped: replaced by a newer version, or the process ended."""

STAGES_MAX = 64
"""Stages recorded of one transfer; later ones are dropped. A long pause takes two for each
retry."""


@dataclass(frozen=True, slots=True)
class GivenPath:
    """A path given on the command line."""

    path: Path


@dataclass(frozen=True, slots=True)
class Followed:
    """The folder of a node that follows names.

    It allows to replace files there. Only strew.agent.install.following makes one, after checking
    that the name is followed and trusted, and its version not older than the last.
    """

    folder: Path
    publication: Publication
    is_release: bool = False
    """The folder is for this version alone, and is the published folder if it is one."""

    def target(self, manifest: Manifest) -> Path:
        """The path of the installed file or folder."""
        if self.is_release and manifest.is_tree:
            return self.folder
        return self.folder / manifest.root.path


@dataclass(frozen=True, slots=True)
class Awaited:
    """Where an artifact will be installed if its name comes. `followed.publication` is a notice
    (strew.agent.install.early_downloads), which allows to write the hidden `.part` and nothing
    else."""

    followed: Followed


Place = GivenPath | Followed | Awaited
"""Where a fetch puts an artifact outside of the store."""


@dataclass(slots=True, eq=False)
class Transfer:
    """One fetch. `finished` gives the path, or raises StrewError."""

    artifact: ArtifactId
    reference: str = ""
    sources: tuple[tuple[str, int], ...] = ()
    only_sources: bool = False
    holder: tuple[str, int] | None = None
    becomes_origin: bool = False
    place: Place | None = None
    is_cached: bool = False
    """It goes into the store's cache, and its swarm is not listed
    (strew.agent.artifacts.cached)."""
    is_read: bool = False
    """This process reads it from a source outside, as its origin
    (strew.agent.artifacts.feeding)."""
    reader_keys: set[bytes] = field(default_factory=set)
    """Of the later readers of a provisional artifact."""
    unknown_seals: int = 0
    """Chunks that were dropped because their reader was not among these."""
    is_begun: bool = False
    """The store has opened its copy."""
    notice: Notice | None = None
    """The name that it is about to get; the swarm passes that on."""
    is_beside_publisher: bool = False
    """Its source is a publisher on this machine. It gets all chunks from there, and sends none
    before the name has come: the upload needs all of the uplink."""
    peers: tuple[Peer, ...] = ()
    """Machines that take part, in addition to those that trackers and gossip name."""
    predecessor: Transfer | None = None
    """A provisional transfer of the same content, until its data is taken over."""
    successor: Transfer | None = None
    """The transfer that takes over the data of this provisional one."""
    carried: dict[str, int] = field(default_factory=dict)
    """The counters of its predecessor's swarm, until its own swarm goes on from them."""
    is_abandoned: bool = False
    """It was cancelled, and its data is deleted."""
    progress_s: float = 0.0
    """When the last chunk came, or the wait for the first began."""
    manifest: Manifest | None = None
    arriving: Arriving | None = None
    """The manifest while it is being requested."""
    version: int = 0
    """Version of the publication; 0 if it was not fetched by name."""
    chunk_count: int = 0
    """From the publication, until the manifest is here."""
    stage: Stage = "locating"
    stages: list[tuple[Stage, float]] = field(default_factory=list)
    """At most STAGES_MAX, each with the time it began."""
    bytes_by_source: dict[str, int] = field(default_factory=dict)
    """Payload received, without duplicates, by source; set when the transfer ends."""
    reused_bytes: int = 0
    fetched_bytes: int = 0
    fetched_origin_bytes: int = 0
    outcome: Outcome | None = None
    started_s: float = 0.0
    ended_s: float | None = None
    reason: str = ""
    located: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the manifest is here, or when the transfer failed."""
    completed: asyncio.Event = field(default_factory=asyncio.Event)
    is_placed: bool = False
    """The files are in place; only events are left to send."""
    disk_failed: StrewError | None = None
    finished: asyncio.Future[Path | None] = field(
        default_factory=lambda: asyncio.get_running_loop().create_future()
    )
    task: asyncio.Task[None] | None = None
    work: asyncio.Future[Any] | None = None
    """The last work of the store for it, in a thread."""
    changes: int = 0
    """How often `wake` was called."""
    _changed: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def key(self) -> str:
        return self.artifact

    @property
    def is_upload(self) -> bool:
        """Whether a publisher is pushing it to this process."""
        return self.becomes_origin and self.only_sources

    @property
    def is_filling(self) -> bool:
        """Whether this process is the origin of what it is still receiving."""
        return (self.is_upload or self.is_read) and not self.finished.done()

    @property
    def is_early(self) -> bool:
        """Whether it has a notice instead of a name."""
        return isinstance(self.place, Awaited)

    @property
    def followed(self) -> Followed | None:
        """Its place in the folder of followed names, also if it is early."""
        place = self.place.followed if isinstance(self.place, Awaited) else self.place
        return place if isinstance(place, Followed) else None

    @property
    def is_provisional(self) -> bool:
        """Whether its manifest is here, and provisional."""
        return self.manifest is not None and self.manifest.is_provisional

    @property
    def is_held_back(self) -> bool:
        """Whether it may not finish, even with all chunks."""
        return self.is_early or self.is_provisional

    @property
    def is_quiet(self) -> bool:
        """Whether it is no download that somebody waits for as such: it is not reported to the
        fleet as failed, and is forgotten at its end."""
        return self.is_held_back or self.is_cached

    @property
    def latest(self) -> Transfer:
        """Its successor, if it has one."""
        return self.successor or self

    def raise_if_failed(self) -> None:
        """Raise its error, if it has failed or was stopped."""
        if self.finished.done():
            self.finished.result()

    def require_running(self) -> None:
        """The same, and NotFoundError if it is done."""
        self.raise_if_failed()
        if self.finished.done():
            raise NotFoundError(f"transfer of {self.artifact} has ended")

    async def joined(self) -> None:
        """Wait until it has joined its swarm, or is done. Its error otherwise."""
        while self.stage not in ("fetching", "finishing", "done"):
            self.raise_if_failed()
            await self.changed()

    async def changed(self) -> None:
        """Wait for the next chunk, stage or place, or for the end."""
        await self._changed.wait()

    def wake(self) -> None:
        """End the wait of `changed`."""
        self.changes += 1
        self._changed.set()
        self._changed.clear()
        if self.successor is not None:
            self.successor.wake()

    @property
    def failure_code(self) -> str:
        """The error code of its failure or pause; empty otherwise."""
        if self.stage == "paused":
            return self.disk_failed.code if self.disk_failed is not None else ""
        ended = self.finished.done() and not self.finished.cancelled()
        error = self.finished.exception() if ended else None
        return error.code if isinstance(error, StrewError) else ""

    def enter(self, stage: Stage, now: float) -> None:
        """Begin another stage."""
        self.stage = stage
        if len(self.stages) < STAGES_MAX:
            self.stages.append((stage, now))
        self.wake()

    @property
    def installing_s(self) -> float:
        """Seconds from the last verified chunk to the end."""
        began = [at_s for stage, at_s in self.stages if stage == "finishing"]
        return self.ended_s - began[-1] if began and self.ended_s is not None else 0.0

    def name(self, place: Followed) -> None:
        """It is fetched by a followed name, from now on."""
        self.place, self.notice = place, None
        self.reference = place.publication.reference
        self.version = place.publication.version
        self.chunk_count = place.publication.chunk_count
        self.wake()

    def locate(self, manifest: Manifest) -> None:
        """Record that the manifest has arrived."""
        self.manifest = manifest
        self.arriving = None
        self.located.set()

    def count(self, traffic: dict[str, int]) -> None:
        """Add the counters of its swarm, before the swarm is closed or reopened."""
        self.fetched_bytes += traffic.get("received_bytes", 0)
        self.fetched_origin_bytes += traffic.get("received_origin_bytes", 0)

    def end(self, path: Path | None, error: StrewError | None) -> None:
        """Settle `finished`; later calls change nothing."""
        if self.finished.done():
            return
        self.arriving = None
        self.located.set()
        self.wake()
        if error is not None:
            self.stage = "failed"
            self.reason = error.message
            self.finished.set_exception(error)
            self.finished.exception()  # marks it as retrieved, so that asyncio does not log it
        else:
            self.stage = "done"
            self.finished.set_result(path)


def running(transfers: Mapping[ArtifactId, Transfer]) -> dict[ArtifactId, Transfer]:
    """The transfers that have not ended."""
    return {
        transfer.artifact: transfer
        for transfer in transfers.values()
        if not transfer.finished.done()
    }
