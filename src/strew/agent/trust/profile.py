"""What the setting `profile` asks of a process at its start. The code for certificates takes long
to import, so a process without TLS never loads it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strew import clocks
from strew.errors import UnavailableError
from strew.settings.settings import Settings

if TYPE_CHECKING:
    from strew.agent.trust.securing import Security


def security_for(settings: Settings) -> Security | None:
    """The certificate that the settings name, or None in a profile without TLS. Raises
    ConfigurationError if a setting is missing, or is set but not used."""
    files = (settings.tls_ca, settings.tls_cert, settings.tls_key, settings.tls_issuer)
    if settings.profile != "strict" and not any(files):
        return None
    from strew.agent.trust.securing import Security

    return Security.from_settings(settings)


def require_valid_today(settings: Settings) -> None:
    """Raises UnavailableError if the certificate of this machine, or its CA, is not valid at the
    machine's present date. The date may be wrong for a while after booting, so a service ends with
    an exit code after which it is started again."""
    if settings.profile != "strict" or settings.tls_cert is None or settings.tls_ca is None:
        return
    from cryptography import x509

    from strew.security.certificates.parsing import UNREADABLE

    now = clocks.utc_now()
    for path, needs in ((settings.tls_cert, all), (settings.tls_ca, any)):
        try:
            found = x509.load_pem_x509_certificates(path.read_bytes())
        except (OSError, *UNREADABLE):
            return  # whoever loads the files says what is wrong with them
        if not needs(
            certificate.not_valid_before_utc <= now < certificate.not_valid_after_utc
            for certificate in found
        ):
            since = min(certificate.not_valid_before_utc for certificate in found)
            until = min(certificate.not_valid_after_utc for certificate in found)
            reason = "has expired" if now >= until else "is not valid yet"
            raise UnavailableError(
                f"certificate {str(path)!r} {reason}: it is valid from {since:%F} to {until:%F}, "
                f"and this machine's date is {now:%F}",
                hint="set the clock, or issue a new one: strew key issue NAME --ca DIR",
            )
