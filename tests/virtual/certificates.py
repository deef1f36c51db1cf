"""The seam for the dates of certificates. OpenSSL would judge them by the real clock, so it is told
to ignore them, and they are compared with the machine's clock after the handshake."""

import ssl
import time
from collections.abc import Callable
from typing import Any

from tests.virtual.threads import Replacements

NO_CHECK_TIME = 0x200000
"""X509_V_FLAG_NO_CHECK_TIME."""


def replacements(checks_dates: Callable[[], bool]) -> Replacements:
    wrap, shake = ssl.SSLContext.wrap_bio, ssl.SSLObject.do_handshake

    def wrap_bio(context: ssl.SSLContext, *arguments: Any, **named: Any) -> ssl.SSLObject:
        flags = context.verify_flags
        context.verify_flags |= NO_CHECK_TIME
        try:
            return wrap(context, *arguments, **named)  # the connection copies the flags
        finally:
            context.verify_flags = flags

    def do_handshake(connection: ssl.SSLObject) -> None:
        shake(connection)
        context = connection.context
        is_verified = connection.server_side or context.verify_mode != ssl.CERT_NONE
        if checks_dates() and is_verified and not context.verify_flags & NO_CHECK_TIME:
            for certificate in connection._sslobj.get_verified_chain() or ():
                _check_dates(certificate.get_info())

    return {(ssl.SSLContext, "wrap_bio"): wrap_bio, (ssl.SSLObject, "do_handshake"): do_handshake}


def _check_dates(certificate: dict[str, Any]) -> None:
    """Raises the error that OpenSSL would raise."""
    if time.time() < ssl.cert_time_to_seconds(certificate["notBefore"]):
        code, reason = 9, "certificate is not yet valid"
    elif time.time() > ssl.cert_time_to_seconds(certificate["notAfter"]):
        code, reason = 10, "certificate has expired"
    else:
        return
    error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, f"certificate verify failed: {reason}")
    error.verify_code, error.verify_message = code, reason
    raise error
