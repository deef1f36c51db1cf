"""What the setting `profile` asks of a process at its start. The code for certificates takes long
to import, so it is loaded only if the settings name one."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strew import clocks
from strew.errors import UnavailableError
from strew.settings.settings import Settings

if TYPE_CHECKING:
    from strew.agent.trust.hand_made import HandMade


def asks_for_token(settings: Settings) -> bool:
    """Whether publishing needs a token besides the fleet key, even at the tracker's machine."""
    return settings.publish_token or settings.tls_cert is not None


def asks_for_signatures(settings: Settings) -> bool:
    """Whether bearer tokens are not enough to change something. Inside TLS nobody can copy them."""
    return settings.signed_requests and settings.profile == "lab"


def hand_made_for(settings: Settings) -> HandMade | None:
    """The hand-made certificate that the settings name, if they do. Raises
    ConfigurationError if a setting is missing, or is set but not used."""
    files = (settings.tls_ca, settings.tls_cert, settings.tls_key)
    if not any(files):
        return None
    from strew.agent.trust.hand_made import HandMade

    return HandMade.from_settings(settings)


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
