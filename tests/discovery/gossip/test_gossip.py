"""Events of the gossip core, and the exact actions that follow."""

import random
from typing import Any

import msgspec
import pytest

from strew.discovery.gossip.exchange import (
    AnswerExchange,
    Exchange,
    ExchangeAnswered,
    ExchangeFailed,
    ExchangeRequested,
)
from strew.discovery.gossip.gossip import (
    LEAVE_FANOUT,
    MOVED_FANOUT,
    PAUSE_S,
    RUMOUR_INTERVAL_S,
    Evicted,
    Gossip,
    GossipEvent,
    Moved,
    PublicationAdded,
    TrustChanged,
)
from strew.discovery.gossip.holdings import HoldingsUpdated
from strew.discovery.gossip.membership import MemberGone, MemberUpdated
from strew.discovery.gossip.names import NameUpdated
from strew.discovery.gossip.probing import LAST_PING_S
from strew.discovery.gossip.protocol import (
    BUCKETS,
    Ack,
    Address,
    Differences,
    Entries,
    Member,
    MemberState,
    Message,
    Nack,
    Named,
    Ping,
    PingRequest,
    Summary,
    Tidings,
)
from strew.discovery.gossip.rumour_handler import FANOUT
from strew.protocol.messages import (
    Action,
    DatagramReceived,
    Leaving,
    SendDatagram,
    SwarmKey,
    Tick,
)
from strew.protocol.publication import Admits, Signature, admit_all
from tests.discovery.gossip.makers import (
    PORT,
    dead,
    held,
    holder,
    host,
    member,
    named_rumour,
    peer_id,
    publication,
    suspect,
)

ME = member(0)
SEED: Address = ("10.200.0.1", PORT)


class Play:
    """A node's gossip, and a clock that the test moves."""

    def __init__(
        self, count: int = 9, seeds: list[Address] | None = None, admits: Admits = admit_all
    ) -> None:
        self.now = 100.0
        known = [member(number) for number in range(1, count + 1)]
        self.gossip = Gossip(ME, random.Random(4), self.now, seeds or [], known, admits)

    def do(self, event: GossipEvent) -> list[Action]:
        return self.gossip.handle(event, self.now)

    def receive(self, message: Message, source: int | None = None) -> list[Action]:
        """A datagram from its sender's address, or from that of `source`."""
        sender = message.sender
        origin = (sender.host, sender.port) if source is None else (host(source), PORT)
        return self.do(DatagramReceived(*origin, message))

    def step(self) -> list[Action]:
        """Go to the deadline and tick."""
        deadline = self.gossip.deadline()
        assert deadline is not None and deadline >= self.now
        self.now = deadline
        return self.do(Tick())

    def run_until(self, until_s: float) -> list[Action]:
        """Tick at each deadline up to a time. Nobody answers."""
        actions: list[Action] = []
        while (deadline := self.gossip.deadline()) is not None and deadline <= until_s:
            actions += self.step()
        self.now = until_s
        return actions


def sent_to(actions: list[Action], number: int) -> list[object]:
    return [a.message for a in actions if isinstance(a, SendDatagram) and a.host == host(number)]


def test_a_node_without_members_sends_nothing() -> None:
    play = Play(count=0)
    assert play.run_until(play.now + 60.0) == []
    assert play.gossip.members() == []


def test_the_last_living_node_does_not_keep_waking_up() -> None:
    play = Play(count=1)
    play.receive(Tidings(member(1), (member(2),)))
    play.receive(Tidings(member(1, state=MemberState.LEFT)))
    play.receive(Tidings(member(2, state=MemberState.LEFT)))
    ticks = 0
    while (deadline := play.gossip.deadline()) is not None and deadline < 200.0:
        play.step()
        ticks += 1
    assert play.gossip.living == 0 and ticks < 150


def test_a_node_contacts_its_seed_at_once() -> None:
    play = Play(count=0, seeds=[(ME.host, ME.port), SEED])
    assert play.gossip.deadline() == play.now
    exchange, ping = play.do(Tick())
    assert isinstance(exchange, Exchange) and (exchange.host, exchange.port) == SEED
    assert isinstance(exchange.message, Summary)
    assert isinstance(ping, SendDatagram) and (ping.host, ping.port) == SEED
    assert isinstance(ping.message, Ping) and ping.message.rumours == ()


