"""Events of a node and its actions: handouts, early joins, dials, bans, announces, deadlines."""

from __future__ import annotations

import random
from typing import Any

import pytest

from strew.content.bitfield import Bitfield
from strew.content.digest import artifact_id_of
from strew.discovery.announce.announcer import AnnounceAnswered, AnnounceFailed, SendAnnounce
from strew.discovery.announce.protocol import Handout, Peer
from strew.node import Obtain, Published
from strew.node.bans import SHORT_S, USUAL
from strew.node.dialling import (
    DIALS_MAX,
    EXPECTED_DIALS_MAX,
    FORWARDED_AFTER_S,
    OTHER_DIALS_S,
    RECHECK_S,
)
from strew.node.discovery import EARLY_JOINS_MAX, Discovery
from strew.node.node import DIALLED_MAX, FIRST_JOINS, IDLE_AFTER_S, LINKS_MAX, SPARE_LINKS_MAX, Node
from strew.node.participation import (
    PLANNED_NEIGHBOURS,
    STARVED_AFTER_S,
    Participation,
)
from strew.node.peers import FAILURES_MAX, IGNORED_S
from strew.node.sources import PeerSources
from strew.protocol.messages import (
    Action,
    Ban,
    Banned,
    ChunkArriving,
    ChunkCorrupt,
    ChunkStored,
    Closed,
    Dial,
    DialDone,
    DialFailed,
    Discard,
    Disconnect,
    Event,
    Have,
    Join,
    Leave,
    Leaving,
    LinkLost,
    MessageReceived,
    Offer,
    Opened,
    PeerFault,
    PeerId,
    Request,
    Role,
    Send,
    SendChunk,
    StateChanged,
    Tick,
)
from strew.protocol.publication import Publication
from strew.protocol.releases import HOOK_RUNS
from strew.swarm.misbehaviour import DUPLICATES_MAX
from strew.swarm.push.parents import BEGINS_S
from strew.swarm.swarm import Swarm
from tests.node.play import (
    CHUNKS,
    FILE,
    HIGHER,
    KEY,
    LOWER,
    ME,
    Play,
    dialled,
    of_type,
    peer,
    planned,
    receivers,
    route_to,
)

PUBLISHED = Publication(
    reference="app:v1",
    artifact=FILE,
    version=1,
    size_bytes=1000 * CHUNKS,
    chunk_count=CHUNKS,
    published_s=0.0,
    name="app",
)


# --- handouts and dialling ------------------------------------------------------------------------


@pytest.mark.parametrize("is_reached", [False, True])
def test_a_tracker_behind_a_nat_is_dialled_where_it_answers(is_reached: bool) -> None:
    play, origin = Play(trackers=("203.0.113.1:7300",)), peer(9, complete=True)
    play.opens()
    peers = {FILE: (origin,)}
    handout = Handout(lease_s=30.0, interval_s=10.0, seen=1, peers=peers, node=origin.id)
    assert dialled(play.do(AnnounceAnswered("203.0.113.1:7300", handout))) == ["10.0.0.9"]
    if is_reached:
        play.links(origin.id, dialled=True)
    later = of_type(Dial, play.wait(FORWARDED_AFTER_S + 0.1))
    assert later == ([] if is_reached else [Dial("203.0.113.1", 7300)])


def test_of_two_equals_the_lower_id_dials_and_the_higher_waits_a_moment() -> None:
    play = Play()
    play.opens()
    assert dialled(play.handed(peer(1), peer(9))) == ["10.0.0.9"]
    assert dialled(play.wait(OTHER_DIALS_S - 0.05)) == []
    assert dialled(play.wait(0.1)) == ["10.0.0.1"], "the other did not dial"


def test_the_higher_id_does_not_dial_if_the_lower_one_did() -> None:
    play = Play()
    play.opens()
    play.handed(peer(1))
    play.links(LOWER)
    assert dialled(play.wait(5.0)) == []


def test_a_linked_peer_is_not_dialled_again() -> None:
    play = Play()
    play.links(LOWER)
    actions = play.opens(sources=(("10.0.0.1", 7301), ("10.0.0.2", 7301)))
    assert dialled(actions) == ["10.0.0.2"]
    assert receivers(actions, Join) == [LOWER]


def test_a_complete_peer_is_dialled_at_once() -> None:
    play = Play()
    play.opens()
    assert dialled(play.handed(peer(1, complete=True))) == ["10.0.0.1"]


def test_a_complete_node_dials_no_peer() -> None:
    play = Play()
    play.opens(CHUNKS)
    assert dialled(play.handed(peer(9), peer(1)) + play.wait(3.0)) == []


