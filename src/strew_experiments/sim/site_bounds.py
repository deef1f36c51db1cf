"""What the links between zones add to a scenario's bound.

What no machine of a zone has must enter it through its link, and what exists only in the origin's
zone must leave that. Sites behind NAT cannot reach each other, so the first site's link carries a
copy for each of them. Loss is not counted, because more connections make up for it.
"""

from __future__ import annotations

import math

from strew_experiments.sim.filling import SparseMirrorFleet
from strew_experiments.sim.fleet import CHANGED_RATIO, SimFleet
from strew_experiments.sim.topology import Zone

FORMULA = "what a zone lacks over its link"
NAT_FORMULA = "a copy for each site behind NAT over the first site's link"


def zone_starts_s(fleet: SimFleet) -> dict[Zone, float]:
    """When the first machine of each zone starts. The origin starts at 0."""
    paths = fleet.network.topology.paths
    starts_s = dict.fromkeys(paths[0], 0.0)
    for machine in fleet.machines:
        for zone in paths[machine.rack]:
            starts_s[zone] = min(machine.starts_s, starts_s.get(zone, math.inf))
    return starts_s


def rack_bounds_s(fleet: SimFleet) -> list[float]:
    """The least time since the publication in which each rack can have the file, by the links
    between zones alone. Call it after the run: a site in which every machine died needs no copy."""
    topology = fleet.network.topology
    paths, starts_s, lacks = topology.paths, zone_starts_s(fleet), _lacking_bytes(fleet)
    new_bytes = min(lacks.values())
    entered_s = {zone: starts_s[zone] + lacks[zone] / zone.bytes_per_s for zone in starts_s}
    pairs = zip(fleet.peers, fleet.machines, strict=True)
    served = dict.fromkeys(paths[m.rack][0] for peer, m in pairs if peer.done_s is not None)
    hidden = [site for site in served if site.behind_nat]
    shared_s = {}
    for site in hidden:
        # As in bounds.class_fluid_s, a site need not wait for slower ones, nor for later ones.
        rivals = [
            other
            for other in hidden
            if other.bytes_per_s >= site.bytes_per_s and starts_s[other] <= entered_s[site]
        ]
        sending_s = sum(lacks[other] for other in rivals) / paths[0][0].bytes_per_s
        shared_s[site] = min(starts_s[other] for other in rivals) + sending_s
    bounds_s = []
    for rack, path in enumerate(paths):
        route = topology.route(0, rack)
        times_s = [shared_s.get(path[0], 0.0)]
        times_s += [entered_s[zone] for zone in route.enters]
        times_s += [new_bytes / zone.bytes_per_s for zone in route.leaves]
        bounds_s.append(max(times_s))
    return bounds_s


def _lacking_bytes(fleet: SimFleet) -> dict[Zone, float]:
    """The bytes that no machine of each zone has at its start, the origin aside."""
    topology, size_bytes = fleet.network.topology, fleet.config.size_bytes
    lacks = dict.fromkeys(topology.zones, float(size_bytes))
    for machine in fleet.machines:
        if machine.has_old_version or isinstance(fleet, SparseMirrorFleet):
            for zone in topology.paths[machine.rack]:
                lacks[zone] = CHANGED_RATIO * size_bytes
    return lacks
