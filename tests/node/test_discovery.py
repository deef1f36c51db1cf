"""Messages of gossip and the hash table, and the actions of a node that follow."""

from __future__ import annotations

import random
from typing import Any

import msgspec
import pytest

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId, artifact_id_of
from strew.discovery.announce.announcer import AnnounceAnswered, AnnounceFailed, SendAnnounce
from strew.discovery.announce.protocol import Handout, Peer, spread_of
from strew.discovery.dht.contact import key_of
from strew.discovery.dht.krpc import Answer, GetPeers, Krpc
from strew.discovery.gossip.exchange import Exchange
from strew.discovery.gossip.holdings import OWN_MAX
from strew.discovery.gossip.protocol import Held, Holder, Member, Named, Tidings
from strew.node import (
    Node,
    Obtain,
    Published,
    PublishedHere,
    Remembered,
    TrustChanged,
    Withdrawn,
)
from strew.node.dialling import MESH_AFTER_S, MESH_DIALS_MAX, MESH_MEMBERS_MAX, MESH_OTHER_DIALS_S
from strew.node.discovery import ASKS_WITHIN_S, FEW_NEIGHBOURS
from strew.node.mesh import SAMPLED, SUCCESSORS
from strew.node.participation import PLAN_WITHIN_S, PLANNED_NEIGHBOURS
from strew.node.peers import INDIRECT_FAILURES_MAX
from strew.node.pending import PEERS_WITHIN_S
from strew.node.sources import FIND_EVERY_S, RECENT_MAX, SAMPLE, PeerSources
from strew.protocol.messages import (
    Action,
    DatagramReceived,
    Dial,
    DialDone,
    DialFailed,
    Event,
    Join,
    Leaving,
    LinkLost,
    LinkUp,
    MessageReceived,
    Opened,
    PeerId,
    SendDatagram,
    StateChanged,
    Tick,
    swarm_key_of,
)
from strew.protocol.publication import TAKEN_BACK_S, Publication
from tests.node.play import of_type

FILE = ArtifactId("blake3:" + "1" * 64)
KEY = swarm_key_of(FILE)
ME = PeerId("5" * 32)
CHUNKS = 40
SEED = ("10.0.9.9", 7301)

PUBLISHED = Publication(
    reference="app:v1",
    artifact=FILE,
    version=1,
    size_bytes=1000 * CHUNKS,
    chunk_count=CHUNKS,
    published_s=0.0,
    name="app",
)


def member(number: int, follows: tuple[str, ...] = ("app:*",), **fields: Any) -> Member:
    host = f"10.0.{number >> 8}.{number & 255}"
    return Member(PeerId(f"{number:032x}"), host, 7301, "", follows, 1, **fields)


class Play:
    """A node among members, and a clock that the test moves. Methods return its actions."""

    def __init__(self, follows: tuple[str, ...] = ("app:*",), **settings: Any) -> None:
        self.now = 100.0
        settings = {"seeds": (SEED,), "reached_at": "10.0.5.5", "incarnation": 1} | settings
        self.node = Node(ME, random.Random(1), self.now, port=7301, follows=follows, **settings)
        self.first = self.node.join_fleet(self.now)

    def do(self, event: Event) -> list[Action]:
        return [*self.node.handle(event, self.now), *self.node.decide(self.now)]

    def receive(self, sender: Member, *rumours: Any) -> list[Action]:
        return self.do(DatagramReceived(sender.host, sender.port, Tidings(sender, rumours)))

    def names(
        self, sender: Member, *holders: Member, publication: Publication = PUBLISHED
    ) -> list[Action]:
        named_holders = tuple(Holder(holder.id, holder.host, holder.port) for holder in holders)
        return self.receive(sender, Named(publication, named_holders))

    def opens(self, have: int = 0, **fields: Any) -> list[Action]:
        field = Bitfield(CHUNKS, (1 << have) - 1)
        return self.do(Opened(FILE, [1000] * CHUNKS, field, **fields))

    def wait(self, seconds: float) -> list[Action]:
        until_s, actions = self.now + seconds, []
        while (due_s := self.node.deadline()) is not None and due_s <= until_s:
            self.now = max(self.now, due_s)
            actions += self.do(Tick())
        self.now = until_s
        return actions


