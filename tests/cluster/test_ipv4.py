"""The chart in a real cluster. The charts are those of the working tree, and strew's image is that
of the last commit."""

import hashlib
import os
import random
import re
import shutil
import time
from pathlib import Path

import pytest

from tests.cluster.cluster import IDLE_IMAGE, IPV4, REGISTRY, Cluster, eventually
from tests.cluster.guide import follow_guide
from tests.cluster.hosts import Host
from tests.cluster.images import checkout, strew_image
from tests.cluster.pods import (
    VOLUMES,
    await_event,
    await_pods,
    delete_pods,
    links_of,
    mounting_s,
    start_pod,
)
from tests.cluster.release import (
    APPLICATIONS,
    IMAGE_TAG,
    KEY,
    REPOSITORY,
    SERVE,
    SERVICE,
    TIMEOUT,
    WITH_KEY,
    Release,
    installed,
)
from tests.support.trees import make_file
from tests.upgrade.released import LAST, LAST_COMMIT

pytestmark = [pytest.mark.system, pytest.mark.slow, pytest.mark.timeout(2400)]

NETWORK = IPV4

V7, V8 = (random.Random(seed).randbytes(5_000_000) for seed in (7, 8))
EVERYWHERE = "--expect=2"


def all_have(cluster: Cluster, name: str, content: bytes) -> bool:
    return all(installed(machine, name) == content for machine in cluster.machines)


def test_the_guide_works_as_typed(cluster: Cluster, release: Release, tmp_path: Path) -> None:
    follow_guide(cluster, tmp_path)


def test_a_push_reaches_all_machines(cluster: Cluster, release: Release, tmp_path: Path) -> None:
    release.install()
    assert [token["joined"] for token in release.join_tokens()] == [2]
    assert "strew_" in release.metrics(release.token("read", "--scope=*"))
    may_write = ("kubectl", "auth", "can-i", "patch", "secret/strew-join", "-n", "strew")
    for account, answer in (("strew", b"no\n"), ("strew-serve", b"yes\n")):
        asked = cluster.control.attempt(*may_write, f"--as=system:serviceaccount:strew:{account}")
        assert asked.stdout == answer
    assert not [
        path for it in cluster.machines for path in it.path("/var/lib/strew").rglob("fleet.key")
    ]
    nodes = cluster.get("nodes")["items"]
    runtimes = [node["status"]["nodeInfo"]["containerRuntimeVersion"] for node in nodes]
    assert re.fullmatch(r"containerd://1\.6\S+ containerd://2\.\S+", " ".join(runtimes))
    file = make_file(tmp_path / "site/pages/index", 3_000_000)
    release.push_from_outside(tmp_path / "site", "site:1", EVERYWHERE)
    assert all_have(cluster, "site/pages/index", file.read_bytes())
    for name in ("strew-serve", "strew-serve.strew", SERVICE):
        assert [node["zone"] for node in release.api("nodes", name)] == ["eu/fra"] * 3
    # The node beside serve is known by the address of the pods' bridge: others must reach that.
    for host in (node["host"] for node in release.api("nodes") if node["port"] == 7301):
        cluster.machines[1].run("curl", "--fail", f"http://{host}:7301/healthz")

    release.push("model:v7", V7, EVERYWHERE)
    for promise in (f"--size={len(V8)}", f"--digest={hashlib.sha256(V8).hexdigest()}"):
        with pytest.raises(AssertionError, match="exit code 4"):
            release.strew("push", "-", "model:v8", promise, given=V8[:1_000_000])
    assert {name["reference"] for name in release.api("names")} == {"site:1", "model:v7"}


