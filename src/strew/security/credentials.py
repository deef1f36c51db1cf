"""Decides what a bearer token, a certificate or the token of an address allows."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from strew import clocks
from strew.security.access.links import (
    BY_CERTIFICATE,
    BY_TOKEN,
    LINK_S,
    SESSION,
    is_open,
    make_link,
    maker_in,
)
from strew.security.access.node_tokens import check_at_node
from strew.security.access.tokens import Fault, Grant, Record, Tokens, is_token
from strew.security.certificates.identity import Certified, expiry_of
from strew.security.certificates.keyring import Keyring
from strew.security.fleet_key import Role
from strew.security.vault import Vault

_READ: Final = frozenset((Role.READ,))
_GUEST: Final = _READ | {Role.GUEST}
_MACHINE: Final = _GUEST | {Role.NODE}


class Credentials:
    """The credentials that a process accepts: the certificates that have passed its `keyring`, the
    tokens in its `vault`, and what it has made for addresses. At a node, `readers` returns the read
    tokens of the issuers (strew.security.access.node_tokens)."""

    def __init__(
        self,
        keyring: Keyring,
        vault: Vault | None = None,
        readers: Callable[[], Tokens] | None = None,
    ) -> None:
        self._keyring = keyring
        self._vault = vault
        self._readers = readers
        self.salt = ""
        """The salt of the node forms of tokens; empty while they are not accepted."""

    def _now(self) -> float:
        return self._vault.now() if self._vault is not None else clocks.unix_s()

    # --- tokens ----------------------------------------------------------------------------------

    def bearer(self, token: str) -> Grant | Fault:
        """Check a bearer token."""
        if is_open(self._keyring, SESSION, token, self._now()):
            maker = self._grant_of(maker_in(token))
            return maker if isinstance(maker, Fault) else Grant(_READ, "read", maker.by)
        if not is_token(token):
            return Fault.UNKNOWN
        found = self._vault.check(token) if self._vault is not None else Fault.UNKNOWN
        if found is Fault.UNKNOWN and self._readers is not None and self.salt:
            found = check_at_node(self._readers(), token, self.salt, self._now())
            # the list of another issuer may not have a revocation of this one yet
            return found if isinstance(found, Fault) else self._grant_of(found.by)
        return found

    def _record_of(self, token_id: str) -> Record | None:
        record = self._vault.record(token_id) if self._vault is not None else None
        if record is None and self._readers is not None:
            return self._readers().record(token_id)
        return record

    def _grant_of(self, token_id: str) -> Grant | Fault:
        """What a token allows whose holder has proved itself in another way."""
        record = self._record_of(token_id)
        return record.grant(self._now()) if record is not None else Fault.REVOKED

    # --- certificates ----------------------------------------------------------------------------

    def certificate(self, certified: Certified, tls: ssl.SSLObject) -> Grant | Fault:
        """What the certificate of a connection allows. TLS has checked its authority, and refuses
        it once this process knows of an eviction or a revocation."""
        roles = _MACHINE if certified.is_node else _GUEST
        kind = "node" if certified.is_node else "user"
        if certified.token and (self._record_of(certified.token) or self._is_issuer):
            token = self._grant_of(certified.token)
            if isinstance(token, Fault):
                return token
            kind = token.kind
        if (certified.publishes or certified.is_issuer) and self._is_of_present_authority(tls):
            # whoever has the fleet key could give itself the certificate of a machine
            roles = (roles if certified.token else _MACHINE) | {Role.PUBLISH}
        return Grant(roles, kind, certified.digits, ",".join(certified.reads), downloads=True)

    @property
    def _is_issuer(self) -> bool:
        """Whether this process has the records of all tokens."""
        files = self._keyring.files
        return self._vault is not None and files is not None and _is_of_issuer(files.chain)

    def _is_of_present_authority(self, tls: ssl.SSLObject) -> bool:
        """Whether a connection's certificate may publish if it says so. The connection may be older
        than the authority, and a hand-made authority does not know what strew reads from a name."""
        files, shown = self._keyring.files, tls.getpeercert(binary_form=True)
        if files is None or shown is None or self._keyring.is_hand_made:
            return False
        # a command on this issuer's machine may have read its certificate before the change
        return _has_issued(files.ca, shown) or (self._is_issuer and _has_key_of(files.chain, shown))

    # --- addresses -------------------------------------------------------------------------------

    def dashboard_token(self, kind: str) -> str:
        """A token for the dashboard that lasts a day, and ends with the one in `admin.token`."""
        assert self._vault is not None
        own = [r for r in self._vault.records() if r.is_owners and r.owner == self._vault.owner]
        maker = max(own, key=lambda record: (not record.revoked_s, record.made_s))
        return make_link(self._keyring, kind, maker.id, self._now() + LINK_S)

    def address_token(
        self, grant: Grant, tls: ssl.SSLObject | None, artifact: str, ended_s: float
    ) -> str:
        """A token that opens the files of one artifact for as long as the caller's credential is
        valid. `ended_s` is when the holder of that was last evicted."""
        if self._record_of(grant.by) is not None:
            return make_link(self._keyring, BY_TOKEN, grant.by, 0, artifact.encode())
        assert tls is not None
        ends_s = 0.0 if Role.NODE in grant.roles else expiry_of(tls)
        about = self._about_certificate(artifact, ended_s)
        return make_link(self._keyring, BY_CERTIFICATE, grant.by, ends_s, about)

    def address(self, token: str, artifact: str, ended_s: Callable[[str], float]) -> Grant | Fault:
        """Check the token in the address of a file."""
        keyring, maker, now = self._keyring, maker_in(token), self._now()
        if is_open(keyring, BY_TOKEN, token, now, artifact.encode()):
            found = self._grant_of(maker)
            if isinstance(found, Fault):
                return found
        elif not is_open(
            keyring, BY_CERTIFICATE, token, now, self._about_certificate(artifact, ended_s(maker))
        ):
            return Fault.UNKNOWN
        return Grant(frozenset(), "address", maker, downloads=True)

    def _about_certificate(self, artifact: str, ended_s: float) -> bytes:
        """A text that changes when a certificate ends by an eviction, or by a new authority."""
        files = self._keyring.files
        return f"{artifact} {ended_s:.3f} ".encode() + (files.ca if files is not None else b"")


@lru_cache(maxsize=64)
def _is_of_issuer(chain: bytes) -> bool:
    from cryptography import x509  # slow to load

    from strew.security.certificates.parsing import certified_by

    return certified_by(x509.load_pem_x509_certificate(chain)).is_issuer


@lru_cache(maxsize=256)
def _has_issued(authority_pem: bytes, der: bytes) -> bool:
    from cryptography import x509  # slow to load

    from strew.security.certificates.authority import is_issued_by

    shown = x509.load_der_x509_certificate(der)
    return is_issued_by(shown, x509.load_pem_x509_certificate(authority_pem))


def _has_key_of(chain: bytes, der: bytes) -> bool:
    from cryptography import x509  # slow to load

    own, shown = x509.load_pem_x509_certificate(chain), x509.load_der_x509_certificate(der)
    return own.public_key() == shown.public_key()
