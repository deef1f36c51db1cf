"""Scenarios: unequal links, late starts and failures, each with the best possible time.

Each declares its changes to the configuration and to single machines, the events that it plans on
the world's clock, and the bound (sim.bounds) of each kind of machine. Which machines are slow, die
or send wrong bytes is drawn with a random generator of the scenario's own, seeded with the run's
seed and the scenario's name.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

from strew.content.bitfield import Bitfield
from strew_experiments.sim import bounds
from strew_experiments.sim.filling import MirrorFleet, SparseMirrorFleet, UploadFleet
from strew_experiments.sim.fleet import CHANGED_RATIO, Machine, SimConfig, SimFleet
from strew_experiments.sim.peers import LOST_AFTER_S
from strew_experiments.sim.topology import Sites

TENTH = 0.1
FIFTH = 0.2
HALF = 0.5

QUARTER = 0.25
"""Rate of a slow link, as a share of the others'."""

STAGGER_LINES = 0.5
"""Time over which the machines of a staggered start join, in F/B."""

CUT_LINES, CUT_FOR_LINES = 0.25, 0.25
"""Start and duration of a partition, in F/B."""

TRACKER_DIES_LINES = 0.3
"""When the tracker of a fleet that also gossips dies, in F/B."""

LATE_LINES = 1.5
"""When a machine starts that comes after all others, in F/B."""

SITE_LATE_SPANS = 3.0
"""When a site starts that comes after all others, in units of `span_s`."""

THREE_SITES, REGIONS, REGIONS_RTT_S = (3,), (3, 4), 0.08
"""The networks of the scenarios with sites, unless the configuration has its own."""

LOOKS_PER_LINE = 500
"""How often in F/B an event checks the condition that it waits for. More checks are more precise
and cost time: each asks all machines."""

MACHINE_DIED, TRACKER_DIED, CUT = 101, 102, 103
"""Kinds in the trace: (machine, 0, 0)."""

