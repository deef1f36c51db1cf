"""Puts a node together from its parts: what `serve`, `node`, `get` and `push` have in common.

This is the one place where parts are created and connected. Each gets what it uses, and none uses
Process.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import resource
import secrets
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from functools import cache, partial
from pathlib import Path
from types import MappingProxyType
from typing import TYPE_CHECKING, Any

from aiohttp import web
from msgspec import structs

from strew import clocks
from strew.agent.artifacts.cached import CachedSwarms
from strew.agent.artifacts.deleting import Deleter, NameHolds
from strew.agent.artifacts.feeding import Feeds
from strew.agent.artifacts.pod_use import OwnPods, PodsOfFleet
from strew.agent.artifacts.repairs import Repairs
from strew.agent.artifacts.reports import Reports
from strew.agent.artifacts.retention import Retention
from strew.agent.artifacts.runner import Artifacts
from strew.agent.artifacts.space import Space
from strew.agent.artifacts.steps import Steps
from strew.agent.artifacts.streaming import Streams
from strew.agent.artifacts.swarms import Swarms
from strew.agent.artifacts.targets import FollowedFolder, NoFolder
from strew.agent.artifacts.transfer import Transfer
from strew.agent.artifacts.twins import Twins
from strew.agent.artifacts.versions import Versions
from strew.agent.data_folder import asks_for_signatures, asks_for_token
from strew.agent.driver import Driver
from strew.agent.fallbacks import Fallbacks
from strew.agent.fleet.gossip_events import GossipEvents
from strew.agent.fleet.gossip_fleet import NodeGossip
from strew.agent.fleet.gossiping import Gossiping, next_incarnation
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.known_tokens import KnownTokens
from strew.agent.fleet.publishing import GossipPublisher
from strew.agent.fleet.reach import Reach
from strew.agent.fleet.saved_names import SavedNames
from strew.agent.fleet.site_reporter import SiteReporter
from strew.agent.fleet.trackers import Trackers
from strew.agent.install.activating import Activator
from strew.agent.install.following import Follower
from strew.agent.install.hooks import Hooks
from strew.agent.install.images import Prefetches, patterns_of
from strew.agent.install.name_events import NameEvents
from strew.agent.install.places import FlatPlaces, Places, VersionPlaces
from strew.agent.links.links import Links
from strew.agent.links.storing import StoreThread
from strew.agent.links.watch import LinkWatch
from strew.agent.observe.lifetimes import Lifetimes
from strew.agent.observe.metrics import AgentMetrics, Readings, watch_event_loop
from strew.agent.observe.release_metrics import FleetReleases
from strew.agent.observe.telemetry_reporter import TelemetryReporter
from strew.agent.observe.this_machine import ThisMachine
from strew.agent.observe.tracing import tracing_of
from strew.agent.packs.answers import PackedAnswers
from strew.agent.packs.packs import Packs
from strew.agent.packs.predecessors import Predecessors
from strew.agent.rates import RateKeeper, Rates, rates_now
from strew.agent.requests.node import NodeRequests
from strew.agent.requests.notices import Notices
from strew.agent.requests.transfers import TransferRequests
from strew.agent.trust.admitted import Admitted, keep_ephemeral
from strew.agent.trust.eviction import CertificateEviction, FleetKeyReplacement
from strew.agent.trust.issuers import issuers_in
from strew.agent.trust.keeper import SPREAD_PER_NODE_S, IdentityKeeper, Source
from strew.agent.trust.locking import Locking
from strew.agent.trust.profile import hand_made_for
from strew.agent.trust.protection import Protection
from strew.agent.trust.revocations import Revocations
from strew.agent.trust.token_keeping import TokenKeeper
from strew.agent.trust.trusting import Trusting, trusting_of
from strew.agent.trust.turning import Turning
from strew.agent.volumes.keeping import Volumes
from strew.agent.volumes.resolving import Resolver
from strew.api.client.client import Clients, NodeClient
from strew.api.formats.values import STARTING
from strew.api.handlers.contents import ContentHandlers
from strew.api.handlers.files import FileHandlers
from strew.api.handlers.fleet import FleetHandlers
from strew.api.handlers.history import HistoryHandlers
from strew.api.handlers.joining import JoinHandlers
from strew.api.handlers.names import NameHandlers
from strew.api.handlers.node import NodeHandlers
from strew.api.handlers.progress import ProgressHandlers, ProgressReader
from strew.api.handlers.state import StateHandlers
from strew.api.handlers.tokens import Evict, TokenHandlers
from strew.api.handlers.transfers import TransferHandlers
from strew.api.server.events import EventFeed
from strew.api.server.gate import Gate, Guard, Handler, RequestMetrics
from strew.api.server.server import HealthHandlers, application, serving
from strew.api.server.turns import LoopTurns
from strew.content.reference import Address
from strew.discovery.announce.address import address_of
from strew.discovery.announce.announcer import Nudge, SendAnnounce
from strew.discovery.announce.protocol import FOLLOWS_MAX
from strew.discovery.gossip.gossip import Evicted
from strew.discovery.gossip.protocol import FOLLOWS_ALL
from strew.errors import StrewError, UnavailableError
from strew.fleet_key import FleetKey
from strew.logs import Logger
from strew.net.clients import (
    CLIENTS_MAX,
    CLIENTS_PER_HOST_MAX,
    CLIENTS_TRACKER_MAX,
    ClientConnections,
)
from strew.net.hosts import first_host
from strew.net.limits import Buckets
from strew.net.pacing import Pacer
from strew.net.payload_loops import threads_for
from strew.net.port import HttpFactory, Identity
from strew.node import FollowsChanged
from strew.node.node import Node
from strew.protocol.messages import Dial, Leaving, PeerId, Retiring
from strew.protocol.publication import Publication
from strew.protocol.releases import DeploymentChanged
from strew.security.access.confinement import Confinement
from strew.security.audit import AuditLog
from strew.security.certificates.keyring import Keyring
from strew.security.trust.keys import member_key
from strew.security.vault import Vault
from strew.settings.changes import reloaded
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import in_thread, uninterrupted
from strew.tracker.boards.observer import Observer
from strew.tracker.state.clock import SteadyClock
from strew.tracker.view.fleet import FleetView
from strew.tracker.view.followers import Followers

if TYPE_CHECKING:
    from strew.agent.trust.custody import Custody
    from strew.agent.trust.fellows import Fellows
    from strew.agent.trust.hand_made import HandMade
    from strew.security.certificates.issuing import Issuer
    from strew.tracker.service import Tracker

HAND_OVER_MAX_S = 15.0
"""Timeout for passing on chunks that only this node has, when it is stopped. Lower: more of them
are missing until it is back; higher: the service manager waits longer (systemd kills after 90
s)."""

HAND_OVER_CHECK_S = 0.05

TELL_WITHIN_S = 2.0
"""After a change of its protection, a node announces within this time."""

PORT_TRIES = 16
"""Tries to find a port that is free for both TCP and UDP."""

_log = Logger(__name__)


class Process:
    """A node and its parts. Create it inside a running event loop, then `start`, later `stop`."""

    def __init__(
        self,
        settings: Settings,
        store: DiskStore,
        key: FleetKey,
        *,
        peer: PeerId | None,
        trackers: tuple[Address, ...],
        announces: bool,
        seeds: tuple[Address, ...] | None,
        is_member: bool,
        trusting: Trusting,
        tracker: Tracker | None,
        into: Path | None,
        on_transfer: Callable[[Transfer], None] | None,
        confinement: Confinement | None = None,
        prefers_ipv4: bool = False,
        hand_made: HandMade | None = None,
        custody: Custody | None = None,
        keyring: Keyring | None = None,
    ) -> None:
        self._confinement, self._prefers_ipv4 = confinement, prefers_ipv4
        loop = self._loop = asyncio.get_running_loop()
        self.settings, self.store, self.key = settings, store, key
        self.tracker, self.trusting, self.custody = tracker, trusting, custody
        self.hand_made = hand_made or hand_made_for(settings)
        if self.hand_made is not None:
            peer = self.hand_made.certified.peer_id()
        self._is_lasting = peer is not None and confinement is None
        self._protect(keyring)
        if keyring is not None and keyring.holder is not None:
            peer = peer or keyring.holder.command_id()
        peer = peer or PeerId(secrets.token_hex(16))
        self.identity = Identity(peer, settings.zone, takes_plain_payload=settings.plain_payload)
        self.clients = Clients(
            key, self.protection.for_clients, signed_only=settings.signed_requests
        )
        self.metrics = AgentMetrics()
        self.fallbacks = Fallbacks()
        trusting.on_refusal = self.metrics.name_refused
        self.tracing = tracing_of(settings, self.identity.node)
        self.driver = Driver(loop)
        self.tell, self.now, self.spawn = self.driver.tell, self.driver.now, self.driver.spawn
        self.swarms, self.storing = Swarms(self.driver), StoreThread(loop)
        rates = rates_now(settings)
        self.buckets = Buckets.limited(rates.up, rates.down, loop.time)
        self.gossiping: Gossiping | None = None
        if seeds is not None:
            self.gossiping = Gossiping(
                self.driver,
                key,
                self.clients,
                self.metrics,
                seeds,
                dht_open=settings.dht_open,
                prefers_ipv4=prefers_ipv4,
            )
        self._is_member = is_member
        self.names = KnownNames(self.driver, tracker)
        self.saved_names: SavedNames | None = None
        if seeds is not None and is_member:
            self.saved_names = SavedNames(self.driver, trusting, settings.data_folder)
        self._readers: KnownTokens | None = None
        if self.saved_names is not None and self.issuer is None and confinement is None:
            self._readers = KnownTokens(self.driver, key, settings.data_folder)
        self._connect_artifacts(into)
        self._connect_links(trackers, rates, announces=announces)
        self._connect_transfers(on_transfer)
        self._connect_fleet()
        self._connect_turning()
        self._connect_identity()
        self.progress: ProgressReader | None = None
        """Once it has its HTTP API."""
        self._connect_metrics()
        self._stopping = False

    def _protect(self, keyring: Keyring | None) -> None:
        """A ticket has a hand-made certificate, or else wants no TLS."""
        self.protection = Protection(
            self.key if self._confinement is None else None,
            self.trusting,
            self.hand_made,
            self.settings.data_folder if self._is_lasting else None,
            keyring,
            is_strict=self.settings.profile == "strict",
            holding=self.custody.holding if self.custody is not None else None,
        )
        self.protection.on_evicted = self._on_evicted
        if self.issuer is not None:
            self.issuer.evictions = self.protection.evictions
        self._locking: Locking | None = None
        self._fellows: Fellows | None = None

    def _connect_identity(self) -> None:
        """Give the keeper the source of this process's certificate."""
        holding, custody, trackers = self.protection.holding, self.custody, self.trackers
        source: Source | None = self.hand_made
        if self.hand_made is not None:
            self.hand_made.renewer = trackers.certificate
        elif self.issuer is not None:
            source = custody
        elif holding is not None:
            from strew.agent.trust.enrolment import Enrolled  # commands do without

            source = Enrolled(
                self.settings,
                self.key,
                self.identity.node,
                holding,
                trackers,
                self.clients,
                partial(issuers_in, self.names, self.identity.node),
                self._is_locked,
            )
        self.keeper = IdentityKeeper(
            self.protection,
            source,
            lambda: self.tell(Nudge(TELL_WITHIN_S)),
            lambda: trackers.hears_others and self.issuer is None,
            lambda: SPREAD_PER_NODE_S * trackers.fleet_size,
        )
        trackers.obstacle = self.keeper.obstacle
        if custody is not None:
            custody.on_authority.append(self._on_authority)

    def _on_authority(self, issuer: Issuer) -> None:
        """This tracker has got the authority, or a new one."""
        assert self.tracker is not None and self.tracker.gate.guard.vault is not None
        issuer.evictions, self.keeper.source = self.protection.evictions, self.custody
        self.tracker.gate.guard.vault.pin = issuer.pin
        if self._turning is not None:
            self._turning.make_with(issuer)
        self.spawn(self._show_authority(self.tracker))

    async def _show_authority(self, tracker: Tracker) -> None:
        """Nodes show their certificates when they listen again, and so get new ones."""
        await self.keeper.look()
        tracker.feed.end_nodes()

    async def _establish(self) -> None:
        """Have a tracker make an authority if its fleet has none. Raises StrewError."""
        if self._fellows is not None and self.issuer is None:
            await self._fellows.establish()
            await self.keeper.look()

    async def _prepare_token(self) -> None:
        """A token should pin the authority. It works without one too, until the fleet is locked."""
        try:
            await self._establish()
        except UnavailableError as error:
            _log.warning("a new token pins no authority", reason=error.message, hint=error.hint)

    def _connect_metrics(self) -> None:
        """What is read when somebody scrapes."""
        self.readings = Readings(
            self.settings,
            self.driver,
            self.store,
            self.artifacts.transfers,
            self.sampler,
            self.buckets,
            self.port,
            self.gossiping.port if self.gossiping is not None else None,
            self.follower.not_begun if self.follower is not None else tuple,
        )
        self.metrics.registry.register(self.readings)
        self.metrics.registry.register(self.lifetimes)
        self._refreshes = [self.readings.refresh, self.lifetimes.refresh]
        if self.tracker is not None:
            self.metrics.watch_tracker(self.tracker)
            fleet = self.tracker.fleet
            machines = partial(fleet.followers_of_names, self.clients)
            releases = FleetReleases(self.driver, fleet.names, machines)
            self.metrics.registry.register(releases)
            self._refreshes.append(releases.refresh)

    def _connect_artifacts(self, into: Path | None) -> None:
        """What holds, keeps and deletes artifacts."""
        settings, driver, store, swarms = self.settings, self.driver, self.store, self.swarms
        artifacts = self.artifacts = Artifacts(driver, store, swarms)
        is_command = self.saved_names is None and self.tracker is None and into is None
        folder = None if is_command else settings.data  # which a command may be unable to read
        versions = Versions(folder, settings.keep, settings.keep_for_s, settings.follow)
        self.follower: Follower | None = None
        if into is not None:
            self.follower = self._follower_into(into, versions)
        if (tracker := self.tracker) is not None:
            versions.pods = PodsOfFleet(
                versions, driver, tracker.fleet, tracker.clock, self.clients, self._other_trackers
            )
        self._folder: FollowedFolder = self.follower or NoFolder()
        named = NameHolds(self.names, versions, self._folder)
        has_releases = settings.layout == "releases"
        deleter = self._deleter = Deleter(
            store, swarms, artifacts, named, has_releases=has_releases
        )
        self.space = Space(settings, driver, store, swarms, artifacts, deleter, self._folder)
        self.repairs = Repairs(driver, store, artifacts, deleter, self._folder)
        self.retention = Retention(
            settings,
            driver,
            store,
            artifacts,
            names=self.names,
            named=named,
            tracker=self.tracker,
            versions=versions,
            folder=self._folder,
            deleter=deleter,
            repairs=self.repairs,
        )
        self.cached = CachedSwarms(driver, store, swarms, artifacts)
        self.feeds = Feeds(driver, store, swarms, artifacts)
        self.streams = Streams(driver, store, swarms, artifacts, deleter)
        self.prefetches = Prefetches(
            settings,
            self._as_mirror,
            driver,
            store,
            swarms,
            artifacts,
            deleter,
            self.names,
            self.trusting,
        )
        self._name_events = NameEvents(
            driver,
            self.names,
            self.trusting,
            self.retention,
            self.cached,
            self.follower,
            self.prefetches,
            self.protection,
        )

    def _other_trackers(self) -> list[Address]:
        """The trackers that this one has joined, and those that the fleet has recorded."""
        return [*self.settings.join, *issuers_in(self.names, self.identity.node)]

    def _connect_links(
        self, trackers: tuple[Address, ...], rates: Rates, *, announces: bool
    ) -> None:
        """What talks to peers and trackers."""
        settings, tracker = self.settings, self.tracker
        pacer = self._pacer = Pacer(self.identity.node, rates.site, settings.background)
        records, running = self.store.records, self.artifacts.running
        self.packs = Packs(
            settings.pack, self.driver, records, running, self.buckets.down, self.fallbacks
        )
        self._links = Links(
            self.identity,
            self.key,
            self.driver,
            self.store,
            self.storing,
            self.swarms,
            self.artifacts,
            self.repairs,
            self.metrics,
            self.buckets,
            self.protection.keyring,
            payload_threads=threads_for(settings.payload_threads),
            pacer=pacer,
            packs=self.packs,
            saves_in=settings.data_folder if self.saved_names is not None else None,
            confinement=self._confinement,
            listen=settings.listen,
            finds_peers=self.gossiping is not None,
            fallbacks=self.fallbacks,
        )
        self.port, self.sampler = self._links.port, self._links.sampler
        self.port.on_path_check = self._links.check_paths
        self.protection.on_change += (
            self.port.replace_links,
            lambda: self.tell(Nudge(TELL_WITHIN_S)),
        )
        self.link_manifests = self._links.link_manifests
        self._site = SiteReporter(self.driver, self.port.links, self.sampler, rates.site)
        self._reach = Reach(
            self.driver, self.port, self._links.shortcuts, settings.listen, trackers
        )
        watch = LinkWatch(
            self.identity.zone, self.port.links, pacer, self._reach.tracker, self.fallbacks
        )
        self.rates = RateKeeper(
            settings, rates, self.port, pacer, self._site, watch, self.fallbacks
        )
        self._connect_reports()
        self.trackers: Trackers = Trackers(
            structs.replace(settings, follow=self._follows),
            self.driver,
            self.clients,
            self.port,
            self.swarms,
            self._site,
            self._machine,
            self.link_manifests,
            trackers,
            announces=announces,
            keeps_state=self.saved_names is not None,
            is_tracker=tracker is not None,
            on_published=self.retention.named,
            on_handout=self._reach.on_handout,
            as_joined=self._reach.as_joined,
            on_date=self.trusting.set_tracker_date,
            readers=self._readers if tracker is None else None,
        )
        self._reporter = TelemetryReporter(self.sampler, self.trackers)

    def _connect_reports(self) -> None:
        """What describes this machine, and what ends on it."""
        self.lifetimes = Lifetimes(
            self.settings,
            lambda: self.keeper,
            self.names,
            self.trusting.signatory,
            self.tracker,
            is_locked=self._is_locked,
            has_tracker=lambda: self.trackers.answering is not None,
        )
        self._machine = ThisMachine(
            self.settings,
            self.metrics.image_pulls,
            self.trusting.trust,
            self.protection,
            self._reach,
            self.lifetimes,
        )

    def _connect_transfers(self, on_transfer: Callable[[Transfer], None] | None) -> None:
        """What works for the artifacts' state machines, and reports on them."""
        reports = Reports(
            self.driver,
            self.store,
            self.swarms,
            folder=self._folder,
            deleter=self._deleter,
            trackers=self.trackers,
            trusting=self.trusting,
            sampler=self.sampler,
            metrics=self.metrics,
            tracing=self.tracing,
            on_transfer=on_transfer,
            internal=self.prefetches,
        )
        steps = Steps(
            self.driver,
            self.store,
            self.swarms,
            self.artifacts,
            names=self.names,
            trackers=self.trackers,
            retention=self.retention,
            space=self.space,
            deleter=self._deleter,
            reports=reports,
            predecessors=Predecessors(self.packs, self.store, self.names),
            twins=Twins(self.driver, self.store, self.artifacts, self._pacer.background),
        )
        self.artifacts.connect(steps, reports, self._links.addresses_in)

    @property
    def _as_mirror(self) -> tuple[str, ...]:
        """The patterns by which a mirror of images gets their names."""
        return patterns_of(self.settings, self.identity.node) if self.saved_names else ()

    @property
    def _follows(self) -> tuple[str, ...]:
        """The patterns that this node announces."""
        own = self.settings.follow
        if not self._as_mirror:
            return own
        has_room = len(own) + len(self._as_mirror) <= FOLLOWS_MAX
        return (*(own if has_room else FOLLOWS_ALL), *self._as_mirror)

    def _follower_into(self, into: Path, versions: Versions) -> Follower:
        """What keeps the folder of followed names up to date."""
        settings, store, trusting = self.settings, self.store, self.trusting
        hooks = Hooks(settings, self.driver, self.metrics, store.notes)
        if settings.follow:
            self.tell(DeploymentChanged(hooks.deployment))
        versions.pods = self._pods = OwnPods(versions, hooks.report_volumes)
        self.metrics.pods = lambda: self._pods.counts
        self.metrics.names_of = lambda artifact: self.names.index().of_artifact(artifact)
        places: Places = FlatPlaces(into)
        activator = None
        if settings.layout == "releases":
            places = VersionPlaces(into, store)
            peer = self.identity.node
            activator = Activator(into, peer, self.driver, store, self.artifacts, trusting, hooks)
        return Follower(
            settings.follow,
            places,
            activator,
            hooks,
            self.driver,
            store,
            self.swarms,
            self.artifacts,
            self.names,
            trusting,
            versions,
        )

    def _connect_fleet(self) -> None:
        """This node's view of the fleet by gossip, and how it publishes names."""
        self._gossip = NodeGossip(
            self.driver,
            self.names,
            self.store,
            self.swarms.manifests,
            self.artifacts.manifest,
            self.clients,
            self.sampler,
            self.link_manifests,
            self.artifacts.arriving,
        )
        tracker, settings = self.tracker, self.settings
        self._clock = SteadyClock()
        self._revocations: Revocations | None = None
        self._token_keeper: TokenKeeper | None = None
        clock = tracker.clock if tracker is not None else self._clock
        # a tracker saves its own followers
        folder = settings.data_folder if tracker is None and self.saved_names else None
        followers = Followers(folder, clock, settings.away_for_s, comes_back_s=0.0)
        self.fleet = FleetView(clock, followers, gossip=self._gossip)
        self.fleet.own = self.identity.node
        if tracker is not None and self.gossiping is not None:
            tracker.fleet.gossip = self._gossip
        self.publisher = GossipPublisher(
            self.driver,
            self.fleet,
            self.trusting,
            self.swarms.manifests,
            self.artifacts.transfers,
            self.saved_names,
            self.retention,
        )

    def _connect_turning(self) -> None:
        """The shared key of a locked fleet, for a process that lasts."""
        self._turning: Turning | None = None
        gossiping, protection = self.gossiping, self.protection
        if gossiping is None or not self._is_lasting:
            return
        turning = self._turning = Turning(
            self.driver,
            protection,
            self.names,
            gossiping.port.seal,
            lambda: self.trackers.fleet_size,
        )
        protection.on_change.append(turning.review)
        if self.tracker is not None:
            turning.on_key.append(self.tracker.share)
        if self._readers is not None:
            self._readers.on_shared = turning.take

        def on_stream(tracker: Address) -> None:
            if turning.shared is not None:
                gossiping.seed_returned(tracker)

        self.trackers.on_stream = on_stream

    def _start_turning(self) -> None:
        """Hand-made certificates may be those of released nodes, which know only the fleet key."""
        turning = self._turning
        if turning is None or self.hand_made is not None:
            return
        client_at = cache(partial(self.clients.at, named=True))

        def unheard() -> list[NodeClient]:
            """A node gets the key from the tracker that it listens to, and else from any other."""
            joined = self.settings.join
            recorded = [] if self.trackers.hears_others else issuers_in(self.names, "")
            others = [address for address in recorded if address not in joined]
            return list(map(client_at, (*joined, *others) if self.tracker is not None else others))

        if self.issuer is not None:
            turning.make_with(self.issuer)
        elif self._readers is not None:
            self.driver.keep("shared key", partial(turning.ask, self._readers, unheard))

    def _handlers(self) -> dict[type, Callable[[Any], None]]:
        """What carries out the node's actions, by type."""
        handlers: dict[type, Callable[[Any], None]] = {
            **self._links.handlers(),
            **self._name_events.handlers(),
            Dial: self._reach.dial,
            SendAnnounce: self.trackers.announce,
        }
        if self.gossiping is not None:
            handlers |= self.gossiping.handlers()
        return handlers

    # --- HTTP ------------------------------------------------------------------------------------

    def application(self, guard: Guard, pages: Mapping[str, Handler]) -> web.Application:
        """The HTTP API."""
        tracker, vault, fleet = self.tracker, guard.vault, self.fleet
        registries = [self.metrics.registry]
        if tracker is not None:
            self.progress = tracker.observer
            gate, running, feed, fleet = tracker.gate, tracker.running, tracker.feed, tracker.fleet
            by_gossip = FleetHandlers(
                self.fleet, Observer(self.fleet, EventFeed(), tracker.clock).swarm
            )
            handlers = tracker.handlers(self.clients)
            registries.append(tracker.metrics)
            vault = gate.guard.vault
            if vault is not None and self.trusting.trust.own:
                self._revocations = self._revocations_of(tracker, vault)
        else:
            gate = self._gate_of_node(guard)
            events = GossipEvents(fleet, self._clock, self._gossip.telemetry)
            running = partial(events.running, is_member=self._is_member)
            feed, observer = events.feed, events.observer
            by_gossip = FleetHandlers(fleet, observer.swarm, store=self.store, clients=self.clients)
            history = HistoryHandlers(fleet, self.publisher, gate, self.clients)
            handlers = {
                **by_gossip.handlers(),
                **NameHandlers(self.publisher, gate, history).handlers(),
                **history.handlers(),
                **ProgressHandlers(observer, feed, has_publications=False).handlers(),
            }
            self.progress = observer
        gate.fleet, gate.upcoming, self.lifetimes.vault = fleet, self.swarms.upcoming, vault
        node = self._node_requests = NodeRequests(
            self.settings,
            self.driver,
            self.port,
            self.identity,
            self._gossip,
            self.trusting,
            self.space,
            self.store,
            self.gossiping,
            self.hand_made,
            fleet.nodes,
            self._site,
            self._machine,
            self.fallbacks,
        )
        notices = Notices(self.artifacts, self.names, self.trusting, tracker)
        transfers = TransferRequests(
            self.driver,
            self.swarms,
            self.artifacts,
            self.trackers,
            self.sampler,
            notices,
            self.follower,
            self._links.priorities,
            self.repairs,
            self.retention,
        )
        handlers |= {
            **by_gossip.gossip_handlers(),
            **HealthHandlers(registries, self._why_not_ready, self._refreshes).handlers(),
            **NodeHandlers(node, gate).handlers(),
            **TransferHandlers(transfers, gate).handlers(),
            **self._content_handlers(fleet),
            **self._state_handlers(gate, fleet),
            **pages,
        }
        if self.gossiping is not None and tracker is None:
            handlers |= self.gossiping.waking(handlers)
        if vault is not None:
            handlers |= self._access_handlers(gate, vault)
            handlers |= self._fellow_handlers(vault, handlers)
            self._token_keeper = TokenKeeper(self.settings, vault, gate, self.protection)
        return application(gate, handlers, running, feed)

    def _revocations_of(self, tracker: Tracker, vault: Vault) -> Revocations:
        return Revocations(
            tracker,
            vault,
            self.driver,
            self.names,
            self.clients,
            admits=self._admits,
            trust=self.trusting.trust,
            member=member_key(self.key).public.id,
            issuer=lambda: self.issuer,
            evict=self._by_certificate(vault),
            can_sign=lambda: self.trusting.problem() is None,
        )

    def _content_handlers(self, fleet: FleetView) -> Mapping[str, Handler]:
        reading, uplink = self.artifacts.readers.reading, self.buckets.up
        records = PackedAnswers(self._links.record_maker, uplink).records
        files = FileHandlers(self.store, uplink, self.key, self.streams.arrival, reading, records)
        catalogue = self.tracker.state.manifest if self.tracker is not None else None
        return {**files.handlers(), **ContentHandlers(self.store, fleet, catalogue).handlers()}

    def _gate_of_node(self, guard: Guard) -> Gate:
        """It also takes the read tokens of the trackers."""
        known = self._readers
        readers = (lambda: known.tokens) if known is not None else None
        gate = Gate(self.key, RequestMetrics(self.metrics.registry), guard, readers)
        if self._turning is not None:
            self._turning.on_key.append(lambda shared: gate.use_salt(shared.salt))
        return gate

    def _access_handlers(self, gate: Gate, vault: Vault) -> dict[str, Handler]:
        """Tokens, evictions, and machines that join. Without an authority, tokens pin the
        certificate that follows from the fleet key."""
        keyring = self.protection.keyring
        if not vault.pin and keyring is not None and keyring.takes_derived:
            vault.pin = keyring.derived_pin
        joining = JoinHandlers(
            gate,
            self.key,
            vault,
            self._anchors,
            lambda: self.issuer,
            is_locked=self._is_locked,
            is_elsewhere=self._is_elsewhere,
        )
        fleet = self.tracker.fleet if self.tracker is not None else self.fleet
        access = Admitted(lambda: self.issuer, vault, self.protection, self.trusting, fleet)
        tokens = TokenHandlers(gate, vault, self._eviction(vault), self._prepare_token, access)
        return {**tokens.handlers(), **joining.handlers()}

    def _fellow_handlers(self, vault: Vault, others: Mapping[str, Handler]) -> dict[str, Handler]:
        """Have a tracker share its authority and its tokens with the other trackers."""
        custody, tracker, signing = self.custody, self.tracker, self.trusting.publisher
        if not (custody and custody.is_shared and tracker and signing and self._locking):
            return {}
        from strew.agent.trust.fellows import Fellows

        host = first_host(self.settings.listen, self.settings.join)
        fellows = self._fellows = Fellows(
            self.settings,
            self.identity.node,
            custody,
            tracker,
            vault,
            self.names,
            signing,
            address=lambda: Address(host, self.port.port),
            is_locked=self._is_locked,
            publish=self._locking.tell_of_issuer,
        )
        self.keeper.also = lambda: custody.problem() or fellows.problem() or self.trusting.problem()
        return fellows.handlers(others)

    def _state_handlers(self, gate: Gate, fleet: FleetView) -> dict[str, Handler]:
        """Have the gate follow the state of the fleet; the handlers that change it."""
        protection = self.protection

        def follow() -> None:
            if protection.is_locked:
                is_operated = self.tracker is not None and protection.negotiates
                gate.lock(self.identity.node if is_operated else "")

        follow()
        protection.on_change += follow, self._name_events.trust_changed
        gate.takes_tls = protection.negotiates
        if not self._is_lasting:
            return {}
        self._locking = Locking(
            self.identity.node,
            protection,
            self.driver,
            self.names,
            self.trusting,
            self.saved_names,
            fleet,
            self.clients,
            gate.callers,
            gate.guard.vault,
            self.custody,
            self._establish,
        )
        return StateHandlers(self._locking, gate, self.lifetimes.fresh_report).handlers()

    def _why_not_ready(self) -> str:
        """Why this process cannot take part in its fleet; further lines may have the details and
        the remedy."""
        if self.node is None:
            return STARTING
        if not (standing := self.keeper.standing()).is_usable:
            return f"no usable certificate\n{standing.problem}\n{standing.hint}"
        return "refused by the fleet" if self.trackers.is_denied else ""

    def _anchors(self) -> tuple[str, ...]:
        return tuple(map(str, self.trusting.shared_anchors()))

    def _is_locked(self) -> bool:
        return self.protection.is_locked

    def _is_elsewhere(self, node: str, source: str, reached: str) -> bool:
        """Whether this tracker knows a node at another address."""
        known = self.tracker.state.node(PeerId(node)) if self.tracker is not None else None
        return known is not None and address_of(source, known.peer.host, reached) != known.peer.host

    def _eviction(self, vault: Vault) -> Evict:
        by_key = FleetKeyReplacement(
            self.identity.node,
            self.settings,
            self.key,
            vault,
            self._forget,
            self.custody.start_anew if self.custody is not None else lambda: None,
            is_tracker=self.tracker is not None,
        )
        by_certificate = self._by_certificate(vault)
        return lambda request: (by_certificate if self._is_locked() else by_key)(request)

    def _by_certificate(self, vault: Vault) -> CertificateEviction:
        return CertificateEviction(
            self.identity.node,
            lambda: self.issuer,
            vault,
            self.protection,
            self.driver,
            self.names,
            self.trusting,
            self.saved_names,
        )

    def _on_evicted(self, peer: PeerId, until_s: float) -> None:
        """Profile strict: the fleet has shut this machine out."""
        self.tell(Evicted(peer, int(until_s * 1000)))
        if self.tracker is not None:
            self.tracker.left_elsewhere(peer)
        self._forget(peer)
        if self._turning is not None:
            self._turning.review()

    def _forget(self, machine: str) -> None:
        """A machine is not expected back."""
        if machine:
            fleet = self.tracker.fleet if self.tracker is not None else self.fleet
            fleet.followers.forget(machine)

    # --- life ------------------------------------------------------------------------------------

    async def start(self, http: HttpFactory) -> None:
        """Open the port, serve what the store has, join the fleet. Raises UnavailableError if the
        address cannot be used now."""
        tracker = self.tracker
        self.clients.open()
        await self._links.priorities.load()
        await self._load_readers()
        host, port = self.settings.listen
        if tracker is None:
            clients = ClientConnections(CLIENTS_MAX, CLIENTS_PER_HOST_MAX)
        else:
            clients = ClientConnections(CLIENTS_TRACKER_MAX)
        await self._listen(host, port, http, clients)
        seeds = await self.gossiping.addresses() if self.gossiping is not None else None
        if tracker is not None:
            self.trackers.add((host, self.port.port))
            tracker.adopt(self.identity.node)
            tracker.followers.joins_others = bool(seeds)
        node = self._new_node(seeds)
        self.driver.drive(node, self._handlers())
        pace = LoopTurns()
        for stored in await in_thread(self.store.artifacts):
            await pace.step()  # there may be thousands
            if stored.state == "complete":
                self.repairs.resume(stored)
            elif stored.pinned and stored.kind == "held":  # published, and lost since
                self.repairs.fetch_again(stored)
        self.driver.carry_out(node.join_fleet(self._loop.time()))
        await self._start_tasks(seeds or ())

    def _new_node(self, seeds: tuple[tuple[str, int], ...] | None) -> Node:
        """The state machine of this process, once its port is open."""
        host = self.settings.listen[0]
        return Node(
            self.identity.node,
            random.Random(secrets.randbits(64)),
            self._loop.time(),
            zone=self.settings.zone,
            port=self.port.port,
            host="" if host in ("0.0.0.0", "::") else host,
            follows=self._follows,
            trackers=self.trackers.names,
            slots=self.settings.upload_slots,
            credit=self.settings.download_credit,
            stall_s=self.settings.chunk_stall_s,
            neighbours=self.settings.neighbours,
            limited=self.tracker is None,
            seeds=seeds,
            is_member=self._is_member,
            has_dht=self._confinement is None,  # it would keep entries for any artifact
            reached_at=first_host(
                self.settings.listen, seeds or (), prefers_ipv4=self._prefers_ipv4
            ),
            incarnation=(
                next_incarnation(self.settings.data_folder, clocks.unix_s())
                if self.saved_names
                else 0
            ),
            admits=self._admits,
        )

    async def _start_tasks(self, seeds: tuple[tuple[str, int], ...]) -> None:
        """Load the saved names, and start what runs as long as the process does."""
        keep = self.driver.keep
        if self.saved_names is not None:
            self._reach.check_listen()
            await self.saved_names.load(self.names)
            if self._locking is not None:
                await self._locking.tell_of_lock()
            self._start_turning()
            keep("names", self.saved_names.keep)
            await self._start_volumes()
            keep("retention", self.retention.run)
            keep("space", partial(self.space.run, self.retention.check))
            if self._token_keeper is not None:
                keep("tokens", self._token_keeper.run)
        if self.tracker is not None:
            keep("ephemeral", partial(keep_ephemeral, lambda: self.issuer, self.tracker.followers))
        if self._revocations is not None:
            keep("revocations", partial(self._revocations.run, self.settings.join))
        if self.follower is not None:
            keep("follower", self.follower.run, is_vital=True)
        keep("rates", self.rates.run)
        keep("cache", self.cached.run)
        keep("trust", partial(self.trusting.watch, self._name_events.trust_changed))
        keep("event loop", partial(watch_event_loop, self.metrics.lagged))
        self.trackers.start()
        if self.gossiping is not None and self._is_member:
            keep("seeds", partial(self.gossiping.resolve_late, seeds))
            keep("address", partial(self.gossiping.watch_address, self.settings.listen, self.port))
        if self.trackers.names:
            keep("telemetry", self._reporter.keep)
        if self.keeper.source is not None:
            keep("identity", self.keeper.run)
        if self._fellows is not None:
            keep("fellows", self._fellows.run)

    async def _start_volumes(self) -> None:
        """In a node, hold what pods have mounted, and answer their driver."""
        if self.follower is not None:
            volumes = Volumes(
                self.driver,
                self.store,
                self.swarms,
                self.artifacts,
                Resolver(self.names, self.trackers, self.trusting),
                self._gossip,
                self.follower,
            )
            await volumes.load()
            volumes.on_change = lambda: self._pods.update(volumes.use())
            volumes.on_change()
            self.driver.keep("volumes", volumes.run)

    async def _load_readers(self) -> None:
        """The read tokens and the shared key of the last run."""
        if self._readers is not None:
            await self._readers.load(self.trackers.names)
            if self._turning is not None and self._readers.shared is not None:
                self._turning.take(self._readers.shared, at_once=True)

    def _admits(self, publication: Publication) -> bool:
        if self.protection.is_false_lock(publication):
            return False
        is_allowed = self._confinement is None or self._confinement.admits_name(publication)
        is_trusted = is_allowed and (
            self.protection.needs_no_trust(publication) or self._name_events.admits(publication)
        )
        self.protection.on_record(publication, is_trusted=is_trusted)
        return is_trusted

    async def _listen(
        self, host: str, port: int, http: HttpFactory, clients: ClientConnections
    ) -> None:
        """Open the TCP port and the UDP port of the same number."""
        for attempt in range(PORT_TRIES):
            try:
                await self.port.listen(host, port, http, clients=clients)
                if self.gossiping is not None:
                    await self.gossiping.port.listen(host, self.port.port)
                return
            except UnavailableError:
                await self.port.close()
                if port or attempt == PORT_TRIES - 1:
                    raise

    def apply(self, new: Settings) -> None:
        """Take over those of the `new` settings that can be reloaded, while transfers go on. Raises
        ConfigurationError, and changes nothing, if the process cannot work with them."""
        settings, follows = reloaded(self.settings, new), self._follows
        has_new_trust = self.trusting.apply(settings)  # first, because only this can refuse
        self.settings = settings
        for part in (
            self.rates,
            self.retention,
            self.space,
            self._machine,
            self.readings,
            self.lifetimes,
            self._node_requests,
        ):
            part.apply(settings)
        if self.follower is not None:
            self.follower.apply(settings)
        if has_new_trust:
            self._name_events.trust_changed()
        if self._follows != follows:
            self.prefetches.follow(self._as_mirror)
            self.trackers.apply(structs.replace(settings, follow=self._follows))
            self.tell(FollowsChanged(self._follows))

    async def hand_over(self) -> int:
        """Before `stop`: pass on chunks that only this node has, for HAND_OVER_MAX_S at most.
        Returns how many are left."""
        assert self.node is not None
        self.tell(Retiring())
        end_s = self.now() + HAND_OVER_MAX_S
        while self.node.owed and self.now() < end_s:
            await asyncio.sleep(HAND_OVER_CHECK_S)
        return self.node.owed

    async def stop(self) -> None:
        """Leave the fleet and close everything; transfers can be resumed."""
        if self._stopping:
            return
        self._stopping = True
        if self._fellows is not None:
            self._fellows.stop()
        await self._reporter.finish()
        self.sampler.stop()
        if self.node is not None:
            self.tell(Leaving())
        self.driver.stop()  # else it would announce itself again
        if self.saved_names is not None:
            await in_thread(self.saved_names.save)
        await self.trackers.stop()
        await self.artifacts.aclose()  # first, so that no cancelled holder has its data deleted
        await self.driver.cancel_tasks()
        await self._links.close()
        if self.gossiping is not None:
            self.gossiping.port.close()
        await in_thread(self.storing.stop)
        if self.tracing is not None:
            await in_thread(self.tracing.close)

    @property
    def node(self) -> Node | None:
        """None before `start`."""
        return self.driver.node

    @property
    def issuer(self) -> Issuer | None:
        """The authority of a tracker, which it may get while it runs."""
        return self.custody.issuer if self.custody is not None else None

    @property
    def address(self) -> tuple[str, int]:
        return self.settings.listen[0], self.port.port


