"""Probes of members, relays and the health score."""

import itertools
import random

import pytest

from strew.discovery.gossip.membership import Membership
from strew.discovery.gossip.outbox import Outbox, RumourQueue
from strew.discovery.gossip.probing import (
    HEALTH_MAX,
    NACK_AFTER_RATIO,
    PERIOD_S,
    RELAYED_MAX,
    RELAYS,
    REPETITIONS,
    TIMEOUT_MAX_S,
    TIMEOUT_MIN_S,
    Health,
    Prober,
)
from strew.discovery.gossip.protocol import Ack, Member, Nack, Ping, PingRequest
from strew.protocol.messages import Datagram, SendDatagram
from tests.discovery.gossip.makers import PORT, host, member, peer_id

ME = member(0)


class Play:
    """A prober, and a clock that the test moves."""

    def __init__(self, count: int = 9) -> None:
        known = [member(number) for number in range(1, count + 1)]
        self.membership = Membership(ME, random.Random(2), known)
        self.outbox = Outbox(self.membership, RumourQueue())
        self.health = Health()
        self.now = 100.0
        self.prober = Prober(self.membership, self.outbox, self.health, random.Random(2), self.now)
        self.failed: list[Member] = []

    def sent(self) -> list[tuple[str, Datagram]]:
        sent = []
        for action in self.outbox.take():
            assert isinstance(action, SendDatagram) and action.port == PORT
            sent.append((action.host, action.message))
        return sent

    def step(self) -> list[tuple[str, Datagram]]:
        """Go to the next deadline and do what is due."""
        assert self.prober.next_s() >= self.now
        self.now = self.prober.next_s()
        failed = self.prober.advance(self.now)
        if failed is not None:
            self.failed.append(failed)
        return self.sent()

    def start(self) -> tuple[Member, Ping]:
        """Begin a probe: its target and its ping."""
        [(receiver, ping)] = self.step()
        assert isinstance(ping, Ping)
        [target] = [known for known in self.membership.alive() if known.host == receiver]
        return target, ping


def test_one_member_is_probed_per_period_and_all_in_turn() -> None:
    play = Play()
    times, met = [], set()
    for _ in range(9):
        target, ping = play.start()
        times.append(play.now)
        met.add(target.id)
        play.now += 0.01
        play.prober.on_ack(Ack(target, ping.number), play.now)
    assert met == {peer_id(number) for number in range(1, 10)}
    assert [later - earlier for earlier, later in itertools.pairwise(times)] == [
        pytest.approx(PERIOD_S)
    ] * 8
    assert play.failed == [] and play.health.score == 0


def test_a_silent_member_is_pinged_again_and_through_others() -> None:
    play = Play()
    target, ping = play.start()
    began_s = play.now
    relays: set[str] = set()
    numbers = {ping.number}
    for repetition in range(1, REPETITIONS + 1):
        (receiver, again), *requests = play.step()
        assert play.now == pytest.approx(began_s + repetition * TIMEOUT_MIN_S)
        assert receiver == target.host and isinstance(again, Ping)
        numbers.add(again.number)
        assert [message for _, message in requests] == [
            PingRequest(ME, again.number, target.id)
        ] * RELAYS
        relays.update(receiver for receiver, _ in requests)
    assert target.host not in relays and len(relays) > RELAYS
    assert len(numbers) == 1 + REPETITIONS
    play.step()
    assert play.now == pytest.approx(began_s + PERIOD_S)
    assert play.failed == [target]


def test_an_answer_through_a_relay_counts() -> None:
    play = Play()
    target, ping = play.start()
    play.step()
    relay = member(50)
    play.prober.on_ack(Ack(relay, ping.number, target.id), play.now)
    play.start()
    assert play.failed == []


def test_answers_of_other_members_or_to_other_pings_do_not_count() -> None:
    play = Play()
    target, ping = play.start()
    play.prober.on_ack(Ack(member(50), ping.number), play.now)
    play.prober.on_ack(Ack(target, ping.number + 1), play.now)
    play.prober.on_ack(Ack(member(50), ping.number, peer_id(51)), play.now)
    for _ in range(REPETITIONS + 1):
        play.step()
    assert play.failed == [target]


def test_a_late_answer_to_the_first_ping_still_counts() -> None:
    play = Play()
    target, ping = play.start()
    for _ in range(REPETITIONS):
        play.step()
    play.prober.on_ack(Ack(target, ping.number), play.now)
    play.start()
    assert play.failed == []


def fail_with_nacks(play: Play, count: int) -> None:
    _, ping = play.start()
    for _ in range(REPETITIONS):
        play.step()
    for _ in range(count):
        play.prober.on_nack(Nack(member(50), ping.number))
    play.step()


def test_without_answers_the_health_score_rises() -> None:
    play = Play()
    fail_with_nacks(play, 0)
    assert play.health.score == 1
    began_s = play.now
    play.step()
    assert play.now == pytest.approx(began_s + 2 * TIMEOUT_MIN_S)


def test_answers_of_relays_keep_the_health_score() -> None:
    play = Play()
    fail_with_nacks(play, RELAYS * REPETITIONS)
    assert len(play.failed) == 1 and play.health.score == 0


def test_each_answer_lowers_the_health_score() -> None:
    play = Play()
    play.health.worsen()
    target, ping = play.start()
    play.prober.on_ack(Ack(target, ping.number), play.now)
    assert play.health.score == 0


