"""Draws and rosters."""

import random
from collections import Counter

from strew.tracker.state.leases import SampledSet, SwarmRoster
from tests.discovery.announce.makers import peer_id


def test_a_draw_is_a_set_whatever_the_order_of_changes() -> None:
    rng = random.Random(4)
    draw, model = SampledSet(), set()
    for _ in range(2000):
        peer = peer_id(rng.randrange(40))
        if rng.random() < 0.5:
            draw.add(peer)
            model.add(peer)
        else:
            draw.discard(peer)
            model.discard(peer)
        assert len(draw) == len(model)
    assert set(draw.drawn(100, rng)) == model
    assert all((peer_id(n) in draw) == (peer_id(n) in model) for n in range(40))


def test_a_draw_is_fair_and_without_repetition() -> None:
    rng = random.Random(4)
    draw = SampledSet()
    for number in range(20):
        draw.add(peer_id(number))
    seen: Counter[str] = Counter()
    for _ in range(2000):
        drawn = draw.drawn(5, rng)
        assert len(set(drawn)) == 5
        seen.update(drawn)
    assert all(400 < count < 600 for count in seen.values())


def test_an_empty_roster_has_no_zones_left() -> None:
    roster = SwarmRoster()
    roster.put(peer_id(1), "a", complete=True)
    roster.put(peer_id(1), "b", complete=True)
    roster.listed((peer_id(1),))
    assert roster.has_holder and len(roster) == 1
    roster.discard(peer_id(1))
    roster.discard(peer_id(1))
    assert not roster.has_holder and len(roster) == 0
    assert not roster._zones and not roster._handed
