"""Saves a simulated transfer in a file: which machine got which chunk from which one, and when.

bench.tracker.crowd replays it to measure a tracker or a dashboard. That needs little CPU time,
while the simulation of a thousand machines takes minutes.
"""

import sys
from array import array
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from strew_experiments.sim.fleet import Machine, SimConfig, SimFleet
from strew_experiments.sim.peers import DONE, STORED, SimPeer
from strew_experiments.sim.scenarios import line_s

FORMAT = 1

SLOW_RATIO = 0.5
"""Rate of a slow machine, as a share of the others' rate. Lower: the fleet waits longer for it. The
simulation then takes longer too, because idle machines cost as much CPU time as busy ones."""

LINE_S = 4.0
"""Time that the file takes over one link in the simulation, whose cost grows with the virtual time.
Transfers are replayed at any other speed."""

SAMPLE_LINKS = 64
"""Maximum number of neighbours saved for a machine: as many as telemetry can have."""


class Broken(msgspec.Struct, frozen=True, kw_only=True):
    """Number of machines with a problem. They are the first ones of the fleet, in this order."""

    slow: int = 0
    """Half of the rate in both directions."""
    silent: int = 0
    """Killed after a third of the line time."""
    paused: int = 0
    """Its disk is full after that time: it reports this, and fetches nothing more."""
    bad: int = 0
    """Receives wrong bytes from that time on."""

    @property
    def count(self) -> int:
        return self.slow + self.silent + self.paused + self.bad

    def kind(self, number: int) -> str:
        """The problem of machine `number` (1 is the first); empty if it has none."""
        for kind in ("slow", "silent", "paused", "bad"):
            number -= getattr(self, kind)
            if number <= 0:
                return kind
        return ""


class Recorded(msgspec.Struct, frozen=True, kw_only=True):
    """A simulated transfer. Machine 0 is the origin. Arrays have this machine's byte order."""

    format: int
    order: str
    nodes: int
    racks: int
    size_bytes: int
    rate_bytes_per_s: float
    seed: int
    broken: Broken
    lengths: tuple[int, ...]
    duplicates: tuple[int, ...]
    """Bytes of each machine that it had already."""
    neighbours: tuple[int, ...]
    done_s: tuple[float, ...]
    """Of each machine; below 0: never."""
    times: bytes
    targets: bytes
    sources: bytes
    chunks: bytes


class Spread:
    """The events of a recording in the order of their time, as parallel arrays."""

    def __init__(self, recorded: Recorded) -> None:
        self.recorded = recorded
        self.times_s = array("d", recorded.times)
        self.targets = array("I", recorded.targets)
        self.sources = array("I", recorded.sources)
        self.chunks = array("I", recorded.chunks)

    @property
    def end_s(self) -> float:
        """When the last machine was done."""
        return max(self.recorded.done_s)


def fleet_of(config: SimConfig, broken: Broken) -> SimFleet:
    """The machines of `config`, of which the first ones are `broken`."""
    machines = [Machine(rack=number % config.racks) for number in range(config.nodes)]
    for machine in machines[: broken.slow]:
        machine.up_ratio = machine.down_ratio = SLOW_RATIO
    fleet = SimFleet(config, machines)
    for number in range(broken.slow + 1, broken.slow + broken.silent + broken.paused + 1):
        fleet.world.at(line_s(config) / 3.0, _end, fleet, fleet.peers[number - 1])
    return fleet


def _end(fleet: SimFleet, peer: SimPeer) -> None:
    fleet.kill(peer)


def record(config: SimConfig, broken: Broken) -> Spread:
    """Simulate a transfer and record its trace."""
    fleet = fleet_of(config, broken)
    times, targets, sources, chunks = array("d"), array("I"), array("I"), array("I")
    done_s = [-1.0] * (config.nodes + 1)
    done_s[0] = 0.0
    traced = fleet.world.trace

    def trace(kind: int, a: int, b: int, c: int) -> None:
        if kind == STORED:
            times.append(fleet.world.now)
            targets.append(a)
            sources.append(b)
            chunks.append(c)
        elif kind == DONE:
            done_s[a] = fleet.world.now
        traced(kind, a, b, c)

    fleet.world.trace = trace  # type: ignore[method-assign]
    fleet.spread()
    all_members: Sequence[SimPeer] = (fleet.origin, *fleet.peers)
    recorded = Recorded(
        format=FORMAT,
        order=sys.byteorder,
        nodes=config.nodes,
        racks=config.racks,
        size_bytes=config.size_bytes,
        rate_bytes_per_s=config.rate_bytes_per_s,
        seed=config.seed,
        broken=broken,
        lengths=tuple(fleet.lengths),
        duplicates=tuple(peer.duplicate_bytes for peer in all_members),
        neighbours=tuple(min(len(peer.links), SAMPLE_LINKS) for peer in all_members),
        done_s=tuple(done_s),
        times=times.tobytes(),
        targets=targets.tobytes(),
        sources=sources.tobytes(),
        chunks=chunks.tobytes(),
    )
    return Spread(recorded)


def side_by_side(spread: Spread, copies: int) -> Spread:
    """The transfer repeated in several groups of machines at once, from one origin. A tracker gets
    the same requests as in one large transfer, whose simulation would take hours."""
    recorded = spread.recorded
    nodes = recorded.nodes

    def in_copies(values: tuple[Any, ...]) -> tuple[Any, ...]:
        return (values[0], *(values[1:] * copies))

    def numbered(machines: "array[int]") -> bytes:
        return array(
            "I",
            (
                machine + nodes * copy if machine else 0
                for machine in machines
                for copy in range(copies)
            ),
        ).tobytes()

    return Spread(
        msgspec.structs.replace(
            recorded,
            nodes=nodes * copies,
            duplicates=in_copies(recorded.duplicates),
            neighbours=in_copies(recorded.neighbours),
            done_s=in_copies(recorded.done_s),
            times=array(
                "d", (time_s for time_s in spread.times_s for _ in range(copies))
            ).tobytes(),
            targets=numbered(spread.targets),
            sources=numbered(spread.sources),
            chunks=array("I", (index for index in spread.chunks for _ in range(copies))).tobytes(),
        )
    )


def kept(path: Path, config: SimConfig, broken: Broken) -> Spread:
    """Read the transfer from the file if it has this configuration, or simulate and save it."""
    try:
        recorded = msgspec.msgpack.decode(path.read_bytes(), type=Recorded)
    except (FileNotFoundError, msgspec.DecodeError):
        recorded = None
    if recorded is not None and _is_of(recorded, config, broken):
        return Spread(recorded)
    spread = record(config, broken)
    path.parent.mkdir(parents=True, exist_ok=True)
    new = path.with_suffix(".new")
    new.write_bytes(msgspec.msgpack.encode(spread.recorded))
    new.replace(path)
    return spread


def _is_of(recorded: Recorded, config: SimConfig, broken: Broken) -> bool:
    return (FORMAT, sys.byteorder, broken, len(recorded.lengths)) == (
        recorded.format,
        recorded.order,
        recorded.broken,
        config.chunks,
    ) and all(
        getattr(recorded, name) == getattr(config, name)
        for name in ("nodes", "racks", "size_bytes", "rate_bytes_per_s", "seed")
    )
