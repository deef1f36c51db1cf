"""What runs where, by the disks and by the processes of the hooks.

What is wanted follows from the published names, by the rules of docs/reference/releases.md.
"""

import signal
from collections import defaultdict
from dataclasses import dataclass

from blake3 import blake3

from tests.fleets.checkers.installed import Installed
from tests.fleets.contents import Files
from tests.fleets.fleet import JudgedFleet
from tests.fleets.records import RECOVERS_S
from tests.support.virtual_fleet import Member
from tests.virtual.processes import Process

REPORTS_S = 5.0
"""A machine that went away this soon after a change may not have reported the change."""

HOOKS = frozenset(("running", "done", "failed"))
STATES = HOOKS | {"pending"}

TAMPERING = ("rot", "lose_data", "edit", "delete", "add")


@dataclass(frozen=True)
class Record:
    """A published name. `files` is None if its push has ended before it told the id.
    `version` is its tag, or for a pointer the tag that was activated."""

    name: str
    tag: str
    artifact: str
    published_s: float
    files: Files | None
    version: str

    @property
    def reference(self) -> str:
        return f"{self.name}:{self.tag}"

    @property
    def build(self) -> tuple[str, str]:
        return self.version, self.artifact

    @property
    def is_pointer(self) -> bool:
        return self.tag.partition(".")[0] == "current"

    @property
    def is_version(self) -> bool:
        return not self.is_pointer and self.tag != "previous"


@dataclass(frozen=True)
class Run:
    """A hook that runs or has ended. `words` must be in the reason if it has failed."""

    files: Files | None
    tag: str
    result: str
    words: tuple[str, ...]
    ended_s: float
    was_cut: bool
    """Whether it was killed with its node, which then knows no result."""


@dataclass(frozen=True)
class Fact:
    """One name on one machine. `pointer` is that of its wave.

    `possible` has the versions that may be reported as active, with the results of their hooks.
    That is one of each, unless the machine is away. It is None if somebody has changed its files,
    or if it is ephemeral and was lost, which is a failure whatever it has reported.
    `tags` has the tags that may be reported for them.
    """

    host: Member
    name: str
    is_away: bool
    pointer: Record | None
    wanted: Record | None
    possible: dict[Files | None, frozenset[str]] | None
    present: frozenset[Files]
    runs: list[Run]
    tags: frozenset[str]

    @property
    def is_flat(self) -> bool:
        return self.host.layout == "flat"

    @property
    def is_blocked(self) -> bool:
        """Whether it lacks the wanted version, and its disk is full."""
        is_full = self.host.machine.disk.size_bytes is not None and not self.is_away
        return is_full and self.wanted is not None and self.wanted.files not in self.present

    def states(self, files: Files | None) -> frozenset[str]:
        """How far the machine may be said to be with a version."""
        if self.is_away and self.host.is_ephemeral:
            return frozenset(("failed",))
        if self.possible is None:
            return STATES
        is_other = any(active != files for active in self.possible)
        if self.wanted and files == self.wanted.files and self.tags:
            if self.wanted.version not in self.tags:
                return frozenset(("pending",))
            is_other |= len(self.tags) > 1
        return self.possible.get(files, frozenset()) | ({"pending"} if is_other else set())

    def last_run(self, files: Files | None) -> Run | None:
        return next((run for run in reversed(self.runs) if run.files == files), None)

    def explains(self, files: Files | None, reason: str) -> bool:
        """Whether a reason says how the hook of a version has failed."""
        run = self.last_run(files)
        is_sure = run is not None and self.possible is not None and not self.is_away
        return bool(reason) and (not is_sure or all(word in reason for word in run.words))

    def __str__(self) -> str:
        states = "/".join(sorted(self.states(self.wanted and self.wanted.files)))
        wanted = self.wanted.reference if self.wanted else self.name
        return f"{self.host.name}{' (away)' * self.is_away} is {states} with {wanted}"


def is_running(host: Member) -> bool:
    return host.service is not None and host.service.is_alive


def _is_in_wave(host: Member, wave: str) -> bool:
    """A wave is a label, or the highest number of its machines."""
    if wave.isdecimal():
        peer = (host.data / "node.id").read_bytes().strip()
        return int.from_bytes(blake3(peer).digest(8)) % 10_000 <= int(wave)
    return not wave or f"wave={wave}" in host.settings.get("label", ())


def _newest_followed(host: Member, records: list[Record]) -> Record | None:
    followed = [record for record in records if host.follows(record.reference)]
    return ([record for record in followed if record.tag != "previous"] or followed or [None])[-1]


