"""Evicts a machine from the fleet.

A signed record revokes the certificate of the machine on all members
(strew.security.certificates.eviction), and an issuer in this process no longer renews it. The
token that the machine joined with is revoked, and so is that of a user, with which it could come
back. The shared key rotates (strew.security.members.key_rotation). Evicting a join token evicts the
machines that came with it.
"""

from __future__ import annotations

import datetime
from collections.abc import Callable, Mapping, Sequence
from itertools import filterfalse
from typing import TYPE_CHECKING

from msgspec.structs import replace

from strew import clocks
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.saved_names import SavedNames
from strew.api.formats.values import EvictionReport, EvictionRequest
from strew.api.handlers.tokens import token_report
from strew.api.server.loop_turns import LoopTurns
from strew.discovery.announce.naming import next_version
from strew.errors import ConfigurationError, DeniedError, DiskError, UsageError
from strew.logs import Logger
from strew.node import PublishedHere
from strew.protocol.envelope import envelope_of
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.records import Eviction
from strew.security.access.tokens import FLEET_KEY_TOKEN, Record
from strew.security.certificates.holders import Holder
from strew.security.certificates.identity import EVICTED_BACK_S
from strew.security.issuers.admitted import admitted_by, machine_report
from strew.security.members.protection import Protection
from strew.security.members.trusting import Trusting
from strew.security.vault import Vault
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.security.certificates.issuing import Issuer

EVICTED_AT_ONCE = 500
"""Machines that one request evicts. Lower: the shared key rotates more often; higher: the answer
may come after the 10 s for which a command waits."""

_log = Logger(__name__)


