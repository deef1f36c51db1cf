"""What commands say of the pods that have mounted a version, or wait for it."""

from collections.abc import Iterable, Sequence
from typing import Any, Final

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport
from strew.api.formats.volumes import FleetPods, pods_of
from strew.client.fleet.addresses import address_of, name_of, with_addresses
from strew.client.output.listener import Listener
from strew.client.output.text import counted, first_few, one_line
from strew.errors import StrewError
from strew.protocol.publication import Publication

NAMED_MAX: Final = 3
"""Machines that are named in a line of text; --json lists all."""


async def ask_for_pods(client: NodeClient, out: Listener) -> list[FleetPods]:
    """The pods of all machines, here or away. If the process does not list its machines, this warns
    and returns none: a removal must not depend on it."""
    try:
        nodes = await client.nodes(deployments=True)
        away = await client.away(returning=True)
    except StrewError as error:
        out.warn(f"cannot tell whether pods use what is removed: {error.message}")
        return []
    return pods_of([*away, *with_addresses(nodes, client.address, away)])


def warn_of_pods(removed: Publication, pods: Iterable[FleetPods], out: Listener) -> list[FleetPods]:
    """Warn if pods have asked for a removed version, by its name or by its id, and return them.
    That includes pods with earlier files of the tag: those that replace them need the name."""
    using = [
        version
        for version in pods
        if version.total.reference == removed.reference
        or (version.total.reference is None and version.total.artifact == removed.artifact)
    ]
    if using:
        mounted = sum(version.total.mounted for version in using)
        waiting = sum(version.total.waiting for version in using)
        uses = [f"is mounted by {counted(mounted, 'pod')}"] if mounted else []
        uses += [f"is awaited by {counted(waiting, 'pod')}"] if waiting else []
        machines = list({node.id: node for v in using for node, _ in v.machines}.values())
        out.warn(
            f"{removed.reference} {' and '.join(uses)} on {counted(len(machines), 'machine')} "
            f"({machines_text(machines)}): running pods keep their files, but no other pod can "
            "mount it by this name until it is pushed again"
        )
    return using


def machines_text(machines: Sequence[NodeReport]) -> str:
    """Name some machines, such as `a, b (away), c and 2 more`."""
    names = [(name_of(n) or address_of(n)) + (" (away)" if n.away_s else "") for n in machines]
    return one_line(first_few(names, NAMED_MAX))


def volume_facts(pods: Iterable[FleetPods]) -> dict[str, Any]:
    """The field `volumes` for --json; no field without pods."""
    volumes = [
        {
            "reference": total.reference,
            "artifact": total.artifact,
            "mounted": total.mounted,
            "waiting": total.waiting,
            "machines": [
                {
                    "node": node.id,
                    "address": address_of(node),
                    "name": name_of(node),
                    "mounted": part.mounted,
                    "waiting": part.waiting,
                    "away_s": round(node.away_s, 1),
                }
                for node, part in machines
            ],
        }
        for total, machines in pods
    ]
    return {"volumes": volumes} if volumes else {}
