"""Which of the ephemeral machines that have gone still matter to a rollout."""

from collections.abc import Iterable, Iterator
from functools import cache

from strew.api.formats.rows import NameRecords, RowState
from strew.api.formats.values import NodeReport
from strew.discovery.announce.patterns import name_of
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication


def lost_in_activations(
    nodes: Iterable[NodeReport], names: NameIndex, now_s: float
) -> Iterator[NodeReport]:
    """The machines that went after they were told to activate the version that is still wanted
    there, and had not succeeded. That version may be the cause."""
    for node, wanted, state in _states(nodes, names):
        was_told = state != "pending" or wanted.published_s <= now_s - node.away_s
        if was_told and state != "done":
            yield node


def with_failed_hooks(nodes: Iterable[NodeReport], names: NameIndex) -> Iterator[NodeReport]:
    """The machines on which the version that is still wanted there has failed."""
    suspects = (node for node in nodes if node.deployment and node.deployment.failures)
    return (node for node, _, state in _states(suspects, names) if state == "failed")


def _states(
    nodes: Iterable[NodeReport], names: NameIndex
) -> Iterator[tuple[NodeReport, Publication, RowState]]:
    """What is wanted on each machine, for each NAME that it has reported or follows by name."""
    records_of = cache(lambda name: NameRecords(name, names.records(name)))
    for node in nodes:
        releases = node.deployment.releases if node.deployment is not None else ()
        for name in {*map(name_of, node.follows), *(release.name for release in releases)}:
            wanted, row = records_of(name).wanted_on(node), records_of(name).row_of(node)
            if wanted is not None and row is not None:
                yield node, wanted, row.state