def test_a_ping_is_answered_and_its_sender_becomes_a_member() -> None:
    play = Play(count=0)
    updated, ack = play.receive(Ping(member(1), 7))
    assert updated == MemberUpdated(member(1))
    assert isinstance(ack, SendDatagram) and (ack.host, ack.port) == (host(1), PORT)
    assert isinstance(ack.message, Ack) and ack.message.number == 7
    assert play.gossip.members() == [member(1)] and play.gossip.living == 1


def test_a_ping_is_answered_to_its_source() -> None:
    play = Play()
    [ack] = play.receive(Ping(member(1), 7), source=50)
    assert ack == SendDatagram(host(50), PORT, Ack(ME, 7))


def test_a_datagram_from_its_own_address_ends_being_a_stranger() -> None:
    play = Play(count=1)
    play.receive(Tidings(member(1), (member(2), member(3))))
    assert play.gossip.snapshot().strangers == 2
    play.receive(Ping(member(2), 7))
    play.receive(Ping(member(3), 7), source=50)
    assert play.gossip.snapshot().strangers == 1


def test_a_reflected_datagram_is_ignored() -> None:
    play = Play()
    assert play.receive(Ping(ME, 7)) == []


def test_a_dead_member_that_returns_is_informed_and_synchronised() -> None:
    play = Play()
    play.receive(Tidings(member(2), (dead(1),)))
    [ack] = play.receive(Ping(member(1), 7))
    assert isinstance(ack, SendDatagram) and isinstance(ack.message, Ack)
    assert ack.message.rumours[0] == dead(1)
    back = member(1, 1001)
    assert MemberUpdated(back) in play.receive(Tidings(back))
    exchanges = [action for action in play.step() if isinstance(action, Exchange)]
    assert [action.host for action in exchanges] == [host(1)]


def test_a_new_address_is_sent_at_once_and_accepted() -> None:
    play = Play()
    other = Gossip(member(1), random.Random(1), play.now, [], [ME])
    new_host = host(500)
    actions = play.do(Moved(new_host))
    assert play.gossip.me.host == new_host
    tidings = [a.message for a in actions if isinstance(a, SendDatagram)]
    assert len(tidings) == min(MOVED_FANOUT, 9) and len(set(tidings)) == 1
    assert isinstance(tidings[0], Tidings)
    received = other.handle(DatagramReceived(new_host, PORT, tidings[0]), play.now)
    assert MemberUpdated(play.gossip.me) in received
    assert [a for a in play.step() if isinstance(a, Exchange)], "and asks what it missed"
    assert play.do(Moved(new_host)) == []


def test_a_new_member_is_forwarded_within_a_round() -> None:
    play = Play()
    play.run_until(play.now + 4.0)
    play.receive(Tidings(member(1), (member(20),)))
    began_s = play.now
    actions = play.run_until(began_s + RUMOUR_INTERVAL_S)
    tidings = [a for a in actions if isinstance(a, SendDatagram) and isinstance(a.message, Tidings)]
    assert len(tidings) == FANOUT
    assert {a.message for a in tidings} == {Tidings(ME, (member(20),))}


def test_a_silent_member_is_suspected_pinged_again_and_declared_dead() -> None:
    play = Play(count=1)
    actions = play.run_until(play.now + 3.0)
    assert suspect(1, 0) in [
        rumour
        for message in sent_to(actions, 1)
        if isinstance(message, Ping)
        for rumour in message.rumours
    ]
    assert play.gossip.snapshot().suspects == 1
    pinged_s: list[float] = []
    while MemberGone(peer_id(1), MemberState.DEAD) not in (actions := play.step()):
        pinged_s += [play.now for message in sent_to(actions, 1) if isinstance(message, Ping)]
    assert play.now < 120.0
    assert pytest.approx(play.now - LAST_PING_S) in pinged_s
    assert play.gossip.members() == []
    assert play.gossip.member(peer_id(1)) == dead(1, by=0)


