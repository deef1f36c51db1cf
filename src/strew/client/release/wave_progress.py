"""Decides from the reports of machines when an activation is over, and whether it has failed.

This module does no I/O. Times are arguments, in seconds of a monotonic clock.
"""

import math
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

from strew.api.formats.values import NodeReport, SwarmNode
from strew.client.fleet import waiting
from strew.client.fleet.addresses import address_of
from strew.client.fleet.waiting import Machine, Roster, StallTimer
from strew.client.release.waves import ALL, Share, is_in_wave, keeps_versions
from strew.discovery.announce.patterns import follows, name_of
from strew.errors import PartialError
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.releases import CURRENT, Release, is_pointer


class Tolerance(NamedTuple):
    """Says how many machines may fail. `spare` machines that never activate the version, such as
    dead ones, do not count as failed. Whatever is `allowed`, one of the `witnesses` must succeed,
    if there are any. A machine may be away for `away_s`."""

    allowed: Share
    spare: float = 0.0
    witnesses: Collection[PeerId] = ()
    away_s: float = waiting.RESTART_S


WAIT_FOR_ALL: Final = Tolerance(ALL)
"""No failure ends the wait early."""


@dataclass(slots=True, kw_only=True)
class WaveMachine(Machine[NodeReport]):
    """A machine that is to activate the version. `fetching_s` is when it was last seen downloading,
    and `release` what it reports of this activation."""

    fetching_s: float
    release: Release | None = None

    @property
    def hook_state(self) -> str:
        return self.release.state if self.release is not None else ""


def _awaited_since(node: NodeReport, time_s: float) -> WaveMachine:
    return WaveMachine(node, time_s, StallTimer(time_s), fetching_s=time_s)


class WaveProgress(Roster[WaveMachine]):
    """Follows the machines that are to activate a version by `record`, or by a later one.

    `nodes` are waited for. Other machines of the wave `tag`, which were slow or away, count from
    when their hook has ended. `withdrawn` is the highest version of the pointers that were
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
        super().__init__(
            _awaited_since(node, -math.inf if node.id in given_up else now) for node in nodes
        )
        self._record = record
        self._name = name_of(record.reference)
        self._tolerance = tolerance
        self._tag = tag
        self._withdrawn = withdrawn
        self.overtaken = False
        """Whether another version was activated meanwhile."""

    def update(self, reports: Iterable[NodeReport], swarm: Iterable[SwarmNode], now: float) -> None:
        """Apply the newest reports of all machines, and of their downloads of the version."""
        downloads = {node.id: node for node in swarm}
        listed = {node.id: node for node in reports if node.deployment is not None}
        for peer, node in listed.items():
            if peer not in self.machines and self._is_meant(node):
                release = self._activated(node)
                if release is not None and release.state != "running":
                    self.machines[peer] = _awaited_since(node, now)
        for machine in self.machines.values():
            peer, why = machine.node.id, ""
            if peer in listed:
                why = self._apply(machine, listed[peer], downloads.get(peer), now)
            elif now - machine.listed_s > self._tolerance.away_s:
                why = "it does not answer; it activates the version when it is back"
            machine.why, machine.has_failed = why, bool(why)
            machine.is_done = not why and machine.hook_state == "done"

    def _is_meant(self, node: NodeReport) -> bool:
        """Whether the activation is for a machine. Released nodes also report NAMEs that they do
        not follow, if they have the same files under another name."""
        is_follower = follows(node.follows, f"{self._name}:{CURRENT}")
        return is_follower and keeps_versions(node) and is_in_wave(node, self._tag)

    def restart_timeouts(self, now: float) -> None:
        """Give all machines their time again: the tracker has just started, and may miss some."""
        for machine in self.machines.values():
            machine.listed_s = machine.fetching_s = machine.download.moved_s = now

    def _apply(
        self, machine: WaveMachine, node: NodeReport, download: SwarmNode | None, now: float
    ) -> str:
        """Apply the reports of one machine. Returns why it has failed; empty if it has not."""
        machine.listed_s, machine.release = now, self._activated(node)
        if node.fetching:
            machine.fetching_s = now
        if download is not None:
            machine.on_download(download, now)
        if (release := machine.release) is not None:
            return (release.line or "its hook failed") if release.state == "failed" else ""
        last = max(self._record.version, self._withdrawn)
        is_newer = any(other.version > last for other in releases_of(node, self._name))
        self.overtaken |= is_newer and keeps_versions(node)
        is_stalled = node.fetching and machine.download.idle_s(now) > waiting.STALLED_S
        if not (is_stalled or now - machine.fetching_s > waiting.START_S):
            return ""
        why = node.trouble or (download.why if download is not None else "")
        return "it has not activated the version" + (f": {why}" if why else "")

    def _activated(self, node: NodeReport) -> Release | None:
        """What a machine reports of this activation."""
        record = self._record
        for release in reversed(releases_of(node, self._name)):
            if release.artifact == record.artifact and release.version >= record.version:
                return release
        return None

    # --- results ---------------------------------------------------------------------------------

    @property
    def given_up(self) -> set[PeerId]:
        """The machines that count as failed, and have not reported a failure themselves."""
        return {one.node.id for one in self.failed if one.hook_state != "failed"}

    @property
    def has_failed(self) -> bool:
        """Whether the activation was overtaken, or more machines have failed than are tolerated."""
        allowed, spare, witnesses, _ = self._tolerance
        failed = self.failed
        if self.overtaken or (witnesses and {one.node.id for one in failed}.issuperset(witnesses)):
            return True
        unreached = sum(machine.release is None for machine in failed)
        return len(failed) - min(unreached, spare) > allowed.among(self.total)

    @property
    def is_over(self) -> bool:
        return self.has_failed or not self.awaited

    def error(self, reference: str, hint: str = "") -> PartialError:
        """Why the activation of this version has failed. `hint` is for failed machines."""
        if self.overtaken:
            return overtaken_error(reference)
        return PartialError(
            f"{len(self.failed)} of {self.total} machines failed to activate {reference}",
            hint=hint,
        )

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
