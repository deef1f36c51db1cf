"""Run: one strategy in one scenario, from the checked configuration to the result.

`swarm` is the product's node in a virtual fleet. The other strategies are sim.baselines, in the
same network. They support neither failures nor unequal machines, so they run in some scenarios
only.
"""

from __future__ import annotations

import gc
import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from statistics import median
from typing import Any, TypeVar

import msgspec

from strew.content.manifest import CHUNKS_MAX
from strew.discovery.gossip.membership import MEMBERS_MAX
from strew.errors import StrewError, UnavailableError, UsageError
from strew.telemetry.recording import Recording
from strew_experiments.sim import site_bounds
from strew_experiments.sim.baselines import BASELINES
from strew_experiments.sim.baselines.transfer import BaselineTransfer
from strew_experiments.sim.fleet import Machine, SimConfig, SimFleet
from strew_experiments.sim.network import Network
from strew_experiments.sim.recording import FleetRecorder
from strew_experiments.sim.result import (
    ClassResult,
    ProcessorResult,
    SimResult,
    SiteResult,
    ZoneResult,
    class_result,
    percentile,
)
from strew_experiments.sim.scenarios import SCENARIOS, Bounds, Scenario, is_wanted, kind_of, line_s
from strew_experiments.sim.topology import RACKS_MAX, Zone
from strew_experiments.sim.world import World

SWARM = "swarm"
STRATEGIES = (SWARM, *BASELINES)

NODES_MAX = 100_000
CHUNK_BYTES_MIN = 1024
"""Far below the product's shortest chunk; chunks of some bytes would only measure headers."""

LATENCY_MAX_S = 10.0
ORIGIN_RATIO_MAX = 1000.0
SLOTS_MAX = 64
NEIGHBOURS_MIN, NEIGHBOURS_MAX = 2, 256
"""Limits of the node's setting with the same name."""

Value = TypeVar("Value")

Began = Callable[[World, Network], None]


@dataclass(frozen=True, slots=True)
class Outcome:
    """A run's result, the formula of its bound, and when each machine was done, in rising order."""

    result: SimResult
    formula: str
    times_s: Sequence[float]
    recording: Recording | None = None
    """Of a run of `swarm` with `record`."""


def check(config: SimConfig) -> None:
    """UsageError if a value is out of range."""
    _within("nodes", config.nodes, 1, NODES_MAX)
    if config.size_bytes < 1:
        raise UsageError("the file has 0 bytes", hint="give a --size above 0")
    _within("chunks", config.chunks, 1, CHUNKS_MAX)
    if config.chunks > 1 and config.chunks * CHUNK_BYTES_MIN > config.size_bytes:
        raise UsageError(
            f"{config.chunks} chunks are too many for {config.size_bytes} bytes: a chunk has at "
            f"least {CHUNK_BYTES_MIN}",
            hint=f"give at most {max(1, config.size_bytes // CHUNK_BYTES_MIN)} chunks",
        )
    if not 0.0 <= config.latency_s <= LATENCY_MAX_S:
        raise UsageError(f"latency {config.latency_s:g} s: must be from 0 to {LATENCY_MAX_S:g} s")
    if not 0.0 < config.origin_ratio <= ORIGIN_RATIO_MAX:
        raise UsageError(
            f"origin ratio {config.origin_ratio:g}: must be above 0 and at most "
            f"{ORIGIN_RATIO_MAX:g}"
        )
    _within("racks", config.racks, 1, min(RACKS_MAX, config.nodes))
    _within("slots", config.slots, 1, SLOTS_MAX)
    _within("neighbours", config.neighbours, NEIGHBOURS_MIN, NEIGHBOURS_MAX)
    config.processor.check()
    if config.gossips:
        _within("nodes that gossip", config.nodes, 1, MEMBERS_MAX - 1)
    if not 0.0 <= config.loss < 1.0:
        raise UsageError(f"loss {config.loss:g}: must be at least 0 and below 1")
    if config.seed < 0:
        raise UsageError(f"seed {config.seed}: must be 0 or more")
    if not 0.0 <= config.limit_s < math.inf:
        raise UsageError(f"limit {config.limit_s:g} s: must be above 0")


