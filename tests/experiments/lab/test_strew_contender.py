"""Minimal runs of strew in the lab."""

import os
import shutil
import sys
import tempfile
from pathlib import Path

import pytest

from strew.settings.quantity import MIB
from strew_experiments.demo.source import NAME
from strew_experiments.lab.builds import find_build
from strew_experiments.lab.config import Kill, LabConfig, Late
from strew_experiments.lab.image import layer_ranges
from strew_experiments.lab.network import Bench
from strew_experiments.lab.result import LabResult
from strew_experiments.lab.run import lab_source, measured
from strew_experiments.lab.strew_contender import Strew
from strew_experiments.lab.ways import IMAGE, PUBLISHED, WAYS, Way
from tests.experiments.lab.root import left_of, needs_root, processes_below
from tests.support.programs import program

pytestmark = [pytest.mark.slow, needs_root]

needs_curl = pytest.mark.skipif(shutil.which("curl") is None, reason="needs curl")

QUICK = ("push-outside", "mirror-hf", "update-oci")


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Where the lab puts its folder, and must leave nothing."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path


async def run(config: LabConfig, below: Path, contender: Strew | None = None) -> LabResult:
    async with lab_source(config) as source:
        result = await measured(contender or Strew(), 1, config, source)
    assert result.verified == result.nodes == config.nodes - config.kills_reader
    assert not left_of(os.getpid())
    assert not processes_below(below)
    assert not os.listdir(below)
    return result


@pytest.mark.system
async def test_the_origin_has_the_file_before_the_clock_starts(
    temporary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    config, copies = LabConfig(nodes=1, size_bytes=MIB + 1), []

    async def count_copies(bench: Bench) -> None:
        for host in bench.hosts:
            sizes = [path.stat().st_size for path in host.folder.rglob(NAME)]
            copies.append(sizes.count(config.size_bytes))

    monkeypatch.setattr(Bench, "warm", count_copies)  # the last step before the clock
    result = await run(config, temporary)
    assert (copies, result.clock) == ([1, 0], "publication")
    assert result.origin_link_ratio > result.origin_sent_ratio >= 1.0


async def test_one_killed_one_late_and_one_like_most(temporary: Path) -> None:
    config = LabConfig(
        nodes=3,
        size_bytes=4 * MIB,
        rate_bytes_per_s=2 * MIB,
        late=Late(0.3, 0.5),
        kill=Kill(1, 0.5),
        neighbours=2,
    )
    result = await run(config, temporary)
    assert result.line_seconds is not None and result.ratio_to_line is not None
    assert len(result.seconds_each) == 3
    assert 0 < result.seconds_first <= result.seconds_median <= result.seconds_last
    # killed after a quarter of the line time, and started again
    assert result.seconds_each[0] > result.line_seconds
    # never sooner than the link allows
    assert result.seconds_each[1] > 0.97 * result.line_seconds
    early, late = result.classes
    assert (early.nodes, late.nodes) == (2, 1)
    assert late.seconds_last < result.seconds_each[2] - 0.5
    assert result.origin_sent_ratio >= 1.0
    assert result.origin_link_ratio > 1.0  # what the kernel held for the killed node never left
    assert result.cpu_s_per_gib > 0
    assert result.rss_peak_bytes > 10 * MIB


@pytest.mark.system
@needs_curl
@pytest.mark.parametrize(
    "way",
    [
        pytest.param(way, id=name, marks=() if name in QUICK else pytest.mark.slow)
        for name, way in WAYS.items()
        if way != PUBLISHED and way.output != IMAGE
    ],
)
async def test_each_way_delivers_the_file(temporary: Path, way: Way) -> None:
    config = LabConfig(nodes=2, size_bytes=4 * MIB, way=way)
    result = await run(config, temporary)
    assert (result.way, result.clock) == (way.name, "command")
    assert result.line_seconds is not None
    assert result.seconds_last > 0.9 * result.line_seconds
    if way.name == "push-origin":
        assert result.source_sent_ratio is None
    else:
        assert result.source_sent_ratio is not None and result.source_sent_ratio > 0.98
    assert bool(result.source_api_requests) == way.name.endswith("-hf")
    if way.mirror:
        assert result.seconds_first_byte is not None and result.first_byte_sent_ratio
        assert result.seconds_first_byte > 0
    else:
        assert result.seconds_first_byte is None


@pytest.mark.system
@pytest.mark.parametrize(
    "way",
    [
        pytest.param(way, id=name, marks=() if name in QUICK else pytest.mark.slow)
        for name, way in WAYS.items()
        if way.output == IMAGE
    ],
)
async def test_the_registry_sends_what_is_new(temporary: Path, way: Way) -> None:
    program("skopeo")
    config = LabConfig(nodes=2, size_bytes=4 * MIB, way=way)
    result = await run(config, temporary)
    start, end = layer_ranges(config.size_bytes)[-1]
    new_bytes = end - start if way.before else config.size_bytes
    assert result.source_sent_ratio == (1 if way.mirror else 2) * new_bytes / config.size_bytes


@needs_curl
async def test_the_others_go_on_without_the_reader(temporary: Path) -> None:
    config = LabConfig(
        nodes=3,
        size_bytes=8 * MIB,
        rate_bytes_per_s=2 * MIB,
        way=WAYS["mirror-url"],
        kills_reader=True,
    )
    build = find_build(str(Path(sys.executable).with_name("strew")))
    result = await run(config, temporary, Strew().with_build(build))
    assert result.killed_reader in (1, 2, 3)
    assert len(result.seconds_each) == 2
