"""Decides from the rows of machines when an activation is over, and whether it has failed.

A machine's row of the NAME (strew.api.formats.rows) says whether it runs the version, and how the
hook has ended. The report of the download only says whether a machine without it is on its way.
This module does no I/O. Times are arguments, in seconds of a monotonic clock.
"""

import math
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Self

from msgspec.structs import replace

from strew.api.formats.rows import NameRecords, ReleaseRow
from strew.api.formats.values import NodeReport, SwarmNode
from strew.client.deadlines import Reached
from strew.client.fleet import waiting
from strew.client.fleet.addresses import address_of
from strew.client.fleet.roster import Machine, Roster, listed
from strew.client.fleet.waiting import StallTimer
from strew.client.output.text import counted
from strew.client.release.waves import ALL, Share, is_in_wave, keeps_versions
from strew.discovery.announce.patterns import follower_of, name_of
from strew.errors import PartialError
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, Release, is_pointer

NO_ANSWER: Final = "it does not answer; it activates the version when it is back"


class Tolerance(NamedTuple):
    """Says how many machines may fail. `spare` machines that never activate the version, such as
    dead ones, do not count as failed; their number depends on those that were retired. Whatever
    is `allowed`, one of the `witnesses` must succeed, if there are any. A machine may be away for
    `away_s`, and with `may_leave` for ever once it is done, unless it was told to activate."""

    allowed: Share
    spare: Callable[[Collection[PeerId]], int] = lambda _: 0
    witnesses: Collection[PeerId] = ()
    away_s: float = waiting.RESTART_S
    may_leave: bool = False


WAIT_FOR_ALL: Final = Tolerance(ALL)
"""The tolerance with which no failure ends the wait early."""


@dataclass(slots=True, kw_only=True)
class WaveMachine(Machine[NodeReport]):
    """A machine that is to activate the version. `busy_s` is when it was last seen downloading or
    running the hook, and `answered_s` when it was last listed and not silent. `row` is its last
    one, if that is about this activation."""

    busy_s: float
    answered_s: float
    row: ReleaseRow | None = None

    @property
    def hook_state(self) -> str:
        return self.row.state if self.row is not None else ""