def test_an_origin_dials_the_peers_of_a_handout_and_plans_with_them() -> None:
    play = Play()
    play.opens(CHUNKS, origin=True)
    assert dialled(play.handed(peer(9)) + play.wait(1.0)) == ["10.0.0.9"]
    lines = play.links(HIGHER, dialled=True)
    assert receivers(lines, Join) == [HIGHER], "a named follower hears of the swarm from its origin"
    assert planned(play.joins(HIGHER) + play.wait(0.2)) == {HIGHER}


def test_a_node_does_not_dial_itself() -> None:
    play = Play()
    play.opens()
    assert dialled(play.handed(peer(5)) + play.wait(2.0)) == []


def test_an_address_is_dialled_once_while_it_is_being_dialled() -> None:
    play = Play()
    play.opens()
    assert dialled(play.handed(peer(9)) + play.handed(peer(9))) == ["10.0.0.9"]
    assert dialled(play.wait(3 * RECHECK_S)) == []


def test_a_dial_that_fails_is_made_again_later() -> None:
    play = Play()
    play.opens()
    play.handed(peer(9))
    assert dialled(play.do(DialFailed("10.0.0.9", 7301, "refused"))) == []
    assert dialled(play.wait(0.5)) == []
    assert dialled(play.wait(1.0)) == ["10.0.0.9"]


def test_dials_at_once_are_bounded_and_the_others_follow() -> None:
    play = Play(neighbours=1000)
    play.opens()
    crowd = [Peer(PeerId(f"{n:032x}"), f"10.1.{n // 200}.{n % 200 + 1}", 1) for n in range(100)]
    first = dialled(play.handed(*crowd) + play.wait(0.5))
    assert len(first) == DIALS_MAX
    for host in first:
        play.do(DialFailed(host, 1, "refused"))
    assert len(dialled(play.wait(2.0))) == DIALS_MAX


def test_without_a_mesh_a_node_waits_for_no_plan_before_it_dials() -> None:
    play = Play()
    play.opens()
    crowd = [Peer(PeerId(f"{n:032x}"), f"10.1.0.{n}", 1) for n in range(1, 25)]
    assert len(dialled(play.handed(*crowd) + play.wait(0.5))) == len(crowd)


def test_a_node_with_enough_neighbours_dials_no_more() -> None:
    play = Play(neighbours=2)
    play.opens()
    for name in (LOWER, HIGHER):
        play.links(name)
        play.joins(name)
    assert dialled(play.handed(peer(7), peer(8)) + play.wait(3.0)) == []


def dialled_for_plan(play: Play, members: list[Peer]) -> list[str]:
    """The hosts that the node dials when the origin gives it these children."""
    return dialled(play.do(MessageReceived(HIGHER, route_to(*members))))


def with_origin(neighbours: int = 40) -> Play:
    play = Play(neighbours=neighbours)
    play.opens()
    play.links(HIGHER)
    play.joins(HIGHER, CHUNKS, origin=True)
    return play


def test_a_parent_dials_its_children_at_once() -> None:
    assert set(dialled_for_plan(with_origin(), [peer(1), peer(7)])) == {"10.0.0.1", "10.0.0.7"}


def test_only_the_last_run_of_a_stream_needs_a_decision() -> None:
    play = with_origin()
    dialled_for_plan(play, [])
    for index in range(CHUNKS):
        play.node.handle(ChunkStored(HIGHER, KEY, index, role=Role.STREAMED), play.now)
        assert play.node.needs_decision == (index == CHUNKS - 1)


def test_machines_of_a_plan_are_dialled_despite_enough_neighbours() -> None:
    play = with_origin(neighbours=1)
    assert dialled(play.handed(peer(8))) == []
    assert dialled_for_plan(play, [peer(7)]) == ["10.0.0.7"]
    play.links(peer(7).id)
    play.do(DialDone("10.0.0.7", 7301, peer(7).id))
    assert dialled(play.wait(5.0)) == [], "and nobody else"


def test_machines_of_a_plan_are_dialled_beyond_the_limit_of_dials() -> None:
    play = with_origin(neighbours=1000)
    crowd = [Peer(PeerId(f"{n:032x}"), f"10.1.0.{n}", 1) for n in range(1, 2 * DIALS_MAX)]
    assert len(dialled(play.handed(*crowd) + play.wait(0.9))) == DIALS_MAX
    assert set(dialled_for_plan(play, [peer(7), peer(8)])) == {"10.0.0.7", "10.0.0.8"}


def test_a_known_peer_is_dialled_when_a_plan_names_it() -> None:
    play = with_origin(neighbours=1)
    assert dialled(play.handed(peer(7))) == []
    assert dialled_for_plan(play, [peer(7)]) == ["10.0.0.7"]