def provider_queries(actions: list[Action]) -> list[SendDatagram]:
    """Queries to the hash table for the providers of the file."""
    sent = of_type(SendDatagram, actions)
    return [s for s in sent if isinstance(s.message, GetPeers) and s.message.key == key_of(FILE)]


def named(actions: list[Action]) -> list[Named]:
    sent = [s.message for s in of_type(SendDatagram, actions) if isinstance(s.message, Tidings)]
    return [rumour for message in sent for rumour in message.rumours if type(rumour) is Named]


# --- publications ---------------------------------------------------------------------------------


def test_a_publication_from_gossip_is_fetched_from_its_holder() -> None:
    play = Play()
    actions = play.names(member(1), member(7))
    assert of_type(Obtain, actions) == [Obtain(PUBLISHED, b"", ("10.0.0.7", 7301))]


def test_a_fetch_without_a_swarm_is_reported_beside_many_swarms() -> None:
    play = Play()
    for number in range(OWN_MAX):
        artifact = artifact_id_of(bytes([number]))
        play.do(Opened(artifact, [1000], Bitfield.full(1)))
    play.do(StateChanged(FILE, "failed", "no room", 0, CHUNKS))
    assert play.node.gossip is not None
    assert not play.node.gossip.holdings(KEY), "with many artifacts, changes are reported together"
    play.wait(0.01)
    assert [held.state for held in play.node.gossip.holdings(KEY)] == ["failed"]


def test_what_is_not_followed_is_passed_on_and_not_fetched() -> None:
    play = Play(follows=("other:*",))
    play.receive(member(2))
    actions = play.names(member(1), member(7))
    assert of_type(Obtain, actions + play.wait(5.0)) == []
    assert {rumour.publication for rumour in named(actions)} == {PUBLISHED}


def test_in_a_large_fleet_a_node_asks_a_holder_after_a_random_wait() -> None:
    play = Play()
    crowd = [member(number) for number in range(1, 400)]
    for other in crowd:
        play.receive(other)
    assert of_type(Obtain, play.names(crowd[0], crowd[6])) == []
    assert not of_type(Obtain, play.wait(PLAN_WITHIN_S - 0.1)), "a peer may bring it"
    assert of_type(Obtain, play.wait(0.1 + spread_of(400)))


def test_a_tracker_s_publication_goes_on_to_members() -> None:
    play = Play(trackers=("tracker",))
    play.receive(member(2))
    assert not named(play.do(Published(PUBLISHED))), "the tracker tells the others too"
    assert PUBLISHED in piggybacked(play.wait(1.0))
    handed = Play(trackers=("tracker",))
    handed.receive(member(2))
    out = Handout(lease_s=30.0, interval_s=10.0, seen=1, peers={}, publications=(PUBLISHED,))
    handed.do(AnnounceAnswered("tracker", out))
    assert PUBLISHED in piggybacked(handed.wait(1.0))


def piggybacked(actions: list[Action]) -> list[Publication]:
    messages = [action.message for action in of_type(SendDatagram, actions)]
    rumours = [rumour for message in messages for rumour in getattr(message, "rumours", ())]
    return [rumour.publication for rumour in rumours if isinstance(rumour, Named)]


@pytest.mark.parametrize(("follows", "asks_early"), [("app:*", False), ("other:*", True)])
def test_a_linked_node_among_many_followers_waits_longer_for_a_peer(follows, asks_early) -> None:
    play, members = Play(), [member(number, (follows,)) for number in range(1, 113)]
    play.receive(members[0], *members)
    link(play, *members[:8])
    assert not dialled(play.names(members[0], members[-1]))
    assert bool(of_type(Obtain, play.wait(PLAN_WITHIN_S + spread_of(112) + 0.1))) == asks_early
    assert bool(of_type(Obtain, play.wait(ASKS_WITHIN_S))) != asks_early


