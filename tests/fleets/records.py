"""What was seen from outside during a run. The checkers judge by this alone."""

import math
import threading
from dataclasses import dataclass, field

from tests.fleets.contents import Content
from tests.support.virtual_fleet import Command

RECOVERS_S = 60.0
"""How long after a fault a fleet may still feel it (docs/troubleshooting.md)."""


class Violation(AssertionError):
    """A broken promise. `promise` is one word, which names the checker."""

    def __init__(self, promise: str, text: str) -> None:
        super().__init__(f"{promise}: {text}")
        self.promise = promise


@dataclass(eq=False)
class Disturbance:
    kind: str
    machines: list[str]
    began_s: float
    ended_s: float = math.inf


@dataclass(frozen=True)
class HookRun:
    machine: str
    artifact: str
    ended_s: float
    succeeded: bool


@dataclass(eq=False)
class Pod:
    """A pod that mounts one version."""

    name: str
    machine: str
    version: str
    haste: float
    """The share of the kubelet's calls that it abandons, and that it makes twice at once."""
    is_silent: bool
    """The kubelet does not tell the driver that it is gone, unless something may be mounted."""
    began_s: float
    deleted: threading.Event
    asked_s: float = math.inf
    """When the call began that has last mounted its volume."""
    mounted_s: float = math.inf
    """When its volume was first mounted."""
    deleted_s: float = math.inf
    gone_s: float = math.inf
    """When the kubelet deleted its folder."""
    root: str = ""
    """Where it has its files, while it runs."""
    content: Content | None = None
    """What it has found there."""
    problem: str = ""
    """The last error of the driver."""

    @property
    def is_deleted(self) -> bool:
        return self.deleted_s < math.inf

    def __str__(self) -> str:
        return f"{self.name} with {self.version} on {self.machine}"


@dataclass
class Records:
    commands: list[Command] = field(default_factory=list)
    disturbances: list[Disturbance] = field(default_factory=list)
    hook_runs: list[HookRun] = field(default_factory=list)
    pods: list[Pod] = field(default_factory=list)
    contents: dict[str, Content] = field(default_factory=dict)
    """By the artifact's id, as pushes have reported it."""
    users_files: list[tuple[str, str]] = field(default_factory=list)
    """The machine and the digest of each file that a user has written."""
    frozen_s: dict[int, float] = field(default_factory=dict)
    """When a process was frozen for good, by its pid. It is killed later."""

    def is_calm(self, began_s: float, ended_s: float, machine: str | None = None) -> bool:
        """Whether no fault was felt in that time, at one machine or at any."""
        return not any(
            fault.began_s <= ended_s and began_s <= fault.ended_s + RECOVERS_S
            for fault in self.disturbances
            if machine is None or machine in fault.machines
        )

    def has_lost_volume(self, pod: Pod) -> bool:
        """Whether a pod's node has lost its data folder, which has the files and the record of the
        pod's volume."""
        losses = (fault for fault in self.disturbances if fault.kind == "lose_data")
        return any(pod.machine in f.machines and pod.began_s < f.ended_s for f in losses)

    def has_happened(self, kinds: tuple[str, ...], machines: list[str]) -> bool:
        return any(f.kind in kinds and {*f.machines} & {*machines} for f in self.disturbances)

    def of(self, *kinds: str, name: str | None = None) -> list[Command]:
        return [c for c in self.commands if c.kind in kinds and name in (None, c.name)]
