"""The TLS certificates that follow from the fleet key.

They are the same on all machines, and prove what the fleet key proves: that a server is a member.
They say nothing about which one. Clients show no certificate; they prove the fleet key inside TLS.

There are two, and a token may pin either. One has Ed25519 (RFC 8410), which some systems' policies
leave out of TLS. The other has P-256, which every TLS 1.3 has (RFC 8446, section 9.1).

Both are self-signed and have no end, so a wrong clock does not matter. Their few fields are written
here (RFC 5280, section 4.1), because loading `cryptography.x509` would slow down every command.
"""

import base64
import contextlib
import hashlib
import ssl
from typing import Final, NamedTuple

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from strew.fleet_key import FleetKey
from strew.security.access.tokens import PIN_BYTES
from strew.security.certificates.pem import TlsBytes

ED25519_HOST: Final = "fleet.strew.invalid"
P256_HOST: Final = "p256.fleet.strew.invalid"
"""The server names with which a client asks for these certificates (RFC 6066, section 3)."""

_INTEGER, _BITS, _OCTETS, _OID, _UTF8, _UTC_TIME, _TIME = 0x02, 0x03, 0x04, 0x06, 0x0C, 0x17, 0x18
_SEQUENCE, _SET, _VERSION = 0x30, 0x31, 0xA0

_ED25519 = bytes.fromhex("300506032b6570")
_P256 = bytes.fromhex("301306072a8648ce3d020106082a8648ce3d030107")
_ECDSA_SHA256 = bytes.fromhex("300a06082a8648ce3d040302")
"""Algorithm identifiers (RFC 8410, RFC 5480 and RFC 5758)."""

_P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
_P256_NAME = b"strew member"

_NO_END = b"99991231235959Z"

_COMMON_NAME = bytes.fromhex("550403")

_SIGNATURE_ALGORITHMS, _ED25519_SCHEME = 13, b"\x08\x07"
"""An extension of TLS, and a value in it (RFC 8446, section 4.2.3)."""


class Derived(NamedTuple):
    """One of the two certificates, its public key and its private key, all in DER."""

    certificate: bytes
    public: bytes
    private: bytes

    def __repr__(self) -> str:
        return f"Derived({self.pin.hex()})"

    @property
    def pin(self) -> bytes:
        """The pin of this certificate, for the tokens of a process without an authority; see
        strew.security.certificates.authority.digest_of."""
        return hashlib.sha256(self.public).digest()[:PIN_BYTES]

    @property
    def pem(self) -> TlsBytes:
        """The certificate and its key, for a server."""
        private = base64.encodebytes(self.private).decode()
        key = f"-----BEGIN PRIVATE KEY-----\n{private}-----END PRIVATE KEY-----\n"
        return TlsBytes(b"", ssl.DER_cert_to_PEM_cert(self.certificate).encode(), key.encode())


def with_ed25519(key: FleetKey) -> Derived:
    """The certificate that all versions know."""
    seed = key.proof(b"tls server")
    private = Ed25519PrivateKey.from_private_bytes(seed)
    public = _der(_SEQUENCE, _ED25519, _der(_BITS, b"\0", private.public_key().public_bytes_raw()))
    signed = _to_sign(b"strew fleet", _ED25519, public)
    return Derived(
        _der(_SEQUENCE, signed, _ED25519, _der(_BITS, b"\0", private.sign(signed))),
        public,
        _der(_SEQUENCE, _integer(0), _ED25519, _der(_OCTETS, _der(_OCTETS, seed))),
    )


