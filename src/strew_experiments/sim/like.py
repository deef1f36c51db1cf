"""A scenario like a recorded transfer: its machines, links, zones, size and chunks.

What a recording does not say is assumed to be no bottleneck: links between zones, and uplinks that
were never full, which get the rate of the downlink. So what the real transfer lost beyond its
simulation was lost to something that the simulator does not model.
"""

from __future__ import annotations

import random
from collections.abc import Sequence
from statistics import median
from typing import Final

from strew.errors import UsageError
from strew.telemetry.recording import RecordedMachine, Recording, link_share_of
from strew_experiments.sim.fleet import Machine, SimConfig
from strew_experiments.sim.scenarios import Scenario, fluid_bound

LIKE: Final = "like"

SLOWER_RATIO: Final = 0.8
"""For links with measured rates: a machine whose best rate is below this share of the best
one's has a slower link. Above it, all links are taken to be equal."""

LATE_S: Final = 1.0
"""A machine whose download began this long after the publication was started late. Shorter delays
are those of the event, which the simulator has too."""

BUSY_RATIO: Final = 0.8
"""An uplink that was busy for this share of the time has shown its full rate."""


def like(recording: Recording, seed: int) -> tuple[SimConfig, Scenario]:
    """Configuration and scenario of a recorded transfer. UsageError if it has no times."""
    followers = [m for m in recording.followers if not m.failed]
    links = [machine.link_bytes_per_s for machine in followers if machine.link_bytes_per_s]
    if not links:
        raise UsageError(
            f"the recording of {recording.artifact} has no times of any machine",
            hint="record a transfer again, with nodes of this version",
        )
    rate = median(links) if recording.link_from == "rate" else max(links)
    zones = sorted({machine.zone for machine in followers})
    made = [_machine(machine, rate, zones, recording) for machine in followers]
    latency_s = recording.latency_s or SimConfig().latency_s
    config = SimConfig(
        nodes=len(followers),
        size_bytes=_packed_bytes(recording),
        chunks=recording.chunk_count,
        rate_bytes_per_s=rate,
        origin_ratio=_origin_ratio(recording, rate),
        seed=seed,
        racks=max(1, len(zones)),
        rack_ratio=1.0 / max(1, len(zones)),
        latency_s=latency_s,
    )

    def machines(_config: SimConfig, into: list[Machine], _rng: random.Random) -> None:
        into[:] = made

    scenario = Scenario(
        name=LIKE,
        meaning=f"as {recording.reference or recording.artifact} was recorded",
        formula="max(F/u_s, F/d, N F/(u_s + all uplinks)), and not before its start",
        bound=fluid_bound,
        machines=machines,
    )
    return config, scenario


def _packed_bytes(recording: Recording) -> int:
    """The size of the artifact on the links. The simulator does not pack."""
    share = link_share_of(recording.machines)
    if share == 1.0:
        return recording.size_bytes
    return max(recording.chunk_count, round(share * recording.size_bytes))


def _machine(
    recorded: RecordedMachine, rate: float, zones: Sequence[str], recording: Recording
) -> Machine:
    down = recorded.rate_down_bytes_per_s / rate or 1.0
    up = recorded.rate_up_bytes_per_s / rate
    if recording.link_from != "rate":
        held = recorded.fastest_received_bytes_per_s / rate
        down = held if 0.0 < held < SLOWER_RATIO else 1.0
        up = min(up, down) if up else down
    late = recorded.begun_s if recorded.begun_s > LATE_S else 0.0
    return Machine(
        up_ratio=up or down,
        down_ratio=down,
        starts_s=late,
        rack=zones.index(recorded.zone),
    )


def _origin_ratio(recording: Recording, rate: float) -> float:
    """The rate of all origins' uplinks over that of a machine."""
    origins = [machine for machine in recording.machines if machine.origin]
    configured = [machine.rate_up_bytes_per_s for machine in origins]
    if configured and all(configured):
        return sum(configured) / rate
    ticks, busy = sum(recording.fleet.origin_ticks), sum(recording.fleet.origin_busy_ticks)
    fastest = max((machine.fastest_sent_bytes_per_s for machine in origins), default=0.0)
    if fastest and ticks and busy / ticks >= BUSY_RATIO:
        return min(fastest / rate, 1.0)
    return 1.0