def test_deleted_pods_come_back_with_their_data(cluster: Cluster, release: Release) -> None:
    release.install(WITH_KEY | {"node": {"follow": ["model:*"]}})
    release.push("model:v7", V7, EVERYWHERE)
    release.push("tool:1", V8)
    address = release.pods()[SERVE]["status"]["podIP"]
    cluster.kubectl("drain", "m1", "--ignore-daemonsets", TIMEOUT)
    cluster.kubectl("uncordon", "m1")
    release.wait_until_ready()
    assert release.pods()[SERVE]["status"]["podIP"] != address

    # Only serve has this name, and the pod asks its node, which has found serve's new address.
    release.give_secret("fleet", "fleet.key", KEY)
    with_key = {"tokenSecret": None, "keySecret": "fleet"}
    release.start_example("tool", cluster.machines[1], "tool:1", access=with_key)
    assert release.pod_has("tool", "/models/tool", V8)

    release.delete_pods()
    release.wait_until_ready()
    assert all_have(cluster, "model", V7)
    release.push("model:v8", V8, EVERYWHERE)
    assert all_have(cluster, "model", V8)


def restart_sandbox(cluster: Cluster, machine: Host, pod: str) -> None:
    """End all containers of a pod, as a reboot does. The kubelet then runs all of them again."""
    ctr = ("ctr", "--namespace=k8s.io")
    of_pod = f'labels."io.kubernetes.pod.name"=={pod}'
    for container in machine.run(*ctr, "containers", "list", "--quiet", of_pod).split():
        machine.attempt(*ctr, "tasks", "kill", "--signal=KILL", container)

    def runs_again() -> bool:
        (status,) = cluster.get("pod", pod, "-n", APPLICATIONS)["status"]["containerStatuses"]
        return bool(status["restartCount"] and status["ready"])

    eventually(runs_again, f"the restart of {pod}")


def test_a_pod_waits_for_its_version_and_keeps_it(cluster: Cluster, release: Release) -> None:
    release.install({"node": {"follow": ["model:v*"]}})
    release.give_token("model:*")
    for machine in cluster.machines:
        release.start_example(machine.name, machine, "model:v7")
    eventually(lambda: "model:v7" in release.fetch_log("m2"), "a first attempt")
    assert cluster.get("pod", "m2", "-n", APPLICATIONS)["status"]["phase"] == "Pending"

    release.push("model:v7", V7, EVERYWHERE)
    for machine in cluster.machines:
        assert release.pod_has(machine.name, "/models/model", V7)
        assert " 0 % from the origin" in release.fetch_log(machine.name)

    release.push("model:v7", V8, EVERYWHERE)
    restart_sandbox(cluster, cluster.machines[1], "m2")
    assert release.pod_has("m2", "/models/model", V7)

    release.push("model:unfollowed", V7[::-1])
    release.start_example("other", cluster.machines[1], "model:unfollowed")
    release.start_example("denied", cluster.machines[1], "secret:1")
    assert release.pod_has("other", "/models/model", V7[::-1])
    eventually(lambda: "does not include secret:1" in release.fetch_log("denied"), "the refusal")


def files_below(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}


def test_images_come_through_the_mirror_until_it_is_uninstalled(
    cluster: Cluster, release: Release
) -> None:
    for machine in cluster.machines:
        machine.write("/etc/containerd/certs.d/quay.io/hosts.toml", '[host."https://cache.test"]\n')
    folders = [machine.path("/etc/containerd") for machine in cluster.machines]
    before = list(map(files_below, folders))
    release.install(
        {
            "caBundle": cluster.ca.read_text(),
            "mirror": {"enabled": True, "registries": [REGISTRY]},
            "node": {"settings": {"mirror-upstream": [NETWORK.hosts]}},
        }
    )
    cluster.upload_idle(f"{REGISTRY}/app:1", V7)
    for machine, folder in zip(cluster.machines, folders, strict=True):
        eventually((folder / "certs.d" / REGISTRY / "hosts.toml").exists, "the mirror")
        pod, placed = f"app-{machine.name}", f'{{"spec": {{"nodeName": "{machine.name}"}}}}'
        release.kubectl("run", pod, f"--image={REGISTRY}/app:1", f"--overrides={placed}")
        assert release.pod_has(pod, "/content", V7, namespace="strew")
        release.delete_pods(pod)
    reads = re.findall(r'"GET /v2/app/blobs/.*" 20\d (\d+) (.*)', cluster.registry_log.read_text())
    assert not [agent for _, agent in reads if "containerd" in agent]
    assert len(V7) < sum(int(size) for size, _ in reads) < 2 * len(V7), "once for both machines"

    release.uninstall()
    assert list(map(files_below, folders)) == before
    left = release.kubectl("get", "all,secrets,pvc,configmaps,quota", "--output=name").split()
    assert left == ["persistentvolumeclaim/data-strew-serve-0", "configmap/kube-root-ca.crt"]


