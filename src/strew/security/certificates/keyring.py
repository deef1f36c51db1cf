"""The TLS contexts of a process or command.

A process shows its certificate, and accepts only those of its authority. A client that shows none
needs a token. Only TLS 1.3 is used (RFC 8446). Sessions are not resumed, so each connection shows
its certificate. Contexts are made when they are first used, and open connections keep theirs, so a
renewal interrupts nothing.
"""

from __future__ import annotations

import hmac
import ssl
from collections.abc import Awaitable, Callable
from typing import Any

from strew.content.reference import Address
from strew.errors import ConfigurationError, DeniedError, StrewError
from strew.protocol.addresses import parse_ip
from strew.security.certificates.identity import TRACKER_HOST, Certified
from strew.security.certificates.pem import TlsBytes, TlsFiles

Certify = Callable[[Address], Awaitable[TlsFiles | TlsBytes | None]]
"""Gets a command its certificate for the fleet at an address. Raises StrewError."""

KEY_EXCHANGE, POST_QUANTUM_SINCE = "prime256v1", (3, 5)
"""Clients offer P-256, which every server has (RFC 8446, section 9.1) and which is as strong as the
certificates. Some systems prefer P-384, with which a handshake takes five times the processor time.
From this version on OpenSSL chooses, so that its post-quantum key exchange is not lost."""

_UNNUMBERED_HOST = b"\0\x13fleet.strew.invalid"
"""The server name, after its length, that a strew without a protocol number asks for."""


class _NamedConnection(ssl.SSLObject):
    hosts: tuple[str, ...] = ()

    def do_handshake(self) -> None:
        super().do_handshake()
        shown: Any = self.getpeercert()
        names = {_canonical(name) for _, name in shown.get("subjectAltName", ())}
        if names and names.isdisjoint((TRACKER_HOST, *map(_canonical, self.hosts))):
            reason = "it belongs to a node at another address; name a node by its IP address"
            error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, reason)
            error.verify_code, error.verify_message = 0, reason
            raise error


def _canonical(host: str) -> str:
    return str(parse_ip(host.strip()) or host.lower())


