"""Rotates the *shared key* of a locked fleet, from which the key of datagrams and the salt of read
tokens follow. Until the lock, and with hand-made certificates, the fleet key is in its place.

A tracker with the authority derives it from the time of the newest eviction. So trackers agree
without talking, and one that was restored from a backup has the right key once it hears of the
evictions again. Other processes get it with the read tokens of that tracker
(strew.agent.fleet.known_tokens), which only a valid certificate can ask for.

The old and the new key overlap. With S as the time over which the nodes spread their requests:

    0        a process gets the new key, and accepts it
    S + 1 s  it sends with it: all others have it by now
    2S + 4 s it no longer accepts the old one: all others send with the new one by now
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING

from strew.agent.driver import Driver
from strew.agent.fleet.known_names import KnownNames
from strew.agent.fleet.known_tokens import KnownTokens
from strew.agent.trust.protection import Protection
from strew.api.client.client import NodeClient
from strew.discovery.announce.protocol import spread_of
from strew.fleet_key import FleetKey
from strew.net.encryption.datagram_cipher import DatagramCipher
from strew.node import Remembered
from strew.protocol.publication import Publication
from strew.protocol.records import Eviction, Lock
from strew.security.access.node_tokens import REASONS_MAX, SharedKey
from strew.tasks import next_beat_when

if TYPE_CHECKING:
    from strew.security.certificates.issuing import Issuer

SEND_AFTER_S = 1.0
"""How long a process waits before it sends with a new key. Lower: a node that is slow to get the
key misses datagrams; higher: an evicted machine reads them for longer."""

OLD_FOR_S = 3.0
"""How long the old key is still accepted. Lower: a node that is slow to get the new key is not
heard for a moment; higher: an evicted machine is heard for longer."""

ASK_EVERY_S = 2.0
"""How often a process without the authority looks whether it needs a new key."""


class KeyRotation:
    """Keeps the shared key of a long-running process up to date. `on_key` are called with each new
    key."""

    def __init__(
        self,
        driver: Driver,
        protection: Protection,
        names: KnownNames,
        cipher: DatagramCipher,
        fleet_size: Callable[[], int],
    ) -> None:
        self._driver = driver
        self._protection = protection
        self._names = names
        self._cipher = cipher
        self._fleet_size = fleet_size
        self._issuer: Issuer | None = None
        self._is_due = False
        self.shared: SharedKey | None = None
        self.on_key: list[Callable[[SharedKey], None]] = []

    def take(self, shared: SharedKey, *, at_once: bool = False) -> None:
        """Begin to use a key. `at_once` is for the start of a process."""
        self.shared, key = shared, FleetKey(shared.secret)
        self._cipher.accept(key)
        if at_once:
            self._cipher.send_with(key)
            self._cipher.drop_before(key)
        else:
            spread_s, later = spread_of(self._fleet_size()), asyncio.get_running_loop().call_later
            later(spread_s + SEND_AFTER_S, self._cipher.send_with, key)
            later(2 * spread_s + SEND_AFTER_S + OLD_FOR_S, self._cipher.drop_before, key)
        for record in shared.reasons:  # their rumour may have had a key that this process lacked
            if self._names.by_gossip().get(record.reference) != record:
                self._driver.tell(Remembered(record, ()))
        for told in self.on_key:
            told(shared)

    def make_with(self, issuer: Issuer) -> None:
        """Have this tracker make the keys. Call it once the saved evictions are known, and after
        each change of the authority."""
        self._issuer = issuer
        self._make(at_once=self.shared is None)

    def review(self) -> None:
        """Make a new key soon, because the fleet was locked or a peer was evicted. Calls that come
        together make only one key."""
        if self._issuer is not None and not self._is_due:
            self._is_due = True
            asyncio.get_running_loop().call_soon(self._make)

    def _make(self, at_once: bool = False) -> None:
        self._is_due, issuer = False, self._issuer
        assert issuer is not None
        if self._protection.is_locked and self._is_behind():
            number = self._protection.evictions.newest_ms
            secret = issuer.authority.secret(b"shared key %d" % number)
            self.take(SharedKey(issuer.pin, number, secret, self._reasons()), at_once=at_once)

    def _is_behind(self) -> bool:
        if self.shared is None or (self._issuer and self._issuer.pin != self.shared.authority):
            return True
        holding = self._protection.holding
        if self._issuer is None and holding and holding.is_replaced(self.shared.authority):
            return True
        return self.shared.number < self._protection.evictions.newest_ms

    def _reasons(self) -> tuple[Publication, ...]:
        names = self._names.by_gossip()
        found = [eviction.envelope for eviction in names.of_kind(Eviction)]
        found += [lock.envelope for lock in names.of_kind(Lock)]
        return tuple(sorted(found, key=lambda record: record.published_s)[-REASONS_MAX:])

    async def ask(self, known: KnownTokens, trackers: Callable[[], list[NodeClient]]) -> None:
        """Ask these trackers for a key that is due, while this process has no authority. That is
        for a process that listens to no tracker which has it. Runs until cancelled."""

        def lacks_key() -> bool:
            return self._issuer is None and self._protection.is_locked and self._is_behind()

        while True:
            if lacks_key():
                for tracker in trackers():
                    known.heard(tracker, "newer")
            await next_beat_when(lacks_key, ASK_EVERY_S)