def test_a_refutation_after_the_last_ping_counts() -> None:
    play = Play()
    play.receive(Tidings(member(2), (suspect(1, 2),)))
    for by in (3, 4, 5):
        play.receive(Tidings(member(by), (suspect(1, by),)))
    limit_s = play.now + 4.0
    actions = play.run_until(limit_s)
    assert any(
        isinstance(message, Ping) and message.rumours[:1] == (suspect(1, 2),)
        for message in sent_to(actions, 1)
    )
    play.now = limit_s + 0.1
    play.receive(Ack(member(1, 1001), 5))
    actions = play.run_until(limit_s + LAST_PING_S + 0.1)
    assert MemberGone(peer_id(1), MemberState.DEAD) not in actions
    known = play.gossip.member(peer_id(1))
    assert known is not None and known.incarnation == 1001


def test_dead_members_are_pinged_sometimes() -> None:
    play = Play()
    play.receive(Tidings(member(2), (dead(1),)))
    actions = play.run_until(play.now + 30.0)
    pings = [message for message in sent_to(actions, 1) if isinstance(message, Ping)]
    assert pings and all(message.rumours[0] == dead(1) for message in pings)


def test_a_clock_jump_kills_no_member_and_starts_an_exchange() -> None:
    play = Play(count=3)
    play.receive(Tidings(member(2), (suspect(1, 2),)))
    play.now += 1000.0
    actions = play.do(Tick())
    assert not [action for action in actions if isinstance(action, MemberGone)]
    assert len([action for action in actions if isinstance(action, Exchange)]) == 1
    assert play.gossip.snapshot().suspects == 1
    assert play.gossip.snapshot().health == 1


def test_a_tick_that_is_only_a_little_late_is_no_pause() -> None:
    play = Play()
    deadline = play.gossip.deadline()
    assert deadline is not None
    play.now = deadline + PAUSE_S
    play.do(Tick())
    assert play.gossip.snapshot().health == 0


def test_a_member_is_pinged_for_another_and_the_answer_passed_on() -> None:
    play = Play()
    [ping] = play.receive(PingRequest(member(2), 77, peer_id(1)))
    assert isinstance(ping, SendDatagram) and ping.host == host(1)
    assert isinstance(ping.message, Ping)
    [ack] = play.receive(Ack(member(1), ping.message.number))
    assert ack == SendDatagram(host(2), PORT, Ack(ME, 77, peer_id(1), (member(1),)))
    assert play.receive(Nack(member(2), 1)) == []


def test_a_publication_is_sent_at_once_and_only_once() -> None:
    play = Play()
    spread = PublicationAdded(publication(), (holder(0),))
    actions = play.do(spread)
    assert len(actions) == FANOUT
    for action in actions:
        assert isinstance(action, SendDatagram) and isinstance(action.message, Tidings)
        assert action.message.rumours == (named_rumour(by=0),)
    assert play.do(spread) == []
    assert play.gossip.names() == [named_rumour(by=0)]


def test_a_received_publication_is_reported_and_forwarded_at_once_and_only_once() -> None:
    play, rumour = Play(), named_rumour()
    update, *sent = play.receive(Tidings(member(1), (rumour,)))
    assert update == NameUpdated(rumour.publication, rumour.holders)
    assert rumours_in(sent) == [rumour] * FANOUT
    assert play.receive(Tidings(member(1), (rumour,))) == []
    assert rumour in rumours_in(play.run_until(play.now + RUMOUR_INTERVAL_S))


def test_a_conflict_is_visible_in_the_snapshot() -> None:
    play = Play()
    lost = named_rumour(artifact="two", by=2)
    play.receive(Tidings(member(1), (named_rumour(version=1_000_001, by=3), lost)))
    assert play.gossip.snapshot().conflicts == (lost.publication,)


def test_holdings_are_sent_and_deleted_with_dead_members() -> None:
    play = Play()
    assert play.do(HoldingsUpdated((held(0, have=4),))) == []
    play.receive(Tidings(member(1), (held(1), held(2, have=0))))
    own = held(0, have=4, sequence=ME.incarnation + 1)
    assert play.gossip.holdings(SwarmKey(7)) == [own, held(1), held(2, have=0)]
    assert play.gossip.holders(SwarmKey(7)) == [(member(1), held(1))]
    play.receive(Tidings(member(2), (dead(1),)))
    assert play.gossip.holders(SwarmKey(7)) == []


def test_progress_is_sent_at_intervals() -> None:
    play = Play()
    play.do(HoldingsUpdated((held(0, have=1),)))
    play.do(HoldingsUpdated((held(0, have=2),)))
    play.run_until(play.now + 11.0)
    [own] = play.gossip.holdings(SwarmKey(7))
    assert own.have_chunks == 2


