"""The report of a transfer as it concerns one name. A tracker reports on an artifact, which may
have other names, with other followers and other hooks."""

from msgspec.structs import replace

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport, SwarmNode, SwarmReport
from strew.discovery.announce.patterns import follower_of, name_of
from strew.protocol.releases import is_about_hook


async def report_for(
    reference: str,
    report: SwarmReport,
    client: NodeClient,
    *,
    trackerless: bool = False,
    pointer: str = "",
) -> SwarmReport:
    """The report in which `follows`, and the state of a hook, refer to this name and the `pointer`
    to it. Its summary is still that of the artifact."""
    own = {reference, pointer or reference}
    if own.issuperset(report.references):
        return report
    name = name_of(reference)
    is_shared = any(name_of(other) != name for other in report.references)
    has_hooks = is_shared and any(map(is_in_hook, report.nodes))
    asked = client.gossip_nodes() if trackerless else client.nodes(deployments=has_hooks)
    is_follower = follower_of(own)
    followers = {machine.id: machine for machine in await asked if is_follower(machine.follows)}
    nodes = []
    for node in report.nodes:
        machine = followers.get(node.id)
        if machine and is_in_hook(node) and _is_for_others(machine, name, report.summary.artifact):
            node = seeding(node)
        nodes.append(replace(node, follows=machine is not None))
    return replace(report, nodes=tuple(nodes))


async def with_failed_hooks(report: SwarmReport, client: NodeClient) -> SwarmReport:
    """The report with the reasons of failed hooks. Gossip does not carry them, so the machines are
    asked if one has failed without a reason."""
    unexplained = {node.id for node in report.nodes if node.state == "failed" and not node.reason}
    if not unexplained:
        return report
    reasons = {
        machine.id: release.line
        for machine in await client.nodes(deployments=True)
        if machine.id in unexplained and machine.deployment is not None
        for release in (*machine.deployment.failures, *machine.deployment.releases)
        if release.artifact == report.summary.artifact and release.state == "failed"
    }
    nodes = (
        replace(node, reason=reasons[node.id], why="", remedy="") if node.id in reasons else node
        for node in report.nodes
    )
    return replace(report, nodes=tuple(nodes))


def without_hooks(report: SwarmReport) -> SwarmReport:
    """The report of the files alone: a machine has them, whatever becomes of their hook."""
    return replace(report, nodes=tuple(seeding(n) if is_in_hook(n) else n for n in report.nodes))


def seeding(node: SwarmNode) -> SwarmNode:
    """A machine as one that has the files, and nothing to report."""
    return replace(node, state="seeding", reason="", cause="", why="", remedy="")


def is_in_hook(node: SwarmNode) -> bool:
    """Whether a machine has the files, and a hook runs or has failed."""
    return is_about_hook(node.reason)


def _is_for_others(machine: NodeReport, name: str, artifact: str) -> bool:
    """Whether the hooks of an artifact that have not succeeded are all of other NAMEs. With the
    layout flat, a machine reports only the last name of a file."""
    if machine.deployment is None or machine.deployment.layout != "releases":
        return False
    names = {
        release.name
        for release in machine.deployment.releases
        if release.artifact == artifact and release.state != "done"
    }
    return bool(names) and name not in names
