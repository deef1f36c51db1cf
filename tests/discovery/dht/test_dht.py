"""Events of a hash table node, and the exact actions that follow."""

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.discovery.dht.contact import Address, Contact, Key, NodeId
from strew.discovery.dht.dht import (
    BACKGROUND_EVERY_S,
    ENOUGH_CONTACTS,
    FINDS_PARALLEL_MAX,
    FINDS_WAITING_MAX,
    NAMED_MAX,
    NEWCOMERS_PENDING_MAX,
    REJOIN,
    SELF_LOOKUP_S,
    SETTLE_S,
    UPKEEP_S,
    Dht,
)
from strew.discovery.dht.krpc import (
    AnnouncePeer,
    Answer,
    Failure,
    FindNode,
    GetPeers,
    Krpc,
    Ping,
    Query,
    UnknownQuery,
    encode,
)
from strew.discovery.dht.messages import (
    ContactNamed,
    DhtEvent,
    Find,
    Provide,
    ProvidersFound,
    Withdraw,
)
from strew.discovery.dht.providers import REPUBLISH_S
from strew.discovery.dht.queries import TIMEOUT_S
from strew.discovery.dht.routing import QUESTIONABLE_S
from strew.protocol.messages import Action, DatagramReceived, SendDatagram, Tick

ME = NodeId(1 << 159)
PORT = 7301
KEY = Key(0)
SEED: Address = ("10.0.0.1", 7301)
A = Contact(NodeId(1), *SEED)
B = Contact(NodeId(2), "10.0.0.2", 7301)
C = Contact(NodeId(4), "10.0.0.3", 7301)
PEER: Address = ("10.0.9.9", 7301)


class Play:
    """A node, its clock, and its queries without an answer."""

    def __init__(self, *seeds: Address, read_only: bool = False) -> None:
        self.now = 100.0
        rng = random.Random(3)
        self.dht = Dht(ME, rng, self.now, PORT, seeds, read_only=read_only)
        self.open: dict[Address, list[Query]] = {}
        self.found: list[ProvidersFound] = []

    def do(self, event: DhtEvent) -> list[Action]:
        actions = self.dht.handle(event, self.now)
        for action in actions:
            match action:
                case SendDatagram(host=host, port=port, message=Query() as query):
                    self.open.setdefault((host, port), []).append(query)
                case ProvidersFound():
                    self.found.append(action)
        return actions

    def receive(self, address: Address, message: Krpc) -> list[Krpc]:
        """Receive a message; returns what is sent back to the same address."""
        actions = self.do(DatagramReceived(*address, message))
        return [
            action.message
            for action in actions
            if isinstance(action, SendDatagram)
            and (action.host, action.port) == address
            and isinstance(action.message, Krpc)
        ]

    def answer(self, contact: Contact, *nodes: Contact, **fields: object) -> None:
        """Answer the oldest open query to a contact."""
        query = self.open[contact.address].pop(0)
        answer = Answer(query.transaction, contact.id, nodes, **fields)  # type: ignore[arg-type]
        self.do(DatagramReceived(*contact.address, answer))

    def wait(self, seconds: float) -> None:
        """Let time pass, with a Tick at each deadline."""
        end_s = self.now + seconds
        while (deadline_s := self.dht.deadline()) <= end_s:
            assert deadline_s >= self.now - 1e-9
            self.now = max(self.now, deadline_s)
            self.do(Tick())
        self.now = end_s

    def live(self, seconds: float, *contacts: Contact) -> list[type[Query]]:
        """Let time pass while these contacts answer all queries; returns the types of these."""
        kinds = []
        end_s = self.now + seconds
        while self.now < end_s:
            self.wait(0.5)
            for contact in contacts:
                while self.open.get(contact.address):
                    kinds.append(type(self.open[contact.address][0]))
                    self.answer(contact, token=b"token")
        return kinds

    def open_queries(self, contact: Contact) -> list[type[Query]]:
        return [type(query) for query in self.open.get(contact.address, [])]


def joined(*contacts: Contact) -> Play:
    """An idle node that knows these contacts."""
    play = Play(contacts[0].address)
    play.do(Tick())
    play.answer(contacts[0], *contacts[1:])
    play.live(90.0, *contacts)
    snapshot = play.dht.snapshot()
    assert snapshot.joined and snapshot.size == len(contacts)
    assert snapshot.queries == snapshot.searches == 0
    return play