def test_a_publication_that_no_handout_follows_is_asked_for_without() -> None:
    """The node announces to another tracker than the one that published."""
    play = Play(trackers=("tracker",))
    assert not of_type(Obtain, play.do(Published(PUBLISHED, 1.0)))
    assert not of_type(Obtain, play.wait(PEERS_WITHIN_S))
    assert of_type(Obtain, play.wait(1.0)) == [Obtain(PUBLISHED, b"", None)]


def test_a_publisher_informs_members_and_connects_to_followers() -> None:
    play = Play(follows=())
    followers = [member(number) for number in range(1, 4)]
    for other in (*followers, member(9, ("other:*",))):
        play.receive(other)
    play.opens(CHUNKS, origin=True)
    actions = play.do(PublishedHere(PUBLISHED))
    [rumour] = set(named(actions))
    assert rumour.holders == (Holder(ME, "10.0.5.5", 7301),)
    assert {dial.host for dial in of_type(Dial, actions)} == {other.host for other in followers}


def test_a_follower_that_comes_later_is_met_by_the_origin() -> None:
    play = Play(follows=())
    play.opens(CHUNKS, origin=True)
    play.do(PublishedHere(PUBLISHED))
    assert of_type(Dial, play.receive(member(3, ("other:*",)))) == []
    assert [dial.host for dial in of_type(Dial, play.receive(member(4)))] == ["10.0.0.4"]


# --- peers ----------------------------------------------------------------------------------------


def test_members_that_follow_or_hold_are_dialled_and_others_are_not() -> None:
    play = Play()
    for other in (member(1), member(2, ("other:*",)), member(3, ("other:*",))):
        play.receive(other)
    play.receive(member(3, ("other:*",)), Held(member(3).id, KEY, 5, CHUNKS, b"", 1))
    play.names(member(1), member(1))
    actions = play.opens() + play.wait(1.5)
    assert {"10.0.0.1", "10.0.0.3"} <= {dial.host for dial in of_type(Dial, actions)}
    assert "10.0.0.2" not in {dial.host for dial in of_type(Dial, actions)}


CROWD = [member(number) for number in range(1, 4 * SAMPLE)]


def sources_among_followers() -> PeerSources:
    """The sources of a node that knows the publication, and `CROWD`."""
    me, rng = member(999), random.Random(1)
    sources = PeerSources(me, rng, 0.0, host="", trackers=(), limited=True, seeds=(), known=CROWD)
    sources.spread(PUBLISHED, 0.0)
    return sources


def test_an_ordinary_node_gets_a_sample_and_an_origin_all_members() -> None:
    sources = sources_among_followers()
    assert len(sources.peers(FILE)) == SAMPLE
    assert len(sources.peers(FILE, all_members=True)) == len(CROWD)


def test_complete_members_are_always_in_the_sample() -> None:
    sources, seed = sources_among_followers(), CROWD[5]
    held = Held(seed.id, KEY, CHUNKS, CHUNKS, b"", 1, "seeding")
    sources.handle(DatagramReceived(seed.host, seed.port, Tidings(seed, (held,))), 0.0)
    for _ in range(20):
        assert [peer.id for peer in sources.peers(FILE) if peer.complete] == [seed.id]


def test_a_member_s_address_that_fails_twice_is_forgotten_if_there_is_another() -> None:
    play = Play()
    play.receive(member(1))
    play.receive(member(2))
    play.names(member(1), member(1))
    play.opens()
    for _ in range(INDIRECT_FAILURES_MAX):
        actions = play.wait(4.0)
        play.do(DialFailed("10.0.0.1", 7301, "nobody there"))
    assert of_type(Dial, actions)
    assert ("10.0.0.1", 7301) not in play.node.book.known[KEY]
    play.do(DialFailed("10.0.0.2", 7301, "nobody there"))
    play.do(DialFailed("10.0.0.2", 7301, "nobody there"))
    assert {dial.host for dial in of_type(Dial, play.wait(10.0))} == {"10.0.0.2"}, "the last one"


# --- the mesh of a small fleet --------------------------------------------------------------------


def higher(number: int) -> Member:
    """A member that this node dials, because its id is higher."""
    return Member(PeerId(f"f{number:031x}"), f"10.1.0.{number}", 7301, "", (), 1)


