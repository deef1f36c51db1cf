"""The process of `strew serve`: a member with a tracker on the same port, to which its own node
announces like any other."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from functools import partial
from types import MappingProxyType

from strew.agent.artifacts.retention.pod_use import PodsOfFleet
from strew.agent.artifacts.retention.tracker_retention import TrackerRetention
from strew.agent.artifacts.retention.versions import Versions
from strew.agent.fleet.known_names import TrackerNames
from strew.agent.fleet.known_tokens import KnownTokens
from strew.agent.fleet.trackers import Trackers
from strew.agent.install.installer import NoInstaller
from strew.agent.member import MemberProcess, member_certificate, member_core
from strew.agent.observe.lifetimes import TrackerLifetimes
from strew.agent.observe.release_metrics import ActiveVersions, FleetReleases, MountedVersions
from strew.agent.origin import FleetService, OriginStorage
from strew.agent.parts import Core, Network
from strew.agent.process import OnTransfer
from strew.agent.trust.admitted import keep_ephemeral
from strew.agent.trust.custody import Custody
from strew.agent.trust.fellows import Fellows
from strew.agent.trust.issuers import issuers_in
from strew.agent.trust.keeper import CertificateSource
from strew.agent.trust.protection import Protection
from strew.agent.trust.revocations import Revocations
from strew.api.handlers.contents import ContentHandlers
from strew.api.handlers.fleet import FleetHandlers
from strew.api.server.events import EventFeed
from strew.api.server.gate import Guard, Handler
from strew.content.reference import Address
from strew.net.ports.clients import CLIENTS_TRACKER_MAX, ClientConnections
from strew.net.sockets.hosts import first_host
from strew.protocol.messages import PeerId
from strew.security.certificates.issuing import Issuer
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
    certificate = partial(_certificate, core, custody)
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


def _certificate(core: Core, custody: Custody, trackers: Trackers) -> CertificateSource:
    """Choose the source of a tracker's certificate. With the authority, it issues its own."""
    if custody.issuer is not None and core.protection.hand_made is None:
        return custody
    return member_certificate(core, trackers)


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
        tokens = None
        if custody.issuer is None:
            tokens = KnownTokens(core.driver, settings.data_folder)
        else:
            custody.issuer.evictions = core.protection.evictions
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
        self._revocations, self._fellows = self._new_revocations(), self._new_fellows()
        machines = partial(tracker.fleet.followers_of_names, self.clients)
        releases = FleetReleases(self.driver, lambda: tracker.fleet.index.records(), machines)
        self.metrics.watch(releases, releases.refresh)
        self.metrics.watch_tracker(tracker)
        for empty in ActiveVersions(tuple, lambda _: ()), MountedVersions(tuple):
            self.metrics.watch(empty)  # a tracker has every metric of a node
        self._key_rotation.on_key.append(tracker.share)
        custody.on_authority.append(self._on_authority)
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

    def _new_revocations(self) -> Revocations | None:
        """Build what compares revoked tokens with the fleet. That needs a key to sign with."""
        if not self.trusting.trust.own:
            return None
        return Revocations(
            self.tracker,
            self._vault,
            self.driver,
            self.names,
            self.clients,
            admits=self.admits,
            trust=self.trusting.trust,
            issuer=lambda: self.issuer,
            evict=self._evict_certificate,
            can_sign=lambda: self.trusting.problem() is None,
        )

    def _new_fellows(self) -> Fellows | None:
        """Build what shares the authority and the tokens with the other trackers, unless a database
        or a person does that."""
        custody = self.custody
        if not custody.is_shared:
            return None
        host = first_host(self.settings.listen, self.settings.join)
        fellows = Fellows(
            self.settings,
            self.identity.node,
            custody,
            self.tracker,
            self._vault,
            self.names,
            self.trusting,
            address=lambda: Address(host, self.port.port),
            publish=self.tell_of_issuer,
        )
        self.keeper.other_problem = lambda: (
            custody.problem() or fellows.problem() or self.trusting.problem()
        )
        return fellows

    def _handlers(self) -> dict[str, Handler]:
        handlers = super()._handlers()
        handlers |= self.tracker.deciding(handlers)
        return handlers | (self._fellows.handlers(handlers) if self._fellows is not None else {})

    # --- the authority ---------------------------------------------------------------------------

    def _on_authority(self, issuer: Issuer) -> None:
        """Begin to use the authority that this tracker has got, or a new one."""
        issuer.evictions, self.keeper.source = self.protection.evictions, self.custody
        self._vault.use_authority(issuer.pins)
        self._key_rotation.make_with(issuer)
        self.spawn(self._show_authority())

    async def _show_authority(self) -> None:
        """Present the new certificate, and end the nodes' event streams. Nodes show their
        certificates when they listen again, and so get new ones."""
        await self.keeper.look()
        self.tracker.feed.end_nodes()

    def _trackers_to_ask(self, recorded: list[Address]) -> Iterable[Address]:
        """Add the joined trackers, because a tracker listens to no event stream of theirs."""
        return *self.settings.join, *recorded

    def _drop(self, peer: PeerId) -> None:
        self.tracker.left_elsewhere(peer)
        super()._drop(peer)

    # --- start and stop --------------------------------------------------------------------------

    async def _start_tasks(self) -> None:
        await super()._start_tasks()
        self.spawn(self._mismatches.look())  # or commands wait for them to reconnect
        keep = self.driver.keep
        keep("ephemeral", partial(keep_ephemeral, lambda: self.issuer, self.tracker.followers))
        keep("rows", partial(self.tracker.exchange.run, self.clients, self.port.port))
        if self._revocations is not None:
            keep("revocations", partial(self._revocations.run, self.settings.join))
        if self._fellows is not None:
            keep("fellows", self._fellows.run)

    async def stop(self) -> None:
        if self._fellows is not None:
            self._fellows.stop()
        await super().stop()
