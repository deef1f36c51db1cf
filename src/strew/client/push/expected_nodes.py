"""Decides for `push --wait` which nodes are expected to get a publication, and which have failed.

Expected are the nodes that followed the name when it was published, also the one that it was pushed
to, and those that were away then and return, or reconnect to a tracker that has just started; with
--expect, all nodes that follow it. A node that is retired is no longer expected, nor is one that
keeps one version of each file once a later one was published. An ephemeral node that falls silent
is excused only if the push activates nothing.

A node has the files when it has reported so since the publication. Its download has failed when it
reports a failure, or makes no progress for the times in strew.client.fleet.waiting. Slow nodes are
waited for. If the user has given a deadline, so are nodes whose link may be away.

Once a node has the files, its row of the name decides (strew.client.release.wave_progress). The
download decides alone where there is no such row: for staged versions, images, and nodes that do
not report what is active. A node that was not seen to download a staged version may have had it
before, so its check of the files is awaited too. Times are seconds of a monotonic clock.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final

from strew.api.formats.values import NodeReport, SwarmNode, SwarmReport
from strew.client.fleet import waiting
from strew.client.fleet.of_name import is_in_hook
from strew.client.fleet.roster import Machine, Roster
from strew.client.fleet.waiting import StallTimer
from strew.client.release.wave_progress import WaveMachine, WaveProgress
from strew.client.release.waves import keeps_versions
from strew.discovery.announce.patterns import name_of
from strew.protocol.messages import PeerId
from strew.protocol.prefetches import is_image_name
from strew.protocol.publication import Publication
from strew.protocol.releases import HOOK_RUNS, ON_DISK, is_about_hook
from strew.telemetry.stragglers import DOCTOR, FAILED, INSTALLING, PORT_CLOSED, parted

SILENT = frozenset(("stalled", "cut-off", "ended"))
"""Causes of machines that do not report any more."""

GONE_S: Final = 10.0
"""Time after which a node that is missing in the reports is described as gone. Reports come every
5 s."""


@dataclass(slots=True)
class ExpectedNode(Machine[SwarmNode]):
    """A node that a push waits for. `failed_before`: it had failed with this artifact already, and
    has reported nothing else. `has_files`: it has failed only by its hook or its link. `has_all`:
    it has reported all chunks. `seems_done`, `seems_failed`: what the reports of its download say.
    `is_mute`: only gossip knows it, and it cannot be asked whether its hook runs. `is_checked`: no
    check of a staged version is awaited from it. `damage` is what that check has found."""

    failed_before: bool = False
    has_files: bool = False
    has_all: bool = False
    seems_done: bool = False
    seems_failed: bool = False
    is_mute: bool = False
    is_checked: bool = False
    damage: str = ""


class ExpectedNodes(Roster[ExpectedNode]):
    """The nodes that a push waits for, updated with each report of the swarm; see the module.

    `published_s` is None if the artifact already had the name: then reports from before count.
    `activation` judges the rows; it is None for a version that is only to be downloaded. `staged`
    is the pushed record, if that is staged.
    """

    def __init__(
        self,
        now: float,
        published_s: float | None,
        expected: int | None = None,
        *,
        has_deadline: bool = False,
        activation: WaveProgress | None = None,
        staged: Publication | None = None,
    ) -> None:
        super().__init__()
        self._staged = staged
        self.activation = activation
        self._has_deadline = has_deadline
        self._began_s = now
        self._published_s = published_s
        self._expected = expected
        self._accepts_new = True
        self._old_ids: set[PeerId] = set()
        """Ids of machines that are back with another one, or are ephemeral and have gone. Reports
        may list them for a while."""
        self.away: set[PeerId] = set()
        """Followers that were away before the first report. One that returns is no longer named as
        away, so it has to be waited for."""
        self.retired = 0
        """Nodes that were taken off the list on purpose."""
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
                self._drop(node.id)
            elif known is not None:
                self._update_node(known, node, report, now)
            elif node.follows and (
                accepts_new or node.id in self.away or self._replaces(node, lacking_at)
            ):
                has_failed = node.state == "failed" and may_be_repeated
                new = ExpectedNode(node, now, StallTimer(now), failed_before=has_failed)
                self.machines[node.id] = new
                self._update_node(new, node, report, now)
        if report.returning_s > 0.0:
            for expected in self.machines.values():
                expected.listed_s = now
            if self.activation is not None:
                self.activation.restart_timeouts(now)
        else:
            self._accepts_new = False
        self.judge(now)

    def _drop_unlisted(self, report: SwarmReport) -> None:
        """Stop waiting for nodes that the report leaves out because they install a later version,
        because another expected id has their address, or because they are ephemeral and excused."""
        listed = {node.id for node in report.nodes}
        addresses = {(node.host, node.port) for node in report.nodes if node.id in self.machines}
        for node in (one.node for one in self.missing if one.node.id not in listed):
            is_excused = node.ephemeral and self.activation is None
            if (is_excused or (node.host, node.port) in addresses) and not report.returning_s:
                self._drop(node.id)
            elif report.newer and not self.machines[node.id].seems_done:
                self._drop(node.id)
                self.replaced += 1

    def _replaces(self, node: SwarmNode, lacking_at: dict[tuple[str, int], PeerId]) -> bool:
        """Whether a node is an expected machine with a new id, because it lost its data folder. The
        old id is dropped then."""
        peer = lacking_at.pop((node.host, node.port), None)
        if peer is None or peer not in self.machines or self.machines[peer].is_done:
            return False
        self._old_ids.add(peer)
        self._drop(peer)
        return True

    def _drop(self, peer: PeerId) -> None:
        self.machines.pop(peer, None)
        if self.activation is not None:
            self.activation.machines.pop(peer, None)

    def retire(self, retired: Iterable[PeerId], stopped: Collection[PeerId]) -> None:
        """Leave the retired machines out of all counts, unless their hook has failed."""
        rows = self.activation.machines if self.activation is not None else {}
        if self.activation is not None:
            self.activation.retire((), stopped)
        for peer in filter(self.machines.__contains__, retired):
            reason = self.machines[peer].node.reason
            has_failed = is_about_hook(reason) and reason != HOOK_RUNS
            if not (has_failed or (peer in rows and rows[peer].hook_state == "failed")):
                self.retired += 1
                self._drop(peer)

    def _update_node(
        self, expected: ExpectedNode, node: SwarmNode, report: SwarmReport, now: float
    ) -> None:
        expected.listed_s, expected.node = now, node
        # gossip does not say why a node has failed, or is still busy
        may_be_hook = node.state == "fetching" or (node.state == "failed" and not node.reason)
        has_chunks = node.have_chunks == report.summary.chunk_count
        expected.has_all = is_in_hook(node) or (may_be_hook and has_chunks)
        expected.on_download(node, now)
        if _may_run_hook(expected):
            expected.download.moved_s = now
        expected.failed_before &= node.state == "failed"
        had_all = node.state == "waiting" and node.done_s is not None  # now it has a newer version
        is_complete = node.state == "seeding" or had_all
        expected.seems_done |= is_complete and self._is_fresh(node, now)
        expected.seems_done &= node.state != "failed" and node.reason != HOOK_RUNS
        expected.has_all |= expected.seems_done
        is_downloading = node.state == "fetching" and not has_chunks and self._is_fresh(node, now)
        expected.is_checked |= self._staged is None or (is_downloading and not expected.has_all)

    # --- staged versions -------------------------------------------------------------------------

    @property
    def awaits_checks(self) -> bool:
        """Whether a node has a staged version, and has yet to say that its files are intact."""
        return any(node.seems_done and not node.is_checked for node in self.awaited)

    def update_checks(self, reports: Iterable[NodeReport], now: float) -> None:
        """Apply the machines' answers to a staged push. An activation since then is one, too."""
        staged = self._staged
        assert staged is not None
        files = name_of(staged.reference), staged.artifact
        for node in reports:
            expected = self.machines.get(node.id)
            if expected is None or expected.is_checked:
                continue
            # an origin has all chunks before it stages them, and can be asked while it lives
            is_mute, is_origin = _is_mute(node), expected.node.origin
            expected.is_checked = not (is_origin if is_mute else keeps_versions(node))
            if (deployment := node.deployment) is None:
                continue
            for answer in (*deployment.releases, *deployment.staged):
                if (answer.name, answer.artifact) == files and answer.version >= staged.version:
                    has_failed = answer.state == "failed" and not is_about_hook(answer.line)
                    expected.is_checked, expected.damage = True, answer.line if has_failed else ""
        self.judge(now)

    # --- rows ------------------------------------------------------------------------------------

    def seems_over(self, now: float) -> bool:
        """Whether the reports of the download leave nothing to wait for. The rows may."""
        nodes = self.machines.values()
        is_awaited = not all(node.seems_done or node.seems_failed for node in nodes)
        return self._is_over(sum(node.seems_done for node in nodes), is_awaited, now)

    @property
    def has_busy_holders(self) -> bool:
        """Whether a node has all chunks and is not done, as when its hook runs."""
        return any(node.has_all for node in self.awaited)

    @property
    def awaits_only_rows(self) -> bool:
        """Whether no download is left to wait for, but an activation."""
        return bool(self.awaited) and all(map(self._activating, self.awaited))

    def update_rows(
        self, reports: Collection[NodeReport], activating: Collection[NodeReport], now: float
    ) -> None:
        """Apply the reports of all machines. The `activating` ones install by a pointer, and they
        are waited for until they have done so, even if they have left."""
        activation = self.activation
        assert activation is not None
        for node in activating:
            expected = self.machines.get(node.id)
            if expected and expected.seems_done and node.id not in activation.machines:
                activation.add(node, now)
        by_pointer = {node.id for node in activating}
        for node in reports:
            if (expected := self.machines.get(node.id)) is None:
                continue
            expected.is_mute = _is_mute(node)
            has_row = activation.row_of(node) is not None
            # the hook runs again, and its row tells the new result from the old one
            is_retried = expected.failed_before and activation.has_failed_on(node)
            is_due = expected.has_all and (has_row or is_retried or self._is_behind(node, now))
            if is_due and node.id not in activation.machines:
                activation.add(node, now)
            elif node.deployment and not (is_due or has_row or node.id in by_pointer):
                activation.machines.pop(node.id, None)  # a later version has replaced this one
        activation.update(reports, (expected.node for expected in self.machines.values()), now)
        self.judge(now)

    def _is_behind(self, node: NodeReport, now: float) -> bool:
        """Whether a machine with the layout `flat` has the files by an earlier push, and is about
        to check them and to run the hook of this one. If that push was of another NAME, which may
        keep the place, the time for that is short."""
        assert self.activation is not None
        if keeps_versions(node):
            return False
        is_early = now - self._began_s < waiting.RETRY_S
        return self.activation.has_files(node, under_any_name=is_early)

    def _activating(self, expected: ExpectedNode) -> WaveMachine | None:
        """What its row says of a node; None if its download decides."""
        activation = self.activation
        machine = activation.machines.get(expected.node.id) if activation is not None else None
        if activation is None or machine is None:
            return None
        if machine.has_failed and machine.row is not None:
            return machine
        has_stopped = expected.seems_failed and expected.node.cause in SILENT
        if (activation.overtaken or has_stopped) and not (machine.is_done or machine.has_failed):
            return None
        return machine if expected.has_all else None

    # --- results ---------------------------------------------------------------------------------

    def judge(self, now: float) -> None:
        """Decide which nodes have failed by now, and what is said of each."""
        for expected in self.machines.values():
            node = expected.node
            expected.seems_failed = not expected.seems_done and self._has_failed(expected, now)
            if expected.damage:
                expected.is_done, expected.has_failed = False, True
                expected.why, expected.remedy = expected.damage, ""
            elif expected.seems_done and not expected.is_checked:
                expected.is_done, expected.has_failed = False, self._has_failed(expected, now)
                expected.why, expected.remedy = "it has not checked its files", "see its log"
            elif (machine := self._activating(expected)) is None:
                expected.is_done, expected.has_failed = expected.seems_done, expected.seems_failed
                expected.has_files = node.state == "failed" and is_about_hook(node.reason)
                expected.why, expected.remedy = _cause(expected, now)
            else:
                expected.is_done, expected.has_failed = machine.is_done, machine.has_failed
                expected.has_files = machine.has_failed
                expected.seems_done |= machine.is_done  # a later version may take its row
                expected.why, expected.remedy = machine.why or _state_text(machine, node), ""
        excused = filter(_has_gone, self.missing) if self.activation is None else ()
        for peer in [expected.node.id for expected in excused]:
            self._old_ids.add(peer)
            self._drop(peer)

    def _is_fresh(self, node: SwarmNode, now: float) -> bool:
        """Whether the node's state was reported since the publication. Before, it may have had this
        artifact, and replaced it by a newer one."""
        return self._published_s is None or node.heard_s <= now - self._published_s

    def is_over(self, now: float) -> bool:
        """Whether each node is done or has failed."""
        return self._is_over(self.done, bool(self.awaited), now)

    def _is_over(self, done: int, is_awaited: bool, now: float) -> bool:
        if self._expected is not None:
            if done >= self._expected:
                return True
            if len(self.machines) < self._expected and now - self._began_s < waiting.JOIN_S:
                return False
        elif self._accepts_new:
            return False
        return not is_awaited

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