def dialled(actions: list[Action]) -> set[str]:
    return {dial.host for dial in of_type(Dial, actions)}


def link(play: Play, *members: Member) -> None:
    """Dials end in links."""
    for other in members:
        play.do(DialDone(other.host, other.port, other.id))
        play.do(LinkUp(other.id, other.host, other.port, "", True))


def test_members_of_a_small_fleet_are_linked_before_anything_is_published() -> None:
    play = Play()
    early = play.receive(higher(1)) + play.receive(member(1)) + play.wait(MESH_AFTER_S - 0.1)
    assert dialled(early) == set(), "a publication now would have links dialled from both ends"
    assert dialled(play.wait(0.2)) == {"10.1.0.1"}
    assert dialled(play.wait(MESH_OTHER_DIALS_S - MESH_AFTER_S)) == {"10.0.0.1"}, "it had its turn"
    link(play, higher(1), member(1))
    assert dialled(play.wait(10.0)) == set()


def test_a_link_of_the_mesh_that_ended_is_made_again() -> None:
    play = Play()
    play.receive(higher(1))
    assert dialled(play.wait(MESH_AFTER_S + 0.1)) == {"10.1.0.1"}
    link(play, higher(1))
    play.do(LinkLost(higher(1).id, "gone"))
    assert dialled(play.wait(5.0)) == {"10.1.0.1"}


def test_the_mesh_dials_a_few_members_at_a_time() -> None:
    play, members = Play(), list(map(higher, range(20)))
    for other in members:
        play.receive(other)
    met = dialled(play.wait(MESH_AFTER_S + 1.5))
    assert len(met) == MESH_DIALS_MAX
    first = next(other for other in members if other.host in met)
    play.do(LinkUp(first.id, first.host, first.port, "", True))
    assert len(dialled(play.do(DialDone(first.host, first.port, first.id))) - met) == 1


def test_the_node_of_a_ticket_makes_no_mesh() -> None:
    play = Play(keeps_mesh=False)
    assert dialled(play.receive(higher(1)) + play.wait(2 * MESH_OTHER_DIALS_S)) == set()


@pytest.mark.parametrize("keeps_mesh", [True, False])
def test_a_node_dials_few_peers_until_it_is_clear_that_no_plan_comes(keeps_mesh: bool) -> None:
    play = Play(keeps_mesh=keeps_mesh)
    for other in map(member, range(1, 21)):
        play.receive(other)
    first = dialled(play.names(member(1)) + play.opens() + play.wait(PLAN_WITHIN_S - 0.1))
    assert len(first) == PLANNED_NEIGHBOURS
    assert len(first | dialled(play.wait(1.5))) == 20


def test_a_mesh_has_no_more_links_than_a_swarm_has_neighbours() -> None:
    play = Play(neighbours=3)
    for other in map(higher, range(5)):
        play.receive(other)
    met = dialled(play.wait(MESH_AFTER_S + 0.1))
    assert len(met) == 3
    link(play, *(other for other in map(higher, range(5)) if other.host in met))
    assert dialled(play.wait(10.0)) == set()


def test_in_a_large_fleet_a_node_links_only_to_the_next_few_addresses_and_a_sample() -> None:
    play = Play()
    for other in map(higher, range(MESH_MEMBERS_MAX + 1)):
        play.receive(other)
    hosts = dialled(play.wait(10.0))
    assert hosts > {"10.1.0.0", "10.1.0.1", "10.1.0.10"} and len(hosts) <= SUCCESSORS + SAMPLED


# --- the hash table -------------------------------------------------------------------------------


def krpc(actions: list[Action]) -> list[SendDatagram]:
    return [sent for sent in of_type(SendDatagram, actions) if isinstance(sent.message, Krpc)]


def in_hash_table() -> Play:
    """A node whose seed has answered its first query."""
    play = Play()
    [join, *_] = krpc(play.first + play.wait(0.1))
    assert (join.host, join.port) == SEED
    play.do(DatagramReceived(*SEED, Answer(join.message.transaction, 77, ())))
    return play


