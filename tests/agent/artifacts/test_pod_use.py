"""The fleet knows what pods use: `keep` spares it, `strew rm` warns, and `status` and the metrics
show it."""

import logging
import signal
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest

import strew
from strew.agent.artifacts.retention.pod_use import OwnPods
from strew.agent.volumes.calls import Release
from strew.agent.volumes.keeping import VolumeUse
from strew.protocol.releases import VOLUMES_MAX, Deployment, Pods
from strew.tracker.view import followers
from tests.discovery.announce.makers import artifact_id
from tests.support.machines import Fleet, Machine
from tests.support.processes import Done, call, environment, until
from tests.support.trees import make_file
from tests.support.volumes import ask, take

CHECKS_S = 70.0
"""Two checks of a process."""

PODS_AWAY_S = 150.0


@pytest.fixture
def fleet(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Fleet]:
    monkeypatch.setattr(followers, "PODS_AWAY_S", PODS_AWAY_S)
    with Fleet(tmp_path, empty=True) as fleet:
        yield fleet


def push(fleet: Fleet, at: Machine, reference: str, seed: int, size_bytes: int = 1000) -> str:
    file = make_file(fleet.folder / "source/model/weights", size_bytes, seed)
    return fleet.publish(file.parent, reference, at)


def mount(node: Machine, pod: str, reference: str) -> None:
    until(lambda: take(node, pod, reference), reference)
    time.sleep(6)  # the pause between two announces


def names(process: Machine) -> list[str]:
    return sorted(record["reference"] for record in process.api.json("names"))


def copies(*folders: Path) -> int:
    return len({path.stat().st_ino for top in folders for path in top.rglob("weights")})


def run(fleet: Fleet, *words: str) -> Done:
    """A command without --json."""
    return call(*words, env=fleet.env, cwd=fleet.folder)


def sums(result: dict[str, Any]) -> list[tuple[str | None, int, int, int]]:
    return [
        (row["reference"], row["mounted"], row["waiting"], len(row["machines"]))
        for row in result.get("volumes", ())
    ]


def samples(process: Machine, metric: str) -> list[str]:
    lines = process.api.bytes("/metrics").decode().splitlines()
    return [line.removeprefix(metric) for line in lines if line.startswith(metric + "{")]


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.virtual
def test_a_tracker_spares_what_pods_use_and_removes_it_afterwards(fleet: Fleet) -> None:
    serve = fleet.tracker("serve", "--keep=2")
    node, slow = (
        fleet.member("node", by=[serve.at]),
        fleet.member("slow", "--rate-down=1k", by=[serve.at]),
    )
    push(fleet, serve, "model:latest", 0)
    mount(node, "moved", "model:latest")
    push(fleet, serve, "model:1", 1)
    mount(node, "first", "model:1")
    push(fleet, serve, "model:2", 2, 2_000_000)
    assert not take(slow, "waits", "model:2")
    time.sleep(6)
    for seed, tag in enumerate(("3", "4", "latest"), 3):
        push(fleet, serve, f"model:{tag}", seed)
    time.sleep(CHECKS_S)

    newest = ["model:4", "model:latest"]
    assert names(serve) == ["model:1", "model:2", *newest]
    assert copies(serve.data) == len(newest) + 3
    mount(node, "second", "model:1")
    for pod in ("moved", "first", "second"):
        ask(node, Release(pod))
    until(lambda: copies(serve.data) == len(newest) + 1, "the end of the mounted versions")
    ask(slow, Release("waits"))
    until(lambda: names(serve) == newest, "the end of the awaited one", 200)


