"""Versions side by side, and the link to the active one, between agents with real sockets."""

import threading
from collections.abc import Collection
from pathlib import Path
from typing import Any

import msgspec
import pytest
from structlog.testing import capture_logs

from strew.agent.fleet.saved_names import NAMES_FILE
from strew.agent.install.activating import Activator
from strew.agent.process import Process
from strew.content.digest import ArtifactId
from strew.discovery.gossip.protocol import Named
from strew.node import Remembered
from strew.protocol.releases import number_of
from strew.settings.hook import Hook
from tests.agent.gossiping_fleet import content, member, publish, until, write

pytestmark = pytest.mark.virtual


def versions(into: Path) -> set[str]:
    folder = into / "app/releases"
    return {path.name for path in folder.iterdir()} if folder.exists() else set()


def push(origin: Process, folder: Path, *references: str) -> None:
    """Give names to a file that contains the first of them."""
    path = write(folder / references[0].replace(":", "-") / "app", references[0].encode())
    for reference in references:
        publish(origin, path, reference)


@pytest.mark.slow
@pytest.mark.story
async def test_what_is_current_follows_its_name(tmp_path: Path) -> None:
    """Whatever came last, and whichever order the names came in."""
    into = tmp_path / "into"
    current = into / "app/current/app"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, layout="releases"),
    ):
        push(origin, tmp_path, "app:1")
        await until(lambda: versions(into) == {"1"})
        assert not current.exists()
        push(origin, tmp_path, "app:2", "app:current")
        await until(lambda: content(current) == b"app:2")
        push(origin, tmp_path, "app:3")
        push(origin, tmp_path, "app:1", "app:current")
        await until(lambda: content(current) == b"app:1")
        await until(lambda: versions(into) == {"1", "2", "3"})
        (into / "app/current").unlink()
        await until(lambda: content(current) == b"app:1")
    async with member(tmp_path / "node", into=into, layout="releases"):
        await until(lambda: content(current) == b"app:1")


@pytest.mark.slow
@pytest.mark.story
async def test_waves_are_names(tmp_path: Path) -> None:
    """A label, a share of all numbers, and back when the name is withdrawn."""
    async with (
        member(tmp_path / "origin") as origin,
        member(
            tmp_path / "a", origin, into=tmp_path / "1", layout="releases", label=("wave=early",)
        ),
        member(tmp_path / "b", origin, into=tmp_path / "2", layout="releases") as late,
    ):

        def active() -> list[bytes]:
            return [content(tmp_path / folder / "app/current/app")[4:] for folder in "12"]

        push(origin, tmp_path, "app:1", "app:current")
        await until(lambda: active() == [b"1", b"1"])
        push(origin, tmp_path, "app:2", "app:current.early")
        await until(lambda: active() == [b"2", b"1"])
        push(origin, tmp_path, "app:3", f"app:current.{number_of(late.identity.node):04}")
        await until(lambda: active()[1] == b"3")
        for tag in ("early", f"{number_of(late.identity.node):04}"):
            await origin.publisher.withdraw(f"app:current.{tag}")
        await until(lambda: active() == [b"1", b"1"])


@pytest.mark.slow
@pytest.mark.guard("false success")
@pytest.mark.parametrize("end", ["withdrawn", "no canary"])
async def test_a_restart_in_a_wave_does_not_go_back(tmp_path: Path, end: str) -> None:
    """The node knows the pointer of all machines before that of its wave."""
    into, saved = tmp_path / "into", tmp_path / "node" / NAMES_FILE
    current = into / "app/current/app"
    canary: dict[str, Any] = {"into": into, "layout": "releases", "label": ("wave=canary",)}
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, **canary),
    ):
        push(origin, tmp_path, "app:1", "app:current")
        await until(lambda: content(current) == b"app:1")
        push(origin, tmp_path, "app:2", "app:current.canary")
        await until(lambda: content(current) == b"app:2")
    names = msgspec.json.decode(saved.read_bytes(), type=list[Named])
    others = [named for named in names if named.publication.reference != "app:current.canary"]
    saved.write_bytes(msgspec.json.encode(others))
    async with member(tmp_path / "node", **canary) as node:
        assert node.follower is not None
        await node.follower.check()
        assert content(current) == b"app:2"
        if end == "withdrawn":
            (wave,) = (named for named in names if named not in others)
            node.driver.tell(Remembered(wave.publication, wave.holders))
            await node.publisher.withdraw("app:current.canary")
        else:
            node.follower.apply(msgspec.structs.replace(node.settings, label=()))
        await until(lambda: content(current) == b"app:1")