def test_while_no_peer_is_known_the_hash_table_is_asked_and_its_providers_are_dialled() -> None:
    play = in_hash_table()
    [query, *_] = provider_queries(play.opens())
    answer = Answer(query.message.transaction, 77, (), peers=(("10.0.7.7", 7301),))
    actions = play.do(DatagramReceived(*SEED, answer))
    assert [dial.host for dial in of_type(Dial, actions)] == ["10.0.7.7"]


def test_while_peers_are_known_the_hash_table_is_left_alone() -> None:
    play = Play()
    for number in range(1, FEW_NEIGHBOURS + 3):
        play.receive(member(number))
    play.names(member(1), member(1))
    assert provider_queries(play.opens()) == []


def test_the_hash_table_is_searched_again_every_few_seconds() -> None:
    play = in_hash_table()
    play.opens()
    counted = len(provider_queries(play.wait(4 * FIND_EVERY_S)))
    assert 2 <= counted <= 10, "the seed answers no more, so each search asks it once or twice"


def test_a_complete_artifact_is_provided() -> None:
    play = in_hash_table()
    assert provider_queries(play.opens(CHUNKS) + play.wait(2.0)), "to announce it to the nearest"


def test_old_versions_are_reported_as_they_were_and_provided_only_without_a_tracker() -> None:
    play = Play(trackers=("tracker",))
    play.do(
        AnnounceAnswered(
            "tracker", Handout(lease_s=30.0, interval_s=10.0, seen=1, peers={}, publications=())
        )
    )
    for number in range(40):
        artifact = artifact_id_of(b"%d" % number)
        play.do(Opened(artifact, [1000], Bitfield(1, 1), origin=False))
    play.wait(5.0)
    assert sum(not part.settled for part in play.node.participations.values()) == RECENT_MAX
    assert len(play.node.snapshot(play.now)["dht"]["provided"]) == RECENT_MAX
    play.do(AnnounceFailed("tracker", "it is down"))
    play.wait(120.0)
    assert len(play.node.snapshot(play.now)["dht"]["provided"]) == 40


def test_keys_in_the_snapshot_are_text() -> None:
    play = in_hash_table()
    play.opens(CHUNKS)
    play.wait(5.0)
    shown = play.node.snapshot(play.now)["dht"]
    assert [key for key, _ in shown["provided"]] == ["1" * 40]
    assert {len(record["target"]) for record in shown["records"]} == {40}


def test_the_node_s_own_address_is_no_provider() -> None:
    play = in_hash_table()
    [query, *_] = provider_queries(play.opens())
    answer = Answer(query.message.transaction, 77, (), peers=(("10.0.5.5", 7301),))
    assert of_type(Dial, play.do(DatagramReceived(*SEED, answer))) == []


# --- taking part ----------------------------------------------------------------------------------


def test_a_member_compares_all_it_knows_with_its_seed_at_once() -> None:
    play = Play()
    exchanges = of_type(Exchange, play.first + play.wait(0.5))
    assert (exchanges[0].host, exchanges[0].port) == SEED


def test_a_process_for_one_transfer_is_no_member_and_asks_the_hash_table_alone() -> None:
    play = Play(is_member=False)
    actions = play.first + play.wait(2.0)
    assert play.node.gossip is None
    assert of_type(Exchange, actions) == []
    assert krpc(actions) and len(krpc(actions)) == len(of_type(SendDatagram, actions))
    assert all(sent.message.read_only for sent in krpc(actions))


def test_without_seeds_no_datagram_is_ever_sent() -> None:
    play = Play(seeds=None)
    assert of_type(SendDatagram, play.first + play.opens() + play.wait(60.0)) == []


def test_a_leaving_node_announces_it() -> None:
    play = Play()
    play.receive(member(1))
    [message] = {s.message for s in of_type(SendDatagram, play.do(Leaving()))}
    assert message.sender.state == 3


