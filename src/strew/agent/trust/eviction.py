"""Evicts a machine from the fleet.

In profile strict a signed record revokes the certificate of the machine on all members
(strew.security.certificates.eviction), and an issuer in this process no longer renews it. The
token that the machine joined with is revoked, and so is that of a user, with which it could come
back. The shared key turns (strew.agent.trust.turning).

In profile lab every machine with the fleet key is a member, under any id and address, so that a
single one cannot be excluded. This process restarts with a new key and authority instead, and each
remaining machine has to be let in again by a join token. All other tokens are revoked too: without
TLS the evicted machine may have seen them.
"""

from __future__ import annotations

import asyncio
import datetime
import secrets
from collections.abc import Callable
from itertools import filterfalse
from typing import TYPE_CHECKING

from strew import clocks
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.saved_names import SavedNames
from strew.agent.supervision import restart
from strew.agent.trust.protection import Protection
from strew.agent.trust.trusting import Trusting
from strew.api.formats.values import EvictionReport, EvictionRequest
from strew.discovery.announce.naming import next_version
from strew.errors import ConfigurationError, DeniedError, UsageError, see_manual
from strew.fleet_key import SECRET_BYTES, FleetKey
from strew.logs import Logger
from strew.node import PublishedHere
from strew.protocol.envelope import envelope_of
from strew.protocol.messages import PeerId
from strew.protocol.records import Eviction
from strew.security.certificates.holders import Holder
from strew.security.certificates.identity import EVICTED_BACK_S
from strew.security.vault import Vault
from strew.settings.config import FLEET_KEY_FILE
from strew.settings.settings import Settings
from strew.store.system.posix import disk_error, write_whole
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.security.certificates.issuing import Issuer

ANSWER_WITHIN_S = 0.5
"""Delay of the restart, to send the answer first."""

_log = Logger(__name__)


class CertificateEviction:
    """Evicts a machine in profile strict: a signed record revokes its certificate on all
    members."""

    def __init__(
        self,
        peer: PeerId,
        issuer: Callable[[], Issuer | None],
        vault: Vault,
        protection: Protection,
        driver: Driver,
        names: KnownNames,
        trusting: Trusting,
        saved_names: SavedNames | None,
    ) -> None:
        self._peer = peer
        self._issuer = issuer
        self._vault = vault
        self._protection = protection
        self._driver = driver
        self._names = names
        self._trusting = trusting
        self._saved_names = saved_names

    async def __call__(self, request: EvictionRequest) -> EvictionReport:
        if not request.peer:
            raise UsageError("no peer to evict")
        if self._peer.startswith(request.peer):
            raise UsageError("a process cannot evict itself", hint="use --at with another one")
        issuer = self._issuer()
        holder = await in_thread(issuer.holders.get, request.peer) if issuer is not None else None
        newest_s = (self._protection.evictions.newest_ms + 2) / 1000  # each turns the key
        now_s = max(clocks.unix_s() - EVICTED_BACK_S, newest_s)
        record = Eviction(request.peer, for_good=holder is not None)
        version = next_version(self._names.last_version(), clocks.unix_s())
        signed = self._trusting.signatory.sign_withdrawal(envelope_of(record, version, now_s))
        if not self._trusting.admits(signed):
            raise DeniedError(
                "this process does not trust its own signature",
                hint="run this at 'strew serve', whose key the fleet trusts",
            )
        revoked = await in_thread(self._revoke_tokens, request.peer, holder)
        if issuer is not None:
            evicted_at = datetime.datetime.fromtimestamp(now_s, datetime.UTC)
            await in_thread(issuer.authority.evict, request.peer, evicted_at, request.name)
        self._driver.tell(PublishedHere(signed))
        if self._saved_names is not None:
            await in_thread(self._saved_names.save)
        beside = await in_thread(issuer.holders.beside, request.peer) if issuer is not None else []
        return EvictionReport(
            profile="strict",
            node=self._peer,
            renews=issuer is not None,
            revoked=revoked,
            turns=self._protection.negotiates,
            neighbours=tuple(map(PeerId, filterfalse(self._protection.evictions.has, beside))),
        )

    def _revoke_tokens(self, peer: str, holder: Holder | None) -> tuple[str, ...]:
        """Revoke the token with this id, or the join tokens of this node that have uses left.
        Returns the ids of all that ended."""
        vault = self._vault
        revoked: list[str] = []
        for token_id in (holder.token, holder.has) if holder is not None else (peer,):
            record = vault.record(token_id)
            if record is None:
                continue
            is_join = record.role == "join" and record.state(vault.now()) == "live"
            if is_join or (token_id == peer and record.role != "join"):
                revoked += (ended.id for ended in vault.revoke_all(token_id))
        return tuple(revoked)


class FleetKeyReplacement:
    """Evicts a machine in profile lab: this process restarts with a new fleet key. `forget` is told
    the id or name of the machine, which is not expected back."""

    def __init__(
        self,
        peer: PeerId,
        settings: Settings,
        key: FleetKey,
        vault: Vault,
        forget: Callable[[str], None],
        renew_authority: Callable[[], None],
        *,
        is_tracker: bool,
    ) -> None:
        self._peer = peer
        self._settings = settings
        self._key = key
        self._vault = vault
        self._forget = forget
        self._renew_authority = renew_authority
        self._is_tracker = is_tracker

    async def __call__(self, request: EvictionRequest) -> EvictionReport:
        report = await in_thread(self._replace, request)
        self._forget(request.peer)
        self._forget(request.name)
        asyncio.get_running_loop().call_later(ANSWER_WITHIN_S, restart)
        return report

    def _replace(self, request: EvictionRequest) -> EvictionReport:
        if self._settings.join and not self._is_tracker:
            raise UsageError(
                "this machine joined the fleet, so it cannot replace the fleet key",
                hint="run this where the fleet key was created: 'strew serve', or the first node",
            )
        if self._settings.fleet_key is not None:
            raise ConfigurationError(
                "this process was given its fleet key by a setting, which it cannot change",
                hint="without --fleet-key and STREW_FLEET_KEY it makes its own",
            )
        if self._settings.state is not None:
            raise ConfigurationError(
                "the fleet key belongs to all trackers on the database",
                hint="replace it by hand: " + see_manual("docs/access.md", "Fleet key"),
            )
        if request.fleet_key != self._key.fingerprint():
            raise UsageError(
                "the fleet key was replaced already", hint="run the command again with the new one"
            )
        new = FleetKey(secrets.token_bytes(SECRET_BYTES))
        path = self._settings.data_folder / FLEET_KEY_FILE
        try:
            write_whole(path, f"{new.text}\n".encode())
        except OSError as error:
            raise disk_error(error, "write", path) from None
        self._renew_authority()  # the evicted machine has a certificate of the old one
        vault = self._vault
        live = [record for record in vault.records() if record.state(vault.now()) == "live"]
        for record in live:
            vault.revoke(record.id)
        _log.warning("the fleet key is replaced: restarting", key=new.fingerprint())
        return EvictionReport(
            profile="lab",
            node=self._peer,
            fleet_key=new.fingerprint(),
            key_file=str(path.absolute()),
            tokens=len(live),
        )
