"""The hand-made TLS certificate of a process, and its renewal.

The three files are checked every second: when one has changed, all are loaded again and used for
new connections; open ones are not affected. After two thirds of its lifetime the node renews the
certificate at a tracker, authenticated by the old one on the same connection. A process that issues
certificates renews its own.
"""

from __future__ import annotations

import asyncio
import datetime
import math
import ssl
from collections.abc import Awaitable, Callable

import msgspec
from cryptography import x509

from strew import clocks
from strew.agent.trust.profile import lacks_certificate
from strew.api.formats.problem import CONTENT_TYPE, Problem
from strew.api.formats.values import RenewedCertificate
from strew.errors import (
    ConfigurationError,
    DeniedError,
    NotFoundError,
    StrewError,
)
from strew.logs import Logger
from strew.security.certificates.authority import Authority, request_of
from strew.security.certificates.credentials import TlsCredentials, TlsFiles, load
from strew.security.certificates.eviction import Evictions
from strew.security.certificates.files import write_public
from strew.security.certificates.identity import Certified
from strew.security.certificates.parsing import certified_by
from strew.settings.settings import Settings
from strew.tasks import in_thread, next_beat

LOOK_EVERY_S = 1.0
"""How often the files are checked, by three `stat` calls. Higher: a replaced certificate is used
later."""

RENEW_RETRY_RATIO = 1 / 32
"""Wait between two attempts to renew, as a share of the certificate's lifetime: five hours for a
week."""

RENEW_RETRY_MIN_S = 1.0
"""Shortest wait between two attempts, for certificates that last seconds, as in tests."""

REFUSED_HINT = "give --profile strict with --tls-ca, --tls-cert and --tls-key"

Issuer = Callable[[bytes], Awaitable[bytes]]
"""Sends a certificate request to an issuer; gives the certificate. Raises StrewError."""

_log = Logger(__name__)


class Tls(msgspec.Struct, frozen=True):
    """Gives clients the TLS context of the present certificate."""

    security: Security
    is_named: bool

    @property
    def context(self) -> ssl.SSLContext:
        """The client context: for a configured address, or for one learned from other machines."""
        return self.security.named if self.is_named else self.security.met