Bounds = Mapping[str, float]
"""Kind of machine -> the least seconds, since its own start, of the last one of that kind."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Scenario:
    """`formula` is the bound in words. `nodes_min` machines are needed to have every kind. Only
    `plain` scenarios support the other strategies (sim.baselines). Those about a `tracker` need
    one. `sites` fills in what the configuration does not say about its sites."""

    name: str
    meaning: str
    formula: str
    bound: Callable[[SimConfig, Sequence[Machine]], Bounds]
    changes: Mapping[str, float] = field(default_factory=dict)
    events: Callable[[SimFleet, random.Random], None] | None = None
    machines: Callable[[SimConfig, list[Machine], random.Random], None] | None = None
    sites: Callable[[SimConfig], Sites] | None = None
    fleet_type: type[SimFleet] = SimFleet
    nodes_min: int = 1
    plain: bool = False
    tracker: bool = False

    def config(self, config: SimConfig) -> SimConfig:
        """The configuration, with the changes of this scenario."""
        if self.sites is not None:
            config = replace(config, sites=self.sites(config))
        return replace(config, **self.changes)  # type: ignore[arg-type]

    def fleet(self, config: SimConfig) -> SimFleet:
        """A fleet with these machines and planned events; it must have `nodes_min` machines."""
        assert config.nodes >= self.nodes_min
        rng = random.Random(f"{config.seed} {self.name}")
        machines = config.machines()
        if self.machines is not None:
            self.machines(config, machines, rng)
        fleet = self.fleet_type(config, machines)
        if self.events is not None:
            self.events(fleet, rng)
        return fleet


def line_s(config: SimConfig) -> float:
    """F/B of a machine with the full rate."""
    return bounds.line_s(config.size_bytes, config.rate_bytes_per_s)


def span_s(config: SimConfig) -> float:
    """The time over which starts and failures are spread: F/B or, if that is longer, the time of
    one copy from the first site to the last."""
    sites, rate = config.sites, config.rate_bytes_per_s
    if not sites.shape or sites.shape[0] == 1:
        return line_s(config)
    rate = min(rate, sites.rate_of(0, rate), sites.rate_of(sites.shape[0] - 1, rate))
    return bounds.line_s(config.size_bytes, rate)


def kind_of(machine: Machine) -> str:
    """In what a machine differs from the others; empty if in nothing."""
    if machine.down_ratio < 1.0:
        return "slow"
    if machine.up_ratio < 1.0:
        return "slow uplink"
    if machine.cut_off:
        return "cut off"
    if machine.has_old_version:
        return "old version"
    return "late" if machine.starts_s > 0.0 else ""


def is_wanted(machine: Machine) -> bool:
    """Whether the run waits for it: it does not for broken machines."""
    return not (machine.corrupts or machine.stalled)


# --- bounds --------------------------------------------------------------------------------------


def equal_bound(config: SimConfig, machines: Sequence[Machine]) -> Bounds:
    """T* of the machines that are waited for, with the origin's rate. One copy at least must enter
    each other rack."""
    bound_s = bounds.origin_s(
        config.size_bytes,
        config.chunks,
        sum(map(is_wanted, machines)),
        config.rate_bytes_per_s,
        config.origin_ratio,
    )
    if config.racks > 1:
        bound_s = max(bound_s, bounds.line_s(config.size_bytes, config.rack_bytes_per_s))
    return {"": bound_s}


def survivors_bound(config: SimConfig, machines: Sequence[Machine]) -> Bounds:
    """T* of the machines that are left when a tenth has died."""
    return equal_bound(config, machines[_count(config, TENTH) :])


def fluid_bound(config: SimConfig, machines: Sequence[Machine]) -> Bounds:
    """Kumar's and Ross's bound for each download rate; a kind has that of its slowest machine."""
    rate = config.rate_bytes_per_s
    ups = [rate * machine.up_ratio for machine in machines]
    downs = [rate * machine.down_ratio for machine in machines]
    found = bounds.class_fluid_s(config.size_bytes, rate * config.origin_ratio, ups, downs)
    kinds: dict[str, float] = {}
    for machine, down in zip(machines, downs, strict=True):
        kinds[kind_of(machine)] = max(found[down], kinds.get(kind_of(machine), 0.0))
    return kinds


def joining_bound(config: SimConfig, machines: Sequence[Machine]) -> Bounds:
    """F/B since a machine's own start."""
    return {kind_of(machine): line_s(config) for machine in machines}


def partition_bound(config: SimConfig, machines: Sequence[Machine]) -> Bounds:
    """T* on the origin's side. The others need F/B and the time of the partition."""
    cut_s = CUT_FOR_LINES * line_s(config)
    return {"": equal_bound(config, machines)[""], "cut off": line_s(config) + cut_s}


def update_bound(config: SimConfig, machines: Sequence[Machine]) -> Bounds:
    """What a machine lacks, over its link."""
    return {
        kind_of(machine): line_s(config) * (CHANGED_RATIO if machine.has_old_version else 1.0)
        for machine in machines
    }


def source_bound(config: SimConfig, machines: Sequence[Machine]) -> Bounds:
    """The time in which the source sends the file."""
    source_s = line_s(config) / min(1.0, config.source_ratio)
    return {kind_of(m): source_s for m in machines}


# --- networks of sites ---------------------------------------------------------------------------


def _three_sites(config: SimConfig) -> Sites:
    return replace(config.sites, shape=config.sites.shape or THREE_SITES)


def _unzoned_sites(config: SimConfig) -> Sites:
    return replace(_three_sites(config), zones="none")


def _sites_behind_nat(config: SimConfig) -> Sites:
    return replace(_three_sites(config), nat=True)


def _branch(config: SimConfig) -> Sites:
    """The second site is the branch, unless the configuration has several rates already."""
    sites = _three_sites(config)
    rates = sites.rates_bytes_per_s
    if len(rates) < 2:
        rate = sites.rate_of(0, config.rate_bytes_per_s)
        branch = FIFTH * (rate if rate < math.inf else config.rate_bytes_per_s)
        rates = (rate, branch, rate)[: sites.shape[0]]
    return replace(sites, rates_bytes_per_s=rates, order=sites.order or (0, 1)[: sites.shape[0]])


