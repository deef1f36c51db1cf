"""What `strew node` and `strew serve` add to an origin: an identity, names and tokens that outlast
a restart, and reloads of the settings."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable
from functools import cache, partial
from typing import TYPE_CHECKING

from msgspec import structs

from strew import clocks
from strew.agent.data_folder import peer_id_in
from strew.agent.driver import Driver
from strew.agent.fleet.gossiping import next_incarnation
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.known_tokens import KnownTokens
from strew.agent.fleet.mismatches import MismatchSearch
from strew.agent.fleet.trackers import Trackers
from strew.agent.install.images import patterns_of
from strew.agent.observe.lifetimes import Lifetimes
from strew.agent.origin import OriginProcess, OriginStorage
from strew.agent.parts import Core, Network
from strew.agent.process import Membership, OnTransfer
from strew.agent.trust.admitted import Admitted
from strew.agent.trust.enrolment import Enrolled
from strew.agent.trust.eviction import CertificateEviction
from strew.agent.trust.issuers import issuers_in
from strew.agent.trust.keeper import CertificateSource
from strew.agent.trust.key_rotation import KeyRotation
from strew.agent.trust.locking import Locking
from strew.agent.trust.protection import Protection
from strew.agent.trust.token_keeping import TokenKeeper
from strew.api.client.client import NodeClient
from strew.api.handlers.joining import JoinHandlers
from strew.api.handlers.state import StateHandlers
from strew.api.handlers.tokens import TokenHandlers
from strew.api.server.gate import Guard, Handler
from strew.content.reference import Address
from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.gossip.gossip import Evicted
from strew.errors import StrewError
from strew.logs import Logger
from strew.node import FollowsChanged, PublishedHere
from strew.protocol.messages import PeerId, Retiring
from strew.protocol.records import Issuing
from strew.settings.changes import reloaded
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.agent.trust.custody import Custody
    from strew.security.certificates.issuing import Issuer

HAND_OVER_MAX_S = 15.0
"""Timeout for passing on chunks that only this node has, when it is stopped. Lower: more of them
are missing until it is back; higher: the service manager waits longer. The units and the chart kill
the process after 60 s."""

HAND_OVER_CHECK_S = 0.05

_log = Logger(__name__)


def member_core(
    settings: Settings,
    store: DiskStore,
    protection: Protection,
    names: Callable[[Driver], KnownNames] = KnownNames,
) -> Core:
    """Build the core of a process from its data folder. Raises DiskError."""
    folder = settings.data_folder
    return Core(settings, store, protection, peer_id_in(folder), folder, names)


def member_certificate(core: Core, trackers: Trackers) -> CertificateSource:
    """Build the source of a certificate that another process or a person issues."""
    protection = core.protection
    if protection.hand_made is not None:
        return protection.hand_made.renewed_by(trackers.certificate)
    recorded = partial(issuers_in, core.names, core.peer)
    return Enrolled(core.settings, core.peer, protection, trackers, recorded)


class MemberProcess(OriginProcess, ABC):
    """A lasting member of a fleet. `tokens` gets the shared key from trackers, unless the process
    has the authority in its `custody` from the start.

    Besides the abstract methods, a role may override `_fleet_service`, `_handlers`, `_drop` and
    `_restore_holds`."""

    def __init__(
        self,
        core: Core,
        storage: OriginStorage,
        network: Network,
        guard: Guard,
        on_transfer: OnTransfer | None,
        *,
        lifetimes: Lifetimes,
        tokens: KnownTokens | None,
        custody: Custody | None = None,
    ) -> None:
        assert guard.vault is not None and guard.audit is not None and network.gossiping is not None
        self._vault, self._audit, self._tokens = guard.vault, guard.audit, tokens
        self.lifetimes, self.custody = lifetimes, custody
        super().__init__(core, storage, network, guard, on_transfer)
        driver, protection, names = self.driver, self.protection, self.names
        self._key_rotation = KeyRotation(
            driver,
            protection,
            names,
            network.gossiping.port.cipher,
            lambda: self.trackers.fleet_size,
        )
        self.gate.on_refused = self.fleet.followers.on_refused
        self._mismatches = MismatchSearch(
            driver, self.clients, self.fleet.followers, self.gate.note_refused
        )
        self.fleet.find_refused = self._mismatches.look
        self._locking = Locking(
            core.peer,
            protection,
            driver,
            names,
            self.saved_names,
            self.fleet,
            self.clients,
            custody,
            self.keeper.look,
        )
        self._evict_certificate = CertificateEviction(
            core.peer,
            lambda: self.issuer,
            self._vault,
            protection,
            driver,
            names,
            self.trusting,
            self.saved_names,
        )
        self.metrics.watch(lifetimes, lifetimes.refresh)
        protection.on_evicted = self._on_evicted
        self.trackers.on_stream = self._on_tracker_stream
        self.port.on_failed_handshake = self._on_failed_handshake
        if tokens is not None:
            tokens.on_shared = self._key_rotation.take

    @property
    def issuer(self) -> Issuer | None:
        """The authority of the fleet if this process has it. It may get it while it runs."""
        return self.custody.issuer if self.custody is not None else None

    # --- what each role decides ------------------------------------------------------------------

    @abstractmethod
    def _trackers_to_ask(self, recorded: list[Address]) -> Iterable[Address]:
        """The trackers to ask for a new shared key. `recorded` are those that were not joined."""

    # --- access ----------------------------------------------------------------------------------

    def _handlers(self) -> dict[str, Handler]:
        """Add the handlers for the authority, tokens, evictions and machines that join."""
        gate, vault = self.gate, self._vault
        joining = JoinHandlers(
            gate,
            vault,
            lambda: tuple(map(str, self.trusting.shared_anchors())),
            lambda: self.issuer,
        )
        admitted = Admitted(lambda: self.issuer, vault, self.protection, self.trusting, self.fleet)
        tokens = TokenHandlers(gate, vault, self._evict_certificate, access=admitted)
        return {
            **super()._handlers(),
            **StateHandlers(self._locking, gate, self.lifetimes.fresh_report).handlers(),
            **tokens.handlers(),
            **joining.handlers(),
        }

    async def tell_of_issuer(self, record: Issuing) -> None:
        """Sign and spread the record that this process issues, unless the fleet has it or the
        signing key of this process is revoked."""
        draft = withdrawal_of(record, self.names.last_version(), clocks.unix_s())
        known = self.names.by_gossip().get(draft.reference)
        if self.trusting.problem() is None and (known is None or known.name != draft.name):
            self.tell(PublishedHere(self.trusting.signatory.sign_withdrawal(draft)))
            await in_thread(self.saved_names.save)

    def _on_evicted(self, peer: PeerId, until_s: float) -> None:
        """Drop an evicted machine, and replace the key that it knows."""
        self.tell(Evicted(peer, int(until_s * 1000)))
        self._drop(peer)
        self._key_rotation.review()

    def _drop(self, peer: PeerId) -> None:
        """Take an evicted machine out of the view of the fleet."""
        self._forget(peer)

    def _forget(self, machine: str) -> None:
        """Stop expecting a machine back."""
        if machine:
            self.fleet.followers.forget(machine)

    def _on_tracker_stream(self, tracker: Address) -> None:
        is_new = self.trackers.streams_opened == 1 and self._key_rotation.shared is None
        if not is_new and self.gossiping is not None:  # a new node has its first exchange anyway
            self.gossiping.seed_returned(tracker)

    def _on_failed_handshake(self, host: str, error: StrewError) -> None:
        self._audit.refused(host, op="peer-wire", reason=error.message, role="none")

    # --- start and stop --------------------------------------------------------------------------

    def membership(self, *, limited: bool = True) -> Membership:
        """Make the membership of this run, with a higher incarnation than all earlier runs had."""
        incarnation = next_incarnation(self.settings.data_folder, clocks.unix_s())
        return Membership(self.admits, incarnation, limited=limited)

    async def _load(self) -> None:
        await self._network.links.priorities.load()
        if self._tokens is not None:
            await self._tokens.load(self.trackers.names)
            if self._tokens.shared is not None:
                self._key_rotation.take(self._tokens.shared, at_once=True)

    async def _save(self) -> None:
        await in_thread(self.saved_names.save)

    async def _start_tasks(self) -> None:
        await self.saved_names.load(self.names)
        if self.hand_made is None:  # with hand-made certificates, datagrams keep the fleet key
            self._keep_shared_key()
        keep = self.driver.keep
        keep("names", self.saved_names.keep)
        await self._restore_holds()
        keep("tokens", TokenKeeper(self.settings.data_folder, self._vault, self.gate).run)
        keep("trust", self.trusting.watch)
        await super()._start_tasks()

    async def _restore_holds(self) -> None:
        """Hold what the last run has held, before anything can be deleted."""

    def _keep_shared_key(self) -> None:
        """Make the shared key with the authority, or else ask trackers for it when it is due."""
        client_at = cache(partial(self.clients.at, named=True))

        def trackers() -> list[NodeClient]:
            recorded = [] if self.trackers.hears_others else issuers_in(self.names, "")
            others = [address for address in recorded if address not in self.settings.join]
            return list(map(client_at, self._trackers_to_ask(others)))

        if self.issuer is not None:
            self._key_rotation.make_with(self.issuer)
        elif self._tokens is not None:
            self.driver.keep("shared key", partial(self._key_rotation.ask, self._tokens, trackers))

    def apply(self, new: Settings) -> None:
        """Take over those of the `new` settings that can be reloaded, while transfers go on. Raises
        ConfigurationError, and changes nothing, if the process cannot work with them."""
        settings, before = reloaded(self.settings, new), self._storage.wanted_names(self.settings)
        has_new_trust = self.trusting.apply(settings)  # first, because only this can refuse
        self.settings = settings
        for part in (
            self.rates,
            self.retention,
            self.space,
            self._network.machine,
            self.readings,
            self.lifetimes,
            self._peer_requests,
            self._storage.installer,
        ):
            part.apply(settings)
        if has_new_trust:
            self._name_events.trust_changed()
        if (wanted := self._storage.wanted_names(settings)) != before:
            self.prefetches.follow(patterns_of(settings, self.identity.node))
            self.trackers.apply(structs.replace(settings, follow=wanted))
            self.tell(FollowsChanged(wanted))

    async def hand_over(self) -> int:
        """Pass on the chunks that only this node has, for HAND_OVER_MAX_S at most. Call it before
        the process stops. Returns how many chunks are left."""
        assert self.node is not None
        self.tell(Retiring())
        end_s = self.now() + HAND_OVER_MAX_S
        while self.node.owed and self.now() < end_s:
            await asyncio.sleep(HAND_OVER_CHECK_S)
        return self.node.owed