@pytest.mark.slow
@pytest.mark.virtual
def test_restarts_lose_no_use_and_a_dead_machine_spares_nothing_for_ever(fleet: Fleet) -> None:
    serve = fleet.tracker("serve", "--keep=1")
    node = fleet.member("node", by=[serve.at])
    push(fleet, serve, "model:1", 1)
    mount(node, "a", "model:1")
    ask(node, Release("a"))
    time.sleep(6)
    assert serve.running.stop() == 0
    mount(node, "b", "model:1")
    node.signal(signal.SIGSTOP)  # as if it were in a pause between its attempts
    serve.start()
    push(fleet, serve, "model:2", 2)
    time.sleep(15)
    node.signal(signal.SIGCONT)
    time.sleep(CHECKS_S)
    assert names(serve) == ["model:1", "model:2"], "it was mounted while the tracker was away"

    assert node.running.stop() == 0
    time.sleep(10)
    serve.kill()
    serve.start()
    time.sleep(CHECKS_S)
    assert "(away)" in run(fleet, "status", "--at", serve.at).out
    assert serve.api.metric("strew_tracker_nodes_away") == 0
    node.start()
    time.sleep(PODS_AWAY_S + CHECKS_S)
    assert names(serve) == ["model:1", "model:2"]

    node.kill()
    time.sleep(PODS_AWAY_S - 40)  # that time counts from its last announce
    assert names(serve) == ["model:1", "model:2"]
    until(lambda: names(serve) == ["model:2"], "the removal", 300)
    assert "away" not in run(fleet, "status", "--at", serve.at).out


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.virtual
def test_a_tracker_spares_what_the_nodes_of_another_use(fleet: Fleet) -> None:
    first = fleet.tracker("first")
    token = fleet.call("token", "new", "--role=join", "--tracker", "--at", first.at).final["token"]
    second = fleet.tracker("second", "--keep-for=1s", "--join", first.at, "--join-token", token)
    here, gone = (fleet.member(name, by=[first.at]) for name in ("here", "gone"))
    push(fleet, first, "other:1", 0)
    push(fleet, first, "model:1", 1)
    mount(gone, "a", "other:1")
    mount(here, "b", "model:1")
    assert gone.running.stop() == 0
    push(fleet, second, "other:2", 2)
    push(fleet, second, "model:2", 3)
    time.sleep(CHECKS_S)
    assert names(second) == ["model:1", "model:2", "other:1", "other:2"]
    assert ("model:1", 1, 0, 1) in sums(fleet.call("status", "--at", second.at).final)

    assert fleet.call("forget", gone.at, "--at", first.at).code == 0
    until(lambda: "other:1" not in names(second), "the end of the forgotten machine's", 60)
    first.kill()
    time.sleep(CHECKS_S)
    assert "model:1" in names(second), "the node is asked itself"
    ask(here, Release("b"))
    until(lambda: names(second) == ["model:2", "other:2"], "the removal", 150)


@pytest.mark.slow
@pytest.mark.guard("lost data")
@pytest.mark.virtual
def test_a_node_spares_what_its_pods_use_also_without_a_tracker(fleet: Fleet) -> None:
    origin = fleet.member("origin")
    node = fleet.member("node", "--keep=1", "--layout=releases", by=[origin.at], follow="model:*")
    fleet.all_know()
    push(fleet, origin, "model:1", 1)
    until(lambda: copies(node.into), "the first version")
    mount(node, "a", "model:1")
    for tag in (2, 3, 4):
        push(fleet, origin, f"model:{tag}", tag)
    time.sleep(CHECKS_S)
    installed = copies(node.into)
    mount(node, "b", "model:2")
    time.sleep(CHECKS_S)
    assert (installed, copies(node.into), copies(node.into, node.data)) == (3, 3, 4), "with 3 and 4"
    assert sum(row["kept"] for row in node.api.json("artifacts") if "kept" in row) == 4
    assert sums(fleet.call("status", "--at", origin.at).final) == [
        ("model:1", 1, 0, 1),
        ("model:2", 1, 0, 1),
    ]
    assert sums(fleet.call("rm", "model:2", "--at", origin.at).final) == [("model:2", 1, 0, 1)]
    for pod in "ab":
        ask(node, Release(pod))
    until(lambda: copies(node.into, node.data) == 2, "the deletion")