def _regions(config: SimConfig) -> Sites:
    sites = config.sites
    rtt_s = REGIONS_RTT_S if sites.rtt_s is None else sites.rtt_s
    return replace(sites, shape=sites.shape or REGIONS, rtt_s=rtt_s)


def _is_in_last_site(config: SimConfig, rack: int) -> bool:
    return config.sites.site_of(rack) == config.sites.shape[0] - 1


# --- unequal machines ----------------------------------------------------------------------------


def _count(config: SimConfig, share: float) -> int:
    return max(1, round(share * config.nodes))


def _drawn(
    config: SimConfig, machines: list[Machine], share: float, rng: random.Random
) -> list[Machine]:
    return rng.sample(machines, _count(config, share))


def _slow(config: SimConfig, machines: list[Machine], rng: random.Random) -> None:
    for machine in _drawn(config, machines, TENTH, rng):
        machine.up_ratio = machine.down_ratio = QUARTER


def _slow_quarter(config: SimConfig, machines: list[Machine], rng: random.Random) -> None:
    for machine in _drawn(config, machines, QUARTER, rng):
        machine.up_ratio = machine.down_ratio = QUARTER


def _one_is_late(config: SimConfig, machines: list[Machine], rng: random.Random) -> None:
    rng.choice(machines).starts_s = LATE_LINES * span_s(config)


def _last_site_is_late(
    spans: float, config: SimConfig, machines: list[Machine], rng: random.Random
) -> None:
    for machine in machines:
        if _is_in_last_site(config, machine.rack):
            machine.starts_s = spans * span_s(config)


def _slow_up(config: SimConfig, machines: list[Machine], rng: random.Random) -> None:
    for machine in _drawn(config, machines, TENTH, rng):
        machine.up_ratio = QUARTER


def _staggered(config: SimConfig, machines: list[Machine], rng: random.Random) -> None:
    """Start the machines one after the other, in equal steps."""
    step_s = STAGGER_LINES * span_s(config) / len(machines)
    for place, machine in enumerate(rng.sample(machines, len(machines)), 1):
        machine.starts_s = place * step_s


def _broken(config: SimConfig, machines: list[Machine], rng: random.Random) -> None:
    """Half of the broken machines send wrong bytes, half begin to send chunks and never do."""
    broken = rng.sample(machines, max(2, round(FIFTH * config.nodes)))
    for place, machine in enumerate(broken):
        machine.corrupts, machine.stalled = place % 2 == 0, place % 2 == 1


def _cut_off(config: SimConfig, machines: list[Machine], rng: random.Random) -> None:
    for machine in _drawn(config, machines, QUARTER, rng):
        machine.cut_off = True


def _all_have_old_version(config: SimConfig, machines: list[Machine], rng: random.Random) -> None:
    for machine in machines:
        machine.has_old_version = True


def _half_has_old_version(config: SimConfig, machines: list[Machine], rng: random.Random) -> None:
    for machine in _drawn(config, machines, HALF, rng):
        machine.has_old_version = True


# --- events --------------------------------------------------------------------------------------


def _deaths(fleet: SimFleet, rng: random.Random) -> None:
    """Half of them lose only the process: the kernel closes its sockets. Half lose the machine,
    which peers notice by a timeout."""
    config = fleet.config
    for place, peer in enumerate(rng.sample(fleet.peers, _count(config, TENTH))):
        dies_s = rng.uniform(0.0, span_s(config))
        fleet.world.at(dies_s, _kill, fleet, peer.host.number, place % 2 == 1)


def _kill(fleet: SimFleet, number: int, machine: bool) -> None:
    fleet.world.trace(MACHINE_DIED, number, 0, 0)
    fleet.kill(fleet.peers[number - 1] if number else fleet.origin, machine=machine)


