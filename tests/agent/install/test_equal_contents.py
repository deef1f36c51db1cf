"""Equal files under two names share their bytes, and nothing else."""

import asyncio
from pathlib import Path
from typing import Any

import msgspec
import pytest

from strew.agent.process import Process
from strew.content.reference import Name
from strew.errors import NotFoundError
from strew.settings.hook import Hook
from tests.agent.gossiping_fleet import content, matching, member, publish, serving, until, write
from tests.agent.gossiping_fleet import push as push_to

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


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


@pytest.mark.guard("invariant 16")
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


@pytest.mark.guard("invariant 16")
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


@pytest.mark.guard("invariant 16")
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


@pytest.mark.guard("invariant 16")
async def test_a_node_that_follows_a_series_activates_only_that_series(tmp_path: Path) -> None:
    settings = following(tmp_path, "app:1.*", "other:*")
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "data", origin, label=("wave=canary",), **settings) as node,
    ):
        push(origin, tmp_path, "one", "app:1.0", "app:current")
        await until(lambda: hooks(tmp_path) == ["app:1.0"])
        push(origin, tmp_path, "fix", "app:current.canary")  # a pointer may overtake its version
        await settled(node, "app:current.canary")
        push(origin, tmp_path, "fix", "app:1.1")
        await until(lambda: hooks(tmp_path) == ["app:1.0", "app:1.1"])
        push(origin, tmp_path, "two", "other:2", "app:2.0", "app:current.canary")
        await until(lambda: content(tmp_path / "srv/other/releases/2/app"))
        await settled(node, "app:2.0")
        assert content(tmp_path / "srv/app/current/app") == b"fix"
        push(origin, tmp_path, "one", "app:current")
        await until(lambda: hooks(tmp_path) == ["app:1.0", "app:1.1", "app:1.0"])


def versions(folder: Path, name: str) -> list[str]:
    return sorted(path.name for path in matching(folder / "srv" / name / "releases", "*"))


@pytest.mark.parametrize("layout", ["flat", "releases"])
async def test_a_removal_counts_where_its_name_is_followed(tmp_path: Path, layout: str) -> None:
    prod, test = tmp_path / "prod", tmp_path / "test"
    async with (
        member(tmp_path / "origin") as origin,
        member(prod / "data", origin, **following(prod, "prod:*", layout=layout)),
        member(test / "data", origin, **following(test, "test:*", layout=layout)) as node,
    ):
        push(origin, tmp_path, "two", "prod:2", "test:2")
        await until(lambda: len(matching(tmp_path, "*/srv/**/app")) == 2)
        await origin.publisher.withdraw("prod:2")
        await until(lambda: not matching(prod, "srv/**/app"))
        await settled(node, "prod:2")
        assert [content(path) for path in matching(test, "srv/**/app")] == [b"two"]


@pytest.mark.guard("invariant 16")
async def test_another_name_does_not_remove_a_file_that_has_lost_its_tag(tmp_path: Path) -> None:
    """The next version has another file name, so this one is not replaced."""
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "data", origin, **following(tmp_path, "prod:*", layout="flat")) as node,
    ):
        push(origin, tmp_path, "one", "prod:latest", "test:1")
        await until(lambda: content(tmp_path / "srv/app"))
        publish(origin, write(tmp_path / "two/other", b"two"), "prod:latest")
        await until(lambda: content(tmp_path / "srv/other"))
        await origin.publisher.withdraw("test:1")
        await until(lambda: node.names.index().withdrawn())
        await node.retention.check()
        assert content(tmp_path / "srv/app") == b"one"


async def test_another_name_does_not_keep_an_old_version_in_the_folder(tmp_path: Path) -> None:
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "data", origin, keep=1, **following(tmp_path, "prod:*")),
    ):
        push(origin, tmp_path, "one", "prod:1", "test:1", "test:current")
        await until(lambda: content(tmp_path / "srv/prod/releases/1/app"))
        push(origin, tmp_path, "two", "prod:2")
        await until(lambda: versions(tmp_path, "prod") == ["2"])


@pytest.mark.guard("lost data")
async def test_a_tracker_keeps_the_versions_of_each_name_by_themselves(tmp_path: Path) -> None:
    async with serving(tmp_path / "tracker", keep=1) as tracker:
        one, two = write(tmp_path / "one/app", b"one"), write(tmp_path / "two/app", b"two")
        for path, reference in ((one, "test:1"), (one, "prod:1"), (two, "test:2")):
            await push_to(tracker, path, reference)
        await until(lambda: tracker.names.index().withdrawn())
        await tracker.retention.check()
        left = tracker.names.present()
        assert [record.reference for record in left] == ["prod:1", "test:2"]
        assert tracker.store.find(left[0].artifact) is not None


@pytest.mark.guard("invariant 16")
async def test_a_removed_version_cannot_be_activated_for_its_other_name(tmp_path: Path) -> None:
    async with serving(tmp_path / "tracker") as tracker:
        for reference in ("test:1", "prod:1"):
            record = await push_to(tracker, write(tmp_path / "one/app", b"one"), reference)
        client = tracker.trackers.client(tracker.trackers.names[0])
        await client.withdraw(Name("prod", "1"))
        with pytest.raises(NotFoundError, match="prod:1 was removed"):
            await client.publish(Name("prod", "current"), record.artifact)
        await client.publish(Name("test", "current"), record.artifact)


@pytest.mark.guard("false success")
@pytest.mark.parametrize("code", [0, 1])
async def test_each_name_of_a_file_has_its_own_hook(tmp_path: Path, code: int) -> None:
    """It runs once, whatever became of the other one."""
    note = f"echo $STREW_NAME:$STREW_TAG >> {tmp_path}/hooks"
    run = (Hook("test:*", f"{note}; exit {code}"), Hook("prod:*", note))
    settings = following(tmp_path, "*", layout="flat") | {"run": run}
    async with member(tmp_path / "origin") as origin:
        async with member(tmp_path / "data", origin, **settings) as node:
            push(origin, tmp_path, "one", "test:1")
            await until(lambda: hooks(tmp_path))
            await settled(node, "test:1")
            push(origin, tmp_path, "one", "prod:1")
            await until(lambda: len(hooks(tmp_path)) > 1)
            await settled(node, "prod:1")
        async with member(tmp_path / "data", origin, **settings) as node:
            await settled(node, "prod:1")
    assert hooks(tmp_path) == ["test:1", "prod:1"]
