"""Lets a machine whose link is slower than the pushes come still get versions.

A download is cancelled when a later version belongs in its place, and that version takes its
chunks. If each push changes more than the link carries until the next one, no download would ever
end. So a place that has fallen behind in this way finishes a replaced download first: it is *late*.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection

from msgspec import Struct, field

from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.install.followed_names import FollowedNames
from strew.lifecycle.life import IDLE_S
from strew.protocol.publication import Publication

CANCELLED_MIN = 2
"""How many downloads to a place are cancelled in a row before one may be late. Lower: a version is
installed although its fix is known; higher: a slow link gets versions less often."""

UNAVAILABLE_S = 30.0
"""A late download ends when no peer has had its missing chunks for this long. Lower: a short
outage ends it; higher: the machine waits longer for a version that its origin has deleted."""

REPLACED_MAX = 64
"""How many replaced artifacts are remembered for one place. A push of an older one counts as a new
version."""


class _Behind(Struct):
    """The cancelled downloads to one place since it last had its version."""

    count: int = 0
    received_bytes: int = 0
    replaced: deque[str] = field(default_factory=lambda: deque(maxlen=REPLACED_MAX))
    """The artifacts of these downloads and of the late ones. A push of one of them goes back."""


class LateDownloads:
    """Decides which replaced downloads go on. A download does if it lacks fewer bytes than its
    place has received since it last had its version."""

    def __init__(self, swarms: Swarms, artifacts: Artifacts) -> None:
        self._swarms = swarms
        self._artifacts = artifacts
        self._behind: dict[str, _Behind] = {}

    def goes_on(
        self, transfer: Transfer, place: str, wanted: Publication, names: FollowedNames, now: float
    ) -> bool:
        """Whether a download goes on, although the `wanted` version belongs in its place now. If it
        does not, it counts as cancelled. One that was removed or rolled back never goes on."""
        followed, manifest = transfer.followed, transfer.manifest
        if followed is None or manifest is None:
            return False
        own = followed.publication
        behind = self._behind.setdefault(place, _Behind())
        if own.artifact not in behind.replaced:
            behind.replaced.append(own.artifact)
        self._artifacts.count(transfer)
        idle_max_s = UNAVAILABLE_S if self._swarms.reason(own.artifact) else IDLE_S
        received_bytes = transfer.fetched_bytes + transfer.saved_bytes
        have_chunks = self._swarms.traffic(own.artifact).get("have_chunks", 0)
        rest_bytes = own.size_bytes - own.size_bytes * have_chunks // max(1, own.chunk_count)
        is_newer = all(
            record.version > own.version for record in names.of_artifact(wanted.artifact)
        )
        if (
            behind.count >= CANCELLED_MIN
            and behind.received_bytes + received_bytes >= rest_bytes
            and (now - transfer.progress_s < idle_max_s or transfer.stage == "finishing")
            and is_newer
            and wanted.artifact not in behind.replaced
            and wanted.artifact not in self._swarms
            and names.has(own.reference)
            and not names.was_removed(own.artifact)
        ):
            return True
        behind.count += received_bytes > 0
        behind.received_bytes += received_bytes
        return False

    def keep_only(self, places: Collection[str]) -> None:
        """Forget all but the places that still lack their version."""
        self._behind = {place: one for place, one in self._behind.items() if place in places}
