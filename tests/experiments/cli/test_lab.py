"""`strew lab` from outside."""

import asyncio
import os
import signal
import subprocess
import tempfile
from pathlib import Path
from xml.etree import ElementTree

import pytest

from strew.cli.main import EXIT_INTERRUPTED, EXIT_USAGE, main
from strew_experiments.lab import memory, namespaces
from strew_experiments.lab.leftovers import sweep
from strew_experiments.lab.programs.chain import Chain
from tests.experiments.lab.root import left_of, needs_nat, needs_root, processes_below
from tests.support.processes import Done, Running, environment, until

EXIT_DENIED = 6

PATIENCE_S = 90.0
"""A run starts some processes, each of half a second of one core."""

SMALL = ["--nodes", "2", "--size", "1M"]

needs_chain = pytest.mark.skipif(
    os.geteuid() != 0 or Chain().missing() is not None, reason="needs root and netcat"
)
"""The chain is the contender that starts soonest: for tests of the command and not of strew."""


def home(folder: Path) -> dict[str, str]:
    return environment(folder, TMPDIR=str(folder))


@pytest.mark.slow
@pytest.mark.system
@needs_chain
def test_a_run_is_printed_and_drawn(tmp_path: Path) -> None:
    picture = tmp_path / "out.svg"
    words = ["--contender", "chain", "--repeat", "2", "--slow", "0.5:8mbit", "--rate", "16Mbit"]
    words += ["--plot", str(picture), "--strips", str(tmp_path / "strips.svg")]
    lab = Running("lab", *SMALL, *words, env=home(tmp_path), cwd=tmp_path)
    first, second = lab.event("result", within_s=PATIENCE_S)["runs"]
    assert lab.process.wait(PATIENCE_S) == lab.stop() == 0
    assert [event["type"] for event in lab.events] == ["run", "run", "result"]
    assert (first["round"], second["round"]) == (1, 2)
    for result in (first, second):
        assert (result["strategy"], result["verified"], result["nodes"]) == ("chain", 2, 2)
        assert result["rate_bytes_per_s"] == 2_000_000
        assert [kind["kind"] for kind in result["classes"]] == ["fast", "slow"]
    strips = ElementTree.parse(tmp_path / "strips.svg").getroot()
    assert {"node 2 up", "node 2 down"} <= {text.text for text in strips.iter()}
    ElementTree.parse(picture)
    assert {path.name for path in tmp_path.iterdir()} == {"out.svg", "strips.svg"}


@pytest.mark.slow
@pytest.mark.system
@needs_root
@pytest.mark.parametrize(
    ("number", "begun"), [(signal.SIGINT, True), (signal.SIGTERM, True), (signal.SIGINT, False)]
)
def test_an_interrupted_lab_leaves_nothing(
    tmp_path: Path, number: signal.Signals, begun: bool
) -> None:
    lab = running(tmp_path)
    if begun:
        # three processes, each of which names its folder
        until(lambda: len(processes_below(tmp_path)) >= 3, "the machines' processes")
        assert left_of(lab.process.pid)
    assert lab.stop(number) == EXIT_INTERRUPTED
    assert lab.events[-1]["code"] == "interrupted"
    assert not left_of(lab.process.pid)
    assert not processes_below(tmp_path)
    assert not list(tmp_path.iterdir())


@needs_nat
@pytest.mark.slow
def test_strew_reaches_a_site_behind_nat(tmp_path: Path) -> None:
    words = ["--nodes", "1", "--size", "1M", "--sites", "2", "--nat", "--site-rtt", "20ms"]
    words += ["--node-flags", "--rate-up 50Mbit", "--push-flags", "--deadline 80s"]
    lab = Running("lab", *words, env=home(tmp_path), cwd=tmp_path)
    result = lab.event("result", within_s=PATIENCE_S)
    assert lab.process.wait(PATIENCE_S) == lab.stop() == 0
    near, far = result["sites"]
    assert (result["verified"], near["nodes"], far["nodes"]) == (1, 0, 1)
    assert near["left_ratio"] >= 1 <= far["entered_ratio"]
    assert far["bound_seconds"] == result["bound_seconds"] < far["seconds_last"]
    assert result["between_sites"]["ping_seconds_median"] >= 0.02
    assert not left_of(lab.process.pid)