@asynccontextmanager
async def open_process(
    settings: Settings,
    store: DiskStore,
    key: FleetKey,
    *,
    peer: PeerId | None = None,
    trackers: tuple[Address, ...] = (),
    into: Path | None = None,
    announces: bool = True,
    seeds: tuple[Address, ...] | None = None,
    is_member: bool = True,
    tracker: Tracker | None = None,
    guard: Guard | None = None,
    trusting: Trusting | None = None,
    on_transfer: Callable[[Transfer], None] | None = None,
    pages: Mapping[str, Handler] = MappingProxyType({}),
    prefers_ipv4: bool = False,
    hand_made: HandMade | None = None,
    custody: Custody | None = None,
    keyring: Keyring | None = None,
) -> AsyncIterator[Process]:
    """A started process, stopped when the context ends.

    With `into` it follows `settings.follow` into that folder. With `tracker` the process is that
    tracker as well, on the same port, and its node announces to it like any other. With `seeds` it
    takes part in gossip and the hash table, or, being no `member`, asks the hash table alone.
    `guard` checks requests (`open_guard`); a tracker has its own. `trusting` has the trusted keys;
    by default those of the settings, without any record on disk. `on_transfer` is called for each
    new transfer. `pages` are handlers of the dashboard. For `prefers_ipv4` see `own_host`.
    `hand_made` is the certificate of the settings, if the caller has loaded it. `custody` has the
    authority of a tracker. A command brings its `keyring`.
    """
    raise_descriptor_limit()
    process = Process(
        settings,
        store,
        key,
        peer=peer,
        trackers=trackers,
        announces=announces,
        seeds=seeds,
        is_member=is_member,
        trusting=trusting or trusting_of(settings, key),
        tracker=tracker,
        into=into,
        on_transfer=on_transfer,
        confinement=guard.confinement if guard is not None else None,
        prefers_ipv4=prefers_ipv4,
        hand_made=hand_made,
        custody=custody,
        keyring=keyring,
    )
    guard = guard or Guard(
        strict=asks_for_token(settings), signed_only=asks_for_signatures(settings)
    )
    if guard.audit is not None:
        process.port.on_failed_handshake = partial(_note_failed_handshake, guard.audit)
    try:
        async with serving(process.application(guard, pages)) as http:
            try:
                await process.start(http)
                yield process
            finally:
                await uninterrupted(process.stop())
    finally:  # last: the tracker's tasks and the handlers of requests use them
        await uninterrupted(process.clients.close())


def _note_failed_handshake(audit: AuditLog, host: str, error: StrewError) -> None:
    audit.refused(host, op="peer-wire", reason=error.message, role="none")


def raise_descriptor_limit() -> None:
    """Take as many descriptors as the machine allows: each peer needs two, each node of a tracker
    one or two. Where that is refused the limits of connections hold instead."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft != hard:
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
