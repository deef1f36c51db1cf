"""A hook gets the activated tag, in whatever order the records of a revert arrive."""

import asyncio
from itertools import permutations
from pathlib import Path

import pytest

from strew.agent.install.hooks import TAG_WITHIN_S
from strew.protocol.tags import SavedTags
from tests.agent.gossiping_fleet import content, member, publish, until, write
from tests.agent.install.names import running

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


@pytest.mark.parametrize(
    ("order", "expected"),
    [
        *((order, "1 2 3") for order in permutations(("3", "mark", "current"))),
        (("3", "current", "delay", "mark"), "1 2 1 3"),
    ],
)
async def test_the_hook_of_a_revert_waits_for_its_tag(
    tmp_path: Path, order: tuple[str, ...], expected: str
) -> None:
    log = tmp_path / "runs"
    settings = running(tmp_path / "into", f"echo $STREW_TAG >> {log}")
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, layout="releases", **settings),
    ):
        for tag in "12":
            path = write(tmp_path / tag / "app", tag.encode())
            publish(origin, path, f"app:{tag}")
            last = publish(origin, path, "app:current")
            await origin.publisher.withdraw(origin.names.index().tags("app").to_keep())
            await until(lambda tag=tag: tag.encode() in content(log))
        first = origin.names.index().get("app:1").artifact
        for step in order:
            if step == "mark":
                await origin.publisher.withdraw(
                    SavedTags("app").with_next(first, "3", last.version)
                )
            elif step != "delay":
                publish(origin, tmp_path / "1/app", f"app:{step}")
            await asyncio.sleep(TAG_WITHIN_S * (2 if step == "delay" else 0.3))
        await asyncio.sleep(2 * TAG_WITHIN_S)
        assert content(log).decode().split() == expected.split()
