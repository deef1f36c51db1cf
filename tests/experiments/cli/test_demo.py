"""`strew demo` from outside."""

import json
import os
import signal
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

import pytest

import strew
from strew.cli.main import EXIT_INTERRUPTED, EXIT_USAGE, main
from tests.experiments.lab.root import processes_below

FIELDS = {
    "strategy",
    "nodes",
    "size_bytes",
    "chunks",
    "rate_bytes_per_s",
    "seconds_last",
    "seconds_median",
    "seconds_first",
    "line_seconds",
    "bound_seconds",
    "ratio_to_line",
    "ratio_to_bound",
    "origin_sent_ratio",
    "duplicate_ratio",
    "verified",
    "cpu_s_per_gib",
    "rss_peak_bytes",
}
"""What other programs read: a change here is a breaking one."""


def started(folder: Path, *arguments: str) -> subprocess.Popen[str]:
    """`strew demo ...` with its temporary files in `folder`."""
    own = {name: value for name, value in os.environ.items() if not name.startswith("STREW_")}
    code = str(Path(strew.__file__).parents[1])
    return subprocess.Popen(
        [sys.executable, "-m", "strew", "demo", *arguments],
        env={**own, "PYTHONPATH": code, "TMPDIR": str(folder)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )


def events(text: str) -> list[dict[str, Any]]:
    return [json.loads(line) for line in text.splitlines()]


@pytest.mark.slow
def test_all_ways_one_after_the_other(tmp_path: Path) -> None:
    words = ["--strategy", "all", "--nodes", "2", "--size", "1M", "--rate", "unlimited"]
    process = started(tmp_path, *words, "--json")
    output, complaints = process.communicate(timeout=240)  # 15 processes, one fleet after the other
    assert (process.returncode, complaints) == (0, "")
    result = events(output)[-1]
    assert result["type"] == "result"
    runs = result["runs"]
    assert [run["strategy"] for run in runs] == [
        "single",
        "replicated",
        "sharded",
        "scatter",
        "swarm",
    ]
    for run in runs:
        assert set(run) == FIELDS
        assert (run["nodes"], run["verified"], run["size_bytes"]) == (2, 2, 1 << 20)
        assert run["rate_bytes_per_s"] is run["bound_seconds"] is run["ratio_to_bound"] is None
        assert 0 < run["seconds_first"] <= run["seconds_median"] <= run["seconds_last"]
    sent = {run["strategy"]: run["origin_sent_ratio"] for run in runs}
    assert sent["single"] == pytest.approx(2.0)
    assert sent["sharded"] == pytest.approx(1.0)
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("number", "moment"), [(signal.SIGTERM, "strategy"), (signal.SIGINT, "progress")]
)
def test_an_interrupted_demo_leaves_nothing(
    tmp_path: Path, number: signal.Signals, moment: str
) -> None:
    words = ["--strategy", "single", "--nodes", "1", "--size", "8M", "--rate", "1M", "--json"]
    process = started(tmp_path, *words)
    assert process.stdout is not None
    while json.loads(process.stdout.readline())["type"] != moment:
        pass
    if moment == "progress":
        assert len(processes_below(tmp_path)) >= 2
    process.send_signal(number)
    output, _ = process.communicate(timeout=90)
    assert process.returncode == EXIT_INTERRUPTED
    assert events(output)[-1]["code"] == "interrupted"
    assert not processes_below(tmp_path)
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
def test_a_fleet_that_stays_can_be_looked_at_and_ends_on_a_signal(tmp_path: Path) -> None:
    words = ["--nodes", "1", "--size", "1M", "--rate", "unlimited", "--stay", "--json"]
    process = started(tmp_path, *words)
    assert process.stdout is not None
    by_type: dict[str, dict[str, Any]] = {}
    while "staying" not in by_type:
        event = json.loads(process.stdout.readline())
        by_type[event["type"]] = event
    page, token = by_type["fleet"]["dashboard"].split("#token=")
    request = urllib.request.Request(
        f"{page}api/v1/nodes", headers={"Authorization": f"Bearer {token}"}
    )
    with urllib.request.urlopen(request, timeout=90) as answer:
        assert len(json.load(answer)) == 2
    at = by_type["fleet"]["STREW_AT"]
    assert page == f"http://{at}/" and by_type["fleet"]["STREW_JOIN"] == at
    assert len(by_type["fleet"]["STREW_FLEET_KEY"]) == 64
    process.send_signal(signal.SIGINT)
    rest, complaints = process.communicate(timeout=90)
    assert (process.returncode, complaints) == (0, "")
    (result,) = events(rest)
    assert set(result) == FIELDS | {"type"}
    assert set(by_type["staying"]) > FIELDS
    assert not processes_below(tmp_path)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["--nodes", "0"], "0 nodes: must be from 1 to 250"),
        (["--size", "12"], "a file of 12 bytes: must be from 1M to 64G"),
        (["--size", "1X"], "--size: '1X': 'X' is not a unit of a size"),
        (["--rate", "0"], "--rate: '0': must be at least 1K"),
        (["--stay", "--strategy", "all"], "--stay works with a single strategy only"),
        (["--strategy", "fastest"], 'Invalid value "fastest" for --strategy'),
    ],
)
def test_a_mistake_is_one_line(
    words: list[str], complaint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["demo", *words]) == EXIT_USAGE
    output = capsys.readouterr()
    assert output.out == ""
    assert complaint in output.err
    assert output.err.count("\n") == 1