@pytest.mark.slow
async def test_the_command_gets_the_tag_that_a_version_has_lost(tmp_path: Path) -> None:
    into, log = tmp_path / "into", tmp_path / "tags"
    run = (Hook("*", f"echo $STREW_TAG >> {log}"),)
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, layout="releases", run=run),
    ):
        old, new = write(tmp_path / "old/app", b"old"), write(tmp_path / "new/app", b"new")
        for reference in ("app:1", "app:previous", "app:current"):
            publish(origin, old, reference)
        await until(lambda: content(log) == b"1\n")
        for reference in ("app:1", "app:current"):
            publish(origin, new, reference)
        await until(lambda: content(log) == b"1\n1\n")
        publish(origin, old, "app:current")
        await until(lambda: content(log).count(b"\n") == 3)
        assert content(log) == b"1\n1\n1\n"


@pytest.mark.slow
async def test_an_activation_during_a_check_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The check has read the names before."""
    into, wave = tmp_path / "into", ("wave=early",)
    current = into / "app/current/app"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, layout="releases", label=wave) as node,
    ):
        push(origin, tmp_path, "app:2")
        push(origin, tmp_path, "app:1", "app:current")
        await until(lambda: content(current) == b"app:1" and versions(into) == {"1", "2"})
        linked: list[Path] = []
        assert node.follower is not None
        real_link, real_placed = Activator._link, node.follower._placed
        is_asked, go_on = threading.Event(), threading.Event()

        def placed(artifacts: Collection[ArtifactId]) -> set[ArtifactId]:
            is_asked.set()
            go_on.wait(90.0)
            return real_placed(artifacts)

        def link(self: Activator, name: str, path: Path) -> None:
            linked.append(path)
            real_link(self, name, path)

        monkeypatch.setattr(Activator, "_link", link)
        monkeypatch.setattr(node.follower, "_placed", placed)
        await until(is_asked.is_set)
        push(origin, tmp_path, "app:2", "app:current.early")
        await until(lambda: content(current) == b"app:2")
        is_asked.clear()
        go_on.set()
        await until(is_asked.is_set)
        assert [path.parent.name for path in linked] == ["2"]


@pytest.mark.slow
@pytest.mark.guard("lost data")
async def test_a_moved_tag_replaces_nothing_that_is_active(tmp_path: Path) -> None:
    """The version that lost its name is deleted when it is not active any more."""
    into = tmp_path / "into"
    current = into / "app/current/app"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, layout="releases"),
    ):
        push(origin, tmp_path, "app:latest", "app:current")
        await until(lambda: content(current) == b"app:latest")
        path = write(tmp_path / "new/app", b"new")
        publish(origin, path, "app:latest")
        await until(lambda: len(versions(into)) == 2)
        assert content(current) == b"app:latest"
        publish(origin, path, "app:current")
        await until(lambda: content(current) == b"new")
        await until(lambda: len(versions(into)) == 1)


@pytest.mark.guard("invariant 3")
async def test_a_folder_in_the_way_of_the_link_stays(tmp_path: Path) -> None:
    into = tmp_path / "into"
    mine = write(into / "app/current/mine", b"mine")
    with capture_logs() as lines:
        async with (
            member(tmp_path / "origin") as origin,
            member(tmp_path / "node", origin, into=into, layout="releases"),
        ):
            push(origin, tmp_path, "app:1", "app:current")
            await until(lambda: any(line["event"] == "cannot activate" for line in lines))
            assert versions(into) == {"1"}
            assert content(mine) == b"mine"
