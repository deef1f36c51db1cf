"""`push` as release scripts use it: what it waits for, what it says, and what it leaves."""

import hashlib
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.cli.followed import fleet_with_node
from tests.support.machines import Fleet
from tests.support.processes import call, until


@pytest.fixture(scope="module")
def fleet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Fleet]:
    with fleet_with_node(tmp_path_factory.mktemp("pushes")) as fleet:
        yield fleet


def make(fleet: Fleet, name: str, seed: int, size_bytes: int = 300_000) -> str:
    (fleet.folder / name).write_bytes(random.Random(seed).randbytes(size_bytes))
    return name


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_another_name_of_the_same_is_waited_for_on_its_followers(fleet: Fleet) -> None:
    file = make(fleet, "named.bin", 2)
    assert fleet.ask("push", file, "app:named", "--wait")["nodes_done"] == 1
    assert fleet.ask("push", file, "ap:named", "--expect", "0")["nodes_expected"] == 0
    assert fleet.ask("push", file, "app:again", "--wait")["nodes_done"] == 1
    rows = [row for row in fleet.ask("status")["transfers"] if row["name"] == file]
    assert [(row["done"], row["total"], row["state"]) for row in rows] == [(1, 1, "done")]


def test_a_name_before_the_path_is_reported(fleet: Fleet) -> None:
    done = fleet.call_plain("push", "app:1", make(fleet, "swapped.bin", 4))
    assert done.code == 2
    assert "the path comes first (strew push swapped.bin app:1)" in done.err
    assert (
        fleet.call_plain("push", "missing.bin", "swapped.bin").code == 3
    )  # named like another file


@pytest.mark.slow
def test_expect_takes_no_negative_number(fleet: Fleet) -> None:
    assert fleet.ask("push", make(fleet, "one.bin", 3), "app:one", "--expect", "1")["nodes_done"]
    assert fleet.call_plain("push", "one.bin", "app:one", "--expect=-1").code == 2


