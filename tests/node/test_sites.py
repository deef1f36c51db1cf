"""Which peers are far, and which members a node of a large fleet stays linked to."""

from __future__ import annotations

import pytest
from msgspec import structs

from strew.discovery.gossip.protocol import Member
from strew.node.mesh import Mesh
from strew.protocol.gateways import Gateway
from strew.protocol.messages import (
    Distance,
    DistanceChanged,
    LinkUp,
    MessageReceived,
    PeerId,
    PlanMember,
    RoundTripFell,
    Send,
)
from strew.protocol.sites import APART_S, Sites
from strew.protocol.zones import canonical, network_of
from tests.node.play import HIGHER, KEY, LOWER, Play, peer, planned, route_to

LAN_S, WAN_S = 0.0002, 0.06


def link(sites, name, zone="", rtt_s=LAN_S, *, says_far=False):
    actions = sites.on_link(PeerId(name), zone, rtt_s, 0.0)
    return actions + sites.on_distance(PeerId(name), Distance(0, says_far), 0.0)


@pytest.mark.parametrize(
    ("own", "other", "rtt_s", "is_far"),
    [
        ("", "", LAN_S, False),
        ("", "", 0.005, True),
        ("rack1", "rack2", 0.002, False),
        ("site1", "site2", WAN_S, True),
        ("site1", "site1", WAN_S, False),
        ("eu/fra/rack7", "eu/fra/rack8", LAN_S, False),
        ("eu/fra/rack7", "eu/ams/rack7", LAN_S, True),
        ("eu/fra", "eu/ams", 0.008, True),
        ("eu/fra/rack7", "", LAN_S, False),
    ],
)
def test_zones_and_round_trip_decide(own, other, rtt_s, is_far):
    sites = Sites(own)
    link(sites, "mate", own)
    link(sites, "a", other, rtt_s)
    assert sites.is_far(PeerId("a")) == is_far


@pytest.mark.parametrize("zone", ["EU/Fra", "eu/fra/", "/eu//fra"])
def test_spellings_of_a_zone_are_one(zone):
    assert canonical(zone) == "eu/fra"


@pytest.mark.parametrize(
    ("sampled_s", "calls_far", "is_far"),
    [
        ([LAN_S] * 4, False, False),
        ([LAN_S] * 3, False, False),
        ([LAN_S] * 2, False, True),
        ([LAN_S] * 3 + [WAN_S], False, True),
        ([LAN_S] * 4, True, True),
    ],
)
def test_in_the_main_site_a_full_queue_makes_no_peer_far(sampled_s, calls_far, is_far):
    sites, sample = Sites(""), [PeerId(f"s{n}") for n in range(4)]
    rtts_s = {**dict(zip(sample, sampled_s, strict=False)), "queued": WAN_S, "other": WAN_S}
    for name, rtt_s in rtts_s.items():
        sites.on_link(PeerId(name), "", rtt_s, 0.0, sample)
        sites.on_distance(PeerId(name), Distance(0, calls_far and name == "other"), 0.0)
    assert sites.is_far(PeerId("queued")) == is_far


def test_a_link_is_far_if_either_end_says_so():
    assert DistanceChanged(PeerId("a"), True) in link(Sites(""), "a", says_far=True)


def test_a_peer_is_not_far_before_its_verdict():
    sites = Sites("")
    sites.on_link(PeerId("new"), "", WAN_S, 0.0)
    assert not sites.is_far(PeerId("new"))
    assert sites.peers(far=True) == sites.peers(far=False) == []


def test_a_network_with_even_delays_is_one_site_until_a_closer_peer_comes():
    sites = Sites("")
    link(sites, "a", rtt_s=0.01)
    link(sites, "b", rtt_s=0.012)
    assert sites.peers(far=True) == []
    link(sites, "c")
    assert sites.peers(far=True) == ["a", "b"]


def test_a_link_whose_handshake_met_a_queue_becomes_near():
    sites = Sites("")
    link(sites, "a", rtt_s=WAN_S)
    assert sites.on_round_trip(PeerId("a"), LAN_S, 1.0) == [
        Send(PeerId("a"), Distance(0, False)),
        DistanceChanged(PeerId("a"), False),
    ]


def test_a_machine_without_a_zone_does_not_join_two_sites():
    sites = Sites("")
    link(sites, "a", "eu/one/rack1")
    link(sites, "b", "eu/two/rack1")
    link(sites, "c", "eu/one/rack2")
    assert sites.peers(far=True) == ["b"]
    link(sites, "d", "eu/two/rack2", LAN_S / 4)
    assert sites.peers(far=True) == ["a", "c"]