def test_members_are_searched_only_for_needed_artifacts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def looked(*_: object, **__: object) -> tuple[Peer, ...]:
        raise AssertionError("it looked for peers")

    stranger, seed = Play(follows=("other:*",)), Play()
    seed.opens(CHUNKS)
    monkeypatch.setattr(PeerSources, "peers", looked)
    for play in (stranger, seed):
        play.receive(member(1))
        play.names(member(1), member(1))
    reader = Play()
    with pytest.raises(AssertionError, match="it looked"):
        reader.names(member(1), member(1))


@pytest.mark.parametrize("way", ["gossip", "here"])
def test_a_followed_name_of_a_present_artifact_is_reported(way: str) -> None:
    """It may lie elsewhere than that name has it."""
    play = Play()
    play.opens(CHUNKS)
    actions = play.do(PublishedHere(PUBLISHED)) if way == "here" else play.names(member(1))
    assert [action.publication for action in of_type(Obtain, actions)] == [PUBLISHED]


@pytest.mark.parametrize("way", ["handout", "stream", "gossip", "memory", "here"])
def test_a_withdrawn_name_is_reported_and_not_fetched(way: str) -> None:
    taken = msgspec.structs.replace(PUBLISHED, version=2, expires_s=TAKEN_BACK_S, name="")
    play = Play(trackers=("tracker",))
    handout = Handout(lease_s=30.0, interval_s=10.0, seen=2, publications=(taken,))
    actions = {
        "handout": lambda: play.do(AnnounceAnswered("tracker", handout)),
        "stream": lambda: play.do(Published(taken)),
        "gossip": lambda: play.names(member(1), member(1), publication=taken),
        "memory": lambda: play.do(Remembered(taken, ())),
        "here": lambda: play.do(PublishedHere(taken)),
    }[way]() + play.wait(20.0)
    assert [action.publication for action in of_type(Withdrawn, actions)] == [taken]
    assert not of_type(Obtain, actions)
    assert play.node.gossip is not None
    assert [named.publication for named in play.node.gossip.names()] == [taken]


# --- trust ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("way", ["handout", "stream", "gossip", "memory", "here"])
def test_an_untrusted_publication_is_ignored_from_any_source(
    way: str,
) -> None:
    trusted: list[Publication] = []
    play = Play(trackers=("tracker",), admits=lambda publication: publication in trusted)
    holder = member(1)
    held = Holder(holder.id, holder.host, holder.port)

    def deliver() -> list[Action]:
        match way:
            case "handout":
                peers = {FILE: (Peer(holder.id, holder.host, holder.port),)}
                handout = Handout(
                    lease_s=30.0, interval_s=10.0, seen=1, publications=(PUBLISHED,), peers=peers
                )
                return play.do(AnnounceAnswered("tracker", handout))
            case "stream":
                return play.do(Published(PUBLISHED))
            case "gossip":
                return play.names(holder, holder)
            case "memory":
                return play.do(Remembered(PUBLISHED, (held,)))
            case _:
                return play.do(PublishedHere(PUBLISHED))

    actions = deliver() + play.wait(1.0)
    assert not of_type(Obtain, actions) and not of_type(Dial, actions) and not named(actions)
    assert play.node.gossip is not None and play.node.gossip.names() == []
    trusted.append(PUBLISHED)
    deliver()
    assert [rumour.publication for rumour in play.node.gossip.names()] == [PUBLISHED]


def test_what_waits_to_be_fetched_is_forgotten_when_its_key_is_trusted_no_more() -> None:
    trusted = [PUBLISHED]
    play = Play(trackers=("tracker",), admits=lambda publication: publication in trusted)
    answer = Handout(lease_s=90.0, interval_s=30.0, seen=5)
    play.do(AnnounceAnswered("tracker", answer))
    play.do(Published(PUBLISHED, 60.0))  # waits for a peer that has it, or for the next announce
    trusted.clear()
    actions = play.do(TrustChanged())
    assert of_type(SendAnnounce, actions)[0].announce.seen == 0
    other = member(1)
    play.do(LinkUp(other.id, other.host, other.port, "", dialled=False))
    join = Join(KEY, FILE, Bitfield.full(CHUNKS).to_wire(), CHUNKS)
    actions = play.do(MessageReceived(other.id, join)) + play.wait(30.0)
    assert not of_type(Obtain, actions)
