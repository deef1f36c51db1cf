"""Records transfers from the telemetry that nodes send to a tracker, and saves each when it is
over.

`add` takes each message, `save_finished` is to be called about once a second; both on the event
loop.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Final, Protocol

from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import follower_of
from strew.discovery.announce.records import NodeRecord
from strew.errors import NotFoundError, ProtocolError, StrewError
from strew.logs import Logger
from strew.protocol.publication import Publication
from strew.protocol.releases import is_pointer
from strew.tasks import in_thread
from strew.telemetry.protocol import SwarmTelemetry, Telemetry
from strew.telemetry.recorder import MachineAddress, Recorder, Snapshot
from strew.telemetry.recording import Recording
from strew.tracker.fleet_sites import FleetSites
from strew.tracker.recordings.recording_files import RecordingFiles, Summary

RUNNING_MAX: Final = 16
"""Transfers recorded at one time; of more the one that was silent longest is closed."""

GRACE_S: Final = 1.0
"""Wait after all machines are done, for the last seconds of their uplinks."""

UNREPORTED_S: Final = 10.0
"""Longest wait for the telemetry of a machine that announced itself done."""

QUIET_S: Final = 60.0
"""A transfer without telemetry for this long is over, even if machines are missing. Lower: one that
stands still for its disk is cut in two; higher: its report is called unfinished for longer."""

LINGER_S: Final = 600.0
"""Longest wait for the next machine to finish."""

ACTIVATED_WITHIN_MS: Final = 5000
"""A version that is activated this soon after its publication was activated by its push."""

_log = Logger(__name__)


def first_of_transfer(names: Sequence[Publication]) -> Publication:
    """Of the names of an artifact, the one from which the times of its last transfer count: the
    newest, unless that only activates what was pushed a moment before."""
    newest = max(names, key=lambda name: name.published_s)
    if is_pointer(newest.reference):
        versions = (name for name in names if not is_pointer(name.reference))
        pushed = max(versions, key=lambda name: name.version, default=newest)
        if 0 <= newest.version - pushed.version < ACTIVATED_WITHIN_MS:
            return pushed
    return newest


class View(Protocol):
    """The part of a tracker's state that recordings read."""

    def names_of(self, artifact: ArtifactId) -> list[Publication]: ...
    def nodes(self) -> Iterable[NodeRecord]: ...


class _Running:
    """A transfer that is being recorded."""

    def __init__(self, spread: Publication, now: float) -> None:
        self.recorder = Recorder(spread)
        self.heard_s = now
        self.ended_s = now


