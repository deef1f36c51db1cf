"""Checks the hand-made certificate, key and CA file of a process.

The files are checked before the process listens or dials. So a mistake is reported at the start,
with the file and the remedy, and not by other machines a week later. The last check is a TLS
handshake with itself, which accepts exactly what other nodes accept.
"""

import contextlib
import datetime
import ssl
from functools import partial
from pathlib import Path

import msgspec
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.x509.oid import ExtendedKeyUsageOID

from strew.errors import ConfigurationError, DeniedError
from strew.security.certificates.authority import pem_of
from strew.security.certificates.eviction import Evictions, evictable
from strew.security.certificates.files import private_pem, public_bytes
from strew.security.certificates.identity import Certified
from strew.security.certificates.keyring import Keyring
from strew.security.certificates.parsing import UNREADABLE, certified_by
from strew.security.certificates.pem import TlsBytes, TlsFiles


class TlsCredentials(msgspec.Struct, frozen=True):
    """A hand-made certificate that has passed the checks, and a keyring that presents it."""

    certified: Certified
    certificate: x509.Certificate
    pem: TlsBytes
    keyring: Keyring


def load(
    files: TlsFiles,
    now: datetime.datetime,
    evictions: Evictions | None = None,
    renewed: bytes | None = None,
) -> TlsCredentials:
    """Read and check the files, with a `renewed` certificate in place of its file. Raises
    ConfigurationError, which names the file and the remedy. Connections of the keyring end when
    their peer is evicted; see `evictions`."""
    hint = "create it with 'strew key ca' and 'strew key issue', or get it from your own CA"
    authorities = _certificates(files.ca, public_bytes(files.ca, hint))
    raw = public_bytes(files.certificate, hint) if renewed is None else renewed
    chain = _certificates(files.certificate, raw)
    own, key_pem = chain[0], private_pem(files.key, hint)
    _check_key(files, own, key_pem)
    _check_dates(files.certificate, own, now)
    _check_purpose(files.certificate, own)
    try:
        certified = certified_by(own)
    except DeniedError as error:
        raise ConfigurationError(
            f"{str(files.certificate)!r}: {error.message}", hint=error.hint
        ) from None
    pem = TlsBytes(b"".join(map(pem_of, authorities)), b"".join(map(pem_of, chain)), key_pem)
    new_context = partial(evictable, evictions or Evictions())
    keyring = Keyring(is_hand_made=True, new_context=new_context)
    try:
        keyring.use(pem)
    except ConfigurationError as error:
        raise ConfigurationError(
            f"{files.ca}, {files.certificate} or {files.key}: {error.message}",
            hint="issue new ones: strew key issue NAME --ca DIR",
        ) from None
    assert keyring.server is not None
    _check_chain(files, keyring.server, keyring.client)
    return TlsCredentials(certified, own, pem, keyring)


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
    """Check the purposes of a certificate. A node is both server and client. If the certificate has
    purposes, it must have both."""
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