class Facts:
    """It must exist before the first hook runs."""

    def __init__(self, fleet: JudgedFleet, installed: Installed) -> None:
        self._fleet, self._installed = fleet, installed
        self._ended_s: dict[int, float] = {}
        self._started_s: dict[int, float] = {}
        self._hooks: dict[tuple[str, str], list[Process]] = defaultdict(list)
        """Those that have ended, by machine and name."""
        fleet.world.on_end.append(self._on_end)
        fleet.on_start.append(lambda _, process: self._started_s.update({process.pid: fleet.now}))

    def _on_end(self, process: Process) -> None:
        self._ended_s[process.pid] = self._fleet.now
        if name := process.env.get("STREW_NAME"):
            self._hooks[process.machine.name, name].append(process)

    def files_of(self, artifact: str) -> Files | None:
        content = self._fleet.records.contents.get(artifact)
        return content.files if content is not None else None

    def was_cut(self, host: Member, name: str) -> bool:
        """Whether a signal has ended the last hook of a name."""
        return any(process.returncode < 0 for process in self._hooks[host.name, name][-1:])

    def heard_until_s(self, host: Member) -> float:
        """Until when an origin has surely got the reports of a machine that is away. Only
        trackers get them unasked, and they save them when they stop in order."""
        fleet, pid = self._fleet, host.service.pid
        left_s = fleet.records.frozen_s.get(pid, self._ended_s[pid])
        involved = {host.name, *fleet.shape.tracker_names}
        faults = [f for f in fleet.records.disturbances if involved & {*f.machines}]
        ends = [f.began_s for f in faults if f.began_s <= left_s <= f.ended_s]
        until_s = min([left_s, *ends]) - REPORTS_S
        for fault in faults:
            is_recent = fault.began_s < until_s < fault.ended_s + RECOVERS_S
            if is_recent or (fault.ended_s > until_s and fault.kind != "restart"):
                return 0.0
        is_settled = self._started_s[pid] < until_s
        return until_s if fleet.shape.trackers and is_settled else 0.0

    def of(self, host: Member, name: str, records: list[Record]) -> Fact:
        """`records` are those of all names, the oldest first."""
        own = [record for record in records if record.name == name]
        pointers = [r for r in own if r.is_pointer and _is_in_wave(host, r.tag[len("current.") :])]
        pointer = pointers[-1] if pointers and host.follows(f"{name}:current") else None
        wanted = pointer
        if host.layout == "flat" and pointer is None:
            wanted = _newest_followed(host, [r for r in own if not r.tag.startswith("current.")])
        runs, view = self._runs(host, name), self._installed.views[host.name, name][-1]
        present = frozenset(content.files for content in view.present)
        since_s = self._fleet.now if is_running(host) else self.heard_until_s(host)
        possible = self._possible(host, name, runs, since_s)
        reported = sum(run.ended_s <= since_s for run in runs)
        tags = frozenset(run.tag for run in runs[max(0, reported - 1) :])
        return Fact(
            host, name, not is_running(host), pointer, wanted, possible, present, runs, tags
        )

    def _runs(self, host: Member, name: str) -> list[Run]:
        """In the order in which they began."""
        running = [
            process
            for process in self._fleet.world.processes.values()
            if process.machine is host.machine and process.env.get("STREW_NAME") == name
        ]
        runs = []
        for process in sorted(running + self._hooks[host.name, name], key=lambda p: p.pid):
            code, files = process.returncode, self.files_of(process.env["STREW_ARTIFACT"])
            result = "running" if code is None else "failed" if code else "done"
            words = (f"exited with code {code}",) if code and code > 0 else ()
            words += tuple(line.strip() for line in process.stdout.lines[-1:] if words)
            ended_s = self._ended_s.get(process.pid, self._fleet.now)
            was_cut = code == -signal.SIGKILL
            runs.append(Run(files, process.env["STREW_TAG"], result, words, ended_s, was_cut))
        return runs

    def _possible(
        self, host: Member, name: str, runs: list[Run], since_s: float
    ) -> dict[Files | None, frozenset[str]] | None:
        fleet, possible = self._fleet, {}
        is_lost = host.is_ephemeral and not is_running(host)
        if is_lost or fleet.records.has_happened(TAMPERING, [host.name]):
            return None
        for view in self._installed.during(host.name, name, since_s, fleet.now):
            files = view.active and view.active.files
            own = [run for run in runs if run.files == files]
            if files is None or not host.has_hook(f"{name}:current"):
                possible[files] = frozenset(("done",))
            elif own and (is_running(host) or own[-1].ended_s < since_s):
                possible[files] = frozenset((own[-1].result,))
            else:
                # With the layout flat, only the later of two names of one file gets its hook.
                results = [run.result for run in own] or ["done"] * (host.layout == "flat")
                possible[files] = frozenset(results + ["running"] * (not is_running(host)))
        return possible
