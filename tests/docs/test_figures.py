"""`make figures` writes only complete measurements of one source, and the same into both pages."""

import json
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import pytest

from bench.cases import in_fleet
from bench.manual.__main__ import measure
from bench.manual.measurements import GROWTH, MEASUREMENTS, Measurement
from bench.manual.record import Conditions, Record, conditions_of
from bench.manual.running import ROOT, FiguresError, Samples, Series
from bench.manual.tables import (
    MANUAL,
    README,
    SECTIONS,
    blocks_in,
    blocks_of,
    measurements_of,
    plot_of,
    write_pages,
)

CONDITIONS = Conditions("c0ffee00" * 5, "2 x Xeon", "Linux 6.1", "Python 3.11.2", "boot")
SERIES = Series([9.0, 1.0, 2.0], "s")


class AnySamples(Samples):
    """Has every quantity."""

    def __missing__(self, name: str) -> Series:
        return SERIES


RESULTS = {name: AnySamples() for name in MEASUREMENTS}


@pytest.fixture
def pages(tmp_path: Path) -> Path:
    (tmp_path / "docs").mkdir()
    for page in (MANUAL, README):
        shutil.copy(ROOT / page, tmp_path / page)
    return tmp_path


def test_the_readme_has_the_figures_of_the_manual() -> None:
    headline = blocks_in(ROOT / README)
    assert {"largest-fleet", "large-push"} <= headline.keys()
    assert headline.items() <= blocks_in(ROOT / MANUAL).items()


def test_medians_replace_only_the_text_between_markers(pages: Path) -> None:
    write_pages(pages, blocks_of(RESULTS, CONDITIONS))
    assert "| 2.0 s (1.0 to 9.0) † | **2.00** |" in blocks_in(pages / MANUAL)["transfers"]
    for page in (MANUAL, README):
        assert "commit c0ffee00," in blocks_in(pages / page)["large-push"]
    write_pages(pages, blocks_in(ROOT / MANUAL))
    for page in (MANUAL, README):
        assert (pages / page).read_text().split() == (ROOT / page).read_text().split()


def test_only_sections_with_all_their_measurements_are_written(pages: Path) -> None:
    before = blocks_in(pages / MANUAL)
    names = [*measurements_of(["fleets"]), "growth-200"]
    write_pages(pages, blocks_of({name: AnySamples() for name in names}, CONDITIONS))
    assert dict(blocks_in(pages / MANUAL).items() - before.items()).keys() == {"fleets"}
    assert measurements_of(SECTIONS) == list(MEASUREMENTS)


def test_the_plot_has_a_point_for_each_fleet_in_proportion_to_its_time() -> None:
    def fleet(nodes: int) -> Samples:
        values = {"strew nodes": nodes, "strew seconds_last": 150, "strew line_seconds": 100}
        values["libtorrent seconds_last"] = 2 * nodes
        return AnySamples({name: Series([value]) for name, value in values.items()})

    results = dict(zip(GROWTH, map(fleet, (25, 50, 100, 200)), strict=True))
    paths = ElementTree.fromstring(plot_of(results)).findall("{*}path")
    lines = {path.get("class"): path.get("d") for path in paths}
    assert lines["axis"] == "M64 344.0H550"
    assert lines["curve h0"] == "M124.8 310.0L185.5 276.0L307.0 208.0L550.0 72.0"
    assert lines["curve best"] == "M124.8 242.0L185.5 242.0L307.0 242.0L550.0 242.0"
    assert lines["bound"].endswith("L550.0 276.0")
    del results["growth-56"]
    assert plot_of(results) is None


@pytest.mark.parametrize(("rounds", "marks"), [([0.0, 0.0, 0.0], 0), ([0.0, 1.0, 0.0], 3)])
def test_one_round_on_full_cores_marks_a_time(rounds: list[float], marks: int) -> None:
    samples = AnySamples({"cp cores_full": Series(rounds), "rsync cores_full": Series([0.0])})
    blocks = blocks_of({"copy": samples, "small-copy": samples}, CONDITIONS)
    assert blocks["rivals"].count("†") == marks