def _within(what: str, value: int, lowest: int, highest: int) -> None:
    if not lowest <= value <= highest:
        raise UsageError(f"{value} {what}: must be from {lowest} to {highest}")


def why_not(
    strategy: str, scenario: str, config: SimConfig, scenarios: Mapping[str, Scenario] = SCENARIOS
) -> str:
    """Why this strategy cannot run in this scenario; empty if it can."""
    chosen = scenarios[scenario]
    config = chosen.config(config)
    if config.sites.shape and config.racks > 1:
        return f"scenario {scenario} cannot have both sites and --racks"
    if config.sites.racks > config.nodes:
        return f"{config.nodes} nodes are too few for {config.sites.racks} zones"
    if chosen.sites is not None and config.sites.shape[0] < 2:
        return f"scenario {scenario} needs 2 sites or more"
    if chosen.sites is not None and config.nodes < chosen.nodes_min:
        return f"{config.nodes} nodes: scenario {scenario} needs {chosen.nodes_min} or more"
    if strategy == SWARM:
        if config.trackerless and chosen.tracker:
            return f"scenario {scenario} needs a tracker"
        return ""
    if not chosen.plain:
        return f"strategy {strategy} does not support scenario {scenario}"
    if config.sites.shape:
        return f"strategy {strategy} does not support sites"
    if config.racks > 1:
        return f"strategy {strategy} does not support several racks"
    if not config.processor.is_free:
        return f"strategy {strategy} does not support processor time"
    return ""


def admitted(
    strategy: str, scenario: str, config: SimConfig, scenarios: Mapping[str, Scenario] = SCENARIOS
) -> SimConfig:
    """The configuration with the changes of the scenario; UsageError if this run is not
    possible."""
    chosen = scenarios[scenario]
    check(config)
    reason = why_not(strategy, scenario, config, scenarios)
    config = chosen.config(config)
    config.sites.check()
    if config.nodes < chosen.nodes_min:
        raise UsageError(
            f"{config.nodes} nodes: scenario {scenario} needs {chosen.nodes_min} or more",
            hint="give more --nodes",
        )
    if reason:
        hint = "" if strategy == SWARM else f"use --strategy {SWARM}, or --scenario flash"
        raise UsageError(reason, hint=hint)
    return config


def simulate(
    strategy: str,
    scenario: str,
    config: SimConfig,
    *,
    began: Began | None = None,
    record: bool = False,
    scenarios: Mapping[str, Scenario] = SCENARIOS,
) -> Outcome:
    """Run one transfer in virtual time. `began` is called before time starts. `record` records
    where the time goes, and changes nothing else.

    UsageError for an impossible configuration, UnavailableError if machines that could finish do
    not, DeadlineExceededError if the limit passes, AssertionError if a node violates an invariant.
    """
    config = admitted(strategy, scenario, config, scenarios)
    chosen = scenarios[scenario]
    with _without_collector():
        began_s = time.perf_counter()
        if strategy == SWARM:
            outcome = _swarm(chosen, config, began, record)
        else:
            outcome = _baseline(strategy, chosen, config, began)
        wall_s = time.perf_counter() - began_s
    result = msgspec.structs.replace(
        outcome.result, strategy=strategy, scenario=scenario, wall_seconds=wall_s
    )
    return replace(outcome, result=result)


def _result(
    config: SimConfig, times_s: Sequence[float], bound_s: float, sent_bytes: float, **more: Any
) -> SimResult:
    """The result of a run whose machines took `times_s`, in rising order; `more` are fields of
    SimResult. The caller sets strategy, scenario and wall time."""
    full_s = line_s(config)
    return SimResult(
        strategy="",
        scenario="",
        wall_seconds=0.0,
        seed=config.seed,
        nodes=config.nodes,
        size_bytes=config.size_bytes,
        chunks=config.chunks,
        rate_bytes_per_s=round(config.rate_bytes_per_s),
        latency_seconds=config.latency_s,
        origin_ratio=config.origin_ratio,
        racks=config.racks,
        trackerless=config.trackerless,
        gossip=config.gossips,
        seconds_last=times_s[-1],
        seconds_median=median(times_s),
        seconds_first=times_s[0],
        seconds_p99=percentile(times_s, 99.0),
        seconds_p999=percentile(times_s, 99.9),
        line_seconds=full_s,
        bound_seconds=bound_s,
        ratio_to_line=times_s[-1] / full_s,
        ratio_to_bound=times_s[-1] / bound_s,
        origin_sent_ratio=sent_bytes / config.size_bytes,
        verified=len(times_s),
        **more,
    )


