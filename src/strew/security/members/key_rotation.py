"""Keeps the *shared key* of a fleet, from which the key of datagrams and the salt of read tokens
follow. Members pass it on (strew.agent.fleet.known_tokens).

An issuer derives it from its authority and the evictions. So issuers agree without talking, and
each eviction rotates the key. A holder of the fleet key derives the first one by itself.

With hand-made certificates the key does not rotate. It follows from the fleet key, or else a
process makes it that cannot get one. The first kind wins, and of the second kind the oldest.

The old and the new key overlap. With S as the time over which the nodes spread their requests:

    0        a process gets the new key, and accepts it
    S + 1 s  it sends with it: all others have it by now
    2S + 4 s it no longer accepts the old one: all others send with the new one by now
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import random
import secrets
from collections.abc import Callable, Sequence
from typing import Never

from msgspec.structs import replace

from strew import clocks
from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.known_tokens import KnownTokens
from strew.agent.fleet.trackers import Trackers
from strew.api.client.client import Clients
from strew.content.reference import Address
from strew.discovery.announce.naming import next_version
from strew.discovery.announce.protocol import spread_of
from strew.errors import StrewError
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.net.encryption.datagram_cipher import DatagramCipher
from strew.node import Remembered
from strew.protocol.publication import Publication
from strew.protocol.records import Eviction, Issuing
from strew.security.access.node_tokens import REASONS_MAX, SharedKey, readers_of, withheld_from
from strew.security.certificates.authority import Authority, pin_of_authority
from strew.security.fleet_key import SECRET_BYTES, FleetKey
from strew.security.members.issuers import issuers_in
from strew.security.members.protection import Protection
from strew.security.vault import Vault
from strew.tasks import next_beat_when

SEND_AFTER_S = 1.0
"""How long a process waits before it sends with a new key. Lower: a node that is slow to get the
key misses datagrams; higher: an evicted machine reads them for longer."""

OLD_FOR_S = 3.0
"""How long the old key is still accepted. Lower: a node that is slow to get the new key is not
heard for a moment; higher: an evicted machine is heard for longer."""

FIRST_WITHIN_S = 2.0
"""How long a process that has just enrolled waits for its first key. Lower: it loses its first
datagrams; higher: it starts later if its issuer has died meanwhile."""

LOOK_EVERY_S = 1.0
"""How often a process that is no issuer looks whether it has to ask one."""

RETRY = Backoff(1.0, 300.0)
"""Pauses after requests that brought no key. Gossip brings it too, if any member has it."""

_log = Logger(__name__)


class KeyRotation:
    """Keeps the shared key of a member up to date, and at an issuer the read tokens for nodes.
    `authority` gives the authority of an issuer. A process that `may_issue` is a tracker or a first
    node. `on_key` are called with each new key."""

    def __init__(
        self,
        driver: Driver,
        protection: Protection,
        names: KnownNames,
        known: KnownTokens,
        cipher: DatagramCipher,
        trackers: Trackers,
        clients: Clients,
        joined: Sequence[Address],
        authority: Callable[[], Authority | None],
        *,
        may_issue: bool,
    ) -> None:
        self._driver, self._protection, self._names = driver, protection, names
        self._known, self._cipher = known, cipher
        self._trackers, self._clients, self._joined = trackers, clients, joined
        self._authority, self._may_issue = authority, may_issue
        self._is_started = self._is_due = False
        self._woken = asyncio.Event()
        self._is_list_due = False
        self._issuers_seen: tuple[int, ...] = ()
        self._listed: object = None
        """What the own list of read tokens was made from."""
        self._made_ms = 0
        self.on_key: list[Callable[[SharedKey], None]] = []
        known.on_shared, known.on_unsigned = self._use, self._want_list

    @property
    def is_issuer(self) -> bool:
        """Whether this process makes the key and the list."""
        is_hand_made = self._protection.hand_made is not None
        return self._may_issue if is_hand_made else self._authority() is not None

    def _use(self, shared: SharedKey) -> None:
        cipher, key = self._cipher, FleetKey(shared.secret)
        cipher.accept(key)
        if not (cipher.has_key and self._is_started):
            cipher.send_with(key)
            cipher.drop_before(key)
        else:
            spread_s = spread_of(self._trackers.fleet_size)
            later = asyncio.get_running_loop().call_later
            later(spread_s + SEND_AFTER_S, cipher.send_with, key)
            later(2 * spread_s + SEND_AFTER_S + OLD_FOR_S, cipher.drop_before, key)
        for record in shared.reasons:  # their rumour may have had a key that this process lacked
            if self._names.by_gossip().get(record.reference) != record:
                self._driver.tell(Remembered(record, ()))
        for told in self.on_key:
            told(shared)
        self.review()

    # --- the start -------------------------------------------------------------------------------

    async def load(self) -> None:
        """Take the saved key, or get the first one. Call it before the ports open."""
        known, key = self._known, self._protection.key
        await known.load(self._trackers.names)
        is_hand_made, now_ms = self._protection.hand_made is not None, int(clocks.unix_s() * 1000)
        if key is not None and is_hand_made:
            known.is_fixed, secret = True, key.proof(b"shared key")
            if known.shared is None or known.shared.secret != secret:
                known.use_key(SharedKey(b"", now_ms, secret))
        elif key is not None and known.is_outdated and not self.is_issuer:
            authority, holding = Authority.of_key(key), self._protection.holding
            if holding and holding.certificate and authority.issued(holding.certificate):
                self._derive(authority)
        if known.shared is None and (is_hand_made or not self.is_issuer):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(FIRST_WITHIN_S):
                    await self._ask((), lambda: known.shared is None)
        if known.shared is None and is_hand_made:
            known.use_key(SharedKey(b"", -now_ms, secrets.token_bytes(SECRET_BYTES)))

    def start(self) -> None:
        """Begin to make and to ask for keys. Call it once the saved evictions are known."""
        self._make()
        self._is_started = True
        self._driver.keep("shared key", self._keep_asking)

    # --- making ----------------------------------------------------------------------------------

    def review(self) -> None:
        """Make or get a new key soon if one is due, as after an eviction or with a new authority.
        Calls that come together make only one key."""
        if self._is_started and not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._make)
            self._woken.set()

    def _make(self) -> None:
        self._is_due, authority, shared = False, self._authority(), self._known.shared
        if authority is None:
            return
        if self._protection.hand_made is None:
            self._derive(authority)
        elif shared is not None and not shared.signature:  # enrolled machines check it
            self._known.use_key(replace(shared, signature=authority.sign(shared.statement)))

    def _derive(self, authority: Authority) -> None:
        """Use the key for the known evictions, and for those that the present key has."""
        pin, evictions = pin_of_authority(authority.certificate), self._protection.evictions
        present = self._known.shared
        if present is not None and (present.authority != pin or not present.signature):
            present = None
        number = max(evictions.newest_ms, present.number if present else 0)
        withheld = withheld_from(evictions.machines(), present)
        if present is None or (number, withheld) != (present.number, present.withheld):
            secret = authority.secret(b"shared key %d\0%b" % (number, withheld))
            shared = SharedKey(pin, number, secret, self._reasons(), withheld)
            self._known.use_key(replace(shared, signature=authority.sign(shared.statement)))

    def _reasons(self) -> tuple[Publication, ...]:
        found = [eviction.envelope for eviction in self._names.by_gossip().of_kind(Eviction)]
        return tuple(sorted(found, key=lambda record: record.published_s)[-REASONS_MAX:])

    def list_tokens(self, vault: Vault, issuer: str) -> None:
        """Make the read tokens for nodes again, if they have changed. Trackers that share their
        tokens through a database have one name as `issuer`."""
        shared, records = self._known.shared, vault.records()
        if shared is None or not self.is_issuer or self._listed == (issuer, records, shared):
            return
        self._listed = issuer, records, shared
        self._made_ms = next_version(max(self._made_ms, self._names.last_version()), vault.now())
        readers = replace(readers_of(records, issuer, vault.now(), shared), made_ms=self._made_ms)
        if (authority := self._authority()) is not None:
            readers = replace(readers, signature=authority.sign(readers.statement))
        self._known.use_own(readers)

    # --- asking ----------------------------------------------------------------------------------

    def _lacks_key(self) -> bool:
        shared = self._known.shared
        if shared is None or self._known.is_outdated:
            return True
        return bool(shared.authority) and shared.number < self._protection.evictions.newest_ms

    def _want_list(self) -> None:
        self._is_list_due = True
        self._woken.set()

    def _has_work(self) -> bool:
        """Whether to ask for the key or the list. A first node has no event stream, so it records
        itself anew whenever its list changes."""
        if self.is_issuer or self._known.is_asking:
            return False
        if self._trackers.hears_others:
            return self._lacks_key()
        return self._lacks_key() or self._is_list_due or self._issuers_seen != self._issuers()

    def _issuers(self) -> tuple[int, ...]:
        return tuple(each.envelope.version for each in self._names.by_gossip().of_kind(Issuing))

    async def _keep_asking(self) -> Never:
        while True:
            for failures in itertools.count(1):
                if not self._has_work():
                    break
                await asyncio.sleep(random.uniform(0.0, spread_of(self._trackers.fleet_size)))
                self._issuers_seen, self._is_list_due = self._issuers(), False
                await self._ask(issuers_in(self._names, ""), self._lacks_key)
                if not self._lacks_key():
                    break
                await asyncio.sleep(RETRY.pause_s(failures))
            self._woken.clear()
            await next_beat_when(self._has_work, LOOK_EVERY_S, self._woken)

    async def _ask(self, recorded: Sequence[Address], is_needed: Callable[[], bool]) -> None:
        """Ask the recorded issuers and the addresses of --join in turn, until one has answered and
        nothing more `is_needed`."""
        is_hand_made = self._protection.hand_made is not None
        for address in self._joined if is_hand_made else dict.fromkeys((*recorded, *self._joined)):
            try:
                client = self._clients.at(address, named=True)
                await self._known.ask(client, is_issuer=is_hand_made or address in recorded)
            except StrewError as error:
                _log.debug("cannot get the shared key", node=str(address), reason=error.message)
            else:
                if not is_needed():
                    return
