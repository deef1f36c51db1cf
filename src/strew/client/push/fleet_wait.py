"""`strew push --wait`: waits until all expected nodes have a publication, and reports the
result."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from statistics import median
from typing import Any, Final, NamedTuple, TypeVar

import msgspec

from strew.api.client.client import NodeClient
from strew.api.formats.values import NodeReport, SwarmNode, SwarmReport, SwarmSummary
from strew.client.deadlines import Reached
from strew.client.fleet import waiting
from strew.client.fleet.addresses import address_of
from strew.client.fleet.away import Demand, away_from, finish
from strew.client.fleet.of_name import report_for
from strew.client.fleet.retirements import Retirements
from strew.client.fleet.roster import tell_of
from strew.client.fleet.sites import limit_lines
from strew.client.fleet.status import limited_sites
from strew.client.naming import PublishedName
from strew.client.output.listener import TransferListener, TransferState
from strew.client.output.text import counted, travelled
from strew.client.push.expected_nodes import SILENT, ExpectedNode, ExpectedNodes
from strew.client.push.goals import PushGoal
from strew.client.push.reporting import OriginTraffic
from strew.client.push.tracker_steps import PUSH_AGAIN, Pushing, fate_of
from strew.client.release.history import returning_text
from strew.client.release.rollout import pauses_for
from strew.client.release.wave_progress import WAIT_FOR_ALL, overtaken_error
from strew.client.release.waves import keeps_versions
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import follower_of, follows
from strew.errors import PartialError, ProtocolError, UnavailableError
from strew.limits.backoff import Backoff
from strew.settings.quantity import format_duration
from strew.tasks import Tasks

_T = TypeVar("_T")

POLL_S: Final = 1.0
POLL_S_PER_NODE: Final = 0.005
"""Interval between two reports of the swarm: that of 1000 nodes has 500 kB. The tracker also sends
an event when all nodes seem to be done."""

POLL_AT_END_S: Final = 0.25
"""Interval once all nodes seem to be done, and at a node, which sends no events."""

ROWS_S: Final = 5.0
ROWS_S_PER_NODE: Final = 0.015
"""Interval between two lists of all machines, for their rows, while some are busy with their files.
The list is also asked for as soon as the download seems to be over, and not otherwise."""

LIMITS_AFTER_S: Final = 5.0
"""A wait that lasts longer names the rate limits of the sites, for which it lists all machines."""


class _Received(NamedTuple):
    """The content that the average machine has fetched, and what packing saved of it."""

    fetched_bytes: int
    saved_bytes: int


class FleetWait:
    """The wait of one push. `expected` is the number given by --expect. A wait that
    `has_deadline` never gives up on a tracker or a machine that is away."""

    def __init__(
        self,
        pushing: Pushing,
        published: PublishedName,
        goal: PushGoal,
        origin: OriginTraffic,
        expected: int | None,
        *,
        has_deadline: bool,
    ) -> None:
        self._outage = waiting.Retry(waiting.NO_ANSWER.errors, math.inf if has_deadline else None)
        """How long a tracker that does not answer is waited for; None is the usual time."""
        self._pushing = pushing
        self._goal = goal
        self._origin = origin
        self._tracker = pushing.destination.tracker
        self._publication = published.publication
        self._artifact = published.publication.artifact
        self._name = pushing.destination.name
        self._out = pushing.destination.out
        self._expected = expected
        self._pointer = goal.activation.record.reference if goal.activation else ""
        """The name that has activated the version, if any has."""
        self._now = asyncio.get_running_loop().time
        self._updated_s = self._now()
        self._limits_due_s = self._updated_s + LIMITS_AFTER_S
        away_s = math.inf if has_deadline else WAIT_FOR_ALL.away_s
        self._nodes = ExpectedNodes(
            self._updated_s,
            published.requested_s,
            expected or None,
            has_deadline=has_deadline,
            activation=goal.wave_progress(self._publication, self._updated_s, away_s),
            staged=self._publication if goal.is_staging else None,
        )
        self._retirements = Retirements(published.requested_s)
        self._rows_s = self._updated_s
        """When the rows were asked for last."""
        self._rounds_at_end = 0
        """For how many reports in a row the download has seemed to be over."""
        self._awaits_rows_s = math.inf
        """Since when only activations are waited for."""
        self._has_noted = False
        self._replaced = ""
        """What happened to the name in the meantime, if it no longer means the artifact."""

    async def run(self, facts: dict[str, Any], *, fails_if_away: bool) -> int:
        """Wait, and finish the command with its result. Exit code 8 if a node does not have it or
        failed to activate it, if there is none, and with `fails_if_away` if a follower is away."""
        nodes, name, out = self._nodes, str(self._name), self._out
        nodes.away = {machine.id for machine in await self._away()}
        report, sent_ratio = await self._show_transfer()
        # at once: nobody waits for a machine that returns from now on
        away = await self._away(returning=nodes.activation is not None)
        nodes.judge(self._now())
        failure, activation = self._failure(), self._goal.activation
        if not self._replaced:
            self._warn_of_missing()
            if activation is not None and nodes.activation is not None:
                activation.rollout.warn_of_unknown(out)
                facts = facts | {"activation": nodes.activation.facts()}
            await self._goal.after_wait(has_failed=failure is not None)
        noted = [machine for machine in nodes.machines.values() if machine.is_done and machine.why]
        timed = self._timed_nodes(report)
        done_s = sorted(node.done_s for node in timed if node.done_s is not None)
        received = _mean_received(timed)
        tell_of(noted, out.note, "have messages")
        if nodes.total:
            traffic = _traffic(received, self._publication.size_bytes, sent_ratio)
            self._goal.note_summary(_summary(nodes, done_s), traffic)
        facts = facts | {
            "nodes_done": nodes.done,
            "nodes_failed": len(nodes.missing),
            "seconds_last": done_s[-1] if done_s else None,
            "seconds_median": median(done_s) if done_s else None,
            "origin_sent_ratio": sent_ratio,
            "fetched_bytes_mean": received.fetched_bytes if received else None,
            "saved_bytes_mean": received.saved_bytes if received else None,
            "nodes_expected": nodes.total,
            "missing": list(map(_missing_facts, nodes.missing)),
            "notes": [
                {"node": machine.node.id, "address": address_of(machine.node), "note": machine.why}
                for machine in noted
            ],
            "overtaken": self._replaced,
        }
        # a machine that has succeeded may have been retired since
        reached = nodes.done or int(nodes.activation is not None and nodes.activation.is_proven)
        failure = failure or Demand(self._expected, fails_if_away).failure(name, reached, away)
        return finish(out, facts, away, name, failure)

    async def _away(self, *, returning: bool = False) -> list[NodeReport]:
        """The followers that are away, and not among the expected nodes."""
        name, known = str(self._name), self._nodes.machines
        return await self._ask(
            lambda tracker: away_from(
                tracker, name, known, returning=returning, pointer=self._pointer
            )
        )

    async def _ask(self, request: Callable[[NodeClient], Awaitable[_T]]) -> _T:
        """Make a request before or after the transfer. It outlasts an outage, as the requests for
        reports do."""
        return await self._pushing.at_tracker(
            lambda tracker: waiting.retrying(partial(request, tracker))
        )

    def reached(self) -> Reached:
        """How far the wait has come."""
        nodes = self._nodes
        nodes.judge(self._updated_s)
        if self._pointer and nodes.activation is not None and nodes.awaits_only_rows:
            return nodes.activation.reached()
        silent_s = self._now() - self._updated_s
        remedy = self._remedy()
        if silent_s > waiting.RESTART_S:
            remedy = f"tracker {self._tracker.address} has not answered for {silent_s:.0f} s"
        return Reached(f"{nodes.done} of {nodes.total} expected nodes have it", remedy)

    async def _show_transfer(self) -> tuple[SwarmReport, float]:
        """Show the transfer until it is over. Returns its last report, and how many times its size
        the origin has sent."""
        pushing, nodes, artifact, out = self._pushing, self._nodes, self._artifact, self._out
        first = await self._ask(self._update)
        if first.returning_s:
            out.note(returning_text(first.returning_s))
        expected = self._expected or 0
        try:
            async with out.watch(self._tracker, artifact, str(self._name), expected) as watch:
                report = await pushing.at_tracker(partial(self._wait, progress=watch.progress))
                sent_bytes = await self._origin.sent_bytes(
                    artifact, [machine.node for machine in nodes.machines.values()]
                )
                size_bytes = self._publication.size_bytes
                watch.origin_sent_ratio = sent_bytes / size_bytes if size_bytes else 0.0
                return report, watch.origin_sent_ratio
        except asyncio.CancelledError:  # by --deadline or Ctrl-C
            nodes.judge(self._updated_s)
            self._warn_of_missing()
            raise

    async def _wait(self, client: NodeClient, progress: TransferListener) -> SwarmReport:
        """Apply reports of the swarm until each node is done or has failed, or the name was
        replaced. Returns the last one. Raises UnavailableError."""
        nodes, artifact, name = self._nodes, self._artifact, self._name
        seems_over = asyncio.Event()

        def pauses(report: SwarmReport) -> Backoff:
            pause_s = max(POLL_S, POLL_S_PER_NODE * len(report.nodes))
            if self._rounds_at_end:
                pause_s = pauses_for(report.nodes).pause_s(self._rounds_at_end)
            elif events.done() or _seems_over(report.summary):
                pause_s = POLL_AT_END_S
            return Backoff(pause_s, pause_s)

        async with Tasks() as tasks:
            events = tasks.submit(_follow_events(client, artifact, seems_over), name="waiting")
            ask = partial(self._update, client)
            async for report in waiting.poll(ask, pauses, self._outage, wake=seems_over):
                progress.update(str(name), _progress_of(nodes, report))
                is_over = nodes.is_over(self._updated_s)
                self._note_activations()
                if (
                    not (is_over or nodes.awaits_only_rows)
                    and self._updated_s >= self._limits_due_s
                ):
                    await self._note_limits(client, report)
                is_done = is_over and 0 < nodes.total <= nodes.done and not nodes.replaced
                if is_over and report.newer and await self._was_skipped(client, report):
                    self._replaced = f"was replaced: nodes install {report.newer[-1]} instead"
                elif not (is_done or str(name) in report.references):
                    self._replaced = await waiting.retrying(
                        partial(fate_of, client, name, artifact), self._outage
                    )
                if is_over or self._replaced:
                    break
            return report

    def _note_activations(self) -> None:
        """Name the machines that take long to activate the version, once."""
        activation, now = self._nodes.activation, self._updated_s
        if activation is None or self._has_noted or not self._nodes.awaits_only_rows:
            return
        self._awaits_rows_s = min(self._awaits_rows_s, now)
        if now - self._awaits_rows_s >= waiting.QUIET_S:
            self._out.note(activation.waiting_note)
            self._has_noted = True

    async def _note_limits(self, client: NodeClient, report: SwarmReport) -> None:
        """Name the rate limits of the sites that take part, once."""
        if sites := {node.site for node in report.nodes if node.site}:
            limited = await waiting.retrying(partial(limited_sites, client), self._outage)
            for line in limit_lines(site for site in limited if site.name in sites):
                self._out.note(line)
            self._limits_due_s = math.inf

    async def _was_skipped(self, client: NodeClient, report: SwarmReport) -> bool:
        """Whether a machine installs a later version instead. It may have decided that before the
        first report, which then left it out."""
        nodes, name = self._nodes, str(self._name)
        if nodes.replaced or not nodes.total:
            return True
        known = {*nodes.machines, *(node.id for node in report.nodes)}
        machines = await waiting.retrying(client.nodes)
        return any(node.id not in known and follows(node.follows, name) for node in machines)

    async def _update(self, client: NodeClient) -> SwarmReport:
        """Apply a report of the swarm, and the rows if they are due. The wait is never over without
        them, unless the version has none."""
        nodes = self._nodes
        report = await self._update_downloads(client)
        now = self._updated_s
        self._rounds_at_end = self._rounds_at_end + 1 if nodes.seems_over(now) else 0
        interval_s = max(ROWS_S, ROWS_S_PER_NODE * len(report.nodes))
        is_due = nodes.has_busy_holders and now - self._rows_s >= interval_s
        if nodes.awaits_checks and (is_due or self._rounds_at_end):
            reports, self._rows_s = await client.nodes(deployments=True), self._now()
            nodes.update_checks(reports, now)
        if nodes.activation is not None and (is_due or self._rounds_at_end or nodes.is_over(now)):
            await self._update_rows(client)
            if nodes.is_over(now) and any(
                machine.is_done and machine.node.state == "fetching"
                for machine in nodes.machines.values()
            ):
                report = await self._update_downloads(client)  # for the last lines of the hooks
        return report

    async def _update_downloads(self, client: NodeClient) -> SwarmReport:
        """Ask for a report of the swarm, and apply it as of the time of the request."""
        nodes, asked_s = self._nodes, self._now()
        report = await self._goal.swarm_report(client, self._artifact)
        report = await report_for(str(self._name), report, client, pointer=self._pointer)
        listed = [node for node in report.nodes if node.follows or node.id in nodes.machines]
        self._updated_s = asked_s
        nodes.update(report, asked_s)
        self._retirements.on_listed(listed)
        silent = nodes.activation.silent if nodes.activation is not None else ()
        answering = [n for n in listed if n.cause not in SILENT and n.id not in silent]
        await self._retirements.update(client, answering, at_once=nodes.seems_over(asked_s))
        self._retirements.on_given_up(machine.node.id for machine in nodes.failed)
        nodes.retire(self._retirements.retired, self._retirements.stopped)
        return report

    async def _update_rows(self, client: NodeClient) -> None:
        reports, activating = await client.nodes(deployments=True), {}
        if (activation := self._goal.activation) is not None:
            await waiting.retrying(activation.rollout.pointing.keep_names, waiting.FAILOVER)
            gets_name = follower_of([str(self._name)])
            activating = {
                node.id: node
                for node in (*activation.nodes, *activation.rollout.followers_among(reports))
                if keeps_versions(node) or not gets_name(node.follows)
            }
        self._rows_s = self._now()
        self._nodes.update_rows(reports, activating.values(), self._updated_s)

    def _timed_nodes(self, report: SwarmReport) -> list[SwarmNode]:
        """The nodes that finished after the publication. Times and counts of an earlier transfer of
        the same artifact do not belong to it."""
        if (report.published_s or 0.0) < self._publication.published_s:
            return []
        done = (machine.node for machine in self._nodes.machines.values() if machine.is_done)
        return [node for node in done if node.done_s is not None]

    def _failure(self) -> PartialError | None:
        """Why the transfer has failed, if it has."""
        nodes, name = self._nodes, self._name
        if self._replaced:
            return PartialError(
                f"{name} {self._replaced}; this one reached {counted(nodes.done, 'machine')}",
                hint=PUSH_AGAIN,
            )
        if (
            nodes.retired
            and not nodes.total
            and nodes.activation
            and not nodes.activation.is_proven
        ):
            return nodes.activation.error(str(name), "'strew status' lists the machines that run")
        if nodes.is_enough:
            is_overtaken = self._pointer and nodes.activation and nodes.activation.overtaken
            return overtaken_error(str(name)) if is_overtaken else None
        unknown = nodes.total - len(nodes.machines)
        hints = (f"'strew status {name}' shows all of them", self._remedy())
        with_files = sum(machine.has_files for machine in nodes.missing)
        parts = []
        if lacking := nodes.total - nodes.done - with_files:
            never = f", {unknown} of which never followed {name}" if unknown else ""
            parts.append(f"{lacking} of {nodes.total} nodes do not have it{never}")
        if with_files:
            parts.append(f"{with_files} of {nodes.total} machines failed to activate {name}")
        return PartialError("; ".join(parts), hint="; ".join(filter(None, hints)))

    def _remedy(self) -> str:
        """Where to look for the cause; empty if each node that lacks it has a remedy of its own.
        That of a silent node is a guess: behind a firewall that drops UDP it seems dead, too."""
        explained = sum(
            machine.has_files
            or bool(machine.damage)
            or (bool(machine.remedy) and machine.node.cause not in SILENT)
            for machine in self._nodes.missing
        )
        if self._nodes.done + explained >= self._nodes.total:
            return ""
        return "run 'strew doctor' on the machines that lack it"

    def _warn_of_missing(self) -> None:
        lacking = [machine for machine in self._nodes.missing if not machine.has_files]
        failed = [machine for machine in self._nodes.missing if machine.has_files]
        tell_of(lacking, self._out.warn, "do not have it", one=" does not have it")
        tell_of(failed, self._out.warn, "failed")


# --- reports -------------------------------------------------------------------------------------


def _seems_over(summary: SwarmSummary) -> bool:
    return summary.following_done + summary.following_failed >= summary.following


async def _follow_events(
    client: NodeClient, artifact: ArtifactId, seems_over: asyncio.Event
) -> None:
    """Set the event when the tracker reports that all nodes seem to be done. Reconnects if the
    tracker restarts."""
    while True:
        with suppress(UnavailableError, ProtocolError):
            async with aclosing(client.events(kinds=("swarm",), artifact=artifact)) as events:
                async for event in events:
                    if event.kind != "swarm":
                        continue
                    summary = msgspec.json.decode(event.data, type=SwarmSummary)
                    if summary.artifact == artifact and _seems_over(summary):
                        seems_over.set()
        await asyncio.sleep(POLL_S)


# --- output --------------------------------------------------------------------------------------


def _progress_of(nodes: ExpectedNodes, report: SwarmReport) -> TransferState:
    size_bytes, chunk_count = report.summary.size_bytes, report.summary.chunk_count
    whole = nodes.total * chunk_count
    have = nodes.done * chunk_count + sum(one.node.have_chunks for one in nodes.missing)
    total_bytes = nodes.total * size_bytes
    done_bytes = int(total_bytes * have / whole) if whole else total_bytes
    return TransferState(
        done_bytes, total_bytes, note=f"{nodes.done} of {nodes.total} nodes", stage="spreading"
    )


def _mean_received(nodes: list[SwarmNode]) -> _Received | None:
    """What the average node has received; None if no node has reported counts, which gossip does
    not carry."""
    takers = [node for node in nodes if node.received_bytes and not node.origin]
    if not takers:
        return None
    return _Received(
        sum(node.received_bytes for node in takers) // len(takers),
        sum(node.received_saved_bytes for node in takers) // len(takers),
    )


def _traffic(received: _Received | None, size_bytes: int, sent_ratio: float) -> str:
    """The end of the summary: what travelled to a machine, if that was less than the artifact, and
    what the origin sent."""
    sent = f"; the origin sent {sent_ratio:.2f} times its size"
    if received is None or received.fetched_bytes - received.saved_bytes >= size_bytes:
        return sent
    each = travelled(*received, reused_bytes=size_bytes - received.fetched_bytes)
    return f"; each received {each}{sent}{' before packing' if received.saved_bytes else ''}"


def _summary(nodes: ExpectedNodes, done_s: list[float]) -> str:
    times = ""
    if done_s:
        times = (
            f"; the last after {format_duration(done_s[-1])}, "
            f"half of them after {format_duration(median(done_s))}"
        )
    return f"{nodes.done} of {nodes.total} nodes have it{times}"


def _missing_facts(missing: ExpectedNode) -> dict[str, str]:
    node, has_failed = missing.node, missing.has_files or bool(missing.damage)
    return {
        "node": node.id,
        "address": address_of(node),
        "name": node.name,
        "state": "failed" if has_failed else node.state,
        "cause": "failed" if has_failed else node.cause,
        "why": missing.why,
        "remedy": missing.remedy,
    }
