"""Which fault can make which command fail. A fault excuses only the exit codes of its rows, only
where the command needs its machine, and only for as long as the manual says."""

import math
import signal
from dataclasses import dataclass, replace
from enum import Enum

from tests.fleets.fleet import JudgedFleet
from tests.fleets.records import Disturbance
from tests.support.virtual_fleet import LAPTOP, RESTART_S, Command

ERROR, USAGE, NOT_FOUND, INTEGRITY, UNAVAILABLE, DENIED = 1, 2, 3, 4, 5, 6
DISK, PARTIAL, CONFIGURATION, DEADLINE, INTERRUPTED = 7, 8, 9, 10, 130

STOPPING = ("kill", "restart", "switch_off", "pause", "lose_data", "restore")
LINKS = ("partition", "bad_link")
OUTAGES = (*STOPPING, *LINKS)
DISKS = ("full_disk", "bad_disk")
DESTROYING = ("rot", "lose_data", "restore", "edit", "delete")

STARTS_S = 1.0
"""A service answers so soon after its start."""

RECONNECTS_S = 30.0
"""Nodes find a tracker again, and the parts of a network each other (docs/troubleshooting.md)."""

GIVEN_UP_S = 20.0
"""A command waits for a machine that has died or cannot write (docs/troubleshooting.md)."""

RETRIES_S, FIRST_ANSWER_S = 60.0, 10.0
"""A command waits for its tracker, and for one that has never answered it (reference/python.md)."""

HOLDS_UP_S = 10.0
"""The timeouts that steps give to downloads leave more time than this to spare."""


class At(Enum):
    OWN = "the machine on which the command runs"
    ORIGIN = "a machine that it talks to"
    FOLLOWER = "a machine that it reports as failed"
    AWAY = "a machine that it reports as away, if it has reached none"
    TRACKER = "one of several trackers"
    NODES = "all nodes"
    UNASKED = "a machine whose layout it could not find out"


@dataclass(frozen=True)
class Cause:
    faults: tuple[str, ...]
    at: At
    codes: tuple[int, ...]
    after_s: float = 0.0
    """It is felt for so long after its end."""
    longer_s: float | None = 0.0
    """A command outlasts a shorter one. None: that depends on how far the command has come."""
    says: str = ""
    """What the command's error must contain."""


_OF_CLOCKS = (INTEGRITY, UNAVAILABLE, DENIED, CONFIGURATION)
"""Signatures and certificates have dates."""

CAUSES = (
    Cause(("switch_off",), At.OWN, (-signal.SIGKILL,)),
    Cause(DISKS, At.OWN, (DISK, ERROR)),
    Cause(OUTAGES, At.ORIGIN, (UNAVAILABLE,), STARTS_S, longer_s=None),
    Cause(OUTAGES, At.ORIGIN, (DEADLINE,), longer_s=HOLDS_UP_S),
    Cause(OUTAGES, At.UNASKED, (CONFIGURATION,), STARTS_S),  # see reference/releases.md
    Cause(OUTAGES, At.AWAY, (PARTIAL,), RECONNECTS_S),
    Cause(OUTAGES, At.TRACKER, (UNAVAILABLE,), RECONNECTS_S, says="hears neither"),
    Cause(OUTAGES, At.NODES, (UNAVAILABLE,), RECONNECTS_S, says="what was revoked"),
    Cause(DISKS, At.ORIGIN, (DISK, UNAVAILABLE), RESTART_S + STARTS_S),
    Cause(OUTAGES, At.FOLLOWER, (PARTIAL,), RECONNECTS_S, longer_s=GIVEN_UP_S),
    Cause(("full_disk",), At.FOLLOWER, (PARTIAL,), longer_s=GIVEN_UP_S),
    Cause(("bad_disk",), At.FOLLOWER, (PARTIAL,), RESTART_S + STARTS_S),
    Cause(DISKS, At.ORIGIN, (PARTIAL,)),  # machines cannot get its chunks
    Cause(("lose_data",), At.FOLLOWER, (PARTIAL,), RECONNECTS_S),  # it returns as another one
    Cause(("wrong_clock",), At.OWN, _OF_CLOCKS),
    Cause(("wrong_clock",), At.ORIGIN, (*_OF_CLOCKS, PARTIAL), RECONNECTS_S),
    Cause(("wrong_clock",), At.ORIGIN, (ERROR,), says="cannot be signed: the clocks"),
    Cause(("wrong_clock",), At.FOLLOWER, (PARTIAL,), RECONNECTS_S),
    Cause(("source_away",), At.OWN, (UNAVAILABLE,)),  # tests.fleets.interruptions judges it
    Cause(DESTROYING, At.ORIGIN, (NOT_FOUND, INTEGRITY, UNAVAILABLE, PARTIAL), math.inf),
)


