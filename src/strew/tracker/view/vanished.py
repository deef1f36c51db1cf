"""Which of the ephemeral machines that have gone still matter to a rollout."""

from collections.abc import Iterable, Iterator
from functools import cache

from msgspec.structs import replace

from strew.api.formats.rows import NameRecords, ReleaseRow
from strew.api.formats.values import NodeReport
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import follows, name_of
from strew.protocol.current_history import history_of
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, RELEASES_MAX, Release

FELL_SILENT = "it fell silent during the activation"


def lost_in_activations(
    nodes: Iterable[NodeReport], names: NameIndex, now_s: float
) -> Iterator[NodeReport]:
    """The machines that went after they were told to activate the version that is still wanted
    there, and before they had succeeded or their wave was over. That version may be the cause, so
    it is reported as failed there. Each machine is given as a follower of only these NAMEs. A
    command that is repeated continues the activation, and any other one ends it."""
    activations = cache(lambda name: history_of(names, name).activations)
    lost: dict[str, NodeReport] = {}
    for node, wanted, row in _rows(nodes, names):
        gone_s, build = now_s - node.away_s, (row.wanted, row.wanted_tag)
        entries = activations(row.name)
        before = [entry for entry in entries if entry.activated_s + 1 <= gone_s]  # whole seconds
        is_only = all(entry.is_of(*build) for entry in entries[len(before) - 1 :])
        is_repeated = bool(before) and is_only and not before[-1].partial
        was_told = row.state != "pending" or wanted.published_s <= gone_s or is_repeated
        has_moved_on = any(e.activated_s > gone_s and not e.is_of(*build) for e in entries)
        # its last report may be of an earlier activation of the version
        has_moved_on |= any(e.is_of(*build) for e in before) and entries[-1].activated_s > gone_s
        is_in_wave = wanted.reference.startswith(f"{row.name}:{CURRENT}.")
        if was_told and (row.state != "done" or is_in_wave) and not has_moved_on:
            known = lost.get(node.id) or replace(node, follows=())
            patterns = *known.follows, *_patterns_for(node, row.name)
            lost[node.id] = replace(_with_failure(known, row), follows=patterns)
    yield from lost.values()


def _with_failure(node: NodeReport, row: ReleaseRow) -> NodeReport:
    """The report in which the wanted version has failed. A failed hook keeps its own reason."""
    if node.deployment is None or row.state == "failed":
        return node
    failure = Release(
        name=row.name,
        tag=row.wanted_tag or CURRENT,
        artifact=ArtifactId(row.wanted),
        version=row.wanted_number,
        state="failed",
        line=FELL_SILENT,
        is_refused=row.state == "pending",
    )
    others = (release for release in node.deployment.releases if release.name != row.name)
    releases = (*others, failure)[-RELEASES_MAX:]
    return replace(node, deployment=replace(node.deployment, releases=releases))


def _patterns_for(node: NodeReport, name: str) -> Iterator[str]:
    """The patterns of a machine, narrowed to one NAME."""
    for pattern in node.follows:
        if follows([f"{name_of(pattern)}:*"], f"{name}:{CURRENT}"):
            yield f"{name}:{pattern.partition(':')[2] or '*'}"


def with_failed_hooks(nodes: Iterable[NodeReport], names: NameIndex) -> Iterator[NodeReport]:
    """The machines on which the version that is still wanted there has failed."""
    suspects = (node for node in nodes if node.deployment and node.deployment.failures)
    return (node for node, _, row in _rows(suspects, names) if row.state == "failed")


def _rows(
    nodes: Iterable[NodeReport], names: NameIndex
) -> Iterator[tuple[NodeReport, Publication, ReleaseRow]]:
    """What is wanted on each machine, for each NAME that it has reported or follows by name."""
    records_of = cache(lambda name: NameRecords(name, names.records(name)))
    for node in nodes:
        releases = node.deployment.releases if node.deployment is not None else ()
        for name in sorted({*map(name_of, node.follows), *(release.name for release in releases)}):
            wanted, row = records_of(name).wanted_on(node), records_of(name).row_of(node)
            if wanted is not None and row is not None:
                yield node, wanted, row
