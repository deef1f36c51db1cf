"""A hand-made certificate as the source of a process's identity (strew.security.members.keeper).

Its three files are a person's, so the memory follows them. After two thirds of its lifetime, a node
renews the certificate at a tracker, authenticated by the old one on the same connection. A process
that issues certificates renews its own.
"""

from __future__ import annotations

import asyncio
import datetime
from collections.abc import Awaitable, Callable

from cryptography import x509

from strew import clocks
from strew.api.formats.values import RenewedCertificate
from strew.errors import ConfigurationError, NotFoundError, UnavailableError
from strew.security.certificates.authority import Authority, request_of
from strew.security.certificates.credentials import TlsCredentials, load
from strew.security.certificates.eviction import Evictions
from strew.security.certificates.files import write_public
from strew.security.certificates.identity import RENEW_AT_RATIO, Certified, is_due
from strew.security.certificates.parsing import UNREADABLE, certified_by
from strew.security.certificates.pem import TlsBytes, TlsFiles
from strew.settings.settings import Settings
from strew.tasks import in_thread

LATE_RATIO = 1 / 16
"""A renewal is late by this share of the certificate's lifetime: ten hours for a week."""

Renewer = Callable[[bytes], Awaitable[bytes]]
"""Sends a certificate request to an issuer, and returns the certificate. Raises StrewError."""


async def _nobody(_request: bytes) -> bytes:
    raise NotFoundError("no known tracker issues certificates")


class HandMade:
    """The certificate that the settings name, and the keyring that presents it."""

    def __init__(self, files: TlsFiles, authority: Authority | None) -> None:
        """Load the certificate. Raises ConfigurationError if the files are not valid."""
        self.files = files
        self.authority = authority
        self.evictions = Evictions()
        self.renewer: Renewer = _nobody
        self._stamp = files.stamp()
        self._credentials = load(files, clocks.utc_now(), self.evictions)
        self._unsaved = b""
        """A renewed certificate that the disk has refused."""
        self.keyring = self._credentials.keyring
        if authority is not None:
            if not authority.issued(self.certificate):
                raise ConfigurationError(
                    f"certificate {str(files.certificate)!r} was not issued by the CA in "
                    "--tls-issuer",
                    hint="a CA renews only the certificates that it issued",
                )
            self.keyring.admit_applicants()

    @classmethod
    def from_settings(cls, settings: Settings) -> HandMade:
        """Load the certificate that the settings name. Raises ConfigurationError if a setting is
        missing."""
        named = {
            "tls-ca": settings.tls_ca,
            "tls-cert": settings.tls_cert,
            "tls-key": settings.tls_key,
        }
        for key, path in named.items():
            if path is None:
                raise ConfigurationError(
                    f"a hand-made certificate also needs --{key}",
                    hint="'strew key ca' and 'strew key issue' make the three files; instead of "
                    "them a node can use a join token, and a command --token",
                )
        assert settings.tls_ca and settings.tls_cert and settings.tls_key
        files = TlsFiles(settings.tls_ca, settings.tls_cert, settings.tls_key)
        issuer = settings.tls_issuer
        return cls(files, Authority.open(issuer) if issuer is not None else None)

    def renewed_by(self, renewer: Renewer) -> HandMade:
        """Have `renewer` issue the next certificates, and return this source."""
        self.renewer = renewer
        return self

    @property
    def certified(self) -> Certified:
        """The identity in the certificate."""
        return self._credentials.certified

    @property
    def until(self) -> datetime.datetime:
        """When the certificate expires."""
        return self.certificate.not_valid_after_utc

    @property
    def is_late(self) -> bool:
        """Whether the certificate should have been renewed some time ago."""
        since = self.certificate.not_valid_before_utc
        return clocks.utc_now() > since + (RENEW_AT_RATIO + LATE_RATIO) * (self.until - since)

    def reissue(self, request: bytes, transport: asyncio.BaseTransport) -> RenewedCertificate:
        """Renew the client certificate of a connection. Raises DeniedError or UsageError if the
        request is refused, and NotFoundError if this process issues no certificates."""
        if self.authority is None:
            raise NotFoundError(
                "this process issues no certificates", hint="start it with --tls-issuer DIR"
            )
        shown = transport.get_extra_info("ssl_object").getpeercert(binary_form=True)
        current = x509.load_der_x509_certificate(shown)
        pem = self.authority.renew(request, current, clocks.utc_now())
        until = x509.load_pem_x509_certificate(pem).not_valid_after_utc
        return RenewedCertificate(pem, certified_by(current).digits, f"{until:%FT%TZ}")

    # --- strew.security.members.keeper.CertificateSource ------------------------------------------

    @property
    def certificate(self) -> x509.Certificate:
        return self._credentials.certificate

    @property
    def pem(self) -> TlsBytes:
        return self._credentials.pem

    def is_saved(self) -> bool:
        return not self._unsaved and self._stamp == self.files.stamp()

    def reconcile(self) -> None:
        """Load the files if somebody has changed them, or else save the renewed certificate. Files
        that are not valid change nothing, and are tried again."""
        stamp = self.files.stamp()
        if stamp != self._stamp:
            self._credentials = self._checked()
        elif self._unsaved:
            write_public(self.files.certificate, self._unsaved)
            stamp = self.files.stamp()
        self._stamp, self._unsaved = stamp, b""

    def has_news(self) -> bool:
        return False

    def wants(self) -> bool:
        """Whether to renew the certificate now. Only an issuer can renew a certificate that is not
        valid yet."""
        now = clocks.utc_now()
        is_early = now < self.certificate.not_valid_before_utc
        return self.authority is not None if is_early else is_due(self.certificate, now)

    async def ask(self) -> None:
        if not self.wants():  # somebody has replaced the files meanwhile
            return
        request = request_of(self.pem.key)
        if self.authority is not None:
            renewed = self.authority.renew(request, self.certificate, clocks.utc_now())
        else:
            renewed = await self.renewer(request)
        self._credentials, self._unsaved = await in_thread(self._checked, renewed), renewed

    def _checked(self, renewed: bytes | None = None) -> TlsCredentials:
        """Load what may replace the certificate in use. Raises ConfigurationError if it is not
        valid."""
        new = load(self.files, clocks.utc_now(), self.evictions, renewed)
        if new.certified != self.certified:
            raise ConfigurationError(
                f"certificate {str(self.files.certificate)!r} is for another peer",
                hint="restart the process to use it",
            )
        return new


def require_valid_today(settings: Settings) -> None:
    """Raises UnavailableError if the certificate of this machine, or its CA, is not valid at the
    machine's present date. The date may be wrong for a while after booting, so a service ends with
    an exit code after which it is started again."""
    if settings.tls_cert is None or settings.tls_ca is None:
        return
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
