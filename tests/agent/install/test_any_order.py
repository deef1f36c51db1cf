"""Invariant 7: which version of each file a node has depends only on the names that it knows, not
on the order in which they came. Names are given, moved, withdrawn and given again in any order, and
nodes restarted, faster than they can follow."""

import asyncio
import contextlib
import random
from collections.abc import Callable
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from strew.agent.process import Process
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.releases import is_active_name, is_pointer, is_previous
from tests.agent.gossiping_fleet import content, matching, member, publish, until, write

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

STEPS = 24
FILES, TAGS = ("app", "tool"), ("1", "2", "latest", "current", "previous")


def names_at(origin: Process) -> list[Publication]:
    """All names, the oldest first."""
    return [record for record in origin.names.index().records() if not is_withdrawn(record)]


def released(origin: Process) -> list[Publication]:
    """The names up to the active one. Later ones are staged."""
    names = names_at(origin)
    active = [number for number, record in enumerate(names) if is_active_name(record.reference)]
    return names[: active[0] + 1] if active else names


def flat(origin: Process) -> dict[str, bytes]:
    """What a folder with one version of each file must contain: the last one released."""
    names = released(origin)
    last = [record for record in names if is_previous(record.reference)]
    last += [record for record in names if not is_previous(record.reference)]
    return {record.name: contents[record.artifact] for record in last}


def side_by_side(origin: Process) -> tuple[list[bytes], bytes]:
    """All versions, and the active one."""
    names = names_at(origin)
    active = [contents[record.artifact] for record in names if is_active_name(record.reference)]
    return sorted({contents[record.artifact] for record in names}), active[-1] if active else b""


def in_folder(into: Path, origin: Process) -> dict[str, bytes]:
    """The files in a folder. One stays if its last name was given to another file."""
    names, found = origin.names.index(), {}
    for path in matching(into, "[!.]*"):
        artifact = next((a for a, data in contents.items() if data == content(path).strip()), "")
        if path.name in flat(origin) or names.was_withdrawn(artifact):
            found[path.name] = content(path).strip()
    return found


def in_releases(into: Path) -> tuple[list[bytes], bytes]:
    found = sorted(content(path).strip() for path in matching(into, "app/releases/*/[!.]*"))
    active = [content(path).strip() for path in matching(into, "app/current/*")]
    return found, active[0] if active else b""


contents: dict[str, bytes] = {}
"""By artifact."""


@pytest.mark.guard("invariant 7")
@pytest.mark.parametrize("seed", range(3))
async def test_nodes_end_with_the_same_files_whatever_came_first(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    async with AsyncExitStack() as stack:
        origin = await stack.enter_async_context(member(tmp_path / "origin"))
        lives: dict[str, AsyncExitStack] = {}

        async def start(name: str) -> None:
            lives[name] = await stack.enter_async_context(AsyncExitStack())
            layout = name.partition(" ")[0]
            node = member(tmp_path / name, origin, into=tmp_path / f"{name} into", layout=layout)
            await lives[name].enter_async_context(node)

        def step() -> None:
            tag = rng.choice(TAGS)
            if rng.random() < 0.2 and not is_pointer(f"app:{tag}"):
                known = origin.names.index().get(f"app:{tag}")
                if known is not None and not is_withdrawn(known):
                    withdrawn.append(f"app:{tag}")
                return
            file, number = rng.choice(FILES), rng.randrange(3)
            path = write(tmp_path / f"{number}/{file}", f"{file} {number}".encode().ljust(9_000))
            record = publish(origin, path, f"app:{tag}")
            contents[record.artifact] = path.read_bytes().strip()

        for name in ("flat", "releases"):
            await start(name)
        withdrawn: list[str] = []
        for _ in range(STEPS):
            step()
            while withdrawn:
                await origin.publisher.withdraw(withdrawn.pop())
            if rng.random() < 0.15:
                name = rng.choice(("flat", "releases"))
                await lives[name].aclose()
                await start(name)
            await asyncio.sleep(rng.choice((0.0, 0.0, 0.02, 0.1)))
        for name in ("flat new", "releases new"):
            await start(name)
        for name in ("flat into", "flat new into"):
            await settle(lambda name=name: in_folder(tmp_path / name, origin), lambda: flat(origin))
        await settle(lambda: in_releases(tmp_path / "releases into"), lambda: side_by_side(origin))
        await settle(
            lambda: in_releases(tmp_path / "releases new into"), lambda: side_by_side(origin)
        )


async def settle(found: Callable[[], object], expected: Callable[[], object]) -> None:
    """Wait until a folder is as it must be, and stays so."""
    with contextlib.suppress(TimeoutError):
        await until(lambda: found() == expected(), 30.0)
    assert found() == expected()
