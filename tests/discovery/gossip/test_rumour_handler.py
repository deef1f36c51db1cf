"""What a node applies, reports and forwards of a rumour."""

import math
import random

import pytest

from strew.discovery.gossip import holdings as holdings_module
from strew.discovery.gossip.holdings import PROGRESS_S, Holdings, OwnHoldings
from strew.discovery.gossip.membership import MemberGone, Membership, MemberUpdated
from strew.discovery.gossip.names import Names, NameUpdated
from strew.discovery.gossip.outbox import Outbox, RumourQueue
from strew.discovery.gossip.probing import Health, Suspicions, timeout_s
from strew.discovery.gossip.protocol import Entries, Held, Member, MemberState, Rumour
from strew.discovery.gossip.rumour_handler import (
    HELD_AT_ONCE_MAX,
    UNKNOWN_FORWARDED_MAX,
    RumourHandler,
)
from strew.protocol.messages import Action
from strew.protocol.publication import admit_all
from tests.discovery.gossip.makers import dead, held, member, named_rumour, peer_id, suspect

ME = member(0)


class Play:
    """A node's tables, that rumours are applied to."""

    def __init__(self, count: int = 9) -> None:
        known = [member(number) for number in range(1, count + 1)]
        self.membership = Membership(ME, random.Random(2), known)
        self.names = Names()
        self.holdings = Holdings()
        self.own = OwnHoldings(ME.id, 0)
        self.suspicions = Suspicions(1.0)
        self.health = Health()
        self.queue = RumourQueue()
        self.outbox = Outbox(self.membership, self.queue)
        self.handler = RumourHandler(
            self.membership,
            self.names,
            self.holdings,
            self.own,
            self.suspicions,
            self.health,
            self.queue,
            self.outbox,
            admit_all,
        )

    def receive(self, *rumours: Rumour, now: float = 0.0) -> list[Action]:
        for rumour in rumours:
            self.handler.apply(rumour, now)
        return self.outbox.take()

    def waiting(self) -> tuple[Rumour, ...]:
        """The rumours in the next datagram."""
        return self.queue.fill(100_000, 10**9)


def test_only_new_claims_are_forwarded() -> None:
    play = Play()
    assert play.receive(member(20), member(20), member(1)) == [MemberUpdated(member(20))]
    assert play.waiting() == (member(20),)
    assert play.receive(member(20)) == []
    assert len(play.queue) == 1


def test_deaths_and_returns_are_sent_before_new_members() -> None:
    play = Play()
    play.receive(member(20), dead(1), member(2, 1001))
    assert play.waiting() == (dead(1), member(2, 1001), member(20))


def test_a_suspicion_starts_a_timeout_that_further_accusers_shorten() -> None:
    play = Play()
    assert play.receive(suspect(1, 5)) == []
    assert play.suspicions.next_s() == timeout_s(9, 0, 1.0)
    play.receive(suspect(1, 6))
    assert play.suspicions.next_s() == timeout_s(9, 1, 1.0)
    assert play.waiting() == (suspect(1, 6),)
    assert play.membership.table[peer_id(1)] == suspect(1, 5)


def test_a_refutation_ends_a_suspicion() -> None:
    play = Play()
    play.receive(suspect(1, 5), member(1, 1001))
    assert play.suspicions.next_s() == math.inf
    assert play.waiting() == (member(1, 1001),)


def test_a_death_ends_a_suspicion_and_deletes_the_holdings() -> None:
    play = Play()
    play.receive(held(1), suspect(1, 5))
    assert play.holdings.count == 1
    assert play.receive(dead(1)) == [MemberGone(peer_id(1), MemberState.DEAD)]
    assert play.suspicions.next_s() == math.inf
    assert play.holdings.count == 0


def test_only_living_members_are_accused() -> None:
    play = Play()
    play.handler.accuse(peer_id(1), MemberState.SUSPECT, 0.0)
    assert play.waiting() == (suspect(1, 0),)
    play.handler.accuse(peer_id(1), MemberState.DEAD, 9.0)
    assert play.waiting() == (dead(1, by=0),)
    play.handler.accuse(peer_id(1), MemberState.SUSPECT, 10.0)
    play.handler.accuse(peer_id(77), MemberState.SUSPECT, 10.0)
    assert play.waiting() == (dead(1, by=0),)


def test_a_node_refutes_a_wrong_claim_and_worsens_its_health() -> None:
    play = Play()
    assert play.receive(suspect(0, 5)) == []
    assert play.waiting() == (member(0, 1001),)
    assert play.health.score == 1
    play.receive(suspect(0, 6))
    assert play.health.score == 1


def test_a_node_that_was_declared_dead_sends_its_holdings_again() -> None:
    play = Play()
    for holding in play.own.update([held(0, have=1)], 9, 0.0):
        play.handler.send_own(holding)
    play.receive(dead(0))
    assert play.waiting() == (member(0, 1001), held(0, sequence=2))


def test_a_conflict_is_forwarded_once_with_the_winner() -> None:
    play = Play()
    lost, won = named_rumour(artifact="two", by=2), named_rumour(version=1_000_001, by=3)
    play.receive(won)
    assert play.receive(lost) == []
    assert set(play.waiting()) == {won, lost}
    assert play.names.conflicts == {"app:v1": lost}
    assert play.receive(lost) == []
    assert len(play.queue) == 2


def test_holdings_of_unknown_and_dead_members_and_of_this_node_are_ignored() -> None:
    play = Play()
    play.receive(dead(1), held(1), held(77), held(0))
    assert play.holdings.count == 0
    play.receive(held(2), held(2))
    assert play.holdings.count == 1
    assert play.waiting() == (dead(1), held(2))


