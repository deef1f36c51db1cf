"""The pods of a fleet by version, from the reports of its machines.

`strew status`, `strew rm` and the tracker's metrics are views of these sums.
"""

from collections.abc import Iterable
from typing import NamedTuple

from strew.api.formats.values import NodeReport
from strew.protocol.releases import Pods, urgency_of


class FleetPods(NamedTuple):
    """The sum of the pods with one version, and the part of each machine in it."""

    total: Pods
    machines: list[tuple[NodeReport, Pods]]


def pods_of(nodes: Iterable[NodeReport]) -> list[FleetPods]:
    """The versions that pods have mounted or wait for, those with waiting pods first. A machine
    that is listed twice counts with its last report."""
    parts: dict[tuple[str | None, str | None], list[tuple[NodeReport, Pods]]] = {}
    for node in {node.id: node for node in nodes}.values():
        for pods in node.deployment.volumes if node.deployment is not None else ():
            parts.setdefault((pods.reference, pods.artifact), []).append((node, pods))
    found = (
        FleetPods(
            Pods(
                reference=machines[0][1].reference,
                artifact=machines[0][1].artifact,
                mounted=sum(pods.mounted for _, pods in machines),
                waiting=sum(pods.waiting for _, pods in machines),
            ),
            machines,
        )
        for machines in parts.values()
    )
    return sorted(found, key=lambda version: urgency_of(version.total))