class WaveProgress(Roster[WaveMachine]):
    """Follows the machines that are to activate a version by `record`, or by a later one.

    `nodes` are waited for. Other machines of the wave `tag`, which were slow or away, count from
    when their hook has ended. `withdrawn` is the highest version of the pointers that were
    withdrawn for this activation. Machines that were `given_up` just before get no time. Machines
    with the layout `flat` that follow the name `pushed` need no pointer."""

    def __init__(
        self,
        record: Publication,
        nodes: Iterable[NodeReport],
        now: float,
        tolerance: Tolerance,
        *,
        tag: str = CURRENT,
        withdrawn: int = 0,
        given_up: Collection[PeerId] = (),
        pushed: Publication | None = None,
    ) -> None:
        super().__init__()
        self._had_machines = False
        for node in nodes:
            self.add(node, -math.inf if node.id in given_up else now)
        self._name = name = name_of(record.reference)
        if is_pointer(record.reference):  # `tag` says which machines are meant
            record = replace(record, reference=f"{name}:{CURRENT}")
        self._artifact = record.artifact
        self._records = NameRecords(name, [record])
        self._pushed = NameRecords(name, [pushed] if pushed is not None else [])
        self._is_follower = follower_of([record.reference])
        self._last_version = max(record.version, withdrawn)
        self._tolerance = tolerance
        self._tag = tag
        self._retired: Collection[PeerId] = ()
        self._stopped: Collection[PeerId] = ()
        self.overtaken = False
        """Whether another version was activated meanwhile."""
        self.is_proven = False
        """Whether the version has succeeded on a machine, also in an earlier wait."""
        self.silent: set[PeerId] = set()
        """The machines that were silent or missing in the last reports."""
        self._reached: set[PeerId] = set()
        """The machines that have begun to activate the version, also in an earlier wait."""

    def continue_after(self, earlier: Self) -> None:
        """Take over what the wait before this one has found of the same version."""
        self.is_proven, self._reached = earlier.is_proven, earlier._reached

    def add(self, node: NodeReport, now: float) -> None:
        """Wait for one more machine."""
        self._had_machines = True
        self.machines[node.id] = WaveMachine(node, now, StallTimer(now), busy_s=now, answered_s=now)

    def retire(self, retired: Collection[PeerId], stopped: Collection[PeerId] = ()) -> None:
        """Apply the Departures. A retired machine is in no count, unless its hook has failed. A
        stopped one keeps its success."""
        self._retired, self._stopped = retired, stopped
        for peer in retired:
            if peer in self.machines and self.machines[peer].hook_state != "failed":
                del self.machines[peer]

    def update(self, reports: Iterable[NodeReport], swarm: Iterable[SwarmNode], now: float) -> None:
        """Apply the newest reports of all machines, and of their downloads of the version."""
        downloads = {node.id: node for node in swarm}
        reported = {node.id: node for node in reports if node.deployment is not None}
        for peer, node in reported.items():
            if peer not in self.machines and not node.is_silent and self._is_meant(node):
                row = self.row_of(node)
                if row is not None and row.state != "running":
                    self.add(node, now)
        for machine in self.machines.values():
            peer, why = machine.node.id, ""
            report = reported.get(peer)
            if report is not None:
                why = self._apply(machine, report, downloads.get(peer), now)
            is_sure = report is not None and not report.is_silent
            (self.silent.discard if is_sure else self.silent.add)(peer)
            if is_sure:
                machine.answered_s = now
            elif machine.row is not None and machine.row.state == "failed":
                why = machine.row.reason
            elif machine.hook_state == "done" and self._may_have_left(machine.node):
                is_sure = True
            else:
                why = NO_ANSWER if self._is_lost(machine, now) else ""
            machine.why, machine.has_failed = why, bool(why)
            machine.is_done = is_sure and not why and machine.hook_state == "done"
            self.is_proven |= machine.is_done

    def _may_have_left(self, node: NodeReport) -> bool:
        """Whether a machine keeps its success although it does not answer."""
        return node.id in self._stopped or (self._tolerance.may_leave and not keeps_versions(node))

    def _is_lost(self, machine: WaveMachine, now: float) -> bool:
        """Whether a machine has been away or silent for too long. A silent one may only be busy."""
        away_s = self._tolerance.away_s
        return now - machine.listed_s > away_s or now - machine.answered_s > max(
            away_s, waiting.START_S
        )

    def _is_meant(self, node: NodeReport) -> bool:
        """Whether the activation is for a machine."""
        return self._is_follower(node.follows) and is_in_wave(node, self._tag)

    def row_of(self, node: NodeReport) -> ReleaseRow | None:
        """The row of a machine that has acted on this activation. A hook that was running already
        goes on, and its result will count."""
        row = self._pushed.row_of(node) or self._records.row_of(node)
        if row is None or row.state == "pending":
            return None
        return row if row.state == "running" or row.active_number >= row.wanted_number else None

    def has_failed_on(self, node: NodeReport) -> bool:
        """Whether a machine reports a failed hook of these files, in whichever activation."""
        return hook_results([node], self._name, self._artifact)[0] > 0

    def has_files(self, node: NodeReport, *, under_any_name: bool) -> bool:
        """Whether a machine reports the files of the version as active."""
        releases = node.deployment.releases if node.deployment is not None else ()
        names = {release.name for release in releases if release.artifact == self._artifact}
        return bool(names) if under_any_name else self._name in names

    def restart_timeouts(self, now: float) -> None:
        """Give all machines their time again: the tracker has just started, and may miss some."""
        for machine in self.machines.values():
            machine.listed_s = machine.answered_s = now
            machine.busy_s = machine.download.moved_s = now

    def _apply(
        self, machine: WaveMachine, node: NodeReport, download: SwarmNode | None, now: float
    ) -> str:
        """Apply the reports of one machine. Returns why it has failed; empty if it has not."""
        machine.listed_s, machine.row = now, self.row_of(node)
        if machine.row is not None:
            self._reached.add(node.id)
            machine.busy_s = machine.download.moved_s = now
            return machine.row.reason if machine.row.state == "failed" else ""
        if node.fetching:
            machine.busy_s = now
        if download is not None:
            machine.on_download(download, now)
        own = releases_of(node, self._name)
        self.overtaken |= keeps_versions(node) and any(r.version > self._last_version for r in own)
        is_stalled = node.fetching and machine.download.idle_s(now) > waiting.STALLED_S
        if not (is_stalled or now - machine.busy_s > waiting.START_S):
            return ""
        row = self._records.row_of(node)
        why = (row.reason if row else "") or (download.why if download is not None else "")
        return "it has not activated the version" + (f": {why}" if why else "")

    # --- results ---------------------------------------------------------------------------------

    @property
    def given_up(self) -> set[PeerId]:
        """The machines that count as failed, and have not reported a failure themselves."""
        return {one.node.id for one in self.failed if one.hook_state != "failed"}

    @property
    def _lacks_witness(self) -> bool:
        """Whether none of the witnesses can succeed. If all were retired, an earlier success
        stands in for them."""
        witnesses = self._tolerance.witnesses
        if left := set(witnesses).difference(self._retired):
            return left <= {machine.node.id for machine in self.failed}
        return bool(witnesses) and not (self.is_proven or self.awaited)

    @property
    def _has_reached_none(self) -> bool:
        """Whether the wait has ended without a success, which no tolerance excuses."""
        if self.awaited or self.done:
            return False
        return bool(self.machines) or (self._had_machines and not self.is_proven)

    @property
    def has_failed(self) -> bool:
        """Whether the activation was overtaken, or more machines have failed than are tolerated."""
        if self.overtaken or self._lacks_witness or self._has_reached_none:
            return True
        failed, tolerance = self.failed, self._tolerance
        unreached = sum(
            machine.row is None
            and (machine.node.id in self._stopped or machine.node.id not in self._reached)
            for machine in failed
        )
        excused = min(unreached, tolerance.spare(self._retired))
        return len(failed) - excused > tolerance.allowed.among(self.total)

    @property
    def is_over(self) -> bool:
        return self.has_failed or not self.awaited

    def error(self, reference: str, hint: str = "") -> PartialError:
        """Why the activation of this version has failed. `hint` is for failed machines."""
        if self.overtaken:
            return overtaken_error(reference)
        if not self.failed:
            return PartialError(
                f"the machines that were to try {reference} first were forgotten or have left",
                hint=hint,
            )
        message = f"{len(self.failed)} of {self.total} machines failed to activate {reference}"
        if self.awaited:
            message += f", and {counted(len(self.awaited), 'other machine')} had not finished yet"
        return PartialError(message, hint=hint)

    def reached(self, wave: str = "") -> Reached:
        """How far the activation has come, which is that of this `wave` if there are several."""
        start, where = ("the rollout is unfinished: ", f" of wave {wave}") if wave else ("", "")
        missing = listed(machine.node for machine in self.missing)
        return Reached(
            f"{start}{self.done} of {self.total} machines{where} have activated it",
            f"not done: {missing}" if missing else "",
        )

    @property
    def waiting_note(self) -> str:
        """What a command says once an activation takes long."""
        awaited = listed(machine.node for machine in self.awaited)
        return f"waiting for the activation on {awaited}"

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        return {
            "machines": self.total,
            "active": self.done,
            "failed": [
                {"node": machine.node.id, "address": address_of(machine.node), "why": machine.why}
                for machine in self.failed
            ],
            "overtaken": self.overtaken,
        }


def overtaken_error(reference: str) -> PartialError:
    """The error of an activation that another one, or a rollback, has replaced."""
    name = name_of(reference)
    return PartialError(
        f"another version of {name} was activated meanwhile",
        hint=f"'strew show {name} --history' says who has activated it, or has rolled back",
    )


def releases_of(node: NodeReport, name: str) -> list[Release]:
    """The versions of a NAME that a machine reports as active."""
    releases = node.deployment.releases if node.deployment is not None else ()
    return [release for release in releases if release.name == name]


def hook_results(nodes: Iterable[NodeReport], name: str, artifact: str) -> tuple[int, int]:
    """On how many machines the hook of a version of NAME has failed, and on how many it has
    succeeded."""
    states = [
        release.state
        for node in nodes
        for release in releases_of(node, name)
        if release.artifact == artifact
    ]
    return states.count("failed"), states.count("done")
