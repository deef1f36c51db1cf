"""Rare searches for garbage. Each test has a Python of its own, whose memory it can double."""

import subprocess
import sys

import pytest

CHURN = """
import collections, gc, sys
from strew.api.server.turns import rare_full_collections

has_cycles, living = sys.argv[1] == "True", collections.deque(maxlen=20_000)
gc.collect()
first = most = sys.getallocatedblocks()
searches = gc.get_stats()[2]["collections"]
with rare_full_collections():
    for _ in range(first // 2500):
        for _ in range(10_000):
            living.append(item := [])
            if has_cycles:
                item.append(item)
        most = max(most, sys.getallocatedblocks())
        if len(living) == living.maxlen:
            living.clear()
print(most / first, gc.get_stats()[2]["collections"] - searches)
"""


@pytest.mark.parametrize("has_cycles", [True, False])
def test_all_objects_are_searched_only_if_memory_has_grown(has_cycles: bool) -> None:
    words = [sys.executable, "-c", CHURN, str(has_cycles)]
    growth, searches = subprocess.check_output(words, text=True).split()
    assert float(growth) < 3
    assert (int(searches) > 0) == has_cycles
