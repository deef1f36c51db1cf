"""Answers the requests that any process gets from its peers over HTTP."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.driver import Driver
from strew.agent.fallbacks import Fallbacks
from strew.agent.fleet.gossiping import Gossiping
from strew.agent.fleet.site_reporter import SiteReporter
from strew.agent.fleet.trackers import Trackers
from strew.agent.observe.this_machine import ThisMachine
from strew.api.client.arriving import Arriving
from strew.content.digest import ArtifactId
from strew.discovery.announce.redirects import REFERRED_WITHIN_S
from strew.errors import NotFoundError
from strew.protocol.messages import swarm_key_of
from strew.settings.settings import Settings
from strew.store.disk import DiskStore


class PeerRequests:
    """Implements strew.api.handlers.peers.LocalPeer. `gossiping` is None without a UDP port."""

    def __init__(
        self,
        settings: Settings,
        driver: Driver,
        gossiping: Gossiping | None,
        site: SiteReporter,
        machine: ThisMachine,
        fallbacks: Fallbacks,
        trackers: Trackers,
    ) -> None:
        self._settings = settings
        self._driver = driver
        self._gossiping = gossiping
        self._site = site
        self._machine = machine
        self._fallbacks = fallbacks
        self._trackers = trackers

    def apply(self, settings: Settings) -> None:
        """Take over new settings."""
        self._settings = settings

    def snapshot(self, only: ArtifactId | None = None) -> dict[str, Any]:
        node = self._driver.node
        assert node is not None
        facts = node.snapshot(self._driver.now(), only)
        for part in [node.participations[swarm_key_of(artifact)] for artifact in facts["swarms"]]:
            if not part.listed:  # else a push of these files would take the cache for its origin
                del facts["swarms"][part.artifact]
        facts["follows"] = self._settings.follow
        facts["has_tracker"] = not self._trackers.are_none
        facts["fallbacks"] = list(self._fallbacks)
        facts["site_links"] = self._site.site_links()
        return facts | {"dht_open": self._settings.dht_open, "machine": self._machine.facts()}

    async def gossip(self, body: bytes, transport: asyncio.BaseTransport | None) -> bytes:
        if self._gossiping is None:
            raise NotFoundError("this node takes no part in gossip")
        return await self._gossiping.respond(body, transport)


class OwnManifests:
    """Implements strew.api.handlers.manifests.ManifestSource for a process that asks no other one
    for a manifest on behalf of a caller."""

    def __init__(self, store: DiskStore, swarms: Swarms, artifacts: Artifacts) -> None:
        self._store = store
        self._swarms = swarms
        self._artifacts = artifacts

    def manifest_bytes(self, artifact: ArtifactId) -> int:
        manifest = self._swarms.manifests.get(swarm_key_of(artifact))
        return len(manifest.raw) if manifest is not None else 0

    def arriving(self, artifact: ArtifactId) -> Arriving | None:
        return self._artifacts.arriving(artifact)

    async def manifest(self, artifact: ArtifactId, *, only_held: bool = False) -> bytes:
        with contextlib.suppress(NotFoundError):
            return self._store.manifest(artifact).raw
        return await self._artifacts.manifest(artifact, REFERRED_WITHIN_S if only_held else 0.0)
