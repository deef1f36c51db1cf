"""The sender's end of strew.client.copy.login.encryption."""

import base64
import ssl
from collections import deque
from collections.abc import Callable
from datetime import UTC, datetime
from functools import cache
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from strew.client.copy.login.encryption import START, Connection
from strew.errors import IntegrityError
from strew.security.certificates.pem import TlsBytes


class SenderTls:
    """The connection with one process on a host, which has said `ready`. `send` writes to its
    login. `lines` gets what it says, except lines of more than `line_bytes_max`."""

    def __init__(self, send: Callable[[bytes], None], line_bytes_max: int) -> None:
        self._send, self._line_bytes_max = send, line_bytes_max
        self._connection = Connection(_context(), is_server=True)
        self._as_text = False
        self._line = b""
        self.lines: deque[str] = deque()
        send(START)

    def send(self, data: bytes) -> None:
        """Send data inside TLS, as soon as the handshake is over."""
        self._connection.encrypt(data)
        self._flush()

    def on_event(self, event: dict[str, Any]) -> None:
        """Take an event `tls`. Raises IntegrityError if either end has got damaged data."""
        self._as_text = bool(event.get("reads_text"))
        try:
            data = self._connection.decrypt(base64.b64decode(str(event.get("data"))))
        except (OSError, ValueError) as error:
            raise IntegrityError(
                f"the remote shell has changed the data, or TLS fails there: {error}",
                hint="use one without a terminal, such as ssh -T",
            ) from None
        self._flush()
        *lines, rest = (self._line + data).split(b"\n")
        self._line = rest if len(rest) <= self._line_bytes_max else b""
        self.lines += (line.decode("utf-8", "replace") + "\n" for line in lines)

    def _flush(self) -> None:
        if records := self._connection.records():
            self._send(base64.encodebytes(records) if self._as_text else records)


@cache
def _context() -> ssl.SSLContext:
    """A context with a new certificate. TLS 1.3 needs one, though no host can verify it."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, "strew cp")])
    date = datetime(2000, 1, 1, tzinfo=UTC)
    certificate = x509.CertificateBuilder(name, name, key.public_key(), 1, date, date)
    chain = certificate.sign(key, SHA256()).public_bytes(Encoding.PEM)
    secret = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version, context.num_tickets = ssl.TLSVersion.TLSv1_3, 0
    TlsBytes(b"", chain, secret).load_into(context)
    return context