@pytest.mark.slow
@pytest.mark.story
def test_standard_input_is_published_under_the_last_part_of_its_name(fleet: Fleet) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "strew", "push", "-", "app/tool:1", "-q", "--json"],
        input=b"#!/bin/sh\n",
        env=fleet.env,
        cwd=fleet.folder,
        capture_output=True,
        check=True,
    )
    assert done.stderr == b""
    assert fleet.ask("show", "app/tool:1")["name"] == "tool"
    assert fleet.call_plain("push", "-").code == 2


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_standard_input_that_is_cut_is_not_published(
    fleet: Fleet, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    content = b"the whole model"

    def push(given: bytes, *words: str) -> int:
        (tmp_path / "input").write_bytes(given)
        with (tmp_path / "input").open() as stream:
            monkeypatch.setattr(sys, "stdin", stream)
            return call("push", "-", *words, env=fleet.env, cwd=fleet.folder).code

    digest = hashlib.sha256(content).hexdigest()
    for words in (("cut:1", "--size", str(len(content))), ("cut:2", "--digest", digest)):
        assert push(content[:-1], *words) == 4
        assert fleet.call_plain("show", words[0]).code == 3
        assert push(content, *words) == 0
        assert fleet.call_plain("push", str(tmp_path / "input"), *words).code == 2


def test_what_may_not_be_pushed_is_not_read(fleet: Fleet) -> None:
    large = fleet.folder / "large"
    with large.open("wb") as file:
        file.truncate(1 << 36)  # reading it would take a minute
    scoped = fleet.ask("token", "new", "--role", "publish", "--scope", "app:*")["token"]
    refused = fleet.call("push", "large", "other:1", "--token", scoped)
    assert (refused.code, refused.events[0]["type"]) == (6, "error")
    lost = fleet.call("push", "large", "app:1", "--at", "127.0.0.1:1")
    assert (lost.code, lost.events[0]["type"]) == (5, "error")


@pytest.mark.slow
@pytest.mark.guard("false success")
@pytest.mark.virtual
def test_a_machine_that_refuses_the_name_is_named(tmp_path: Path) -> None:
    with fleet_with_node(tmp_path) as fleet:
        key = fleet.ask("key", "new", "other.key")["key"]
        refusing = fleet.start(
            *("node", "--join", fleet.at, "--follow", "app:*", "--into", "two"),
            *("--data", "two.data", "--listen", "127.0.0.1:0", "--trust", key),
        )
        me = refusing.event("listening")
        until(lambda: me["node"] in {n["id"] for n in fleet.ask("status")["nodes"]}, "it to join")
        done = fleet.call("push", make(fleet, "app.bin", 5), "app:1", "--wait")
        assert done.code == 8
        assert (done.final["nodes_done"], done.final["nodes_failed"]) == (1, 1)
        (missing,) = done.final["missing"]
        assert missing["node"] == me["node"]
        assert "not signed" in missing["why"] and "strew key trust" in missing["remedy"]
        seen = {node["id"]: node for node in fleet.ask("status", "app:1")["nodes"]}[me["node"]]
        assert (seen["state"], seen["why"]) == ("failed", missing["why"])


@pytest.mark.slow
@pytest.mark.guard("false success")
@pytest.mark.virtual
def test_a_node_that_reconnects_to_a_restarted_tracker_is_waited_for(tmp_path: Path) -> None:
    with fleet_with_node(tmp_path) as fleet:
        fleet.serve.stop()
        fleet.serve = fleet.start("serve", "--listen", fleet.at)
        fleet.serve.event("listening")
        done = fleet.ask("push", make(fleet, "app.bin", 6), "app:1", "--wait")
        assert (done["nodes_done"], done["nodes_expected"]) == (1, 1)


@pytest.mark.slow
@pytest.mark.guard("false success")
def test_a_machine_that_is_away_is_named(fleet: Fleet) -> None:
    node = fleet.start(
        *("node", "--join", fleet.at, "--follow", "release:*", "--into", "two"),
        *("--data", "two.data", "--listen", "127.0.0.1:0"),
    )
    me = node.event("listening")["node"]
    until(lambda: me in {n["id"] for n in fleet.ask("status")["nodes"]}, "it to join")
    node.stop()
    file = make(fleet, "release.bin", 8)
    done = fleet.call("push", file, "release:1", "--wait")
    assert (done.code, done.final["nodes_expected"]) == (8, 0)
    (away,) = done.final["away"]
    assert away["node"] == me
    failed = fleet.call_plain("push", file, "release:1", "--fail-if-away")
    assert failed.code == 8
    assert "1 machine that follows release:* is away: " in failed.err
    assert f"({away['address']}), silent for " in failed.err
    assert fleet.ask("push", file, "other:1", "--fail-if-away", "--expect=0")["away"] == []


@pytest.mark.slow
@pytest.mark.guard("false success")
@pytest.mark.virtual
def test_a_machine_that_dies_on_the_way_is_named(tmp_path: Path) -> None:
    with fleet_with_node(tmp_path) as fleet:
        dying = fleet.start(
            *("node", "--join", fleet.at, "--follow", "app:*", "--into", "two", "--rate", "1M"),
            *("--data", "two.data", "--listen", "127.0.0.1:0"),
        )
        me = dying.event("listening")["node"]
        until(lambda: me in {n["id"] for n in fleet.ask("status")["nodes"]}, "it to join")

        def kill_when_it_downloads() -> None:
            until(lambda: any((fleet.folder / "two").iterdir()), "its download to begin")
            dying.kill()

        with ThreadPoolExecutor(1) as pool:
            killed = pool.submit(kill_when_it_downloads)
            file = make(fleet, "app.bin", 7, 3_000_000)
            done = fleet.call("push", file, "app:1", "--wait")
            killed.result()
        assert done.code == 8
        assert [node["node"] for node in done.final["missing"]] == [me]
        listed = fleet.ask("status")["transfers"][0]
        assert (listed["done"], listed["total"]) == (1, 2)


@pytest.mark.slow
def test_a_second_push_finds_a_change_that_kept_the_time(fleet: Fleet) -> None:
    def push(tag: int) -> str:
        done = fleet.call("push", "many", f"many:{tag}", STREW_DATA=str(data))
        assert done.code == 0, done.err
        return done.final["artifact"]

    data = fleet.folder / "publisher"
    (fleet.folder / "many").mkdir()
    for number in range(5):
        make(fleet, f"many/{number}", number, 1 << 20)
    first = push(1)
    (digests,) = data.rglob("scanned/*")
    before = (fleet.folder / "many/2").stat()
    make(fleet, "many/2", 9, 1 << 20)
    os.utime(fleet.folder / "many/2", ns=(before.st_atime_ns, before.st_mtime_ns))
    second = push(2)
    digests.unlink()
    assert first != second == push(3)
