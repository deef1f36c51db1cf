"""A whole run, with a contender made for the test."""

import asyncio
import os
import shutil
import tempfile
from dataclasses import dataclass
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest

from strew.errors import ConfigurationError, DeniedError, DiskError, UnavailableError, UsageError
from strew.settings.quantity import MIB
from strew_experiments.demo.source import SPARE_BYTES
from strew_experiments.lab import run
from strew_experiments.lab.config import Kill, LabConfig
from strew_experiments.lab.contender import FinishedTransfer
from strew_experiments.lab.network import Bench
from strew_experiments.lab.run import lab_source, measured, takes_part
from strew_experiments.lab.ways import WAYS
from tests.experiments.lab.root import left_of, needs_root

CONFIG = LabConfig(nodes=2, size_bytes=MIB, rate_bytes_per_s=None)


@dataclass
class Copier:
    """Copies the file, wrongly to machine 2 if asked to; or never ends."""

    name: str = "copier"
    restarts: bool = False
    lacks: str | None = None
    is_wrong: bool = False
    is_stuck: bool = False

    def missing(self) -> str | None:
        return self.lacks

    async def run(self, bench: Bench, source: Path, size_bytes: int) -> FinishedTransfer:
        bench.mark()
        transfer = FinishedTransfer(started_s=asyncio.get_running_loop().time(), chunks=1)
        if self.is_stuck:
            await bench.spawn(bench.origin, ["sleep", "60"])
            await asyncio.Event().wait()
        for host in bench.machines:
            transfer.outputs[host.number] = shutil.copy(source, host.folder / "copy")
            transfer.done_s[host.number] = 0.5 * host.number
        if self.is_wrong:
            with transfer.outputs[2].open("r+b") as file:
                file.write(b"?")
        return transfer


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    return tmp_path


@pytest.mark.slow
@pytest.mark.system
@needs_root
@pytest.mark.parametrize("is_wrong", [False, True])
async def test_copies_are_compared(temporary: Path, is_wrong: bool) -> None:
    async with lab_source(CONFIG) as source:
        result = await measured(Copier(is_wrong=is_wrong), 2, CONFIG, source)
    assert (result.strategy, result.round) == ("copier", 2)
    assert result.verified == 2 - is_wrong
    assert result.seconds_each == (0.5, 1.0)
    assert not os.listdir(temporary)


@pytest.mark.slow
@pytest.mark.system
@needs_root
async def test_only_copies_on_the_disk_need_room_there(monkeypatch: pytest.MonkeyPatch) -> None:
    free_bytes = SPARE_BYTES + 3 * MIB
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(free=free_bytes))
    async with lab_source(CONFIG):
        pass
    with pytest.raises(DiskError, match="the lab needs"):
        async with lab_source(msgspec.structs.replace(CONFIG, on_disk=True)):
            raise AssertionError("it was begun")


@pytest.mark.slow
@pytest.mark.system
@needs_root
async def test_a_run_without_an_end_is_stopped(
    temporary: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(run, "START_WITHIN_S", -599.0)
    monkeypatch.setattr(run, "START_EACH_S", 0.0)
    with pytest.raises(UnavailableError, match="copier: not every machine was done in 1 s"):
        async with lab_source(CONFIG) as source:
            await measured(Copier(is_stuck=True), 1, CONFIG, source)
    assert not left_of(os.getpid())
    assert not os.listdir(temporary)


def test_an_unsupported_contender_is_reported() -> None:
    takes_part(Copier(), CONFIG)
    with pytest.raises(ConfigurationError, match="copier: no pencil"):
        takes_part(Copier(lacks="no pencil"), CONFIG)
    killing = LabConfig(nodes=2, kill=Kill(1, 1.0))
    takes_part(Copier(restarts=True), killing)
    with pytest.raises(UsageError, match="copier does not support --kill"):
        takes_part(Copier(), killing)
    with pytest.raises(UsageError, match="copier does not support --way push-node"):
        takes_part(Copier(), LabConfig(way=WAYS["push-node"]))


async def test_without_root_it_is_refused(temporary: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 65534)
    with pytest.raises(DeniedError, match="only root may"):
        async with lab_source(CONFIG):
            raise AssertionError("it was begun")
    assert not os.listdir(temporary)


@pytest.mark.slow
@pytest.mark.system
@needs_root
def test_a_missing_tool_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(ConfigurationError, match="not installed: strew-no-such-tool"):
        run.require(["sh", "strew-no-such-tool"])