def test_a_release_is_upgraded(
    cluster: Cluster, release: Release, tmp_path: Path, cache: pytest.Cache
) -> None:
    cluster.upload(strew_image(cache, LAST_COMMIT), f"{REPOSITORY}:{LAST}")
    release.install({"image": {}}, chart=checkout(LAST_COMMIT, tmp_path) / "deploy/helm/strew")
    release.push("model:v7", V7, EVERYWHERE)
    release.give_token("model:*")
    key = release.secret("strew", "fleet.key")
    version, ids = release.strew("--version"), release.node_ids()

    release.upgrade({"image": {"tag": IMAGE_TAG}})
    release.push("tool:1", V8, EVERYWHERE)
    assert all_have(cluster, "tool", V8)

    assert release.strew("--version") != version
    with pytest.raises(AssertionError, match="does not accept this fleet key"):
        release.push_from_outside(make_file(tmp_path / "bad", 1000), "tool:2", key=key)
    assert release.node_ids() == ids
    for pod in release.pods().values():
        assert not any(it["restartCount"] for it in pod["status"]["containerStatuses"])
    assert {name["reference"] for name in release.api("names")} == {"model:v7", "tool:1"}

    release.start_example("copying", cluster.machines[1], "model:v7")
    assert release.pod_has("copying", "/models/model", V7)
    release.upgrade(VOLUMES | {"node": {"follow": ["*"]}})  # with volumes, the default is nothing
    start_pod(cluster, "mounting", cluster.machines[1], "model:v7")
    assert release.pod_has("mounting", "/model/model", V7)
    release.push("model:v8", V8, EVERYWHERE)
    assert all_have(cluster, "model", V8)

    serve = release.pods()[SERVE]["metadata"]["uid"]
    release.upgrade({"node": {"settings": {"rate-up": "400M"}}})
    assert release.pods()[SERVE]["metadata"]["uid"] == serve

    release.kubectl("delete", "secret", "strew")
    release.delete_pods()
    release.wait_until_ready()
    release.push("model:v9", V8[::-1], EVERYWHERE)
    assert all_have(cluster, "model", V8[::-1])
    assert release.pod_has("mounting", "/model/model", V7)


