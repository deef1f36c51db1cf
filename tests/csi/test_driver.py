"""A real driver, node and tracker, with real mounts."""

import contextlib
import os
import random
import shutil
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

pytestmark = [pytest.mark.slow, pytest.mark.system]

grpc = pytest.importorskip("grpc")

from tests.csi.kubelet import Kubelet, kubelet_of  # noqa: E402
from tests.support.machines import Fleet  # noqa: E402
from tests.support.processes import until  # noqa: E402


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    if os.geteuid() != 0 or subprocess.run(["unshare", "--mount", "true"]).returncode:
        pytest.skip("only root can mount")
    with Fleet(tmp_path, empty=True) as fleet:
        fleet.member("node", by=[fleet.tracker("serve").at])
        yield fleet


@pytest.fixture
def kubelet(fleet: Fleet) -> Iterator[Kubelet]:
    with kubelet_of(fleet, fleet.machines["node"]) as kubelet:
        yield kubelet


def push(fleet: Fleet, reference: str, text: str, *, is_private: bool = False) -> None:
    weights = fleet.folder / "source/model/shards/weights"
    weights.parent.mkdir(parents=True, exist_ok=True)
    weights.write_text(text)
    weights.chmod(0o600 if is_private else 0o644)
    weights.parent.chmod(0o700 if is_private else 0o755)
    fleet.publish(weights.parents[1], reference, fleet.machines["serve"])


def weights_of(kubelet: Kubelet, pod: str) -> str:
    return kubelet.run(pod, "cat shards/weights", user=1000).stdout


@pytest.mark.guard("A pod mounts only allowed names")
def test_pods_share_one_copy_that_all_read_and_none_changes(fleet: Fleet, kubelet: Kubelet) -> None:
    node = fleet.machines["node"]
    push(fleet, "model:1", "open")
    push(fleet, "public:1", "private", is_private=True)
    for pod, reference in (("a", "model:1"), ("b", "public:1"), ("c", "public:1")):
        kubelet.publish(pod, reference)
        assert "Read-only file system" in kubelet.run(pod, "echo >> shards/weights").stderr
        assert (
            os.statvfs(kubelet.files(pod)).f_flag & 7 == os.ST_RDONLY | os.ST_NOSUID | os.ST_NODEV
        )
    assert [weights_of(kubelet, pod) for pod in "abc"] == ["open", "private", "private"]
    shown = [(kubelet.files(pod) / "shards/weights").stat() for pod in "abc"]
    assert [it.st_nlink for it in shown] == [1, 1, 1]
    assert kubelet.files("b").stat().st_dev == kubelet.files("c").stat().st_dev, "one overlay"
    on_disk = {(it.stat().st_ino, it.stat().st_mode & 0o777) for it in node.data.rglob("weights")}
    assert sorted(mode for _, mode in on_disk) == [0o600, 0o644]
    with pytest.raises(grpc.RpcError, match="may not read model:1"):
        kubelet.publish("d", "model:1", namespace="lab")

    push(fleet, "model:1", "moved")
    assert fleet.call("rm", "public:1", "--at", fleet.machines["serve"].at).code == 0
    kubelet.publish("d", "model:1")
    until(lambda: node.names("model:1"), "the name, by gossip")
    fleet.machines["serve"].kill()
    kubelet.reboot()
    for pod, reference in (("a", "model:1"), ("b", "public:1"), ("e", "model:1")):
        kubelet.publish(pod, reference)
    assert [weights_of(kubelet, pod) for pod in "ab"] == ["open", "private"]

    node.kill()  # a pod ends without its node, and its version is released later
    for pod in "abcde":
        kubelet.unpublish(pod)
        if pod != "a":  # a Job's pod keeps its folder
            shutil.rmtree(kubelet.folder / "pods" / pod)
    assert not kubelet.mounted()
    node.start()
    assert kubelet.driver.stop() == 0
    kubelet.start_driver()
    until(lambda: not os.listdir(node.data / "volumes"), "the release of all versions")


def test_a_driver_is_ready_when_the_kubelet_has_it_and_mounts_behind_a_link(
    fleet: Fleet, kubelet: Kubelet
) -> None:
    assert kubelet.readiness() != "ready"
    kubelet.register()
    until(lambda: kubelet.readiness() == "ready", "readiness")

    kubelet.known_as = kubelet.folder.with_name("link")
    kubelet.known_as.symlink_to("kubelet")
    (file := fleet.folder / "single").write_text("right")
    fleet.publish(file, "model:1", fleet.machines["serve"])
    kubelet.publish("a", "model:1")
    (stored,) = fleet.machines["node"].data.glob("held/*/single")
    stored.write_text("wrong and longer")
    kubelet.publish("b", "model:1")
    assert kubelet.run("b", "cat single; stat -c %h single", user=1000).stdout == "right1\n"
    for pod in "ab":
        kubelet.unpublish(pod)
    assert not kubelet.mounted()


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=pytest.mark.slow) for n in (2, 3, 4))])
def test_calls_may_be_repeated_overlap_and_be_interrupted(
    fleet: Fleet, kubelet: Kubelet, seed: int
) -> None:
    rng, node = random.Random(seed), fleet.machines["node"]
    tags = {pod: str(number % 3) for number, pod in enumerate("abcdef")}
    for tag in "012":
        push(fleet, f"model:{tag}", tag, is_private=tag == "0")
    kubelet.publish("steady", "model:0")

    def call(pod: str, publishes: bool, within_s: float = 60.0) -> None:
        if publishes:
            kubelet.publish(pod, f"model:{tags[pod]}", within_s=within_s)
        else:
            kubelet.unpublish(pod, within_s)

    def attempt(pod: str, publishes: bool, within_s: float) -> None:
        with contextlib.suppress(grpc.RpcError):
            call(pod, publishes, within_s)

    victims = [None] * 6 + ["driver", "driver", "node"]
    with ThreadPoolExecutor(8) as pool:
        for victim in rng.sample(victims, len(victims)):
            calls = [
                (rng.choice("abcdef"), rng.random() < 0.6, rng.choice((0.003, 0.01, 0.03, 2.0)))
                for _ in range(24)
            ]
            running = [pool.submit(attempt, *one) for one in calls]
            running[rng.randrange(12)].result()
            if victim == "driver":
                kubelet.driver.kill()
                kubelet.start_driver()
            elif victim == "node":
                node.kill()
                node.start()
            for one in running:
                one.result()
            assert weights_of(kubelet, "steady") == "0"

            wanted = sorted(rng.sample(sorted(tags), rng.randrange(7)))
            list(pool.map(call, [*tags] * 2, [pod in wanted for pod in tags] * 2))
            assert kubelet.mounted() == [*wanted, "steady"]
            assert [weights_of(kubelet, pod) for pod in wanted] == [tags[pod] for pod in wanted]
            records = sorted(path.name for path in node.data.glob("volumes/*/*@*"))
            assert records == [f"{pod}@{pod}" for pod in (*wanted, "steady")]