class Recordings:
    """The recordings of one tracker. `now` is unix seconds of the clock that dates its names."""

    def __init__(self, view: View, files: RecordingFiles) -> None:
        self._view = view
        self._files = files
        self.sites = FleetSites()
        """The sites of the tracker, whose view of the fleet keeps them up to date."""
        self._running: dict[ArtifactId, _Running] = {}
        self._closed_unix_s = {
            ArtifactId(summary.artifact): summary.published_unix_s
            for summary in reversed(files.summaries())
        }

    @property
    def folder(self) -> Path | None:
        """The folder of the recordings; None if they are kept in memory."""
        return self._files.folder

    def add(self, record: NodeRecord, telemetry: Telemetry, now: float) -> None:
        """Take the telemetry of a node. Raises ProtocolError if it does not fit its artifact."""
        peer = record.peer
        address = MachineAddress(peer.id, peer.host, peer.port, peer.zone)
        for swarm in telemetry.swarms:
            running = self._recorded(swarm, now)
            if running is None:
                continue
            running.heard_s = now
            if running.recorder.add(address, telemetry, swarm, now):
                running.ended_s = now

    def _recorded(self, swarm: SwarmTelemetry, now: float) -> _Running | None:
        """The recording that a message belongs to, begun if it is the first of a publication. One
        in which nobody has fetched gives way to a newer name."""
        artifact = ArtifactId(swarm.artifact)
        running = self._running.get(artifact)
        if running is not None and running.recorder.has_followers:
            return running
        names = self._view.names_of(artifact)
        if not names or not names[0].name:  # the layers of an image have no telemetry
            return running
        newest = first_of_transfer(names)
        if running is not None and newest.published_s <= running.recorder.publication.published_s:
            return running
        if self._closed_unix_s.get(artifact, 0.0) >= newest.published_s:
            return None
        if swarm.chunk_count != newest.chunk_count:
            raise ProtocolError(f"telemetry of {swarm.chunk_count} chunks of {artifact}")
        if running is None and len(self._running) >= RUNNING_MAX:
            silent = min(self._running, key=lambda other: self._running[other].heard_s)
            del self._running[silent]
        running = self._running[artifact] = _Running(newest, now)
        return running

    # --- the end ---------------------------------------------------------------------------------

    async def save_finished(self, now: float, interval_s: float = 0.0) -> None:
        """Save recordings of transfers that are over. `interval_s` is that of telemetry."""
        for artifact, running in list(self._running.items()):
            partial = self._over(artifact, running, now, max(QUIET_S, 2 * interval_s))
            if partial is None:
                continue
            if not running.recorder.is_empty:  # else nobody fetched: a later one may
                self._closed_unix_s[artifact] = running.recorder.publication.published_s
                snapshot = running.recorder.snapshot(partial, sites=self.sites.map)
                try:
                    await in_thread(self._keep, snapshot)
                except StrewError as error:
                    _log.warning("cannot save a recording", artifact=artifact, reason=str(error))
            self._running.pop(artifact, None)  # until now it answers for itself

    def _keep(self, snapshot: Snapshot) -> None:
        self._files.keep(snapshot.recording())

    def _over(
        self, artifact: ArtifactId, running: _Running, now: float, quiet_s: float
    ) -> str | None:
        """What is missing in the recording of a transfer that is over, empty if nothing is. None
        while the transfer goes on."""
        silent_s, ended_s = now - running.heard_s, now - running.ended_s
        # negative if the clock was set back
        if not (0.0 <= silent_s < quiet_s and 0.0 <= ended_s < LINGER_S):
            left = running.recorder.under_way
            return f"{left} machines were not done when it was closed" if left else ""
        if running.recorder.is_empty or running.recorder.under_way:
            return None
        unreported = 0
        is_follower = follower_of(name.reference for name in self._view.names_of(artifact))
        for record in self._view.nodes():
            if record.is_elsewhere or not is_follower(record.follows):
                continue  # its own tracker records it
            if running.recorder.is_over(record.peer.id):
                continue
            tracked = record.holdings.get(artifact)
            if tracked is not None and tracked.holding.origin:
                continue
            if tracked is None or tracked.holding.state not in ("seeding", "failed"):
                return None
            unreported += 1
        wait_s = UNREPORTED_S if unreported else GRACE_S
        if now - running.ended_s < wait_s:
            return None
        return f"{unreported} machines reported no times" if unreported else ""

    # --- what is known ---------------------------------------------------------------------------

    def summaries(self) -> tuple[Summary, ...]:
        """The saved recordings, newest first."""
        return self._files.summaries()

    def is_running(self, artifact: ArtifactId) -> bool:
        """Whether the transfer of an artifact is being recorded now."""
        return artifact in self._running

    async def recording(self, artifact: ArtifactId) -> Recording:
        """The newest recording of an artifact, also of a transfer that is still running.
        Raises NotFoundError."""
        running = self._running.get(artifact)
        if running is not None:
            snapshot = running.recorder.snapshot("it is still under way", sites=self.sites.map)
            return await in_thread(snapshot.recording)
        for summary in self.summaries():
            if summary.artifact == artifact:
                return await self.read(summary)
        raise NotFoundError(
            f"no transfer of {artifact} is recorded here",
            hint="a recording begins when nodes fetch what was given a name",
        )

    async def read(self, summary: Summary) -> Recording:
        """Read a saved recording. Raises NotFoundError."""
        return await in_thread(self._files.read, summary)
