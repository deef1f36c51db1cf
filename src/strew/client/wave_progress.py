"""Decides from the reports of machines when an activation is over, and whether it has failed.

This module does no I/O. Times are arguments, in seconds of a monotonic clock.
"""

import math
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from strew.api.values import NodeReport, SwarmNode
from strew.client import waiting
from strew.client.addresses import address_of
from strew.client.waiting import MachineFailure
from strew.client.waves import ALL, Share, is_in_wave, keeps_versions
from strew.discovery.announce.patterns import name_of
from strew.errors import PartialError
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, Release, is_pointer


class Tolerance(NamedTuple):
    """Says how many machines may fail. `spare` machines that never activate the version, such as
    dead ones, do not count as failed. Whatever is `allowed`, one of the `witnesses` must succeed,
    if there are any."""

    allowed: Share
    spare: float = 0.0
    witnesses: Collection[PeerId] = ()


WAIT_FOR_ALL: Final = Tolerance(ALL)
"""No failure ends the wait early."""


@dataclass(slots=True)
class Machine:
    """A machine that is to activate the version. `listed_s` is the time of the last report with it,
    `fetching_s` when it was last seen downloading, and `progress_s` when it last had further chunks
    of the version. All three begin when it is first waited for."""

    node: NodeReport
    listed_s: float
    fetching_s: float
    progress_s: float
    have_chunks: int = 0
    release: Release | None = None
    problem: str = ""

    def set_times(self, time_s: float) -> None:
        self.listed_s = self.fetching_s = self.progress_s = time_s

    @property
    def is_done(self) -> bool:
        return self.release is not None and self.release.state == "done" and not self.problem


