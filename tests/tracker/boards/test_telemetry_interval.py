"""How often nodes are to tell: by the size of the fleet, and by how much the tracker can do."""

import pytest

from strew.tracker.boards.telemetry_interval import (
    LATE_S,
    NEXT_MAX_S,
    NEXT_MIN_S,
    SPREAD,
    STRAIN_MAX,
    TELEMETRY_COST_S,
    TELEMETRY_SHARE,
    TOGETHER_S,
    TelemetryInterval,
)


def test_a_large_fleet_costs_no_more_than_its_share() -> None:
    pace = TelemetryInterval()
    for machines in (0, 8, 100, 2000):
        pace.update(machines, 0.0)
        assert pace.wait_s == max(NEXT_MIN_S, machines * TELEMETRY_COST_S / TELEMETRY_SHARE)
    pace.update(10**9, 0.0)
    assert pace.wait_s == NEXT_MAX_S


def test_a_tracker_that_waits_for_a_processor_is_told_less() -> None:
    pace, calm = TelemetryInterval(), TelemetryInterval()
    for _ in range(20):
        pace.update(100, 2 * LATE_S)
        calm.update(100, LATE_S / 100)
    assert pace.wait_s == pytest.approx(3 * calm.wait_s, rel=0.02)
    for _ in range(20):
        pace.update(100, 100.0)
        calm.update(100, 0.0)
    assert pace.wait_s == pytest.approx(STRAIN_MAX * calm.wait_s, rel=0.01)
    for _ in range(60):
        pace.update(100, 0.0)
    assert pace.wait_s == pytest.approx(calm.wait_s, rel=0.01), "it recovers"


def test_one_late_moment_says_little() -> None:
    pace = TelemetryInterval()
    pace.update(100, 3 * LATE_S)
    assert pace.wait_s < 2 * 100 * TELEMETRY_COST_S / TELEMETRY_SHARE


def test_a_small_fleet_tells_as_often_as_ever() -> None:
    pace = TelemetryInterval()
    for _ in range(20):
        pace.update(4, 100.0)
    assert pace.wait_s == NEXT_MIN_S


def test_machines_that_begin_together_do_not_tell_together() -> None:
    pace = TelemetryInterval()
    pace.update(1000, 0.0)
    pace.note_rate(1e8)
    waits = [pace.next_s(7.1) for _ in range(100)]
    assert max(waits) - min(waits) > SPREAD * pace.wait_s * 0.9
    assert sum(waits) / 100 == pytest.approx(pace.wait_s + TOGETHER_S / 2, rel=0.01)
    assert all((7.1 + wait) % TOGETHER_S == pytest.approx(0.0, abs=1e-6) for wait in waits)


@pytest.mark.parametrize(("mbit", "least_s", "most_s"), [(2, 7.0, 12.0), (100, 0.75, 1.5)])
def test_telemetry_gives_way_to_slow_payload(mbit: int, least_s: float, most_s: float) -> None:
    interval = TelemetryInterval()
    interval.update(24, 0.0)
    for _ in range(50):
        interval.note_rate(mbit * 1e6 / 8)
    assert least_s <= interval.next_s(0.0) <= most_s
    interval.update(0, 0.0)
    assert interval.wait_s >= least_s, "a node that obeys is not silent"


@pytest.mark.parametrize(("late_s", "announce_s"), [(0.0, 0.0), (0.5, 30.0)])
def test_a_tracker_that_falls_behind_asks_for_fewer_announces(late_s, announce_s) -> None:
    interval = TelemetryInterval()
    interval.update(1000, late_s)
    assert interval.announce_s == announce_s


@pytest.mark.parametrize("machines", [56, 112, 200])
def test_reports_on_slow_links_do_not_grow_with_the_fleet(machines: int) -> None:
    interval = TelemetryInterval()
    interval.update(machines, 0.0)
    interval.note_rate(1e6 / 8)
    assert sum(1 / interval.next_s(0.0) for _ in range(machines)) < 1.2
    assert interval.next_s(0.0, is_origin=True) < 6.0