EQUAL = Differences(member(1), {}, {}, {})


def test_an_exchange_of_equal_tables_ends_after_one_response() -> None:
    play = Play(count=0, seeds=[SEED])
    play.do(Tick())
    actions = play.do(ExchangeAnswered(*SEED, EQUAL))
    assert actions == [MemberUpdated(member(1))]
    assert play.gossip.snapshot().joined


def test_an_exchange_of_different_tables_sends_and_requests_entries() -> None:
    play = Play(count=0, seeds=[SEED])
    play.do(Tick())
    digests = {3: b"12345678"}
    actions = play.do(ExchangeAnswered(*SEED, Differences(member(1), digests, {}, {})))
    [exchange] = [action for action in actions if isinstance(action, Exchange)]
    assert isinstance(exchange.message, Entries)
    assert exchange.message.wanted == digests[3]
    actions = play.do(ExchangeAnswered(*SEED, Entries(member(1), (member(2), named_rumour()))))
    assert MemberUpdated(member(2)) in actions
    assert NameUpdated(named_rumour().publication, named_rumour().holders) in actions
    assert play.gossip.snapshot().joined


def test_names_from_the_seed_wait_for_the_first_exchange() -> None:
    seed = member(1)
    play = Play(count=0, seeds=[(seed.host, seed.port)])
    play.step()
    early, exchanged = (named_rumour(f"app:{tag}") for tag in "12")
    actions = play.receive(Tidings(seed, (early,)))
    actions += play.do(ExchangeAnswered(seed.host, seed.port, Entries(seed, (exchanged,))))
    told = [action.publication for action in actions if isinstance(action, NameUpdated)]
    assert told == [exchanged.publication, early.publication]


def test_an_unexpected_answer_is_ignored() -> None:
    play = Play()
    assert play.do(ExchangeAnswered(*SEED, Entries(member(1), (member(50),)))) == []
    assert play.gossip.member(peer_id(50)) is None


@pytest.mark.parametrize(
    "ending",
    [
        ExchangeFailed(*SEED, "refused"),
        ExchangeAnswered(*SEED, Summary(member(1), *((0,) * BUCKETS,) * 3)),
    ],
)
def test_a_failed_exchange_is_tried_again_soon(ending: GossipEvent) -> None:
    play = Play(count=0, seeds=[SEED])
    play.do(Tick())
    play.do(ending)
    assert not play.gossip.snapshot().joined
    actions = play.run_until(play.now + 2.0)
    assert len([action for action in actions if isinstance(action, Exchange)]) == 1


def test_an_exchange_is_answered_in_the_same_call() -> None:
    other, play = Play(count=3), Play(count=2)
    summary = Summary(member(5), *((0,) * BUCKETS,) * 3)
    updated, answer = play.do(ExchangeRequested(9, summary))
    assert updated == MemberUpdated(member(5))
    assert isinstance(answer, AnswerExchange) and answer.token == 9
    differences = answer.message
    assert isinstance(differences, Differences)
    assert sum(map(len, differences.members.values())) == 8 * 4
    wanted = b"".join(differences.members.values())
    actions = play.do(ExchangeRequested(10, Entries(member(5), (member(6),), wanted)))
    assert MemberUpdated(member(6)) in actions
    answer = actions[-1]
    assert isinstance(answer, AnswerExchange) and isinstance(answer.message, Entries)
    assert set(answer.message.rumours) == {ME, member(1), member(2), member(5)}
    assert other.do(ExchangeRequested(11, EQUAL)) == [AnswerExchange(11, Entries(ME))]


def test_a_leaving_node_informs_some_members() -> None:
    play = Play(count=2 * LEAVE_FANOUT)
    actions = play.do(Leaving())
    left = member(0, state=MemberState.LEFT, by=peer_id(0))
    assert len(actions) == LEAVE_FANOUT
    for action in actions:
        assert isinstance(action, SendDatagram)
        assert action.message == Tidings(left, (left,))
    assert play.gossip.deadline() is None
    assert play.receive(Ping(member(1), 7)) == []


def test_a_leaving_node_informs_all_of_a_small_fleet_because_most_may_leave_too() -> None:
    assert len(Play(count=40).do(Leaving())) == 40


