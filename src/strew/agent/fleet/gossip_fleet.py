"""What the node of this process knows of the fleet, by gossip and from its neighbours, and what it
can get from other members. strew.tracker.view.fleet makes the view of the fleet from it."""

from __future__ import annotations

import asyncio
import contextlib
import random
from collections.abc import Awaitable, Callable, Iterator, Mapping

from strew import clocks
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.links.manifests import LinkManifests
from strew.agent.observe.member_recordings import recording_of
from strew.agent.observe.sampling import Sampler
from strew.api.client.arriving import Arriving
from strew.api.client.client import Clients, NodeClient
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.content.reference import Address
from strew.discovery.announce.redirects import REFERRED_WITHIN_S
from strew.discovery.gossip.gossip import Gossip
from strew.discovery.gossip.protocol import Held, Member
from strew.errors import NotFoundError, StrewError
from strew.protocol.messages import PeerId, swarm_key_of
from strew.protocol.name_index import NameIndex
from strew.security.trust import dsse
from strew.store.disk import DiskStore
from strew.tasks import in_thread
from strew.telemetry.protocol import SwarmTelemetry, Telemetry
from strew.telemetry.recording import Recording
from strew.tracker.view.fleet import unknown_artifact

RECORDING_CACHED_S = 5.0

HOLDERS_TRIED_MAX = 3
"""Members asked for a manifest, one after another; some may have left."""


