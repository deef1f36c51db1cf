"""A staged version must not go live on a machine that was away when it was pushed."""

import json
from pathlib import Path

import pytest

from tests.support.machines import Fleet, Machine
from tests.support.processes import Done, until
from tests.support.trees import make_file

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

RELEASES = ("--layout", "releases")


def push(fleet: Fleet, at: Machine, tag: int, *flags: str) -> Done:
    path = make_file(fleet.folder / "input/app.bin", 100, seed=tag)
    return fleet.call("push", str(path), f"app:{tag}", "--at", at.at, *flags)


def stop(node: Machine, first: Machine) -> None:
    node.running.stop()
    until(lambda: first.api.json("nodes?away=1"), "the node to be away")


@pytest.mark.guard("false success")
@pytest.mark.parametrize("has_tracker", [True, False])
def test_staging_refuses_while_a_flat_machine_is_away(tmp_path: Path, has_tracker: bool) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        first = fleet.tracker("first") if has_tracker else fleet.member("first")
        fleet.member("good", *RELEASES, by=[first.at], follow="app:*")
        flat = fleet.member("flat", by=[first.at], follow="app:*")
        fleet.all_know()
        assert push(fleet, first, 1, "--wait").code == 0
        stop(flat, first)
        staged = push(fleet, first, 2, "--stage")
        waves = fleet.call("activate", "app:1", "--waves", "50%,100%", "--at", first.at)
        for done, flag in ((staged, "--stage"), (waves, "--waves")):
            assert done.code == 9 and flat.at in done.final["message"], done.out
            assert "strew forget" in done.final["hint"] and done.final["hint"].endswith(flag)
        assert not first.names("app:2")
        assert fleet.call("forget", flat.at, "--at", first.at).code == 0
        assert push(fleet, first, 2, "--stage").code == 0


@pytest.mark.parametrize(("layout", "code"), [("flat", 9), ("releases", 0), (None, 0)])
@pytest.mark.parametrize("stops_first", ["node", "tracker"])
def test_the_layout_outlives_a_restart_of_the_tracker(
    tmp_path: Path, layout: str | None, code: int, stops_first: str
) -> None:
    """A node that stops after its tracker is not away yet: the tracker still expects it back."""
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")
        node = fleet.member("node", "--layout", layout or "flat", by=[serve.at], follow="app:*")
        until(lambda: node.port in serve.nodes(), "the node to join")
        if stops_first == "node":
            stop(node, serve)
        serve.running.stop()
        node.running.stop()
        if layout is None:  # as for a machine that only gossip has named
            [file] = serve.data.rglob("followers")
            saved = json.loads(file.read_text())
            for follower in saved.values():
                del follower["deployment"]
            file.write_text(json.dumps(saved))
        serve.start()
        done = push(fleet, serve, 1, "--stage")
        assert done.code == code, done.out
        assert ("layout is unknown" in done.out + done.err) == (layout is None)


@pytest.mark.guard("false success")
def test_commands_count_only_the_machines_and_hooks_of_their_name(tmp_path: Path) -> None:
    """One build has two names, and the hook of one of them fails."""
    flags = (*RELEASES, "--run", 'test "$STREW_NAME" = prod')
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")
        followed = {"test": "test:*", "prod": "prod:*", "both": "*"}
        nodes = {
            name: fleet.member(name, *flags, by=[serve.at], follow=pattern)
            for name, pattern in followed.items()
        }
        until(lambda: all(node.port in serve.nodes() for node in nodes.values()), "the nodes")
        path = str(make_file(tmp_path / "input/app.bin", 100))

        def run(*words: str) -> Done:
            return fleet.call(*words, "--at", serve.at)

        failed = run("push", path, "test:2", "--wait")
        assert (failed.code, failed.final["nodes_failed"]) == (8, 2), failed.out
        for words in (("push", path, "prod:2", "--stage", "--wait"), ("activate", "prod:2")):
            done = run(*words)
            assert done.code == 0, done.out
        assert [(wave["active"], wave["machines"]) for wave in done.final["waves"]] == [(2, 2)]
        status = run("status", "prod:2").final
        assert (status["total"], status["done"], status["failed"]) == (2, 2, 0)
        assert nodes["test"].port not in [node["port"] for node in status["nodes"]]
        until(lambda: run("status", "test:2").final["failed"] == 2, "both failures")
        assert run("status", "test:2").final["total"] == 2


@pytest.mark.guard("false success")
@pytest.mark.parametrize("has_tracker", [True, False])
def test_a_flat_machine_that_joins_during_a_rollout_gets_what_is_active_for_it(
    tmp_path: Path, has_tracker: bool
) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        first = fleet.tracker("first") if has_tracker else fleet.member("first")
        fleet.env["STREW_AT"] = first.at

        def join(name: str, *flags: str) -> Machine:
            hook = f'echo "$STREW_TAG" >> {name}.log'
            return fleet.member(name, *flags, "--run", hook, by=[first.at], follow="app:*")

        def tags(name: str) -> list[str]:
            log = tmp_path / f"{name}.log"
            return log.read_text().split() if log.exists() else []

        join("good", *RELEASES, "--label", "wave=canary")
        fleet.all_know()
        assert push(fleet, first, 1, "--wait").code == 0
        for tag in (2, 3):
            assert push(fleet, first, tag, "--stage", "--wait").code == 0
        assert fleet.call("activate", "app:2", "--waves", "canary").code == 0
        join("flat"), join("canary", "--label", "wave=canary")
        until(lambda: tags("flat") and tags("canary"), "their first versions")
        assert (tags("flat"), tags("canary")) == (["1"], ["2"])
        fleet.all_know()
        assert fleet.call("rollback", "app:2").code == 0
        assert fleet.call("activate", "app:3").code == 0
        assert push(fleet, first, 4, "--wait").code == 0
        assert (tags("flat"), tags("canary")) == (["1", "3", "4"], ["2", "1", "3", "4"])
