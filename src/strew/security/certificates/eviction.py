"""Evictions: excluding a peer from a fleet by rejecting its certificates.

An eviction is a signed record (strew.protocol.records). It applies to certificates issued up to its
time. A peer with a newer certificate is accepted again, and after the old ones have expired the
record has no effect. An enrolled machine is different: its certificates renew themselves, so its id
ends for good, and it comes back with a new key and id.

Certificates are checked after each TLS handshake. Existing connections of an evicted peer end with
the next read or write.
"""

import math
import ssl
import weakref
from collections.abc import Callable
from functools import cached_property
from typing import NoReturn

from cryptography import x509

from strew.errors import DeniedError
from strew.security.certificates.authority import is_issued_by
from strew.security.certificates.holders import EPHEMERAL_FOR_S
from strew.security.certificates.identity import (
    EPHEMERAL_URI,
    NODE_DIGITS,
    Certified,
    Enrolment,
    term_of,
)
from strew.security.certificates.parsing import UNREADABLE, certified_by

CLOCKS_DIFFER_S = 10.0
"""A machine that enrolled up to this long after its credential had ended is accepted: another
tracker may have let it in before it heard of that end."""

_EPHEMERAL = EPHEMERAL_URI.encode()


class Evictions:
    """Evictions known to a process, and its TLS connections."""

    def __init__(self) -> None:
        self._until_s: dict[str, float] = {}
        self._for_good: set[str] = set()
        self._ended_s: dict[str, float] = {}
        """When each token has ended."""
        self.newest_ms = 0
        """The unix time of the newest eviction."""
        self.issuers_time_s: Callable[[], float] = lambda: 0.0
        """The latest unix time at which an issuer is known to have run. Ephemeral machines lapse by
        this time, so they go on while all issuers are off."""
        self._connections: weakref.WeakSet[EvictableConnection] = weakref.WeakSet()

    def add(self, peer: str, until_s: float, for_good: bool = False) -> bool:
        """End the certificates of a peer that were issued up to this time, or all of them
        `for_good`; True if that is new."""
        if for_good:
            self._for_good.add(peer)
        if until_s <= self._until_s.get(peer, 0.0):
            return False
        self._until_s[peer] = until_s
        self.newest_ms = max(self.newest_ms, int(until_s * 1000))
        self._end_connections()
        return True

    def end_credential(self, token_id: str, at_s: float) -> None:
        """Note that a token was revoked. That ends its user certificates. It also ends those of
        machines that were let in with it later, by a tracker that was restored from a backup. For
        the time see Issuer.end_of."""
        if at_s < self._ended_s.get(token_id, math.inf):
            self._ended_s[token_id] = at_s
            self._end_connections()

    def _end_connections(self) -> None:
        for connection in [
            connection for connection in self._connections if self._rejects_peer(connection)
        ]:
            connection.end()

    def end_all_but(self, authority: x509.Certificate) -> None:
        """End the open connections whose peers have certificates of other authorities."""
        for connection in list(self._connections):
            if connection.shown is not None and not is_issued_by(connection.shown, authority):
                connection.end()

    def has(self, peer: str) -> bool:
        """Whether a peer was ever evicted."""
        return peer in self._until_s

    def ended_s(self, holder: str) -> float:
        """When a peer was last evicted or a token revoked; 0 if never."""
        return max(self._until_s.get(holder, 0.0), self._ended_s.get(holder, 0.0))

    def machines(self) -> list[str]:
        """The ids of the evicted machines."""
        return [peer for peer in self._until_s if len(peer) == NODE_DIGITS]

    @property
    def ended_count(self) -> int:
        """How many credentials have ended."""
        return len(self._ended_s)

    def has_ended(self, token_id: str) -> bool:
        """Whether a token is revoked."""
        return token_id in self._ended_s

    def is_after_end(self, enrolment: Enrolment) -> bool:
        """Whether a machine has enrolled with a credential that had ended."""
        ended_s = self._ended_s.get(enrolment.token, math.inf)
        return ended_s < enrolment.at_ms / 1000 - CLOCKS_DIFFER_S

    def rejects(self, certificate: x509.Certificate) -> bool:
        """Whether a certificate has ended with an eviction, or with a credential."""
        issued = _issued(certificate)
        return issued is not None and self._rejects(*issued)

    def _rejects(self, certified: Certified, since_s: float) -> bool:
        enrolment = certified.enrolment
        if enrolment is None:
            peer = certified.digits
            return peer in self._for_good or since_s <= self._until_s.get(peer, -math.inf)
        if self.has(enrolment.holder):
            return True
        if certified.is_ephemeral and since_s + EPHEMERAL_FOR_S < self.issuers_time_s():
            return True
        return (
            self.is_after_end(enrolment) if certified.is_node else self.has_ended(enrolment.token)
        )

    def add_connection(self, connection: "EvictableConnection") -> None:
        """Add a connection after its handshake. Raises SSLCertVerificationError if the peer is
        evicted."""
        if self._rejects_peer(connection):
            raise _refusal()
        self._connections.add(connection)

    def _rejects_peer(self, connection: "EvictableConnection") -> bool:
        is_plain = not (self._until_s or self._ended_s)
        if is_plain and _EPHEMERAL not in (connection.getpeercert(binary_form=True) or b""):
            return False  # most handshakes need no parsing
        return connection.issued is not None and self._rejects(*connection.issued)


def _issued(certificate: x509.Certificate) -> tuple[Certified, float] | None:
    """The identity in a certificate, and since when it is valid. One without an identity is
    rejected elsewhere."""
    try:
        return certified_by(certificate), term_of(certificate)[0].timestamp()
    except DeniedError:
        return None


class Context(ssl.SSLContext):
    """An SSLContext whose connections end with the eviction of their peer."""

    evictions: Evictions


def evictable(evictions: Evictions, protocol: int) -> ssl.SSLContext:
    """Make a context whose connections heed these evictions."""
    context = Context(protocol)
    context.evictions, context.sslobject_class = evictions, EvictableConnection
    return context


class EvictableConnection(ssl.SSLObject):
    """A TLS connection that can be ended from outside."""

    def do_handshake(self) -> None:
        super().do_handshake()
        assert isinstance(self.context, Context)
        self.context.evictions.add_connection(self)

    @property
    def shown(self) -> x509.Certificate | None:
        """The certificate of the peer, if it has shown one that can be read."""
        try:
            return x509.load_der_x509_certificate(self.getpeercert(binary_form=True) or b"")
        except UNREADABLE:
            return None

    @cached_property
    def issued(self) -> tuple[Certified, float] | None:
        """The peer's identity. It is read once, as each eviction looks at all connections."""
        shown = self.shown
        return _issued(shown) if shown is not None else None

    def end(self) -> None:
        """Make the next read or write fail. Replacing the methods avoids a check for each record of
        other connections."""
        vars(self).update(read=_ended, write=_ended)


def _ended(*_: object) -> NoReturn:
    raise _refusal()


def _refusal() -> ssl.SSLCertVerificationError:
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, "evicted from this fleet")
    error.verify_code, error.verify_message = 0, "evicted from this fleet"
    return error
