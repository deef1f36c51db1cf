"""When an exchange starts, and with which node."""

import math
import random

import pytest

from strew.discovery.gossip.exchange import (
    ANSWER_WITHIN_S,
    BACKOFF,
    JITTER_RATIO,
    NEXT_SEED_S,
    PERIOD_S,
    SECOND_S,
    SILENCE_S,
    Schedule,
)
from strew.discovery.gossip.membership import Membership
from strew.discovery.gossip.protocol import Address, Member
from tests.discovery.gossip.makers import PORT, dead, host, member

ME = member(0)
SEED: Address = ("10.200.0.1", PORT)
OTHER_SEED: Address = ("10.200.0.2", PORT)
OWN: Address = (ME.host, ME.port)


class Play:
    """A schedule, and a clock that the test moves."""

    def __init__(self, seeds: list[Address], *known: Member) -> None:
        self.membership = Membership(ME, random.Random(3), known)
        self.now = 100.0
        self.schedule = Schedule(self.membership, seeds, random.Random(3), self.now)

    def step(self) -> Address | None:
        """Go to the next deadline; returns the partner of an exchange that starts there."""
        assert self.schedule.next_s() >= self.now
        self.now = self.schedule.next_s()
        return self.schedule.advance(self.now)

    def quiet_step(self) -> Address | None:
        """A `step` while datagrams arrive."""
        self.schedule.reset_silence(max(self.now, self.schedule.next_s()))
        self.schedule.reset_silence(math.inf)
        return self.step()


def test_seeds_are_contacted_with_backoff_until_one_answers() -> None:
    play = Play([SEED, OTHER_SEED])
    assert play.schedule.next_s() == play.now
    waits = []
    for _ in range(10):
        partners = set()
        for _ in range(2):
            partner = play.step()
            partners.add(partner)
            failed_s = play.now
            play.schedule.failed(partner, play.now)
            waits.append(play.schedule.next_s() - failed_s)
        assert partners == {SEED, OTHER_SEED}, "each in turn"
    assert not any(waits[::2]), "the other one is asked at once"
    assert BACKOFF.first_s / 2 <= waits[1] <= BACKOFF.first_s
    assert BACKOFF.max_s / 2 <= waits[-1] <= BACKOFF.max_s
    assert not play.schedule.joined


def test_the_second_exchange_comes_soon_and_the_others_with_the_period() -> None:
    play = Play([SEED], member(1))
    pauses = []
    for _ in range(3):
        assert play.quiet_step() is not None
        play.schedule.done(play.now)
        play.schedule.reset_silence(math.inf)
        pauses.append(play.schedule.next_s() - play.now)
    assert play.schedule.joined
    for pause, period in zip(pauses, (SECOND_S, PERIOD_S, PERIOD_S), strict=True):
        assert (1 - JITTER_RATIO) * period <= pause <= (1 + JITTER_RATIO) * period


def test_seeds_that_are_not_members_are_contacted_soon() -> None:
    """Each seed may know another part of a starting fleet."""
    play = Play([SEED, OTHER_SEED, (host(1), PORT)], member(1))
    partners = []
    for _ in range(4):
        partner = play.quiet_step()
        partners.append(partner)
        play.schedule.done(play.now)
        play.schedule.reset_silence(math.inf)
        if len({SEED, OTHER_SEED} - set(partners)) > 0:
            assert play.schedule.next_s() - play.now <= (1 + JITTER_RATIO) * NEXT_SEED_S
    assert {SEED, OTHER_SEED} <= set(partners[:3])
    assert partners[3] == (host(1), PORT), "then with members"


def test_a_seed_that_does_not_answer_is_not_contacted_again_at_once() -> None:
    play = Play([SEED, OTHER_SEED], member(1))
    first = play.quiet_step()
    play.schedule.done(play.now)
    second = play.quiet_step()
    assert {first, second} == {SEED, OTHER_SEED}
    play.schedule.failed(second, play.now)
    assert play.quiet_step() == (host(1), PORT)


def test_only_one_exchange_is_in_progress_and_it_has_a_timeout() -> None:
    play = Play([SEED])
    assert play.step() == SEED
    assert play.schedule.awaits(SEED) and not play.schedule.awaits(OTHER_SEED)
    assert play.schedule.next_s() == play.now + ANSWER_WITHIN_S
    play.schedule.start_now(play.now)
    assert play.schedule.advance(play.now) is None
    assert play.step() is None
    assert not play.schedule.awaits(SEED)
    assert play.schedule.next_s() > play.now


def test_the_second_message_has_its_own_timeout() -> None:
    play = Play([SEED])
    play.step()
    play.schedule.extend(play.now + 9.0)
    assert play.schedule.next_s() == play.now + 9.0 + ANSWER_WITHIN_S


def test_a_failure_at_another_address_is_ignored() -> None:
    play = Play([SEED])
    play.step()
    play.schedule.failed(OTHER_SEED, play.now)
    assert play.schedule.awaits(SEED)


def test_the_own_address_is_not_a_seed() -> None:
    play = Play([OWN])
    assert play.schedule.next_s() == math.inf
    assert play.schedule.advance(1e9) is None


def test_every_fourth_exchange_goes_to_a_seed_that_is_not_a_member() -> None:
    play = Play([SEED, (host(1), PORT)], member(1), member(2))
    partners = []
    for _ in range(40):
        partner = play.quiet_step()
        assert partner is not None
        partners.append(partner)
        play.schedule.done(play.now)
    later = partners[1:]
    assert set(later) == {SEED, (host(1), PORT), (host(2), PORT)}
    assert 8 <= later.count(SEED) <= 12


def test_before_joining_seeds_and_saved_members_are_contacted_in_turn() -> None:
    play = Play([SEED], member(1))
    partners = []
    for _ in range(4):
        partner = play.quiet_step()
        assert partner is not None
        partners.append(partner)
        play.schedule.failed(partner, play.now)
    assert partners == [SEED, (host(1), PORT)] * 2


def test_silence_starts_one_exchange() -> None:
    play = Play([], member(1))
    play.schedule.reset_silence(play.now)
    silent_since_s = play.now
    first_s = play.schedule.next_s()
    assert first_s <= silent_since_s + SILENCE_S
    while play.step() is None or play.now < silent_since_s + SILENCE_S:
        play.schedule.done(play.now)
        play.schedule.reset_silence(silent_since_s)
    assert play.now == pytest.approx(silent_since_s + SILENCE_S)
    play.schedule.done(play.now)
    assert play.schedule.next_s() > play.now + SILENCE_S * (1 - JITTER_RATIO) / 2


def test_a_member_that_returns_during_an_exchange_is_the_next_partner() -> None:
    play = Play([SEED], member(2))
    assert play.step() == SEED
    play.schedule.returned((member(2).host, member(2).port), play.now)
    play.schedule.done(play.now)
    assert play.step() == (host(2), PORT)


def test_without_living_members_and_seeds_no_exchange_is_due() -> None:
    play = Play([], member(1))
    play.membership.apply(dead(1), 0.0)
    assert play.schedule.next_s() == math.inf
