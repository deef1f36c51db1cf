"""A running process takes new settings over."""

import asyncio
import os
import random
import time
from pathlib import Path
from typing import Any

import pytest
from msgspec import structs

from strew.agent.process import Process
from strew.errors import ConfigurationError
from strew.security.members.trusting import trusting_of
from strew.security.trust.anchors import Anchor
from strew.settings.hook import parse_hook
from strew.settings.timetable import parse_rate_or_timetable
from tests.agent.gossiping_fleet import content, matching, member, publish, until, write
from tests.agent.limits import change, check_a_new_limit
from tests.end_to_end.transfers.reports import report_at
from tests.security.trust.makers import ALICE
from tests.support.machines import Fleet
from tests.support.node_settings import settings_in
from tests.support.trees import make_file

pytestmark = pytest.mark.virtual

SLOW = 20_000
"""Bytes/s at which a file of LARGE bytes takes longer than any test waits."""

LARGE = 4 << 20

SETTLED_S = 10.0
"""After so long, nothing that an earlier event has caused is still to come."""


def follows_seen_by(observer: Process, node: Process) -> tuple[str, ...] | None:
    assert observer.node is not None and observer.node.gossip is not None
    known = observer.node.gossip.member(node.identity.node)
    return known.follows if known is not None else None


def releases_of(node: Process) -> list[tuple[str, str]]:
    """What a node reports to be installed: the tag, and the state of its command."""
    assert node.node is not None
    deployment = node.node.snapshot(node.now())["deployment"]
    return [(release.tag, release.state) for release in deployment.releases]


@pytest.mark.slow
@pytest.mark.story
async def test_follow_goes_from_no_names_to_some_and_back(tmp_path: Path) -> None:
    into = tmp_path / "files"
    into.mkdir()
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, follow=()) as node,
    ):
        publish(origin, write(tmp_path / "1/app", b"one"), "app:1")
        await until(lambda: node.names.index().get("app:1"))
        assert not node.artifacts.transfers

        change(node, follow=("app:*",), rate_down_bytes_per_s=SLOW)
        await until(lambda: releases_of(node) == [("1", "done")])
        await until(lambda: follows_seen_by(origin, node) == ("app:*",))
        large = publish(origin, write(tmp_path / "2/big", os.urandom(LARGE)), "app:2").artifact
        await until(lambda: large in node.artifacts.running)

        change(node, follow=())
        await until(lambda: large not in node.artifacts.running)
        await until(lambda: follows_seen_by(origin, node) == ())
        assert content(into / "app") == b"one" and not (into / "big").exists()

        change(node, follow=("app:*",), rate_down_bytes_per_s=None)
        await until(lambda: sorted(releases_of(node)) == [("1", "done"), ("2", "done")])


@pytest.mark.slow
async def test_a_download_goes_on_when_its_timetable_lifts_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    into, data, hour = tmp_path / "files", os.urandom(LARGE), 17
    into.mkdir()
    monkeypatch.setattr(
        time, "localtime", lambda *_: time.struct_time((2025, 1, 6, hour, 0, 0, 0, 6, 0))
    )
    timetable = parse_rate_or_timetable(f"08:00,{SLOW}B 18:00,unlimited")
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into) as node,
    ):
        change(origin, rate_up_bytes_per_s=timetable)
        change(node, rate_down_bytes_per_s=timetable, site_rate_bytes_per_s=timetable)
        assert origin.buckets.up.rate_bytes_per_s == node.buckets.down.rate_bytes_per_s == SLOW
        artifact = publish(origin, write(tmp_path / "app", data), "app:1").artifact
        await until(lambda: origin.buckets.up.waited_s)
        transfer = node.artifacts.running[artifact]
        hour = 18
        await until(lambda: content(into / "app") == data)
        assert node.artifacts.transfers[artifact] is transfer


@pytest.mark.slow
async def test_a_new_limit_holds_for_a_connection_that_is_in_use(tmp_path: Path) -> None:
    await check_a_new_limit(tmp_path)


@pytest.mark.slow
def test_a_reloaded_site_rate_holds_for_the_site_and_is_in_the_report(tmp_path: Path) -> None:
    """The lowest value in the site counts, whichever machine has it."""
    size_bytes, file = 1_000_000, tmp_path / "settings.toml"
    file.write_text("# no settings\n")
    with Fleet(tmp_path, "--zone", "fra/dc") as fleet:
        changed = fleet.node("changed", "--zone", "lis/office", "--config", str(file))
        fleet.node("other", "--zone", "lis/office", "--site-rate", "200kB")
        fleet.knows("changed", "other")
        for tag, (setting, rate) in enumerate([("50kB", 50_000), ("unlimited", 200_000)]):
            file.write_text(f'site-rate = "{setting}"\n')
            assert fleet.run("config", "reload", "--data", str(changed.data)).code == 0
            manifest = fleet.push(make_file(tmp_path / "app", size_bytes, tag), f"app:{tag}")
            report = report_at(fleet.api, manifest.id)
            assert 0.8 < report["seconds_last"] * rate / size_bytes < 2.0
            assert (report["link_site"], report["link_from"]) == ("lis/office", "rate")
            assert report["link_bytes_per_s"] == pytest.approx(rate, rel=0.01)


