"""The process of `strew serve`: a member with a tracker on the same port, to which its own node
announces like any other."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from types import MappingProxyType

from strew.agent.artifacts.retention.pod_use import PodsOfFleet
from strew.agent.artifacts.retention.tracker_retention import TrackerRetention
from strew.agent.artifacts.retention.versions import Versions
from strew.agent.fleet.known_names import TrackerNames
from strew.agent.fleet.known_tokens import KnownTokens
from strew.agent.install.installer import NoInstaller
from strew.agent.member import MemberProcess, member_certificate, member_core
from strew.agent.observe.lifetimes import TrackerLifetimes
from strew.agent.observe.release_metrics import ActiveVersions, FleetReleases, MountedVersions
from strew.agent.origin import FleetService, OriginStorage
from strew.agent.parts import Core, Network
from strew.agent.process import OnTransfer
from strew.api.handlers.contents import ContentHandlers
from strew.api.handlers.fleet import FleetHandlers
from strew.api.server.events import EventFeed
from strew.api.server.gate import Guard, Handler
from strew.content.reference import Address
from strew.net.ports.clients import CLIENTS_TRACKER_MAX, ClientConnections
from strew.protocol.messages import PeerId
from strew.security.access.node_tokens import ReadTokens
from strew.security.issuers.custody import Custody
from strew.security.members.issuers import issuers_in
from strew.security.members.protection import Protection
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tracker.boards.observer import Observer
from strew.tracker.service import Tracker


@asynccontextmanager
async def open_tracker_process(
    settings: Settings,
    store: DiskStore,
    protection: Protection,
    tracker: Tracker,
    custody: Custody,
    *,
    on_transfer: OnTransfer | None = None,
    pages: Mapping[str, Handler] = MappingProxyType({}),
) -> AsyncIterator[TrackerProcess]:
    """Run a tracker and the origin of what is pushed to it. `custody` has the authority of the
    fleet, or gets it later. `pages` are the handlers of the dashboard and the mirrors."""
    seeds = (*settings.join, *await tracker.others())
    names = partial(TrackerNames, tracker=tracker)
    core = member_core(settings, store, protection, names)
    storage = _storage(core, tracker)
    certificate = partial(member_certificate, core, custody)
    network = Network(core, storage, core.gossiping(seeds), certificate_source=certificate)
    process = TrackerProcess(core, storage, network, on_transfer, tracker, custody)
    connections = ClientConnections(CLIENTS_TRACKER_MAX)
    async with process.listening(process.application(pages), connections):
        process.trackers.add(process.address)
        tracker.own_holdings = lambda: process.trackers.own_holdings
        tracker.adopt(core.peer)
        tracker.followers.joins_others = bool(process.seeds)
        await process.join(process.membership(limited=False))
        yield process


def _storage(core: Core, tracker: Tracker) -> OriginStorage:
    """Build a storage that removes old versions for the whole fleet, unless pods use them."""
    settings = core.settings
    # the pods and the versions need each other
    pods = PodsOfFleet(
        lambda: versions.on_use_changed(),
        core.driver,
        tracker.fleet,
        tracker.clock,
        core.clients,
        lambda: [*settings.join, *issuers_in(core.names, core.peer)],
    )
    versions: Versions = Versions(
        settings.data, settings.keep, settings.keep_for_s, settings.follow, pods
    )
    retention = partial(TrackerRetention, tracker)
    return OriginStorage(core, versions, NoInstaller(core.driver), retention)


class TrackerProcess(MemberProcess):
    """A member whose tracker answers for the fleet, and which may have the fleet's authority."""

    custody: Custody

    def __init__(
        self,
        core: Core,
        storage: OriginStorage,
        network: Network,
        on_transfer: OnTransfer | None,
        tracker: Tracker,
        custody: Custody,
    ) -> None:
        self.tracker, settings, guard = tracker, core.settings, tracker.gate.guard
        tokens = KnownTokens(core.driver, core.protection, settings.data_folder)
        lifetimes = TrackerLifetimes(
            settings, network.certificate, core.names, core.trusting.signatory, tracker
        )
        super().__init__(
            core,
            storage,
            network,
            guard,
            on_transfer,
            lifetimes=lifetimes,
            tokens=tokens,
            custody=custody,
        )
        machines = partial(tracker.fleet.followers_of_names, self.clients)
        releases = FleetReleases(self.driver, lambda: tracker.fleet.index.records(), machines)
        self.metrics.watch(releases, releases.refresh)
        self.metrics.watch_tracker(tracker)
        for empty in ActiveVersions(tuple, lambda _: ()), MountedVersions(tuple):
            self.metrics.watch(empty)  # a tracker has every metric of a node
        tracker.exchange.addresses = self._other_trackers
        tracker.exchange.may_be_tracker = self._may_be_tracker

    def _other_trackers(self) -> list[Address]:
        issuers = issuers_in(self.names, self.identity.node)
        return [*self.settings.join, *issuers, *self.tracker.known_others]

    def _may_be_tracker(self, peer: PeerId) -> bool | None:
        """Whether a machine may speak for others; None if it is not known here."""
        holder = self.custody.holders.get_here(peer)
        return holder.is_tracker if holder else None

    def _fleet_service(self, guard: Guard) -> FleetService:
        """Have the tracker answer for the fleet, and let it see what its node knows by gossip."""
        tracker, gate, fleet = self.tracker, self.tracker.gate, self.tracker.fleet
        fleet.gossip = self._gossip
        self._attach_gate(gate)
        by_gossip = self._view_by_gossip(tracker.clock, None)  # the tracker saves the followers
        swarm_by_gossip = Observer(by_gossip, EventFeed(), tracker.clock, only_watched=True).swarm
        handlers = {
            **tracker.handlers(self.clients),
            **FleetHandlers(by_gossip, swarm_by_gossip).gossip_handlers(),
            **ContentHandlers(self.store, fleet, tracker.state.manifest).handlers(),
            **self._origin_handlers(gate, fleet, tracker.followers_of),
        }
        return FleetService(fleet, gate, handlers, tracker.observer, tracker.feed, tracker.running)

    def _record_keeper(self) -> Tracker:
        return self.tracker

    def _handlers(self) -> dict[str, Handler]:
        handlers = super()._handlers()
        return handlers | self.tracker.deciding(handlers)

    def _tell_of_tokens(self, version: str) -> None:
        self.tracker.tell_of_readers(version)

    def _name_of_tokens(self) -> str:
        return self.tracker.feed.group or self.identity.node

    def _newest_tokens(self) -> ReadTokens:
        self.tracker.require_tokens()
        return super()._newest_tokens()

    async def _show_authority(self) -> None:
        """Also end the nodes' event streams. Nodes show their certificates when they listen again,
        and so get new ones."""
        await super()._show_authority()
        self.tracker.feed.end_nodes()

    def _drop(self, peer: PeerId) -> None:
        self.tracker.left_elsewhere(peer)
        super()._drop(peer)

    # --- start and stop --------------------------------------------------------------------------

    async def _start_tasks(self) -> None:
        await super()._start_tasks()
        self.spawn(self._mismatches.look())  # or commands wait for them to reconnect
        self.driver.keep("rows", partial(self.tracker.exchange.run, self.clients, self.port.port))