class NodeGossip:
    """The fleet as this node knows it by gossip (strew.tracker.view.fleet.GossipView). `manifests`
    is a live view of the manifests of open swarms. `find_manifest` waits for a manifest that is on
    its way to this node."""

    def __init__(
        self,
        driver: Driver,
        names: KnownNames,
        store: DiskStore,
        manifests: Mapping[int, Manifest],
        find_manifest: Callable[[ArtifactId, float], Awaitable[bytes]],
        clients: Clients,
        sampler: Sampler,
        link_manifests: LinkManifests,
        arriving: Callable[[ArtifactId], Arriving | None] = lambda _: None,
    ) -> None:
        self._driver = driver
        self._names = names
        self._store = store
        self._manifests = manifests
        self._find_manifest = find_manifest
        self._arriving = arriving
        self._clients = clients
        self._sampler = sampler
        self._link_manifests = link_manifests
        self._recordings: dict[ArtifactId, tuple[float, asyncio.Future[Recording]]] = {}
        """The cached recordings, each with the time of its request."""
        self._last_line = 0
        """The last line of the event log that `telemetry` gave."""

    @property
    def _gossip(self) -> Gossip | None:
        return self._driver.node.gossip if self._driver.node is not None else None

    # --- names and members -----------------------------------------------------------------------

    @property
    def index(self) -> NameIndex:
        return self._names.by_gossip()

    def joined_index(self) -> NameIndex:
        return self._names.index()

    def members(self) -> list[Member]:
        gossip = self._gossip
        return [gossip.me, *gossip.all_members()] if gossip is not None else []

    def member(self, peer: PeerId) -> Member | None:
        gossip = self._gossip
        if gossip is None:
            return None
        return gossip.me if peer == gossip.me.id else gossip.member(peer)

    def is_hidden(self, peer: PeerId) -> bool:
        gossip, member = self._gossip, self.member(peer)
        return gossip is not None and member is not None and not gossip.reaches(member)

    def holdings(self, artifact: ArtifactId) -> list[Held]:
        gossip = self._gossip
        return gossip.holdings(swarm_key_of(artifact)) if gossip is not None else []

    def holdings_of(self, peer: PeerId) -> list[Held]:
        gossip = self._gossip
        return gossip.holdings_of(peer) if gossip is not None else []

    def publisher(self, artifact: ArtifactId) -> PeerId | None:
        gossip = self._gossip
        for publication in self.index.of_artifact(artifact):
            named = gossip.named(publication.reference) if gossip is not None else None
            if named is not None and named.holders:
                return named.holders[0].id
        return None

    # --- artifacts -------------------------------------------------------------------------------

    def is_stored(self, artifact: ArtifactId) -> bool:
        part = self._driver.participation(swarm_key_of(artifact))
        if part is not None and part.swarm.have.complete:
            return True
        return any(held.whole for held in self.holdings(artifact))

    def open_artifacts(self) -> list[ArtifactId]:
        parts = self._driver.node.participations.values() if self._driver.node is not None else ()
        return [part.artifact for part in parts if part.listed]

    def open_manifest(self, artifact: ArtifactId) -> Manifest | None:
        return self._manifests.get(swarm_key_of(artifact))

    async def stored_times(self) -> dict[ArtifactId, float]:
        in_store = await in_thread(self._store.artifacts)
        return {stored.artifact: stored.added_unix_s for stored in in_store}

    def arriving(self, artifact: ArtifactId) -> Arriving | None:
        return self._arriving(artifact)

    async def manifest(self, artifact: ArtifactId, *, only_held: bool = False) -> bytes:
        with contextlib.suppress(NotFoundError):
            return self._store.manifest(artifact).raw
        if only_held:
            return await self._find_manifest(artifact, REFERRED_WITHIN_S)
        known = self.open_manifest(artifact)
        if known is not None:
            return known.raw
        holders = [member.id for member in self._holders(artifact)]
        errors: list[StrewError] = []
        for link in self._link_manifests.hidden(holders)[:1]:
            try:
                return await self._link_manifests.manifest(link, artifact)
            except StrewError as error:
                errors.append(error)
        for client in self._some_holders(artifact):
            try:
                return await client.held_manifest(artifact)
            except StrewError as error:
                errors.append(error)
        raise _not_sent(f"the manifest of {artifact}", errors)

    async def envelope(self, artifact: ArtifactId) -> dsse.ParsedEnvelope:
        """Get a manifest with its signatures from another member. Raises NotFoundError if no member
        sends it."""
        errors: list[StrewError] = []
        for client in self._some_holders(artifact):
            try:
                return await client.held_envelope(artifact)
            except StrewError as error:
                errors.append(error)
        raise _not_sent(f"signatures over {artifact}", errors)

    def _holders(self, artifact: ArtifactId) -> list[Member]:
        gossip = self._gossip
        holders = gossip.holders(swarm_key_of(artifact)) if gossip is not None else []
        return [member for member, _ in holders]

    def _some_holders(self, artifact: ArtifactId) -> list[NodeClient]:
        holders = [member for member in self._holders(artifact) if not self.is_hidden(member.id)]
        chosen = random.sample(holders, min(HOLDERS_TRIED_MAX, len(holders)))
        return [self._clients.at(Address(member.host, member.port)) for member in chosen]

    # --- transfers -------------------------------------------------------------------------------

    async def recording(self, artifact: ArtifactId) -> Recording:
        names, gossip = self.index.of_artifact(artifact), self._gossip
        if not names or gossip is None:
            raise unknown_artifact(artifact)
        now = self._driver.now()
        self._recordings = {
            known: (requested_s, recording)
            for known, (requested_s, recording) in self._recordings.items()
            if now - requested_s < RECORDING_CACHED_S
        }
        if artifact not in self._recordings:
            own = self._sampler.timeline(artifact)
            holders = list(filter(gossip.reaches, self._holders(artifact)))
            result: asyncio.Future[Recording] = asyncio.get_running_loop().create_future()

            async def collect() -> None:
                try:
                    result.set_result(
                        await recording_of(names, gossip.me, own, holders, self._clients)
                    )
                except StrewError as error:
                    result.set_exception(error)
                    result.exception()  # marks it as retrieved: the client may be gone

            self._driver.spawn(collect()).add_done_callback(lambda _: result.cancel())
            self._recordings[artifact] = (now, result)
        return await asyncio.shield(self._recordings[artifact][1])

    def telemetry(self, artifact: ArtifactId) -> Iterator[Telemetry]:
        """The telemetry of this node, then the chunks of each neighbour in an artifact's swarm."""
        if self._driver.node is None:
            return
        own = self._sampler.telemetry(self._last_line)
        self._last_line = own.last_line
        yield own.telemetry
        part = self._driver.participation(swarm_key_of(artifact))
        for neighbour in part.swarm.neighbours.values() if part is not None else ():
            swarm = SwarmTelemetry(
                artifact=artifact,
                have=neighbour.have.to_wire(),
                chunk_count=neighbour.have.size,
                origin=neighbour.publishes,
            )
            yield Telemetry(node=neighbour.id, at_s=clocks.unix_s(), swarms=(swarm,))


def _not_sent(what: str, errors: list[StrewError]) -> NotFoundError:
    """Why no member has sent something. One that has failed may have it all the same. The kind of
    error is the same then, because commands take any other for an outage of this process."""
    failure = next((error for error in errors if not isinstance(error, NotFoundError)), None)
    if failure is None:
        return NotFoundError(f"no known member has {what}")
    return NotFoundError(f"{failure.message}; no other known member has sent {what}")
