"""Decides which certificates a tracker issues by itself, and for which node ids.

A machine with a join token gets a digest of its public key as its id, so it cannot choose that of
another. A running node with the fleet key keeps its id, and the first key that asks for an id holds
it from then on. A machine that proves the key of a certificate gets it renewed, however long ago it
expired, unless it was evicted.

The caller checks the token or the fleet key. All methods may block.
"""

from collections.abc import Iterable

from cryptography import x509
from msgspec.structs import replace

from strew import clocks
from strew.errors import DeniedError, NotFoundError, UsageError
from strew.security.access.tokens import Record
from strew.security.certificates.authority import (
    ISSUED_FOR_S,
    LOOPBACK_HOSTS,
    Authority,
    PublicKey,
    digest_of,
    key_in,
    pem_of,
    pin_of_authority,
    request_of,
)
from strew.security.certificates.eviction import Evictions
from strew.security.certificates.holders import Holder, Holders
from strew.security.certificates.holding import Holding, is_due
from strew.security.certificates.identity import (
    NODE_HOST,
    TRACKER_HOST,
    Certified,
    Enrolment,
    digits_of,
)
from strew.security.certificates.parsing import UNREADABLE, certified_by

_AGAIN = "a new join token lets it in again: strew token new --role join"


class Issuer:
    """An authority, and the machines that it has enrolled."""

    def __init__(self, authority: Authority, holders: Holders) -> None:
        self.authority = authority
        self.holders = holders
        self.pem = pem_of(authority.certificate)
        self.pin = pin_of_authority(authority.certificate)
        self.evictions = Evictions()
        """To be replaced by those of the process."""

    def for_itself(self, holding: Holding, node: str, zone: str, hosts: Iterable[str]) -> None:
        """Give this tracker a new certificate. Raises DiskError."""
        public = key_in(request_of(holding.key()))
        self.holders.claim(Holder(node, digest_of(public), zone, 0), replaces=True)
        names = (TRACKER_HOST, NODE_HOST, *LOOPBACK_HOSTS, *hosts)
        certified = Certified(node, zone=zone)
        holding.keep(self.authority.certify(certified, public, names, clocks.utc_now()), self.pem)

    def newcomer(self, public: PublicKey, node: str, zone: str, token: str) -> Holder:
        """What a machine with a join token would be enrolled as. It keeps its id if its key holds
        that already. Raises DeniedError if this key was evicted."""
        key, known = digest_of(public), self.holders.get(node)
        if known is None or known.key != key:
            node = digits_of(b"key", key)
            known = self.holders.get(node)
        self._refuse_evicted(node)
        if known is not None and (known.key, known.zone, known.token) == (key, zone, token):
            return known
        has = (known.has or known.token) if known is not None else ""
        return Holder(node, key, zone, _now_ms(), token, has)

    def member(self, public: PublicKey, node: str, zone: str, has: str) -> Holder:
        """What a node with the fleet key would be enrolled as. Raises DeniedError if its id was
        evicted."""
        self._refuse_evicted(node)
        key, known = digest_of(public), self.holders.get(node)
        if known is not None and known.key == key:
            return Holder(node, key, zone, known.at_ms, known.token, has or known.has)
        return Holder(node, key, zone, _now_ms(), has=has)

    def enrol(self, holder: Holder, public: PublicKey, source: str) -> bytes:
        """The certificate of a machine at the address `source`. Raises DeniedError if another key
        holds its id."""
        self._claim(holder, source)
        enrolment = Enrolment(holder.at_ms, holder.node, holder.token)
        certified = Certified(holder.node, zone=holder.zone, enrolment=enrolment)
        hosts = (NODE_HOST, *LOOPBACK_HOSTS, source)
        return self.authority.certify(certified, public, hosts, clocks.utc_now())

    def renew(self, current: bytes, request: bytes, source: str) -> tuple[Certified, bytes]:
        """The certificate that follows `current`, for a request signed by the same key. That is
        `current` itself while it is young. Raises NotFoundError if it was not enrolled here,
        DeniedError if it was evicted, and UsageError."""
        public = key_in(request)
        try:
            certificate = x509.load_pem_x509_certificate(current)
            is_same = certificate.public_key() == public
        except UNREADABLE:
            raise UsageError("not a certificate in PEM") from None
        certified = certified_by(certificate) if self.authority.issued(certificate) else None
        if certified is None or certified.enrolment is None or not certified.is_node:
            raise NotFoundError("this certificate was not enrolled here", hint=_AGAIN)
        if not is_same:
            raise DeniedError("the request is not signed by the key of this certificate")
        node, enrolment = certified.digits, certified.enrolment
        self._refuse_evicted(node)
        if self.evictions.rejects(certificate):
            raise DeniedError(f"{node} was let in after its credential had ended", hint=_AGAIN)
        zone = certified.zone or ""
        holder = Holder(node, digest_of(public), zone, enrolment.at_ms, enrolment.token)
        known = self.holders.get(node)
        is_current = True
        if known is not None and known.key == holder.key:  # it may have enrolled again since
            holder, is_current = known, (known.zone, known.at_ms) == (zone, enrolment.at_ms)
        if is_current and not is_due(certificate):
            self._claim(holder, source)
            return certified, current
        return certified, self.enrol(holder, public, source)

    def for_token(self, record: Record, request: bytes) -> bytes:
        """A user's certificate for the holder of a valid token, with the id of that token. Raises
        DeniedError if it was evicted, and UsageError."""
        self._refuse_evicted(record.id)
        reads = tuple(record.scope.split(",")) if record.role == "read" and record.scope else ()
        certified = Certified(record.id, reads, enrolment=Enrolment(0, record.id, record.id))
        now = clocks.utc_now()
        left_s = record.expires_s - now.timestamp() if record.expires_s else ISSUED_FOR_S
        for_s = max(1.0, min(left_s, ISSUED_FOR_S))
        return self.authority.certify(certified, key_in(request), (), now, for_s)

    def _claim(self, holder: Holder, source: str) -> None:
        if not self.holders.claim(replace(holder, source=source)):
            raise DeniedError(
                f"the node id {holder.node} belongs to another key",
                hint="if this data folder is a copy, or has lost its key, delete node.id and the "
                "folder tls in it",
            )

    def _refuse_evicted(self, holder: str) -> None:
        if self.evictions.has(holder) or holder in self.authority.evicted():
            raise DeniedError(f"{holder} was evicted from this fleet", hint=_AGAIN)


def _now_ms() -> int:
    return int(clocks.unix_s() * 1000)