class Keyring:
    """Holds the certificates of a process, and builds its TLS contexts. `pin` identifies the
    authority (strew.security.access.tokens). `holder` is whose certificate `certify` will give.
    `recheck` asks the tracker about that holder, and raises its refusal. `fall_back` gives another
    certificate for a fleet that does not know the authority of this one. If the own certificate
    `is_hand_made`, the process takes nothing without TLS, and no client without a certificate."""

    def __init__(
        self,
        files: TlsFiles | TlsBytes | None = None,
        *,
        pin: bytes = b"",
        holder: Certified | None = None,
        certify: Certify | None = None,
        recheck: Certify | None = None,
        fall_back: Certify | None = None,
        is_hand_made: bool = False,
        new_context: Callable[[int], ssl.SSLContext] = ssl.SSLContext,
    ) -> None:
        self.pin, self.holder = pin, holder
        self.is_hand_made = is_hand_made
        self._needs_certificate = is_hand_made
        self.files: TlsBytes | None = None
        """The own certificate."""
        self.authority = ""
        """The certificate of the pinned authority in PEM, once it is known."""
        self.for_refusals: Callable[[], ssl.SSLContext] | None = None
        """Gives the context of strew.security.certificates.unnumbered while a fleet key counts."""
        self._certify, self._recheck, self._fall_back = certify, recheck, fall_back
        self._new_context = new_context
        self._own: ssl.SSLContext | None = None
        self._client: ssl.SSLContext | None = None
        self._issuer_client: ssl.SSLContext | None = None
        self._named: dict[tuple[str, ...], tuple[ssl.SSLContext, ssl.SSLContext]] = {}
        """By hosts: the client context at that time, and the one that checks the hosts."""
        if files is not None:
            self.use(files)

    def use(self, files: TlsFiles | TlsBytes) -> None:
        """Take an own certificate. Raises ConfigurationError, and changes nothing, if its parts do
        not fit together."""
        pem = files.read()
        own = None if self._certify else self._server_context(pem)  # few commands listen
        self._own, self._client, self.files = own, self._client_context(pem), pem
        self._issuer_client = None

    def admit_applicants(self) -> None:
        """Take clients without a certificate also with a hand-made one, so that they can enrol."""
        assert self._own is not None
        self._needs_certificate, self._own.verify_mode = False, ssl.CERT_OPTIONAL

    def trust(self, authority: str) -> None:
        """Accept the certificates of the authority that has the pin."""
        self.authority, self._client, self._issuer_client = authority, None, None

    async def certify(self, address: Address) -> bool:
        """Get a certificate for the fleet at an address, unless there is one. Returns whether
        there is one afterwards. Raises StrewError."""
        if self.files is None and self._certify and (files := await self._certify(address)):
            try:
                self.use(files)
            except ConfigurationError:  # its files are damaged, or are being replaced
                if self._recheck is None or not (files := await self._recheck(address)):
                    raise
                self.use(files)
        return self.files is not None

    async def fall_back(self, address: Address) -> bool:
        """Take another certificate, as the process at an address is of another authority. Returns
        whether there was one. Raises DeniedError with the reason why there is none."""
        if self._fall_back is None or not (files := await self._fall_back(address)):
            return False
        self.use(files)
        return True

    async def recheck(self, address: Address) -> bool:
        """Find out why the process at an address has closed a connection without an answer. Raises
        DeniedError if the reason is that the own certificate has ended. Returns True if that was
        outdated, and a new one is in use: the process has then refused the connection before any
        request."""
        if self.files is None or self._recheck is None:
            return False
        try:
            files = await self._recheck(address)
        except DeniedError:
            raise
        except (StrewError, OSError):
            return False  # no answer says nothing about the certificate
        from strew.security.certificates.parsing import is_outdated_by  # slow to load

        if files is None or not is_outdated_by(self.files.chain, files.read().chain):
            return False
        self.use(files)
        return True

    def secret(self, label: bytes) -> bytes:
        """32 bytes that only this process can compute."""
        assert self.files is not None
        return hmac.digest(self.files.key, b"strew process 1\0" + label, "sha256")

    # --- contexts --------------------------------------------------------------------------------

    @property
    def server(self) -> ssl.SSLContext | None:
        """The TLS context for accepted connections; None without an own certificate."""
        if self._own is None and self.files is not None:
            self._own = self._server_context(self.files)
        return self._own

    def server_for(self, hello: bytes) -> ssl.SSLContext | None:
        """Like `server`, for a connection that begins with these bytes."""
        if self.for_refusals is not None and _UNNUMBERED_HOST in hello:
            return self.for_refusals()
        return self.server

    @property
    def client(self) -> ssl.SSLContext:
        """The TLS context for connections to any process of the fleet. Addresses are not
        compared."""
        if self._client is None:
            self._client = self._client_context(self.files)
        return self._client

    def client_for(self, *hosts: str) -> ssl.SSLContext:
        """The TLS context for an address that a person has named. The certificate must be that of
        an issuer, or name one of these hosts, so that no node can answer in their place."""
        if self._named.get(hosts, (None,))[0] is not self.client:
            context = self._client_context(self.files)
            context.sslobject_class = type("Named", (_NamedConnection,), {"hosts": hosts})
            self._named[hosts] = self.client, context
        return self._named[hosts][1]

    @property
    def issuer_client(self) -> ssl.SSLContext:
        """The TLS context for a token, to be used with the server name TRACKER_HOST. It accepts
        only an issuer of the pinned authority."""
        if self._issuer_client is None:
            self._issuer_client = context = self._client_context(self.files)
            context.check_hostname, context.hostname_checks_common_name = True, False
        return self._issuer_client

    @property
    def checking_client(self) -> ssl.SSLContext:
        """`client_for` any address, with hand-made certificates: they must name that address."""
        if self._named.get((), (None,))[0] is not self.client:
            context = self._client_context(self.files)
            context.check_hostname = True
            self._named[()] = self.client, context
        return self._named[()][1]

    def _server_context(self, files: TlsBytes) -> ssl.SSLContext:
        context = self._context(ssl.PROTOCOL_TLS_SERVER, files)
        # the gate admits tokens without a certificate
        context.verify_mode = ssl.CERT_REQUIRED if self._needs_certificate else ssl.CERT_OPTIONAL
        return context

    def _client_context(self, files: TlsBytes | None) -> ssl.SSLContext:
        context = self._context(ssl.PROTOCOL_TLS_CLIENT, files)
        if self.authority:
            context.load_verify_locations(cadata=self.authority)
        return context

    def _context(self, protocol: int, files: TlsBytes | None) -> ssl.SSLContext:
        context = self._new_context(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0
        elif ssl.OPENSSL_VERSION_INFO < POST_QUANTUM_SINCE:
            context.set_ecdh_curve(KEY_EXCHANGE)
        if files is not None:
            try:
                files.load_into(context)
            except (OSError, ValueError) as error:
                raise ConfigurationError(f"cannot load the certificate: {error}") from None
        return context
