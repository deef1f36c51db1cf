"""Equal files under two names share their bytes, and nothing else."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import pytest

from strew.agent.process import Process
from strew.settings.hook import Hook
from tests.agent.gossiping_fleet import content, member, publish, until, write

pytestmark = pytest.mark.virtual


def following(folder: Path, *patterns: str, layout: str = "releases") -> dict[str, Any]:
    """The settings of a node whose hook notes each version in `folder/hooks`."""
    run = (Hook("*", f"echo $STREW_NAME:$STREW_TAG >> {folder}/hooks"),)
    return {"into": folder / "srv", "follow": patterns, "layout": layout, "run": run}


def hooks(folder: Path) -> list[str]:
    return content(folder / "hooks").decode().split()


def push(origin: Process, folder: Path, build: str, *references: str) -> None:
    path = write(folder / build / "app", build.encode())
    for reference in references:
        publish(origin, path, reference)


async def settled(node: Process, reference: str) -> None:
    """Wait until a node knows a name, and has had the time to act on it."""
    await until(lambda: node.names.index().get(reference))
    await asyncio.sleep(10.0)


async def test_a_name_that_is_not_followed_is_not_activated(tmp_path: Path) -> None:
    prod, test = tmp_path / "prod", tmp_path / "test"
    async with (
        member(tmp_path / "origin") as origin,
        member(prod / "data", origin, **following(prod, "prod:*")) as node,
        member(test / "data", origin, **following(test, "test:*")),
    ):
        push(origin, tmp_path, "two", "prod:2", "test:2", "test:current")
        await until(lambda: hooks(test) and content(prod / "srv/prod/releases/2/app"))
        await settled(node, "test:current")
        assert [path.name for path in (prod / "srv").iterdir()] == ["prod"]
        assert not (prod / "srv/prod/current").exists()
        assert (hooks(prod), hooks(test)) == ([], ["test:2"])


async def test_a_name_is_activated_only_while_it_is_followed(tmp_path: Path) -> None:
    """Neither its next activation nor a new hook has an effect in between."""
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "data", origin, **following(tmp_path, "prod:*", "test:*")) as node,
    ):
        push(origin, tmp_path, "one", "test:1", "test:current")
        await until(lambda: hooks(tmp_path) == ["test:1"])
        push(origin, tmp_path, "two", "prod:2")
        await until(lambda: content(tmp_path / "srv/prod/releases/2/app"))
        node.apply(msgspec.structs.replace(node.settings, follow=("prod:*",)))
        push(origin, tmp_path, "two", "test:2", "test:current")
        await settled(node, "test:2")
        assert content(tmp_path / "srv/test/current/app") == b"one"
        node.apply(msgspec.structs.replace(node.settings, follow=("prod:*", "test:*")))
        await until(lambda: hooks(tmp_path) == ["test:1", "test:2"])


async def test_a_new_hook_does_not_run_for_a_name_that_is_no_longer_followed(
    tmp_path: Path,
) -> None:
    settings = following(tmp_path, "test:*")
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "data", origin, **settings | {"run": ()}) as node,
    ):
        push(origin, tmp_path, "one", "test:1", "test:current")
        await until(lambda: content(tmp_path / "srv/test/current/app"))
        await settled(node, "test:current")
        changed = msgspec.structs.replace(node.settings, follow=("prod:*",), run=settings["run"])
        node.apply(changed)
        push(origin, tmp_path, "two", "prod:2", "prod:current")
        await until(lambda: "prod:2" in hooks(tmp_path))
        assert hooks(tmp_path) == ["prod:2"]


async def test_a_node_that_follows_current_takes_part_in_waves(tmp_path: Path) -> None:
    """But only with versions that it follows under that NAME."""
    settings = following(tmp_path, "app:1.*", "app:current", "other:*")
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "data", origin, label=("wave=canary",), **settings) as node,
    ):
        push(origin, tmp_path, "one", "app:1.0", "app:current.canary")
        await until(lambda: hooks(tmp_path) == ["app:1.0"])
        push(origin, tmp_path, "two", "other:2", "app:2.0", "app:current.canary")
        await until(lambda: content(tmp_path / "srv/other/releases/2/app"))
        await settled(node, "app:2.0")
        assert content(tmp_path / "srv/app/current/app") == b"one"
