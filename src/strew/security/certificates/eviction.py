"""Evictions: excluding a peer from a fleet of profile strict by rejecting its certificates.

An eviction is a signed record, the withdrawn name `strew.evicted:PEER`. So it is distributed,
trusted and stored like names, also by members with earlier versions. Nobody can publish that name,
which would replace the record.

It applies to certificates issued up to its time. A peer with a newer certificate is accepted again,
and after the old ones have expired the record has no effect.

Certificates are checked after each TLS handshake. Existing connections of an evicted peer end with
the next read or write.
"""

import ssl
import weakref
from typing import NoReturn

from cryptography import x509

from strew.content.reference import EVICTED_NAME
from strew.errors import DeniedError
from strew.protocol.publication import Publication, is_withdrawn
from strew.security.certificates.parsing import UNREADABLE, certified_by


class Evictions:
    """Evictions known to a process, and its TLS connections."""

    def __init__(self) -> None:
        self._until_s: dict[str, float] = {}
        self._connections: weakref.WeakSet[EvictableConnection] = weakref.WeakSet()

    def add_record(self, record: Publication) -> bool:
        """Process a trusted record; True if it is a new eviction."""
        name, _, peer = record.reference.partition(":")
        if name != EVICTED_NAME or not is_withdrawn(record):
            return False
        if record.published_s <= self._until_s.get(peer, 0.0):
            return False
        self._until_s[peer] = record.published_s
        for connection in [
            connection for connection in self._connections if self._rejects_peer(connection)
        ]:
            connection.end()
        return True

    def rejects(self, certificate: x509.Certificate) -> bool:
        """Whether a certificate was issued before its holder was evicted."""
        try:
            until_s = self._until_s.get(certified_by(certificate).digits, 0.0)
        except DeniedError:
            return False  # without an identity it is rejected elsewhere
        return certificate.not_valid_before_utc.timestamp() <= until_s

    def add_connection(self, connection: "EvictableConnection") -> None:
        """Add a connection after its handshake. Raises SSLCertVerificationError if the peer is
        evicted."""
        if self._until_s and self._rejects_peer(connection):
            raise _refusal()
        self._connections.add(connection)

    def _rejects_peer(self, connection: "EvictableConnection") -> bool:
        try:
            return self.rejects(
                x509.load_der_x509_certificate(connection.getpeercert(binary_form=True) or b"")
            )
        except UNREADABLE:
            return False


class Context(ssl.SSLContext):
    """An SSLContext whose connections end with the eviction of their peer."""

    evictions: Evictions


class EvictableConnection(ssl.SSLObject):
    """A TLS connection that can be ended from outside."""

    def do_handshake(self) -> None:
        super().do_handshake()
        assert isinstance(self.context, Context)
        self.context.evictions.add_connection(self)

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