def with_p256(key: FleetKey) -> Derived:
    """The certificate for machines whose TLS lacks Ed25519.

    All machines must make the same signature, and not every OpenSSL can sign deterministically. So
    the signature is computed here (FIPS 186-5, section 6.4.1). Its secret number follows from the
    fleet key and the signed bytes, and is therefore never used for other bytes."""
    private = _scalar(key.proof(b"tls server p-256"))
    point = _point(private)
    public = _der(
        _SEQUENCE, _P256, _der(_BITS, b"\0\4", point.x.to_bytes(32), point.y.to_bytes(32))
    )
    signed = _to_sign(_P256_NAME, _ECDSA_SHA256, public)
    digest = hashlib.sha256(signed).digest()
    secret = _scalar(key.proof(b"tls server p-256 signature", digest))
    r = _point(secret).x % _P256_ORDER
    s = pow(secret, -1, _P256_ORDER) * (int.from_bytes(digest) + r * private) % _P256_ORDER
    signature = _der(_BITS, b"\0", _der(_SEQUENCE, _integer(r), _integer(s)))
    ec_key = _der(_SEQUENCE, _integer(1), _der(_OCTETS, private.to_bytes(32)))
    return Derived(
        _der(_SEQUENCE, signed, _ECDSA_SHA256, signature),
        public,
        _der(_SEQUENCE, _integer(0), _P256, _der(_OCTETS, ec_key)),
    )


def pins_of_derived(key: FleetKey) -> tuple[bytes, bytes]:
    """The pins of both certificates."""
    return with_ed25519(key).pin, with_p256(key).pin


def host_of(certificate: bytes) -> str | None:
    """The server name that asks for a certificate in DER, if it is a derived one of any fleet."""
    if _der(_TIME, _NO_END) not in certificate:
        return None
    if _ED25519 in certificate:
        return ED25519_HOST
    return P256_HOST if _der(_UTF8, _P256_NAME) in certificate else None


def tls_has_ed25519() -> bool:
    """Whether this system allows Ed25519 in TLS. `ssl` does not tell, so this reads the signature
    algorithms in a ClientHello (RFC 8446, section 4.1.2)."""
    context, sent = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), ssl.MemoryBIO()
    context.check_hostname = False
    with contextlib.suppress(ssl.SSLError):
        context.wrap_bio(ssl.MemoryBIO(), sent).do_handshake()
    hello, at = sent.read(), 43  # after the headers, the version and the random bytes
    for width in (1, 2, 1):  # session id, cipher suites and compression methods
        at += width + int.from_bytes(hello[at : at + width])
    at += 2
    while at < len(hello):
        kind, size = int.from_bytes(hello[at : at + 2]), int.from_bytes(hello[at + 2 : at + 4])
        if kind == _SIGNATURE_ALGORITHMS:
            return any(hello[i : i + 2] == _ED25519_SCHEME for i in range(at + 6, at + 4 + size, 2))
        at += 4 + size
    return False


def _to_sign(common_name: bytes, algorithm: bytes, public: bytes) -> bytes:
    attribute = _der(_SEQUENCE, _der(_OID, _COMMON_NAME), _der(_UTF8, common_name))
    name = _der(_SEQUENCE, _der(_SET, attribute))
    validity = _der(_SEQUENCE, _der(_UTC_TIME, b"500101000000Z"), _der(_TIME, _NO_END))
    version = _der(_VERSION, _integer(2))
    return _der(_SEQUENCE, version, _integer(1), algorithm, name, validity, name, public)


def _scalar(secret: bytes) -> int:
    return int.from_bytes(secret) % (_P256_ORDER - 1) + 1


def _point(scalar: int) -> ec.EllipticCurvePublicNumbers:
    return ec.derive_private_key(scalar, ec.SECP256R1()).public_key().public_numbers()


def _integer(number: int) -> bytes:
    return _der(_INTEGER, number.to_bytes(number.bit_length() // 8 + 1))


def _der(tag: int, *parts: bytes) -> bytes:
    """Encode one DER value of less than 64 KiB (ITU-T X.690, section 8.1)."""
    body = b"".join(parts)
    size = len(body).to_bytes(1 if len(body) < 0x100 else 2)
    return bytes((tag,) if len(body) < 0x80 else (tag, 0x80 + len(size))) + size + body
