"""The TLS contexts of a process or command.

It may have two identities: the one that follows from the fleet key
(strew.security.certificates.derived), and its own, from the tracker's authority or made by hand.

    state      as a server it shows                  as a client it accepts
    unlocked   a derived one if asked for it,        both
               else its own
    locked     its own, and asks for the client's    only certificates of the authority

So the server decides, and a client need not know whether the fleet is locked. Only TLS 1.3 is used
(RFC 8446). Sessions are not resumed, so each connection shows its certificate. Contexts are made
when they are first used, and open connections keep theirs, so a renewal interrupts nothing.
"""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable
from functools import cached_property
from typing import Any, Literal

from strew.content.reference import Address
from strew.errors import ConfigurationError, DeniedError, StrewError
from strew.fleet_key import FleetKey
from strew.protocol.addresses import parse_ip
from strew.security.certificates import derived
from strew.security.certificates.identity import TRACKER_HOST, Certified
from strew.security.certificates.pem import TlsBytes, TlsFiles

FleetState = Literal["encrypted", "locked"]
"""The state of a fleet. A lock cannot be undone."""

Certify = Callable[[Address], Awaitable[TlsFiles | TlsBytes | None]]
"""Gets a command its certificate for the locked fleet at an address. Raises StrewError."""

KEY_EXCHANGE, POST_QUANTUM_SINCE = "prime256v1", (3, 5)
"""Clients offer P-256, which every server has (RFC 8446, section 9.1) and which is as strong as the
certificates. Some systems prefer P-384, with which a handshake takes five times the processor time.
From this version on OpenSSL chooses, so that its post-quantum key exchange is not lost."""

_ASKED_FOR = "strew_server_name"


def asked_for_derived(connection: ssl.SSLObject) -> bool:
    """Whether the client of an accepted connection has asked for the derived certificate, as only
    strew does."""
    return getattr(connection, _ASKED_FOR, None) in (derived.ED25519_HOST, derived.P256_HOST)


class _NamedConnection(ssl.SSLObject):
    host = ""

    def do_handshake(self) -> None:
        super().do_handshake()
        shown: Any = self.getpeercert()
        names = {_canonical(name) for _, name in shown.get("subjectAltName", ())}
        if names and names.isdisjoint((TRACKER_HOST, _canonical(self.host))):
            reason = "it belongs to a node at another address; name a node by its IP address"
            error = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, reason)
            error.verify_code, error.verify_message = 0, reason
            raise error


def _canonical(host: str) -> str:
    return str(parse_ip(host.strip()) or host.lower())


