"""Refuses a name for which a machine has no place (strew.discovery.announce.places).

Only the report of a living machine counts. Any other machine refuses the name by itself, and
reports that as a failure.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cache
from typing import TYPE_CHECKING

from strew.api.formats.values import NodeReport
from strew.api.server.gate import limit_of_caller
from strew.api.server.loop_turns import LoopTurns
from strew.content.digest import ArtifactId
from strew.content.reference import Address
from strew.discovery.announce.patterns import follower_of, follows, name_of
from strew.discovery.announce.places import nesting_of, newest_by_name, taken
from strew.discovery.gossip.protocol import FOLLOWS_MANY
from strew.errors import ConfigurationError, NotFoundError
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, Deployment, is_pointer

if TYPE_CHECKING:
    from strew.api.client.client import Clients
    from strew.api.handlers.fleet import Fleet

HOLDERS_SHOWN_MAX = 8


async def require_place(
    fleet: Fleet, clients: Clients | None, reference: str, artifact: ArtifactId
) -> None:
    """Raises ConfigurationError if a machine that follows a name would refuse it. With `clients`,
    machines that do not announce their layout are asked for it."""
    name, index = name_of(reference), fleet.index
    versions = (record.reference for record in index.of_artifact(artifact))
    if is_pointer(reference) and name in map(name_of, versions):
        return  # one machine must not block a rollback on all others
    try:
        file_name = fleet.artifact(artifact).name
    except NotFoundError:
        return  # it cannot be published
    if not file_name:
        return  # a container image
    records, nesting = index.of_file(file_name), nesting_of(reference)
    if not nesting and all(name_of(record.reference) == name for record in records):
        return

    @cache
    def followed(patterns: tuple[str, ...]) -> dict[str, Publication]:
        return newest_by_name(r for r in records if follows(patterns, r.reference))

    is_follower = follower_of([reference, f"{name}:{CURRENT}"])
    artifacts, pace = {record.artifact for record in records}, LoopTurns()
    for node in await _reporting(fleet, clients, is_follower):
        await pace.step()
        if node.deployment is None or FOLLOWS_MANY in node.follows or not is_follower(node.follows):
            continue
        if node.deployment.layout == "releases":
            if nesting:
                raise _refusal(reference, node, nesting, "choose another name")
            continue
        newest = followed(node.follows)
        owner = _owner(node.deployment, list(newest), artifacts)
        if owner not in ("", name) and newest[owner].artifact != artifact:
            limit = limit_of_caller()
            is_readable = limit is None or limit.has(newest[owner].reference)
            holders = [
                record.reference
                for record in reversed(records)
                if name_of(record.reference) == owner
                and follows(node.follows, record.reference)
                and (limit is None or limit.has(record.reference))
            ]
            held = f", which holds it with {_listed(holders)}" if is_readable else ""
            raise _refusal(
                reference,
                node,
                taken(file_name, owner if is_readable else "") + held,
                "rename the file or folder, or give --file-name for an address; or free the file "
                "name: remove these tags of its owner with 'strew rm', or do not follow both names "
                "there",
            )


async def _reporting(
    fleet: Fleet, clients: Clients | None, is_follower: Callable[[tuple[str, ...]], bool]
) -> Iterable[NodeReport]:
    """The living machines. They are asked only if the layout of a follower is not known."""
    nodes = list(fleet.nodes())
    if clients is None or all(node.deployment for node in nodes if is_follower(node.follows)):
        return nodes
    return await fleet.deployments(clients)


def _owner(deployment: Deployment, names: Sequence[str], artifacts: set[ArtifactId]) -> str:
    """Which of these NAMEs, the oldest first, owns the file name of these artifacts on a machine.
    Empty if none does."""
    for release in deployment.releases:
        if release.artifact in artifacts and not release.is_refused:
            for name in (release.owner, release.name):
                if name in names:
                    return name
    refused = {r.name for r in deployment.releases if r.is_refused and r.artifact in artifacts}
    return next((name for name in names if name not in refused), "")


def _listed(references: Sequence[str]) -> str:
    """The first few references. Pointers come first, because users do not expect them."""
    shown = sorted(references, key=is_pointer, reverse=True)[:HOLDERS_SHOWN_MAX]
    others = len(references) - len(shown)
    return ", ".join(shown) + (f" and {others} more" if others else "")


def _refusal(reference: str, node: NodeReport, reason: str, hint: str) -> ConfigurationError:
    machine = (node.machine and node.machine.name) or Address(node.host, node.port)
    return ConfigurationError(f"{reference} is refused: on {machine} {reason}", hint=hint)