@contextmanager
def _without_collector() -> Iterator[None]:
    """A fleet is a large heap that lives until its run ends: scanning it for garbage again and
    again takes a good part of the time."""
    enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if enabled:
            gc.enable()
            gc.collect()


# --- the product ---------------------------------------------------------------------------------


def _swarm(chosen: Scenario, config: SimConfig, began: Began | None, record: bool) -> Outcome:
    fleet = chosen.fleet(config)
    recorder = FleetRecorder(fleet) if record else None
    if began is not None:
        began(fleet.world, fleet.network)
    _play(fleet.spread, lambda: f"{fleet.done} of {fleet.wanted} machines are done")
    kinds = chosen.bound(config, fleet.machines)
    pairs = [pair for pair in zip(fleet.peers, fleet.machines, strict=True) if is_wanted(pair[1])]
    times_s = sorted(peer.done_s for peer, _ in pairs if peer.done_s is not None)
    if not times_s:
        raise UnavailableError(f"every machine died before it was done (seed {config.seed})")
    delivered_bytes = config.size_bytes * len(times_s)
    peers = [fleet.origin, *fleet.peers]
    control_bytes = sum(peer.control_bytes for peer in peers) + fleet.datagrams.sent_bytes
    bound_s = max(machine.starts_s + kinds[kind_of(machine)] for _, machine in pairs)
    formula = chosen.formula
    sites: tuple[SiteResult, ...] = ()
    if config.sites.shape:
        racks_s = site_bounds.rack_bounds_s(fleet)
        finished = [(peer.done_s, m) for peer, m in pairs if peer.done_s is not None]
        sites = _sites(fleet, finished, kinds, racks_s)
        kinds = dict(kinds)
        for _, machine in finished:
            kind = kind_of(machine)
            kinds[kind] = max(kinds[kind], racks_s[machine.rack] - machine.starts_s)
            bound_s = max(bound_s, racks_s[machine.rack])
        formula += f"; {site_bounds.NAT_FORMULA if config.sites.nat else site_bounds.FORMULA}"
    has_zones = len(fleet.network.topology.paths) > 1
    result = _result(
        config,
        times_s,
        bound_s,
        fleet.sent_by_origin_bytes,
        duplicate_ratio=sum(peer.duplicate_bytes for peer in peers) / delivered_bytes,
        wanted=fleet.wanted,
        trace_digest=fleet.world.trace_digest,
        crossed_ratio=fleet.network.crossed_bytes / config.size_bytes if has_zones else None,
        control_ratio=control_bytes / delivered_bytes,
        classes=_classes(fleet, kinds),
        sites=sites,
        zones=_zones(fleet) if sites else (),
        processor=_processor(fleet),
    )
    recording = recorder.recording(bound_s) if recorder else None
    return Outcome(result, formula, times_s, recording)


def _processor(fleet: SimFleet) -> ProcessorResult | None:
    costs = fleet.config.processor
    if costs.is_free:
        return None
    processors = [peer.processor for peer in (fleet.origin, *fleet.peers)]
    return ProcessorResult(
        chunk_seconds=costs.chunk_s,
        gib_seconds=costs.gib_s,
        cores=costs.cores,
        main_seconds_max=max(processor.main_spent_s for processor in processors),
        payload_seconds_max=max(processor.payload_spent_s for processor in processors),
    )


