"""Records a simulated transfer as a tracker records a real one.

It samples each node as its agent would, and only reads: a recorded run takes the same course, event
for event.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from strew.content.bitfield import Bitfield
from strew.protocol.messages import swarm_key_of
from strew.telemetry.protocol import ChunkSource, Downlink, Telemetry, Uplink
from strew.telemetry.recorder import MachineAddress, Recorder
from strew.telemetry.recording import Recording
from strew.telemetry.timeline import LinkStates
from strew.telemetry.transfer_stats import SAMPLE_EVERY_S, TransferStats
from strew_experiments.sim.fleet import ARTIFACT, Machine, SimFleet
from strew_experiments.sim.scenarios import span_s
from strew_experiments.sim.tracker import EPOCH_S

if TYPE_CHECKING:
    from strew.node.participation import Participation
    from strew_experiments.sim.peers import SimPeer

SAMPLES_MIN: Final = 200
"""Samples in `span_s` at least, for transfers that take only a fraction of a second."""

REPORT_EVERY_SAMPLES: Final = 4
"""A machine that is done reports its uplink after this many samples."""

KEY = swarm_key_of(ARTIFACT)


class FleetRecorder:
    """Create it before the transfer starts; `recording` returns the result."""

    def __init__(self, fleet: SimFleet) -> None:
        config = fleet.config
        self._fleet = fleet
        self._recorder = Recorder(fleet.publication)
        self._sample_every_s = min(SAMPLE_EVERY_S, span_s(config) / SAMPLES_MIN)
        self._samples = 0
        origin = Machine(up_ratio=config.origin_ratio, down_ratio=config.origin_ratio)
        self._machines = dict(
            zip(
                [fleet.origin.id, *(p.id for p in fleet.peers)],
                [origin, *fleet.machines],
                strict=True,
            )
        )
        self._stats = {
            peer.id: TransferStats(
                ARTIFACT, max(0.0, peer.started_s), fetches=peer is not fleet.origin
            )
            for peer in (fleet.origin, *fleet.peers)
        }
        fleet.on_done = self._done
        fleet.world.at(self._sample_every_s, self._sample)

    def _sample(self) -> None:
        fleet = self._fleet
        now = fleet.world.now
        self._samples += 1
        reports = self._samples % REPORT_EVERY_SAMPLES == 0
        for peer in (fleet.origin, *fleet.peers):
            if peer.alive and peer.started_s < now:
                stats = self._stats[peer.id]
                self._sample_one(peer, stats, now)
                if reports and stats.ended_s is not None:
                    self._report(peer, stats)
        fleet.world.at(now + self._sample_every_s, self._sample)

    def _sample_one(self, peer: SimPeer, stats: TransferStats, now: float) -> None:
        part = peer.node.participations.get(KEY)
        if part is None:
            stats.sample(now, LinkStates(Downlink.STARTING, Uplink.UNWANTED))
            return
        _count(stats, part)
        stats.sample(now, part.swarm.link_states(now))

    def _done(self, peer: SimPeer) -> None:
        stats, part = self._stats[peer.id], peer.node.participations[KEY]
        _count(stats, part)
        now = self._fleet.world.now
        stats.end(now, part.swarm.link_states(now), failed=False)
        self._report(peer, stats)

    def _report(self, peer: SimPeer, stats: TransferStats) -> None:
        now, machine = self._fleet.world.now, self._machines[peer.id]
        have = Bitfield.full(len(self._fleet.lengths))
        swarm = stats.telemetry(now, have, timeline=not stats.is_reported)
        stats.is_reported = True
        rate = self._fleet.config.rate_bytes_per_s
        telemetry = Telemetry(
            node=peer.id,
            at_s=EPOCH_S + now,
            rate_down_bytes_per_s=rate * machine.down_ratio,
            rate_up_bytes_per_s=rate * machine.up_ratio,
            swarms=(swarm,),
        )
        who = MachineAddress(peer.id, *peer.address, peer.node.zone)
        self._recorder.add(who, telemetry, swarm, EPOCH_S + now)

    def recording(self, bound_s: float) -> Recording:
        """The recording, with the bound of the transfer."""
        for peer in (self._fleet.origin, *self._fleet.peers):
            stats = self._stats[peer.id]
            if peer.alive and stats.ended_s is not None:
                self._sample_one(peer, stats, self._fleet.world.now)
                self._report(peer, stats)
        latency_s = self._fleet.config.latency_s
        return self._recorder.snapshot(kind="sim", bound_s=bound_s, latency_s=latency_s).recording()


def _count(stats: TransferStats, part: Participation) -> None:
    traffic = part.swarm.traffic()
    stats.origin = part.origin
    stats.duplicate_bytes = traffic["duplicate_bytes"]
    stats.sent_bytes = traffic["sent_bytes"]
    from_origin = traffic["received_origin_bytes"]
    near = sum(
        n.received_bytes for n in part.swarm.neighbours.values() if n.near and not n.publishes
    )
    stats.by_source[ChunkSource.ORIGIN] = from_origin
    stats.by_source[ChunkSource.NEAR] = min(near, traffic["received_bytes"] - from_origin)
    stats.by_source[ChunkSource.FAR] = (
        traffic["received_bytes"] - from_origin - stats.by_source[ChunkSource.NEAR]
    )
