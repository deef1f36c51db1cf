"""The state of the fleet as this process knows it, and the TLS that goes with that.

    encrypted   all links and requests of strew have TLS, and the fleet key makes a member
    locked      profile strict: a member is whoever has a certificate of the tracker's authority

A lock cannot be undone. It travels as a record (strew.protocol.records). A node follows a Lock if
it trusts the record's signature, or the tracker's key in it for some name. Every member could write
that, so the record also holds a signature of the authority.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import Callable
from functools import cached_property, partial
from pathlib import Path
from typing import TYPE_CHECKING

from strew.agent.trust.trusting import Trusting
from strew.api.client.client import FleetTls, HandMadeTls
from strew.api.client.negotiating import Negotiator
from strew.discovery.announce.naming import CLOCK_MAX_S
from strew.errors import StrewError
from strew.fleet_key import FleetKey
from strew.logs import Logger
from strew.protocol.envelope import decode
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication
from strew.protocol.records import Eviction, Lock, Revocation
from strew.security.certificates.identity import EVICTED_BACK_S
from strew.security.certificates.keyring import FleetState, Keyring
from strew.security.certificates.own import has_enrolled
from strew.security.certificates.refusals import lacks_certificate
from strew.security.fleet_state import keep_state, state_in
from strew.security.trust.anchors import KEY_BYTES, PublicKey

if TYPE_CHECKING:
    from strew.agent.trust.hand_made import HandMade
    from strew.security.certificates.eviction import Evictions
    from strew.security.certificates.holding import HeldCertificate

_log = Logger(__name__)


class Protection:
    """Keeps the state of the fleet, and the keyring of this process. `hand_made` are certificates
    from the settings, with which a process is always locked. `folder` is the data folder of a
    process that lasts, and `holding` what that has of the authority, if it is loaded already. A
    command brings its `keyring`; a process without a `key` has no TLS. strew.agent.trust.keeper
    puts the own certificate into the keyring."""

    def __init__(
        self,
        key: FleetKey | None,
        trusting: Trusting,
        hand_made: HandMade | None,
        folder: Path | None = None,
        keyring: Keyring | None = None,
        *,
        is_strict: bool = False,
        holding: HeldCertificate | None = None,
    ) -> None:
        """Load the saved state. Raises ConfigurationError if it cannot be read, or if the process
        `is_strict` by its settings and has never had a certificate. Raises DiskError if the data
        folder cannot be used."""
        self.trusting, self.hand_made, self._folder = trusting, hand_made, folder
        self.on_change: list[Callable[[], None]] = []
        """Called after the fleet has been locked."""
        self.on_evicted: Callable[[PeerId, float], None] = lambda peer, until_s: None
        """Called with each peer that is evicted, and the unix time from which it may start anew."""
        self.holding: HeldCertificate | None = None
        self.keyring = None
        if hand_made is not None:
            self.keyring = hand_made.keyring
        elif folder is not None:
            from strew.security.certificates.eviction import evictable  # commands do without
            from strew.security.certificates.holding import HeldCertificate

            self.holding = holding or HeldCertificate(folder)
            new_context = partial(evictable, self.evictions)
            self.keyring = Keyring(key, state_in(folder), new_context=new_context)
            if is_strict and not (self.holding.has_key or has_enrolled(folder)):
                raise lacks_certificate()
            if is_strict:
                self.lock()
        elif key is not None:
            self.keyring = keyring or Keyring(key)
        if self.is_locked and hand_made is None:
            trusting.distrust_members()

    @property
    def state(self) -> FleetState:
        """The state of a process that lasts."""
        assert self.keyring is not None
        return self.keyring.state

    @property
    def is_locked(self) -> bool:
        return self.keyring is not None and self.keyring.is_locked

    @property
    def is_certified(self) -> bool:
        """Whether this process has a certificate of its own."""
        return self.keyring is not None and self.keyring.files is not None

    @property
    def negotiates(self) -> bool:
        """Whether the state of the fleet decides about its TLS, and no hand-made certificate."""
        return self.keyring is not None and not self.keyring.is_hand_made

    @cached_property
    def for_clients(self) -> FleetTls | None:
        if self.keyring is None:
            return None
        return Negotiator(self.keyring) if self.negotiates else HandMadeTls(self.keyring)

    @cached_property
    def evictions(self) -> Evictions:
        """The evicted peers. The connections of this process end with the eviction of their
        peer."""
        from strew.security.certificates.eviction import Evictions  # commands do without

        return self.hand_made.evictions if self.hand_made is not None else Evictions()

    def authority(self) -> bytes:
        """The certificates by which a client can verify this process, in PEM. Those of a lineage
        come after its authority, for tokens that pin an earlier one."""
        keyring, holding = self.keyring, self.holding
        if keyring is None:
            return b""
        pem = keyring.files.ca if keyring.files is not None else b""
        if holding is not None and holding.pem is not None:
            pem = holding.pem.ca + holding.lineage_pem
        derived = keyring.all_derived if keyring.takes_derived else ()
        return pem + "".join(map(ssl.DER_cert_to_PEM_cert, derived)).encode()

    # --- changes ---------------------------------------------------------------------------------

    def is_false_lock(self, record: Publication) -> bool:
        """Whether a record claims a lock without the signature of the authority that this process
        has enrolled with. It is not passed on, as it could take the place of the true one."""
        lock = decode(record)
        return not self.is_locked and isinstance(lock, Lock) and self._is_false(record, lock)

    def _is_false(self, record: Publication, lock: Lock) -> bool:
        if self.holding is None:
            return False
        return not self.holding.is_endorsed(record.reference.encode(), lock.endorsement)

    def on_withdrawal(self, record: Publication) -> None:
        """Handle a trusted record that withdraws a name: some of these evict a peer. None counts
        while every member could have signed it, as its effect would outlast a lock."""
        if not (self._folder or self.hand_made) or self.trusting.trust.trusts_members:
            return
        at_s = record.published_s
        match decode(record):
            case Lock():
                self.evictions.end_credential("", at_s)
            case Revocation(token, spent) if spent.is_revoked:
                self.evictions.end_credential(token, at_s)
            case Eviction(peer, for_good) if self.evictions.add(peer, at_s, for_good):
                _log.warning("evicted", peer=peer)
                self.on_evicted(PeerId(peer), CLOCK_MAX_S if for_good else at_s + EVICTED_BACK_S)

    def on_record(self, record: Publication, *, is_trusted: bool) -> None:
        """Act on a record that locks the fleet. The lock follows after this turn of the event
        loop, because the node is in the middle of an event."""
        lock = decode(record)
        if not isinstance(lock, Lock) or (signer := _signer_in(lock.key)) is None:
            return
        trust = self.trusting.trust
        if not self.is_locked:
            if is_trusted or signer.id in trust.key_ids:
                asyncio.get_running_loop().call_soon(self._follow_lock, signer)
        elif self.holding is not None and not (is_trusted or signer.id in trust.revoked):
            is_missed = not (trust.anchors or trust.own) or signer.id in trust.key_ids
            if is_missed and not self._is_false(record, lock):
                asyncio.get_running_loop().call_soon(self._trust_tracker, signer)

    def _trust_tracker(self, signer: PublicKey) -> None:
        """Finish a lock that was saved without the tracker's key, because the disk was full."""
        try:
            self.trusting.distrust_members(signer)
        except StrewError as error:
            _log.error("cannot save the tracker's key", reason=error.message)
        for changed in self.on_change:
            changed()

    def _follow_lock(self, signer: PublicKey) -> None:
        try:
            self.lock(signer)
        except StrewError as error:  # the record is among the saved names, too
            _log.error("cannot save the state of the fleet", state="locked", reason=error.message)

    def lock(self, signer: PublicKey | None = None) -> None:
        """Lock this process. Raises StrewError if the lock holds only until the process ends."""
        keyring, folder = self.keyring, self._folder
        if keyring is None or folder is None or keyring.is_locked:
            return
        keyring.lock()
        _log.info("the state of the fleet has changed", state="locked")
        try:
            try:
                self.trusting.distrust_members(signer)
            finally:
                keep_state(folder, "locked")
        finally:
            for changed in self.on_change:
                changed()


def _signer_in(key: str) -> PublicKey | None:
    try:
        raw = bytes.fromhex(key)
    except ValueError:
        return None
    return PublicKey(raw) if len(raw) == KEY_BYTES else None
