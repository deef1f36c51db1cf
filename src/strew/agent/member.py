"""What `strew node` and `strew serve` add to an origin: an identity, names and tokens that outlast
a restart, and reloads of the settings."""

from __future__ import annotations

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Callable
from functools import partial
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
from strew.agent.observe.metrics import AgentMetrics
from strew.agent.origin import OriginProcess, OriginStorage
from strew.agent.parts import Core, Network
from strew.agent.process import Membership, OnTransfer
from strew.api.handlers.issuers import IssuerHandlers
from strew.api.handlers.joining import JoinHandlers
from strew.api.handlers.readers import ReaderHandlers
from strew.api.handlers.state import StateHandlers
from strew.api.handlers.tokens import TokenHandlers
from strew.api.server.gate import Guard, Handler
from strew.content.reference import Address
from strew.discovery.announce.naming import withdrawal_of
from strew.discovery.gossip.gossip import Evicted
from strew.errors import DeniedError, StrewError
from strew.logs import Logger
from strew.node import FollowsChanged, PublishedHere
from strew.protocol.messages import PeerId, Retiring
from strew.protocol.records import Issuing
from strew.security.access.node_tokens import ReadTokens, SharedKey
from strew.security.certificates.identity import term_of
from strew.security.issuers.admitted import Admitted
from strew.security.issuers.eviction import CertificateEviction
from strew.security.issuers.locking import Locking
from strew.security.members.enrolment import Enrolled
from strew.security.members.issuers import RecordKeeper, issuers_in
from strew.security.members.keeper import CertificateSource
from strew.security.members.key_rotation import KeyRotation
from strew.security.members.protection import Protection
from strew.security.members.token_keeping import TokenKeeper
from strew.settings.changes import reloaded
from strew.settings.settings import Settings
from strew.store.disk import DiskStore
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.security.certificates.issuing import Issuer
    from strew.security.issuers.custody import Custody
    from strew.security.issuers.duties import Duties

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
    return Core(settings, store, protection, AgentMetrics(), peer_id_in(folder), folder, names)


def member_certificate(
    core: Core, custody: Custody | None, trackers: Trackers
) -> CertificateSource:
    """Choose the source of a member's certificate. With the authority, it issues its own."""
    protection = core.protection
    if protection.hand_made is not None:
        return protection.hand_made.renewed_by(trackers.certificate)
    if custody is not None and custody.issuer is not None:
        return custody
    recorded = partial(issuers_in, core.names, core.peer)
    return Enrolled(core.settings, core.peer, protection, trackers, recorded)