def _entries_die(fleet: SimFleet, rng: random.Random) -> None:
    fleet.world.at(HALF * span_s(fleet.config), _kill_entries, fleet)


def _kill_entries(fleet: SimFleet) -> None:
    """Kill the half of the last site that has received most from other sites. As in `_deaths`,
    every second one loses the whole machine."""
    hosts = [peer.host for peer in fleet.peers if _is_in_last_site(fleet.config, peer.host.rack)]
    hosts.sort(key=lambda host: -host.imported_bytes)
    for place, host in enumerate(hosts[: len(hosts) // 2]):
        _kill(fleet, host.number, place % 2 == 1)


def _origin_dies(fleet: SimFleet, rng: random.Random) -> None:
    _when(fleet, _one_copy_is_out, _end_origin)


def _one_copy_is_out(fleet: SimFleet) -> bool:
    """Whether the machines have every chunk between them."""
    if fleet.sent_by_origin_bytes < fleet.config.size_bytes:
        return False
    together = Bitfield(len(fleet.lengths))
    for peer in fleet.peers:
        for part in peer.node.participations.values():
            together.include(part.swarm.have.bits)
    return together.complete


def _end_origin(fleet: SimFleet) -> None:
    """The tracker, if there is one, runs on the origin's machine."""
    fleet.tracker.alive = False
    _kill(fleet, 0, True)


def _reader_dies(fleet: SimFleet, rng: random.Random) -> None:
    assert isinstance(fleet, MirrorFleet)
    fleet.world.at(HALF * line_s(fleet.config), _kill, fleet, 0, False)
    fleet.world.at(HALF * line_s(fleet.config), fleet.replace_reader, rng.choice(fleet.peers))


def _tracker_dies(fleet: SimFleet, rng: random.Random) -> None:
    _when(fleet, _all_have_joined, _end_tracker)


def _all_have_joined(fleet: SimFleet) -> bool:
    return all(peer.node.participations and peer.links for peer in fleet.peers)


def _end_tracker(fleet: SimFleet) -> None:
    fleet.world.trace(TRACKER_DIED, 0, 0, 0)
    fleet.tracker.alive = False


def _tracker_dies_midway(fleet: SimFleet, rng: random.Random) -> None:
    fleet.world.at(TRACKER_DIES_LINES * span_s(fleet.config), _end_tracker, fleet)


def _partition(fleet: SimFleet, rng: random.Random) -> None:
    fleet.world.at(CUT_LINES * line_s(fleet.config), _cut, fleet)


def _cut(fleet: SimFleet) -> None:
    """Interrupt the links; they close if the partition outlasts the TCP timeout."""
    away = [
        peer for peer, machine in zip(fleet.peers, fleet.machines, strict=True) if machine.cut_off
    ]
    for peer in away:
        fleet.world.trace(CUT, peer.host.number, 0, 0)
        fleet.world.at(fleet.world.now + LOST_AFTER_S, peer.time_out)
    fleet.network.cut([peer.host for peer in away], CUT_FOR_LINES * line_s(fleet.config))


def _when(
    fleet: SimFleet, holds: Callable[[SimFleet], bool], then: Callable[[SimFleet], None]
) -> None:
    """Call `then` as soon as a check finds that `holds` is true."""
    if holds(fleet):
        then(fleet)
        return
    look_s = fleet.world.now + span_s(fleet.config) / LOOKS_PER_LINE
    fleet.world.at(look_s, _when, fleet, holds, then)


# --- all of them ---------------------------------------------------------------------------------

EQUAL = "F/B (1 + floor(log2 N)/M)"

_ALL = (
    Scenario(
        name="flash",
        meaning="flash crowd: all machines hear of the artifact at once",
        formula=EQUAL,
        bound=equal_bound,
        plain=True,
    ),
    Scenario(
        name="staggered",
        meaning="staggered start: the machines come one by one, over half of F/B",
        formula="F/B since its own start",
        bound=joining_bound,
        machines=_staggered,
    ),
    Scenario(
        name="die10",
        meaning="10 % of the machines die, at random times",
        formula=f"{EQUAL}, N the survivors",
        bound=survivors_bound,
        events=_deaths,
        nodes_min=2,
    ),
    Scenario(
        name="origin-dies",
        meaning="the origin dies, tracker and all, as soon as one copy is out",
        formula=EQUAL,
        bound=equal_bound,
        events=_origin_dies,
    ),
    Scenario(
        name="origin4",
        meaning="the origin's links have 4 times the machines' rate",
        formula="F/B (1 + (ceil(log2(N/4 + 1)) - 1)/M)",
        bound=equal_bound,
        changes={"origin_ratio": 4.0},
        plain=True,
    ),
    Scenario(
        name="origin-half",
        meaning="the origin's links have half the machines' rate",
        formula="F/B (2 + floor(log2 N)/M)",
        bound=equal_bound,
        changes={"origin_ratio": 0.5},
        plain=True,
    ),
    Scenario(
        name="slow10",
        meaning="10 % of the machines have a quarter of the rate, both ways",
        formula="max(F/u_s, F/d, n F/(u_s + all uplinks)) of each class",
        bound=fluid_bound,
        machines=_slow,
        nodes_min=2,
    ),
    Scenario(
        name="slow-up10",
        meaning="10 % of the machines have a quarter of the rate upwards",
        formula="max(F/u_s, F/d, N F/(u_s + all uplinks))",
        bound=fluid_bound,
        machines=_slow_up,
        nodes_min=2,
    ),
    Scenario(
        name="racks2",
        meaning="two racks, whose links to the core carry a quarter of what their machines could",
        formula=f"max({EQUAL}, F/rack's link)",
        bound=equal_bound,
        changes={"racks": 2, "rack_ratio": 4.0},
        nodes_min=2,
    ),
    Scenario(
        name="racks4",
        meaning="four racks, whose links to the core carry a quarter of what their machines could",
        formula=f"max({EQUAL}, F/rack's link)",
        bound=equal_bound,
        changes={"racks": 4, "rack_ratio": 4.0},
        nodes_min=4,
    ),
    Scenario(
        name="partition",
        meaning="a quarter of the machines is cut off from all others for a quarter of F/B",
        formula=f"{EQUAL}; F/B + the partition for those cut off",
        bound=partition_bound,
        machines=_cut_off,
        events=_partition,
        nodes_min=2,
    ),
    Scenario(
        name="tracker-gone",
        meaning="the tracker dies as soon as every machine has joined the swarm",
        formula=EQUAL,
        bound=equal_bound,
        events=_tracker_dies,
        tracker=True,
    ),
    Scenario(
        name="hybrid-tracker-dies",
        meaning="machines gossip beside their tracker, which dies at three tenths of F/B",
        formula=EQUAL,
        bound=equal_bound,
        changes={"gossip": True},
        events=_tracker_dies_midway,
        tracker=True,
    ),
    Scenario(
        name="liars",
        meaning="20 % of the machines are broken: half send wrong bytes, half stall",
        formula=f"{EQUAL}, N the others",
        bound=equal_bound,
        machines=_broken,
        nodes_min=3,
    ),
    Scenario(
        name="latency5",
        meaning="5 ms from machine to machine, one way",
        formula=EQUAL,
        bound=equal_bound,
        changes={"latency_s": 0.005},
    ),
    Scenario(
        name="update",
        meaning="a new version, of which a fifth changed; every machine has the old one",
        formula="F/5B",
        bound=update_bound,
        machines=_all_have_old_version,
    ),
    Scenario(
        name="update-half",
        meaning="a new version, of which a fifth changed; half of the machines have the old one",
        formula="F/B; F/5B with the old version",
        bound=update_bound,
        machines=_half_has_old_version,
        nodes_min=2,
    ),
    Scenario(
        name="upload",
        meaning="a publisher uploads to the origin, and machines fetch meanwhile",
        formula="F/B",
        bound=source_bound,
        fleet_type=UploadFleet,
    ),
    Scenario(
        name="upload-slow",
        meaning="an upload from a publisher with a tenth of the machines' rate",
        formula="10 F/B",
        bound=source_bound,
        changes={"source_ratio": TENTH},
        fleet_type=UploadFleet,
    ),
    Scenario(
        name="mirror",
        meaning="the origin reads a source outside, and programs on all machines read in order",
        formula="F/B",
        bound=source_bound,
        fleet_type=MirrorFleet,
    ),
    Scenario(
        name="mirror-slow25",
        meaning="a mirror; 25 % of the machines have a quarter of the rate, both ways",
        formula="max(F/u_s, F/d, n F/(u_s + all uplinks)) of each class",
        bound=fluid_bound,
        machines=_slow_quarter,
        fleet_type=MirrorFleet,
        nodes_min=2,
    ),
    Scenario(
        name="mirror-late",
        meaning="a mirror; one machine begins to read when the others are done",
        formula="F/B since its own start",
        bound=joining_bound,
        machines=_one_is_late,
        fleet_type=MirrorFleet,
        nodes_min=2,
    ),
    Scenario(
        name="mirror-update",
        meaning="a mirror that reads a new version, and spreads only the fifth that changed",
        formula="F/B",
        bound=source_bound,
        fleet_type=SparseMirrorFleet,
    ),
    Scenario(
        name="mirror-dies",
        meaning="a mirror whose origin dies at half; another machine reads on",
        formula="F/B",
        bound=source_bound,
        events=_reader_dies,
        fleet_type=MirrorFleet,
    ),
    Scenario(
        name="sites3",
        meaning="three sites, whose machines are told their zones",
        formula=EQUAL,
        bound=equal_bound,
        sites=_three_sites,
        nodes_min=3,
    ),
    Scenario(
        name="sites-unzoned",
        meaning="three sites, whose machines are not told their zones",
        formula=EQUAL,
        bound=equal_bound,
        sites=_unzoned_sites,
        nodes_min=3,
    ),
    Scenario(
        name="sites-nat",
        meaning="three sites, of which all but the first are behind NAT",
        formula=EQUAL,
        bound=equal_bound,
        sites=_sites_behind_nat,
        nodes_min=3,
    ),
    Scenario(
        name="branch",
        meaning="three sites; the link of the second to join has a fifth of the others' rate",
        formula=EQUAL,
        bound=equal_bound,
        sites=_branch,
        nodes_min=3,
    ),
    Scenario(
        name="site-late",
        meaning="three sites; the last one starts when the others are done",
        formula="F/B since its own start",
        bound=joining_bound,
        machines=partial(_last_site_is_late, SITE_LATE_SPANS),
        sites=_three_sites,
        nodes_min=3,
    ),
    Scenario(
        name="site-midway",
        meaning="three sites; the last one starts when the others can be half done",
        formula="F/B since its own start",
        bound=joining_bound,
        machines=partial(_last_site_is_late, HALF),
        sites=_three_sites,
        nodes_min=3,
    ),
    Scenario(
        name="site-update",
        meaning="three sites; every machine has the old version, of which a fifth changed",
        formula="F/5B",
        bound=update_bound,
        machines=_all_have_old_version,
        sites=_three_sites,
        nodes_min=3,
    ),
    Scenario(
        name="site-mirror",
        meaning="three sites; the origin is a mirror, and all machines read in order",
        formula="F/B",
        bound=source_bound,
        sites=_three_sites,
        fleet_type=MirrorFleet,
        nodes_min=3,
    ),
    Scenario(
        name="site-entry-dies",
        meaning="three sites; the half of the last one through which most enters dies midway",
        formula="F/B",
        bound=joining_bound,
        events=_entries_die,
        sites=_three_sites,
        nodes_min=6,
    ),
    Scenario(
        name="regions",
        meaning="three regions of four racks, 80 ms apart",
        formula=EQUAL,
        bound=equal_bound,
        sites=_regions,
        nodes_min=3,
    ),
)

SCENARIOS = {scenario.name: scenario for scenario in _ALL}
