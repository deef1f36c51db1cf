"""The controller of background transfers, on a fluid model of one bottleneck."""

from __future__ import annotations

import random
from collections import deque
from dataclasses import dataclass, field

import pytest

from strew.node.yielding import RATE_MIN, REBASE_S, STEPS, BaseDelay, Yielding

MBIT = 1e6 / 8


@dataclass
class Course:
    """The share of the link that background chunks took, and the queue, at each step."""

    shares: list[float] = field(default_factory=list)
    queues_s: list[float] = field(default_factory=list)

    def share(self, begin: float, end: float) -> float:
        part = self.shares[int(begin * len(self.shares)) : int(end * len(self.shares))]
        return sum(part) / len(part)

    @property
    def queue_p95_s(self) -> float:
        return sorted(self.queues_s)[int(0.95 * len(self.queues_s))]


def run(
    link_per_s: float,
    rtt_s: float,
    rounds: int = 300,
    receivers: int = 1,
    other: tuple[float, float] = (0.0, 0.0),
    paced: float = 0.0,
) -> Course:
    """During the part `other` of the time, a download keeps 1.6 round trips of data in flight.
    Or it begins with the share `paced` of the link, and sets its rate as BBR does."""
    rng, course = random.Random(1), Course()
    controllers = [Yielding(rtt_s, 0.0) for _ in range(receivers)]
    step_s, steps = controllers[0].step_s, rounds * STEPS
    rates = deque([[0.0] * receivers] * max(1, round(rtt_s / step_s)))
    arrivals: list[deque[float]] = [deque(maxlen=STEPS) for _ in controllers]
    probes: deque[tuple[float, float]] = deque()
    queue_s = 0.0
    delivered = deque([paced * link_per_s], maxlen=10 * STEPS)
    for step in range(steps):
        now, sent = step * step_s, rates.popleft()
        offered = sum(sent) + 1.0
        if other[0] <= step / steps < other[1]:
            if paced:
                gain = {0: 1.25, 1: 0.75}.get(step // STEPS % 8, 1.0)
                offered += gain * max(delivered)
            else:
                offered += 1.6 * link_per_s * rtt_s / (rtt_s + queue_s)
        passed = min(offered, link_per_s) if queue_s == 0.0 else link_per_s
        queue_s = max(0.0, queue_s + (offered / link_per_s - 1) * step_s)
        if paced:  # the buffer is short
            queue_s = min(queue_s, 0.15 * rtt_s)
            delivered.append(passed * (1 - sum(sent) / offered))
        probes.append((now + queue_s, queue_s + rng.expovariate(1000.0)))
        returned = []
        while probes and probes[0][0] <= now:
            returned.append(probes.popleft()[1])
        for controller, rate, arrived in zip(controllers, sent, arrivals, strict=True):
            arrived.append(passed * rate / offered)
            for sample in returned:
                controller.add_sample(sample)
            controller.step(sum(arrived) / len(arrived), now)
        rates.append([controller.bytes_per_s for controller in controllers])
        course.shares.append(passed * sum(sent) / offered / link_per_s)
        course.queues_s.append(queue_s)
    return course


LINKS = [(2, 0.06), (20, 0.06), (100, 0.15), (20, 0.6), (1000, 0.01), (10_000, 0.08)]


@pytest.mark.parametrize("receivers", [1, 3])
@pytest.mark.parametrize(("mbit", "rtt_s"), LINKS)
def test_an_idle_link_is_filled_with_a_short_queue(mbit: int, rtt_s: float, receivers: int) -> None:
    course = run(mbit * MBIT, rtt_s, receivers=receivers)
    assert course.share(0.25, 1.0) > 0.95
    assert course.queue_p95_s < 2 * Yielding(rtt_s, 0.0).target_s


@pytest.mark.parametrize(("mbit", "rtt_s"), LINKS)
def test_another_download_gets_the_link_and_gives_it_back(mbit: int, rtt_s: float) -> None:
    course = run(mbit * MBIT, rtt_s, rounds=600, other=(0.2, 0.5))
    assert course.share(0.3, 0.5) < 0.15
    assert course.share(0.4, 0.5) * mbit * MBIT > 0.9 * RATE_MIN
    assert course.share(0.75, 1.0) > 0.9


@pytest.mark.parametrize("receivers", [1, 3])
@pytest.mark.parametrize(("mbit", "rtt_s"), [(100, 0.15), (10_000, 0.08)])
def test_a_download_that_builds_no_long_queue_gets_the_link(
    mbit: int, rtt_s: float, receivers: int
) -> None:
    course = run(mbit * MBIT, rtt_s, receivers=receivers, other=(0.0, 1.0), paced=0.1)
    assert course.share(0.5, 1.0) < 0.1


@pytest.mark.parametrize(("packets_rtt_s", "queued_s"), [(0.052, 0.002), (0.3, 0.1), (0.001, 0.1)])
def test_a_busy_process_is_not_taken_for_a_queue(packets_rtt_s: float, queued_s: float) -> None:
    found_s = BaseDelay(0.05).queued_s(0.15, 0.0, is_starved=False, packets_rtt_s=packets_rtt_s)
    assert found_s == pytest.approx(queued_s)


def test_a_longer_route_becomes_the_base_only_while_the_link_is_starved() -> None:
    base = BaseDelay(0.05)
    for second in range(int(3 * REBASE_S)):
        assert base.queued_s(0.08, second, is_starved=False) == pytest.approx(0.03)
    for second in range(int(3 * REBASE_S), int(4 * REBASE_S) + 1):
        base.queued_s(0.08, second, is_starved=True)
    assert base.queued_s(0.09, 5 * REBASE_S, is_starved=False) == pytest.approx(0.01)
    assert base.queued_s(0.05, 5 * REBASE_S, is_starved=False) == 0.0
