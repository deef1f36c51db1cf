"""What the processes of all roles (strew.agent.roles) do: they listen, join their fleet, move
chunks, and stop."""

from __future__ import annotations

import random
import secrets
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from aiohttp import web

from strew.agent.artifacts.contents.feeding import Feeds
from strew.agent.artifacts.downloads.reports import Reports
from strew.agent.artifacts.downloads.steps import Steps
from strew.agent.artifacts.downloads.twins import Twins
from strew.agent.artifacts.running.transfer import Transfer
from strew.agent.observe.telemetry_reporter import TelemetryReporter
from strew.agent.observe.tracing import tracing_of
from strew.agent.packs.answers import PackedAnswers
from strew.agent.packs.predecessors import Predecessors
from strew.agent.parts import Core, Network, Storage
from strew.agent.requests.peers import OwnManifests, PeerRequests
from strew.api.formats.values import STARTING
from strew.api.handlers.files import FileHandlers
from strew.api.handlers.manifests import ManifestHandlers
from strew.api.handlers.peers import PeerHandlers
from strew.api.server.gate import Gate, Guard, Handler, NamesView
from strew.api.server.loop_turns import LoopTurns
from strew.api.server.server import HealthHandlers, application, serving
from strew.discovery.announce.announcer import SendAnnounce
from strew.errors import UnavailableError
from strew.net.ports.accepting import raise_descriptor_limit
from strew.net.ports.clients import CLIENTS_MAX, CLIENTS_PER_HOST_MAX, ClientConnections
from strew.net.ports.port import HttpFactory
from strew.net.sockets.hosts import ALL_INTERFACES, first_host
from strew.node import Obtain, Withdrawn
from strew.node.node import Node
from strew.protocol.messages import Dial, Invited, Leaving, Voided
from strew.protocol.publication import Admits
from strew.security.access.tokens import Tokens
from strew.tasks import in_thread, uninterrupted

if TYPE_CHECKING:
    from strew.api.server.request_metrics import RequestMetrics

PORT_TRIES = 16
"""Tries to find a port that is free for both TCP and UDP."""

OnTransfer = Callable[[Transfer], None]
ActionHandlers = Mapping[type, Callable[[Any], None]]


class Membership(NamedTuple):
    """How a process takes part in its fleet. The fields are arguments of strew.node.Node."""

    admits: Admits
    incarnation: int = 0
    is_member: bool = True
    """Whether it takes part in gossip. Otherwise it only asks the hash table."""
    has_dht: bool = True
    keeps_mesh: bool = True
    limited: bool = True
    """Whether its announces have a rate limit. Those to its own tracker have none."""


