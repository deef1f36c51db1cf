"""Rare searches for garbage. Each test has a Python of its own, whose memory it can double."""

import subprocess
import sys

import pytest

from strew.api.server.loop_turns import SMALL_BLOCKS

pytestmark = pytest.mark.slow

CHURN = """
import collections, gc, sys
from strew.api.server.loop_turns import rare_full_collections

has_cycles, living = sys.argv[1] == "True", collections.deque(maxlen=20_000)
ballast = [str(number) for number in range(int(sys.argv[2]))]
gc.collect()
first = most = sys.getallocatedblocks()
searches = gc.get_stats()[2]["collections"]
with rare_full_collections():
    for _ in range(first // 5000):
        for _ in range(10_000):
            living.append(item := [])
            if has_cycles:
                item.append(item)
        most = max(most, sys.getallocatedblocks())
        if len(living) == living.maxlen:
            living.clear()
print(most / first, gc.get_stats()[2]["collections"] - searches)
"""


def churn(has_cycles: bool, ballast: int) -> tuple[float, int]:
    """By what factor the memory has grown at most, and how often all objects were searched."""
    words = [sys.executable, "-c", CHURN, str(has_cycles), str(ballast)]
    growth, searches = subprocess.check_output(words, text=True).split()
    return float(growth), int(searches)


@pytest.mark.parametrize("has_cycles", [True, False])
def test_all_objects_are_searched_only_if_memory_has_grown(has_cycles: bool) -> None:
    growth, searches = churn(has_cycles, ballast=SMALL_BLOCKS)
    assert growth < 2.5
    assert (searches > 0) == has_cycles


def test_a_small_process_keeps_little_garbage() -> None:
    assert churn(True, ballast=SMALL_BLOCKS // 2)[0] < 1.5
