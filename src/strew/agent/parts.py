"""The three groups of parts that every process has. A role (strew.agent.roles) builds them in the
order of this module."""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Container
from pathlib import Path
from typing import TYPE_CHECKING

from msgspec import structs

from strew.agent.artifacts.contents.streaming import Streams
from strew.agent.artifacts.disk.deleting import Deleter
from strew.agent.artifacts.disk.space import Space
from strew.agent.artifacts.downloads.repairs import Repairs
from strew.agent.artifacts.downloads.steps import KeepAll, RetentionPolicy
from strew.agent.artifacts.running.runner import Artifacts
from strew.agent.artifacts.running.swarms import Swarms
from strew.agent.driver import Driver
from strew.agent.fallbacks import Fallbacks
from strew.agent.fleet.gossiping import Gossiping
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.reach import Reach
from strew.agent.fleet.site_reporter import SiteReporter
from strew.agent.fleet.trackers import Trackers
from strew.agent.install.installer import Installer, NoInstaller
from strew.agent.links.links import Links
from strew.agent.links.storing import StoreThread
from strew.agent.links.watch import LinkWatch
from strew.agent.observe.counts import Counts
from strew.agent.observe.own_certificate import OwnCertificate
from strew.agent.observe.this_machine import ThisMachine
from strew.agent.packs.packs import Packs
from strew.agent.rates import RateKeeper, rates_now
from strew.api.client.client import Clients
from strew.content.digest import ArtifactId
from strew.content.reference import Address
from strew.discovery.announce.announcer import Nudge
from strew.net.links.pacing import Pacer
from strew.net.payload.payload_loops import threads_for
from strew.net.ports.port import Identity
from strew.net.sockets.limits import RateBuckets
from strew.protocol.messages import PeerId
from strew.security.access.confinement import Confinement
from strew.security.members.keeper import SPREAD_PER_NODE_S, CertificateSource, IdentityKeeper
from strew.security.members.protection import Protection
from strew.security.members.trusting import Trusting
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.store.values import StoredArtifact

if TYPE_CHECKING:
    from strew.agent.fleet.known_tokens import KnownTokens
    from strew.agent.observe.metrics import AgentMetrics

TELL_WITHIN_S = 2.0
"""After a change of its certificate, a node announces within this time."""


class Core:
    """What all other parts share. Create it inside a running event loop.

    The process has the id of its hand-made certificate, else `peer`, else a random one. Its parts
    save what the next start needs in `folder`. `names` makes its view of the published names.
    `settings` are those of the start: a reload does not change them. Without `metrics` it serves
    none.
    """

    def __init__(
        self,
        settings: Settings,
        store: DiskStore,
        protection: Protection,
        metrics: AgentMetrics | None,
        peer: PeerId | None = None,
        folder: Path | None = None,
        names: Callable[[Driver], KnownNames] = KnownNames,
    ) -> None:
        self.settings, self.store, self.folder = settings, store, folder
        self.protection = protection
        self.trusting: Trusting = protection.trusting
        if protection.hand_made is not None:
            peer = protection.hand_made.certified.peer_id()
        self.peer = peer or PeerId(secrets.token_hex(16))
        self.clients = Clients(protection.for_clients)
        self.metrics, self.counts = metrics, metrics or Counts()
        self.trusting.on_refusal = self.counts.name_refused
        self.driver = Driver(asyncio.get_running_loop())
        self.names = names(self.driver)
        self.swarms = Swarms(self.driver)
        self.artifacts = Artifacts(self.driver, store, self.swarms)

    def gossiping(self, seeds: tuple[Address, ...], *, prefers_ipv4: bool = False) -> Gossiping:
        """Build the carrier of gossip and the hash table. For `prefers_ipv4` see `own_host`."""
        return Gossiping(
            self.driver,
            self.protection.key if self.folder is None else None,
            self.clients,
            self.counts,
            seeds,
            dht_open=self.settings.dht_open,
            prefers_ipv4=prefers_ipv4,
        )


class Storage:
    """The parts that read, repair and delete stored artifacts. Those among `named` are not deleted.
    Without the additions of an origin, nothing is deleted until its room is needed."""

    retention: RetentionPolicy = KeepAll()
    internal: Container[ArtifactId] = ()
    """The artifacts whose transfers mean nothing to users."""

    def __init__(
        self, core: Core, installer: Installer | None = None, named: Container[StoredArtifact] = ()
    ) -> None:
        driver, store, swarms, artifacts = core.driver, core.store, core.swarms, core.artifacts
        self.installer = installer = installer or NoInstaller(driver)
        has_releases = core.settings.layout == "releases"
        self.deleter = deleter = Deleter(store, swarms, artifacts, named, has_releases=has_releases)
        self.space = Space(core.settings, driver, store, swarms, artifacts, deleter, installer)
        self.repairs = Repairs(driver, store, artifacts, deleter, installer)
        self.streams = Streams(driver, store, swarms, artifacts, deleter)

    def wanted_names(self, settings: Settings) -> tuple[str, ...]:
        """The patterns of the names that the process wants to hear of."""
        return settings.follow