def _is_mute(node: NodeReport) -> bool:
    return node.machine is None and not node.lease_s and (node.is_silent or not node.deployment)


def _has_gone(expected: ExpectedNode) -> bool:
    """Whether a node is ephemeral, and has failed only because it does not report any more."""
    node = expected.node
    return (
        node.ephemeral and expected.has_failed and node.cause in SILENT and not expected.has_files
    )


def _may_run_hook(expected: ExpectedNode) -> bool:
    """Whether a node is heard, and says that its hook runs or cannot say so."""
    node = expected.node
    if node.state != "fetching" or node.cause in SILENT:
        return False
    return node.reason == HOOK_RUNS or (expected.is_mute and expected.has_all)


def _state_text(machine: WaveMachine, download: SwarmNode) -> str:
    """What is said of a machine that has the files, and has not failed."""
    if machine.is_done:
        return download.reason if download.state == "seeding" else ""
    return HOOK_RUNS if machine.row is not None else "it has not activated the version"


def _may_be_cut_off(expected: ExpectedNode, now: float) -> bool:
    """Whether a link that is away would explain all that is known of a node."""
    node = expected.node
    # a tracker also lists a node as failed whose lease has ended
    has_reason = node.cause == "failed" or node.reason not in ("", *ON_DISK)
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
    is_vague = node.why == INSTALLING and (node.reason or node.state == "failed")
    why, remedy = (node.why, node.remedy) if node.why and not is_vague else parted(node.reason)
    if why:
        return why, remedy
    if node.state == "waiting":
        return "it follows the name, but has not started the download", DOCTOR
    if node.state == "fetching":
        return f"still downloading, has {node.have_chunks} chunks", ""
    return FAILED if node.state == "failed" else f"its download is {node.state}", "see its log"
