"""Which artifacts were pushed in the background, or with `--pack`.

The process that takes a push sets the artifact's `Priority`. A node passes a new one on over all
its links, and repeats it before each `Join`, so that it reaches machines that come later. It is not
part of the signed name, because it is needed during the upload. Members keep what they know in a
file.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from pathlib import Path

from strew import clocks
from strew.agent.driver import Driver
from strew.content.digest import ArtifactId
from strew.limits.bounded import BoundedMap
from strew.net.links.peer import PeerLink
from strew.protocol.messages import PeerId, swarm_key_of
from strew.protocol.pacing import Priority
from strew.protocol.packing import PackMode
from strew.store.system.saved import SavedFile
from strew.tasks import in_thread

PRIORITIES_FILE = "priorities.json"

PRIORITIES_MAX = 4096
"""How many artifacts with these flags are remembered. Older ones are sent as any other."""


class Priorities:
    """Keeps the priorities of artifacts, and passes them on to peers. `links` is a live view of the
    open links. `background` is kept filled with the keys of the background swarms. Without a
    `folder` nothing is saved."""

    def __init__(
        self,
        driver: Driver,
        links: Mapping[PeerId, PeerLink],
        background: set[int],
        folder: Path | None,
    ) -> None:
        self._driver = driver
        self._links = links
        self.background = background
        self._known: BoundedMap[int, Priority] = BoundedMap(PRIORITIES_MAX)
        self._file = SavedFile(folder and folder / PRIORITIES_FILE, list[Priority])
        self._saving = asyncio.Lock()
        self._is_saved = True

    async def load(self) -> None:
        """Read the file, before the node joins any swarm."""
        for priority in await in_thread(self._file.load) or ():
            self._keep(priority)

    async def set(self, artifact: ArtifactId, *, is_background: bool, pack: PackMode) -> None:
        """Set, spread and save the priority of a pushed artifact. A later push replaces it."""
        swarm = swarm_key_of(artifact)
        known = self._known.get(swarm, Priority(swarm, False))
        if (known.is_background, known.pack) != (is_background, pack):
            version = max(clocks.unix_ns() // 1_000_000, known.version + 1)
            self._spread(Priority(swarm, is_background, version, pack), None)
            await self._save()

    def pack_mode(self, swarm: int) -> PackMode:
        """The value of `--pack` with which the artifact of a swarm was pushed."""
        known = self._known.get(swarm)
        return known.pack if known is not None else "auto"

    def on_message(self, link: PeerLink, priority: Priority) -> None:
        """Handle a priority that a peer has passed on. One that is out of date is answered with the
        newer one."""
        known = self._known.get(priority.swarm)
        if known is not None and _rank(known) > _rank(priority):
            link.send(known)
        elif known != priority:
            was_saved = self._is_saved
            self._spread(priority, link)
            if was_saved:
                self._driver.spawn(self._save())

    def before_join(self, link: PeerLink, swarm: int) -> None:
        """Send a peer the priority of a swarm, before this node sends it the `Join`."""
        if swarm in self._known:
            link.send(self._known[swarm])

    def _spread(self, priority: Priority, source: PeerLink | None) -> None:
        self._keep(priority)
        self._is_saved = False
        for link in self._links.values():
            if link is not source:
                link.send(priority)

    def _keep(self, priority: Priority) -> None:
        known = self._known.get(priority.swarm)
        if known is not None and _rank(known) > _rank(priority):
            return
        oldest = next(iter(self._known), priority.swarm)
        self._known[priority.swarm] = priority
        if oldest not in self._known:
            self.background.discard(oldest)
        if priority.is_background:
            self.background.add(priority.swarm)
        else:
            self.background.discard(priority.swarm)

    async def _save(self) -> None:
        async with self._saving:
            if not self._is_saved:
                self._is_saved = True
                await in_thread(self._file.save, list(self._known.values()))


def _rank(priority: Priority) -> tuple[int, bool, str]:
    return priority.version, priority.is_background, priority.pack
