"""Decides whether enough machines have a version for its rollout to begin, and plans the waves.

This module does no I/O and reads no clock.
"""

from collections.abc import Collection, Sequence
from typing import NamedTuple

from strew.api.formats.values import NodeReport, SwarmNode, SwarmReport
from strew.client.fleet.roster import listed
from strew.client.output.text import counted
from strew.client.release.wave_progress import Tolerance
from strew.client.release.waves import Share, WaveRule, is_in_wave, keeps_versions, require_growth
from strew.errors import PartialError
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication


class Wave(NamedTuple):
    """A planned wave. The pointer `tag` activates the version on its `members`. One of the
    `witnesses` must succeed: they have the version, and no earlier wave reaches them."""

    rule: WaveRule
    tag: str
    members: list[NodeReport]
    witnesses: frozenset[PeerId]


class Readiness:
    """Says which of the machines `nodes` have a version on disk, by the `report` of its swarm."""

    def __init__(self, nodes: Sequence[NodeReport], report: SwarmReport) -> None:
        self.nodes = nodes
        self._in_swarm = {node.id: node for node in report.nodes}
        self.holders = {
            node.id
            for node in report.nodes
            if node.have_chunks == report.summary.chunk_count
            and node.state not in ("waiting", "paused")
        }
        staging = [node for node in nodes if keeps_versions(node)]
        self.total = len(staging)
        """The number of machines that keep versions side by side. Only these count for a quorum."""
        self.lacking = [node for node in staging if node.id not in self.holders]
        self._late = {node.id for node in self.lacking}

    @property
    def downloading(self) -> list[SwarmNode]:
        """The lacking machines that are downloading the version."""
        found = (self._in_swarm.get(node.id) for node in self.lacking)
        return [node for node in found if node is not None and node.state == "fetching"]

    def has_deleted(self, version: Publication) -> bool:
        """Whether a lacking machine has had the version, or does not want it by its settings."""
        deployments = filter(None, (node.deployment for node in self.lacking))
        if any(own.has_deleted(version.reference, version.version) for own in deployments):
            return True
        found = (self._in_swarm.get(node.id) for node in self.lacking)
        return any(
            node is None or (node.state == "waiting" and node.done_s is not None) for node in found
        )

    def refusal(
        self, version: str, quorum: Share, rules: Sequence[WaveRule]
    ) -> PartialError | None:
        """Why the rollout cannot begin: the quorum is not met, or no machine of a wave has the
        version. Raises UsageError if a wave has no machines at all, or an earlier one covers it.
        The caller may wait for a returned refusal to end, so raise what waiting cannot cure."""
        selected = [(rule, rule.select(self.nodes)[1]) for rule in rules]
        require_growth(rules, len(self.nodes))
        needed = quorum.least(self.total)
        if needed > self.total:
            return PartialError(
                f"--quorum needs {counted(needed, 'machine')}, but only {self.total} that keep "
                "versions side by side are running",
                hint="'strew status' shows which are away",
            )
        if self.total - len(self.lacking) < needed:
            return PartialError(
                f"{len(self.lacking)} of {self.total} machines do not have {version} yet: "
                f"{listed(self.lacking)}",
                hint="wait until they have it, or accept fewer with --quorum: the others activate "
                "it once they have it",
            )
        for rule, members in selected:
            candidates = members if rule.label else self.nodes
            if not rule.is_all and all(node.id in self._late for node in candidates):
                return PartialError(
                    f"no machine of wave {rule.text} has {version} yet: {listed(members)}",
                    hint="wait until one has it: --quorum does not skip a wave",
                )
        return None

    def waves(self, rules: Sequence[WaveRule]) -> list[Wave]:
        """Plan the waves of a rollout that has no `refusal`. A share is taken of the machines that
        have the version, so that slow ones cannot fill a wave."""
        ready = [node for node in self.nodes if node.id not in self._late]
        waves, reached = [], set[PeerId]()
        for rule in rules:
            tag, chosen = rule.select(ready)
            members = [node for node in self.nodes if is_in_wave(node, tag)]
            ids = {node.id for node in chosen}
            witnesses = frozenset(() if rule.is_all else (ids - reached or ids))
            waves.append(Wave(rule, tag, members, witnesses))
            reached |= ids
        return waves

    def demands(
        self, wave: Wave, holders: Collection[PeerId], quorum: Share, max_failed: Share
    ) -> tuple[list[NodeReport], Tolerance]:
        """The machines that a wave waits for, and how many of them may fail. `holders` have the
        version when the wave begins, which may be long after it was planned."""
        late = self._late.difference(holders)
        staging = {node.id for node in self.nodes if keeps_versions(node)}

        def spare(forgotten: Collection[PeerId]) -> int:
            left = staging.difference(forgotten)
            return max(0, len(left - late) - quorum.least(len(left)))

        awaited = [node for node in wave.members if node.id not in late]
        return awaited, Tolerance(max_failed, spare, wave.witnesses)
