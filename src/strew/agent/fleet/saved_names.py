"""Saves the names that gossip knows to a file, and loads them when the process starts.

Without a tracker names exist in the members' memory only, and would be lost if all members
restarted at once. A name that is published here is saved before the publisher gets its answer. A
tracker saves it in its own state, so that state is loaded too.
"""

from __future__ import annotations

import threading
from pathlib import Path

from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.api.server.loop_turns import LoopTurns
from strew.discovery.gossip.names import NAMES_MAX
from strew.discovery.gossip.protocol import Named
from strew.node import Remembered
from strew.protocol.envelope import reference_for
from strew.protocol.name_index import rank
from strew.protocol.publication import Publication
from strew.protocol.records import Eviction
from strew.security.members.trusting import Trusting
from strew.store.system.saved import NeededFile
from strew.tasks import in_thread, next_beat

NAMES_FILE = "names.json"

SAVE_EVERY_S = 6.0
"""How often new names are saved. Lower: more writes while much is published; higher: more is lost
if all members are killed at once."""


class SavedNames:
    """Saves the names that gossip knows to a file in `folder`, for the next start. Nothing is
    saved before `load`."""

    def __init__(self, driver: Driver, trusting: Trusting, folder: Path | None) -> None:
        self._driver = driver
        self._trusting = trusting
        self._file = NeededFile(folder and folder / NAMES_FILE, list[Named])
        self._saved: list[Named] = []
        self._is_loaded = False
        """Whether the node knows all names of the file. Before that, it would lose some."""
        self._saving = threading.Lock()

    async def load(self, names: KnownNames) -> None:
        """Tell the node the saved names, and those of `names` that the file lacks. Other trackers
        learn of a name only by gossip."""
        self._saved = (await in_thread(self._file.load) or [])[:NAMES_MAX]
        pace = LoopTurns()
        for record in sorted(filter(self._trusting.admits, self._trusting.trust.kept), key=rank):
            names.add(record)
        for named in self._saved:
            publication = self._trusting.adopt(named.publication)
            self._driver.tell(Remembered(publication, named.holders))
            await pace.step()
        for record in names.index().records()[-NAMES_MAX:]:
            known = names.by_gossip().get(record.reference)
            if known is None or rank(known) < rank(record):
                self._driver.tell(Remembered(record, ()))
            await pace.step()
        self._is_loaded = True

    async def evictions_of(self, peer: str) -> list[Publication]:
        """The saved records that evict a peer, for a process that has not joined its fleet yet."""
        reference, saved = reference_for(Eviction, peer), await in_thread(self._file.load) or []
        records = (named.publication for named in saved if named.publication.reference == reference)
        return list(filter(self._trusting.admits, records))

    async def keep(self) -> None:
        """Save new names every SAVE_EVERY_S, until cancelled."""
        while True:
            await next_beat(SAVE_EVERY_S)
            if self._names() != self._saved:
                await in_thread(self.save)

    def save(self) -> None:
        """Replace the file, if there is anything new. A disk error is only logged."""
        with self._saving:
            if self._is_loaded:
                self._save()

    def _names(self) -> list[Named]:
        node = self._driver.node
        return node.gossip.names() if node is not None and node.gossip is not None else []

    def _save(self) -> None:
        names = self._names()
        if names != self._saved and self._file.save(names):
            self._saved = names
