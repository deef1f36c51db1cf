"""What a process adds in order to be an origin: it takes pushes, gives names, keeps what has a
name, and answers questions about its fleet."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from aiohttp import web

from strew.agent.artifacts.contents.cached import CachedSwarms
from strew.agent.artifacts.retention.name_holds import NameHolds
from strew.agent.artifacts.retention.retention import Retention
from strew.agent.artifacts.retention.versions import Versions
from strew.agent.fleet.gossip_events import GossipEvents
from strew.agent.fleet.gossip_fleet import NodeGossip
from strew.agent.fleet.publishing import GossipPublisher
from strew.agent.fleet.saved_names import SavedNames
from strew.agent.install.images import Prefetches, patterns_of
from strew.agent.install.installer import Installer
from strew.agent.install.name_events import NameEvents
from strew.agent.metered import MeteredProcess
from strew.agent.parts import Core, Network, Storage
from strew.agent.process import ActionHandlers, OnTransfer
from strew.agent.requests.node import NodeRequests
from strew.agent.requests.notices import FollowersOf, Notices, no_followers
from strew.agent.requests.posted import PostedChunks
from strew.agent.requests.transfers import TransferRequests
from strew.api.handlers.contents import ContentHandlers
from strew.api.handlers.fleet import FleetHandlers
from strew.api.handlers.history import HistoryHandlers
from strew.api.handlers.names import NameHandlers
from strew.api.handlers.node import NodeHandlers
from strew.api.handlers.progress import ProgressHandlers, ProgressReader
from strew.api.handlers.transfers import TransferHandlers
from strew.api.server.events import EventFeed
from strew.api.server.gate import Gate, Guard, Handler
from strew.api.server.server import application
from strew.protocol.publication import Publication
from strew.security.access.tokens import Tokens
from strew.settings.settings import Settings
from strew.tracker.state.clock import SteadyClock
from strew.tracker.view.fleet import FleetByGossip, FleetView
from strew.tracker.view.followers import Followers


class OriginStorage(Storage):
    """A storage that keeps artifacts by their names, and has the cache of mirrors. `retention`
    makes the keeper of the named artifacts."""

    retention: Retention

    def __init__(
        self,
        core: Core,
        versions: Versions,
        installer: Installer,
        retention: Callable[..., Retention] = Retention,
    ) -> None:
        named = NameHolds(core.names, versions, installer)
        super().__init__(core, installer, named)
        settings, driver, store, artifacts = core.settings, core.driver, core.store, core.artifacts
        self._peer = core.peer
        self.retention = retention(
            settings,
            driver,
            store,
            artifacts,
            names=core.names,
            named=named,
            versions=versions,
            folder=installer,
            deleter=self.deleter,
            repairs=self.repairs,
        )
        self.cached = CachedSwarms(driver, store, core.swarms, artifacts)
        self.internal = self.prefetches = Prefetches(
            settings,
            patterns_of(settings, core.peer),
            driver,
            store,
            core.swarms,
            artifacts,
            self.deleter,
            core.names,
            core.trusting,
        )

    def wanted_names(self, settings: Settings) -> tuple[str, ...]:
        """The followed patterns, and those by which a mirror of images gets their names."""
        return (*settings.follow, *patterns_of(settings, self._peer))


class FleetService(NamedTuple):
    """What answers for the fleet in an HTTP API: a tracker, or what a node knows by gossip."""

    fleet: FleetView
    gate: Gate
    handlers: Mapping[str, Handler]
    progress: ProgressReader
    feed: EventFeed
    running: Callable[[], AbstractAsyncContextManager[None]]


class OriginProcess(MeteredProcess):
    """A process that also acts on names. Its role chooses what answers for the fleet."""

    def __init__(
        self,
        core: Core,
        storage: OriginStorage,
        network: Network,
        guard: Guard,
        on_transfer: OnTransfer | None = None,
    ) -> None:
        super().__init__(core, storage, network, on_transfer)
        self.retention, self.cached = storage.retention, storage.cached
        self.prefetches = storage.prefetches
        self.saved_names = SavedNames(self.driver, self.trusting, core.folder)
        self._name_events = NameEvents(
            self.driver,
            self.names,
            self.trusting,
            self.retention,
            self.cached,
            storage.installer,
            self.prefetches,
            self.protection,
        )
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
        self._service = self._fleet_service(guard)
        self.fleet, self.gate = self._service.fleet, self._service.gate
        self.progress = self._service.progress
        self.trusting.on_change = self._name_events.trust_changed

    def _fleet_service(self, guard: Guard) -> FleetService:
        """Build what answers for the fleet. The constructor calls this, so a subclass sets what its
        override reads before it calls that constructor."""
        return self._service_by_gossip(guard)

    def _service_by_gossip(
        self, guard: Guard, folder: Path | None = None, readers: Callable[[], Tokens] | None = None
    ) -> FleetService:
        """Build a service that publishes names by gossip, and answers from what gossip knows. It
        saves the fleet's followers in `folder`, and accepts the read tokens of `readers`."""
        clock = SteadyClock()
        fleet = self._view_by_gossip(clock, folder)
        gate = self._new_gate(guard, fleet, readers)
        self.publisher = GossipPublisher(
            self.driver,
            fleet,
            gate,
            self.trusting,
            self.swarms.manifests,
            self.artifacts.transfers,
            self.saved_names,
            self.retention,
        )
        events = GossipEvents(fleet, clock, self._gossip.telemetry)
        views = FleetHandlers(fleet, events.observer.swarm, store=self.store, clients=self.clients)
        history = HistoryHandlers(fleet, self.publisher, gate, self.clients)
        handlers = {
            **views.handlers(),
            **NameHandlers(self.publisher, gate, history, fleet, self.clients).handlers(),
            **history.handlers(),
            **ProgressHandlers(events.observer, events.feed, has_publications=False).handlers(),
            **views.gossip_handlers(),
            **ContentHandlers(self.store, fleet).handlers(),
            **self._origin_handlers(gate, fleet),
        }
        assert self.gossiping is not None
        handlers |= self.gossiping.waking(handlers)
        return FleetService(fleet, gate, handlers, events.observer, events.feed, events.running)

    def _view_by_gossip(self, clock: Callable[[], float], folder: Path | None) -> FleetView:
        """Build the view of the fleet that gossip alone gives."""
        followers = Followers(folder, clock, self.settings.away_for_s, comes_back_s=0.0)
        return FleetByGossip(clock, followers, gossip=self._gossip, own=self.identity.node)

    def _origin_handlers(
        self, gate: Gate, fleet: FleetView, followers_of: FollowersOf = no_followers
    ) -> dict[str, Handler]:
        """Build the handlers for pushes and other requests to this node."""
        node = NodeRequests(
            self.settings.listen[0],
            self.driver,
            self.port,
            self.identity,
            self._gossip,
            self.trusting,
            self.store,
            self.hand_made,
            fleet.nodes,
        )
        links = self._network.links

        def is_limited() -> bool:
            return self.rates.limits_downloads or links.are_confined()

        transfers = TransferRequests(
            self.driver,
            self.swarms,
            self.artifacts,
            self.trackers,
            self.sampler,
            Notices(self.artifacts, self.names, self.trusting, followers_of),
            self._storage.installer,
            self.priorities,
            self.repairs,
            self.retention,
            PostedChunks(self.driver, self.artifacts, is_limited, links.take_posted),
        )
        return {
            **self._peer_handlers(gate),
            **NodeHandlers(node, gate).handlers(),
            **TransferHandlers(transfers, gate).handlers(),
        }

    def application(self, pages: Mapping[str, Handler]) -> web.Application:
        """Build the whole HTTP API. `pages` are the handlers of the dashboard and the mirrors."""
        service = self._service
        return application(self.gate, self._handlers() | dict(pages), service.running, service.feed)

    def _handlers(self) -> dict[str, Handler]:
        """The handlers of the process, by their `op` in strew.security.access.routes."""
        return dict(self._service.handlers)

    def admits(self, publication: Publication) -> bool:
        """Whether to keep a record and pass it on."""
        return self._name_events.admits(publication)

    def _name_handlers(self) -> ActionHandlers:
        return self._name_events.handlers()

    async def _start_tasks(self) -> None:
        self.driver.keep("retention", self.retention.run)
        self.driver.keep("space", partial(self.space.run, self.retention.check))
        self.driver.keep("cache", self.cached.run)
        await super()._start_tasks()
        self.watch_addresses()
