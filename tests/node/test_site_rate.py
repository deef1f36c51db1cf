"""Machines of a site divide its rate limit by the claims that they flood."""

from __future__ import annotations

import math

import pytest
from msgspec.structs import replace

from strew.node.site_rate import LIFE_S, RENEW_S, SiteRate
from strew.protocol.pacing import CLAIMS_MAX, Claim

ALL = math.inf


class Site:
    """Machines in a row, each linked with the next."""

    def __init__(self, *limits: int | None) -> None:
        self.machines = [SiteRate(f"m{place}", limit, 0) for place, limit in enumerate(limits)]
        self.demands = [(0.0, 0.0)] * len(limits)
        self.dead: set[int] = set()
        self.now = 0.0
        self.messages = 0

    def run(self, seconds: float = 1.0) -> list[tuple[float, float]]:
        for _ in range(round(10 * seconds)):
            self.now += 0.1
            for place, machine in enumerate(self.machines):
                claims = (
                    [] if place in self.dead else machine.update(*self.demands[place], self.now)
                )
                self.messages += bool(claims)
                for neighbour in self.machines[max(0, place - 1) : place + 2]:
                    neighbour.on_claims(claims, self.now)
        return [machine.shares() for machine in self.machines]


def test_a_site_without_a_limit_sends_nothing() -> None:
    site = Site(None, None)
    site.demands[0] = (ALL, ALL)
    assert site.run() == [(ALL, ALL)] * 2
    assert site.messages == 0


def test_the_lowest_limit_holds_and_a_lone_gateway_gets_all_of_it() -> None:
    site = Site(None, 5000, None, 1200)
    site.demands[0] = (0.0, ALL)
    assert site.run()[0] == (1200, 1200)
    assert site.run(3 * LIFE_S)[0] == (1200, 1200)


def test_each_direction_is_divided_by_demand() -> None:
    site = Site(1200, 1200, 1200)
    site.demands = [(ALL, ALL), (200.0, 0.0), (ALL, ALL)]
    first, second, third = site.run()
    assert first == third == (500, 600)
    assert second[0] == 200
    site.demands[2] = (0.0, 0.0)
    assert site.run()[0] == (1000, 1200)


def test_the_share_and_the_limit_of_a_dead_machine_end() -> None:
    site = Site(None, 3000, 1200)
    site.demands = [(ALL, 0.0), (0.0, 0.0), (ALL, 0.0)]
    assert site.run()[0][0] == 600
    site.dead.add(2)
    assert site.run(LIFE_S + 1)[0][0] == 3000


def test_an_idle_site_repeats_only_one_claim() -> None:
    site = Site(*[1200] * 5)
    site.run(LIFE_S + RENEW_S)
    site.messages = 0
    site.run(4 * RENEW_S)
    assert site.messages <= 4 * 5


def test_a_new_peer_gets_the_claims_with_the_time_that_is_left() -> None:
    site = Site(1200, None)
    site.run(2.0)
    [claim] = site.machines[1].known(site.now)
    assert claim.limit == 1200 and claim.life_ms < 1000 * (LIFE_S - 1)


def test_claims_are_limited_in_number_and_in_time() -> None:
    rate = SiteRate("me", None, 0)
    rate.on_claims([Claim(str(n), 1, 1 << 60, 99, 1, 1) for n in range(2 * CLAIMS_MAX)], 0.0)
    assert len(rate.update(ALL, ALL, 0.0)) == CLAIMS_MAX
    rate.update(ALL, ALL, LIFE_S)
    assert rate.shares() == (ALL, ALL)


def test_a_changed_limit_holds_in_the_whole_site_at_once() -> None:
    site = Site(None, 5000, None)
    site.demands[0] = (0.0, ALL)
    for limit, share in ((1200, 1200), (9000, 5000), (None, 5000)):
        site.machines[2].set_limit(limit)
        assert site.run()[0] == (share, share)
    site.machines[1].set_limit(None)
    assert site.run() == [(ALL, ALL)] * 3


@pytest.mark.parametrize("way", [0, 1], ids=["up", "down"])
def test_a_demand_is_claimed_when_it_has_changed_and_holds_while_it_lasts(way: int) -> None:
    site = Site(1200, None, None)

    def share_of_first(demand: float, seconds: float = 1.0) -> float:
        site.demands = [(ALL, ALL), (0.0, 0.0), (0.0, demand) if way else (demand, 0.0)]
        return site.run(seconds)[0][way]

    assert share_of_first(0) == 1200
    assert site.machines[2].shares()[way] == 600  # it may begin with that
    assert share_of_first(100) == 1100
    assert share_of_first(110) == 1100
    assert share_of_first(200, 2 * LIFE_S) == 1000
    assert site.machines[2].shares()[way] == 200


def test_only_a_newer_claim_of_another_machine_is_passed_on_and_only_once() -> None:
    rate = SiteRate("me", None, 0)
    for node, version, is_news in (
        ("a", 2, True),
        ("a", 2, False),
        ("a", 1, False),
        ("me", 9, False),
    ):
        rate.on_claims([claim := Claim(node, version, 4000, 99, 1, 1)], 0.0)
        assert rate.has_news == is_news
        assert rate.update(0, 0, 1.0) == [replace(claim, life_ms=3000)] * is_news
    assert not rate.known(4.0)
