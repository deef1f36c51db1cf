"""Translates TLS errors to errors with a reason and a hint.

With TLS 1.3 a client finishes its handshake before the server checks its certificate (RFC 8446,
section 4.4.2). So a refusal appears as an alert at the first read. A port without TLS may answer
with anything.
"""

import ssl

from strew.content.reference import Address
from strew.errors import DeniedError, PeerError, UnavailableError
from strew.regexes import regex

UNKNOWN_CA = "it does not know the CA of this certificate"

_ALERTS = {
    "ALERT_UNKNOWN_CA": (UNKNOWN_CA, "check that both certificates are from the same CA"),
    "ALERT_CERTIFICATE_EXPIRED": ("this certificate has expired", "renew it: strew key issue"),
    "ALERT_CERTIFICATE_REQUIRED": (
        "it requires a certificate",
        "give --tls-ca, --tls-cert and --tls-key",
    ),
    "ALERT_BAD_CERTIFICATE": ("it does not accept this certificate", "issue a new one"),
    "ALERT_UNSUPPORTED_CERTIFICATE": (
        "this certificate is not for TLS clients",
        "issue it with both purposes (serverAuth and clientAuth)",
    ),
    "ALERT_ACCESS_DENIED": (
        "it denies access to the name in this certificate",
        "issue one per node",
    ),
    "ALERT_PROTOCOL_VERSION": ("it does not speak TLS 1.3", "both ends need it"),
}
"""Alerts from the peer: parts of OpenSSL's names for them, and the reason and hint for each."""

_PLAIN = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "HTTP_REQUEST", "PACKET_LENGTH_TOO_LONG")
"""Errors for data that is not a TLS record."""

_NO_ISSUER = (18, 19, 20)
"""X509_V_ERR_DEPTH_ZERO_SELF_SIGNED_CERT, X509_V_ERR_SELF_SIGNED_CERT_IN_CHAIN and
X509_V_ERR_UNABLE_TO_GET_ISSUER_CERT_LOCALLY."""

_WORDS = regex(r"\[SSL[^\]]*\] (.+?) \(_ssl\.c:\d+\)")
"""OpenSSL's own words in the text of Python's errors."""

_NO_HANDSHAKE = (
    "perhaps the crypto policy or OPENSSL_CONF of one machine leaves out P-256, or something on "
    "the way changes the traffic"
)


def refusal(error: BaseException, whence: str) -> PeerError | None:
    """The error behind an exception from a connection, if TLS caused it. `whence` names the peer.
    Also looks at causes, as aiohttp wraps exceptions."""
    seen: BaseException | None = error
    for _ in range(8):
        if seen is None:
            return None
        seen = getattr(seen, "certificate_error", seen)  # aiohttp's wrapper
        if isinstance(seen, ssl.SSLCertVerificationError):
            return _not_verified(seen, whence)
        # not all arguments: one of aiohttp's names the context of a connection that was refused
        parts = seen.args if isinstance(seen, OSError) else ()
        text = " ".join(str(part) for part in parts if isinstance(part, str | OSError))
        if isinstance(seen, ssl.SSLError) or "SSL" in text:
            return _from_alert(text, whence)
        seen = seen.__cause__ or seen.__context__
    return None


def _words_in(text: str) -> str:
    return found[1] if (found := _WORDS.search(text)) else text[:160]


def is_of_unknown_authority(error: BaseException | None) -> bool:
    """Whether the peer has shown the certificate of an authority that is not known here."""
    error = getattr(error, "certificate_error", error)
    return isinstance(error, ssl.SSLCertVerificationError) and error.verify_code in _NO_ISSUER


def is_plain_answer(error: BaseException) -> bool:
    """Whether the peer has answered a TLS handshake with something else."""
    return any(part in str(getattr(error, "os_error", error)) for part in _PLAIN)


def not_pinned(address: Address) -> DeniedError:
    """The error of a machine whose join token pins another process than the one that answered."""
    return DeniedError(
        f"{address} is not the tracker that made this join token",
        hint="use the --join address that 'strew token new' printed",
    )


def _not_verified(error: ssl.SSLCertVerificationError, whence: str) -> PeerError:
    """The error for a peer's certificate that this side has refused."""
    reason = (error.verify_message or "not verified").rstrip(".")
    hint = "check that it belongs to this fleet and that its certificate is current"
    if "mismatch" in reason or "not valid for" in reason:
        hint = "issue its certificate with --host for this address"
    elif "not yet valid" in reason or "has expired" in reason:
        hint = "check the clocks of both machines, and that its certificate is current"
    return DeniedError(f"{whence}: its certificate was rejected: {reason}", hint=hint)


def _from_alert(text: str, whence: str) -> PeerError:
    for part, (reason, hint) in _ALERTS.items():
        if part in text:
            return DeniedError(f"{whence} refused: {reason}", hint=hint)
    if any(part in text for part in _PLAIN):
        return DeniedError(
            f"{whence} does not use TLS: {_words_in(text)}",
            hint="check the address; a proxy may be answering, and must pass TCP on unchanged",
        )
    hint = _NO_HANDSHAKE if "HANDSHAKE_FAILURE" in text or "SIGNATURE" in text else "try again"
    return UnavailableError(f"{whence}: TLS failed: {_words_in(text)}", hint=hint)
