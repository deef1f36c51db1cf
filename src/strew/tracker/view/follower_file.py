"""The file in which a process remembers the followers across a restart."""

from collections.abc import Container, Mapping
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from strew.protocol.messages import PeerId
from strew.protocol.releases import Deployment
from strew.store.system.saved import NeededFile
from strew.tasks import in_thread
from strew.tracker.view.known_follower import KnownFollower

FILE: Final = "followers"

KEPT_EVERY_S: Final = 5.0
KEPT_S_PER_MACHINE: Final = 0.001
"""The file is written at most this often: 100,000 machines take 0.2 s."""

RELEASES_KEPT_MAX: Final = 50_000
"""Reported releases that are saved, over all machines: 7 MB. Beyond that, what is active is
forgotten first for machines that are here and will report it again, then for those that left
first."""

Saved = dict[PeerId, KnownFollower]


class FollowerFile:
    """Reads and writes that file in `folder`. Its times are those of a monotonic clock."""

    def __init__(self, folder: Path | None, now: float) -> None:
        self._file: NeededFile[Saved] = NeededFile(folder / FILE if folder else None, Saved)
        self._saved_s = now

    def load(self) -> Saved:
        """The saved machines."""
        return self._file.load() or {}

    def is_due(self, machines: int, now: float) -> bool:
        """Whether a file with this many machines may be written again."""
        return now - self._saved_s >= max(KEPT_EVERY_S, KEPT_S_PER_MACHINE * machines)

    async def save(
        self,
        away: dict[PeerId, KnownFollower],
        returning: Mapping[PeerId, KnownFollower],
        others: Mapping[PeerId, KnownFollower],
        *,
        without: Container[PeerId],
        now: float,
    ) -> None:
        """Write the file. The `returning` machines are saved as being here, so that the next
        process waits for them too. Releases beyond RELEASES_KEPT_MAX are also dropped from
        `away`."""
        self._saved_s = now
        waited = {peer: replace(known, heard_s=0.0) for peer, known in returning.items()}
        everybody = {**away, **waited, **others}
        saved = {peer: known for peer, known in everybody.items() if peer not in without}
        room = RELEASES_KEPT_MAX
        for peer in (*reversed(away), *waited, *others):
            known = saved.get(peer)
            if known is None or (deployment := known.deployment) is None:
                continue
            count = _release_count(deployment)
            room -= count
            if room < 0 and count:
                bare = Deployment(
                    layout=deployment.layout, labels=deployment.labels, volumes=known.volumes
                )
                saved[peer] = known.reporting(bare, 0.0)
                if peer in away:
                    away[peer] = saved[peer]
        await in_thread(self._file.save, saved)


def _release_count(deployment: Deployment) -> int:
    lists = deployment.releases, deployment.deleted, deployment.replaced, deployment.failures
    return sum(map(len, lists)) + len(deployment.staged)
