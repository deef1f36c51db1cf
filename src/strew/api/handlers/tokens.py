"""Who may do what: tokens, machines that join with one, and machines that are evicted."""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Mapping

import msgspec
from aiohttp import hdrs, web

from strew import clocks
from strew.api.formats.problem import HttpRefusal
from strew.api.formats.values import (
    ALONE,
    EvictionReport,
    EvictionRequest,
    TokenReport,
    TokenRequest,
)
from strew.api.server.bodies import body_of
from strew.api.server.gate import Gate, Handler, sealed_for_caller, shown_by, source_of
from strew.api.server.responses import json_response
from strew.discovery.announce.protocol import decoded
from strew.errors import DeniedError, ProtocolError, UnavailableError
from strew.fleet_key import FleetKey
from strew.logs import Logger
from strew.security.access.budgets import Budgets
from strew.security.access.joining import (
    ChallengeAnswer,
    ChallengeRequest,
    Challenges,
    JoinAnswer,
    JoinRequest,
    Welcome,
    proves,
    seal,
)
from strew.security.access.tokens import Record
from strew.security.vault import Vault
from strew.tasks import in_thread

REQUEST_BYTES_MAX = 4096
"""Largest body here: proof of a join token has 300 bytes."""

JOINS_PER_MINUTE = 5
"""Failed join attempts from one address. A valid token is never refused for them, whatever else
comes from that address. Lower: a typing error locks a person out; higher: more lines in the audit
log, and nothing else, as 256 bits are not guessed."""


Anchors = Callable[[], tuple[str, ...]]
"""The public keys of publishers that a joining machine is to trust, as text."""

Evict = Callable[[EvictionRequest], Awaitable[EvictionReport]]

_log = Logger(__name__)
_eviction_decoder = msgspec.json.Decoder(EvictionRequest)
_token_decoder = msgspec.json.Decoder(TokenRequest)
_challenge_decoder = msgspec.json.Decoder(ChallengeRequest)
_join_decoder = msgspec.json.Decoder(JoinRequest)


class TokenHandlers:
    """The handlers of a process that keeps tokens. `evict` is that of
    strew.agent.trust.eviction."""

    def __init__(
        self,
        gate: Gate,
        key: FleetKey,
        vault: Vault,
        anchors: Anchors = tuple,
        evict: Evict | None = None,
    ) -> None:
        self._evict = evict
        self._gate = gate
        self._key = key
        self._vault = vault
        self._anchors = anchors
        self._challenges = Challenges(secrets.token_bytes(32))
        self._attempts = Budgets(JOINS_PER_MINUTE / 60, JOINS_PER_MINUTE)

    def handlers(self) -> Mapping[str, Handler]:
        """By op of strew.security.access.routes."""
        evicting = {"evict": self._evict_machine} if self._evict is not None else {}
        return {
            **evicting,
            "tokens": self._tokens,
            "token-new": self._new,
            "token-revoke": self._revoke,
            "join-challenge": self._challenge,
            "join": self._join,
        }

    # --- tokens ----------------------------------------------------------------------------------

    async def _tokens(self, _request: web.Request) -> web.Response:
        now = self._vault.now()
        return json_response([_report(record, now) for record in self._vault.records()])

    async def _new(self, request: web.Request) -> web.Response:
        body = await body_of(request, REQUEST_BYTES_MAX)
        wanted = decoded(body, _token_decoder, "request for a token")
        record, text = await in_thread(
            self._vault.make,
            wanted.role,
            scope=wanted.scope,
            life_s=wanted.seconds,
            made_by=shown_by(),
        )
        self._gate.tokens_changed()
        self._gate.note(request, "token-made", id=record.id, made=record.role, scope=record.scope)
        report = _report(record, self._vault.now())
        sealed = sealed_for_caller(text)
        if sealed is not None:
            return json_response(msgspec.structs.replace(report, sealed=sealed), status=201)
        return json_response(msgspec.structs.replace(report, token=text), status=201)

    async def _revoke(self, request: web.Request) -> web.Response:
        """Revoke a token, and the tokens that were made with it: a stolen admin token may have been
        used to make others. With `alone` in the query these stay."""
        token_id = request.match_info["token"]
        if ALONE in request.query:
            ended = [await in_thread(self._vault.revoke, token_id)]
        else:
            ended = await in_thread(self._vault.revoke_all, token_id)
        self._gate.tokens_changed()
        for record in ended:
            self._gate.end_streams(record.id)
            self._gate.note(request, "token-revoked", id=record.id, made=record.role)
        report = _report(ended[0], self._vault.now())
        return json_response(
            msgspec.structs.replace(report, also=tuple(revoked.id for revoked in ended[1:]))
        )

    # --- evicting --------------------------------------------------------------------------------

    async def _evict_machine(self, request: web.Request) -> web.Response:
        assert self._evict is not None
        body = await body_of(request, REQUEST_BYTES_MAX)
        eviction = decoded(body, _eviction_decoder, "request to evict")
        report = await self._evict(eviction)
        self._gate.note(request, "evicted", node=eviction.peer, name=eviction.name)
        return json_response(report)

    # --- joining ---------------------------------------------------------------------------------

    async def _challenge(self, request: web.Request) -> web.Response:
        body = await body_of(request, REQUEST_BYTES_MAX)
        joining = decoded(body, _challenge_decoder, "request to join")
        record = self._vault.record(joining.id)
        if record is None or record.role != "join":
            self._gate.count_wrong(request)
        challenge = self._challenges.make(joining, clocks.monotonic_s(), secrets.token_bytes(16))
        return json_response(ChallengeAnswer(challenge))

    async def _join(self, request: web.Request) -> web.Response:
        try:
            return await self._let_in(request)
        except (DeniedError, ProtocolError, HttpRefusal):
            self._count_failed(source_of(request))
            raise

    def _count_failed(self, source: str) -> None:
        """Refusal if too many attempts failed."""
        wait_s = self._attempts.take(source, clocks.monotonic_s())
        if wait_s:
            raise HttpRefusal(
                429,
                UnavailableError.code,
                f"more than {JOINS_PER_MINUTE} failed join attempts per minute",
                "check the token, and wait for the time in Retry-After",
                {hdrs.RETRY_AFTER: str(max(1, round(wait_s)))},
            )

    async def _let_in(self, request: web.Request) -> web.Response:
        source = source_of(request)
        said = decoded(await body_of(request, REQUEST_BYTES_MAX), _join_decoder, "request to join")
        record = self._vault.record(said.id)
        verifier = record.verifier if record is not None else secrets.token_bytes(32)
        is_fresh = self._challenges.holds(said, clocks.monotonic_s())
        if not (proves(verifier, said) and is_fresh and record is not None):
            raise _denied("unknown join token")
        if not await in_thread(self._vault.use, said.id, source):
            raise _denied(f"join token {said.id} is used, revoked or expired")
        self._gate.note(request, "join", id=said.id)
        _log.info("a node joined with a token", source=source, token=said.id)
        welcome = Welcome(self._key.text, self._anchors())
        return json_response(JoinAnswer(seal(verifier, said, welcome)))


def _denied(message: str) -> DeniedError:
    return DeniedError(message, hint="create another: 'strew token new --role join'")


def _report(record: Record, now: float) -> TokenReport:
    state = record.state(now)
    return TokenReport(
        id=record.id,
        role=record.role,
        state=state,
        made_s=record.made_s,
        made_by=record.made_by,
        scope=record.scope,
        expires_s=record.expires_s or None,
        ended_s=None if state == "live" else record.ended_s(now),
        used_from=record.used_from,
    )