class Process:
    """A node that moves the chunks of artifacts, and acts on no name. `on_transfer` is called for
    each new transfer.

    Enter `listening`, which calls `_load` and opens the ports. Then call `join`, which ends with
    `_start_tasks`. The end of `listening` calls `stop`, and that calls `_save`."""

    def __init__(
        self, core: Core, storage: Storage, network: Network, on_transfer: OnTransfer | None = None
    ) -> None:
        self._storage, self._network = storage, network
        self.settings, self.store = core.settings, core.store
        self.trusting, self.protection = core.trusting, core.protection
        self.hand_made = core.protection.hand_made
        self.clients, self.counts, self.names = core.clients, core.counts, core.names
        self.driver, self.swarms, self.artifacts = core.driver, core.swarms, core.artifacts
        self.tell, self.now, self.spawn = core.driver.tell, core.driver.now, core.driver.spawn
        self.space, self.repairs, self.streams = storage.space, storage.repairs, storage.streams
        self.identity, self.port, self.buckets = network.identity, network.port, network.buckets
        self.packs, self.rates, self.fallbacks = network.packs, network.rates, network.fallbacks
        self.trackers, self.gossiping = network.trackers, network.gossiping
        self.sampler, self.link_manifests = network.links.sampler, network.links.link_manifests
        self.keeper, self.priorities = network.keeper, network.links.priorities
        self.feeds = Feeds(self.driver, self.store, self.swarms, self.artifacts)
        self.tracing = tracing_of(self.settings, core.peer)
        self._reporter = TelemetryReporter(self.sampler, self.trackers)
        self._peer_requests = PeerRequests(
            self.settings,
            self.driver,
            self.gossiping,
            network.site,
            network.machine,
            self.fallbacks,
            self.trackers,
        )
        self._connect_transfers(on_transfer)
        self.seeds: tuple[tuple[str, int], ...] | None = None
        """The resolved addresses at which gossip begins, once the process listens."""
        self._stopping = False

    def _connect_transfers(self, on_transfer: OnTransfer | None) -> None:
        """Give the artifacts' state machines their worker and their reporter, which in turn need
        the artifacts and the network."""
        storage, network = self._storage, self._network
        reports = Reports(
            self.driver,
            self.store,
            self.swarms,
            folder=storage.installer,
            deleter=storage.deleter,
            trackers=self.trackers,
            trusting=self.trusting,
            sampler=self.sampler,
            metrics=self.counts,
            tracing=self.tracing,
            on_transfer=on_transfer,
            internal=storage.internal,
        )
        steps = Steps(
            self.driver,
            self.store,
            self.swarms,
            self.artifacts,
            names=self.names,
            trackers=self.trackers,
            retention=storage.retention,
            space=self.space,
            deleter=storage.deleter,
            reports=reports,
            predecessors=Predecessors(self.packs, self.store, self.names),
            twins=Twins(self.driver, self.store, self.artifacts, network.pacer.background),
        )
        self.artifacts.connect(steps, reports, network.links.addresses_in)

    @property
    def node(self) -> Node | None:
        """The state machine of the process; None before `join`."""
        return self.driver.node

    @property
    def address(self) -> tuple[str, int]:
        return self.settings.listen[0], self.port.port

    # --- HTTP ------------------------------------------------------------------------------------

    def peer_application(self, guard: Guard) -> web.Application:
        """Build an HTTP API with only what peers need in order to download from this process."""
        gate = self._new_gate(guard)
        manifests = ManifestHandlers(OwnManifests(self.store, self.swarms, self.artifacts))
        return application(gate, {**self._peer_handlers(gate), **manifests.handlers()})

    def _new_gate(
        self,
        guard: Guard,
        fleet: NamesView | None = None,
        readers: Callable[[], Tokens] | None = None,
    ) -> Gate:
        """Build the gate of the HTTP API. It also accepts the read tokens of `readers`."""
        gate = Gate(self.protection.keyring, self._request_metrics(), guard, readers, fleet)
        self._attach_gate(gate)
        return gate

    def _request_metrics(self) -> RequestMetrics | None:
        return None

    def _health_handlers(self) -> HealthHandlers:
        return HealthHandlers(None, self._why_not_ready)

    def _attach_gate(self, gate: Gate) -> None:
        """Tell a gate of notices and ended credentials, and have links keep to its scopes."""
        gate.upcoming = self.swarms.upcoming
        if self.protection.folder or self.hand_made:
            gate.ended_s = self.protection.evictions.ended_s
        self._network.links.limit_of = gate.limit_of

    def _peer_handlers(self, gate: Gate) -> dict[str, Handler]:
        """Build the handlers that every process has."""
        reading, uplink = self.artifacts.readers.reading, self.buckets.up
        records = PackedAnswers(self._network.links.record_maker, uplink).records
        files = FileHandlers(self.store, uplink, self.streams.arrival, reading, records)
        return {
            **self._health_handlers().handlers(),
            **PeerHandlers(self._peer_requests, gate).handlers(),
            **files.handlers(),
        }

    def _why_not_ready(self) -> str:
        """Say why this process cannot take part in its fleet. Further lines may have the details
        and the remedy."""
        if self.node is None:
            return STARTING
        if (mismatch := self.trackers.mismatch) is not None:
            return f"refused by the fleet\n{mismatch.message}\n{mismatch.hint}"
        if not (standing := self.keeper.standing()).is_usable:
            return f"no usable certificate\n{standing.problem}\n{standing.hint}"
        return "refused by the fleet" if self.trackers.is_denied else ""

    # --- start and stop --------------------------------------------------------------------------

    @asynccontextmanager
    async def listening(
        self, api: web.Application, connections: ClientConnections | None = None
    ) -> AsyncIterator[None]:
        """Open the ports, and stop the process when the context ends. Raises UnavailableError if
        the address cannot be used now."""
        raise_descriptor_limit()
        if connections is None:
            connections = ClientConnections(CLIENTS_MAX, CLIENTS_PER_HOST_MAX)
        try:
            async with serving(api) as http:
                try:
                    self.clients.open()
                    await self._load()
                    await self._listen(http, connections)
                    if self.gossiping is not None:
                        self.seeds = await self.gossiping.addresses()
                    yield
                finally:
                    await uninterrupted(self.stop())
        finally:  # last, because the tasks of the API and its handlers use them
            await uninterrupted(self.clients.close())

    async def _load(self) -> None:
        """Load what an earlier run has saved, as far as the first request may need it."""

    async def _save(self) -> None:
        """Save what the next run needs, after the node has left its fleet."""

    async def _listen(self, http: HttpFactory, connections: ClientConnections) -> None:
        """Open the TCP port and the UDP port of the same number."""
        host, port = self.settings.listen
        for attempt in range(PORT_TRIES):
            try:
                await self.port.listen(host, port, http, clients=connections)
                if self.gossiping is not None:
                    await self.gossiping.port.listen(host, self.port.port)
                return
            except UnavailableError:
                await self.port.close()
                if port or attempt == PORT_TRIES - 1:
                    raise

    async def join(self, membership: Membership) -> None:
        """Serve what the store has, join the fleet, and start the tasks of the process."""
        node, network = self._new_node(membership), self._network
        handlers: ActionHandlers = {
            **network.links.handlers(),
            **(self.gossiping.handlers() if self.gossiping is not None else {}),
            **self._name_handlers(),
            Dial: network.reach.dial,
            SendAnnounce: self.trackers.announce,
        }
        node.slots.background = self.priorities.background
        node.is_confined = network.links.are_confined
        self.driver.drive(node, handlers)
        pace = LoopTurns()
        for stored in await in_thread(self.store.artifacts):
            await pace.step()  # there may be thousands
            if stored.state == "complete":
                self.repairs.resume(stored)
            elif stored.pinned and stored.kind == "held":  # published, and lost since
                self.repairs.fetch_again(stored)
        self.driver.carry_out(node.join_fleet(self.now()))
        await self._start_tasks()

    def _name_handlers(self) -> ActionHandlers:
        """The functions that carry out the node's actions about names. These ignore names, and
        decline invitations to other swarms."""
        return {
            **dict.fromkeys((Obtain, Withdrawn, Voided), lambda action: None),
            Invited: self._storage.installer.on_invited,
        }

    def _new_node(self, membership: Membership) -> Node:
        """Build the state machine of this process, once its port is open."""
        settings, host = self.settings, self.settings.listen[0]
        prefers_ipv4 = self.gossiping is not None and self.gossiping.prefers_ipv4
        return Node(
            self.identity.node,
            random.Random(secrets.randbits(64)),
            self.now(),
            zone=settings.zone,
            port=self.port.port,
            host="" if host in ALL_INTERFACES else host,
            follows=self._storage.wanted_names(settings),
            trackers=self.trackers.names,
            slots=settings.upload_slots,
            credit=settings.download_credit,
            stall_s=settings.chunk_stall_s,
            neighbours=settings.neighbours,
            seeds=self.seeds,
            reached_at=first_host(settings.listen, self.seeds or (), prefers_ipv4=prefers_ipv4),
            **membership._asdict(),
        )

    async def _start_tasks(self) -> None:
        """Start what runs as long as the process does."""
        keep = self.driver.keep
        keep("rates", self.rates.run)
        self.trackers.start()
        if self.trackers.names:
            keep("telemetry", self._reporter.keep)
        if self.keeper.source is not None:
            keep("identity", self.keeper.run)

    def watch_addresses(self) -> None:
        """Follow the addresses of the seeds and of this machine, as a member of gossip must."""
        gossiping, keep = self.gossiping, self.driver.keep
        assert gossiping is not None
        self._network.reach.check_listen()
        keep("seeds", partial(gossiping.resolve_late, self.seeds or ()))
        keep("address", partial(gossiping.watch_address, self.settings.listen, self.port))

    async def stop(self) -> None:
        """Leave the fleet and close everything. Transfers can be resumed."""
        if self._stopping:
            return
        self._stopping = True
        await self._reporter.finish()
        self.sampler.stop()
        if self.node is not None:
            self.tell(Leaving())
        self.driver.stop()  # else it would announce itself again
        await self._save()
        await self.trackers.stop()
        await self.artifacts.aclose()  # first, so that no cancelled holder has its data deleted
        await self.driver.cancel_tasks()
        await self._network.links.close()
        if self.gossiping is not None:
            self.gossiping.port.close()
        await in_thread(self._network.storing.stop)
        if self.tracing is not None:
            await in_thread(self.tracing.close)
