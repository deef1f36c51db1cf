"""Results by site, compared with the bounds of the sites' links."""

import msgspec
import pytest

from strew_experiments.lab import report
from strew_experiments.lab.bystanders import Observations
from strew_experiments.lab.config import LabConfig, goodput, site_goodput
from strew_experiments.lab.contender import FinishedTransfer
from strew_experiments.lab.network import Crossed
from strew_experiments.lab.result import LabResult, Spent, lab_result
from strew_experiments.lab.sites import Sites

MB = 10**6
SIZE = 10 * MB
COPY_S = SIZE / site_goodput(MB)


def result(
    rates: tuple[int, ...] = (MB,),
    *,
    nat: bool = False,
    inside: int | None = None,
    joined_s: dict[int, float] | None = None,
) -> LabResult:
    """Three sites with one node each."""
    sites = Sites(shape=(3,), rates_bytes_per_s=rates, nat=nat)
    config = LabConfig(nodes=3, size_bytes=SIZE, rate_bytes_per_s=inside, sites=sites)
    transfer = FinishedTransfer(
        started_s=100.0, done_s={1: 1.0, 2: 30.0, 3: 60.0}, joined_s=joined_s or {}, chunks=0
    )
    seen = Observations(
        pings=[(99.0, 9.0), (101.0, 0.06), (110.0, 0.16), (150.0, 0.08), (161.0, 9.0)],
        downloaded=[(100.0, 0), (100 + 4 * COPY_S, SIZE), (170.0, 9 * SIZE)],
    )
    crossed = [Crossed(0, 2 * SIZE), Crossed(15 * MB, MB), Crossed(SIZE, 0)]
    spent = Spent(cpu_s=1.0, rss_peak_bytes=1, origin_link_bytes=SIZE, crossed=crossed, seen=seen)
    return lab_result("strew", 1, config, transfer, spent, 3)


@pytest.mark.parametrize(
    ("rates", "nat", "copies"),
    [
        ((MB,), False, [1, 1]),
        ((MB,), True, [2, 2]),
        ((4 * MB, MB), True, [1, 1]),
        ((MB, 4 * MB), False, [1, 1]),
        ((MB, MB // 5, MB), False, [5, 1]),
        ((MB, MB // 5, MB), True, [5, 1]),
    ],
)
def test_each_site_has_its_bound(rates: tuple[int, ...], nat: bool, copies: list[int]) -> None:
    found = result(rates, nat=nat)
    first, *others = found.sites
    assert first.bound_seconds is first.ratio_to_bound is None
    assert [site.bound_seconds / COPY_S for site in others] == pytest.approx(copies)
    assert found.ratio_to_bound == pytest.approx(60.0 / (max(copies) * COPY_S))


def test_slow_links_inside_the_sites_count_too() -> None:
    found = result(inside=MB // 2)
    assert [site.bound_seconds for site in found.sites] == [SIZE / goodput(MB // 2)] * 3
    assert found.line_seconds == found.bound_seconds


def test_a_late_site_counts_from_its_start_and_delays_no_other() -> None:
    found = result(nat=True, joined_s={3: 40.0})
    _, early, late = found.sites
    assert (early.seconds_last, late.seconds_last) == (30.0, 20.0)
    assert [early.bound_seconds, late.bound_seconds] == pytest.approx([COPY_S, COPY_S])
    assert found.bound_seconds == pytest.approx(40.0 + COPY_S)
    both = result(nat=True, joined_s={2: 5.0, 3: 6.0})
    assert both.bound_seconds == pytest.approx(5.0 + 2 * COPY_S)


def test_the_tables_show_copies_and_what_others_noticed_while_the_clock_ran() -> None:
    runs = [result(), result()]
    head, *rows = report.site_rows(runs)
    assert [row[head.index("entered")] for row in rows] == ["0.000 F", "1.500 F", "1.000 F"]
    assert [row[head.index("left")] for row in rows] == ["2.000 F", "0.100 F", "0.000 F"]
    assert report.between_rows(runs)[1:] == [("strew", "80 ms", "160 ms", "25%")]


def test_a_lab_without_sites_shows_nothing_of_them() -> None:
    transfer = FinishedTransfer(started_s=0.0, done_s={1: 1.0}, chunks=1)
    spent = Spent(cpu_s=1.0, rss_peak_bytes=1, origin_link_bytes=SIZE)
    found = lab_result("strew", 1, LabConfig(nodes=1), transfer, spent, 1)
    assert not {"sites", "between_sites"} & set(msgspec.to_builtins(found))
    assert report.site_rows([found]) == report.between_rows([found]) == []