class Causes:
    def __init__(self, fleet: JudgedFleet) -> None:
        self._fleet, self._records = fleet, fleet.records

    def was_cut(self, command: Command) -> bool:
        """Whether its signal or its deadline has ended it, with the exit code for that."""
        given, took_s = command.arguments, command.ended_s - command.began_s + 1e-6
        if "signal" in given and took_s >= given["signal_after_s"]:
            number = signal.Signals[given["signal"]]
            return command.code in (-number, 128 + number)
        return command.code == DEADLINE and took_s >= given.get("deadline_s", math.inf)

    def excuse(self, command: Command, code: int) -> bool:
        """Whether faults can have ended the command with this exit code."""
        took_s = command.ended_s - command.began_s + 1e-6
        if code == DEADLINE and took_s < command.arguments.get("timeout_s", math.inf):
            return False
        message = command.last.get("message", "")
        causes = [cause for cause in CAUSES if code in cause.codes and cause.says in message]
        if command.kind == "push" and command.arguments["source"] != "id":  # it brings its files
            causes = [
                replace(cause, after_s=0.0) if cause.faults is DESTROYING else cause
                for cause in causes
            ]
        trackers = self._fleet.shape.tracker_names
        for at, machines in (
            (At.OWN, [command.arguments["machine"]]),
            (At.ORIGIN, self._origins_of(command)),
            (At.UNASKED, self._reported_as_unasked(command)),
            (At.AWAY, self._all_away(command)),
            (At.TRACKER, trackers * (len(trackers) > 1)),
        ):
            if any(self._is_felt(c, command, m) for c in causes if c.at is at for m in machines):
                return True
        for cause in (cause for cause in causes if cause.at is At.NODES):
            if all(self._is_felt(cause, command, host.name) for host in self._fleet.nodes):
                return True
        if command.kind not in ("push", "activate", "rollback"):
            return False
        causes = [cause for cause in causes if cause.at is At.FOLLOWER]
        named = self._reported_as_failed(command)
        nodes = named or [host.name for host in self._fleet.nodes]
        are_felt = [any(self._is_felt(cause, command, m) for cause in causes) for m in nodes]
        return all(are_felt) if named else any(are_felt)

    def is_reconnecting(self, command: Command) -> bool:
        """Whether nodes and origins may not have found each other again."""
        times = (command.began_s - RECONNECTS_S, command.ended_s)
        return any(self.faults(OUTAGES, host.name, *times) for host in self._fleet.servers)

    def has_outlasted(self, command: Command) -> bool:
        """Whether it has met an outage of its origin, which would not have excused a failure."""
        origin = self._origins_of(command)[0]
        faults = self.faults(STOPPING, origin, command.began_s, command.ended_s)
        return bool(faults) and not self.excuse(command, UNAVAILABLE)

    def faults(
        self, kinds: tuple[str, ...], machine: str, first_s: float, last_s: float
    ) -> list[Disturbance]:
        """Those of a machine in that time. A partition concerns the machines on both sides."""
        return [
            fault
            for fault in self._records.disturbances
            if fault.kind in kinds and fault.began_s <= last_s and first_s <= fault.ended_s
            if machine in fault.machines or fault.kind == "partition"
        ]

    def _origins_of(self, command: Command) -> list[str]:
        """Who has a ticket talks to the machine that shares."""
        if command.kind == "receive":
            return [LAPTOP]
        return command.arguments.get("at") or self._fleet.shape.origins

    def _reported_as_failed(self, command: Command) -> list[str]:
        result = command.last
        failed = [*result.get("missing", ()), *result.get("failed", ())]
        failed += [one for wave in result.get("waves", ()) for one in wave["failed"]]
        addresses = {one["address"] for one in failed}
        return [host.name for host in self._fleet.nodes if host.address in addresses]

    def _all_away(self, command: Command) -> list[str]:
        """The machines that follow the name, if the command reports all of them as away."""
        followers = [host.name for host in self._fleet.nodes if host.follows(command.name)]
        return followers if len(command.last.get("away", ())) >= len(followers) else []

    def _reported_as_unasked(self, command: Command) -> list[str]:
        message = command.last.get("message", "")
        named = [host.name for host in self._fleet.nodes if host.address in message]
        return named if message.count("cannot be asked") == len(named) else []

    def _is_felt(self, cause: Cause, command: Command, machine: str) -> bool:
        for began_s, ended_s in self._spans(cause, command, machine):
            longer_s = cause.longer_s
            if longer_s is None:
                longer_s = _patience_s(command, began_s)
            is_met = began_s + longer_s <= command.ended_s + STARTS_S * bool(longer_s)
            is_long = ended_s - began_s >= longer_s
            if is_met and is_long and command.began_s <= ended_s + cause.after_s:
                return True
        return False

    def _spans(self, cause: Cause, command: Command, machine: str) -> list[tuple[float, float]]:
        """When the faults of a cause have hit a machine or the way to it. Those that follow each
        other before it has recovered count as one."""
        ends = self._fleet.shape.origins
        ends = [command.arguments["machine"]] if cause.at is At.ORIGIN else ends
        is_of_node = cause.at in (At.FOLLOWER, At.AWAY, At.NODES)
        spans: list[tuple[float, float]] = []
        for fault in self._records.disturbances:
            is_hit, are_hit = machine in fault.machines, [end in fault.machines for end in ends]
            if fault.kind == "partition":
                is_hit = any(is_other != is_hit for is_other in are_hit)
            elif fault.kind == "bad_link" or (is_of_node and fault.kind in OUTAGES):
                is_hit = is_hit or any(are_hit)
            if fault.kind not in cause.faults or not is_hit:
                continue
            if spans and fault.began_s <= spans[-1][1] + cause.after_s:
                spans[-1] = spans[-1][0], max(spans[-1][1], fault.ended_s)
            else:
                spans.append((fault.began_s, fault.ended_s))
        return spans


def _patience_s(command: Command, since_s: float) -> float:
    """How long a command waits for an origin that has been away since that time. A push that has
    not printed "published" outlasts only so many outages, and is not judged here."""
    if command.kind == "push":
        return RETRIES_S if command.published_s <= since_s else 0.0
    if command.kind == "wait_for" or command.arguments.get("way") in ("python", "open"):
        return RETRIES_S if command.began_s + STARTS_S <= since_s else FIRST_ANSWER_S
    return 0.0