def test_no_page_is_written_if_a_marker_is_wrong(pages: Path) -> None:
    (pages / README).write_text((ROOT / README).read_text().replace("begin large-push", "begin x"))
    with pytest.raises(FiguresError, match="markers: x"):
        write_pages(pages, blocks_of(RESULTS, CONDITIONS))
    assert (pages / MANUAL).read_text() == (ROOT / MANUAL).read_text()


def test_the_simulation_is_charged_the_measured_time() -> None:
    costs = {in_fleet.MAIN_THREAD: Series([0.3]), in_fleet.OTHER_THREADS: SERIES}
    simulation = MEASUREMENTS["simulated-1000"]
    assert "--cpu-chunk 0.300ms --cpu-gib 2.00s" in simulation.text({"in-fleet": costs})
    with pytest.raises(FiguresError, match="in-fleet must succeed"):
        simulation.text({})


@pytest.mark.parametrize("field", Conditions._fields)
def test_measurements_under_other_conditions_are_never_mixed(tmp_path: Path, field: str) -> None:
    conditions = CONDITIONS
    record = Record(tmp_path, lambda: conditions)
    record.add("first", {"time": SERIES})
    conditions = CONDITIONS._replace(**{field: "other"})
    with pytest.raises(FiguresError, match="changed during the run"):
        record.add("second", {"time": SERIES})
    assert not Record(tmp_path, lambda: conditions).results
    assert Record(tmp_path, lambda: CONDITIONS).results == {"first": {"time": SERIES}}


@pytest.mark.parametrize("failure", [{"exit": 1}, {"verified": 1}, {"type": "progress"}])
def test_a_second_run_takes_only_the_measurement_that_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: dict[str, Any]
) -> None:
    def define(name: str, **fields: Any) -> None:
        result = {"type": "result", "strategy": "cp", "nodes": 2, "verified": 2, "exit": 0} | fields
        code = f"print({json.dumps(result)!r}); raise SystemExit({result['exit']})"
        (tmp_path / f"{name}.py").write_text(code)
        monkeypatch.setitem(MEASUREMENTS, name, Measurement(name, ""))

    def run() -> list[list[float]]:
        record = Record(tmp_path, lambda: CONDITIONS)
        measure(["one", "two"], record.results, record.add)
        return [record.results[name]["cp seconds_last"].values for name in ("one", "two")]

    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    define("one", seconds_last=1, **failure)
    define("two", seconds_last=2, gossip=False)
    with pytest.raises(FiguresError, match=r"failed: one$"):
        run()
    define("one", seconds_last=30)
    define("two", seconds_last=40)
    assert run() == [[30], [2]]


@pytest.mark.system
@pytest.mark.parametrize(
    ("changed", "refusal"),
    [
        ("src/strew/node.py", "commit these changes"),
        ("src/strew/new.py", "commit these changes"),
        ("installed/strew/node.py", "not what pip installs"),
        ("installed/strew/node.so", "not what pip installs"),
    ],
)
def test_only_the_committed_source_is_measured(tmp_path: Path, changed: str, refusal: str) -> None:
    for name in ("src/strew/node.py", "installed/strew/node.py", "installed/strew/_version.py"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.org"]
    for words in ("init", "add src", "commit --no-gpg-sign -m first"):
        subprocess.run([*git, *words.split()], cwd=tmp_path, check=True, capture_output=True)
    conditions = partial(conditions_of, tmp_path, tmp_path / "installed")
    before = conditions()
    (tmp_path / README).write_text("new figures")
    assert before.commit and conditions() == before
    (tmp_path / changed).write_text("changed")
    with pytest.raises(FiguresError, match=refusal):
        conditions()


@pytest.mark.slow
def test_the_measurements_need_no_test_tools():
    """They run where strew is installed as a user installs it."""
    code = "import sys; sys.modules['tests'] = None; import bench.__main__, bench.networks.packing"
    assert subprocess.run([sys.executable, "-c", code], cwd=ROOT).returncode == 0