@pytest.mark.slow
@pytest.mark.virtual
def test_commands_and_metrics_show_the_pods(fleet: Fleet) -> None:
    serve = fleet.tracker("serve")
    at = ("--at", serve.at)
    one, two = (fleet.member(name, by=[serve.at]) for name in ("one", "two"))
    model, secret = push(fleet, serve, "model:1", 1), push(fleet, serve, "secret:1", 2)
    push(fleet, serve, "idle:1", 3)
    assert "VOLUME" not in run(fleet, "status", *at).out
    assert "volumes" not in fleet.call("status", *at).final
    for node, pod, reference in (
        (one, "a", "model:1"),
        (one, "b", "model:1"),
        (two, "c", "model:1"),
        (two, "d", model),
        (two, "e", "secret:1"),
        (two, "f", secret),
    ):
        mount(node, pod, reference)
    assert not take(two, "g", "model:9")
    time.sleep(6)

    own = [("model:9", 0, 1, 1), (None, 1, 0, 1), ("model:1", 3, 0, 2)]
    status = fleet.call("status", *at).final
    assert sums(status) == [*own[:2], *own[1:], ("secret:1", 1, 0, 1)]
    rows = [line.split()[:4] for line in run(fleet, "status", *at).out.splitlines()]
    assert ["model:9", "-", "0", "1"] in rows
    token = fleet.call("token", "new", "--role=read", "--scope=model:*", *at).final["token"]
    env = environment(fleet.folder / "reader")
    limited = call("status", "--json", "--token", token, *at, env=env, cwd=fleet.folder)
    assert sums(limited.final) == own
    assert "secret" not in limited.out and secret not in limited.out
    labels = f'{{artifact="{model}",name="model",state="mounted",version="1"}}'
    assert f"{labels} 2.0" in samples(one, "strew_volume_pods")
    assert f"{labels} 3.0" in samples(serve, "strew_tracker_volume_pods")

    unused = fleet.call("rm", "idle:1", *at)
    assert "volumes" not in unused.final and "warning" not in unused.out
    removed = run(fleet, "rm", "model:1", *at)
    assert (removed.code, removed.out) == (0, "model:1\n")
    assert "model:1 is mounted by 4 pods on 2 machines" in removed.err
    assert names(serve) == ["secret:1"]


@pytest.mark.slow
def test_the_python_api_warns_and_metrics_keep_to_the_scope(
    fleet: Fleet, caplog: pytest.LogCaptureFixture
) -> None:
    serve = fleet.tracker("serve")
    node = fleet.member("node", by=[serve.at])
    for seed, name in enumerate(("model", "secret")):
        artifact = push(fleet, serve, f"{name}:1", seed)
        for reference in (f"{name}:1", artifact):
            until(partial(take, node, f"{name}-{len(reference)}", reference), name)
    until(lambda: len(samples(serve, "strew_tracker_volume_pods")) == 8, "the report")
    made = fleet.call("token", "new", "--role=read", "--scope=model:*", "--at", serve.at)
    serve.api.token = made.final["token"]
    limited = samples(serve, "strew_tracker_volume_pods")
    assert len(limited) == 4 and artifact not in "".join(limited)
    with caplog.at_level(logging.WARNING):
        strew.remove("model:1", at=serve.at, fleet_key=fleet.key.text)
    assert "model:1 is mounted by 2 pods on 1 machine" in caplog.text


def test_a_report_is_valid_and_bounded_whatever_pods_ask_for() -> None:
    reports: list[tuple[Pods, ...]] = []
    pods = OwnPods(lambda: None, reports.append)
    mistyped = [VolumeUse(f"a:{number}", "", 0, 1) for number in range(2 * VOLUMES_MAX)]
    invalid = [VolumeUse(text, "", 0, 1) for text in ("x" * 5000, "a b:\n", "strew://h:1/a:1")]
    pods.update([*invalid, *mistyped, VolumeUse("z:1", artifact_id("1"), 100_000, 0)])
    sent = msgspec.json.encode(Deployment(volumes=reports[0]))
    received = msgspec.json.decode(sent, type=Deployment).volumes
    assert len(received) == VOLUMES_MAX
    assert received[:2] == (
        Pods(reference="z:1", artifact=artifact_id("1"), mounted=100_000, waiting=0),
        Pods(mounted=0, waiting=3),
    )