def _sites(
    fleet: SimFleet,
    finished: Sequence[tuple[float, Machine]],
    kinds: Bounds,
    racks_s: Sequence[float],
) -> tuple[SiteResult, ...]:
    """The result of each site. `finished` has the time at which each machine was done. A site's
    bound is the scenario's for its machines, or that of the links to its racks."""
    paths, starts_s = fleet.network.topology.paths, site_bounds.zone_starts_s(fleet)
    members: dict[Zone, list[tuple[float, Machine]]] = {path[0]: [] for path in paths}
    for done_s, machine in finished:
        members[paths[machine.rack][0]].append((done_s, machine))
    results = []
    for site, own in members.items():
        if not own:
            continue
        last_s = max(done_s for done_s, _ in own) - starts_s[site]
        bound_s = max(max(racks_s[m.rack], m.starts_s + kinds[kind_of(m)]) for _, m in own)
        bound_s -= starts_s[site]
        results.append(
            SiteResult(
                zone=site.path,
                nodes=len(own),
                rate_bytes_per_s=round(site.bytes_per_s) if site.bytes_per_s < math.inf else None,
                seconds_last=last_s,
                bound_seconds=bound_s,
                ratio_to_bound=last_s / bound_s,
            )
        )
    return tuple(results)


def _zones(fleet: SimFleet) -> tuple[ZoneResult, ...]:
    return tuple(
        ZoneResult(
            zone=zone.path,
            level=zone.level,
            entered_ratio=zone.entered_bytes / fleet.config.size_bytes,
            left_ratio=zone.left_bytes / fleet.config.size_bytes,
        )
        for zone in fleet.network.topology.zones
    )


def _classes(fleet: SimFleet, kinds: Bounds) -> tuple[ClassResult, ...]:
    """The results of each kind of machine, unless all are equal."""
    if set(kinds) == {""}:
        return ()
    own_s: dict[str, list[float]] = {}
    lines_s: dict[str, float] = {}
    for peer, machine in zip(fleet.peers, fleet.machines, strict=True):
        if peer.done_s is not None and is_wanted(machine):
            kind = kind_of(machine)
            own_s.setdefault(kind, []).append(peer.done_s - machine.starts_s)
            lines_s[kind] = line_s(fleet.config) / machine.down_ratio
    return tuple(
        class_result(kind or "fast", own_s[kind], lines_s[kind], kinds[kind])
        for kind in sorted(own_s)
    )


def _play(spread: Callable[[], Value], progress: Callable[[], str]) -> Value:
    """Run a transfer; if it fails, the error says how far it got."""
    try:
        return spread()
    except StrewError as error:
        raise type(error)(f"{error.message}; {progress()}", hint=error.hint) from None


# --- other strategies ----------------------------------------------------------------------------


def _baseline(strategy: str, chosen: Scenario, config: SimConfig, began: Began | None) -> Outcome:
    baseline = BASELINES[strategy]
    world = World(config.seed, config.limit_s or math.inf)
    network = Network(world, config.latency_s)
    rate, size_bytes = config.rate_bytes_per_s, config.size_bytes
    up = rate * config.origin_ratio
    origin = network.host(up, up)
    hosts = [network.host(rate, rate) for _ in range(config.nodes)]
    if began is not None:
        began(world, network)

    def received_ratio() -> float:
        return sum(host.received_bytes for host in hosts) / (size_bytes * config.nodes)

    times_s = _play(
        lambda: baseline.spread(
            BaselineTransfer(network, origin, hosts, size_bytes, config.chunks)
        ),
        lambda: f"{received_ratio():.0%} had arrived",
    )
    if config.origin_ratio == 1.0:
        bound_s = baseline.bound_s(size_bytes, config.chunks, config.nodes, rate)
        formula = baseline.formula
    else:  # a baseline's own bound is that of equal links
        bound_s = chosen.bound(config, [Machine()] * config.nodes)[""]
        formula = chosen.formula
    times_s.sort()
    result = _result(
        config,
        times_s,
        bound_s,
        origin.sent_bytes,
        duplicate_ratio=max(0.0, received_ratio() - 1.0),
        wanted=config.nodes,
        trace_digest=world.trace_digest,
    )
    return Outcome(result, formula, times_s)