class CertificateEviction:
    """Evicts a machine: a signed record revokes its certificate on all members."""

    def __init__(
        self,
        peer: PeerId,
        issuer: Callable[[], Issuer | None],
        vault: Vault,
        protection: Protection,
        driver: Driver,
        names: KnownNames,
        trusting: Trusting,
        saved_names: SavedNames,
    ) -> None:
        self._peer = peer
        self._issuer = issuer
        self._vault = vault
        self._protection = protection
        self._driver = driver
        self._names = names
        self._trusting = trusting
        self._saved_names = saved_names
        self._alike: object = None
        """The count of records and the trusted keys, when `keep` last had nothing left to do."""

    async def __call__(self, request: EvictionRequest) -> EvictionReport:
        if not request.peer:
            raise UsageError("no peer to evict")
        if self._peer.startswith(request.peer):
            raise UsageError("a process cannot evict itself", hint="use --at with another one")
        issuer, vault, evictions = self._issuer(), self._vault, self._protection.evictions
        holder = await in_thread(issuer.holders.get, request.peer) if issuer is not None else None
        if holder is not None and not holder.token and self._protection.key_counts:
            raise ConfigurationError(
                f"{request.name or request.peer} came with the fleet key, and could come back with "
                "it under a new id",
                hint="run 'strew lock' first: the key then stops counting, and all machines stay",
            )
        token = vault.record(request.peer)
        ending, kept = self._tokens_of(request, holder)
        report = EvictionReport(
            node=self._peer,
            renews=issuer is not None,
            turns=self._protection.hand_made is None,
            revoked=tuple(record.id for record in ending),
            ending=tuple(token_report(record, vault) for record in ending),
            kept=tuple(token_report(record, vault) for record in kept),
        )
        if not request.dry_run:
            self._signed(Eviction(request.peer), clocks.unix_s())  # raises before any change
            revoked = await in_thread(self._revoke, request, ending)
            report = replace(report, revoked=revoked)
            if holder is not None and not request.alone:
                await in_thread(self._revoke_expired, holder)
        is_join = token is not None and token.role == "join"
        came = []  # read after the revocation, so that the list no longer grows
        if issuer is not None and (is_join or (holder is None and token is None)):
            came = await in_thread(self._came_with, issuer, request.peer)
        if is_join or came:
            return await self._evict_all(request, [] if request.alone else came, report)
        is_known = holder is not None or token is not None or evictions.has(request.peer)
        if not request.dry_run:
            if issuer is not None and holder is not None and holder.is_tracker:
                await in_thread(issuer.holders.shut_out, holder.node)
            await self._evict({request.peer: request.name}, for_good=holder is not None)
        beside = await in_thread(self._beside, issuer, holder) if issuer and holder else ()
        return replace(
            report,
            machines=(machine_report(holder, vault),) if holder is not None else (),
            neighbours=beside,
            unknown=issuer is not None and not is_known,
        )

    def _tokens_of(
        self, request: EvictionRequest, holder: Holder | None
    ) -> tuple[list[Record], list[Record]]:
        """The tokens that end with a peer, and the valid ones that it has or has made but that
        stay. The join token of an ephemeral machine stays, as the other instances need it. A
        tracker's own admin token always ends, and leaves the tokens that were made with it."""
        vault = self._vault
        if holder is not None:
            ids = [holder.token, holder.has, *self._of_fleet_key(holder.at_ms / 1000)]
            if holder.token == FLEET_KEY_TOKEN:  # any of these may have given it that key
                ids += (r.id for r in vault.records() if not r.pinned and (r.joined or r.used_s))
            held = filter(None, map(vault.record, dict.fromkeys(ids)))
            live = [r for r in held if r.role == "join" and r.state(vault.now()) == "live"]
            kept = [record for record in live if request.alone or record.ephemeral]
            own = [r for r in vault.records() if r.owner == holder.node and not r.revoked_s]
            return [*(record for record in live if record not in kept), *own], kept
        if (token := vault.record(request.peer)) is None:
            return [], []
        made = vault.made_with(token.id)
        if token.role == "publish":
            made += filter(None, map(vault.record, self._of_fleet_key(token.made_s)))
        return ([token], made) if request.alone else ([token, *made], [])

    def _of_fleet_key(self, since_s: float) -> list[str]:
        """FLEET_KEY_TOKEN, if that is valid and a peer has been in the fleet since before it."""
        token = self._vault.record(FLEET_KEY_TOKEN)
        is_live = token is not None and token.state(self._vault.now()) == "live"
        return [token.id] if token and is_live and since_s < token.made_s else []

    def _revoke(self, request: EvictionRequest, tokens: Sequence[Record]) -> tuple[str, ...]:
        """Revoke these tokens. Returns the ids of all that ended, which include any that the peer
        has made since they were listed."""
        vault = self._vault
        if tokens and tokens[0].id == request.peer and not request.alone:
            tokens = [*vault.revoke_all(request.peer), *tokens]
        return tuple(dict.fromkeys(vault.revoke(record.id).id for record in tokens))

    def _revoke_expired(self, holder: Holder) -> None:
        """Revoke the expired join tokens of a machine. If the clock is ahead, they would let it in
        again once that is corrected."""
        vault = self._vault
        for record in filter(None, map(vault.record, (holder.token, holder.has))):
            is_own = record.role == "join" and not record.ephemeral
            if is_own and record.state(vault.now()) == "expired":
                vault.revoke(record.id)

    def _came_with(self, issuer: Issuer, token_id: str) -> list[Holder]:
        """The other machines that a join token has let in, and that are not evicted."""
        return [h for h in admitted_by(issuer) if h.token == token_id and h.node != self._peer]

    async def _evict_all(
        self, request: EvictionRequest, came: list[Holder], report: EvictionReport
    ) -> EvictionReport:
        """Evict the first of the machines that came with a join token. A dry run lists all."""
        first = came if request.dry_run else came[:EVICTED_AT_ONCE]
        if first and not request.dry_run:
            await self._evict({holder.node: holder.name for holder in first}, for_good=True)
        machines = await in_thread(lambda: tuple(machine_report(h, self._vault) for h in first))
        return replace(report, machines=machines, left=len(came) - len(first))

    async def _evict(self, names: Mapping[str, str], *, for_good: bool) -> None:
        """Publish and save the evictions of some peers, which are given with their names."""
        newest_s = (self._protection.evictions.newest_ms + 2) / 1000  # each rotates the key
        now_s = max(clocks.unix_s() - EVICTED_BACK_S, newest_s)
        if (issuer := self._issuer()) is not None:
            evicted_at = datetime.datetime.fromtimestamp(now_s, datetime.UTC)
            try:
                await in_thread(issuer.authority.evict_all, names, evicted_at)
            except DiskError as error:
                if self._protection.hand_made is not None:  # nothing else stops the renewal
                    raise
                _log.warning("only the fleet has this eviction for now", reason=error.message)
        await self._publish([(Eviction(peer, for_good), now_s) for peer in names])

    async def _publish(self, evictions: Sequence[tuple[Eviction, float]]) -> None:
        pace = LoopTurns()
        for record, at_s in evictions:
            self._driver.tell(PublishedHere(self._signed(record, at_s)))
            await pace.step()
        await in_thread(self._saved_names.save)

    async def keep(self) -> None:
        """Make the authority's list of evictions and the fleet's records alike. The list lacks the
        evictions of other trackers, and records are void once their signing key is revoked. This
        leaves out hand-made certificates, whose holders may come back. Raises StrewError."""
        issuer, index, trust = self._issuer(), self._names.by_gossip(), self._trusting.trust
        state = index.access_count(), trust.key_ids
        if issuer is None or state == self._alike:
            return
        listed = await in_thread(issuer.authority.evicted)
        recorded, pace = set[str](), LoopTurns()
        for record, envelope in index.of_kind(Eviction):
            if trust.admits(envelope):
                recorded.add(record.peer)
            await pace.step()
        if listed.keys() != recorded:
            machines = {holder.node for holder in await in_thread(issuer.holders.all)}
            known = machines | {token.id for token in self._vault.records()}
            lacking = sorted((listed.keys() - recorded) & known)
            # the list has whole seconds, and the shared key must not go back
            await self._publish([(Eviction(p, p in machines), listed[p] + 1) for p in lacking])
            if unlisted := dict.fromkeys(sorted((recorded - listed.keys()) & known), ""):
                await in_thread(issuer.authority.evict_all, unlisted, clocks.utc_now())
        self._alike = state

    def _signed(self, record: Eviction, at_s: float) -> Publication:
        """Sign a record. Raises DeniedError if this process would not accept it."""
        version = next_version(self._names.last_version(), clocks.unix_s())
        signed = self._trusting.signatory.sign_withdrawal(envelope_of(record, version, at_s))
        if not self._trusting.admits(signed):
            raise DeniedError(
                "this process does not trust its own signature",
                hint="if its key was revoked, start it with --sign-with and a new key",
            )
        return signed

    def _beside(self, issuer: Issuer, holder: Holder) -> tuple[PeerId, ...]:
        """The other ids that can get in and were last seen at the address of a machine. Ephemeral
        machines take over the addresses of each other, so they do not count for each other."""
        others = filterfalse(self._protection.evictions.has, issuer.holders.beside(holder.node))
        if holder.is_ephemeral:
            others = filterfalse(
                {each.node for each in issuer.holders.all() if each.is_ephemeral}.__contains__,
                others,
            )
        return tuple(map(PeerId, others))