class WaveProgress:
    """Follows the machines that are to activate a version by `record`, or by a later one.

    `nodes` are waited for. Other machines of the wave `tag`, which were slow or away, count from
    when their command has ended. `withdrawn` is the highest version of the pointers that were
    withdrawn for this activation. Machines that were `given_up` just before get no time."""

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
    ) -> None:
        self._record = record
        self._name = name_of(record.reference)
        self._tolerance = tolerance
        self._tag = tag
        self._withdrawn = withdrawn
        self._machines = {node.id: Machine(node, now, now, now) for node in nodes}
        for peer in self._machines.keys() & given_up:
            self._machines[peer].set_times(-math.inf)
        self.overtaken = False
        """Whether another version was activated meanwhile."""

    def update(self, reports: Iterable[NodeReport], swarm: Iterable[SwarmNode], now: float) -> None:
        """Apply the newest reports of all machines, and of their downloads of the version."""
        downloads = {node.id: node for node in swarm}
        listed = {node.id: node for node in reports if node.deployment is not None}
        for peer, node in listed.items():
            if peer not in self._machines and keeps_versions(node) and is_in_wave(node, self._tag):
                release = self._activated(node)
                if release is not None and release.state != "running":
                    self._machines[peer] = Machine(node, now, now, now)
        for peer, machine in self._machines.items():
            machine.problem = ""
            if peer in listed:
                self._update_machine(machine, listed[peer], downloads.get(peer), now)
            elif now - machine.listed_s > waiting.RESTART_S:
                machine.problem = "it does not answer; it activates the version when it is back"

    def restart_timeouts(self, now: float) -> None:
        """Give all machines their time again: the tracker has just started, and may miss some."""
        for machine in self._machines.values():
            machine.set_times(now)

    def _update_machine(
        self, machine: Machine, node: NodeReport, download: SwarmNode | None, now: float
    ) -> None:
        machine.listed_s, machine.release = now, self._activated(node)
        if node.fetching:
            machine.fetching_s = now
        if download is not None and download.have_chunks != machine.have_chunks:
            machine.have_chunks, machine.progress_s = download.have_chunks, now
        if machine.release is None:
            last = max(self._record.version, self._withdrawn)
            is_newer = any(release.version > last for release in releases_of(node, self._name))
            self.overtaken |= is_newer and keeps_versions(node)
            is_stalled = node.fetching and now - machine.progress_s > waiting.STALLED_S
            if is_stalled or now - machine.fetching_s > waiting.START_S:
                why = node.trouble or (download.why if download is not None else "")
                machine.problem = "it has not activated the version" + (f": {why}" if why else "")
        elif machine.release.state == "failed":
            machine.problem = machine.release.line or "its hook failed"

    def _activated(self, node: NodeReport) -> Release | None:
        """What a machine reports of this activation."""
        record = self._record
        for release in reversed(releases_of(node, self._name)):
            if release.artifact == record.artifact and release.version >= record.version:
                return release
        return None

    # --- results ---------------------------------------------------------------------------------

    @property
    def total(self) -> int:
        return len(self._machines)

    @property
    def done(self) -> int:
        return sum(machine.is_done for machine in self._machines.values())

    @property
    def pending(self) -> list[NodeReport]:
        """The machines that are not done, also those that have failed."""
        return [machine.node for machine in self._machines.values() if not machine.is_done]

    @property
    def failures(self) -> list[MachineFailure[NodeReport]]:
        return [
            MachineFailure(machine.node, machine.problem)
            for machine in self._machines.values()
            if machine.problem
        ]

    @property
    def awaited(self) -> list[NodeReport]:
        """The machines that are not done, and have not failed."""
        machines = self._machines.values()
        return [machine.node for machine in machines if not (machine.is_done or machine.problem)]

    @property
    def given_up(self) -> set[PeerId]:
        """The machines that count as failed, and have not reported a failure themselves."""
        return {
            peer
            for peer, machine in self._machines.items()
            if machine.problem and (machine.release is None or machine.release.state != "failed")
        }

    @property
    def has_failed(self) -> bool:
        """Whether the activation was overtaken, or more machines have failed than are tolerated."""
        allowed, spare, witnesses = self._tolerance
        failed = {peer: machine for peer, machine in self._machines.items() if machine.problem}
        if self.overtaken or (witnesses and all(peer in failed for peer in witnesses)):
            return True
        unreached = sum(machine.release is None for machine in failed.values())
        return len(failed) - min(unreached, spare) > allowed.among(self.total)

    @property
    def is_over(self) -> bool:
        return self.has_failed or not self.awaited

    def error(self, reference: str, hint: str = "") -> PartialError:
        """Why the activation of this version has failed. `hint` is for failed machines."""
        if self.overtaken:
            return overtaken_error(reference)
        return PartialError(
            f"{len(self.failures)} of {self.total} machines failed to activate {reference}",
            hint=hint,
        )

    def facts(self) -> dict[str, Any]:
        """The fields for --json."""
        return {
            "machines": self.total,
            "active": self.done,
            "failed": [
                {"node": node.id, "address": address_of(node), "why": why}
                for node, why, _ in self.failures
            ],
            "overtaken": self.overtaken,
        }


def overtaken_error(reference: str) -> PartialError:
    """The error of an activation that another one, or a rollback, has replaced."""
    hint = "'strew status' shows what is active"
    if not is_pointer(reference):
        hint += f"; 'strew activate {reference}' makes it this one"
    return PartialError(
        f"another version of {name_of(reference)} was activated meanwhile", hint=hint
    )


def releases_of(node: NodeReport, name: str) -> list[Release]:
    """The versions of a NAME that a machine reports as active."""
    releases = node.deployment.releases if node.deployment is not None else ()
    return [release for release in releases if release.name == name]


def command_results(nodes: Iterable[NodeReport], name: str, artifact: str) -> tuple[int, int]:
    """On how many machines the command of a version of NAME has failed, and on how many it has
    succeeded."""
    states = [
        release.state
        for node in nodes
        for release in releases_of(node, name)
        if release.artifact == artifact
    ]
    return states.count("failed"), states.count("done")
