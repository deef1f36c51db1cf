"""The history of a NAME in a fleet: where rollbacks lead, and who may save it."""

import time
from pathlib import Path

import pytest

from strew.security.members.trusting import LOOK_EVERY_S
from tests.end_to_end.releases.rollouts import (
    GOOD,
    SIDE_BY_SIDE,
    active,
    changes,
    history,
    push,
    roll_back,
    wait_for,
    write,
)
from tests.support.machines import Fleet
from tests.support.processes import call, until
from tests.support.rot import rot

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


@pytest.mark.guard("false success")
@pytest.mark.parametrize("tags", ["1234", "llll"], ids=["own tags", "one tag"])
def test_a_rollback_walks_back_through_plain_pushes(tmp_path: Path, tags: str) -> None:
    with Fleet(tmp_path) as fleet:
        file = fleet.node("one", *GOOD).into / "app.txt"
        fleet.knows("one")
        texts = ("good 1", "good 2", "bad 3", "good 4")
        assert [push(fleet, *version) for version in zip(tags, texts, strict=True)] == [0, 0, 8, 0]
        assert len(fleet.api.json("names")) == len(set(tags)), "the history is not listed"
        results = [result for _, result in history(fleet)]
        assert results == ["succeeded", "failed", "succeeded", "succeeded"]
        for flags, text in (((), "good 2"), (("--further",), "good 1")):
            roll_back(fleet, *flags)
            assert file.read_text() == text
        code, error = wait_for(fleet, "rollback", "app", "--further")
        assert code == 3 and "--history" in error["hint"]
        shown = call("show", "app", "--history", env=fleet.env, cwd=fleet.folder).out
        assert "active, rollback stays here" in shown.splitlines()[1] and "leads" not in shown
        assert push(fleet, "5", "good 5") == 0 and file.read_text() == "good 5"


