"""Decides for `push --wait` which nodes are expected to get a publication, and which have failed.

Expected are the nodes that followed the name when it was published, also the one that it was pushed
to, and those that were away then and return, or reconnect to a tracker that has just started; with
--expect, all nodes that follow it. Nodes that keep one version of each file are no longer expected
once a later one was published. A node is done when it has reported so since the publication. It has
failed when it reports a failure, or makes no progress for the times in strew.client.waiting. Slow
nodes are waited for. Times are seconds of a monotonic clock.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

import msgspec

from strew.api.values import SwarmNode, SwarmReport
from strew.client import waiting
from strew.client.waiting import MachineFailure
from strew.protocol.messages import PeerId
from strew.protocol.prefetches import is_image_name
from strew.telemetry.stragglers import DOCTOR, FAILED, parted

SILENT = frozenset(("stalled", "cut-off", "ended"))
"""Causes of machines that do not report any more."""

GONE_S: Final = 10.0
"""Time after which a node that is missing in the reports is described as gone. Reports come every
5 s."""


@dataclass(slots=True)
class ExpectedNode:
    """`progress_s` is the time of its last progress, `listed_s` that of the last report with it.
    `failed_before`: it had failed with this artifact already, and has reported nothing else."""

    node: SwarmNode
    progress_s: float
    listed_s: float
    done: bool = False
    failed_before: bool = False


class ExpectedNodes:
    """Updated with each report of the swarm; see the module.

    `published_s` is None if the artifact already had the name: then reports from before count.
    """

    def __init__(self, now: float, published_s: float | None, expected: int | None = None) -> None:
        self._began_s = now
        self._published_s = published_s
        self._expected = expected
        self._accepts_new = True
        self._nodes: dict[PeerId, ExpectedNode] = {}
        self._old_ids: set[PeerId] = set()
        """Ids of machines that are back with another one; reports may list them for a while."""
        self.away: set[PeerId] = set()
        """Followers that were away before the first report. One that returns is no longer named as
        away, so it has to be waited for."""
        self.replaced = 0
        """Nodes that install a later version instead."""

    @property
    def nodes(self) -> Iterable[ExpectedNode]:
        return self._nodes.values()

    @property
    def total(self) -> int:
        return max(len(self._nodes), self._expected or 0)

    @property
    def done(self) -> int:
        return sum(expected.done for expected in self._nodes.values())

    @property
    def is_enough(self) -> bool:
        """Whether the number of --expect is done; without it, all nodes."""
        return self.done >= (self._expected or len(self._nodes))

    def update(self, report: SwarmReport, now: float) -> None:
        """Apply a report of the swarm."""
        self._drop_unlisted(report)
        accepts_new = self._accepts_new or self._expected is not None
        may_be_repeated = not any(map(is_image_name, report.references))  # each is a new artifact
        lacking_at = {
            (expected.node.host, expected.node.port): peer
            for peer, expected in self._nodes.items()
            if not expected.done
        }
        for node in report.nodes:
            known = self._nodes.get(node.id)
            if known is not None and known.node.origin and not report.references:
                continue  # without the name it reports what it has stored, installed or not
            if node.id in self._old_ids or (node.origin and not node.follows):
                self._nodes.pop(node.id, None)
            elif known is not None:
                self._update_node(known, node, now)
            elif node.follows and (
                accepts_new or node.id in self.away or self._replaces(node, lacking_at)
            ):
                has_failed = node.state == "failed" and may_be_repeated
                self._nodes[node.id] = ExpectedNode(node, now, now, failed_before=has_failed)
                self._update_node(self._nodes[node.id], node, now)
        if report.returning_s > 0.0:
            for expected in self._nodes.values():
                expected.listed_s = now
        else:
            self._accepts_new = False

    def _drop_unlisted(self, report: SwarmReport) -> None:
        """Stop waiting for nodes that the report leaves out because they install a later version,
        or because another expected id has their address."""
        listed = {node.id for node in report.nodes}
        addresses = {(node.host, node.port) for node in report.nodes if node.id in self._nodes}
        for peer, expected in list(self._nodes.items()):
            if expected.done or peer in listed:
                continue
            if (expected.node.host, expected.node.port) in addresses and not report.returning_s:
                del self._nodes[peer]
            elif report.newer:
                del self._nodes[peer]
                self.replaced += 1

    def _replaces(self, node: SwarmNode, lacking_at: dict[tuple[str, int], PeerId]) -> bool:
        """Whether it is an expected machine with a new id, because it lost its data folder. The old
        id is dropped then."""
        peer = lacking_at.pop((node.host, node.port), None)
        if peer is None or peer not in self._nodes or self._nodes[peer].done:
            return False
        self._old_ids.add(peer)
        del self._nodes[peer]
        return True

    def _update_node(self, expected: ExpectedNode, node: SwarmNode, now: float) -> None:
        known, expected.listed_s = expected.node, now
        if expected.done and node.state == "fetching":
            return  # its hook runs; the earlier report has the time of its download
        expected.node = node
        if (
            node.have_chunks > known.have_chunks
            or node.received_bytes > known.received_bytes
            or node.received_bytes_per_s > 0.0
        ):
            expected.progress_s = now
        expected.failed_before &= node.state == "failed"
        had_all = node.state == "waiting" and node.done_s is not None  # now it has a newer version
        is_complete = node.state == "seeding" or had_all
        expected.done |= is_complete and self._is_fresh(node, now)
        expected.done &= node.state != "failed"  # its command runs after the download

    def fail(self, peer: PeerId, why: str) -> None:
        """Count a node as failed that has the files, but could not activate them."""
        expected = self._nodes.get(peer)
        if expected is not None:
            expected.done = False
            expected.node = msgspec.structs.replace(
                expected.node, state="failed", cause="failed", reason=why, why=why, remedy=""
            )

    def _is_fresh(self, node: SwarmNode, now: float) -> bool:
        """Whether the node's state was reported since the publication. Before, it may have had this
        artifact, and replaced it by a newer one."""
        return self._published_s is None or node.heard_s <= now - self._published_s

    def is_over(self, now: float) -> bool:
        """Whether each node is done or has failed."""
        if self._expected is not None:
            if self.is_enough:
                return True
            if len(self._nodes) < self._expected and now - self._began_s < waiting.JOIN_S:
                return False
        elif self._accepts_new:
            return False
        return all(expected.done or self._has_failed(expected, now) for expected in self.nodes)

    def _has_failed(self, expected: ExpectedNode, now: float) -> bool:
        node = expected.node
        idle_s = now - expected.progress_s
        if now - expected.listed_s > waiting.RECONNECT_S:
            return True
        if expected.failed_before and now - self._began_s < waiting.RETRY_S:
            return False
        if node.state == "failed":
            return self._is_fresh(node, now) or node.cause == "ended" or idle_s >= waiting.RESTART_S
        if node.cause == "ended":
            return min(node.heard_s, idle_s) >= waiting.RESTART_S
        if node.state == "paused":
            return idle_s >= waiting.PAUSED_S
        unreached = node.cause in ("no-holder", "few-neighbours") and not node.received_bytes_per_s
        if node.state in ("waiting", "seeding") or unreached:
            return idle_s >= waiting.START_S
        return idle_s >= waiting.STALLED_S

    def missing(self, now: float) -> list[MachineFailure[SwarmNode]]:
        """Nodes that are not done, with the cause if known."""
        return [_failure(expected, now) for expected in self.nodes if not expected.done]


def _failure(expected: ExpectedNode, now: float) -> MachineFailure[SwarmNode]:
    node = expected.node
    if now - expected.listed_s > GONE_S:
        why = f"not seen in this transfer for {now - expected.listed_s:.0f} s"
        return MachineFailure(
            node, why, f"it may have downloaded a newer version; if not, {DOCTOR}"
        )
    why, remedy = (node.why, node.remedy) if node.why else parted(node.reason)
    if why:
        return MachineFailure(node, why, remedy)
    if node.state == "waiting":
        return MachineFailure(node, "it follows the name, but has not started the download", DOCTOR)
    if node.state == "fetching":
        return MachineFailure(node, f"still downloading, has {node.have_chunks} chunks", "")
    why = FAILED if node.state == "failed" else f"its download is {node.state}"
    return MachineFailure(node, why, "see its log")