@pytest.mark.slow
@pytest.mark.system
@needs_root
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_an_ended_lab_with_sites_leaves_nothing(
    tmp_path: Path, number: signal.Signals, monkeypatch: pytest.MonkeyPatch
) -> None:
    lab = running(tmp_path, "--sites", "2", "--competing")
    until(lambda: len(processes_below(tmp_path)) >= 2, "a node's process")
    names = [Path(path).name for path in left_of(lab.process.pid)]
    pids = [pid for some in namespaces.processes_in(names).values() for pid in some]
    assert any(b"delay_line" in of_process(pid, "cmdline") for pid in pids)
    assert any(b"STREW_ZONE=site0" in of_process(pid, "environ") for pid in pids)
    lab.stop(number)
    if number == signal.SIGKILL:
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
        asyncio.run(sweep())
    assert not left_of(lab.process.pid)
    assert not [pid for pid in pids if Path(f"/proc/{pid}/ns/net").exists()]
    assert not list(tmp_path.iterdir())


@pytest.mark.slow
@pytest.mark.system
@needs_root
def test_the_next_lab_removes_what_a_killed_one_left(tmp_path: Path) -> None:
    lab = running(tmp_path)
    until(lambda: len(processes_below(tmp_path)) >= 3, "the machines' processes")
    lab.kill()
    assert processes_below(tmp_path)
    another = Running("lab", *SMALL, "--unshaped", env=home(tmp_path), cwd=tmp_path)
    result = another.event("result", within_s=PATIENCE_S)
    assert (result["strategy"], result["verified"]) == ("strew", 2)
    assert result["line_seconds"] is result["ratio_to_bound"] is None
    assert another.process.wait(PATIENCE_S) == another.stop() == 0
    assert not left_of(lab.process.pid)
    assert not processes_below(tmp_path)
    assert not list(tmp_path.iterdir())


def of_process(pid: int, name: str) -> bytes:
    """A file of a process in /proc; empty for a short-lived one that has ended."""
    try:
        return Path(f"/proc/{pid}/{name}").read_bytes()
    except (FileNotFoundError, ProcessLookupError):
        return b""


def running(folder: Path, *more: str) -> Running:
    """A lab that would take a minute, at its first run."""
    words = ["lab", "--nodes", "2", "--size", "8M", "--rate", "1Mbit", *more]
    lab = Running(*words, env=home(folder), cwd=folder)
    lab.event("run")
    return lab


@pytest.mark.slow
@pytest.mark.system
@needs_chain
def test_copies_that_memory_has_no_room_for_go_to_the_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(memory, "USABLE_RATIO", 0.0)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert main(["lab", "--nodes", "1", "--size", "1M", "--unshaped", "--contender", "chain"]) == 0
    assert "do not fit in memory and go to the disk" in capsys.readouterr().err


@pytest.mark.slow
@pytest.mark.system
@pytest.mark.skipif(os.geteuid() != 0, reason="gives up root's rights")
def test_without_root_it_is_refused(tmp_path: Path) -> None:
    done = as_nobody("lab", "--json", folder=tmp_path)
    assert done.code == EXIT_DENIED
    assert done.final["code"] == "denied"
    assert "only root may" in done.final["message"]


def as_nobody(*words: str, folder: Path) -> Done:
    """In this process's stead one without rights: the caller's user id is what is looked at."""
    script = "import os, sys; os.seteuid(65534); from strew.cli.main import main; sys.exit(main())"
    # imported first, as whoever has no rights may not read this checkout
    script = f"import strew_experiments.cli.lab; {script}"
    process = subprocess.run(
        [os.sys.executable, "-c", script, *words],
        capture_output=True,
        text=True,
        timeout=90,
        env=home(folder),
        cwd=folder,
        check=False,
    )
    return Done(process.returncode, process.stdout, process.stderr)


