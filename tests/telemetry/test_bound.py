"""The least time of a fleet with equal links."""

import pytest

from strew.telemetry.bound import BoundedDownload, equal_links_s, ratio_of
from strew_experiments.sim import bounds


@pytest.mark.parametrize(
    ("nodes", "rounds"), [(1, 100), (2, 101), (3, 101), (4, 102), (8, 103), (1000, 109)]
)
def test_the_bound_follows_from_chunks_and_the_logarithm(nodes: int, rounds: int) -> None:
    assert equal_links_s(50.0, nodes, 100) == pytest.approx(0.5 * rounds)
    assert bounds.equal_links_s(5000.0, 100, nodes, 100.0) == pytest.approx(0.5 * rounds)


def test_the_bound_counts_at_least_one_node_and_chunk() -> None:
    assert equal_links_s(50.0, 0, 0) == 50.0


def test_a_duration_is_compared_with_a_bound_that_is_longer_than_the_fixed_costs() -> None:
    assert ratio_of(30.0, 25.0) == 1.2
    assert ratio_of(1.1, 0.01) is None, "an update of one small file"
    assert ratio_of(None, 25.0) is ratio_of(30.0, None) is None


def test_only_machines_that_had_to_download_from_the_beginning_are_compared() -> None:
    fetch = BoundedDownload(wanted_bytes=1e9, done_s=30.0, rate_down=0.0, fastest=1e8)
    assert fetch.is_compared
    assert not fetch._replace(wanted_bytes=0).is_compared, "it was there already"
    assert not fetch._replace(began_s=300.0).is_compared, "it was started later"
