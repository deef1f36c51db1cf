"""Decides for `push --wait` which nodes are expected to get a publication, and which have failed.

Expected are the nodes that followed the name when it was published, also the one that it was pushed
to, and those that were away then and return, or reconnect to a tracker that has just started; with
--expect, all nodes that follow it. Nodes that keep one version of each file are no longer expected
once a later one was published. A node is done when it has reported so since the publication. It has
failed when it reports a failure, or makes no progress for the times in strew.client.fleet.waiting.
Slow nodes are waited for. If the user has given a deadline, so are nodes whose link may be away.
Times are seconds of a monotonic clock.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

import msgspec

from strew.api.formats.values import SwarmNode, SwarmReport
from strew.client.fleet import waiting
from strew.client.fleet.waiting import Machine, Roster, StallTimer
from strew.protocol.messages import PeerId
from strew.protocol.prefetches import is_image_name
from strew.protocol.releases import HOOK_FAILED, HOOK_RUNS
from strew.telemetry.stragglers import DOCTOR, FAILED, PORT_CLOSED, parted

SILENT = frozenset(("stalled", "cut-off", "ended"))
"""Causes of machines that do not report any more."""

GONE_S: Final = 10.0
"""Time after which a node that is missing in the reports is described as gone. Reports come every
5 s."""


@dataclass(slots=True)
class ExpectedNode(Machine[SwarmNode]):
    """`failed_before`: it had failed with this artifact already, and has reported nothing else.
    `has_files`: it has failed only by its hook or its link."""

    failed_before: bool = False
    has_files: bool = False


class ExpectedNodes(Roster[ExpectedNode]):
    """Updated with each report of the swarm; see the module.

    `published_s` is None if the artifact already had the name: then reports from before count.
    """

    def __init__(
        self,
        now: float,
        published_s: float | None,
        expected: int | None = None,
        *,
        has_deadline: bool = False,
    ) -> None:
        super().__init__()
        self._has_deadline = has_deadline
        self._began_s = now
        self._published_s = published_s
        self._expected = expected
        self._accepts_new = True
        self._old_ids: set[PeerId] = set()
        """Ids of machines that are back with another one; reports may list them for a while."""
        self.away: set[PeerId] = set()
        """Followers that were away before the first report. One that returns is no longer named as
        away, so it has to be waited for."""
        self.replaced = 0
        """Nodes that install a later version instead."""

    @property
    def total(self) -> int:
        return max(len(self.machines), self._expected or 0)

    @property
    def is_enough(self) -> bool:
        """Whether the number of --expect is done; without it, all nodes."""
        return self.done >= (self._expected or len(self.machines))

    def update(self, report: SwarmReport, now: float) -> None:
        """Apply a report of the swarm."""
        self._drop_unlisted(report)
        accepts_new = self._accepts_new or self._expected is not None
        may_be_repeated = not any(map(is_image_name, report.references))  # each is a new artifact
        lacking_at = {(one.node.host, one.node.port): one.node.id for one in self.missing}
        for node in report.nodes:
            known = self.machines.get(node.id)
            if known is not None and known.node.origin and not report.references:
                continue  # without the name it reports what it has stored, installed or not
            if node.id in self._old_ids or (node.origin and not node.follows):
                self.machines.pop(node.id, None)
            elif known is not None:
                self._update_node(known, node, now)
            elif node.follows and (
                accepts_new or node.id in self.away or self._replaces(node, lacking_at)
            ):
                has_failed = node.state == "failed" and may_be_repeated
                new = ExpectedNode(node, now, StallTimer(now), failed_before=has_failed)
                self.machines[node.id] = new
                self._update_node(new, node, now)
        if report.returning_s > 0.0:
            for expected in self.machines.values():
                expected.listed_s = now
        else:
            self._accepts_new = False
        self.judge(now)

    def _drop_unlisted(self, report: SwarmReport) -> None:
        """Stop waiting for nodes that the report leaves out because they install a later version,
        or because another expected id has their address."""
        listed = {node.id for node in report.nodes}
        addresses = {(node.host, node.port) for node in report.nodes if node.id in self.machines}
        for node in (one.node for one in self.missing if one.node.id not in listed):
            if (node.host, node.port) in addresses and not report.returning_s:
                del self.machines[node.id]
            elif report.newer:
                del self.machines[node.id]
                self.replaced += 1

    def _replaces(self, node: SwarmNode, lacking_at: dict[tuple[str, int], PeerId]) -> bool:
        """Whether it is an expected machine with a new id, because it lost its data folder. The old
        id is dropped then."""
        peer = lacking_at.pop((node.host, node.port), None)
        if peer is None or peer not in self.machines or self.machines[peer].is_done:
            return False
        self._old_ids.add(peer)
        del self.machines[peer]
        return True

    def _update_node(self, expected: ExpectedNode, node: SwarmNode, now: float) -> None:
        expected.listed_s = now
        if expected.is_done and node.state == "fetching":
            return  # its hook runs; the earlier report has the time of its download
        expected.node = node
        expected.on_download(node, now)
        expected.failed_before &= node.state == "failed"
        expected.has_files = node.state == "failed" and node.reason.startswith(HOOK_FAILED)
        had_all = node.state == "waiting" and node.done_s is not None  # now it has a newer version
        is_complete = node.state == "seeding" or had_all
        expected.is_done |= is_complete and self._is_fresh(node, now)
        expected.is_done &= node.state != "failed"  # its hook runs after the download

    def fail(self, peer: PeerId, why: str) -> None:
        """Count a node as failed that has the files, but could not activate them."""
        expected = self.machines[peer]
        expected.is_done, expected.has_files = False, True
        expected.node = msgspec.structs.replace(
            expected.node, state="failed", cause="failed", reason=why, why=why, remedy=""
        )

    def judge(self, now: float) -> None:
        """Decide which nodes have failed by now, and what is said of each."""
        for expected in self.machines.values():
            expected.has_failed = not expected.is_done and self._has_failed(expected, now)
            expected.why, expected.remedy = _cause(expected, now)

    def _is_fresh(self, node: SwarmNode, now: float) -> bool:
        """Whether the node's state was reported since the publication. Before, it may have had this
        artifact, and replaced it by a newer one."""
        return self._published_s is None or node.heard_s <= now - self._published_s

    def is_over(self, now: float) -> bool:
        """Whether each node is done or has failed."""
        if self._expected is not None:
            if self.is_enough:
                return True
            if len(self.machines) < self._expected and now - self._began_s < waiting.JOIN_S:
                return False
        elif self._accepts_new:
            return False
        return not self.awaited

    def _has_failed(self, expected: ExpectedNode, now: float) -> bool:
        node, idle_s = expected.node, expected.download.idle_s(now)
        if self._has_deadline and _may_be_cut_off(expected, now):
            return False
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


def _may_be_cut_off(expected: ExpectedNode, now: float) -> bool:
    """Whether a link that is away would explain all that is known of a node."""
    node = expected.node
    # a tracker also lists a node as failed whose lease has ended
    has_reason = node.cause == "failed" or node.reason not in ("", HOOK_RUNS)
    has_reported = node.state == "failed" and has_reason
    if has_reported or node.state == "paused" or node.why.endswith(PORT_CLOSED):
        return False
    is_unheard = node.cause in SILENT or now - expected.listed_s + node.heard_s > GONE_S
    return is_unheard or node.state == "fetching"


def _cause(expected: ExpectedNode, now: float) -> tuple[str, str]:
    """What is said of a node, and the remedy."""
    node = expected.node
    if expected.is_done:
        return node.reason, ""
    if now - expected.listed_s > GONE_S:
        why = f"not seen in this transfer for {now - expected.listed_s:.0f} s"
        return why, f"it may have downloaded a newer version; if not, {DOCTOR}"
    why, remedy = (node.why, node.remedy) if node.why else parted(node.reason)
    if why:
        return why, remedy
    if node.state == "waiting":
        return "it follows the name, but has not started the download", DOCTOR
    if node.state == "fetching":
        return f"still downloading, has {node.have_chunks} chunks", ""
    return FAILED if node.state == "failed" else f"its download is {node.state}", "see its log"