@pytest.mark.parametrize(
    ("words", "complaint"),
    [
        (["--nodes", "0"], "0 nodes: must be from 1 to 250"),
        (["--size", "1X"], "--size: '1X': 'X' is not a unit of a size"),
        (["--rate", "0"], "--rate: '0': must be at least 1K"),
        (["--rate", "8Mbit", "--unshaped"], "--unshaped and --rate exclude each other"),
        (["--slow", "0.5"], "--slow: '0.5': must be two values with ':'"),
        (["--slow", "x:1M"], "--slow: 'x': not a number"),
        (["--slow", "0.5:unlimited"], "a slow link needs a limit"),
        (["--late", "2:4"], "a share of 2: must be"),
        (["--kill", "x@2"], "--kill: 'x': not the number of a node"),
        (["--kill", "reader"], "--kill reader needs mirrors"),
        (["--kill", "1@2", "--way", "mirror-url"], "--kill NODE@TIME needs a push"),
        (["--way", "push-nod"], "unknown way 'push-nod' (did you mean 'push-node'?)"),
        (["--way", "push-node,get-hf"], "--way takes one name"),
        (["--repeat", "0"], "--repeat 0: must be from 1 to 100"),
        (["--sites", "3x"], "--sites: '3x': must be 1 to 3 positive numbers"),
        (["--sites", "1"], "there must be at least 2 sites"),
        (["--sites", "5x2"], "--sites 5x2 needs at least 9 nodes, not 8"),
        (["--nat"], "--nat needs --sites"),
        (["--site-loss", "0"], "--site-loss needs --sites"),
        (["--sites", "2", "--site-rate", "1M,2M,3M"], "3 rates for 2 sites"),
        (["--sites", "2", "--site-rate", "1M,unlimited"], "a site's link needs a limit"),
        (["--sites", "2", "--site-rate", "1M,2K"], "must be at least 1Mbit"),
        (["--sites", "2", "--site-rtt", "60"], "write 60ms"),
        (["--sites", "2", "--site-loss", "nan"], "--site-loss nan: must be from 0 to 0.2"),
        (["--sites", "2", "--check-links"], "not of --sites"),
        (["--sites", "2", "--nodes", "1", "--way", "push-node"], "needs a node in the first site"),
        (["--push-flags", "--quiet", "--way", "get-hf"], "--push-flags needs a push"),
        (["--node-flags", "--zone 'a"], "no closing quotation"),
    ],
)
def test_a_mistake_is_one_line(
    words: list[str], complaint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["lab", *words]) == EXIT_USAGE
    output = capsys.readouterr()
    assert output.out == ""
    assert complaint in output.err
    assert output.err.count("\n") == 1


@pytest.mark.slow
@pytest.mark.system
@needs_root
def test_an_unknown_contender_is_refused_with_a_suggestion(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["lab", "--contender", "strow"]) == EXIT_USAGE
    assert "unknown contender 'strow' (did you mean 'strew'?)" in capsys.readouterr().err


@needs_nat
@pytest.mark.slow
@pytest.mark.parametrize(
    "how", [["--way", "push-node"], ["--way", "mirror-url"], ["--contender", "trackerless"]]
)
def test_one_copy_enters_a_site_behind_nat(tmp_path: Path, how: list[str]) -> None:
    words = ["--nodes", "6", "--size", "16M", "--sites", "3", "--nat", "--site-rate", "40Mbit"]
    lab = Running("lab", *words, *how, env=home(tmp_path), cwd=tmp_path)
    result = lab.event("result", within_s=2 * PATIENCE_S)
    assert lab.process.wait(PATIENCE_S) == lab.stop() == 0
    assert result["verified"] == 6
    # each site has two machines; tests/laws/test_site_laws.py judges the exact ratio
    assert all(1.0 <= site["entered_ratio"] < 2 for site in result["sites"][1:])
