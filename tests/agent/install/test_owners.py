"""A place belongs to one name."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from strew.agent.install.followed_names import FollowedNames
from strew.agent.install.owners import OWNERS_FILE, Owners
from strew.agent.install.places import FlatPlaces, VersionPlaces
from strew.agent.install.wanted import Wanted
from strew.agent.process import Process
from strew.content.reference import Address, Name
from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.announce.places import nesting_of
from strew.errors import ConfigurationError
from strew.protocol.publication import Publication
from tests.agent.gossiping_fleet import (
    content,
    matching,
    member,
    publish,
    publisher_at,
    push,
    serving,
    until,
    write,
)
from tests.agent.install.names import A, B, C, index_of, record_of

SETTLED_S = 10.0
"""After this time, nothing that an earlier event has caused is still to come."""


def in_fleet(test: Any) -> Any:
    return pytest.mark.slow(pytest.mark.virtual(pytest.mark.guard("lost data")(test)))


def build(folder: Path, text: str) -> Path:
    return write(folder / "sources" / text / "build", text.encode())


def refusals(node: Process) -> dict[str, str]:
    """The reason of each NAME that a node reports as refused."""
    releases = node.node.snapshot(node.now())["deployment"].releases
    return {release.name: release.line for release in releases if release.is_refused}


# --- at the node ---------------------------------------------------------------------------------


@pytest.mark.parametrize("is_reversed", [False, True])
async def test_an_empty_place_goes_to_the_name_that_was_published_first(
    tmp_path: Path, is_reversed: bool
) -> None:
    records = [record_of("app:1", A, 1), record_of("docs:1", B, 2), record_of("docs:2", C, 3)]
    wanted, names = Wanted(FlatPlaces(tmp_path, Owners(None))), index_of()
    for record in reversed(records) if is_reversed else records:
        names.put(record)
        await wanted.update(FollowedNames(names, ("*",)), ())
    assert wanted.by_place == {"app": records[0]}
    assert wanted.refused == {"app": [(records[2], "the file name 'app' belongs to another name")]}


async def test_a_second_name_does_not_bring_the_staged_files_of_the_owner(tmp_path: Path) -> None:
    active = record_of("app:current", A, 1)
    names = index_of(active, record_of("app:2", B, 2), record_of("docs:1", B, 3))
    wanted = Wanted(FlatPlaces(tmp_path, Owners(None)))
    await wanted.update(FollowedNames(names, ("*",)), ())
    assert wanted.by_place == {"app": active}


async def test_an_owner_keeps_its_place_until_it_is_known_to_be_gone(tmp_path: Path) -> None:
    """After a restart another name is heard of first, which is older than the owner's tag."""
    rival, own = record_of("docs:1", B, 2), record_of("app:latest", A, 3)
    before = Owners(tmp_path)
    before.installed(own, FollowedNames(index_of(own), ("*",)))
    await before.save()
    owners, names = Owners(tmp_path), index_of(rival)
    owners.restore({A: "app"}, {})
    wanted, followed = Wanted(FlatPlaces(tmp_path, owners)), FollowedNames(names, ("*",))
    await wanted.update(followed, ())
    assert not wanted.by_place
    names.put(moved := record_of("app:latest", C, 4))
    await wanted.update(followed, ())
    assert wanted.by_place == {"app": moved}
    names.put(withdrawal_of(moved, 4, 0.0))
    await wanted.update(followed, ())
    assert wanted.by_place == {"app": rival} and not wanted.refused


