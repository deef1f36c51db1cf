"""A machine's side of enrolment and renewal (strew.security.access.joining)."""

from __future__ import annotations

import contextlib
import secrets
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp
from cryptography import x509

from strew.api.client.client import NodeClient
from strew.content.reference import Address
from strew.fleet_key import FleetKey
from strew.net.paths import small_socket
from strew.security.access.joining import (
    MEMBER_ID,
    NONCE_BYTES,
    ChallengeRequest,
    EnrolRequest,
    Machine,
    RenewRequest,
    Welcome,
    member_verifier,
    prove,
    statement_of,
    unseal,
)
from strew.security.access.tokens import id_of, pin_of, verifier_of
from strew.security.certificates.authority import is_signed_by, pem_of, pin_of_authority, request_of
from strew.security.certificates.holding import Holding
from strew.security.certificates.identity import TRACKER_HOST
from strew.security.certificates.parsing import UNREADABLE
from strew.security.certificates.refusals import not_pinned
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
    client: NodeClient, credential: str | FleetKey, key: bytes, node: str, zone: str, has: str = ""
) -> Welcome:
    """Get a certificate for a private key, with a join token or the fleet key. A member names the
    join token that it `has`, so that its eviction revokes that. Raises DeniedError if that is
    refused, or if the answer is not from the authority that the token pins; NotFoundError if the
    other end has no authority."""
    if isinstance(credential, FleetKey):
        shown, verifier, pin = MEMBER_ID, member_verifier(credential), None
    else:
        shown, verifier, pin = id_of(credential), verifier_of(credential), pin_of(credential)
    machine = Machine(node, zone, request_of(key).decode(), id_of(has))
    request = ChallengeRequest(shown, secrets.token_bytes(NONCE_BYTES))
    said = prove(verifier, request, await client.challenge(request), machine.covered)
    answer = await client.enrol(EnrolRequest(said, machine))
    welcome = unseal(verifier, said, answer.sealed)
    with contextlib.suppress(*UNREADABLE):
        authority = x509.load_pem_x509_certificate(welcome.authority.encode())
        is_pinned = pin is None or pin == pin_of_authority(authority)
        is_alone = pem_of(authority) == welcome.authority.encode()
        statement = statement_of(said, answer.sealed)
        if is_pinned and is_alone and is_signed_by(authority, statement, answer.signature):
            return welcome
    raise not_pinned(client.address)


async def renew(client: NodeClient, holding: Holding) -> bool:
    """Show a certificate to a tracker, and keep the one that it answers with. Returns whether that
    is a new one. Raises DeniedError if this machine was evicted, and NotFoundError if it did not
    enrol with the authority of that tracker."""
    current = holding.certificate
    assert current is not None
    request = request_of(await in_thread(holding.key))
    answer = await client.renew(RenewRequest(pem_of(current).decode(), request.decode()))
    await in_thread(holding.keep, answer.certificate.encode())
    return holding.certificate != current
