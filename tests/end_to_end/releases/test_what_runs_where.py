"""`strew status`, the HTTP API and the metrics say what runs where, what is stuck, and who did
it."""

import json
import urllib.request
from pathlib import Path

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.end_to_end.releases.rollouts import SIDE_BY_SIDE, activate, fleet, stage, wait_for, write
from tests.support.machines import Api, Fleet
from tests.support.processes import call, until

pytestmark = [pytest.mark.slow, pytest.mark.virtual]

__all__ = ["fleet"]


def status(fleet: Fleet, *words: str) -> list[str]:
    """The lines, with single spaces."""
    done = call("status", *words, env=fleet.env, cwd=fleet.folder)
    assert done.code == 0, done.err
    return [" ".join(line.split()) for line in done.out.splitlines()]


def samples(api: Api, metric: str, *labels: str) -> dict[tuple[str, ...], float]:
    return {
        tuple(sample.labels[label] for label in labels): sample.value
        for family in text_string_to_metric_families(api.bytes("/metrics").decode())
        for sample in family.samples
        if sample.name == metric and sample.value
    }


def push(fleet: Fleet, reference: str, text: str) -> int:
    path = write(fleet.folder / f"input/{text}", text)
    return wait_for(fleet, "push", str(path), reference, "--wait")[0]


@pytest.mark.guard("false success")
def test_a_machine_that_is_away_stays_in_the_count_until_it_is_forgotten(fleet: Fleet) -> None:
    here, away = (fleet.node(name, *SIDE_BY_SIDE) for name in ("here", "away"))
    fleet.knows("here", "away")
    assert (push(fleet, "app:1", "1"), push(fleet, "app:2", "2")) == (0, 0)
    away.running.stop()
    wait_for(fleet, "rollback", "app")
    assert fleet.serve.stop() == 0
    fleet.serve = fleet.start("serve", "--listen", fleet.at)
    fleet.serve.event("listening")
    fleet.knows("here")
    shown = status(fleet)
    assert shown[0] == "RELEASE WAVE ACTIVE ON FAILED AWAY CHANGED"
    assert shown[1].startswith("app 100% 1 1 of 2 - 1 rolled back ")
    assert shown[1].endswith(" from 127.0.0.1")
    assert f":{away.port}) app away 2 1 silent for " in shown[4]
    assert samples(fleet.api, "strew_release_machines", "state") == {("done",): 1, ("away",): 1}
    assert samples(fleet.api, "strew_release_info", "wave", "version") == {("100%", "1"): 1}
    assert samples(here.api, "strew_active_version_info", "name", "version") == {("app", "1"): 1}
    rows = fleet.api.json("releases?rows=1")["rows"]
    assert [(row["active_tag"], row["is_away"]) for row in rows] == [("2", True), ("1", False)]
    assert fleet.api.json(f"releases?rows=1&name=app&machine={rows[1]['id']}")["total"] == 1
    assert fleet.api.json("releases?rows=1&name=other") == {"rows": [], "total": 0}
    assert wait_for(fleet, "forget", f"127.0.0.1:{away.port}")[0] == 0
    assert status(fleet)[1].startswith("app 100% 1 1 of 1 - - ")


def test_new_machines_report_an_earlier_build_by_its_tag(fleet: Fleet) -> None:
    fleet.node("first", *SIDE_BY_SIDE)
    fleet.knows("first")
    assert (push(fleet, "app:1", "old"), push(fleet, "app:1", "new")) == (0, 0)
    assert wait_for(fleet, "rollback", "app")[0] == 0
    nodes = [fleet.node("flat"), fleet.node("releases", *SIDE_BY_SIDE)]

    def versions() -> list[tuple[str, ...]]:
        return [
            v for node in nodes for v in samples(node.api, "strew_active_version_info", "version")
        ]

    until(lambda: versions() == [("1",)] * 2, "the tag of the earlier build")
    assert push(fleet, "app:2", "old") == 0
    until(lambda: versions() == [("2",)] * 2, "its new tag")


def test_a_node_without_a_tracker_remembers_what_a_member_answered_last(fleet: Fleet) -> None:
    asked, other = (fleet.node(name, *SIDE_BY_SIDE) for name in ("asked", "other"))
    fleet.knows("asked", "other")
    assert push(fleet, "app:1", "1") == 0
    fleet.serve.stop()

    def rows() -> list[tuple[str, bool]]:
        return [(r["active_tag"], r["is_away"]) for r in asked.api.json("releases?rows=1")["rows"]]

    until(lambda: rows() == [("1", False)] * 2, "both machines to answer")
    other.kill()
    assert [tag for tag, _ in rows()] == ["1", "1"]
    until(lambda: rows() == [("1", True), ("1", False)], "the machine to be away", 120.0)