def test_a_push_does_not_make_the_kubelet_evict_pods(cluster: Cluster, release: Release) -> None:
    """The file fits on the disk of one machine, but would leave less than the kubelet wants."""
    release.install()
    full, other = cluster.machines[::-1]
    release.kubectl(
        "run", "shop", f"--image={IDLE_IMAGE}", '--overrides={"spec": {"nodeName": "m2"}}'
    )
    assert release.pod_has("shop", "/content", b"", namespace="strew")
    filler = full.path("/var/lib/filler")
    disk = shutil.disk_usage(filler.parent)
    content = b"".join(random.Random(seed).randbytes(disk.total // 100) for seed in range(8))
    try:
        with filler.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, disk.free - disk.total * 21 // 100)
        with pytest.raises(AssertionError, match="exit code 8"):
            release.push("large:1", content, "--wait")
        assert shutil.disk_usage(filler.parent).free > disk.total * 0.19
        assert installed(full, "large") is None
    finally:
        filler.unlink()
    eventually(lambda: installed(full, "large") and installed(other, "large"), "the file")
    assert all_have(cluster, "large", content)
    assert not cluster.get("events", "-A", "--field-selector=reason=Evicted")["items"]


EVICTS_WITHIN_S = 25.0
"""The kubelet looks at its disk every ten seconds, and its figures may be as old."""


def test_unused_versions_go_before_the_kubelet_evicts_pods(
    cluster: Cluster, release: Release, tmp_path: Path
) -> None:
    """Two versions without pods have a tenth of the disk. Other files then take so much of it that
    13 % would be left, at the pace of a quick image pull."""
    machine, running = cluster.machines[1], ["first", "second", "third"]
    release.install(VOLUMES)
    filler = machine.path("/var/lib/filler")
    percent_bytes = shutil.disk_usage(filler.parent).total // 100
    for seed, tag in enumerate(("old", "older")):
        file = make_file(tmp_path / tag / "weights", 5 * percent_bytes, seed)
        release.push_from_outside(file.parent, f"model:{tag}")
        start_pod(cluster, tag, machine, f"model:{tag}")
    release.push("model:v7", V7)
    for pod in running:
        start_pod(cluster, pod, machine, "model:v7")
    await_pods(cluster, "old", "older", *running)
    assert links_of(cluster, "old", "/model/weights") == 1
    delete_pods(cluster, "old", "older")
    assert len(list(machine.path("/var/lib/strew/data/held").glob("*/*/weights"))) == 2

    free_bytes = shutil.disk_usage(filler.parent).free
    try:
        with filler.open("wb") as file_of_others:
            for left in range(22, 12, -1):
                os.posix_fallocate(file_of_others.fileno(), 0, free_bytes - left * percent_bytes)
                time.sleep(1)
        time.sleep(EVICTS_WITHIN_S)
        evicted = cluster.get("events", "-n", APPLICATIONS, "--field-selector=reason=Evicted")
        assert not {event["involvedObject"]["name"] for event in evicted["items"]}
        assert not cluster.get("node", machine.name)["spec"].get("taints")
        assert shutil.disk_usage(filler.parent).free > 15 * percent_bytes
    finally:
        filler.unlink()
    for pod in running:
        assert release.pod_has(pod, "/model/model", V7)


def test_a_replaced_pod_keeps_its_model_below_keep_free(cluster: Cluster, release: Release) -> None:
    """This kubelet admits no pod below 15 % free, so `keep-free` is higher than in the chart."""
    machine = cluster.machines[1]
    release.install(VOLUMES | {"node": {"settings": {"keep-free": "20%"}}})
    release.push("model:v7", V7)
    start_pod(cluster, "first", machine, "model:v7")
    await_pods(cluster, "first")
    filler = machine.path("/var/lib/filler")
    disk = shutil.disk_usage(filler.parent)
    try:
        with filler.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, disk.free - disk.total * 19 // 100)
        delete_pods(cluster, "first")
        start_pod(cluster, "second", machine, "model:v7")
        assert release.pod_has("second", "/model/model", V7)
    finally:
        filler.unlink()


def test_a_node_whose_driver_cannot_mount_is_not_ready(cluster: Cluster, release: Release) -> None:
    """The chart has a folder that the kubelet of m2 does not use."""
    first, second = cluster.machines
    first.run("ln", "--symbolic", "kubelet", "/var/lib/other")
    second.run("mkdir", "--parents", "/var/lib/other/pods", "/var/lib/other/plugins_registry")
    try:
        release.install(VOLUMES)
        release.push("model:v7", V7)
        values = {"volumes": {"kubeletDir": "/var/lib/other"}, "node": {"maxUnavailable": "100%"}}
        release.upgrade(values, waits=False)
        events = ("get", "events", "--field-selector=reason=Unhealthy")
        eventually(lambda: "no kubelet has found" in release.kubectl(*events), "a failed probe")

        def ready_machines() -> list[str]:
            nodes = [pod for name, pod in release.pods().items() if name != SERVE]
            states = {it["spec"]["nodeName"]: it["status"]["containerStatuses"] for it in nodes}
            return [name for name, of in states.items() if all(it["ready"] for it in of)]

        eventually(lambda: ready_machines() == [first.name], "only m1 to be Ready")
        start_pod(cluster, "linked", first, "model:v7")
        assert release.pod_has("linked", "/model/model", V7)
        delete_pods(cluster, "linked")
    finally:
        for machine in cluster.machines:
            machine.run("rm", "--recursive", "/var/lib/other")


def test_eight_pods_share_one_copy_and_need_no_tracker(
    cluster: Cluster, release: Release, tmp_path: Path
) -> None:
    other, machine = cluster.machines
    release.install(VOLUMES)
    (weights := tmp_path / "model/weights").parent.mkdir()
    weights.touch(0o600)
    with weights.open("wb") as file:
        file.writelines(random.Random(seed).randbytes(10**6) for seed in range(1000))
    for number in range(20_000):
        make_file(tmp_path / f"small/{number // 500}/{number}", 100, number).chmod(0o600)
    for name in ("model", "small"):
        release.push_from_outside(tmp_path / name, f"{name}:1")

    def used_bytes() -> int:
        machine.run("sync", "--file-system", "/var/lib")
        return shutil.disk_usage(machine.path("/var/lib")).used

    before_bytes, eight = used_bytes(), [f"server-{number}" for number in range(8)]
    for pod in eight:
        start_pod(cluster, pod, machine, "model:1")
    await_pods(cluster, *eight)
    copies = (used_bytes() - before_bytes) / weights.stat().st_size
    assert release.pod_has(eight[-1], "/model/weights", weights.read_bytes())
    start_pod(cluster, "both", machine, "model:1", "small:1")
    assert release.pod_has("both", "/small/39/19999", (tmp_path / "small/39/19999").read_bytes())
    delete_pods(cluster, "both", *eight)
    volumes = machine.path("/var/lib/strew/data/volumes")
    eventually(lambda: not os.listdir(volumes), "the deletion of the links")

    release.kubectl("scale", "statefulset/strew-serve", "--replicas=0")
    eventually(lambda: SERVE not in release.pods(), "the end of the tracker")
    took_s = {}
    for name in ("model", "small"):
        before_s = mounting_s(cluster, machine)
        start_pod(cluster, name, machine, f"{name}:1")
        await_pods(cluster, name)
        took_s[name] = mounting_s(cluster, machine) - before_s
    print(f"copies: {copies:.4f}; seconds to mount: {took_s}")
    assert copies <= 1.01
    assert 0 < took_s["model"] <= 2 and 0 < took_s["small"] <= 5
    for folder in ("held", "manifests"):
        assert not list(files_below(other.path(f"/var/lib/strew/data/{folder}")))


def test_a_pod_shows_why_it_waits_and_keeps_its_files(cluster: Cluster, release: Release) -> None:
    machine = cluster.machines[1]
    release.install(VOLUMES | {"node": {"settings": {"rate-down": "200k", "keep-free": "20%"}}})
    start_pod(cluster, "denied", machine, "secret:1")
    start_pod(cluster, "server", machine, "model:v7")
    await_event(cluster, "denied", "this namespace may not read secret:1")
    await_event(cluster, "server", "model:v7 is not published")
    release.push("model:v7", V7)
    await_event(cluster, "server", "iB of 4.77 MiB")
    assert release.pod_has("server", "/model/model", V7)
    assert links_of(cluster, "server", "/model/model") == 1

    release.push("model:v7", V8)
    release.strew("rm", "model:v7")
    release.push("model:v8", V8)
    filler = machine.path("/var/lib/filler")
    disk = shutil.disk_usage(filler.parent)
    try:
        with filler.open("wb") as file:
            os.posix_fallocate(file.fileno(), 0, disk.free - disk.total * 19 // 100)
        start_pod(cluster, "next", machine, "model:v8")
        await_event(cluster, "next", "model:v8 is paused: not enough space")
        await_event(cluster, "next", "node.settings.keep-free")
        release.upgrade({"node": {"settings": {"rate-down": "1G"}}})
    finally:
        filler.unlink()
    assert release.pod_has("next", "/model/model", V8)
    assert release.pod_has("server", "/model/model", V7)
    restart_sandbox(cluster, machine, "server")
    assert release.pod_has("server", "/model/model", V7)


def test_nodes_follow_a_tracker_that_has_lost_its_volume(
    cluster: Cluster, release: Release
) -> None:
    release.install()
    release.push("model:v7", V7, EVERYWHERE)
    release.kubectl("scale", "statefulset/strew-serve", "--replicas=0")
    eventually(lambda: SERVE not in release.pods(), "the end of the tracker")
    cluster.machines[0].run("rm", "--recursive", "/run/volume/strew")
    release.kubectl("scale", "statefulset/strew-serve", "--replicas=1")
    release.kubectl("rollout", "status", "statefulset/strew-serve", TIMEOUT)
    release.kubectl("rollout", "restart", "daemonset/strew-node")
    release.kubectl("rollout", "status", "daemonset/strew-node", TIMEOUT)
    release.push("model:v8", V8, EVERYWHERE)
    assert all_have(cluster, "model", V8)


def test_a_second_tracker_is_added_and_stands_in(cluster: Cluster, release: Release) -> None:
    release.install(VOLUMES)
    release.push("model:v7", V7)
    token = release.strew("token", "new", "--role=read", "--scope=model:*")
    release.kubectl("create", "secret", "generic", "db", f"--from-literal=url={cluster.database()}")
    database = {"database": {"existingSecret": "db"}}
    with pytest.raises(AssertionError, match="existingSecret first"):
        release.upgrade({"serve": database | {"replicas": 2}})
    release.upgrade({"serve": database})
    release.upgrade({"serve": {"replicas": 2}})
    second = ("exec", "-i", "strew-serve-1", "--", "strew")
    assert token[:16] in release.kubectl(*second, "token", "ls")
    held = cluster.machines[1].path("/run/volume/strew/held")
    eventually(lambda: list(held.glob("*/model")), "the second tracker's copy")

    cluster.kubectl("cordon", "m1")
    try:
        release.delete_pods(SERVE)
        release.kubectl(*second, "push", "-", "model:v8", f"--size={len(V8)}", given=V8)
        for tag, content in (("v7", V7), ("v8", V8)):
            start_pod(cluster, tag, cluster.machines[0], f"model:{tag}")
            assert release.pod_has(tag, "/model/model", content)
    finally:
        cluster.kubectl("uncordon", "m1")


def test_a_key_counts_until_it_leaves_the_values_and_its_return_shuts_nobody_out(
    cluster: Cluster, release: Release, tmp_path: Path
) -> None:
    machine, file = cluster.machines[1], make_file(tmp_path / "model", 3_000_000)
    release.install(VOLUMES | WITH_KEY)
    (tmp_path / "v7").mkdir()
    (tmp_path / "v7/model").write_bytes(V7)
    release.push_from_outside(tmp_path / "v7/model", "model:v7", key=KEY)
    ids = release.node_ids()
    release.upgrade({"locked": True})
    release.roll_back()
    with pytest.raises(AssertionError, match="does not accept this fleet key"):
        release.push_from_outside(file, "model:v8", key=KEY)
    release.apply(VOLUMES)
    assert release.node_ids() == ids
    assert "strew_" in release.metrics(release.token("read", "--scope=*"))
    release.push_from_outside(file, "model:v8")
    release.give_token("model:*")
    release.start_example("copying", machine, "model:v7")
    assert release.pod_has("copying", "/models/model", V7)

    # A new machine joins. Then all nodes restart, and need no tracker for that.
    shutil.rmtree(machine.path("/var/lib/strew/data"))
    release.delete_pods("--field-selector=spec.nodeName=m2")
    release.wait_until_ready()
    start_pod(cluster, "first", machine, "model:v8")
    assert release.pod_has("first", "/model/model", file.read_bytes())
    release.kubectl("scale", "statefulset/strew-serve", "--replicas=0")
    release.delete_pods()
    start_pod(cluster, "second", machine, "model:v8")
    assert release.pod_has("second", "/model/model", file.read_bytes())