class Network:
    """The parts that talk to peers and trackers.

    Without `gossiping` the process has no UDP port. `certificate_source` makes the source of a
    certificate that must be kept valid. `tokens` is told when trackers have new read tokens.
    """

    def __init__(
        self,
        core: Core,
        storage: Storage,
        gossiping: Gossiping | None,
        trackers: tuple[Address, ...] = (),
        certificate_source: Callable[[Trackers], CertificateSource | None] = lambda trackers: None,
        tokens: KnownTokens | None = None,
        confinement: Confinement | None = None,
    ) -> None:
        self.gossiping = gossiping
        self._build_links(core, storage, trackers, confinement)
        self._build_announces(core, storage, trackers, certificate_source, tokens)

    def _build_links(
        self,
        core: Core,
        storage: Storage,
        trackers: tuple[Address, ...],
        confinement: Confinement | None,
    ) -> None:
        """Build the port, and the parts that dial its links and limit their rates."""
        settings, driver, store = core.settings, core.driver, core.store
        loop, rates = asyncio.get_running_loop(), rates_now(settings)
        self.identity = Identity(
            core.peer, settings.zone, takes_plain_payload=settings.plain_payload
        )
        self.fallbacks = fallbacks = Fallbacks()
        self.storing = StoreThread(loop)
        self.buckets = buckets = RateBuckets.limited(rates.up, rates.down, loop.time)
        self.pacer = pacer = Pacer(core.peer, rates.site, settings.background)
        running = core.artifacts.running
        self.packs = Packs(settings.pack, driver, store.records, running, buckets.down, fallbacks)
        self.links = links = Links(
            self.identity,
            driver,
            store,
            self.storing,
            core.swarms,
            core.artifacts,
            storage.repairs,
            core.counts,
            buckets,
            core.protection.keyring,
            payload_threads=threads_for(settings.payload_threads),
            pacer=pacer,
            packs=self.packs,
            saves_in=core.folder,
            confinement=confinement,
            listen=settings.listen,
            finds_peers=self.gossiping is not None or bool(trackers),
            fallbacks=fallbacks,
        )
        self.port = port = links.port
        self.site = SiteReporter(driver, port.links, links.sampler, rates.site)
        self.reach = Reach(driver, port, links.shortcuts, settings.listen, trackers)
        watch = LinkWatch(settings.zone, port.links, pacer, self.reach.tracker, fallbacks)
        self.rates = RateKeeper(settings, rates, port, pacer, self.site, watch, fallbacks)

    def _build_announces(
        self,
        core: Core,
        storage: Storage,
        addresses: tuple[Address, ...],
        certificate_source: Callable[[Trackers], CertificateSource | None],
        tokens: KnownTokens | None,
    ) -> None:
        """Build the client of the trackers, and what it tells them of this machine. That includes
        the state of the certificate, which is renewed through the same client."""
        settings, protection = core.settings, core.protection

        def announce_soon() -> None:
            core.driver.tell(Nudge(TELL_WITHIN_S))

        self.trackers = trackers = Trackers(
            structs.replace(settings, follow=storage.wanted_names(settings)),
            core.driver,
            core.clients,
            self.port,
            core.swarms,
            self.site,
            self.links.link_manifests,
            addresses,
            saves_in=core.folder,
            facts=lambda: self.machine.facts(),
            obstacle=lambda: self.keeper.obstacle(),
            on_published=storage.retention.named,
            on_handout=self.reach.on_handout,
            as_joined=self.reach.as_joined,
            on_date=core.trusting.set_tracker_date,
            readers=tokens,
        )
        self.keeper: IdentityKeeper = IdentityKeeper(
            protection,
            certificate_source(trackers),
            announce_soon,
            lambda: trackers.hears_others,
            lambda: SPREAD_PER_NODE_S * trackers.fleet_size,
        )
        self.certificate = OwnCertificate(settings, self.keeper)
        self.machine: ThisMachine = ThisMachine(
            settings,
            core.metrics.image_pulls if core.metrics is not None else None,
            core.trusting.trust,
            self.reach,
            self.certificate,
        )