def test_an_origin_with_neighbours_enough_tells_a_linked_machine_that_its_plan_names() -> None:
    play = Play(neighbours=1)
    play.links(HIGHER)
    play.opens(CHUNKS, origin=True)
    play.links(LOWER)
    play.joins(LOWER)
    assert receivers(play.handed(peer(9)) + play.wait(1.0), Join) == [HIGHER]


def test_a_fetch_looks_for_others_when_its_neighbours_leave_and_stay_connected() -> None:
    play = Play(trackers=(), neighbours=1)
    play.opens(sources=(("10.0.0.1", 7301), ("10.0.0.9", 7301)), only_sources=True)
    play.links(LOWER, dialled=True)
    play.do(DialDone("10.0.0.1", 7301, LOWER))
    play.joins(LOWER, CHUNKS)
    assert dialled(play.wait(5.0)) == []
    left = play.do(MessageReceived(LOWER, Leave(KEY)))
    assert dialled(left + play.wait(5.0)) == ["10.0.0.9"]


def test_a_plans_machine_that_is_not_there_is_given_up_in_the_end() -> None:
    play = with_origin(neighbours=1)
    hosts = dialled_for_plan(play, [peer(7)])
    for _ in range(FAILURES_MAX):
        assert hosts == ["10.0.0.7"]
        play.do(DialFailed("10.0.0.7", 7301, "refused"))
        hosts = dialled(play.wait(20.0))
    assert hosts == []


def test_only_sources_are_asked_if_the_user_said_so() -> None:
    play = Play()
    actions = play.opens(sources=(("10.9.9.9", 1),), only_sources=True)
    assert dialled(actions) == ["10.9.9.9"]
    assert dialled(play.handed(peer(9)) + play.wait(2.0)) == []
    play.links(HIGHER)
    play.joins(HIGHER, CHUNKS, origin=True)
    swarm = play.node.participations[KEY].swarm
    assert not swarm.fit
    sent = of_type(SendAnnounce, play.wait(30.0))
    assert sent and all(a.announce.wants == () for a in sent)


@pytest.mark.parametrize("is_early", [False, True])
def test_a_peer_that_was_ignored_joins_again_once_others_may_take_part(is_early: bool) -> None:
    """A peer sends one Join on a link, and another only after a Leave."""
    play = Play()
    play.links(HIGHER)
    if is_early:
        play.joins(HIGHER, CHUNKS, origin=True)
    play.opens(sources=(("10.9.9.9", 1),), only_sources=True)
    if not is_early:
        play.joins(HIGHER, CHUNKS, origin=True)
    sent = [type(send.message) for send in of_type(Send, play.opens()) if send.peer == HIGHER]
    assert sent == [Leave, Join]


# --- publications ---------------------------------------------------------------------------------


def test_a_publication_is_obtained_and_its_peers_dialled_before_the_manifest_is_here() -> None:
    play = Play(follows=("app:*",))
    actions = play.handed(peer(1, complete=True), publications=(PUBLISHED,))
    assert [a.publication for a in of_type(Obtain, actions)] == [PUBLISHED]
    assert dialled(actions + play.wait(1.0)) == ["10.0.0.1"]


def test_while_a_manifest_is_on_its_way_only_a_few_are_dialled() -> None:
    play = Play(follows=("app:*",))
    crowd = [peer(n, complete=True) for n in (1, 2, 3, 4, 6, 7, 8, 9)]
    actions = play.handed(*crowd, publications=(PUBLISHED,))
    hosts = dialled(actions)
    for host in hosts:
        name = PeerId(host.rsplit(".", 1)[1] * 32)
        actions += play.links(name, dialled=True)
        actions += play.do(DialDone(host, 7301, name))
    actions += play.wait(5.0)
    assert len(dialled(actions)) == EXPECTED_DIALS_MAX


def test_peers_of_an_artifact_that_is_not_expected_are_not_dialled() -> None:
    play = Play()
    assert dialled(play.handed(peer(9)) + play.wait(2.0)) == []


# --- joins ----------------------------------------------------------------------------------------


def test_an_early_join_is_kept_and_answered_when_the_artifact_opens() -> None:
    play = Play()
    play.links(LOWER)
    assert play.joins(LOWER, 3) == [Send(LOWER, Leave(KEY))], "not yet; and it is known at once"
    actions = play.opens()
    assert receivers(actions, Join) == [LOWER]
    assert play.neighbours == {LOWER}


def test_a_node_that_expects_an_artifact_sends_no_leave() -> None:
    play = Play()
    play.links(LOWER)
    play.do(Published(PUBLISHED))
    assert receivers(play.joins(LOWER, 3), Leave) == []