def test_holdings_of_an_earlier_run_are_corrected() -> None:
    play = Play()
    earlier = held(0, have=4, sequence=50)
    play.receive(earlier)
    assert len(play.queue) == 0, "it has not reported its holdings yet"
    play.own.update([held(0, swarm=8)], 9, 0.0)
    play.receive(held(0, have=4, sequence=1 << 60))
    assert len(play.queue) == 0, "no run can have used this number"
    play.receive(earlier)
    deleted = Held(ME.id, 7, 0, 0, b"", 51)
    assert play.waiting() == (deleted,)
    play.receive(earlier, deleted)
    assert len(play.queue) == 1
    play.receive(held(0, swarm=8, have=4, sequence=60))
    assert len(play.queue) == 1, "two processes with the same id would correct each other at once"
    assert play.own.due(9, PROGRESS_S) == [held(0, swarm=8, sequence=61)]
    play.receive(held(0, swarm=8, sequence=70))
    assert play.holdings.in_swarm(8) == [held(0, swarm=8, sequence=70)], "that is still right"
    assert play.own.due(9, 2 * PROGRESS_S) == []


def test_a_holding_of_an_earlier_run_that_becomes_right_again_is_kept() -> None:
    play = Play()
    for report in play.own.update([held(0, have=1)], 9, 0.0):
        play.handler.send_own(report)
    earlier = held(0, have=4, sequence=60)
    play.receive(earlier)
    assert play.own.update([held(0, have=4)], 9, 1.0) == []
    assert play.own.due(9, PROGRESS_S) == []
    assert play.holdings.in_swarm(7) == [earlier], "or it would differ from that of others for ever"


def test_a_node_ignores_its_own_reports_that_a_full_table_did_not_store(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(holdings_module, "HELD_MAX", 1)
    play = Play()
    play.receive(held(2))
    (report,) = play.own.update([held(0)], 9, 0.0)
    play.handler.send_own(report)
    assert play.waiting() == (held(2), report)
    play.receive(report)
    assert play.waiting() == (held(2), report) and play.own.due(9, PROGRESS_S) == []


def test_only_completed_and_deleted_holdings_are_urgent_and_only_in_small_fleets() -> None:
    for count, has_urgent in ((HELD_AT_ONCE_MAX, True), (HELD_AT_ONCE_MAX + 1, False)):
        for holding, ends in (
            (held(2), False),
            (held(2, chunks=1, have=1), True),
            (held(2, chunks=0), True),
        ):
            play = Play(count)
            play.receive(holding)
            assert play.queue.has_urgent is (ends and has_urgent) and len(play.queue) == 1


def entries(*rumours: Rumour) -> Entries:
    return Entries(member(1), rumours)


def test_a_member_that_is_dead_for_the_other_node_becomes_suspect() -> None:
    play = Play()
    list(play.handler.apply_entries(entries(dead(2), dead(77)), 0.0))
    assert play.outbox.take() == []
    assert play.waiting() == (suspect(2, 1),)
    assert play.suspicions.next_s() < math.inf
    assert peer_id(77) not in play.membership.table


def test_a_member_that_left_is_removed_at_once() -> None:
    play = Play()
    left = member(2, state=MemberState.LEFT)
    list(play.handler.apply_entries(entries(left), 0.0))
    assert play.outbox.take() == [MemberGone(peer_id(2), MemberState.LEFT)]


def strangers(count: int) -> list[Member]:
    return [member(100 + number) for number in range(count)]


def test_a_few_unknown_members_are_forwarded_and_a_whole_table_is_not() -> None:
    few, many = Play(), Play()
    list(few.handler.apply_entries(entries(*strangers(UNKNOWN_FORWARDED_MAX)), 0.0))
    assert len(few.waiting()) == UNKNOWN_FORWARDED_MAX
    list(
        many.handler.apply_entries(
            entries(*strangers(UNKNOWN_FORWARDED_MAX + 1), member(3, 1001)), 0.0
        )
    )
    assert many.waiting() == (member(3, 1001),)
    assert many.membership.living == 9 + UNKNOWN_FORWARDED_MAX + 1


def test_names_and_holdings_of_an_exchange_are_applied() -> None:
    play = Play()
    many = [named_rumour(f"app:{number}") for number in range(UNKNOWN_FORWARDED_MAX + 1)]
    list(play.handler.apply_entries(entries(*many, held(2), member(77), held(77)), 0.0))
    actions = play.outbox.take()
    assert [type(action) for action in actions] == [MemberUpdated] + [NameUpdated] * len(many)
    assert play.holdings.count == 2
    assert play.waiting() == (member(77),)


def test_a_name_is_no_longer_urgent_once_a_tracker_has_told_it() -> None:
    play, name = Play(), named_rumour()
    assert len(play.receive(name)) > 1 and play.queue.has_urgent
    play.handler.apply_named(name, own=True, is_told=True)
    assert not play.queue.has_urgent and play.waiting() == (name,)


@pytest.mark.parametrize(("is_tracked", "told"), [(False, 30), (True, 1)])
def test_a_tracked_node_tells_its_end_to_the_origin_and_still_spreads_progress(is_tracked, told):
    play = Play(30)
    play.own.is_tracked = is_tracked
    progress = Held(peer_id(2), 7, 1, 9, b"a", 1, "fetching")
    play.receive(Held(peer_id(1), 7, 9, 9, b"b", 1, "seeding"), progress)
    assert progress in play.waiting(), "a command that waits at any node needs it"
    play.handler.send_own(Held(ME.id, 7, 9, 9, b"b", 1, "seeding"), to_all=True)
    hosts = [action.host for action in play.outbox.take()]
    assert len(hosts) == told and member(1).host in hosts