class Keyring:
    """Holds the certificates of a process, and builds its TLS contexts. Without a `key`, only
    certificates of the authority are accepted. `pin` identifies that authority
    (strew.security.access.tokens). `holder` is whose certificate `certify` will give. `recheck`
    asks the tracker about that holder, and raises its refusal. If the own certificate
    `is_hand_made`, the process takes nothing without TLS, and no client without a certificate."""

    def __init__(
        self,
        key: FleetKey | None,
        state: FleetState = "encrypted",
        *,
        pin: bytes = b"",
        holder: Certified | None = None,
        certify: Certify | None = None,
        recheck: Certify | None = None,
        is_hand_made: bool = False,
        new_context: Callable[[int], ssl.SSLContext] = ssl.SSLContext,
    ) -> None:
        self.key, self.state, self.pin, self.holder = key, state, pin, holder
        self.is_hand_made = is_hand_made
        self._needs_certificate = is_hand_made
        self.files: TlsBytes | None = None
        """The own certificate."""
        self.authority = ""
        """The certificate of the pinned authority in PEM, once it is known."""
        self.vouched = ""
        """Further certificates in PEM that a process of that authority has named."""
        self._certify, self._recheck = certify, recheck
        self._new_context = new_context
        self._own: ssl.SSLContext | None = None
        self._client: ssl.SSLContext | None = None
        self._named: dict[tuple[str, bool], tuple[ssl.SSLContext, ssl.SSLContext]] = {}
        """By host: the client context at that time, and the one that checks the host."""

    @property
    def is_locked(self) -> bool:
        return self.state == "locked"

    @property
    def takes_derived(self) -> bool:
        """Whether the fleet key is enough for a server to prove itself."""
        return self.key is not None and not self.is_locked

    @cached_property
    def pins_authority(self) -> bool:
        """Whether the pin tells more of a server than the fleet key does."""
        return bool(self.pin) and all(self.pin != each.pin for each in self._derived)

    @cached_property
    def _derived(self) -> tuple[derived.Derived, ...]:
        key = self.key
        return (derived.with_ed25519(key), derived.with_p256(key)) if key is not None else ()

    @cached_property
    def _usable(self) -> tuple[derived.Derived, ...]:
        """The derived certificates that the TLS of this system takes, the preferred one first."""
        return self._derived if derived.tls_has_ed25519() else self._derived[1:]

    @property
    def derived(self) -> bytes:
        """The derived certificate with Ed25519, in DER; empty without a key."""
        return self._derived[0].certificate if self._derived else b""

    @property
    def all_derived(self) -> tuple[bytes, ...]:
        """The derived certificates in DER."""
        return tuple(each.certificate for each in self._derived)

    @property
    def derived_pin(self) -> bytes:
        """What the tokens of this process pin if it has no authority."""
        return self._usable[0].pin

    def lock(self) -> None:
        """Use the contexts of a locked fleet for new connections."""
        self.state, self._client = "locked", None

    def use(self, files: TlsFiles | TlsBytes) -> None:
        """Take an own certificate. Raises ConfigurationError, and changes nothing, if its parts do
        not fit together."""
        pem = files.read()
        own = self._context(ssl.PROTOCOL_TLS_SERVER, pem)
        # the gate admits tokens without a certificate
        own.verify_mode = ssl.CERT_REQUIRED if self._needs_certificate else ssl.CERT_OPTIONAL
        self._own, self._client, self.files = own, self._client_context(pem), pem

    def admit_applicants(self) -> None:
        """Take clients without a certificate also with a hand-made one, so that they can enrol."""
        assert self._own is not None
        self._needs_certificate, self._own.verify_mode = False, ssl.CERT_OPTIONAL

    def trust(self, authority: str) -> None:
        """Accept the certificates of the authority that has the pin."""
        self.authority, self._client = authority, None

    def trust_too(self, vouched: str) -> None:
        """Accept these certificates as well, except at an address that a person has named. Raises
        SSLError if they cannot be read."""
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=vouched or "none")
        self.vouched, self._client = vouched, None

    async def certify(self, address: Address) -> bool:
        """Use the own certificate, because the process at an address is locked. A command gets its
        certificate now. Returns whether there is one. Connections from before the lock have not
        shown it, so there is a new client context. Raises StrewError."""
        files: TlsFiles | TlsBytes | None = self.files
        if files is None and self._certify is not None:
            files = await self._certify(address)
        if files is not None:
            self.use(files)
        return files is not None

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

    # --- contexts --------------------------------------------------------------------------------

    @property
    def server(self) -> ssl.SSLContext | None:
        """The TLS context for accepted connections; None if the fleet is locked and there is no own
        certificate."""
        return self._own if self.is_locked else self._unlocked_server

    @property
    def client(self) -> ssl.SSLContext:
        """The TLS context for connections to any process of the fleet. Addresses are not
        compared."""
        if self._client is None:
            self._client = self._client_context(self.files)
            if self.vouched:
                self._client.load_verify_locations(cadata=self.vouched)
        return self._client

    def client_for(self, host: str, *, is_pinned: bool = False) -> ssl.SSLContext:
        """The TLS context for an address that a person has named. A certificate of the authority
        must be that of a tracker, or have been issued for that address, so that no node can answer
        in their place. If it `is_pinned`, the derived certificate is refused."""
        if self._named.get((host, is_pinned), (None,))[0] is not self.client:
            context = self._client_context(self.files, is_pinned=is_pinned)
            context.sslobject_class = type("Named", (_NamedConnection,), {"host": host})
            self._named[host, is_pinned] = self.client, context
        return self._named[host, is_pinned][1]

    @property
    def checking_client(self) -> ssl.SSLContext:
        """`client_for` any address, with hand-made certificates: they must name that address."""
        if self._named.get(("", False), (None,))[0] is not self.client:
            context = self._client_context(self.files)
            context.check_hostname = True
            self._named["", False] = self.client, context
        return self._named["", False][1]

    @property
    def server_name(self) -> str | None:
        """The server name that a client asks for in the TLS handshake."""
        if self.takes_derived:
            return derived.host_of(self._usable[0].certificate)
        return derived.host_of(ssl.PEM_cert_to_DER_cert(self.authority)) if self.authority else None

    @cached_property
    def _unlocked_server(self) -> ssl.SSLContext:
        def choose(connection: ssl.SSLObject, name: str | None, _: object) -> None:
            setattr(connection, _ASKED_FOR, name)
            if name == derived.P256_HOST or (name != derived.ED25519_HOST and self._own is None):
                connection.context = self._p256_server
            elif name != derived.ED25519_HOST and self._own is not None:
                connection.context = self._own  # this changes the certificate, and nothing else

        context = self._context(ssl.PROTOCOL_TLS_SERVER, self._usable[0].pem)
        context.sni_callback = choose
        return context

    @cached_property
    def _p256_server(self) -> ssl.SSLContext:
        return self._context(ssl.PROTOCOL_TLS_SERVER, self._derived[1].pem)

    def _client_context(self, files: TlsBytes | None, *, is_pinned: bool = False) -> ssl.SSLContext:
        context = self._context(ssl.PROTOCOL_TLS_CLIENT, files)
        if self.takes_derived and not is_pinned:
            context.load_verify_locations(cadata=b"".join(own.certificate for own in self._usable))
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