def test_a_peer_that_takes_no_part_is_not_dialled_again_soon() -> None:
    play = Play()
    play.handed(peer(9), publications=(PUBLISHED,))
    play.opens()
    play.links(HIGHER, dialled=True)
    play.do(DialDone("10.0.0.9", 7301, HIGHER))
    play.do(MessageReceived(HIGHER, Leave(KEY)))
    play.do(LinkLost(HIGHER, "gone"))
    assert dialled(play.wait(IGNORED_S - 1.0)) == []
    assert dialled(play.wait(2.0)) == ["10.0.0.9"]


def test_an_early_join_beyond_the_limit_is_requested_again() -> None:
    """An origin of many artifacts sends a restarted node a Join for each; the newest comes last."""
    play = Play()
    play.links(LOWER)
    play.do(Published(PUBLISHED))
    for number in range(EARLY_JOINS_MAX):
        play.do(MessageReceived(LOWER, Join(number, "blake3:x", b"\0", 1)))
    assert play.joins(LOWER, 3) == [Send(LOWER, Leave(KEY))]
    assert receivers(play.opens(), Join) == [LOWER]
    play.joins(LOWER, 3)
    assert play.neighbours == {LOWER}


def test_a_publication_is_fetched_from_a_peer_that_joined_before_it_was_known() -> None:
    play = Play()
    play.links(LOWER)
    play.joins(LOWER, 3)
    actions = play.do(Published(PUBLISHED))
    assert of_type(Obtain, actions) == [Obtain(PUBLISHED, b"", ("10.0.0.1", 7301))]


def test_an_early_join_that_was_taken_back_counts_no_more() -> None:
    play = Play()
    play.links(LOWER)
    play.joins(LOWER, 3)
    play.do(MessageReceived(LOWER, Leave(KEY)))
    play.opens()
    assert play.neighbours == set()


def test_a_join_is_answered_once_for_each_link() -> None:
    play = Play()
    play.opens()
    assert receivers(play.links(LOWER), Join) == [LOWER]
    assert receivers(play.joins(LOWER), Join) == []
    play.do(LinkLost(LOWER, "gone"))
    assert receivers(play.links(LOWER), Join) == [LOWER]


def test_a_peer_can_rejoin_over_the_same_link() -> None:
    """It has opened the artifact anew and knows nothing of us."""
    play = Play()
    play.opens()
    play.links(LOWER)
    play.joins(LOWER)
    play.do(MessageReceived(LOWER, Leave(KEY)))
    assert play.neighbours == set()
    assert receivers(play.joins(LOWER), Join) == [LOWER]
    assert play.neighbours == {LOWER}


def test_a_complete_node_joins_only_on_request() -> None:
    play = Play()
    play.opens(CHUNKS)
    assert receivers(play.links(LOWER), Join) == []
    assert receivers(play.joins(LOWER), Join) == [LOWER]


