"""The process of `strew node`: a member that installs the names which it follows."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from types import MappingProxyType
from typing import TYPE_CHECKING

from strew import clocks
from strew.agent.artifacts.retention.pod_use import OwnPods
from strew.agent.artifacts.retention.versions import Versions
from strew.agent.fleet.known_tokens import KnownTokens
from strew.agent.fleet.publishing import GossipPublisher
from strew.agent.install.activating import Activator
from strew.agent.install.damage import DamageCheck
from strew.agent.install.following import Follower
from strew.agent.install.hooks import Hooks
from strew.agent.install.owners import Owners
from strew.agent.install.places import FlatPlaces, Places, VersionPlaces
from strew.agent.member import MemberProcess, member_certificate, member_core
from strew.agent.observe.lifetimes import Lifetimes
from strew.agent.observe.release_metrics import ActiveVersions, MountedVersions
from strew.agent.origin import FleetService, OriginStorage
from strew.agent.parts import Core, Network
from strew.agent.process import OnTransfer
from strew.agent.volumes.keeping import Volumes
from strew.agent.volumes.resolving import Resolver
from strew.api.server.gate import Guard, Handler
from strew.content.reference import Address
from strew.protocol.records import Issuing
from strew.protocol.releases import DeploymentChanged
from strew.security.members.protection import Protection
from strew.security.trust.signing import UNSIGNED
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tracker.renewal import keep_signatures

if TYPE_CHECKING:
    from strew.security.issuers.custody import Custody


@asynccontextmanager
async def open_node(
    settings: Settings,
    store: DiskStore,
    protection: Protection,
    guard: Guard,
    *,
    seeds: tuple[Address, ...],
    custody: Custody | None = None,
    on_transfer: OnTransfer | None = None,
    pages: Mapping[str, Handler] = MappingProxyType({}),
) -> AsyncIterator[NodeProcess]:
    """Run a node that announces to the trackers of `settings.join`, and gossips with `seeds`.
    The first node of a fleet without a tracker has a `custody`. `pages` are the handlers of the
    dashboard and the mirrors."""
    core = member_core(settings, store, protection)
    storage = NodeStorage(core)
    tokens = KnownTokens(core.driver, protection, settings.data_folder)
    certificate = partial(member_certificate, core, custody)
    network = Network(core, storage, core.gossiping(seeds), settings.join, certificate, tokens)
    process = NodeProcess(core, storage, network, guard, on_transfer, tokens, custody)
    async with process.listening(process.application(pages)):
        await process.join(process.membership())
        core.driver.keep("follower", process.follower.run, is_vital=True)
        yield process


class NodeStorage(OriginStorage):
    """A storage with the folder of followed names, which also keeps what its pods use."""

    def __init__(self, core: Core) -> None:
        settings, names = core.settings, core.names
        assert core.metrics is not None
        hooks = Hooks(settings, core.driver, core.metrics, core.store.notes)
        if settings.follow:
            core.driver.tell(DeploymentChanged(hooks.deployment))
        # the pods and the versions need each other
        self.pods = OwnPods(lambda: versions.on_use_changed(), hooks.report_volumes)
        versions: Versions = Versions(
            settings.data, settings.keep, settings.keep_for_s, settings.follow, self.pods
        )
        self.follower = _follower(core, hooks, versions)
        super().__init__(core, versions, self.follower)
        core.metrics.watch(ActiveVersions(hooks.releases, lambda a: names.index().of_artifact(a)))
        core.metrics.watch(MountedVersions(lambda: self.pods.counts))


def _follower(core: Core, hooks: Hooks, versions: Versions) -> Follower:
    """Build the keeper of the folder of followed names, for the layout of the settings."""
    driver, store = core.driver, core.store
    # a node without `into` follows nothing, so it has no use for the folder
    into = (core.settings.into or core.settings.data_folder / "files").absolute()
    owners = Owners(core.settings.data)
    places: Places = FlatPlaces(into, owners)
    activator, damage = None, DamageCheck(store, core.settings.data_folder, driver.now)
    if core.settings.layout == "releases":
        places = VersionPlaces(into, store)
        activator = Activator(
            into, core.peer, driver, store, core.artifacts, core.trusting, hooks, damage
        )
    return Follower(
        core.settings.follow,
        core.peer,
        places,
        owners,
        activator,
        hooks,
        damage,
        driver,
        store,
        core.swarms,
        core.artifacts,
        core.names,
        core.trusting,
        versions,
    )


class NodeProcess(MemberProcess):
    """A member that answers for its fleet from gossip, and accepts the read tokens of issuers."""

    def __init__(
        self,
        core: Core,
        storage: NodeStorage,
        network: Network,
        guard: Guard,
        on_transfer: OnTransfer | None,
        tokens: KnownTokens,
        custody: Custody | None,
    ) -> None:
        assert guard.vault is not None
        lifetimes = Lifetimes(
            core.settings,
            network.certificate,
            core.names,
            guard.vault,
            lambda: network.trackers.answering is not None,
            core.trusting.signatory if custody is not None else UNSIGNED,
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
        self.follower, self._pods = storage.follower, storage.pods
        self._told_version = ""
        self.fleet.tracker_client = self.trackers.running_client

    def _fleet_service(self, guard: Guard) -> FleetService:
        folder = self.settings.data_folder
        return self._service_by_gossip(guard, folder, lambda: self._tokens.tokens)

    def _record_keeper(self) -> GossipPublisher:
        return self.publisher

    def _tell_of_tokens(self, version: str) -> None:
        """Have a first node record itself anew, as it has no event stream. The others then ask it
        (strew.security.members.key_rotation)."""
        own = self.names.by_gossip().find(Issuing, self.identity.node)
        if own is not None and version != self._told_version:
            self.spawn(self.tell_of_issuer(own.record, anew=True))
        self._told_version = version

    async def _start_tasks(self) -> None:
        await super()._start_tasks()
        assert self.gossiping is not None
        away = self.fleet.followers.away(returning=True)
        earlier = [Address(node.host, node.port) for node in away if node.id != self.identity.node]
        self.spawn(self.gossiping.find_earlier(earlier))
        if self.custody is not None:
            signatory, renew = self.trusting.signatory, partial(self.publisher.renew, self.names)
            self.driver.keep(
                "signatures", partial(keep_signatures, signatory, clocks.unix_s, renew)
            )

    async def _save(self) -> None:
        self.fleet.update_followers()  # the next run looks for them
        await super()._save()

    async def _restore_holds(self) -> None:
        """Hold what pods have mounted, and answer their driver from now on."""
        volumes = Volumes(
            self.driver,
            self.store,
            self.swarms,
            self.artifacts,
            Resolver(self.names, self.trackers, self.trusting, self.follower.position_in),
            self._gossip,
            self.follower,
        )
        await volumes.load()
        volumes.on_change = lambda: self._pods.update(volumes.use())
        volumes.on_change()
        self.driver.keep("volumes", volumes.run)
