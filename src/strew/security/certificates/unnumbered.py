"""The certificate with which a strew without a protocol number can be told why it is refused.

If such a client has only a fleet key, it ends the TLS handshake unless it sees exactly the
certificate that it computes from that key. No process of this protocol trusts that certificate,
and the client's own is not asked for, so the connection counts as that of a stranger.
"""

import ssl
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from strew.security.certificates.pem import TlsBytes
from strew.security.fleet_key import FleetKey


def context_for_refusals(key: FleetKey) -> ssl.SSLContext:
    """A server's TLS context that shows this certificate."""
    private = Ed25519PrivateKey.from_private_bytes(key.proof(b"tls server"))
    name = x509.Name.from_rfc4514_string("CN=strew fleet")
    begin, end = datetime(1950, 1, 1, tzinfo=UTC), datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
    draft = x509.CertificateBuilder(name, name, private.public_key(), 1, begin, end)
    chain = draft.sign(private, None).public_bytes(Encoding.PEM)
    secret = private.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version, context.num_tickets = ssl.TLSVersion.TLSv1_3, 0
    TlsBytes(b"", chain, secret).load_into(context)
    return context
