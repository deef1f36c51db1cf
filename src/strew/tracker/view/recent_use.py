"""The versions that count as used although no machine reports a pod with them any more."""

from collections.abc import Iterable
from typing import Final

from strew.content.digest import ArtifactId
from strew.limits.bounded import BoundedMap
from strew.protocol.releases import Pods, artifacts_of

REPLACED_S: Final = 15.0
"""How long a version counts as used after a machine's last pod with it: another pod may replace
that one. Higher: the version is removed later."""

ASKS_AGAIN_S: Final = 150.0
"""How long a version still counts as used if a pod has waited for it, or the node has just started.
A node forgets its waiting pods when it restarts, and the kubelet pauses for up to two minutes
between its calls."""

JUST_USED_MAX: Final = 10_000
"""Versions that count for REPLACED_S or ASKS_AGAIN_S: as many as a tracker has artifacts."""


class RecentUse:
    """Remembers until when each such version counts, on a monotonic clock."""

    def __init__(self) -> None:
        self._until_s: BoundedMap[ArtifactId, float] = BoundedMap(JUST_USED_MAX)

    def note_change(
        self, before: Iterable[Pods], after: Iterable[Pods], now: float, *, has_started: bool
    ) -> None:
        """Go on counting the versions that a machine no longer reports, for a while. A node that
        `has_started` announces before it has read its volumes."""
        reported = artifacts_of(after)
        for pods in before:
            if pods.artifact is not None and pods.artifact not in reported:
                until_s = now + (ASKS_AGAIN_S if has_started or pods.waiting else REPLACED_S)
                earlier_s = self._until_s.get(pods.artifact, until_s)
                self._until_s[pods.artifact] = max(earlier_s, until_s)

    def artifacts(self, now: float) -> set[ArtifactId]:
        """The versions that still count."""
        return {artifact for artifact, until_s in self._until_s.items() if now < until_s}
