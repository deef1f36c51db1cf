"""A version is a tag: rebuilt tags, equal files, and rollouts that a rollback has aborted."""

import signal
import time
from pathlib import Path

import pytest

from tests.end_to_end.releases.rollouts import fleet as fleet
from tests.end_to_end.releases.tags import ends, node, push, runs
from tests.support.machines import Fleet
from tests.support.processes import until

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

LONG = 128 * "x"


def activated(fleet: Fleet) -> list[str]:
    return [entry["tag"] for entry in fleet.api.json("histories/app")["history"]["activations"]]


@pytest.mark.guard("false success")
@pytest.mark.parametrize("layout", ["releases", "flat"])
def test_a_rollback_leaves_every_build_of_its_tag(fleet: Fleet, layout: str) -> None:
    node(fleet, "one", layout, "--keep", "2")
    push(fleet, "1=a 2=b 2=c")
    for _ in range(2):
        assert "app:1 is active" in ends(fleet, "rollback app:2").out
    ends(fleet, "rollback app:1", 3)
    assert runs(fleet, "one") == ["1=a", "2=b", "2=c", "1=a"]
    assert activated(fleet) == ["1", "2", "2", "1"]


def test_only_a_rollback_without_a_tag_goes_to_an_earlier_build(fleet: Fleet) -> None:
    node(fleet, "one")
    push(fleet, "latest=a latest=b")
    assert "only earlier builds" in ends(fleet, "rollback app:latest", 3).err
    assert "an earlier build" in ends(fleet, "rollback app").err
    assert runs(fleet, "one") == ["latest=a", "latest=b", "latest=a"]


def test_staging_does_not_change_which_tag_is_active(fleet: Fleet) -> None:
    node(fleet, "one")
    push(fleet, "1=a 3=b")
    push(fleet, "5=b 3=c", "--stage")
    assert "is app:3, not app:5" in ends(fleet, "rollback app:5", 3).err
    assert fleet.api.json("releases")[0]["waves"][0]["version"] == "3"
    ends(fleet, "rollback app:3")
    assert runs(fleet, "one") == ["1=a", "3=b", "1=a"]


@pytest.mark.parametrize(
    ("layout", "follow"),
    [(layout, follow) for layout in ("releases", "flat") for follow in ("app:*", "app:current")],
)
def test_hooks_and_reports_have_the_activated_tag(fleet: Fleet, layout: str, follow: str) -> None:
    machine = node(fleet, "one", layout, follow=follow)
    push(fleet, f"1=a 2=b {LONG}=a 4=a 4=a")
    ends(fleet, "rollback app:4")
    ends(fleet, f"activate app:{LONG}")
    expected = ["1=a", "2=b", f"{LONG}=a", "4=a", "2=b", f"{LONG}=a"]
    assert runs(fleet, "one") == expected
    machine.restart()
    time.sleep(20)
    assert runs(fleet, "one") == expected
    assert activated(fleet) == ["1", "2", LONG, "4", "2", LONG]
    changes = fleet.api.json("histories/app")["changes"]
    assert [change["version"] for change in changes[-2:]] == ["4", LONG]
    assert f'version="{LONG}"' in machine.api.bytes("/metrics").decode()
    for query in ("", "&name=app"):
        [row] = fleet.api.json(f"releases?rows=1{query}")["rows"]
        assert (row["wanted_tag"], row["active_tag"], row["state"]) == (LONG, LONG, "done")
    assert f'version="{LONG}"' in fleet.api.bytes("/metrics").decode()