def test_the_timeout_follows_the_round_trip_within_bounds() -> None:
    play = Play()
    assert play.prober.timeout_s == TIMEOUT_MIN_S
    for _ in range(20):
        target, ping = play.start()
        play.now += 0.24
        play.prober.on_ack(Ack(target, ping.number), play.now)
    assert play.prober.rtt_s == pytest.approx(0.24)
    assert play.prober.timeout_s == TIMEOUT_MIN_S
    target, ping = play.start()
    play.prober.on_ack(Ack(target, ping.number), play.now + 5.0)
    assert play.prober.timeout_s == TIMEOUT_MAX_S


@pytest.mark.parametrize("answered", [0, 1])
def test_each_repeated_ping_measures_its_own_round_trip(answered: int) -> None:
    play = Play()
    target, first = play.start()
    (_, again), *_ = play.step()
    assert isinstance(again, Ping)
    play.prober.on_ack(Ack(target, (first, again)[answered].number), play.now + 0.1)
    assert play.prober.rtt_s == pytest.approx((TIMEOUT_MIN_S + 0.1, 0.1)[answered])


def test_answers_of_relays_are_not_measured() -> None:
    play = Play()
    target, ping = play.start()
    play.step()
    play.prober.on_ack(Ack(member(50), ping.number, target.id), play.now)
    assert play.prober.rtt_s == 0.0


def test_a_late_answer_to_a_failed_probe_is_measured() -> None:
    """On overloaded machines all answers are late, so the timeout must grow."""
    play = Play()
    target, ping = play.start()
    for _ in range(REPETITIONS + 1):
        play.step()
    assert play.failed == [target]
    play.prober.on_ack(Ack(member(50), ping.number), play.now + 0.5)
    assert play.prober.timeout_s == TIMEOUT_MIN_S, "somebody else's"
    play.prober.on_ack(Ack(target, ping.number), play.now + 0.5)
    assert play.prober.timeout_s == TIMEOUT_MAX_S


def test_a_slow_network_makes_probes_longer_than_a_period() -> None:
    play = Play()
    target, ping = play.start()
    play.prober.on_ack(Ack(target, ping.number), play.now + 5.0)
    play.start()
    began_s = play.now
    for _ in range(REPETITIONS + 1):
        play.step()
    assert play.now == pytest.approx(began_s + (REPETITIONS + 1) * TIMEOUT_MAX_S)


def test_a_relay_without_an_answer_sends_a_nack() -> None:
    play = Play(count=1)
    play.start()
    play.prober.ping_for(host(2), PORT, PingRequest(member(2), 77, peer_id(1)), play.now)
    requested_s = play.now
    play.sent()
    assert play.step() == [(host(2), Nack(ME, 77))]
    assert play.now == pytest.approx(requested_s + NACK_AFTER_RATIO * TIMEOUT_MIN_S)


def test_a_relay_pings_only_known_members() -> None:
    play = Play()
    play.prober.ping_for(host(2), PORT, PingRequest(member(2), 77, peer_id(999)), play.now)
    assert play.sent() == [(host(2), Nack(ME, 77))]


def test_an_answer_of_another_member_is_not_forwarded() -> None:
    play = Play()
    play.prober.ping_for(host(2), PORT, PingRequest(member(2), 77, peer_id(1)), play.now)
    [(_, ping)] = play.sent()
    assert isinstance(ping, Ping)
    play.prober.on_ack(Ack(member(3), ping.number), play.now)
    assert play.sent() == []


def test_the_number_of_pings_for_others_is_limited() -> None:
    play = Play()
    for number in range(RELAYED_MAX + 5):
        play.prober.ping_for(host(2), PORT, PingRequest(member(2), number, peer_id(1)), play.now)
    assert len(play.sent()) == RELAYED_MAX


def test_after_a_pause_the_current_probe_does_not_fail() -> None:
    play = Play()
    play.start()
    play.now += 50.0
    play.prober.pause(play.now)
    assert play.prober.advance(play.now) is None
    assert play.prober.next_s() == play.now + PERIOD_S


def test_answers_after_a_pause_are_not_measured() -> None:
    play = Play()
    target, ping = play.start()
    for _ in range(REPETITIONS + 1):
        play.step()
    play.now += 50.0
    play.prober.pause(play.now)
    play.prober.on_ack(Ack(target, ping.number), play.now)
    assert play.failed == [target] and play.prober.rtt_s == 0.0


def test_the_score_stays_between_well_and_worst() -> None:
    health = Health()
    health.improve()
    assert (health.score, health.multiplier) == (0, 1)
    for _ in range(HEALTH_MAX + 5):
        health.worsen()
    assert (health.score, health.multiplier) == (HEALTH_MAX, HEALTH_MAX + 1)
    health.improve()
    assert health.score == HEALTH_MAX - 1


def test_a_node_that_is_late_asks_no_others_to_ping() -> None:
    play = Play()
    play.start()
    play.now += 2 * TIMEOUT_MIN_S
    play.prober.advance(play.now)
    assert [type(message) for _, message in play.step()] == [Ping]


def test_a_node_that_was_late_during_a_probe_suspects_nobody() -> None:
    play = Play()
    play.start()
    play.now += PERIOD_S  # the answer waits in its socket
    assert play.prober.advance(play.now) is None
    assert play.health.score == 1
    for _ in range(REPETITIONS + 1):
        play.step()
    assert len(play.failed) == 1