@pytest.mark.slow
async def test_keep_goes_from_all_versions_to_some_and_back(tmp_path: Path) -> None:
    into = tmp_path / "files"
    into.mkdir()

    def installed() -> list[str]:
        return sorted(path.parent.name for path in into.glob("app/releases/*/app"))

    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, layout="releases") as node,
    ):
        for tag in "123":
            publish(origin, write(tmp_path / tag / "app", tag.encode()), f"app:{tag}")
        await until(lambda: installed() == ["1", "2", "3"])
        change(node, keep=2)
        await until(lambda: installed() == ["2", "3"])
        change(node, keep=None)
        await until(lambda: installed() == ["1", "2", "3"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "after", "kept"),
    [
        ({"keep": 3}, {"keep": 2}, "34"),
        ({"keep": 2}, {"keep": 3}, "234"),
        ({"keep": 2, "keep_for_s": 86_400.0}, {"keep_for_s": None}, "34"),
    ],
    ids=["keep is lowered", "keep is raised", "keep-for is removed"],
)
async def test_a_changed_limit_applies_to_versions_without_a_further_push(
    tmp_path: Path, before: dict[str, Any], after: dict[str, Any], kept: str
) -> None:
    into = tmp_path / "files"
    into.mkdir()

    def installed() -> str:
        return "".join(sorted(path.parent.name for path in matching(into, "app/releases/*/app")))

    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, layout="releases", **before) as node,
    ):
        for tag in "1234":
            publish(origin, write(tmp_path / tag / "app", tag.encode()), f"app:{tag}")
            await until(lambda tag=tag: tag in installed())
        await asyncio.sleep(SETTLED_S)
        assert installed() != kept
        change(node, **after)
        await asyncio.sleep(SETTLED_S)
        assert installed() == kept


async def test_trust_labels_and_commands_change(tmp_path: Path) -> None:
    into, mark = tmp_path / "files", tmp_path / "mark"
    into.mkdir()
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, trust=(Anchor(ALICE.public),)) as node,
    ):
        name = publish(origin, write(tmp_path / "app", b"one"), "app:1")
        assert not node.trusting.admits(name)
        change(node, trust=(Anchor(origin.trusting.trust.own[0]),))
        await until(lambda: releases_of(node) == [("1", "done")])

        change(node, run=(parse_hook(f"touch {mark}; false"),))
        await until(lambda: releases_of(node) == [("1", "failed")])
        assert mark.exists() and node.node is not None

        change(node, label=("wave=canary",))
        assert node.node.snapshot(node.now())["deployment"].wave == "canary"

        change(node, run=())
        assert releases_of(node) == [("1", "done")]


@pytest.mark.slow
async def test_a_machine_with_a_new_label_activates_the_version_of_its_wave(tmp_path: Path) -> None:
    into = tmp_path / "files"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, layout="releases") as node,
    ):
        for tag, pointer in (("1", "current"), ("2", "current.canary")):
            path = write(tmp_path / tag / "app", tag.encode())
            publish(origin, path, f"app:{tag}")
            publish(origin, path, f"app:{pointer}")
        await asyncio.sleep(SETTLED_S)
        assert content(into / "app/current/app") == b"1"
        change(node, label=("wave=canary",))
        await until(lambda: content(into / "app/current/app") == b"2", SETTLED_S)


@pytest.mark.guard("Signed versions")
async def test_a_download_is_cancelled_when_its_key_is_no_longer_trusted(tmp_path: Path) -> None:
    into = tmp_path / "files"
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, rate_down_bytes_per_s=SLOW) as node,
    ):
        change(node, trust=(Anchor(origin.trusting.trust.own[0]),))
        path = write(tmp_path / "app", random.Random(1).randbytes(LARGE))
        artifact = publish(origin, path, "app:1").artifact
        await until(lambda: artifact in node.artifacts.running)
        change(node, trust=(Anchor(ALICE.public),))
        await until(lambda: artifact not in node.artifacts.running, SETTLED_S)
        assert not (into / "app").exists()


@pytest.mark.slow
@pytest.mark.real
async def test_a_hook_is_ended_after_a_timeout_that_was_changed_alone(tmp_path: Path) -> None:
    """The hook is another program, so this needs the real clock."""
    into, run = tmp_path / "files", (parse_hook("sleep 5"),)
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into, run=run) as node,
    ):
        change(node, run_timeout_s=0.05)
        publish(origin, write(tmp_path / "app", b"one"), "app:1")
        await until(lambda: releases_of(node) in ([("1", "done")], [("1", "failed")]))
        assert releases_of(node) == [("1", "failed")]


@pytest.mark.guard("Signed versions")
def test_a_hand_made_certificate_keeps_its_last_trusted_key(tmp_path: Path) -> None:
    anchors = (Anchor(ALICE.public),)
    settings = structs.replace(settings_in(tmp_path), tls_cert=tmp_path / "own.pem", trust=anchors)
    trusting = trusting_of(settings)
    with pytest.raises(ConfigurationError, match="needs a trusted key"):
        trusting.apply(structs.replace(settings, trust=()))
    assert trusting.trust.anchors == anchors