def test_a_slow_zone_is_apart_for_a_while_and_tells_its_machines():
    sites, mates = Sites("branch"), Sites("branch")
    link(sites, "mate", "branch")
    link(sites, "dc", "dc")
    link(mates, "me", "branch")
    link(mates, "dc", "dc")
    news = next(action for action in sites.set_apart(10.0) if action.peer == "mate")
    mates.on_distance(PeerId("me"), news.message, 10.0)
    assert sites.peers(far=True) == mates.peers(far=True) == ["dc"]
    assert sites.review(9.0 + APART_S) == []
    sites.review(10.0 + APART_S)
    assert sites.peers(far=True) == []


def test_members_that_are_not_linked_are_judged_by_their_zone():
    sites = Sites("eu/rack1")
    link(sites, "near", "")
    link(sites, "far", "", WAN_S)
    link(sites, "seen", "eu/rack3", WAN_S)
    zones = {"near": "", "far": "", "a": "", "b": "eu/rack2", "c": "eu/rack3", "d": "us/rack1"}
    members = [(PlanMember(name, "10.0.0.1", 1), zone) for name, zone in zones.items()]
    assert [m.id for m, _ in sites.placed(members, near_only=True).members] == ["near", "b"]
    named = sites.placed(members, near_only=False)
    assert len(named.members) == 6
    assert named.far_zones == {network_of("10.0.0.1"), "eu/rack3", "us/rack1"}


def test_far_machines_without_a_zone_are_grouped_by_their_network():
    sites = Sites("")
    for name, host, rtt_s in (("near", "10.0.0.2", LAN_S), ("far", "10.0.1.2", WAN_S)):
        sites.on_link(PeerId(name), "", rtt_s, 0.0, host=host)
        sites.on_distance(PeerId(name), Distance(0, False), 0.0)
    hosts = ("10.0.0.3", "10.0.1.3", "10.0.1.4", "10.0.2.3", "fd00:1::3", "fd00:1::4", "fd00:2::3")
    named = sites.placed([(PlanMember(host, host, 1), "") for host in hosts], near_only=False)
    zones = [zone for _, zone in named.members]
    assert [zones.index(zone) for zone in zones] == [0, 1, 1, 3, 4, 4, 6]
    assert named.far_zones == set(zones) - {""} and not zones[0]


@pytest.mark.parametrize("cause", ["", "limit", "background", "slow"])
def test_an_origin_plans_for_a_far_peer_unless_its_site_is_apart(cause):
    play = Play()
    play.node.is_confined = lambda: cause == "limit"
    play.node.slots.background = {KEY} if cause == "background" else ()
    if cause == "slow":
        play.node.sites.set_slow(play.now)
    for name, rtt_s in ((LOWER, LAN_S), (HIGHER, WAN_S)):
        play.do(LinkUp(name, f"10.0.0.{name[0]}", 7301, "", False, rtt_s))
        play.do(MessageReceived(name, Distance(0, False)))
    play.opens(have=40, origin=True)
    play.handed(peer(1), peer(9))

    actions = play.joins(LOWER) + play.joins(HIGHER) + play.wait(0.3)
    assert planned(actions) == ({LOWER} if cause else {LOWER, HIGHER})
    actions += play.do(RoundTripFell(HIGHER, LAN_S)) + play.wait(0.3)
    assert planned(actions) == {LOWER, HIGHER}
    assert not play.node.participations[KEY].swarm.neighbours[HIGHER].is_far


@pytest.mark.parametrize(
    ("is_with_origin", "far_link", "wants_peers"),
    [(True, "", False), (True, "planned", False), (True, "apart", True), (False, "", True)],
)
def test_another_site_does_not_make_all_of_the_origins_site_look_for_peers(
    is_with_origin, far_link, wants_peers
):
    play = Play()
    play.opens()
    play.links(LOWER)
    play.joins(LOWER)
    play.do(MessageReceived(LOWER, Gateway(KEY, 1, is_with_origin, HIGHER)))
    route = structs.replace(route_to(), origin=HIGHER, is_gateway=not is_with_origin)
    play.do(MessageReceived(LOWER, route))
    play.node.is_confined = lambda: far_link == "apart"
    if far_link:
        play.links(peer(7).id)
        play.do(MessageReceived(peer(7).id, Distance(0, True)))
        play.joins(peer(7).id)
    part = play.node.participations[KEY]
    assert part.swarm.is_pushed_to
    assert part.wants_peers(play.now) == wants_peers


@pytest.mark.slow
def test_successors_connect_each_of_many_small_sites():
    members = [
        Member(PeerId(f"{site * 7919 % 100:02}{n}"), f"10.{site}.0.{n}", 7301)
        for site in range(100)
        for n in range(1, 6)
    ]
    for me in members:
        mesh = Mesh(me)
        for start in range(0, len(members), 50):
            mesh.consider(members[start : start + 50])
        site, _, number = me.host.rpartition(".")
        in_site = [m.host for m in mesh.successors if m.host.startswith(f"{site}.")]
        assert in_site == [f"{site}.{n}" for n in range(int(number) + 1, 6)][:3]
