"""Certificate, key and CA file of a process in profile strict, and the TLS contexts made from them.

The files are checked before the process listens or dials. So a mistake is reported at the start,
with the file and the remedy, and not by other machines a week later. The last check is a TLS
handshake with itself, which accepts exactly what other nodes accept. When the files change, new
contexts are made. Existing connections keep theirs, so a renewal interrupts nothing.

Only TLS 1.3 is used (RFC 8446). Both sides must have a certificate. Sessions are not resumed, so
each connection shows its certificate.
"""

import contextlib
import datetime
import ssl
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.x509.oid import ExtendedKeyUsageOID

from strew.errors import ConfigurationError, DeniedError
from strew.security.certificates.eviction import Context, EvictableConnection, Evictions
from strew.security.certificates.files import private_bytes, public_bytes
from strew.security.certificates.identity import Certified
from strew.security.certificates.parsing import UNREADABLE, certified_by

RENEW_AT_RATIO = 2 / 3
"""Share of its lifetime after which a certificate is renewed. Lower: more renewals; higher: less
time to fix what prevents it (for a week's certificate it is two days and eight hours)."""


class TlsFiles(msgspec.Struct, frozen=True):
    """The files in the settings tls-ca, tls-cert and tls-key."""

    ca: Path
    certificate: Path
    key: Path

    def stamp(self) -> tuple[object, ...]:
        """Changes whenever one of the files is changed."""
        stamps: list[object] = []
        for path in (self.ca, self.certificate, self.key):
            try:
                found = path.stat()
            except OSError:
                stamps.append(None)  # being replaced right now
            else:
                stamps.append((found.st_mtime_ns, found.st_ino, found.st_size))
        return tuple(stamps)


class TlsCredentials(msgspec.Struct, frozen=True):
    """Loaded and checked. `server` requires a client certificate.

    `named` is for dialling addresses that a user has configured: the certificate must be valid for
    the address. `met` is for addresses from other nodes: only the identity in the certificate
    counts.
    """

    certified: Certified
    certificate: x509.Certificate
    key_pem: bytes
    server: ssl.SSLContext
    named: ssl.SSLContext
    met: ssl.SSLContext

    @property
    def renew_at_s(self) -> float:
        """Unix time at which to renew the certificate."""
        return self.certificate.not_valid_before_utc.timestamp() + RENEW_AT_RATIO * self.life_s

    @property
    def life_s(self) -> float:
        """The whole lifetime of the certificate."""
        return self.ends_s - self.certificate.not_valid_before_utc.timestamp()

    @property
    def ends_s(self) -> float:
        """Unix time at which the certificate expires."""
        return self.certificate.not_valid_after_utc.timestamp()


def load(
    files: TlsFiles, now: datetime.datetime, evictions: Evictions | None = None
) -> TlsCredentials:
    """Read and check the files. ConfigurationError names the file and the remedy. Connections of
    the contexts end when their peer is evicted; see `evictions`."""
    heeded = evictions or Evictions()
    hint = "create it with 'strew key ca' and 'strew key issue', or get it from your own CA"
    _certificates(files.ca, public_bytes(files.ca, hint))
    own = _certificates(files.certificate, public_bytes(files.certificate, hint))[0]
    key_pem = private_bytes(files.key, hint)
    _check_key(files, own, key_pem)
    _check_dates(files.certificate, own, now)
    _check_purpose(files.certificate, own)
    try:
        certified = certified_by(own)
    except DeniedError as error:
        raise ConfigurationError(
            f"{str(files.certificate)!r}: {error.message}", hint=error.hint
        ) from None
    server = _context(files, ssl.PROTOCOL_TLS_SERVER, heeded)
    named = _context(files, ssl.PROTOCOL_TLS_CLIENT, heeded, checks_address=True)
    met = _context(files, ssl.PROTOCOL_TLS_CLIENT, heeded)
    _check_chain(files, server, met)
    return TlsCredentials(certified, own, key_pem, server, named, met)


def _certificates(path: Path, raw: bytes) -> list[x509.Certificate]:
    with contextlib.suppress(*UNREADABLE):
        return x509.load_pem_x509_certificates(raw)
    raise ConfigurationError(
        f"{str(path)!r} contains no certificate in PEM",
        hint="certificates in PEM start with BEGIN CERTIFICATE",
    )


def _check_key(files: TlsFiles, own: x509.Certificate, key_pem: bytes) -> None:
    try:
        key = serialization.load_pem_private_key(key_pem, None)
    except UNREADABLE:
        raise ConfigurationError(
            f"{str(files.key)!r} contains no private key in PEM without a passphrase",
            hint="openssl pkey -in OLD -out NEW removes a passphrase",
        ) from None
    if key.public_key() != own.public_key():
        raise ConfigurationError(
            f"private key {str(files.key)!r} does not belong to certificate "
            f"{str(files.certificate)!r}",
            hint="name the two files that were issued together",
        )


def _check_dates(path: Path, own: x509.Certificate, now: datetime.datetime) -> None:
    if now < own.not_valid_before_utc:
        raise ConfigurationError(
            f"certificate {str(path)!r} is not valid before {own.not_valid_before_utc:%F %T} UTC",
            hint="is this machine's clock right?",
        )
    if now >= own.not_valid_after_utc:
        raise ConfigurationError(
            f"certificate {str(path)!r} expired at {own.not_valid_after_utc:%F %T} UTC",
            hint="issue a new one: strew key issue NAME --ca DIR",
        )


def _check_purpose(path: Path, own: x509.Certificate) -> None:
    """A node is both server and client. If the certificate has purposes, it must have both."""
    try:
        usage = own.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return
    wanted = {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH}
    if not wanted <= set(usage):
        raise ConfigurationError(
            f"certificate {str(path)!r} is not valid for both TLS servers and TLS clients",
            hint="issue it with both purposes (serverAuth and clientAuth)",
        )


def _check_chain(files: TlsFiles, server: ssl.SSLContext, client: ssl.SSLContext) -> None:
    """Connect a client and a server context in memory. Evictions are ignored."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (
        client.wrap_bio(to_client, to_server),
        server.wrap_bio(to_server, to_client, server_side=True),
    )
    try:
        for end in ends * 2:
            with contextlib.suppress(ssl.SSLWantReadError):
                ssl.SSLObject.do_handshake(end)
    except ssl.SSLError as error:
        reason = getattr(error, "verify_message", "") or error.reason
        raise ConfigurationError(
            f"certificate {str(files.certificate)!r} is not valid with the CAs in "
            f"{str(files.ca)!r}: {reason}",
            hint="tls-ca needs the CA that issued it; intermediate certificates may follow it in "
            "tls-cert; none may have expired",
        ) from None


def _context(
    files: TlsFiles, protocol: int, evictions: Evictions, *, checks_address: bool = False
) -> ssl.SSLContext:
    context = Context(protocol)
    context.evictions = evictions
    context.sslobject_class = EvictableConnection
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = checks_address
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate CA alone is enough
    if protocol == ssl.PROTOCOL_TLS_SERVER:
        context.num_tickets = 0
    try:
        context.load_verify_locations(cafile=files.ca)
        context.load_cert_chain(files.certificate, files.key)
    except (ssl.SSLError, OSError) as error:
        raise ConfigurationError(
            f"cannot load {files.ca}, {files.certificate} or {files.key}: {error}",
            hint="issue new ones: strew key issue NAME --ca DIR",
        ) from None
    return context