def test_equal_files_go_through_waves_and_leave_a_series_alone(fleet: Fleet) -> None:
    node(fleet, "canary", "releases", "--label", "wave=canary")
    node(fleet, "other")
    node(fleet, "series", follow="app:1.*")
    push(fleet, "1.0=a")
    push(fleet, "2.0=a 1.1=a", "--stage")
    assert "not reached 2 other" in ends(fleet, "activate app:2.0 --waves canary").err
    assert [wave["version"] for wave in fleet.api.json("releases")[0]["waves"]] == ["2.0", "1.0"]
    ends(fleet, "rollback app:2.0")
    assert "was rolled back" in ends(fleet, "activate app:2.0 --waves canary,100%").err
    ends(fleet, "activate app:1.1")
    assert runs(fleet, "canary") == ["1.0=a", "2.0=a", "1.0=a", "2.0=a", "1.1=a"]
    assert runs(fleet, "other") == ["1.0=a", "2.0=a", "1.1=a"]
    assert runs(fleet, "series") == ["1.0=a", "1.1=a"]


@pytest.mark.guard("false success")
@pytest.mark.parametrize("way", ["tracker", "no tracker", "own key"])
def test_an_aborted_rollout_begins_again_only_by_force(tmp_path: Path, way: str) -> None:
    with Fleet(tmp_path, with_key=True) as fleet:
        trust = ("--trust", fleet.result("key", "new", "ci.key")["key"]) if way == "own key" else ()
        node(fleet, "canary", "releases", "--label", "wave=canary", *trust)
        other = node(fleet, "other", "releases", *trust)
        if way == "own key":
            fleet.env["STREW_SIGN_WITH"] = "ci.key"
        if way == "no tracker":
            time.sleep(10)
            fleet.serve.stop()
            fleet.env["STREW_AT"] = f"127.0.0.1:{other.port}"
        push(fleet, "1=a")
        push(fleet, "2=a", "--stage")
        job = fleet.start("activate", "app:2", "--waves", "canary,100%", "--pause", "20s")
        job.event("pause")
        ends(fleet, "rollback app:2")
        assert not job.event("result", within_s=60)["complete"]
        refusal = ends(fleet, "activate app:2", 9).err
        assert ("by signing key" if trust else "by fleet key from 127.0.0.1") in refusal
        assert "strew activate --force app:2" in refusal
        push(fleet, "2=b", code=9)
        push(fleet, "2=c", "--stage")
        ends(fleet, "activate app:2", 9)
        ends(fleet, "activate --force app:2")
        ends(fleet, "activate app:2")
        assert runs(fleet, "canary") == ["1=a", "2=a", "1=a", "2=c"]
        assert runs(fleet, "other") == ["1=a", "2=c"]


@pytest.mark.guard("false success")
def test_a_push_fails_if_it_may_not_activate(fleet: Fleet) -> None:
    node(fleet, "one")
    made = fleet.result("token", "new", "--role", "publish", "--scope", "app:v*")
    fleet.env["STREW_TOKEN"] = made["token"]
    push(fleet, "v1=a", code=6)
    assert "not activated" in ends(fleet, "push app.bin app:v1", 6).err


@pytest.mark.parametrize("layout", ["releases", "flat"])
def test_a_rollback_aborts_a_push_that_still_waits(fleet: Fleet, layout: str) -> None:
    node(fleet, "quick", layout)
    slow = node(fleet, "slow", layout)
    push(fleet, "1=a")
    slow.signal(signal.SIGSTOP)
    (fleet.folder / "app.bin").write_text("b")
    job = fleet.start("push", "app.bin", "app:2", "--wait")
    until(lambda: runs(fleet, "quick") == ["1=a", "2=b"], "the first machine")
    back = fleet.start("rollback", "app:2")
    until(lambda: len(runs(fleet, "quick")) == 3, "the rollback")
    slow.signal(signal.SIGCONT)
    assert (back.process.wait(100), job.process.wait(100)) == (0, 8)
    push(fleet, "2=b", code=9)


def test_a_rollout_that_has_undone_itself_may_be_repeated(fleet: Fleet) -> None:
    node(fleet, "one")
    push(fleet, "1=a")
    push(fleet, "2=bad", "--stage")
    ends(fleet, "activate app:2 --rollback-on-failure", 8)
    assert "was rolled back earlier" in ends(fleet, "activate app:2", 8).err