def test_a_node_without_seeds_sends_nothing() -> None:
    play = Play()
    play.wait(100.0)
    assert play.open == {}
    assert not play.dht.snapshot().joined


def test_a_node_joins_by_looking_itself_up_from_the_seeds() -> None:
    play = Play(SEED)
    assert play.dht.deadline() == play.now
    (action,) = play.do(Tick())
    assert isinstance(action, SendDatagram) and (action.host, action.port) == SEED
    assert isinstance(action.message, FindNode)
    assert (action.message.target, action.message.sender) == (ME, ME)
    play.answer(A, B, C)
    assert play.open_queries(B) == play.open_queries(C) == [FindNode]
    play.answer(B)
    assert not play.dht.snapshot().joined
    play.answer(C)
    assert play.dht.snapshot().joined and play.dht.snapshot().size == 3


def test_joining_is_retried_with_backoff() -> None:
    play = Play(SEED)
    play.wait(600.0)
    tries = len(play.open[SEED])
    assert 600.0 / (REJOIN.max_s + TIMEOUT_S) < tries < 50
    play.open[SEED] = play.open[SEED][-1:]
    play.wait(REJOIN.max_s + TIMEOUT_S)
    assert len(play.open[SEED]) >= 2


def test_the_own_address_among_the_seeds_is_dropped() -> None:
    play = Play(SEED)
    play.do(Tick())
    (query,) = play.open.pop(SEED)
    play.receive(SEED, Answer(query.transaction, ME, ()))
    play.wait(100.0)
    assert play.open == {}
    assert play.dht.snapshot().size == 0


def test_a_node_joins_from_an_address_of_another_source() -> None:
    play = Play()
    play.do(Tick())
    play.do(ContactNamed(*SEED))
    assert play.open_queries(A) == [Ping]
    play.answer(A)
    assert play.open_queries(A) == [FindNode], "it looks itself up, now that it knows somebody"
    play.answer(A)
    assert play.dht.snapshot().joined


def test_an_invalid_address_is_not_asked() -> None:
    play = Play(("224.0.0.1", 7301), ("node", 7301))
    play.do(ContactNamed("0.0.0.0", 7301))
    play.do(ContactNamed("::1", 7301))
    play.do(DatagramReceived("10.0.0.1", 0, Ping(b"aa", sender=NodeId(9))))
    play.wait(100.0)
    assert play.open == {}


def test_the_sender_of_a_query_is_added_after_it_answered() -> None:
    play = Play()
    answer, ping = play.receive(B.address, Ping(b"aa", sender=B.id))
    assert answer == Answer(b"aa", ME)
    assert isinstance(ping, Ping)
    assert play.dht.snapshot().size == 0
    assert play.receive(B.address, Ping(b"ab", sender=B.id)) == [Answer(b"ab", ME)]
    play.answer(B)
    assert play.dht.snapshot().size == 1
    assert play.receive(B.address, Ping(b"ac", sender=B.id)) == [Answer(b"ac", ME)]


def test_two_nodes_whose_answers_are_late_stop_pinging_each_other() -> None:
    play, pings = Play(), 0
    while len(play.receive(B.address, Ping(b"aa", sender=B.id))) == 2 and pings < 10:
        pings += 1
        play.wait(TIMEOUT_S + 0.1)
    assert pings <= 2
    play.wait(UPKEEP_S)
    assert len(play.receive(B.address, Ping(b"aa", sender=B.id))) == 2


def test_read_only_nodes_are_in_no_table() -> None:
    play = Play()
    query = Ping(b"aa", sender=B.id, read_only=True)
    assert play.receive(B.address, query) == [Answer(b"aa", ME)]


def test_a_read_only_node_marks_its_queries() -> None:
    play = Play(SEED, read_only=True)
    play.do(Tick())
    play.answer(A)
    play.do(Find(KEY))
    play.do(Provide(KEY, PORT))
    play.wait(1.0)
    queries = [query for queries in play.open.values() for query in queries]
    assert queries and all(query.read_only for query in queries)


def test_a_read_only_node_answers_no_query() -> None:
    play = Play(read_only=True)
    for query in (Ping(b"aa", sender=B.id), FindNode(b"bb", 7, sender=B.id), UnknownQuery(b"cc")):
        assert play.receive(B.address, query) == []