@pytest.mark.guard("false success")
def test_a_failure_stays_when_its_machine_goes_away(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        fleet.node("lenient", *SIDE_BY_SIDE, "--run", "true")
        strict = fleet.node("strict", *SIDE_BY_SIDE, *GOOD)
        fleet.knows("lenient", "strict")
        assert [push(fleet, "1", "good 1"), push(fleet, "2", "bad 2", "--stage")] == [0, 0]
        assert push(fleet, "3", "good 3", "--stage") == 0
        assert wait_for(fleet, "activate", "app:2")[0] == 8
        assert wait_for(fleet, "activate", "app:2", "--max-failed", "1")[0] == 0
        strict.running.stop()
        until(lambda: fleet.api.json("nodes?away=1"), "the machine to be away")
        assert history(fleet)[0] == ("app:2", "failed")
        assert wait_for(fleet, "activate", "app:3")[0] == 0
        assert history(fleet)[1] == ("app:2", "failed")
        assert roll_back(fleet) == "app:1"


@pytest.mark.guard("false success")
@pytest.mark.parametrize("layout", ["flat", "releases"])
def test_a_failure_counts_although_its_machine_was_away_at_the_next_push(
    tmp_path: Path, layout: str
) -> None:
    with Fleet(tmp_path) as fleet:
        machine = fleet.node("one", "--layout", layout, *GOOD)
        fleet.knows("one")
        assert push(fleet, "1", "good 1") == 0
        fleet.push(write(tmp_path / "input", "bad 2"), "app:2")
        until(lambda: history(fleet)[0] == ("app:2", "failed"), "the hook to fail")
        machine.running.stop()
        fleet.push(write(tmp_path / "input", "good 3"), "app:3")
        machine.start()
        until(lambda: history(fleet)[0] == ("app:3", "succeeded"), "the hook to succeed")
        assert roll_back(fleet) == "app:1"


@pytest.mark.guard("The history names the author")
def test_the_history_says_who_changed_what_also_after_a_restart(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        fleet.node("one", *SIDE_BY_SIDE)
        fleet.knows("one")
        ci, ops = (
            fleet.result("token", "new", "--role", "publish", *name)
            for name in (("--name", "ci"), ())
        )
        assert push(fleet, "1", "one") == 0
        assert push(fleet, "2", "two", "--stage", "--token", ci["token"]) == 0
        for words in (("activate", "app:2"), ("rollback", "app"), ("rm", "app:2")):
            assert wait_for(fleet, *words, "--token", ops["token"])[0] == 0
        expected = [
            ("published", "app:1", "127.0.0.1"),
            ("activated", "app:1", "127.0.0.1"),
            ("published", "app:2", ci["id"]),
            ("activated", "app:2", ops["id"]),
            ("activated", "app:1", ops["id"]),
            ("rolled back", "app:2", ops["id"]),
            ("removed", "app:2", ops["id"]),
        ]
        assert changes(fleet) == expected
        listed = call("show", "app", "--history", env=fleet.env, cwd=fleet.folder).out
        assert f"app:2    ci (token {ci['id']}) from 127.0.0.1" in listed
        fleet.serve.kill()
        fleet.start("serve", "--listen", fleet.at).event("listening")
        assert changes(fleet) == expected
        shown = call("show", "app:1", env=fleet.env, cwd=fleet.folder).out
        assert "UTC by tracker from 127.0.0.1" in shown
        path = str(tmp_path / "input/app.txt")
        assert fleet.run("push", path, "app:strew.history.0").code == 2


@pytest.mark.guard("lost data")
def test_a_failed_rollout_destroys_nothing_also_over_a_restart(tmp_path: Path) -> None:
    with Fleet(tmp_path, "--keep", "1") as fleet:
        machine = fleet.node("one", *SIDE_BY_SIDE, "--keep", "1", *GOOD)
        fleet.knows("one")
        assert push(fleet, "1", "good 1") == push(fleet, "2", "good 2") == 0
        assert push(fleet, "3", "bad 3", "--stage") == 0
        assert wait_for(fleet, "activate", "app:3", "--rollback-on-failure")[0] == 8
        before = history(fleet)
        fleet.serve.kill()
        fleet.start("serve", "--listen", fleet.at, "--keep", "1").event("listening")
        assert history(fleet)[1:] == before[1:]
        assert before[1] == ("app:3", "failed")
        received = machine.api.metric("strew_chunk_bytes_received_total")
        assert roll_back(fleet) == "app:1" and active(machine) == "good 1"
        assert machine.api.metric("strew_chunk_bytes_received_total") == received


@pytest.mark.guard("The history names the author")
def test_the_publisher_signs_the_history_and_a_limited_token_does_not(tmp_path: Path) -> None:
    home = tmp_path / "keys"
    home.mkdir()
    with Fleet(tmp_path) as fleet:
        key = str(home / "publisher.key")
        public = wait_for(fleet, "key", "new", key)[1]["key"]
        fleet.result("key", "trust", public, "--data", str(fleet.data))
        machine = fleet.node("one", *SIDE_BY_SIDE, "--trust", public)
        time.sleep(2 * LOOK_EVERY_S)
        fleet.knows("one")
        signed = ("--sign-with", key)
        assert push(fleet, "1", "1", *signed) == push(fleet, "2", "2", *signed) == 0
        assert roll_back(fleet, *signed) == "app:1"
        record = fleet.api.json("histories/app")["record"]
        until(lambda: machine.api.json("histories/app")["record"] == record, "the node's copy")
        token = wait_for(fleet, "token", "new", "--role", "publish", "--scope", "app:v*")[1]
        words = ("push", str(write(tmp_path / "3", "3")), "app:v3", "--token", token["token"])
        done = call(*words, "--stage", env=fleet.env, cwd=fleet.folder)
        assert done.code == 0 and "the history of app is not saved" in done.err
        assert fleet.api.json("histories/app")["record"] == record
        assert push(fleet, "strew.history", "4") == 2


@pytest.mark.guard("false success")
def test_a_rollback_and_a_first_staging_need_the_history(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        machine = fleet.node("one", *SIDE_BY_SIDE)
        fleet.knows("one")
        made = wait_for(fleet, "token", "new", "--role", "publish", "--scope", "app:[0-9cp]*")[1]
        limited = ("--token", made["token"])
        assert push(fleet, "0", "0", "--stage", *limited) == 6
        assert not fleet.api.json("names")
        assert push(fleet, "1", "1") == push(fleet, "2", "2") == 0
        code, error = wait_for(fleet, "rollback", "app", *limited)
        assert code == 6 and "'app:*'" in error["hint"], error
        assert active(machine) == "2" and roll_back(fleet) == "app:1"


@pytest.mark.guard("false success")
def test_a_rollback_that_would_reach_no_machine_is_refused(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        fleet.start(
            *("node", "--join", fleet.at, "--follow", "app:latest", "--into", "one"),
            *("--data", "one.data", "--listen", "127.0.0.1:0"),
        )
        for text in "12":
            assert push(fleet, "latest", text, "--expect", "1") == 0
        code, error = wait_for(fleet, "rollback", "app")
        assert code == 9 and "do not follow app:current" in error["message"], error
        assert len(fleet.api.json("names")) == 1
        assert wait_for(fleet, *error["hint"].partition("strew ")[2].split(), "--wait")[0] == 0
        assert (fleet.folder / "one/app.txt").read_text() == "1"


def test_a_push_of_an_id_warns_if_only_nodes_have_the_files(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        fleet.node("one")
        fleet.knows("one")
        assert push(fleet, "1", "x" * 1000) == 0
        artifact = fleet.result("show", "app:1")["artifact"]
        assert "warning" not in fleet.run("push", artifact, "app:2").err
        [copy] = tmp_path.glob("home/**/held/**/app.txt")
        rot(copy)
        done = fleet.run("push", artifact, "app:3")
        assert done.code == 0 and "has no intact copy" in done.err
        assert "0 B uploaded" in done.err and "were there" not in done.err


def test_a_rollback_reaches_a_machine_that_follows_only_the_tag_current(tmp_path: Path) -> None:
    """The name was pushed before the machine came, so it has had no version."""
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")
        fleet.env["STREW_AT"] = serve.at
        for text in "12":
            path = str(write(tmp_path / "input", text))
            assert wait_for(fleet, "push", path, f"app:{text}")[0] == 0
        machine = fleet.member("one", by=[serve.at], follow="app:current")
        until(lambda: machine.port in serve.nodes(), "the node to join")
        assert not (machine.into / "app.txt").exists()
        assert roll_back(fleet) == "app:1"
        assert (machine.into / "app.txt").read_text() == "1"


@pytest.mark.guard("false success")
def test_a_rollback_fails_if_nobody_follows_the_name(tmp_path: Path) -> None:
    with Fleet(tmp_path) as fleet:
        for text in "12":
            path = str(write(tmp_path / "input", text))
            assert wait_for(fleet, "push", path, f"app:{text}")[0] == 0
        code, result = wait_for(fleet, "rollback", "app")
        assert (code, result["reference"], result["machines"]) == (8, "app:1", 0)
        assert roll_back(fleet, "--expect", "0") == "app:1"


@pytest.mark.guard("false success")
def test_a_repair_does_not_guess_the_version_in_a_release_folder(tmp_path: Path) -> None:
    (folder := tmp_path / "srv/app/releases/1").mkdir(parents=True)
    path = write(folder, "edited")
    with Fleet(tmp_path) as fleet:
        for text in "12":
            source = str(write(tmp_path / "input", text))
            assert wait_for(fleet, "push", source, f"app:{text}")[0] == 0
        code, error = wait_for(fleet, "verify", str(path), "--repair")
        assert (code, path.read_text()) == (3, "edited") and "--as" in error["hint"]
        assert wait_for(fleet, "verify", str(path), "--repair", "--as", "app:1")[0] == 0
        assert path.read_text() == "1"


def test_verify_follows_the_link_to_the_active_version(tmp_path: Path) -> None:
    for name in ("edited", "untouched"):
        write(tmp_path / "site", name, name)
    with Fleet(tmp_path) as fleet:
        node = fleet.node("one", *SIDE_BY_SIDE)
        fleet.knows("one")
        assert wait_for(fleet, "push", str(tmp_path / "site"), "app:1", "--wait")[0] == 0
        link = node.into / "app/current"
        words = ("verify", str(link), "--data", str(node.data))
        assert wait_for(fleet, *words)[1]["intact"]
        write(link, "EDITED", "edited")
        done = call(*words, env=fleet.env, cwd=fleet.folder)
        assert done.code == 4 and "untouched: shares a damaged chunk" in done.out
        assert wait_for(fleet, *words, "--repair")[0] == 0
        assert link.is_symlink() and (link / "edited").read_text() == "edited"
        assert wait_for(fleet, "push", str(tmp_path / "site/edited"), "app:2", "--wait")[0] == 0
        assert wait_for(fleet, *words)[1]["path"].endswith("app/releases/2/edited")


def test_members_without_a_tracker_share_the_history(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        one = fleet.member("one", follow="app:*")
        two = fleet.member("two", by=[one.at], follow="app:*")
        fleet.all_know()
        for text in "123":
            path = str(write(tmp_path / "input", text))
            assert fleet.call("push", path, f"app:{text}", "--wait", "--at", one.at).code == 0
        for flags, text in (((), "2"), (("--further",), "1")):
            done = fleet.call("rollback", "app", "--at", one.at, *flags)
            assert done.code == 0, done.err
            assert (two.into / "app.txt").read_text() == text
        done = fleet.call("show", "app", "--history", "--at", two.at)
        assert [entry["reference"][-1] for entry in done.final["activations"]] == list("12321")
        assert [change["action"] for change in done.final["changes"]].count("rolled back") == 2


@pytest.mark.guard("false success")
@pytest.mark.parametrize("followed", ["*", "app:*", "*:v1"])
def test_a_token_with_a_narrow_scope_waits_for_all_machines(tmp_path: Path, followed: str) -> None:
    with Fleet(tmp_path) as fleet:
        fleet.node("one", *GOOD, follow=followed)
        fleet.node("two", follow="app:v*")
        fleet.knows("one", "two")
        assert push(fleet, "v1", "bad", "--token", fleet.token("publish", "--scope", "app:v*")) == 8