def test_a_rollout_that_stays_on_the_canary_has_stopped(fleet: Fleet) -> None:
    fleet.node("canary", *SIDE_BY_SIDE, "--label", "wave=canary")
    fleet.node("other", *SIDE_BY_SIDE)
    fleet.knows("canary", "other")
    assert push(fleet, "app:1", "1") == 0
    stage(fleet, "2")
    assert not samples(fleet.api, "strew_rollout_stopped")
    activate(fleet, "app:2", "--waves", "canary")
    assert samples(fleet.api, "strew_rollout_stopped", "name") == {("app",): 1}
    assert status(fleet)[4].startswith("on some waves only, and not advancing: app;")
    activate(fleet, "app:2")
    assert not samples(fleet.api, "strew_rollout_stopped")


@pytest.mark.guard("false success")
@pytest.mark.parametrize("layout", ["flat", "releases"])
def test_a_failed_hook_is_named_also_after_its_version_was_replaced(
    fleet: Fleet, tmp_path: Path, layout: str
) -> None:
    """And after a restart of its node, until it has succeeded."""
    broken = tmp_path / "broken"
    machine = fleet.node("one", "--layout", layout, "--run", f"test ! -e {broken}")
    fleet.knows("one")
    broken.touch()
    assert push(fleet, "app:1", "1") == 8
    assert status(fleet)[4].endswith(f":{machine.port}) app failed 1 1 its hook exited with code 1")
    broken.unlink()
    assert push(fleet, "app:2", "2") == 0
    machine.restart()
    fleet.knows("one")
    *_, head, failure = status(fleet, "app:1")
    assert head == "its hook had failed on 1 machine before it was replaced:"
    assert failure.endswith(f":{machine.port}): its hook exited with code 1")
    assert not wait_for(fleet, "status", "app:2")[1]["earlier_failures"]
    assert (push(fleet, "app:1", "1"), push(fleet, "app:2", "2")) == (0, 0)
    assert not wait_for(fleet, "status", "app:1")[1]["earlier_failures"]


@pytest.mark.parametrize("layout", ["flat", "releases"])
def test_equal_files_have_the_hook_of_each_name(fleet: Fleet, layout: str) -> None:
    fleet.node("one", "--layout", layout, "--run", 'test "$STREW_NAME" = app', follow="*")
    fleet.knows("one")
    assert push(fleet, "trial:1", "1") == 8
    push(fleet, "app:1", "1")

    def counts(reference: str) -> tuple[int, int]:
        result = wait_for(fleet, "status", reference)[1]
        return result["done"], result["failed"]

    until(lambda: counts("app:1") == (1, 0), "the hook of app to succeed")
    assert counts("trial:1") == (0, 1)


def test_an_earlier_build_does_not_take_the_tag_of_another_name(fleet: Fleet) -> None:
    runs = fleet.folder / "runs"
    fleet.node("one", *SIDE_BY_SIDE, "--run", f"echo $STREW_NAME:$STREW_TAG >> {runs}", follow="*")
    fleet.knows("one")
    assert [push(fleet, name, "equal") for name in ("trial:7", "app:1")] == [0, 0]
    assert push(fleet, "app:1", "other") == 0
    assert wait_for(fleet, "rollback", "app")[0] == 0
    assert runs.read_text().split() == ["trial:7", "app:1", "app:1", "app:1"]


@pytest.mark.guard("security hole")
def test_a_read_token_for_one_name_learns_nothing_of_others(fleet: Fleet) -> None:
    machine = fleet.node("one", *SIDE_BY_SIDE, "--run", "false", follow="*")
    fleet.knows("one")
    assert (push(fleet, "app:1", "1"), push(fleet, "secret:1", "2")) == (8, 8)

    def read(scope: str, path: str) -> str:
        token = wait_for(fleet, "token", "new", "--role", "read", "--scope", scope)[1]["token"]
        headers = {"Authorization": f"Bearer {token}"}
        request = urllib.request.Request(f"http://{fleet.at}{path}", headers=headers)
        with urllib.request.urlopen(request) as answer:
            return answer.read().decode()

    rows = json.loads(read("app:*", "/api/v1/releases?rows=1"))
    assert ([row["name"] for row in rows["rows"]], rows["total"]) == (["app"], 1)
    for path in ("/api/v1/releases?all=1", "/api/v1/nodes?deployments=1", "/metrics"):
        assert '"secret' in read("*", path)
        text = read("app:*", path)
        assert '"app' in text and "secret" not in text, path
    assert '"secret' in machine.api.bytes("/metrics").decode()
    [release] = json.loads(read("app:current", "/api/v1/releases"))
    assert (release["waves"][0]["failed"], release["troubles"]) == (1, [])
    assert json.loads(read("app:current", "/api/v1/releases?rows=1"))["total"] == 0