def test_many_unknown_senders_are_not_all_pinged() -> None:
    play = Play()
    for number in range(10_000):
        address = (f"10.7.{number >> 8}.{number & 255}", 7301)
        play.receive(address, Ping(b"aa", sender=NodeId(number)))
    assert len(play.open) == NEWCOMERS_PENDING_MAX
    assert play.dht.snapshot().size == 0


def test_an_unknown_method_is_refused_with_204() -> None:
    play = Play()
    (refusal,) = play.receive(B.address, UnknownQuery(b"aa"))
    assert refusal == Failure(b"aa", 204, "Method Unknown")


def test_unexpected_answers_change_nothing() -> None:
    play = Play()
    assert play.receive(B.address, Answer(b"aa", B.id, (A,), (PEER,), b"t", 7301)) == []
    assert play.receive(B.address, Failure(b"aa", 201, "")) == []
    assert play.dht.snapshot().size == 0


def test_an_answer_from_another_address_than_was_asked_is_not_taken() -> None:
    play = Play(SEED)
    play.do(Tick())
    (query,) = play.open[SEED]
    play.receive(B.address, Answer(query.transaction, B.id, ()))
    assert play.dht.snapshot().size == 0


def test_a_search_names_providers_as_they_come_and_ends_once() -> None:
    play = joined(A, B)
    play.do(Find(KEY))
    assert GetPeers in play.open_queries(A) and GetPeers in play.open_queries(B)
    play.answer(A, peers=(PEER, B.address))
    assert play.found == [ProvidersFound(KEY, (PEER, B.address), False)]
    play.answer(B, peers=(PEER,))
    assert play.found[1:] == [ProvidersFound(KEY, (), True)]
    record = play.dht.snapshot().records[-1]
    assert (record.purpose, record.found, record.queries, record.hops) == ("find", 2, 2, 1)


def test_a_node_that_provides_the_key_itself_is_named_by_the_address_it_answered_from() -> None:
    play = joined(A)
    play.do(Find(KEY))
    play.answer(A, provides=7400)
    assert play.found[0] == ProvidersFound(KEY, (("10.0.0.1", 7400),), False)


def test_what_is_kept_here_is_found_at_once() -> None:
    play = joined(A)
    (answer, *_) = play.receive(B.address, GetPeers(b"aa", KEY, sender=B.id))
    assert isinstance(answer, Answer)
    announce = AnnouncePeer(b"ab", KEY, 7301, answer.token, sender=B.id)
    assert play.receive(B.address, announce)[0] == Answer(b"ab", ME)
    play.do(Find(KEY))
    assert play.found == [ProvidersFound(KEY, (B.address,), False)]


def test_a_dead_address_delays_a_search_by_one_second() -> None:
    play = joined(A, B)
    play.do(Find(KEY))
    play.answer(A)
    play.wait(TIMEOUT_S - 0.01)
    assert play.found == []
    play.wait(0.01)
    assert play.found == [ProvidersFound(KEY, (), True)]


def test_a_refusal_ends_the_waiting_for_it() -> None:
    play = joined(A)
    play.do(Find(KEY))
    query = play.open[SEED].pop()
    play.receive(SEED, Failure(query.transaction, 202, "Server Error"))
    assert play.found == [ProvidersFound(KEY, (), True)]
    assert play.dht.snapshot().size == 1, "a node that refuses is alive"


def test_asking_again_while_a_search_runs_changes_nothing() -> None:
    play = joined(A)
    play.do(Find(KEY))
    play.do(Find(KEY))
    assert play.open_queries(A) == [GetPeers]
    play.answer(A)
    assert len(play.found) == 1
    play.do(Find(KEY))
    assert play.open_queries(A) == [GetPeers]


def test_a_cold_node_searches_from_its_seeds_without_having_joined() -> None:
    play = Play(SEED)
    play.do(Find(KEY))
    assert sorted(kind.__name__ for kind in play.open_queries(A)) == ["FindNode", "GetPeers"]


def test_a_search_without_contacts_ends_at_once() -> None:
    play = Play()
    play.do(Find(KEY))
    assert play.found == [ProvidersFound(KEY, (), True)]


def test_the_number_of_searches_is_limited() -> None:
    play = joined(A)
    for number in range(FINDS_PARALLEL_MAX + FINDS_WAITING_MAX + 1):
        play.do(Find(Key(number)))
    assert len(play.open_queries(A)) == FINDS_PARALLEL_MAX
    assert play.found == [ProvidersFound(Key(FINDS_PARALLEL_MAX + FINDS_WAITING_MAX), (), True)]
    play.answer(A)
    assert len(play.open_queries(A)) == FINDS_PARALLEL_MAX, "the next one began"


