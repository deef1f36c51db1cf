"""A machine's side of enrolment and renewal (strew.security.access.joining)."""

from __future__ import annotations

import contextlib
import secrets
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from strew.api.client.client import NodeClient
from strew.content.reference import Address
from strew.errors import DeniedError, NotFoundError, ProtocolError, StrewError, UnavailableError
from strew.fleet_key import FleetKey
from strew.net.sockets.paths import small_socket
from strew.security.access.joining import (
    MEMBER_ID,
    NONCE_BYTES,
    ChallengeRequest,
    Cursor,
    EnrolRequest,
    Machine,
    RenewRequest,
    Welcome,
    decrypt_welcome,
    member_verifier,
    prove,
    statement_of,
)
from strew.security.access.tokens import id_of, pin_of, verifier_of
from strew.security.certificates import copying, derived
from strew.security.certificates.authority import (
    Authority,
    is_signed_by,
    pem_of,
    pin_of_authority,
    request_of,
    succeeds,
)
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.identity import TRACKER_HOST
from strew.security.certificates.parsing import UNREADABLE
from strew.security.certificates.refusals import not_pinned
from strew.security.trust.keys import SigningKey
from strew.settings.config import AUTHORITY_FILE
from strew.tasks import in_thread


class _Anonymous(ssl.SSLContext):
    """TLS that shows no certificate and checks none. It keeps out those who only listen; the
    messages of an enrolment prove by themselves who has sent them."""

    @property
    def context(self) -> ssl.SSLContext:
        return self

    def wrap_bio(self, *args: Any, **more: Any) -> ssl.SSLObject:
        return super().wrap_bio(*args, **more | {"server_hostname": TRACKER_HOST})


@asynccontextmanager
async def without_certificate(address: Address) -> AsyncIterator[NodeClient]:
    """A client for a machine that has no valid certificate. It is only for this module."""
    tls = _Anonymous(ssl.PROTOCOL_TLS_CLIENT)
    tls.minimum_version = ssl.TLSVersion.TLSv1_3
    tls.check_hostname, tls.verify_mode = False, ssl.CERT_NONE
    connector = aiohttp.TCPConnector(socket_factory=small_socket)
    async with aiohttp.ClientSession(connector=connector) as session:
        yield NodeClient(session, address, None, tls=tls)


async def enrol(
    client: NodeClient,
    credential: str | FleetKey,
    asked: bytes,
    node: str,
    zone: str,
    has: str = "",
) -> Welcome:
    """Get a certificate for a request, with a join token or the fleet key. A member names the
    join token that it `has`, so that its eviction revokes that. Raises DeniedError if that is
    refused, or if the answer is not from the authority that the token pins; NotFoundError if the
    other end has no authority."""
    if isinstance(credential, FleetKey):
        shown, verifier, pin = MEMBER_ID, member_verifier(credential), None
    else:
        shown, verifier, pin = id_of(credential), verifier_of(credential), pin_of(credential)
    machine = Machine(node, zone, asked.decode(), id_of(has))
    request = ChallengeRequest(shown, secrets.token_bytes(NONCE_BYTES))
    said = prove(verifier, request, await client.challenge(request), machine.covered)
    answer = await client.enrol(EnrolRequest(said, machine))
    welcome = decrypt_welcome(verifier, said, answer.sealed)
    with contextlib.suppress(*UNREADABLE):
        authority = x509.load_pem_x509_certificate(welcome.authority.encode())
        is_pinned = pin is None or _has_pin(authority, welcome.lineage, pin)
        is_alone = pem_of(authority) == welcome.authority.encode()
        statement = statement_of(said, answer.sealed)
        if is_pinned and is_alone and is_signed_by(authority, statement, answer.signature):
            return welcome
    raise not_pinned(client.address)


def _has_pin(authority: x509.Certificate, lineage: str, pin: bytes) -> bool:
    """Whether an authority has a pin, or has replaced the one that has it."""
    earlier = x509.load_pem_x509_certificates(lineage.encode()) if lineage else []
    pinned = (each for each in (authority, *earlier) if pin_of_authority(each) == pin)
    return any(succeeds(authority, earlier, each) for each in pinned)


async def renew(client: NodeClient, holding: HeldCertificate) -> None:
    """Show a certificate to a tracker, or only its key, and take the one that it answers with. That
    is not saved yet. Raises DeniedError if this machine was evicted, and NotFoundError if it did
    not enrol with the authority of that tracker."""
    current = pem_of(holding.certificate).decode() if holding.certificate is not None else ""
    request = request_of(await in_thread(holding.key), socket.gethostname())
    answer = await client.renew(RenewRequest(current, request.decode()))
    holding.take_renewed((answer.certificate + answer.lineage).encode(), answer.authority.encode())


async def has_authority(address: Address) -> bool:
    """Whether the process at an address has an authority, or has enrolled with one. Raises
    UnavailableError if it does not tell."""
    try:
        async with without_certificate(address) as client:
            found = x509.load_pem_x509_certificates(await client.authorities())
    except (NotFoundError, DeniedError, ProtocolError, *UNREADABLE):
        raise UnavailableError("it does not answer as strew does") from None
    return any(derived.host_of(each.public_bytes(Encoding.DER)) is None for each in found)


async def copy_from(
    client: NodeClient,
    node: str,
    holding: HeldCertificate,
    cursor: Cursor,
    signing: SigningKey | None = None,
) -> tuple[copying.Copy, Authority]:
    """Ask a tracker for what it has after a cursor. Returns that, and the authority that has signed
    it, which the caller must compare with its own. Raises StrewError."""
    key, path = holding.key(), holding.files.ca.parent.with_name(AUTHORITY_FILE)
    asked = copying.request_copy(node, key, cursor, signing)
    answer = await client.tracker_secrets(asked)
    copy = await in_thread(copying.open_copy, asked, key, answer)
    authority = Authority.parse(copy.authority, copy.authority, path, path)
    if not copying.is_from(asked, answer, authority):
        raise ProtocolError(f"the answer of {client.address} is not signed by its authority")
    return copy, authority


def telling(errors: list[StrewError]) -> StrewError:
    """Of the errors of several addresses the one to report: a refusal, or else an outage. An
    address that has no authority says least."""
    return min(errors, key=lambda e: (not isinstance(e, DeniedError), isinstance(e, NotFoundError)))