@in_fleet
@pytest.mark.parametrize("way", ["removed", "not followed"])
async def test_a_second_name_waits_until_the_place_is_free(tmp_path: Path, way: str) -> None:
    into = tmp_path / "srv"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "data", origin, into=into, follow=("*",)) as node,
    ):
        publish(origin, build(tmp_path, "app"), "app:latest")
        await until(lambda: content(into / "build"))
        publish(origin, build(tmp_path, "docs"), "docs:1")
        await until(
            lambda: refusals(node) == {"docs": "the file name 'build' belongs to another name"}
        )
        assert content(into / "build") == b"app"
        publish(origin, build(tmp_path, "app two"), "app:latest")
        await until(lambda: content(into / "build") == b"app two")
        if way == "removed":
            await origin.publisher.withdraw("app:latest")
        else:
            node.apply(structs.replace(node.settings, follow=("docs:*",)))
        await until(lambda: content(into / "build") == b"docs" and not refusals(node))
        node.apply(structs.replace(node.settings, follow=("*",)))
        publish(origin, build(tmp_path, "app three"), "app:latest")
        await until(lambda: "app" in refusals(node))
        assert content(into / "build") == b"docs"


@in_fleet
@pytest.mark.parametrize("lost", ["nothing", "owners", "data folder"])
async def test_a_restart_leaves_the_place_to_what_is_installed(tmp_path: Path, lost: str) -> None:
    """Without saved owners, the later of two names must not take the place."""
    into, data = tmp_path / "srv", tmp_path / "data"
    async with member(tmp_path / "origin") as origin:
        publish(origin, build(tmp_path, "app"), "app:1")
        publish(origin, build(tmp_path, "docs"), "docs:1")
        async with member(data, origin, into=into, follow=("docs:*",)):
            await until(lambda: content(into / "build"))
            await asyncio.sleep(SETTLED_S)
        if lost == "owners":
            (data / OWNERS_FILE).unlink()
        elif lost == "data folder":
            shutil.rmtree(data)
        publish(origin, build(tmp_path, "app two"), "app:2")
        async with member(data, origin, into=into, follow=("*",)) as node:
            await until(lambda: "app" in refusals(node))
            await asyncio.sleep(SETTLED_S)
            assert content(into / "build") == b"docs"


@in_fleet
@pytest.mark.parametrize("is_equal", [False, True])
@pytest.mark.parametrize("inner", ["shop/current:1", "shop/releases/1:7"])
async def test_no_name_writes_into_the_release_of_another(
    tmp_path: Path, inner: str, is_equal: bool
) -> None:
    into = tmp_path / "srv"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "data", origin, into=into, follow=("*",), layout="releases") as node,
    ):
        for reference in ("shop:1", "shop:current"):
            publish(origin, build(tmp_path, "shop"), reference)
        await until(lambda: content(into / "shop/current/build"))
        before, name = sorted(matching(into, "**")), inner.partition(":")[0]
        for reference in (inner, f"{name}:current"):
            publish(origin, build(tmp_path, "shop" if is_equal else "other"), reference)
        await until(lambda: "reserved for the versions of shop" in refusals(node).get(name, ""))
        await asyncio.sleep(SETTLED_S)
        assert sorted(matching(into, "**")) == before


@pytest.mark.parametrize("reference", ["current:1", "releases/a:current", "a/b:releases"])
def test_other_names_are_not_nested(reference: str) -> None:
    assert not nesting_of(reference)


@pytest.mark.parametrize("layout", ["flat", "releases"])
def test_a_disk_error_does_not_say_that_the_version_is_the_same(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, layout: str
) -> None:
    """Otherwise the hook of a version that comes back would be skipped."""
    write(tmp_path / "app/current/app", b"")
    places = (
        FlatPlaces(tmp_path, Owners(None)) if layout == "flat" else VersionPlaces(tmp_path, None)
    )
    assert not places.has_other("app", A) and not places.has_other("missing", A)

    def fail(_: str) -> None:
        raise OSError(5, "Input/output error")

    monkeypatch.setattr("strew.agent.install.places.mark_at", fail)
    assert places.has_other("app", A)


# --- at the process that publishes ---------------------------------------------------------------


