"""The cost of a node does not grow with the versions that were ever published."""

import asyncio
import shutil
from collections import Counter
from pathlib import Path

import pytest

from strew.node.dialling import Dialler
from strew.store.index import database
from strew.store.system import mounts
from tests.agent.gossiping_fleet import content, member, publish, until, write

pytestmark = [pytest.mark.virtual, pytest.mark.slow]

FEW, MANY = 40, 120
"""More than a node downloads at once."""


@pytest.fixture
def calls(monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Counts rows that are read from an index, reads of the mount table, and choices of peers."""
    calls: Counter[str] = Counter()

    def count(owner: object, name: str) -> None:
        function = getattr(owner, name)

        def counted(*arguments: object) -> object:
            calls[name] += 1
            return function(*arguments)

        monkeypatch.setattr(owner, name, counted)

    count(database, "_row"), count(mounts, "mounts"), count(Dialler, "choose")
    return calls


async def costs(
    folder: Path, layout: str, versions: int, calls: Counter[str]
) -> tuple[Counter[str], Counter[str]]:
    """The calls while a new node gets a name, and in two idle minutes after that."""
    into, last = folder / "into", b"%d" % (versions - 1)
    async with member(folder / "origin") as origin:
        for tag in range(versions):
            publish(origin, write(folder / f"{tag}/app", b"%d" % tag), f"app:{tag}")
        calls.clear()
        async with member(folder / "node", origin, into=into, layout=layout):
            if layout == "flat":
                await until(lambda: content(into / "app") == last)
            else:
                await until(lambda: len([*into.glob("app/releases/*/app")]) == versions, 300)
            joining = calls.copy()
            await asyncio.sleep(240)  # until then, the timers of the downloads add ticks
            origin.store.artifacts = origin.store.lost_places = lambda among=None: []
            calls.clear()
            await asyncio.sleep(120)
            idle = calls.copy()
            if layout == "releases":
                shutil.rmtree(into / "app/releases/3")
                await until(lambda: content(into / "app/releases/3/app") == b"3", 120)
    return joining, idle


@pytest.mark.parametrize("layout", ["flat", "releases"])
async def test_joining_is_linear_in_the_versions_and_idling_is_level(
    tmp_path: Path, layout: str, calls: Counter[str]
) -> None:
    few, many = [await costs(tmp_path / str(n), layout, n, calls) for n in (FEW, MANY)]
    assert many[0]["_row"] <= 1.3 * MANY / FEW * few[0]["_row"]
    assert many[0]["mounts"] <= 3 * MANY
    for name in ("_row", "mounts", "choose"):
        assert many[1][name] <= 1.5 * few[1][name], name
