"""The TLS certificate that follows from the fleet key.

It is the same on all machines, and proves what the fleet key proves: that a server is a member. It
says nothing about which one. Clients show no certificate; they prove the fleet key inside TLS.

It is self-signed with Ed25519 (RFC 8410), whose signatures need no random numbers, and has no end,
so a wrong clock does not matter. Its few fields are written here (RFC 5280, section 4.1), because
loading `cryptography.x509` would slow down every command.
"""

import base64
import hashlib
import os
import ssl
import tempfile
from contextlib import ExitStack
from typing import Final

from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from strew.fleet_key import FleetKey
from strew.security.access.tokens import PIN_BYTES

DERIVED_HOST: Final = "fleet.strew.invalid"
"""The server name with which a client asks for this certificate (RFC 6066, section 3)."""

_INTEGER, _BITS, _OCTETS, _OID, _UTF8, _UTC_TIME, _TIME = 0x02, 0x03, 0x04, 0x06, 0x0C, 0x17, 0x18
_SEQUENCE, _SET, _VERSION = 0x30, 0x31, 0xA0

_ED25519 = bytes.fromhex("300506032b6570")
"""The algorithm identifier 1.3.101.112."""

_NO_END = b"99991231235959Z"

_COMMON_NAME = bytes.fromhex("550403")


def certificate_of(key: FleetKey) -> bytes:
    """The certificate, in DER."""
    private = Ed25519PrivateKey.from_private_bytes(_seed_of(key))
    common_name = _der(_SEQUENCE, _der(_OID, _COMMON_NAME), _der(_UTF8, b"strew fleet"))
    name = _der(_SEQUENCE, _der(_SET, common_name))
    signed = _der(
        _SEQUENCE,
        _der(_VERSION, _der(_INTEGER, b"\2")),
        _der(_INTEGER, b"\1"),
        _ED25519,
        name,
        _der(_SEQUENCE, _der(_UTC_TIME, b"500101000000Z"), _der(_TIME, _NO_END)),
        name,
        _public_key(private),
    )
    return _der(_SEQUENCE, signed, _ED25519, _der(_BITS, b"\0", private.sign(signed)))


def pin_of_derived(key: FleetKey) -> bytes:
    """What the tokens of a fleet without an authority have of the certificate; see
    strew.security.certificates.authority.digest_of."""
    private = Ed25519PrivateKey.from_private_bytes(_seed_of(key))
    return hashlib.sha256(_public_key(private)).digest()[:PIN_BYTES]


def is_derived(certificate: bytes) -> bool:
    """Whether a certificate in DER is such a one, of any fleet."""
    return _der(_TIME, _NO_END) in certificate and _ED25519 in certificate


def load_into(context: ssl.SSLContext, key: FleetKey) -> None:
    """Have a server show the certificate. `ssl` reads keys only from files, so this one is in
    memory where the system allows that. Raises OSError."""
    seed = _der(_OCTETS, _der(_OCTETS, _seed_of(key)))
    private = base64.b64encode(_der(_SEQUENCE, _der(_INTEGER, b"\0"), _ED25519, seed)).decode()
    pem = ssl.DER_cert_to_PEM_cert(certificate_of(key))
    pem += f"-----BEGIN PRIVATE KEY-----\n{private}\n-----END PRIVATE KEY-----\n"
    with ExitStack() as stack:
        if hasattr(os, "memfd_create") and os.path.isdir("/proc/self/fd"):
            fd = os.memfd_create("strew-tls")
            stack.callback(os.close, fd)
            path = f"/proc/self/fd/{fd}"
        else:
            file = stack.enter_context(tempfile.NamedTemporaryFile())
            fd, path = file.fileno(), file.name
        os.write(fd, pem.encode())
        context.load_cert_chain(path)


def _public_key(private: Ed25519PrivateKey) -> bytes:
    return _der(_SEQUENCE, _ED25519, _der(_BITS, b"\0", private.public_key().public_bytes_raw()))


def _seed_of(key: FleetKey) -> bytes:
    return key.proof(b"tls server")


def _der(tag: int, *parts: bytes) -> bytes:
    """One value of less than 256 bytes (ITU-T X.690, section 8.1)."""
    body = b"".join(parts)
    return bytes((tag, len(body)) if len(body) < 0x80 else (tag, 0x81, len(body))) + body
