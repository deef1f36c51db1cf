"""The window of a stream follows the node's rate, and widens only behind a queue of others."""

import math
from collections.abc import Callable

import pytest

from strew.net.payload.stream_window import IDLE_S, RTT_MAX_S, SHARE_BYTES, WIDER, StreamWindow

RATE, RTT_S, SLACK_S, MINIMUM = 100e6, 0.0001, 0.0018, 10_000
USUAL = 100_000
"""Half of the rate, for two round trips and the slack."""


def course(stream: StreamWindow, rate_of: Callable[[int], float], backlog=True) -> list[int]:
    """The windows of 30 s as multiples of the usual one, if each gives this rate."""
    now, arrived_bytes, factors = 0.0, 0, []
    while now < 30.0:
        stream.has_backlog |= backlog
        window = stream.look(RATE, RTT_S, SLACK_S, MINIMUM, arrived_bytes, now)
        arrived_bytes += int(rate_of(window) * (stream.due_s - now))
        now = stream.due_s
        factors.append(round(window / USUAL))
    return factors


@pytest.mark.parametrize(
    ("rate", "rtt_s", "window"),
    [(RATE, RTT_S, USUAL), (0.0, RTT_S, MINIMUM), (RATE, 1.0, RATE * (RTT_MAX_S + SLACK_S / 2))],
)
def test_a_window_carries_half_of_the_rate(rate: float, rtt_s: float, window: float) -> None:
    assert StreamWindow().look(rate, rtt_s, SLACK_S, MINIMUM, 0, 0) == pytest.approx(window, abs=1)


@pytest.mark.parametrize("rate", [RATE / 2, RATE / 100])
def test_neither_a_quick_stream_nor_a_slow_link_has_a_trial(rate: float) -> None:
    assert set(course(StreamWindow(), lambda window: rate)) == {1}


def test_a_stream_that_keeps_up_with_its_sender_has_no_trial() -> None:
    assert set(course(StreamWindow(), lambda window: USUAL / 0.015, backlog=False)) == {1}


def test_a_window_behind_a_queue_stays_wider_until_its_stream_ends() -> None:
    stream = StreamWindow()
    assert min(course(stream, lambda window: min(window / 0.03, RATE / 2))[30:]) == WIDER**2
    window = stream.look(RATE, RTT_S, SLACK_S, MINIMUM, 1 << 40, stream.due_s + IDLE_S + 1)
    assert window == pytest.approx(USUAL, abs=1)


def test_a_trial_that_only_doubles_the_rate_is_undone_and_seldom_repeated() -> None:
    factors = course(StreamWindow(), lambda window: min(window, 2 * USUAL) / 0.01)
    assert set(factors) == {1, WIDER}
    assert factors.count(WIDER) < 0.05 * len(factors)


@pytest.mark.parametrize("rtt_s", [0.002, 0.02, 0.1])
def test_a_distant_connection_with_both_streams_fills_the_link(rtt_s: float) -> None:
    stream, link, rate, now, arrived_bytes = StreamWindow(), 7e6, 0.0, 0.0, 0
    stream.is_only, stream.rtt_max_s = True, math.inf
    while now < 10.0:
        rate = min(link, stream.look(rate, rtt_s, SLACK_S, MINIMUM, arrived_bytes, now) / rtt_s)
        arrived_bytes, now = arrived_bytes + int(rate * (stream.due_s - now)), stream.due_s
    assert rate == link


def test_a_long_first_run_does_not_wait_behind_the_smallest_window() -> None:
    stream = StreamWindow()
    stream.run_bytes = 4_000_000
    assert stream.look(0.0, 0.002, SLACK_S, MINIMUM, 0, 0.0) == 160_000
    assert stream.look(0.0, 0.002, SLACK_S, MINIMUM, 4_000_000, 8.0) == SHARE_BYTES


@pytest.mark.parametrize("rtt_s", [0.001, 0.005, 0.012])
def test_a_link_that_was_made_behind_payload_gets_the_window_of_its_neighbours(rtt_s) -> None:
    stream, half = StreamWindow(), 1.25e6
    stream.is_in_network = True
    for tenth in range(30):
        window = stream.look(2 * half, rtt_s, SLACK_S, 17_896, int(half * tenth / 10), tenth / 10)
    assert 17_896 <= window < 1.1 * 17_896


@pytest.mark.parametrize("rtt_s", [0.001, 0.003, 0.03, 0.2])
def test_a_distant_stream_doubles_at_first_and_then_queues_as_much_as_a_near_one(rtt_s) -> None:
    stream, half = StreamWindow(), 1.25e6
    stream.rtt_max_s = math.inf
    windows = [
        stream.look(2 * half, rtt_s, SLACK_S, MINIMUM, int(half * tenth / 10), tenth / 10)
        for tenth in range(30)
    ]
    assert windows[1] >= 2 * half * rtt_s
    assert SHARE_BYTES < windows[-1] - half * rtt_s < 1.2 * SHARE_BYTES + 0.1 * half * rtt_s
