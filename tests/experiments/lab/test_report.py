"""The tables and the chart of a lab."""

from xml.etree import ElementTree

from strew_experiments.lab import report
from strew_experiments.lab.config import Kill, LabConfig, Late, Slow
from strew_experiments.lab.contender import FinishedTransfer, FirstByte
from strew_experiments.lab.result import LabResult, Spent, lab_result
from strew_experiments.lab.ways import WAYS

CONFIG = LabConfig(nodes=2, size_bytes=100 << 20, rate_bytes_per_s=12_500_000)


def result(name: str, last_s: float, config: LabConfig = CONFIG) -> LabResult:
    transfer = FinishedTransfer(
        started_s=0.0, done_s={1: 9.0, 2: last_s}, chunks=100, duplicate_bytes=0
    )
    spent = Spent(cpu_s=1.0, rss_peak_bytes=50 << 20, origin_link_bytes=110 << 20)
    return lab_result(name, 1, config, transfer, spent, 2)


def test_one_run_is_one_row() -> None:
    head, row = report.rows([result("strew", 9.5)])
    cells = dict(zip(head, row, strict=True))
    assert cells["contender"] == "strew"
    assert (cells["last"], cells["last/line"]) == ("9.50 s", "1.124")
    assert (cells["card"], cells["duplicates"]) == ("1.100 F", "0.00 %")
    assert (cells["card in"], cells["cores"]) == ("0.000 F", "0 %")
    assert (cells["memory"], cells["verified"]) == ("50.0 MiB", "2 of 2")
    assert report.kind_rows([result("strew", 9.5)]) == []


def test_several_rounds_are_shown_as_median_and_range() -> None:
    runs = [result("strew", 9.5), result("nginx", 30.0), result("strew", 9.7), result("strew", 9.6)]
    head, strew, nginx = report.rows(runs)
    ratio = head.index("last/line")
    assert (strew[0], nginx[0]) == ("strew", "nginx")
    assert strew[ratio] == "1.136 (1.124 to 1.148)"
    assert strew[head.index("last")] == "9.60 s"


def test_kinds_of_machines_have_their_own_rows() -> None:
    config = LabConfig(
        nodes=2,
        size_bytes=100 << 20,
        rate_bytes_per_s=12_500_000,
        slow=Slow(0.5, 3_125_000),
        kill=Kill(1, 0.5),
        neighbours=24,
    )
    head, fast, slow = report.kind_rows([result("strew", 40.0, config)])
    assert fast[head.index("machines")] == "fast" and slow[head.index("machines")] == "slow"
    words = report.words_of(config)
    assert "1 of them 2.98 MiB/s = 25 Mbit/s" in words
    assert "node 1 killed after 0.5 s" in words and "at most 24 neighbours" in words


def test_what_it_is_measured_by() -> None:
    line, bound, *_ = report.against(result("strew", 9.5))
    assert "99.27 Mbit/s of goodput" in line and "M = 100" in bound
    unshaped = LabConfig(nodes=2, rate_bytes_per_s=None, late=Late(0.5, 1.0))
    assert report.against(result("strew", 9.5, unshaped)) == [
        "links have no limit: no bound to compare with"
    ]
    assert "unshaped links" in report.words_of(unshaped)


def test_the_picture_has_a_curve_for_each() -> None:
    runs = [result("strew", 9.5), result("aria2", 12.0), result("strew", 10.0)]
    picture = report.picture(runs, CONFIG)
    ElementTree.fromstring(picture)
    assert all(word in picture for word in ("strew", "aria2", "F/B"))


def test_the_output_says_what_starts_the_clock() -> None:
    assert report.words_of(CONFIG).endswith("the clock starts with the publication")
    assert report.way_rows([result("strew", 9.5)]) == []
    config = LabConfig(nodes=2, way=WAYS["push-node"])
    assert "the clock starts with 'strew push' on" in report.words_of(config)
    assert "from the command" in report.against(result("strew", 9.5, config))[2]


def test_mirrors_are_shown_without_the_killed_reader() -> None:
    config = LabConfig(nodes=3, size_bytes=100 << 20, way=WAYS["mirror-url"], kills_reader=True)
    transfer = FinishedTransfer(
        started_s=0.0,
        done_s={1: 9.0, 3: 10.0},
        chunks=0,
        source_sent_bytes=101 << 20,
        first_bytes={1: FirstByte(0.3, 3 << 20), 2: FirstByte(0.1, 1 << 20)},
        killed_reader=2,
    )
    spent = Spent(cpu_s=1.0, rss_peak_bytes=0, origin_link_bytes=0)
    run = lab_result("strew", 1, config, transfer, spent, 2)
    assert (run.nodes, run.seconds_each, run.killed_reader) == (2, (9.0, 10.0), 2)
    assert run.bound_seconds == run.line_seconds
    assert dict(zip(*report.way_rows([run]), strict=True)) == {
        "contender": "strew",
        "median/line": "1.124",
        "source sent": "1.010 F",
        "API requests": "-",
        "first byte": "0.30 s",
        "sent by then": "0.030 F",
    }
