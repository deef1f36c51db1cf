"""Keeps a copy of every named artifact at a tracker that has others beside it.

So what was pushed to one tracker is still there when it dies, even if no node follows the name.
"""

from __future__ import annotations

import asyncio
from typing import Final

from strew.agent.artifacts.retention.retention import Retention
from strew.agent.artifacts.running.holds import Wish
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.fleet.known_names import KnownNames, run_checks
from strew.content.digest import ArtifactId
from strew.lifecycle.holds import HoldKind
from strew.store.disk import DiskStore
from strew.tasks import in_thread

CHECK_EVERY_S: Final = 1.0
"""How often new names are looked for. Higher: what was just pushed is on one tracker for longer."""

RETRY_EVERY: Final = 30
"""Failed copies are tried again once in this many checks."""

AT_ONCE: Final = 4
"""Copies fetched at one time; more share the same links."""


class TrackerCopies:
    """Downloads every named artifact to a tracker. The tracker's process starts `run` as a task."""

    def __init__(
        self, names: KnownNames, store: DiskStore, artifacts: Artifacts, retention: Retention
    ) -> None:
        self._names = names
        self._store = store
        self._artifacts = artifacts
        self._retention = retention
        self._wishes: list[Wish] = []
        self._seen = -1
        self._checks = 0
        self._is_behind = False

    async def run(self) -> None:
        """Check for missing artifacts until cancelled."""
        await run_checks(self.check, asyncio.Event(), CHECK_EVERY_S)

    async def check(self) -> None:
        """Fetch the artifacts that have a name and are not stored here."""
        self._checks += 1
        version = self._names.last_version()
        if version == self._seen and not self._is_behind and self._checks % RETRY_EVERY:
            return
        self._seen = version
        named = {record.artifact for record in self._names.present()}
        stored = await in_thread(self._store.artifacts)
        complete = {entry.artifact for entry in stored if entry.state == "complete"}
        wanted = named - complete - await self._retention.surplus()
        self._release_others(wanted | (named & complete))
        running = self._artifacts.running
        room = AT_ONCE - len(wanted & running.keys())
        waiting = sorted(wanted - running.keys())
        for artifact in waiting[: max(0, room)]:
            self._wishes.append(self._artifacts.want(artifact, HoldKind.REQUEST))
        self._is_behind = len(waiting) > room

    def _release_others(self, wanted: set[ArtifactId]) -> None:
        """Stop holding the downloads that have lost their names. They go on until they are deleted,
        because a rollback may need a version whose tag has moved."""
        for wish in self._wishes:
            if wish.artifact not in wanted and not wish.finished.done():
                self._artifacts.want(wish.artifact, HoldKind.SPARE)
                wish.release()
        self._wishes = [wish for wish in self._wishes if not wish.finished.done()]