def test_providing_is_announcing_to_the_nearest_with_their_tokens() -> None:
    play = joined(A, B)
    play.do(Provide(KEY, PORT))
    play.wait(BACKGROUND_EVERY_S)
    play.answer(A, token=b"of A")
    play.answer(B, token=b"of B")
    (announce,) = play.open[A.address]
    assert isinstance(announce, AnnouncePeer)
    assert (announce.key, announce.port, announce.token) == (KEY, PORT, b"of A")
    assert announce.implied_port, "it is the port of this very socket"
    assert play.open_queries(B) == [AnnouncePeer]
    assert play.dht.snapshot().provided == ((KEY, 2),)


def test_another_port_than_the_node_s_is_said_plainly() -> None:
    play = joined(A)
    play.do(Provide(KEY, 8000))
    play.wait(BACKGROUND_EVERY_S)
    play.answer(A, token=b"of A")
    (announce,) = play.open[A.address]
    assert isinstance(announce, AnnouncePeer)
    assert (announce.port, announce.implied_port) == (8000, False)


def test_a_provided_key_is_announced_again_until_it_is_withdrawn() -> None:
    nodes = [Contact(NodeId(n), f"10.0.3.{n}", 7301) for n in range(1, 9)]
    play = joined(*nodes)
    play.do(Provide(KEY, PORT))
    play.live(3 * REPUBLISH_S, *nodes)
    assert play.live(2 * REPUBLISH_S, *nodes).count(AnnouncePeer) == 2 * len(nodes)
    play.do(Withdraw(KEY))
    assert AnnouncePeer not in play.live(2 * REPUBLISH_S, *nodes)


def test_what_was_provided_right_after_joining_is_announced_again_soon() -> None:
    play = Play(SEED)
    play.do(Provide(KEY, PORT))
    assert play.live(45.0, A).count(AnnouncePeer) == 2


def test_soon_after_joining_it_looks_itself_up_once_more() -> None:
    play = Play(SEED)
    play.do(Tick())
    play.answer(A)
    play.wait(SETTLE_S)
    assert FindNode in play.open_queries(A)


def test_what_was_provided_before_joining_is_announced_after_it() -> None:
    play = Play(SEED)
    play.do(Provide(KEY, PORT))
    assert GetPeers not in play.open_queries(A)
    play.answer(A)
    play.wait(BACKGROUND_EVERY_S)
    assert GetPeers in play.open_queries(A)


def test_a_withdrawn_key_is_not_announced_by_a_lookup_still_under_way() -> None:
    play = joined(A)
    play.do(Provide(KEY, PORT))
    play.wait(BACKGROUND_EVERY_S)
    play.do(Withdraw(KEY))
    play.answer(A, token=b"of A")
    assert play.open_queries(A) == []


def test_a_thousand_keys_are_announced_slowly() -> None:
    play = joined(A)
    for number in range(1000):
        play.do(Provide(Key(number), PORT))
    assert 8 <= play.live(1.0, A).count(GetPeers) <= 11


def test_silent_contacts_are_pinged_and_dropped_after_the_second_failure() -> None:
    play = joined(A, B)
    end_s = play.now + QUESTIONABLE_S + 2 * UPKEEP_S + 10.0
    pings = 0
    while play.now < end_s:
        play.wait(1.0)
        while play.open.get(A.address):
            play.answer(A)
        pings += play.open_queries(B).count(Ping)
        play.open.pop(B.address, None)
    assert 1 <= pings <= 2
    assert play.dht.snapshot().size == 1
    play.receive(C.address, FindNode(b"aa", 0, sender=C.id))
    (answer, *_) = play.receive(A.address, FindNode(b"aa", 0, sender=A.id))
    assert answer == Answer(b"aa", ME, ()), "a contact that failed is not returned"


def test_it_looks_itself_up_again_and_again_beginning_also_at_a_named_address() -> None:
    play = joined(A, B)
    for contact in (A, B):
        play.open.pop(contact.address, None)
    play.do(ContactNamed(*PEER))
    play.open.pop(PEER)
    play.live(10 * SELF_LOOKUP_S, A, B)
    targets = [query.target for query in play.open[PEER] if isinstance(query, FindNode)]
    assert len(targets) >= 3 and set(targets) == {ME}


