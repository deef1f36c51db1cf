"""The handles with which a holder releases its hold, and waits for its download."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Self

from strew.agent.artifacts.running.targets import Followed, GivenPath
from strew.agent.artifacts.running.transfer import Transfer, new_result
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.errors import NotFoundError
from strew.lifecycle.holds import Hold, HostPort, Inside
from strew.lifecycle.messages import HoldReleased, LifeEvent

Place = Inside | GivenPath | Followed
"""Where a download puts an artifact."""


@dataclass(slots=True, eq=False)
class HoldHandle:
    """Keeps an artifact on this machine until `release`, or until the end of `with`."""

    artifact: ArtifactId
    hold: Hold
    _tell: Callable[[ArtifactId, LifeEvent], None]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.release()

    def release(self, *, is_void: bool = False) -> None:
        """End the hold; later calls do nothing. If it was the last wish, the download is cancelled,
        and its chunks stay. With `is_void`, peers that download by its notice end too."""
        self._tell(self.artifact, HoldReleased(self.hold, is_void))


@dataclass(slots=True, eq=False)
class Wish(HoldHandle):
    """A hold that waits for the artifact to be complete at a place."""

    place: Place
    manifest: Manifest | bytes
    """The manifest or its bytes, if the holder has them. They are dropped when the wish ends."""
    holder: HostPort | None
    provisional: Transfer | None = None
    """The transfer whose files this wish brings, until they are taken over."""
    conversion: HoldHandle | None = None
    """The hold that keeps the provisional files until they are taken over."""
    transfer: Transfer = field(init=False)
    """The transfer that works for this wish now, or the last one that did."""
    finished: asyncio.Future[Path | None] = field(default_factory=new_result)
    """Gives the path. Raises the error of the download, or NotFoundError if it was stopped."""

    def raise_if_failed(self) -> None:
        """Raise the error of the wish, if it has failed or was stopped."""
        if self.finished.done():
            self.finished.result()

    def require_running(self) -> None:
        """Like `raise_if_failed`, and raise NotFoundError if the wish is fulfilled."""
        self.raise_if_failed()
        if self.finished.done():
            raise NotFoundError(f"transfer of {self.artifact} has ended")

    async def joined(self) -> None:
        """Wait until the download has joined its swarm, or is done. Raises its error."""
        while True:
            self.raise_if_failed()
            if self.transfer.stage in ("fetching", "finishing", "done"):
                return
            await self.transfer.changed()

    def end_conversion(self) -> None:
        """Release the provisional files, which were taken over or are no longer of use."""
        conversion, self.conversion, self.provisional = self.conversion, None, None
        if conversion is not None:
            conversion.release()
