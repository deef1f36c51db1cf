"""Pods that mount versions, in a namespace of the Pod Security level `restricted`."""

import json
import re
from typing import Any

import yaml

from tests.cluster.cluster import IDLE_IMAGE, Cluster, eventually
from tests.cluster.hosts import Host
from tests.cluster.images import ROOT
from tests.cluster.release import APPLICATIONS, TIMEOUT

VOLUMES = {"volumes": {"enabled": True, "namespaces": {APPLICATIONS: ["model:*", "small:*"]}}}
"""The values of the chart that these pods need."""

_MOUNTING = re.compile(r'^csi_operations_seconds_sum\{.*"OK".*NodePublishVolume.*\} (\S+)', re.M)


def start_pod(cluster: Cluster, name: str, machine: Host, *references: str) -> None:
    """Start a pod like those of the guide. It has each version at /NAME."""
    deployment = yaml.safe_load((ROOT / "deploy/kubernetes/server.yaml").read_text())
    spec: dict[str, Any] = deployment["spec"]["template"]["spec"]
    (container,), (volume,) = spec["containers"], spec["volumes"]
    named = {reference.partition(":")[0]: reference for reference in references}
    container["image"] = IDLE_IMAGE
    container["volumeMounts"] = [{"name": name, "mountPath": f"/{name}"} for name in named]
    spec["nodeName"] = machine.name
    spec["volumes"] = [
        {"name": name, "csi": volume["csi"] | {"volumeAttributes": {"reference": reference}}}
        for name, reference in named.items()
    ]
    metadata = {"name": name, "namespace": APPLICATIONS}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": spec}
    cluster.kubectl("create", "--filename=-", given=json.dumps(pod))


def await_pods(cluster: Cluster, *names: str) -> None:
    cluster.kubectl("wait", "-n", APPLICATIONS, "--for=condition=Ready", "pod", *names, TIMEOUT)


def delete_pods(cluster: Cluster, *names: str) -> None:
    cluster.kubectl("delete", "-n", APPLICATIONS, "pod", *names, TIMEOUT)


def links_of(cluster: Cluster, pod: str, path: str) -> int:
    """How many hard links a pod sees for a file."""
    return int(cluster.kubectl("exec", "-n", APPLICATIONS, pod, "--", "stat", "-c", "%h", path))


def await_event(cluster: Cluster, pod: str, text: str) -> None:
    """Wait until `kubectl describe` shows a text."""
    eventually(lambda: text in cluster.kubectl("describe", "-n", APPLICATIONS, "pod", pod), text)


def mounting_s(cluster: Cluster, machine: Host) -> float:
    """How long all calls of a kubelet have taken that mounted a volume, by its own clock."""
    metrics = cluster.kubectl("get", f"--raw=/api/v1/nodes/{machine.name}/proxy/metrics")
    return sum(map(float, _MOUNTING.findall(metrics)))