class MemberProcess(OriginProcess, ABC):
    """A lasting member of a fleet. `tokens` has the shared key and the read tokens. A tracker and a
    first node have a `custody`.

    Besides the abstract methods, a role may override `_fleet_service`, `_handlers`, `_drop`,
    `_restore_holds`, `_name_of_tokens`, `_newest_tokens` and `_show_authority`."""

    def __init__(
        self,
        core: Core,
        storage: OriginStorage,
        network: Network,
        guard: Guard,
        on_transfer: OnTransfer | None,
        *,
        lifetimes: Lifetimes,
        tokens: KnownTokens,
        custody: Custody | None = None,
    ) -> None:
        assert guard.vault is not None and guard.audit is not None and network.gossiping is not None
        self._vault, self._audit, self._tokens = guard.vault, guard.audit, tokens
        self.lifetimes, self.custody = lifetimes, custody
        network.gossiping.known_tokens = tokens
        super().__init__(core, storage, network, guard, on_transfer)
        driver, protection, names = self.driver, self.protection, self.names
        self._key_rotation = KeyRotation(
            driver,
            protection,
            names,
            tokens,
            network.gossiping.port.cipher,
            self.trackers,
            self.clients,
            core.settings.join,
            lambda: self.issuer.authority if self.issuer is not None else None,
            may_issue=custody is not None,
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
            self._vault,
            custody,
            self.keeper,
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
        self._key_rotation.on_key.append(self._on_key)
        self.gate.tokens_changed = self._list_tokens
        tokens.on_change = lambda: self._tell_of_tokens(tokens.version)
        tokens.on_denied = self.keeper.ask_soon
        self._duties: Duties | None = None
        if custody is not None:
            from strew.security.issuers.duties import Duties  # other nodes do without

            self._duties = Duties(self, custody, self._record_keeper(), self._evict_certificate)
            custody.on_authority.append(self._on_authority)
            if custody.issuer is not None:
                custody.issuer.evictions = protection.evictions
        protection.evictions.issuers_time_s = self._issuers_time_s

    @property
    def issuer(self) -> Issuer | None:
        """The authority of the fleet if this process has it. It may get it while it runs."""
        return self.custody.issuer if self.custody is not None else None

    # --- what each role decides ------------------------------------------------------------------

    @abstractmethod
    def _record_keeper(self) -> RecordKeeper:
        """What writes the fleet's records. The constructor calls this."""

    @abstractmethod
    def _tell_of_tokens(self, version: str) -> None:
        """Let other members know this version of the shared key and the read tokens."""

    def _name_of_tokens(self) -> str:
        """The name under which the read tokens of this issuer replace earlier ones."""
        return self.identity.node

    def _newest_tokens(self) -> ReadTokens:
        """What to answer a member that asks for the shared key. Raises StrewError."""
        return self._tokens.newest()

    async def _show_authority(self) -> None:
        """Present a certificate of the authority that this process has just got."""
        await self.keeper.look()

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
        holding = self.protection.holding
        readers = ReaderHandlers(
            self._newest_tokens, lambda: holding.authority if holding else None
        )
        issuers = IssuerHandlers(self._other_issuers, self._signs)
        # with hand-made certificates, each node may have tokens of its own
        is_plain = self.custody is None and self.hand_made is None
        handlers = {
            **super()._handlers(),
            **StateHandlers(self._locking, gate, self.lifetimes.fresh_report).handlers(),
            **tokens.handlers(),
            **joining.handlers(),
            **readers.handlers(),
            **issuers.handlers(),
            **(issuers.refusals() if is_plain else {}),
        }
        return handlers | (self._duties.handlers(handlers) if self._duties is not None else {})

    def _other_issuers(self) -> list[Address]:
        """The issuers to which a node sends machines and commands. One that has not heard of any
        yet names the addresses through which it has joined."""
        if self.custody is not None:
            return []
        tracker = [each for each in self.settings.join if str(each) == self.trackers.answering]
        known = list(dict.fromkeys((*issuers_in(self.names, ""), *tracker)))
        return known or ([] if self.hand_made is not None else list(self.settings.join))

    def _signs(self) -> bool:
        trust, keys = self.trusting.trust, self.trusting.signatory.keys
        return any(key in trust.own or key == trust.member for key in keys)

    def _issuers_time_s(self) -> float:
        """The latest unix time at which an issuer is known to have run."""
        holding = self.protection.holding
        if self.issuer is not None or holding is None or holding.certificate is None:
            return clocks.unix_s()
        return term_of(holding.certificate)[0].timestamp()

    async def tell_of_issuer(self, record: Issuing, *, anew: bool = False) -> None:
        """Sign and spread the record that this process issues, unless its signing key is revoked.
        A record that the fleet has already is only signed `anew`."""
        draft = withdrawal_of(record, self.names.last_version(), clocks.unix_s())
        known = self.names.by_gossip().get(draft.reference)
        if self.trusting.problem() is None and (anew or known is None or known.name != draft.name):
            self.tell(PublishedHere(self.trusting.signatory.sign_withdrawal(draft)))
            await in_thread(self.saved_names.save)

    def _on_key(self, shared: SharedKey) -> None:
        self.gate.use_salt(shared.salt)
        self._list_tokens()

    def _list_tokens(self) -> None:
        self._key_rotation.list_tokens(self._vault, self._name_of_tokens())

    def _on_authority(self, issuer: Issuer) -> None:
        """Begin to use the authority that this process has got, or a new one."""
        issuer.evictions, self.keeper.source = self.protection.evictions, self.custody
        self._vault.use_authority(issuer.pins)
        self._key_rotation.review()
        self._list_tokens()
        self.spawn(self._show_authority())

    def _on_evicted(self, peer: PeerId, until_s: float) -> None:
        """Drop an evicted machine, and replace the key that it knows."""
        self.tell(Evicted(peer, int(until_s * 1000)))
        self._drop(peer)
        self._key_rotation.review()
        is_own = peer == self.identity.node and self.issuer is not None and self.hand_made is None
        if is_own and not self.trackers.refused.done():  # it would go on giving out tokens
            self.trackers.refused.set_result(DeniedError("this tracker was evicted from its fleet"))

    def _drop(self, peer: PeerId) -> None:
        """Take an evicted machine out of the view of the fleet."""
        self._forget(peer)

    def _forget(self, machine: str) -> None:
        """Stop expecting a machine back."""
        if machine:
            self.fleet.followers.forget(machine)

    def _on_tracker_stream(self, tracker: Address) -> None:
        is_new = self.trackers.streams_opened == 1 and not self._tokens.was_saved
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
        if self.hand_made is not None:  # it has the shared key, so gossip would let it back in
            for record in await self.saved_names.evictions_of(self.identity.node):
                self.protection.evictions.add(self.identity.node, record.published_s)
            if (error := self.keeper.eviction()) is not None:
                raise error
        await self._network.links.priorities.load()
        await self._key_rotation.load()

    async def _save(self) -> None:
        await in_thread(self.saved_names.save)

    async def _start_tasks(self) -> None:
        await self.saved_names.load(self.names)
        self._key_rotation.start()
        keep = self.driver.keep
        keep("names", self.saved_names.keep)
        await self._restore_holds()
        keep("tokens", TokenKeeper(self.settings.data_folder, self._vault, self.gate).run)
        await in_thread(self.trusting.tell_commands, self.settings)
        keep("trust", self.trusting.watch)
        await super()._start_tasks()
        if self._duties is not None:
            self._duties.start()

    async def stop(self) -> None:
        if self._duties is not None:
            self._duties.stop()
        await super().stop()

    async def _restore_holds(self) -> None:
        """Hold what the last run has held, before anything can be deleted."""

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
            self.trusting.tell_commands(settings)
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