def test_a_disconnected_node_joins_again_from_failed_contacts() -> None:
    play = joined(A, B)
    play.wait(QUESTIONABLE_S + 10 * UPKEEP_S)
    assert not play.dht.snapshot().joined
    play.open.clear()
    play.wait(REJOIN.max_s + TIMEOUT_S)
    assert FindNode in play.open_queries(B), "which is no seed"
    play.live(2 * REJOIN.max_s, A, B)
    assert play.dht.snapshot().joined and play.dht.snapshot().size == 2


def test_named_addresses_are_pinged_only_while_the_table_is_small() -> None:
    near = [ME | 1 << bit for bit in range(ENOUGH_CONTACTS)]
    contacts = [Contact(NodeId(near[n]), f"10.0.3.{n}", 7301) for n in range(ENOUGH_CONTACTS)]
    play = joined(*contacts[:-1])
    play.do(ContactNamed(*contacts[-1].address))
    play.answer(contacts[-1])
    assert play.dht.snapshot().size == ENOUGH_CONTACTS
    for number in range(10 * NAMED_MAX):
        play.do(ContactNamed(f"10.8.{number >> 8}.{number & 255}", 7301))
    assert not any(play.open.values())


def test_a_node_with_the_own_id_is_no_contact() -> None:
    play = joined(A, B)
    play.do(Find(KEY))
    query = play.open[B.address].pop()
    play.receive(B.address, Answer(query.transaction, ME, ()))
    assert play.dht.snapshot().size == 1


small_ids = st.sampled_from([0, 1, 2, 4, ME, ME | 1, (1 << 160) - 1])
addresses = st.sampled_from([A.address, B.address, C.address, PEER, ("224.0.0.1", 1), ("::1", 1)])
nodes = st.lists(st.builds(Contact, small_ids, st.just("10.0.0.7"), st.integers(1, 3)), max_size=8)
ports = st.integers(1, 65535)
transactions = st.binary(min_size=1, max_size=32)
queries = (
    st.builds(Ping, transactions, sender=small_ids, read_only=st.booleans())
    | st.builds(FindNode, transactions, small_ids, sender=small_ids, read_only=st.booleans())
    | st.builds(GetPeers, transactions, small_ids, sender=small_ids)
    | st.builds(AnnouncePeer, transactions, small_ids, ports, st.binary(), sender=small_ids)
)
events = (
    st.builds(ContactNamed, st.just("10.0.0.8"), ports)
    | st.builds(Find, small_ids)
    | st.builds(Provide, small_ids, ports)
    | st.builds(Withdraw, small_ids)
    | st.just(Tick())
)


@pytest.mark.slow
@given(st.lists(queries | events | st.tuples(small_ids, nodes) | st.floats(0.0, 400.0)), st.data())
def test_any_input_is_accepted_and_not_amplified(
    steps: list[Query | DhtEvent | tuple[NodeId, list[Contact]] | float], draw: st.DataObject
) -> None:
    play = Play(SEED)
    for step in steps:
        match step:
            case Query():
                address = draw.draw(addresses)
                answers = play.receive(address, step)
                if address == PEER:  # it asks and never answers
                    play.open.pop(PEER, None)
                    sent_bytes = sum(len(encode(answer)) for answer in answers)
                    assert sent_bytes <= 3 * len(encode(step))
            case float():
                play.wait(step)
            case tuple():
                sender, named = step
                for address, open_queries in list(play.open.items()):
                    while address != PEER and open_queries:
                        query = open_queries.pop()
                        play.receive(address, Answer(query.transaction, sender, tuple(named)))
                        break
            case _:
                play.do(step)
    assert play.dht.deadline() >= play.now


def test_the_same_seed_gives_the_same_actions() -> None:
    games = []
    for _ in range(2):
        play = Play(SEED)
        games.append([play.do(Tick()), play.do(Find(KEY)), play.do(ContactNamed(*PEER))])
    assert games[0] == games[1]


@pytest.mark.parametrize("pause_s", [60.0, 3600.0])
def test_after_a_pause_of_the_process_the_table_is_as_before(pause_s: float) -> None:
    play = joined(A, B)
    play.do(Find(KEY))
    play.now += pause_s
    play.do(Tick())
    assert play.dht.snapshot().size == 2
