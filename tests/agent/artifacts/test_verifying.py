"""A push of files that its origin has already mends the copy there."""

import asyncio
import random
from pathlib import Path
from unittest import mock

import pytest
from structlog.testing import capture_logs

from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.requests import transfers
from strew.client.push.upload import Uploaded
from tests.agent.artifacts.stores import Stalling
from tests.agent.artifacts.uploading import only_copy, pushed
from tests.agent.gossiping_fleet import (
    content,
    member,
    publish,
    serving,
    until,
    write,
)
from tests.support.rot import rot

DATA = b"!" + random.Random(1).randbytes(300_000)


async def test_an_intact_copy_needs_no_upload(tmp_path: Path) -> None:
    path, out = write(tmp_path / "1/app", DATA), mock.Mock()
    async with serving(tmp_path / "serve") as origin:
        await pushed(origin, path)
        assert await pushed(origin, path, out) == Uploaded()
        out.warn.assert_not_called()


@pytest.mark.slow
@pytest.mark.virtual
@pytest.mark.parametrize("step_s", [0, 1])
async def test_only_the_damaged_chunk_is_uploaded(tmp_path: Path, monkeypatch, step_s) -> None:
    """A slow origin opens its swarm anew for the notice of the push, and must keep its counts."""
    work = Artifacts._work

    async def slow_work(*arguments):
        await asyncio.sleep(step_s)
        return await work(*arguments)

    monkeypatch.setattr(Artifacts, "_work", slow_work)
    path, out = write(tmp_path / "1/app", DATA), mock.Mock()
    async with serving(tmp_path / "serve") as origin:
        await pushed(origin, path)
        rot(only_copy(origin))
        with capture_logs() as logs:
            assert 0 < (await pushed(origin, path, out)).new_bytes < len(DATA)
        assert content(only_copy(origin)) == DATA
        assert "is damaged" in out.warn.call_args.args[0]
        assert [line for line in logs if line["log_level"] == "error"] == []


@pytest.mark.slow
@pytest.mark.guard("false success")
async def test_a_push_mends_the_files_that_a_node_has_installed(tmp_path: Path) -> None:
    """No other machine has them any more, and the node was not their origin."""
    path, installed = write(tmp_path / "1/app", DATA), tmp_path / "into/app"
    async with member(tmp_path / "node", into=installed.parent) as node:
        async with member(tmp_path / "origin", node) as origin:
            artifact = publish(origin, path, "app:1").artifact
            await until(lambda: content(installed) == DATA and not node.artifacts.running)
        rot(installed)
        await pushed(node, path)
        assert content(installed) == DATA
        assert node.swarms.serves_all(artifact)


@pytest.mark.slow
async def test_a_long_verification_is_waited_for(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transfers, "VERIFY_WAIT_S", 0.01)
    path, out = write(tmp_path / "1/app", DATA), mock.Mock()
    async with member(tmp_path / "origin", store=Stalling) as origin:
        await pushed(origin, path)
        rot(only_copy(origin))
        origin.store.stall("verify")
        out.progress().update.side_effect = lambda *_: origin.store.go_on.set()
        await pushed(origin, path, out)
        assert content(only_copy(origin)) == DATA