def test_a_sample_has_living_members_only() -> None:
    play = Play()
    play.receive(Tidings(member(2), (dead(1),)))
    sample = play.gossip.sample(20, "")
    assert {one.id for one in sample} == {peer_id(number) for number in range(2, 10)}
    assert isinstance(sample[0], Member)


# --- untrusted names ------------------------------------------------------------------------------


def names_of(play: Play) -> set[str]:
    return {named.publication.name for named in play.gossip.names()}


def test_an_untrusted_name_is_neither_kept_nor_forwarded() -> None:
    """A forged publication with a high version would hide the real one."""
    play = Play(admits=lambda publication: publication.name != "forged")
    true = Named(publication(version=5, name="true"), (holder(1),))
    forged = Named(publication(version=1 << 60, name="forged"), (holder(2),))
    for actions in (
        play.receive(Tidings(member(2), (forged,))),
        play.do(PublicationAdded(forged.publication, (holder(2),))),
        play.do(ExchangeRequested(1, Entries(member(2), (forged,)))),
    ):
        assert not [a for a in actions if isinstance(a, NameUpdated)]
        assert forged not in rumours_in(actions)
    assert play.gossip.names() == []
    actions = play.receive(Tidings(member(1), (true,)))
    assert [a.publication for a in actions if isinstance(a, NameUpdated)] == [true.publication]
    assert true in rumours_in(actions)
    play.receive(Tidings(member(2), (forged,)))
    assert names_of(play) == {"true"} and play.gossip.snapshot().conflicts == ()
    assert forged not in rumours_in(play.run_until(play.now + 5.0))


def next_summary(play: Play) -> Summary:
    """The first message of the node's next exchange, which then ends."""
    while True:
        for action in play.step():
            if isinstance(action, Exchange) and isinstance(action.message, Summary):
                play.do(ExchangeAnswered(action.host, action.port, EQUAL))
                return action.message


def test_new_trusted_keys_apply_to_known_names() -> None:
    trusted = {"one", "two"}
    play = Play(seeds=[SEED], admits=lambda publication: publication.name in trusted)
    one = Named(publication("a:1", name="one"), (holder(1),))
    two = Named(publication("b:1", name="two"), (holder(1),))
    three = Named(publication("c:1", name="three"), (holder(1),))
    play.receive(Tidings(member(1), (one, two, three)))
    assert names_of(play) == {"one", "two"}
    before = next_summary(play).names
    trusted.symmetric_difference_update({"two", "three"})
    actions = play.do(TrustChanged()) + play.step()
    assert names_of(play) == {"one"}
    assert [a for a in actions if isinstance(a, Exchange)], "others may have the rejected names"
    play.receive(Tidings(member(1), (three,)))
    assert names_of(play) == {"one", "three"}
    play.receive(Tidings(member(1), (two,)))
    assert names_of(play) == {"one", "three"}
    trusted.symmetric_difference_update({"two", "three"})
    play.do(TrustChanged())
    play.receive(Tidings(member(1), (two,)))
    assert next_summary(play).names == before, "sums are those of what is kept"


def test_a_name_too_long_for_a_datagram_is_sent_in_exchanges() -> None:
    play = Play()
    signatures = tuple(Signature(f"{number:016x}", bytes(64)) for number in range(4))
    long = msgspec.structs.replace(
        publication("n" * 128 + ":" + "t" * 128, name="f" * 255), signatures=signatures
    )
    actions = play.receive(Tidings(member(1), ()))
    actions += play.do(PublicationAdded(long, (holder(1),)))
    assert long not in [named.publication for named in rumours_in(actions)]
    (kept,) = play.gossip.names()
    assert kept.publication == long


def rumours_in(actions: list[Action]) -> list[Any]:
    sent = [a.message for a in actions if isinstance(a, SendDatagram)]
    return [rumour for message in sent for rumour in message.rumours]  # type: ignore[attr-defined]


def test_nothing_is_taken_from_an_evicted_member() -> None:
    play = Play()
    play.do(Evicted(peer_id(1), 2_000))
    assert peer_id(1) not in {known.id for known in play.gossip.members()}
    assert play.receive(Ping(member(1), 1, (named_rumour(),))) == []
    assert play.gossip.names() == []
    assert sent_to(play.receive(Ping(member(1, 2_000), 1)), 1), "it has started again"