def test_sources_of_peers_are_looked_at_when_one_is_due_and_not_with_each_tick(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """A swarm that is busy wants twenty ticks a second; announces and dials go on all the same."""
    play = Play()
    play.opens()
    play.links(LOWER)
    play.joins(LOWER, have=CHUNKS // 2)  # too far ahead to wait for a plan
    passed_s: list[float] = []
    tick = Discovery.tick

    def counted(discovery: Discovery, now: float) -> list[Action]:
        passed_s.append(now)
        return tick(discovery, now)

    monkeypatch.setattr(Discovery, "tick", counted)
    ticks, until_s, announces = 0, play.now + 20.0, 0
    while play.now < until_s:
        due_s = play.node.deadline()
        assert due_s is not None
        play.now = max(play.now, due_s)
        announces += len(of_type(SendAnnounce, play.do(Tick())))
        ticks += 1
    assert ticks >= 300
    assert 20 <= len(passed_s) <= 100, "each second of a fetch, and when an announce is due"
    assert announces >= 1


@pytest.mark.parametrize(
    "join",
    [
        Join(KEY, "blake3:" + "1" * 16 + "2" * 48, b"\x00", CHUNKS),
        Join(KEY, FILE, b"\x00", CHUNKS + 1),
    ],
)
def test_another_artifact_under_the_same_key_is_not_taken_for_this_one(join: Join) -> None:
    play = Play()
    play.opens()
    play.links(LOWER)
    play.do(MessageReceived(LOWER, join))
    assert play.neighbours == set()


@pytest.mark.parametrize("have", [b"", b"\x07", b"\x02\xff", b"\x03garbage"])
def test_a_bitfield_that_does_not_fit_bans_its_sender(have: bytes) -> None:
    play = Play()
    play.opens()
    play.links(LOWER)
    actions = play.do(MessageReceived(LOWER, Join(KEY, FILE, have, CHUNKS)))
    assert [a.peer for a in of_type(Disconnect, actions)] == [LOWER]
    play.do(LinkLost(LOWER, "banned"))
    assert [a.peer for a in of_type(Disconnect, play.links(LOWER))] == [LOWER]


def test_a_join_without_a_link_is_ignored() -> None:
    play = Play()
    assert play.joins(LOWER) == []
    play.opens()
    assert play.joins(LOWER) == []
    assert play.neighbours == set()


def test_closing_an_artifact_informs_the_neighbours() -> None:
    play = Play()
    play.opens()
    play.links(LOWER)
    play.joins(LOWER)
    assert receivers(play.do(Closed(FILE)), Leave) == [LOWER]
    assert KEY not in play.node.participations
    assert play.do(Closed(FILE)) == []


def test_opening_again_starts_the_swarm_anew() -> None:
    play = Play()
    play.opens()
    play.links(LOWER)
    play.joins(LOWER)
    actions = play.opens(5)
    assert receivers(actions, Leave) == [LOWER] and receivers(actions, Join) == [LOWER]
    assert play.node.participations[KEY].swarm.have.count == 5


def test_a_plan_omits_unreachable_and_unfit_machines() -> None:
    play = Play()
    play.opens(CHUNKS, origin=True)
    play.links(LOWER, port=0)
    play.joins(LOWER)
    play.links(HIGHER)
    play.joins(HIGHER, fit=False)
    assert play.node.participations[KEY].swarm.snapshot()["plan_version"] == 0


# --- chunks, links, bans --------------------------------------------------------------------------


def test_a_chunk_of_a_swarm_this_node_is_not_in_is_discarded() -> None:
    play = Play()
    assert play.do(ChunkArriving(LOWER, 99, 3, 0)) == [Discard(LOWER, 99, 3)]
    assert play.do(ChunkStored(LOWER, 99, 3)) == []
    assert play.do(MessageReceived(LOWER, Have(99, [1]))) == []


def test_a_banned_peer_is_disconnected_and_not_dialled() -> None:
    play = Play()
    play.opens()
    play.handed(peer(9))
    play.links(HIGHER, dialled=True)
    play.do(DialDone("10.0.0.9", 7301, HIGHER))
    play.joins(HIGHER, CHUNKS)
    play.links(LOWER)
    play.joins(LOWER, CHUNKS)
    actions = send_bad_chunks(play, HIGHER)
    assert [a.peer for a in of_type(Disconnect, actions)] == [HIGHER]
    [banned] = of_type(Banned, actions)
    assert (banned.host, banned.ban, banned.for_s) == ("10.0.0.9", Ban.BAD_CHUNKS, 600.0)
    play.do(LinkLost(HIGHER, "banned"))
    for chunk in range(3, 33):
        assert dialled(play.wait(STARVED_AFTER_S - 2.0)) == [], "while chunks come"
        play.do(ChunkStored(LOWER, KEY, chunk))


def send_bad_chunks(play: Play, name: PeerId) -> list[Action]:
    actions: list[Action] = []
    for chunk in (1, 2):
        play.do(ChunkArriving(name, KEY, chunk, 2))
        actions += play.do(ChunkCorrupt(name, KEY, chunk))
    return actions


def fetching_from(*names: PeerId) -> Play:
    """A fetch with these neighbours, each of which has all chunks."""
    play = Play()
    play.opens()
    play.handed(*(peer(int(name[0], 16)) for name in names))
    for name in names:
        play.links(name, dialled=True)
        play.do(DialDone(f"10.0.0.{int(name[0], 16)}", 7301, name))
        play.joins(name, CHUNKS)
    return play


def test_the_last_source_is_banned_for_wrong_bytes_alone_and_tried_again_soon() -> None:
    play = fetching_from(HIGHER)
    [banned] = of_type(Banned, send_bad_chunks(play, HIGHER))
    assert banned.for_s == SHORT_S
    play.do(LinkLost(HIGHER, "banned"))
    assert dialled(play.wait(SHORT_S - 1.0)) == []
    assert dialled(play.wait(2.0)) == ["10.0.0.9"]


def test_the_last_source_may_send_what_is_here_already_as_often_as_it_likes() -> None:
    play = fetching_from(HIGHER)
    play.do(ChunkStored(HIGHER, KEY, 0))
    actions: list[Action] = []
    for _ in range(3 * DUPLICATES_MAX):
        actions += play.do(ChunkArriving(HIGHER, KEY, 0, 1))
    assert of_type(Banned, actions) == [] and of_type(Disconnect, actions) == []
    play.links(LOWER)
    play.joins(LOWER, CHUNKS)
    for _ in range(DUPLICATES_MAX + 1):
        actions += play.do(ChunkArriving(HIGHER, KEY, 0, 1))
    assert [a.ban for a in of_type(Banned, actions)] == [Ban.DUPLICATES], "others have what it has"


@pytest.mark.parametrize("fault", [PeerFault.TOO_SLOW, PeerFault.BREACH])
def test_the_last_source_whose_link_ended_by_its_fault_is_dialled_again_soon(
    fault: PeerFault,
) -> None:
    play = fetching_from(HIGHER)
    play.do(LinkLost(HIGHER, "peer sends chunks too slowly", fault))
    assert dialled(play.wait(SHORT_S + 1.0))[:1] == ["10.0.0.9"]


def test_bans_end_when_no_peer_sends_anything() -> None:
    play = fetching_from(LOWER, HIGHER)
    [banned] = of_type(Banned, play.do(LinkLost(HIGHER, "drips", PeerFault.TOO_SLOW)))
    assert banned.for_s == USUAL[Ban.STALLED]
    play.do(LinkLost(LOWER, "it died"))
    assert "10.0.0.9" in dialled(play.wait(2 * STARVED_AFTER_S))


def test_a_complete_node_bans_briefly() -> None:
    play = Play()
    play.opens(CHUNKS, origin=True)
    play.links(LOWER)
    play.joins(LOWER)
    assert of_type(Banned, play.do(LinkLost(LOWER, "does not read", PeerFault.TOO_SLOW))) == []
    assert of_type(Disconnect, play.links(LOWER)) == []
    play.joins(LOWER)
    actions: list[Action] = []
    for _ in range(DUPLICATES_MAX + 1):
        actions += play.do(ChunkArriving(LOWER, KEY, 0, 0))
    assert [(a.ban, a.for_s) for a in of_type(Banned, actions)] == [(Ban.DUPLICATES, SHORT_S)]


def test_links_are_bounded() -> None:
    play = Play()
    for number in range(LINKS_MAX):
        assert [type(action) for action in play.links(PeerId(f"{number:032x}"))] == [Send]
    assert [a.peer for a in of_type(Disconnect, play.links(HIGHER))] == [HIGHER]


def test_dialled_links_have_places_of_their_own() -> None:
    play = Play()
    for number in range(LINKS_MAX):
        play.links(PeerId(f"{number:032x}"))
    for number in range(DIALLED_MAX):
        actions = play.links(PeerId(f"{LINKS_MAX + number:032x}"), dialled=True)
        assert [type(action) for action in actions] == [Send]
    assert [a.peer for a in of_type(Disconnect, play.links(HIGHER, dialled=True))] == [HIGHER]


def test_a_lost_link_ends_the_neighbour_and_its_sends() -> None:
    play = Play()
    play.opens(CHUNKS, origin=True)
    play.links(LOWER)
    play.joins(LOWER, fit=False)
    assert of_type(SendChunk, play.do(MessageReceived(LOWER, Request(KEY, 0))))
    play.do(LinkLost(LOWER, "gone"))
    assert play.neighbours == set()
    assert play.node.slots.serving == 0


# --- announces ------------------------------------------------------------------------------------


def announces(actions: list[Action]) -> list[SendAnnounce]:
    return of_type(SendAnnounce, actions)


def test_joining_the_fleet_announces_at_once() -> None:
    node = Node(ME, random.Random(1), 100.0, port=7301, trackers=("tracker",))
    [sent] = node.join_fleet(100.0)
    assert isinstance(sent, SendAnnounce) and sent.tracker == "tracker"
    assert sent.announce.node == ME and sent.announce.port == 7301


def test_a_node_without_peers_announces_at_once() -> None:
    play = Play()
    play.handed()
    [sent] = announces(play.opens())
    assert sent.announce.wants == (FILE,)


@pytest.mark.parametrize(
    ("neighbours", "has_plan", "pushes", "others_have", "asks"),
    [
        (24, True, True, CHUNKS - 1, False),
        (PLANNED_NEIGHBOURS - 1, True, True, 0, False),
        (PLANNED_NEIGHBOURS - 1, False, False, 0, True),
        (24, False, True, CHUNKS - 1, True),
        (24, True, False, CHUNKS - 1, True),
        (24, True, False, 1, False),
    ],
)
def test_a_node_that_a_plan_feeds_asks_for_no_more_peers(
    neighbours, has_plan, pushes, others_have, asks
) -> None:
    play, sent = Play(), []
    play.handed()
    play.opens()
    play.handed()
    names = [PeerId(f"1{number:031x}") for number in range(neighbours)]
    for name in names:
        play.links(name)
        play.joins(name)
    if has_plan:
        play.do(MessageReceived(names[0], route_to()))
    play.do(MessageReceived(names[-1], Have(KEY, list(range(others_have)))))
    for index in range(22):
        if pushes:
            play.do(ChunkArriving(names[0], KEY, index, Role.STREAMED))
            play.do(ChunkStored(names[0], KEY, index, role=Role.STREAMED))
        sent += announces(play.wait(0.5))
    assert sent[-1].announce.wants == ((FILE,) if asks else ())


def test_what_happens_between_waits_for_the_interval() -> None:
    play = Play()
    play.handed()
    play.opens()
    play.handed(peer(9))
    play.links(HIGHER)
    actions = play.joins(HIGHER, CHUNKS)
    for chunk in range(10):
        play.do(ChunkArriving(HIGHER, KEY, chunk, 2))
        actions += play.do(ChunkStored(HIGHER, KEY, chunk))
    assert announces(actions) == []
    [sent] = announces(play.wait(11.0))
    assert sent.announce.holdings[0].have_chunks == 10, "the state of that moment"


def test_a_new_state_is_announced_once() -> None:
    play = Play()
    play.handed()
    play.opens()
    play.handed(peer(9))
    [sent] = announces(play.do(StateChanged(FILE, "paused", "no space")))
    assert sent.announce.holdings[0].state == "paused"
    play.handed()
    assert announces(play.do(StateChanged(FILE, "paused", "no space"))) == []


def test_the_check_of_downloads_keeps_the_reason_that_a_hook_runs() -> None:
    play = Play()
    play.opens()
    play.do(Opened(FILE, [1000] * CHUNKS, Bitfield.full(CHUNKS)))
    play.do(StateChanged(FILE, "fetching", HOOK_RUNS))
    play.wait(20.0)
    assert play.node.participations[KEY].reason == HOOK_RUNS


def test_paused_and_failed_artifacts_are_announced() -> None:
    play = Play()
    play.handed()
    paused = StateChanged(FILE, "paused", "no space", 3, CHUNKS)
    [sent] = announces(play.do(paused))
    [holding] = sent.announce.holdings
    assert (holding.state, holding.reason) == ("paused", "no space")
    assert (holding.have_chunks, holding.chunk_count) == (3, CHUNKS)
    play.handed()
    assert announces(play.do(paused)) == []
    [sent] = announces(play.opens())
    assert [h.state for h in sent.announce.holdings] == ["fetching"]
    play.handed()
    play.do(Closed(FILE))
    [sent] = announces(play.do(StateChanged(FILE, "failed", "refused", 0, CHUNKS)))
    assert [h.state for h in sent.announce.holdings] == ["failed"]
    play.handed()
    play.do(Closed(FILE))
    assert all(not s.announce.holdings for s in announces(play.wait(20.0)))
    assert announces(play.do(StateChanged(FILE, "failed", "of nothing known"))) == []


def test_leaving_is_announced() -> None:
    play = Play()
    play.handed()
    [sent] = announces(play.do(Leaving()))
    assert sent.announce.leaving


def test_a_tracker_that_fails_is_asked_again_and_its_peers_stay_known() -> None:
    play = Play()
    play.opens()
    play.handed(peer(9))
    play.do(StateChanged(FILE, "paused", "x"))
    play.do(AnnounceFailed("tracker", "refused"))
    assert announces(play.wait(5.0))
    assert play.node.book.known[KEY]


def test_without_trackers_nothing_is_announced() -> None:
    play = Play(trackers=())
    assert announces(play.opens() + play.wait(20.0)) == []


def linked_with_many(*, dialled: bool = False) -> tuple[Play, list[PeerId]]:
    play, names = Play(), [PeerId(f"1{number:031x}") for number in range(30)]
    for number, name in enumerate(names):
        play.links(name, dialled=dialled, port=8000 + number)
    return play, names


def test_a_node_that_a_push_reaches_joins_few_peers_until_no_plan_comes() -> None:
    play, names = linked_with_many()
    play.joins(names[0])
    first = receivers(play.opens(), Join)
    assert names[0] in first and FIRST_JOINS <= len(first) <= FIRST_JOINS + 1
    assert sorted(first + receivers(play.wait(BEGINS_S + STARVED_AFTER_S), Join)) == names


def test_a_node_that_no_peer_has_joined_joins_all() -> None:
    play, names = linked_with_many()
    assert receivers(play.opens(), Join) == names


@pytest.mark.parametrize("exception", [None, "accepted", "small fleet", "transfer"])
def test_a_node_of_a_large_fleet_keeps_few_idle_links(exception: str | None, monkeypatch) -> None:
    play, names = linked_with_many(dialled=exception != "accepted")
    mesh = [] if exception == "small fleet" else names[:3]
    monkeypatch.setattr(Discovery, "sample", mesh)
    monkeypatch.setattr(Discovery, "keeps_link", lambda _, peer: peer in mesh)
    if exception == "transfer":
        play.opens()
        play.joins(names[0])
    assert not of_type(Disconnect, play.wait(IDLE_AFTER_S - 1))
    play.handed()
    closed = {action.peer for action in of_type(Disconnect, play.wait(2 * IDLE_AFTER_S))}
    assert closed == set(() if exception else names[3:-SPARE_LINKS_MAX])


# --- deadlines ------------------------------------------------------------------------------------


def test_an_idle_node_sleeps_until_its_next_announce() -> None:
    play = Play()
    play.handed()
    due_s = play.node.deadline()
    assert due_s is not None and 8.0 < due_s - play.now <= 10.0


def test_the_deadline_is_never_later_than_what_any_part_wants() -> None:
    """The deadline is cached between events. No sequence of events may leave it outdated."""
    rng = random.Random(4)
    play = Play()
    peers = [peer(n) for n in (1, 2, 3, 7, 8, 9)]
    moves = [
        lambda other: play.links(other.id),
        lambda other: play.joins(other.id, rng.randrange(CHUNKS + 1)),
        lambda other: play.do(LinkLost(other.id, "gone")),
        lambda other: play.do(DialFailed(other.host, other.port, "refused")),
        lambda other: play.do(DialDone(other.host, other.port, other.id)),
        lambda other: play.handed(other),
        lambda other: play.opens(rng.randrange(CHUNKS + 1), origin=rng.random() < 0.2),
        lambda other: play.do(Closed(FILE)),
        lambda other: play.do(MessageReceived(other.id, Leave(KEY))),
        lambda other: play.wait(rng.random()),
    ]
    for _ in range(1500):
        rng.choice(moves)(rng.choice(peers))
        remembered_s = play.node.deadline()
        play.do(Closed(artifact_id_of(b"unknown")))  # changes nothing, but makes it look again
        wanted_s = play.node.deadline()
        assert remembered_s is not None and wanted_s is not None and remembered_s <= wanted_s


def test_the_snapshot_shows_swarms_and_links() -> None:
    play = Play()
    play.opens(3)
    play.links(LOWER)
    seen = play.node.snapshot(play.now)
    assert seen["links"] == 1
    assert seen["swarms"][FILE]["have_chunks"] == 3
    assert seen["swarms"][FILE]["state"] == "fetching"


def test_an_unknown_event_is_a_bug() -> None:
    with pytest.raises(AssertionError, match="Event"):
        Play().do(Event())


def test_swarms_leave_what_can_wait_to_the_decision_after_the_last_event() -> None:
    play = Play()
    play.opens(CHUNKS)
    play.links(LOWER)
    play.links(HIGHER)
    lacks_all = Bitfield(CHUNKS, 0).to_wire()
    handled = [
        action
        for name in (LOWER, HIGHER)
        for action in play.node.handle(
            MessageReceived(name, Join(KEY, FILE, lacks_all, CHUNKS)), play.now
        )
    ]
    assert {type(a.message) for a in handled if type(a) is Send} == {Join}
    decided = play.node.decide(play.now)
    assert {(a.peer, type(a.message)) for a in decided if type(a) is Send} == {
        (LOWER, Offer),
        (HIGHER, Offer),
    }
    assert play.node.decide(play.now) == []


def test_whether_a_chunk_is_wanted_cannot_wait() -> None:
    play = Play()
    play.opens(1)
    play.links(LOWER)
    play.joins(LOWER, CHUNKS)
    event = ChunkArriving(LOWER, KEY, 0, 0)
    assert Discard(LOWER, KEY, 0) in play.node.handle(event, play.now)


@pytest.mark.slow
def test_the_work_of_opening_artifacts_grows_with_their_number(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    calls = 0

    def counted(function: Any) -> Any:
        def call(*args: Any) -> Any:
            nonlocal calls
            calls += 1
            return function(*args)

        return call

    for name in ("holding", "wants_peers"):
        monkeypatch.setattr(Participation, name, counted(getattr(Participation, name)))
    monkeypatch.setattr(PeerSources, "_held", counted(PeerSources._held))
    monkeypatch.setattr(Swarm, "decide", counted(Swarm.decide))

    def work_of(count: int) -> int:
        nonlocal calls
        calls = 0
        play = Play(seeds=(), reached_at="10.0.0.5")
        ids = [artifact_id_of(str(number).encode()) for number in range(count)]
        for artifact in ids:
            play.do(Opened(artifact, [1000], Bitfield.full(1), origin=True))
            play.now += 0.001
        announces = [action for action in play.wait(20.0) if isinstance(action, SendAnnounce)]
        assert {holding.artifact for holding in announces[-1].announce.holdings} == set(ids)
        return calls

    assert work_of(800) < 2.5 * work_of(400)
