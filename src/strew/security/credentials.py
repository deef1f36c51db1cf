"""Checks the credentials of HTTP requests: bearer tokens and signatures."""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from strew import clocks
from strew.fleet_key import LETTER, FleetKey, Role, bearer_of
from strew.security.access.links import SESSION, is_open
from strew.security.access.node_tokens import derive, salt_of
from strew.security.access.signing import SIGNATURE, Freshness, Nonces, Signed, encrypt_secret, read
from strew.security.access.tokens import Fault, Grant, Tokens, id_of, is_token, verifier_of
from strew.security.vault import Vault

AUTHORIZATION: Final = "Authorization"


class Shown(NamedTuple):
    """What a request has proved, and its signature if it is signed."""

    grant: Grant
    signed: Signed | None = None
    secret: bytes = b""
    """The key of the signature."""

    def encrypt(self, text: str) -> bytes:
        """Encrypt a secret for the sender of this request."""
        assert self.signed is not None
        return encrypt_secret(self.secret, self.signed.mac, text)


class Credentials:
    """Credentials that a process accepts: those derived from the fleet key, and the tokens in its
    vault. If `strict`, publishing needs a token. At a node, `readers` returns the tokens of its
    trackers (strew.security.access.node_tokens)."""

    def __init__(
        self,
        key: FleetKey,
        vault: Vault | None = None,
        *,
        strict: bool = False,
        clock: Callable[[], float] = clocks.monotonic_s,
        readers: Callable[[], Tokens] | None = None,
    ) -> None:
        self._readers = readers
        self.salt = salt_of(key) if readers is not None else ""
        """The salt of derived verifiers; empty if they are not accepted."""
        self._key = key
        self._vault = vault
        self._strict = strict
        self._clock = clock
        self._nonces = Nonces(lambda: secrets.token_hex(16), clock())
        self._roles = {letter: (role, key.request_secret(role)) for role, letter in LETTER.items()}

    def nonce(self) -> str:
        """The nonce for the next signed request."""
        return self._nonces.current(self._clock())

    def check(self, method: str, target: str, headers: Mapping[str, str]) -> Shown | Fault:
        """Check the credential in a request's headers."""
        if SIGNATURE not in headers:
            found = self.bearer(bearer_of(headers.get(AUTHORIZATION, "")))
            return found if isinstance(found, Fault) else Shown(found)
        signed = read(method, target, headers)
        if signed is None:
            return Fault.UNREADABLE
        secret = b""

        def proves(known: bytes) -> bool:
            nonlocal secret
            secret = known
            if self.salt and not signed.proves(known):  # the client cannot know who made its token
                secret = derive(known, self.salt)
            return signed.proves(secret)

        granted = self._granted(signed.key_id, proves)
        if isinstance(granted, Fault):
            return granted
        freshness = self._nonces.take(signed, self._clock())
        if freshness is Freshness.FRESH:
            return Shown(granted, signed, secret)
        return Fault.STALE if freshness is Freshness.STALE else Fault.REPEATED

    def names_token(self, method: str, target: str, headers: Mapping[str, str]) -> bool:
        """Whether a request claims a token, and not the fleet key. Nothing is checked."""
        return self.token_named(method, target, headers) is not None

    def token_named(self, method: str, target: str, headers: Mapping[str, str]) -> str | None:
        """The id of the token that a request claims, if it claims one. Nothing is checked."""
        if SIGNATURE not in headers:
            bearer = bearer_of(headers.get(AUTHORIZATION, ""))
            return id_of(bearer) if is_token(bearer) else None
        signed = read(method, target, headers)
        return signed.key_id if signed is not None and signed.key_id not in self._roles else None

    def bearer(self, token: str) -> Grant | Fault:
        """Check a bearer token."""
        role = self._key.role_of(token)
        if role is not None:
            return self._member(role)
        if token.startswith(SESSION) and is_open(self._key, SESSION, token, clocks.unix_s()):
            return Grant(Role.READ)
        if not is_token(token):
            return Fault.UNKNOWN
        found = self._vault.check(token) if self._vault is not None else Fault.UNKNOWN
        if found is not Fault.UNKNOWN:
            return found
        derived = derive(verifier_of(token), self.salt)
        return self._reader(id_of(token), lambda kept: hmac.compare_digest(derived, kept))

    def _granted(self, key_id: str, proves: Callable[[bytes], bool]) -> Grant | Fault:
        if key_id in self._roles:
            role, secret = self._roles[key_id]
            return self._member(role) if proves(secret) else Fault.UNKNOWN
        found = self._vault.grant(key_id, proves) if self._vault is not None else Fault.UNKNOWN
        return self._reader(key_id, proves) if found is Fault.UNKNOWN else found

    def _reader(self, token_id: str, proves: Callable[[bytes], bool]) -> Grant | Fault:
        if self._readers is None:
            return Fault.UNKNOWN
        found = self._readers().grant(token_id, proves, clocks.unix_s())
        return found if isinstance(found, Fault) else Grant(Role.READ, found.by, found.scope, True)

    def _member(self, role: Role) -> Grant | Fault:
        return Fault.MEMBER if role is Role.PUBLISH and self._strict else Grant(role)
