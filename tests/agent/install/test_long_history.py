"""A new machine of a fleet with many versions, whose names reach it in parts."""

import asyncio
from pathlib import Path

import pytest

from strew.discovery.announce import registry
from strew.discovery.gossip import rumour_handler
from strew.node import pending
from tests.agent.gossiping_fleet import content, member, publish, push, serving, until, write

pytestmark = [pytest.mark.slow, pytest.mark.virtual, pytest.mark.guard("false success")]

VERSIONS = 12


@pytest.mark.parametrize("has_tracker", [False, True])
async def test_the_first_version_that_it_installs_is_the_current_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_tracker: bool
) -> None:
    monkeypatch.setattr(registry, "PUBLICATIONS_MAX", 4)
    monkeypatch.setattr(rumour_handler, "APPLIED_AT_ONCE", 1)
    monkeypatch.setattr(pending, "PENDING_MAX", 2)
    async with (serving if has_tracker else member)(tmp_path / "origin") as origin:
        for tag in range(VERSIONS):
            path = write(tmp_path / f"{tag}/app", b"%d" % tag)
            if has_tracker:
                await push(origin, path, f"app:{tag}")
            else:
                publish(origin, path, f"app:{tag}")
        await asyncio.sleep(60.0)  # until the rumours have ended
        async with member(tmp_path / "node", origin, into=tmp_path / "into") as node:
            await until(lambda: content(tmp_path / "into/app") == b"%d" % (VERSIONS - 1), 10.0)
            assert [it.reference for it in node.artifacts.transfers.values()] == ["app:11"]