class Security:
    """The certificate of a process, and its TLS contexts."""

    def __init__(self, files: TlsFiles, authority: Authority | None) -> None:
        """Raises ConfigurationError if the files are not valid."""
        self.files = files
        self.authority = authority
        self.evictions = Evictions()
        self._stamp = files.stamp()
        self._credentials = load(files, clocks.utc_now(), self.evictions)
        self.plain_answer = _plain_answer()
        self.for_named = Tls(self, True)
        self.for_met = Tls(self, False)
        if authority is not None and not authority.issued(self._credentials.certificate):
            raise ConfigurationError(
                f"certificate {str(files.certificate)!r} was not issued by the CA in --tls-issuer",
                hint="a CA renews only the certificates that it issued",
            )

    @classmethod
    def from_settings(cls, settings: Settings) -> Security | None:
        """Load the certificate that the settings name, or return None in profile lab. Raises
        ConfigurationError if a setting is missing, or is set but not used."""
        named = {
            "tls-ca": settings.tls_ca,
            "tls-cert": settings.tls_cert,
            "tls-key": settings.tls_key,
        }
        if settings.profile != "strict":
            given = [key for key, path in named.items() if path is not None]
            if given:
                raise ConfigurationError(
                    f"{given[0]} is set, but only profile strict takes hand-made certificates",
                    hint="use --profile strict, or remove the setting",
                )
            return None
        for key, path in named.items():
            if path is None:
                raise lacks_certificate(key)
        assert settings.tls_ca and settings.tls_cert and settings.tls_key
        files = TlsFiles(settings.tls_ca, settings.tls_cert, settings.tls_key)
        issuer = settings.tls_issuer
        return cls(files, Authority.open(issuer) if issuer is not None else None)

    @property
    def certified(self) -> Certified:
        """The identity in the certificate."""
        return self._credentials.certified

    @property
    def until(self) -> datetime.datetime:
        """When the certificate expires."""
        return self._credentials.certificate.not_valid_after_utc

    @property
    def is_late(self) -> bool:
        """Whether two attempts to renew it have failed."""
        credentials = self._credentials
        retries_s = 2 * RENEW_RETRY_RATIO * credentials.life_s
        return clocks.utc_now().timestamp() > credentials.renew_at_s + retries_s

    @property
    def server(self) -> ssl.SSLContext:
        """The context for incoming connections. An issuer also admits those without a certificate,
        so that machines can enrol."""
        context = self._credentials.server
        if self.authority is not None:
            context.verify_mode = ssl.CERT_OPTIONAL
        return context

    @property
    def named(self) -> ssl.SSLContext:
        """The context for configured addresses."""
        return self._credentials.named

    @property
    def met(self) -> ssl.SSLContext:
        """The context for addresses learned from other machines."""
        return self._credentials.met

    # --- issuing ---------------------------------------------------------------------------------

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

    # --- renewing --------------------------------------------------------------------------------

    async def keep(self, issuer: Issuer) -> None:
        """Load changed files and renew the certificate in time, until cancelled."""
        next_try_s = -math.inf  # by the monotonic clock
        while True:
            await next_beat(LOOK_EVERY_S)
            self._reload_if_changed()
            now_s = clocks.utc_now().timestamp()
            if not self._is_due(now_s) or clocks.monotonic_s() < next_try_s:
                continue
            left_s = self._credentials.ends_s - now_s
            life_s = self._credentials.life_s
            next_try_s = clocks.monotonic_s() + max(RENEW_RETRY_RATIO * life_s, RENEW_RETRY_MIN_S)
            try:
                await self._renew(issuer)
            except StrewError as error:
                _log.warning(
                    "certificate not renewed",
                    file=str(self.files.certificate),
                    hours_left=round(left_s / 3600, 2),
                    reason=error.message,
                    hint=error.hint,
                )
            else:
                if self.authority is not None:  # its clock may be corrected at any moment
                    next_try_s = -math.inf

    def _is_due(self, now_s: float) -> bool:
        """Whether to renew the certificate. An issuer also replaces one that is not valid yet: it
        made that while its clock was ahead."""
        begins_s = self._credentials.certificate.not_valid_before_utc.timestamp()
        is_early = self.authority is not None and now_s < begins_s
        return is_early or now_s >= self._credentials.renew_at_s

    async def _renew(self, issuer: Issuer) -> None:
        request = request_of(self._credentials.key_pem)
        if self.authority is not None:
            certificate = self.authority.renew(
                request, self._credentials.certificate, clocks.utc_now()
            )
        else:
            certificate = await issuer(request)
        await in_thread(self._save, certificate)
        _log.info(
            "certificate renewed",
            file=str(self.files.certificate),
            until=f"{self.until:%F %T}",
        )

    def _save(self, certificate: bytes) -> None:
        """Save a new certificate. Raises ConfigurationError if it is not valid, and DiskError if it
        cannot be written."""
        files = self.files
        beside = files.certificate.with_name(f"{files.certificate.name}.new")
        write_public(beside, certificate)
        try:
            self._checked(TlsFiles(files.ca, beside, files.key))
        finally:
            beside.unlink(missing_ok=True)
        write_public(files.certificate, certificate)
        self._load()

    def _reload_if_changed(self) -> None:
        """Load changed files; if they are not valid, log that once and keep the old certificate."""
        stamp = self.files.stamp()
        if stamp == self._stamp:
            return
        try:
            self._load()
        except StrewError as error:
            self._stamp = stamp
            _log.error("cannot load the new certificate", reason=error.message, hint=error.hint)
        else:
            _log.info("new certificate loaded", until=f"{self.until:%F %T}")

    def _load(self) -> None:
        stamp = self.files.stamp()
        self._credentials, self._stamp = self._checked(self.files), stamp

    def _checked(self, files: TlsFiles) -> TlsCredentials:
        """Load files that may replace those in use. Raises ConfigurationError if they are not
        valid."""
        new = load(files, clocks.utc_now(), self.evictions)
        if new.certified != self._credentials.certified:
            raise ConfigurationError(
                f"certificate {str(files.certificate)!r} is for another peer",
                hint="restart the process to use it",
            )
        return new


def _plain_answer() -> bytes:
    problem = Problem(
        type=f"urn:strew:{DeniedError.code}",
        title="Forbidden",
        status=403,
        detail="this fleet uses profile strict: TLS 1.3 with client certificates only",
        code=DeniedError.code,
        hint=REFUSED_HINT,
    )
    body = msgspec.json.encode(problem)
    head = (
        f"HTTP/1.1 403 Forbidden\r\nContent-Type: {CONTENT_TYPE}\r\n"
        f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
    )
    return head.encode() + body
