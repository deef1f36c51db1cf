"""What a tracker adds to the rules of the module `retention`. It is the origin of all that
it has, and removes old versions for the whole fleet."""

from __future__ import annotations

import contextlib
from collections.abc import Collection
from functools import cache
from typing import Any

from strew.agent.artifacts.retention.retention import Retention
from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import name_of
from strew.errors import NotFoundError
from strew.lifecycle.holds import HoldKind
from strew.node.participation import Participation
from strew.protocol.name_index import NameIndex
from strew.protocol.successors import successors_of
from strew.store.values import StoredArtifact
from strew.tasks import in_thread
from strew.tracker.service import Tracker


class TrackerRetention(Retention):
    """The retention of the process that runs `tracker`. The other arguments are those of
    `Retention`."""

    def __init__(self, tracker: Tracker, *parts: Any, **named_parts: Any) -> None:
        super().__init__(*parts, **named_parts)
        self._tracker = tracker

    async def _keep_named(self, stored: StoredArtifact) -> None:
        """Pin an artifact that has a name, because all of them were pushed here. If the tracker
        was stopped between the name and the end of its flush, it completes its copy."""
        if stored.state == "partial" and stored.kind == "held":
            if stored.artifact not in self._artifacts.running:
                self._artifacts.want(stored.artifact, HoldKind.SPARE)
        elif stored.state == "complete" and not stored.pinned:
            with contextlib.suppress(NotFoundError):  # it was deleted for its space just now
                await in_thread(self._store.pin, stored.artifact)

    def _is_held_far_away(self, part: Participation) -> bool:
        node, artifact = self._driver.node, part.artifact
        assert node is not None
        near = {node.me, *node.sites.peers(far=False)}
        return bool(node.sites.peers(far=True)) and any(
            not record.holdings[artifact].holding.origin
            for record in self._tracker.state.nodes()
            if artifact in record.holdings and record.peer.id not in near
        )

    async def _count_versions(
        self, names: NameIndex, listed: Collection[StoredArtifact]
    ) -> list[StoredArtifact]:
        """Mark the versions that the settings keep, and withdraw the names of the others."""
        if self._versions.is_limited:
            for name, artifact in await in_thread(self._in_use):
                self._versions.succeeded(name, artifact)
        marked = await super()._count_versions(names, listed)
        successors = cache(lambda name: successors_of(names, name))
        for artifact in self._versions.old():
            for record in names.of_artifact(artifact):
                if not self._versions.is_old(record, self._names.index()):
                    continue
                successor = successors(name_of(record.reference)).get(record.reference)
                with contextlib.suppress(NotFoundError):  # it was withdrawn already
                    await self._tracker.withdraw_surplus(record, successor)
        return marked

    def _is_only_requested(self, stored: StoredArtifact) -> bool:
        """Return False, because a tracker keeps each version for its fleet."""
        return False

    def _in_use(self) -> set[tuple[str, ArtifactId]]:
        """NAME and version of what nodes of this tracker report to be in use, without a failure."""
        nodes = self._tracker.state.nodes()
        return {
            (release.name, ArtifactId(release.artifact))
            for node in nodes
            if node.deployment is not None
            for release in node.deployment.releases
            if release.state == "done"
        }