class Publisher:
    """Publishes over HTTP at a tracker, or at a node of a fleet without one."""

    def __init__(self, process: Process, folder: Path, has_tracker: bool) -> None:
        self._process, self._folder, self._has_tracker = process, folder, has_tracker
        self.client = publisher_at(process)

    @asynccontextmanager
    async def node(self, name: str, *patterns: str, **settings: Any) -> AsyncIterator[Process]:
        if self._has_tracker:
            settings["join"] = (Address(*self._process.address),)
        folder = self._folder / name
        async with member(
            folder / "data", self._process, into=folder / "srv", follow=patterns, **settings
        ) as node:
            await asyncio.sleep(SETTLED_S)
            yield node

    async def push(self, text: str, reference: str) -> Publication:
        path = build(self._folder, text)
        if self._has_tracker:
            record = await push(self._process, path, reference)
        else:
            manifest = self._process.store.ingest(path)
            self._process.artifacts.serve(manifest, origin=True)
            record = await self.client.publish(Name(*reference.split(":")), manifest.id)
        await asyncio.sleep(SETTLED_S)
        return record


@pytest.fixture(params=["tracker", "no tracker"])
async def publisher(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Publisher]:
    has_tracker = request.param == "tracker"
    async with (serving if has_tracker else member)(tmp_path / "origin") as process:
        yield Publisher(process, tmp_path, has_tracker)


@in_fleet
async def test_a_second_name_is_not_published(publisher: Publisher, tmp_path: Path) -> None:
    async with publisher.node("web", "app:*", "docs:current"):
        await publisher.push("app", "app:1")
        for reference in ("docs:1", "docs:current"):
            with pytest.raises(ConfigurationError, match="the file name 'build' belongs to app"):
                await publisher.push("docs", reference)
        assert [record.reference for record in await publisher.client.names()] == ["app:1"]
        await publisher.client.withdraw(Name("app", "1"))
        await publisher.push("docs", "docs:current")
        await until(lambda: content(tmp_path / "web/srv/build") == b"docs")


@in_fleet
async def test_names_that_no_machine_has_in_one_place_are_published(publisher: Publisher) -> None:
    async with (
        publisher.node("one", "app:*", "team/*"),
        publisher.node("two", "docs:*", *(f"other{number}:*" for number in range(9))),
        publisher.node("both", "app:*", "docs:*", layout="releases"),
    ):
        await publisher.push("app", "app:1")
        await publisher.push("docs", "docs:1")
        await publisher.push("app", "team/releases:1")
        with pytest.raises(ConfigurationError, match="'shop/current' is reserved"):
            async with publisher.node("shop", "shop*", layout="releases"):
                await publisher.push("app", "shop/current:1")


@in_fleet
async def test_a_name_with_the_files_of_the_owner_does_not_get_the_place(
    publisher: Publisher, tmp_path: Path
) -> None:
    async with publisher.node("web", "*") as node:
        await publisher.push("one", "test:latest")
        await publisher.push("one", "prod:1")
        with pytest.raises(ConfigurationError, match="belongs to test"):
            await publisher.push("two", "prod:2")
        await publisher.push("two", "test:latest")
        assert content(tmp_path / "web/srv/build") == b"two" and [*refusals(node)] == ["prod"]


@in_fleet
async def test_the_owner_is_the_name_that_the_machine_has(
    publisher: Publisher, tmp_path: Path
) -> None:
    await publisher.push("app", "app:1")
    await publisher.push("docs", "docs:1")
    async with publisher.node("web", "docs:*") as node:
        await until(lambda: content(tmp_path / "web/srv/build"))
        node.apply(structs.replace(node.settings, follow=("*",)))
        await asyncio.sleep(SETTLED_S)
        await publisher.push("docs two", "docs:2")
        with pytest.raises(ConfigurationError, match="belongs to docs"):
            await publisher.push("app two", "app:2")
        assert content(tmp_path / "web/srv/build") == b"docs two"
