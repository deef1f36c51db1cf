"""The chart in a cluster, and what its users do with it."""

import base64
import hashlib
import json
import re
import shutil
import sys
from pathlib import Path
from typing import Any

from strew.security.certificates.identity import NODE_HOST
from tests.cluster.cluster import IDLE_IMAGE, REGISTRY, WITHIN_S, Cluster, eventually
from tests.cluster.hosts import Host
from tests.cluster.images import ROOT

CHARTS = ROOT / "deploy/helm"
REPOSITORY = f"{REGISTRY}/strew"
IMAGE_TAG = "head"
SERVE = "strew-serve-0"
SERVICE = "strew-serve.strew.svc.cluster.local"
TIMEOUT = f"--timeout={WITHIN_S:.0f}s"

KEY = "ab" * 32
WITH_KEY = {"fleetKey": {"value": KEY}}

APPLICATIONS = "applications"
"""A namespace in which Pod Security `restricted` is enforced."""


class Release:
    """The release `strew` in the namespace `strew`. Tracker N has its volume on machine N + 1."""

    def __init__(self, cluster: Cluster, folder: Path) -> None:
        self.cluster = cluster
        self._folder = folder
        self._read_token = ""

    def prepare(self) -> None:
        """Create the namespaces, and volumes for the trackers."""
        cluster = self.cluster
        cluster.kubectl("create", "namespace", APPLICATIONS)
        enforced = "pod-security.kubernetes.io/enforce=restricted"
        cluster.kubectl("label", "namespace", APPLICATIONS, enforced)
        cluster.wait_for("get", "serviceaccount", "default", "-n", APPLICATIONS)
        for number, machine in enumerate(cluster.machines):
            machine.mount("tmpfs", "/run/volume", "size=2G,mode=755")
            here = {"key": "kubernetes.io/hostname", "operator": "In", "values": [machine.name]}
            volume = {
                "capacity": {"storage": "100Gi"},
                "accessModes": ["ReadWriteOnce"],
                "claimRef": {"namespace": "strew", "name": f"data-strew-serve-{number}"},
                "local": {"path": "/run/volume"},  # the kubelet applies fsGroup to it, as to a disk
                "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [here]}]}},
            }
            cluster.create("PersistentVolume", f"serve-{number}", spec=volume)

    def remove(self) -> None:
        """Leave the cluster as it was before `prepare`."""
        cluster = self.cluster
        cluster.kubectl("delete", "namespace", APPLICATIONS, TIMEOUT)  # while the driver runs
        cluster.control.attempt("helm", "uninstall", "strew", "-n", "strew")
        cluster.kubectl("delete", "namespace", "strew", "--ignore-not-found", TIMEOUT)
        cluster.kubectl("delete", "persistentvolumes", "--all", TIMEOUT)
        for machine in cluster.machines:
            machine.run("umount", "--lazy", "/run/volume")
            shutil.rmtree(machine.path("/var/lib/strew"), ignore_errors=True)

    # --- the chart -------------------------------------------------------------------------------

    def install(self, values: dict[str, Any] | None = None, chart: Path = CHARTS / "strew") -> None:
        values = values or {}
        image = {"repository": REPOSITORY} | values.get("image", {"tag": IMAGE_TAG})
        self._helm("install", chart, values | {"image": image}, "--create-namespace")
        self.wait_until_ready()

    def upgrade(self, values: dict[str, Any], *, waits: bool = True) -> None:
        """Upgrade to today's chart, with the values of the release and these."""
        self._helm("upgrade", CHARTS / "strew", values, "--reuse-values")
        if waits:
            self.wait_until_ready()

    def roll_back(self) -> None:
        self.cluster.control.run("helm", "rollback", "strew", "-n", "strew")
        self.wait_until_ready()

    def apply(self, values: dict[str, Any]) -> None:
        """Apply today's chart as a tool for GitOps does, which renders it without the cluster."""
        words = ("helm", "template", "strew", CHARTS / "strew", "-n", "strew", "--no-hooks")
        given = json.dumps(values | {"image": {"repository": REPOSITORY, "tag": IMAGE_TAG}})
        manifests = self.cluster.control.run(*words, "--values=-", given=given)
        self.kubectl("apply", "--filename=-", given=manifests)
        self.wait_until_ready()

    def _helm(self, command: str, chart: Path, values: dict[str, Any], flag: str) -> None:
        words = ("helm", command, "strew", chart, "-n", "strew", flag, "--values=-")
        self.cluster.control.run(*words, given=json.dumps(values))

    def uninstall(self) -> None:
        self.cluster.control.run("helm", "uninstall", "strew", "-n", "strew")
        eventually(lambda: not self.pods(), "the end of all pods")

    def wait_until_ready(self) -> None:
        """Wait until all pods are current, and serve knows all nodes by gossip."""
        for workload in ("statefulset/strew-serve", "daemonset/strew-node"):
            self.kubectl("rollout", "status", workload, TIMEOUT)
        self.kubectl("wait", "--for=condition=Ready", "pods", "--all", TIMEOUT)
        others = len(self.pods()) - 1
        eventually(lambda: self.api("node")["gossip"]["living"] == others, "gossip with serve")

    # --- its pods --------------------------------------------------------------------------------

    def kubectl(self, *words: object, given: str | bytes = b"") -> str:
        return self.cluster.kubectl("-n", "strew", *words, given=given)

    def pods(self) -> dict[str, Any]:
        """The pods of the release, by name."""
        listed = self.cluster.get("pods", "-n", "strew")["items"]
        return {pod["metadata"]["name"]: pod for pod in listed}

    def delete_pods(self, *selection: str) -> None:
        """Delete pods, and wait until they are gone. kubectl's own wait can take the next pod of a
        StatefulSet for the deleted one, because it has the same name."""

        def uids(*words: str) -> set[str]:
            found = self.cluster.get("pods", "-n", "strew", *words)
            return {pod["metadata"]["uid"] for pod in found.get("items", [found])}

        deleted = uids(*selection)
        self.kubectl("delete", "pods", *(selection or ["--all"]), "--wait=false")
        eventually(lambda: not deleted & uids(), "the end of the deleted pods")

    def strew(self, *words: object, given: bytes = b"") -> str:
        """Run a command of strew in the pod of serve."""
        return self.kubectl("exec", "-i", SERVE, "--", "strew", *words, given=given)

    def secret(self, name: str, key: str) -> str:
        return base64.b64decode(
            self.cluster.get("secret", name, "-n", "strew")["data"][key]
        ).decode()

    def token(self, role: str, *flags: str) -> str:
        return self.strew("token", "new", f"--role={role}", *flags).strip()

    def api(self, path: str, host: str = "strew-serve.strew.svc") -> Any:
        """What serve answers at /api/v1/`path`, when it is asked by the name `host`."""
        if not self._read_token:
            self._read_token = self.token("read")
        return json.loads(self._get(f"{SERVICE}:7300", f"api/v1/{path}", self._read_token, host))

    def metrics(self, token: str) -> str:
        """The metrics of the node on m2."""
        address = self.cluster.network.host(2)
        return self._get(f"{address}:7301", "metrics", token, address)

    def _get(self, address: str, path: str, token: str, host: str) -> str:
        """Ask a process as the ServiceMonitor does."""
        authority = self._folder / "ca.pem"
        authority.write_text(self.secret("strew-join", "ca.pem"))
        return self.cluster.control.run(
            *("curl", "--silent", "--show-error", "--fail", "--header", f"Host: {host}"),
            *("--retry", 60, "--retry-delay", 1, "--retry-all-errors"),  # DNS may lag
            *("--cacert", authority, "--connect-to", f"::{address}"),
            *("--oauth2-bearer", token, f"https://{NODE_HOST}/{path}"),
        )

    def node_ids(self) -> set[str]:
        return {node["id"] for node in self.api("nodes")}

    def join_tokens(self) -> list[dict[str, Any]]:
        """The tokens that the chart has made."""
        tokens = json.loads(self.strew("token", "ls", "--json").splitlines()[-1])["tokens"]
        return [token for token in tokens if token["name"] == "helm"]

    def push(self, reference: str, content: bytes, *flags: str) -> None:
        """Publish through the standard input of `kubectl exec`."""
        digest = hashlib.sha256(content).hexdigest()
        self.strew("push", "-", reference, f"--digest={digest}", *flags, given=content)

    def push_from_outside(self, path: Path, reference: str, *flags: str, key: str = "") -> None:
        """Publish through `kubectl port-forward`: with a token as the manual shows, or a key."""
        access = f"STREW_FLEET_KEY={key}" if key else f"STREW_TOKEN={self.token('publish')}"
        control = self.cluster.control
        forward = ("kubectl", "port-forward", "-n", "strew", "service/strew-serve", ":7300")
        log = control.start("port-forward", *forward)
        found = eventually(lambda: re.search(r"127\.0\.0\.1:\d+", log.read_text()), "port-forward")
        control.run(
            *("env", access, f"PYTHONPATH={ROOT}/src", sys.executable),
            *("-m", "strew", "push", path, reference, f"--at={found[0]}", *flags),
        )

    # --- applications ----------------------------------------------------------------------------

    def give_secret(self, name: str, key: str, value: str) -> None:
        words = ("create", "secret", "generic", name, f"--from-file={key}=/dev/stdin")
        self.cluster.kubectl("-n", APPLICATIONS, *words, given=value)

    def give_token(self, scope: str) -> None:
        """Make the Secret that the example needs, as the manual shows."""
        self.give_secret("strew-models", "token", self.token("read", f"--scope={scope}"))

    def start_example(self, name: str, machine: Host, reference: str, **values: Any) -> None:
        """Install the example chart: a pod that waits for `reference`."""
        chart = self._folder / name
        shutil.copytree(CHARTS / "example", chart)
        shutil.copytree(CHARTS / "strew-fetch", chart / "charts/strew-fetch")
        values |= {
            "strewRepository": REPOSITORY,
            "strewTag": IMAGE_TAG,
            "image": IDLE_IMAGE,
            "reference": reference,
            "nodeSelector": {"kubernetes.io/hostname": machine.name},
        }
        words = ("helm", "install", name, chart, "-n", APPLICATIONS, "--values=-")
        self.cluster.control.run(*words, given=json.dumps(values))

    def fetch_log(self, pod: str) -> str:
        """What the init container of an example has printed."""
        words = ("kubectl", "logs", "-n", APPLICATIONS, pod, "-c", "strew-fetch")
        return self.cluster.control.attempt(*words).stdout.decode()

    def pod_has(self, pod: str, path: str, content: bytes, namespace: str = APPLICATIONS) -> bool:
        """Wait until a pod runs, and compare one of its files."""
        self.cluster.kubectl("wait", "-n", namespace, "--for=condition=Ready", "pod", pod, TIMEOUT)
        printed = self.cluster.kubectl("exec", "-n", namespace, pod, "--", "sha256sum", path)
        return printed.split()[0] == hashlib.sha256(content).hexdigest()


def installed(machine: Host, name: str) -> bytes | None:
    """The content of a published file on a machine."""
    file = machine.path(f"/var/lib/strew/files/{name}")
    return file.read_bytes() if file.exists() else None
