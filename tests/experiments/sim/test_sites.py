"""Fleets in networks of sites: where machines are, what they are told, and their bounds."""

from __future__ import annotations

from dataclasses import replace

import pytest

from strew.protocol.messages import Event, LinkUp
from strew_experiments.sim.fleet import SimConfig, SimFleet
from strew_experiments.sim.peers import SimPeer
from strew_experiments.sim.run import SWARM, admitted, simulate, why_not
from strew_experiments.sim.topology import Sites

SMALL = SimConfig(nodes=6, chunks=10, size_bytes=5_000_000)
COPY_S = 0.4
"""One copy on a site's link."""


def test_machines_are_divided_evenly_and_join_in_the_order_of_their_sites() -> None:
    config = replace(SMALL, nodes=7, sites=Sites(shape=(3,), order=(2,)))
    assert [machine.rack for machine in config.machines()] == [2, 2, 0, 0, 0, 1, 1]


@pytest.mark.parametrize(
    ("sites", "zones"),
    [
        (Sites(shape=(2, 3)), ("region0/rack0", "region1/rack2")),
        (Sites(shape=(2,), zones="all but origin"), ("", "site1")),
        (Sites(shape=(2,), zones="none"), ("", "")),
    ],
)
def test_what_machines_are_told(sites: Sites, zones: tuple[str, str]) -> None:
    fleet = SimFleet(replace(SMALL, sites=sites))
    assert (fleet.origin.node.zone, fleet.peers[-1].node.zone) == zones


def test_links_know_their_round_trip_and_none_is_dialled_into_a_nat(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    links: set[tuple[str, str, float]] = set()
    handle = SimPeer.handle

    def watch(peer: SimPeer, event: Event) -> None:
        if isinstance(event, LinkUp) and event.dialled:
            links.add((peer.node.zone, event.zone, event.rtt_s))
        handle(peer, event)

    monkeypatch.setattr(SimPeer, "handle", watch)
    simulate(SWARM, "sites-nat", SMALL)
    inside = {(f"site{site}", f"site{site}", 0.0002) for site in range(3)}
    assert links == inside | {("site1", "site0", 0.06), ("site2", "site0", 0.06)}


@pytest.mark.parametrize(
    ("scenario", "sites", "copies"),
    [
        ("sites3", Sites(), (1, 1)),
        ("sites3", Sites(rates_bytes_per_s=(6.25e6, 12.5e6)), (2, 2)),
        ("sites3", Sites(shape=(3, 2), inner_rates_bytes_per_s=(6.25e6,)), (2, 2)),
        ("sites-nat", Sites(), (2, 2)),
        ("branch", Sites(), (5, 1)),
        ("branch", Sites(nat=True), (5, 1)),
        ("site-late", Sites(nat=True), (1, 1)),
        ("site-update", Sites(), (0.2, 0.2)),
    ],
)
def test_the_bound_of_each_far_site(scenario: str, sites: Sites, copies: tuple[int, int]) -> None:
    result = simulate(SWARM, scenario, replace(SMALL, sites=sites)).result
    assert [site.bound_seconds / COPY_S for site in result.sites[1:]] == pytest.approx(copies)
    assert result.bound_seconds >= max(site.bound_seconds for site in result.sites)


def test_a_scenario_keeps_the_sites_that_it_is_given() -> None:
    sites = Sites(shape=(2, 3), rtt_s=0.01)
    assert admitted(SWARM, "regions", replace(SMALL, sites=sites)).sites == sites


def test_what_cannot_run_with_sites() -> None:
    config = replace(SMALL, sites=Sites(shape=(3,)))
    assert "does not support sites" in why_not("chain", "flash", config)
    assert "both sites and --racks" in why_not(SWARM, "racks2", config)
    assert "too few for 12 zones" in why_not(SWARM, "regions", SMALL)
    assert "needs 2 sites" in why_not(SWARM, "branch", replace(SMALL, sites=Sites(shape=(1,))))
