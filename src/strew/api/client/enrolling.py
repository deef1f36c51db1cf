"""A machine's side of enrolment and renewal (strew.security.access.joining)."""

from __future__ import annotations

import contextlib
import secrets
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import aiohttp
from cryptography import x509

from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Unverified
from strew.content.reference import Address
from strew.errors import DeniedError, NotFoundError, ProtocolError, StrewError
from strew.net.sockets.paths import small_socket
from strew.security.access.joining import (
    NONCE_BYTES,
    NOT_ENROLLED,
    ChallengeRequest,
    Cursor,
    EnrolRequest,
    Machine,
    RenewRequest,
    Welcome,
    decrypt_welcome,
    prove,
    renewal_statement,
    statement_of,
)
from strew.security.access.tokens import id_of, is_proved, pin_of, verifier_of
from strew.security.certificates import copying
from strew.security.certificates.authority import (
    Authority,
    is_signed_by,
    pem_of,
    pin_of_authority,
    request_of,
    succeeds,
)
from strew.security.certificates.holding import HeldCertificate
from strew.security.certificates.parsing import UNREADABLE
from strew.security.certificates.refusals import not_pinned
from strew.settings.config import AUTHORITY_FILE
from strew.tasks import in_thread


@asynccontextmanager
async def without_certificate(address: Address) -> AsyncIterator[NodeClient]:
    """A client for a machine that has no valid certificate. It checks no server, as the messages of
    this module prove by themselves who has sent them."""
    connector = aiohttp.TCPConnector(socket_factory=small_socket)
    async with aiohttp.ClientSession(connector=connector) as session:
        yield NodeClient(session, address, tls=Unverified())


async def enrol(client: NodeClient, token: str, asked: bytes, node: str, zone: str) -> Welcome:
    """Get a certificate for a request. Raises DeniedError if that is refused, or if the answer is
    not from the authority that the token pins; NotFoundError if the other end has no authority."""
    verifier, pin, machine = verifier_of(token), pin_of(token), Machine(node, zone, asked.decode())
    request = ChallengeRequest(id_of(token), secrets.token_bytes(NONCE_BYTES))
    said = prove(verifier, request, await client.challenge(request), machine.covered)
    answer = await client.enrol(EnrolRequest(said, machine))
    welcome = decrypt_welcome(verifier, said, answer.sealed)
    with contextlib.suppress(*UNREADABLE):
        authority = x509.load_pem_x509_certificate(welcome.authority.encode())
        is_pinned = not pin or _has_pin(authority, welcome.lineage, pin)
        is_pinned |= is_proved(token, pin_of_authority(authority), welcome.proof)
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


async def renew(client: NodeClient, holding: HeldCertificate) -> Welcome:
    """Show a certificate to an issuer, or only its key. Returns the verified answer, which the
    caller takes. Raises DeniedError if this machine was evicted, and NotFoundError if it did not
    enrol with the authority of that issuer."""
    current = pem_of(holding.certificate).decode() if holding.certificate is not None else ""
    request = request_of(await in_thread(holding.key), socket.gethostname())
    asked = RenewRequest(current, request.decode())
    answer = await client.renew(asked)
    welcome = Welcome(answer.authority, answer.certificate, answer.trust, answer.lineage)
    authority = holding.require_known(welcome.chain, welcome.authority.encode())
    if not is_signed_by(authority, renewal_statement(asked, answer.trust), answer.signature):
        raise ProtocolError(f"the answer of {client.address} is not signed by its authority")
    return welcome


async def copy_from(
    client: NodeClient,
    node: str,
    holding: HeldCertificate,
    cursor: Cursor,
    own: Authority | None = None,
) -> tuple[copying.Copy, Authority]:
    """Ask a tracker for what it has after a cursor. Returns that, and the authority that has signed
    it, which the caller must compare with its `own`. Raises StrewError."""
    key, path = holding.key(), holding.files.ca.parent.with_name(AUTHORITY_FILE)
    asked = copying.request_copy(node, key, cursor, own)
    answer = await client.tracker_secrets(asked)
    copy = await in_thread(copying.open_copy, asked, key, answer)
    authority = Authority.parse(copy.authority, copy.authority, path, path)
    if not copying.is_from(asked, answer, authority):
        raise ProtocolError(f"the answer of {client.address} is not signed by its authority")
    return copy, authority


def telling(errors: list[StrewError]) -> StrewError:
    """Of the errors of several addresses the one to report: a refusal, or else an outage. An
    address that has no authority says least."""

    def rank(error: StrewError) -> tuple[bool, bool, bool]:
        is_unknown = error.message.endswith(NOT_ENROLLED)
        return not isinstance(error, DeniedError), isinstance(error, NotFoundError), not is_unknown

    return min(errors, key=rank)
