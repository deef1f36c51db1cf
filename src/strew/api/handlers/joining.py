"""Gives machines their certificates (strew.security.access.joining)."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Mapping
from typing import TYPE_CHECKING

import msgspec
from aiohttp import hdrs, web

from strew import clocks
from strew.api.formats.problem import HttpRefusal
from strew.api.server.bodies import body_of
from strew.api.server.gate import Gate, Handler, source_of
from strew.api.server.responses import json_response
from strew.discovery.announce.protocol import decoded
from strew.errors import DeniedError, NotFoundError, ProtocolError, UnavailableError
from strew.logs import Logger
from strew.security.access.budgets import Budgets
from strew.security.access.joining import (
    ChallengeAnswer,
    ChallengeRequest,
    Challenges,
    EnrolAnswer,
    EnrolRequest,
    JoinRequest,
    RenewAnswer,
    RenewRequest,
    Welcome,
    encrypt_welcome,
    proves,
    renewal_statement,
    statement_of,
)
from strew.security.access.tokens import Record, proof_for
from strew.security.certificates.holders import Holder
from strew.security.certificates.uses import TokenUse
from strew.security.vault import ADMIN_FILE, Vault
from strew.tasks import in_thread

if TYPE_CHECKING:
    from strew.security.certificates.authority import Authority
    from strew.security.certificates.issuing import Issuer

REQUEST_BYTES_MAX = 8192
"""Largest body here: a certificate and a request for the next have 2 kB."""

JOINS_PER_MINUTE = 5
"""Failed join attempts from one address. A valid token is never refused for them, whatever else
comes from that address. Lower: a typing error locks a person out; higher: more lines in the audit
log, and nothing else, as tokens are not guessed."""

Anchors = Callable[[], tuple[str, ...]]
"""The public keys of publishers that a joining machine is to trust, as text."""

UseToken = Callable[["Issuer", TokenUse], Awaitable[int | None]]

USE_TOKEN: web.RequestKey[UseToken] = web.RequestKey("use_token")
"""What replaces `Issuer.use_token` at a tracker that must agree with others."""

_ANOTHER = "create another: 'strew token new --role join'"

_log = Logger(__name__)
_challenge_decoder = msgspec.json.Decoder(ChallengeRequest)
_enrol_decoder = msgspec.json.Decoder(EnrolRequest)
_renew_decoder = msgspec.json.Decoder(RenewRequest)


class JoinHandlers:
    """The handlers of a process that keeps tokens. It enrols machines while it has an `issuer`."""

    def __init__(
        self, gate: Gate, vault: Vault, anchors: Anchors, issuer: Callable[[], Issuer | None]
    ) -> None:
        self._gate = gate
        self._vault = vault
        self._anchors = anchors
        self._issuer = issuer
        self._challenges = Challenges(secrets.token_bytes(32))
        self._attempts = Budgets(JOINS_PER_MINUTE / 60, JOINS_PER_MINUTE)

    def handlers(self) -> Mapping[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {
            "join-challenge": self._challenge,
            "enrol": self._limited(self._enrol),
            "renew": self._renew,
            "fellows": _shares_nothing,  # strew.security.issuers.fellows replaces it
        }

    def _own_issuer(self) -> Issuer:
        if (issuer := self._issuer()) is None:
            raise NotFoundError(
                "this process has no authority", hint="give a tracker that has it in --join"
            )
        return issuer

    def _limited(self, handler: Handler) -> Handler:
        """The handler, with another refusal once too many attempts have failed."""

        async def handle(request: web.Request) -> web.StreamResponse:
            try:
                return await handler(request)
            except (DeniedError, ProtocolError, HttpRefusal):
                wait_s = self._attempts.take(source_of(request), clocks.monotonic_s())
                if not wait_s:
                    raise
            raise HttpRefusal(
                429,
                UnavailableError.code,
                f"more than {JOINS_PER_MINUTE} failed join attempts per minute",
                "check the token, and wait for the time in Retry-After",
                {hdrs.RETRY_AFTER: str(max(1, round(wait_s)))},
            )

        return handle

    async def _challenge(self, request: web.Request) -> web.Response:
        body = await body_of(request, REQUEST_BYTES_MAX)
        joining = decoded(body, _challenge_decoder, "request to join")
        record = self._vault.record(joining.id)
        if record is None or not _lets_in(record):
            self._gate.count_wrong(request)
        challenge = self._challenges.make(joining, clocks.monotonic_s(), secrets.token_bytes(16))
        return json_response(ChallengeAnswer(challenge))

    async def _enrol(self, request: web.Request) -> web.Response:
        from strew.security.certificates.authority import applicant_in

        issuer, source = self._own_issuer(), source_of(request)
        body = await body_of(request, REQUEST_BYTES_MAX)
        asked = decoded(body, _enrol_decoder, "request to enrol")
        said, machine = asked.join, asked.machine
        record = self._token_of(said, machine.covered)
        applicant, maker = applicant_in(machine.request.encode()), self._vault.maker_of(record)
        holder = await in_thread(
            issuer.newcomer, applicant, machine.node, machine.zone, record, maker
        )
        if self._gate.confirm is not None:
            await self._gate.confirm(request, "enrol", record.id)
        if record.is_owners:
            if (self._vault.record(record.id) or record).revoked_s:
                raise DeniedError(f"token {record.id} was revoked", hint=_ANOTHER)
            holder = msgspec.structs.replace(holder, token_name=ADMIN_FILE)
        else:
            use = await self._use(request, issuer, record, holder)
            holder = msgspec.structs.replace(holder, use=use)
        authority = issuer.authority
        certificate = await in_thread(issuer.enrol, holder, applicant, source)
        _require_same(issuer, authority)
        self._gate.note(request, "certificate", node=holder.node, zone=holder.zone, id=holder.token)
        lineage = authority.lineage_pem.decode()
        pem, proof = issuer.pem.decode(), proof_for(record, issuer.pin)
        welcome = Welcome(pem, certificate.decode(), self._anchors(), lineage, proof)
        sealed = encrypt_welcome(record.verifier, said, welcome)
        return json_response(EnrolAnswer(sealed, authority.sign(statement_of(said, sealed))))

    async def _renew(self, request: web.Request) -> web.Response:
        issuer = self._own_issuer()
        body = await body_of(request, REQUEST_BYTES_MAX)
        asked = decoded(body, _renew_decoder, "request to renew")
        current, authority = asked.certificate.encode(), issuer.authority
        node, renewed = await in_thread(
            issuer.renew, current, asked.request.encode(), source_of(request)
        )
        _require_same(issuer, authority)
        if renewed != current:
            self._gate.note(request, "certificate", node=node)
        lineage, trust = authority.lineage_pem.decode(), self._anchors()
        signature = authority.sign(renewal_statement(asked, trust))
        answer = RenewAnswer(renewed.decode(), issuer.pem.decode(), signature, lineage, trust)
        return json_response(answer)

    def _token_of(self, said: JoinRequest, covered: bytes) -> Record:
        """The token that a request proves. Raises DeniedError."""
        record = self._vault.record(said.id)
        verifier = record.verifier if record is not None else secrets.token_bytes(32)
        is_proved = proves(verifier, said, covered)
        if not (is_proved and record and self._challenges.take(said, clocks.monotonic_s())):
            raise DeniedError("unknown join token", hint=f"if it is not mistyped, {_ANOTHER}")
        if not _lets_in(record):
            raise DeniedError(
                f"{record.id} is no join token, but one to {record.role}", hint=_ANOTHER
            )
        return record

    async def _use(
        self, request: web.Request, issuer: Issuer, record: Record, holder: Holder
    ) -> int:
        """Take a use of a join token, and return its number. Raises DeniedError, with the reason,
        if the token has ended."""
        source = source_of(request)
        use = TokenUse(record.id, record.joined, source, holder)
        if USE_TOKEN in request:
            number = await request[USE_TOKEN](issuer, use)
        else:
            number = await in_thread(issuer.use_token, self._vault, use)
        if number is None:
            state = (self._vault.record(record.id) or record).state(self._vault.now())
            reason = {"used": "is used up", "revoked": "was revoked"}.get(state, "has expired")
            raise DeniedError(f"join token {record.id} {reason}", hint=_ANOTHER)
        if number > record.joined:  # else the machine has asked again
            self._gate.note(request, "join", id=record.id)
            _log.info("a node joined with a token", source=source, token=record.id)
        return number


def _lets_in(record: Record) -> bool:
    """Whether a machine can enrol with a token. Whoever can read `admin.token` could make a join
    token, so it needs none."""
    return record.role == "join" or record.is_owners


async def _shares_nothing(_request: web.Request) -> web.StreamResponse:
    raise NotFoundError("this process has no authority to share")


def _require_same(issuer: Issuer, authority: Authority) -> None:
    """Raises UnavailableError if the authority was replaced while a certificate was issued."""
    if issuer.authority is not authority:
        raise UnavailableError("the authority has just been replaced", hint="try again")
