"""Limits on the peers that a node remembers and looks for."""

from __future__ import annotations

import random

import pytest

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.discovery.announce.protocol import PEERS_MAX, Peer
from strew.node.dialling import EXPECTED_MAX, NAMED_MAX, Dialler
from strew.node.participation import Participation
from strew.node.peers import OpenLink
from strew.protocol.messages import Dial, NeighbourJoined, Opened, PeerId
from strew.swarm.push.planner import MEMBERS_MAX
from strew.swarm.state.slots import UploadSlots
from strew.swarm.swarm import Swarm

KEY = 7


def test_of_a_large_handout_no_more_than_so_many_are_remembered_for_dialling() -> None:
    dialler = Dialler(PeerId("f" * 32), 40)
    dialler.expect(KEY)
    peers = [Peer(PeerId(f"{n:032x}"), "10.0.0.1", 1 + n) for n in range(NAMED_MAX + 500)]
    assert dialler.named(KEY, None, peers, "tracker", 0.0)
    assert len(dialler.book.known[KEY]) == NAMED_MAX


def test_versions_that_were_never_fetched_cost_an_idle_node_nothing() -> None:
    dialler, peer = Dialler(PeerId("f" * 32), 40), Peer(PeerId("1" * 32), "10.0.0.1", 7301)
    linked = {peer.id: OpenLink(peer.host, peer.port, True, 0.0)}
    for key in range(400):
        dialler.expect(key)
        assert dialler.named(key, None, [peer], "tracker", 0.0)
        assert dialler.choose(key, None, linked, 1.0)[0] == []
    assert not dialler.looking and dialler.next_due_s() is None
    assert len(dialler.book.known) == EXPECTED_MAX


def test_an_origins_handout_can_name_all_that_its_plan_can() -> None:
    assert PEERS_MAX == MEMBERS_MAX


def test_a_node_with_more_neighbours_than_it_looks_for_stops_looking() -> None:
    me = PeerId("f" * 32)
    opened = Opened(ArtifactId("blake3:" + "5" * 64), [10, 10], Bitfield(2), False)
    swarm = Swarm(KEY, me, opened.lengths, opened.have, UploadSlots(), random.Random(1))
    for number in range(3):  # others may dial this node
        peer = PeerId(f"{number:032x}")
        swarm.handle(NeighbourJoined(peer, Bitfield(2), "", False, True, False), 0.0)
    dialler = Dialler(me, 2)
    dialler.looking.add(KEY)
    assert dialler.choose(KEY, Participation(swarm, opened, 0.0), {}, 0.0) == ([], [])
    assert not dialler.looking


@pytest.mark.parametrize("dialled", [True, False])
def test_an_address_is_not_dialled_again_for_an_id_that_it_no_longer_has(dialled: bool) -> None:
    """A link that came in may be from another machine behind the same NAT."""
    lost, present, address = PeerId("1" * 32), PeerId("2" * 32), ("10.0.0.1", 7301)
    dialler = Dialler(PeerId("f" * 32), 40)
    dialler.expect(KEY)
    dialler.named(KEY, None, [Peer(lost, *address)], "gossip", 0.0)
    chosen = dialler.choose(KEY, None, {present: OpenLink(*address, dialled, 0.0)}, 1.0)
    assert chosen == (([], [present]) if dialled else ([Dial(*address)], []))
