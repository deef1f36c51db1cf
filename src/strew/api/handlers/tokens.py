"""Who may do what: tokens, and machines that are evicted."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping

import msgspec
from aiohttp import web

from strew.api.formats.values import (
    ALONE,
    AccessReport,
    EvictionReport,
    EvictionRequest,
    TokenReport,
    TokenRequest,
)
from strew.api.server.bodies import body_of
from strew.api.server.gate import Gate, Handler, shown_by
from strew.api.server.loop_turns import LongWorkQueue, encoding_with, send_json
from strew.api.server.responses import json_response
from strew.discovery.announce.protocol import decoded
from strew.protocol.envelope import reference_for
from strew.protocol.records import Eviction, Revocation
from strew.security.access.tokens import Record
from strew.security.vault import Vault
from strew.tasks import in_thread

REQUEST_BYTES_MAX = 4096
"""Largest body here: a request for a token has at most 400 bytes."""

Evict = Callable[[EvictionRequest], Awaitable[EvictionReport]]

_eviction_decoder = msgspec.json.Decoder(EvictionRequest)
_token_decoder = msgspec.json.Decoder(TokenRequest)


class TokenHandlers:
    """The handlers of a process that keeps tokens. `evict` is that of
    strew.security.issuers.eviction, and `access` that of strew.security.issuers.admitted. `prepare`
    is awaited before a token is made."""

    def __init__(
        self,
        gate: Gate,
        vault: Vault,
        evict: Evict | None = None,
        prepare: Callable[[], Awaitable[None]] | None = None,
        access: Callable[[], Awaitable[AccessReport]] | None = None,
    ) -> None:
        self._prepare = prepare
        self._access = access
        self._long_work = LongWorkQueue()
        self._evict = evict
        self._gate = gate
        self._vault = vault

    def handlers(self) -> Mapping[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        evicting = {"evict": self._evict_machine} if self._evict is not None else {}
        listing = {"access": self._list_access} if self._access is not None else {}
        return {
            **evicting,
            **listing,
            "tokens": self._tokens,
            "token-new": self._new,
            "token-revoke": self._revoke,
        }

    async def _list_access(self, request: web.Request) -> web.StreamResponse:
        assert self._access is not None
        parts = await self._long_work.take(encoding_with(await self._access(), "machines"))
        return await send_json(request, parts)

    # --- tokens ----------------------------------------------------------------------------------

    async def _tokens(self, _request: web.Request) -> web.Response:
        return json_response(token_reports(self._vault))

    async def _new(self, request: web.Request) -> web.Response:
        body = await body_of(request, REQUEST_BYTES_MAX)
        wanted = decoded(body, _token_decoder, "request for a token")
        if self._prepare is not None:
            await self._prepare()
        record, text = await in_thread(
            self._vault.make,
            wanted.role,
            name=wanted.name,
            scope=wanted.scope,
            life_s=wanted.seconds,
            made_by=shown_by(),
            uses=wanted.uses,
            tracker=wanted.tracker,
            ephemeral=wanted.ephemeral,
        )
        self._gate.tokens_changed()
        self._gate.note(
            request,
            "token-made",
            id=record.id,
            made=record.role,
            name=record.name,
            scope=record.scope,
        )
        report = token_report(record, self._vault)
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
        await self._spread(*(reference_for(Revocation, record.id) for record in ended))
        report = token_report(ended[0], self._vault)
        return json_response(
            msgspec.structs.replace(report, also=tuple(revoked.id for revoked in ended[1:]))
        )

    # --- evicting --------------------------------------------------------------------------------

    async def _evict_machine(self, request: web.Request) -> web.Response:
        assert self._evict is not None
        body = await body_of(request, REQUEST_BYTES_MAX)
        eviction = decoded(body, _eviction_decoder, "request to evict")
        report = await self._evict(eviction)
        if eviction.dry_run:
            return json_response(report)
        evicted = {machine.id: machine.name for machine in report.machines}
        evicted[eviction.peer] = eviction.name
        for peer, name in evicted.items():
            self._gate.note(request, "evicted", node=peer, name=name)
        self._gate.tokens_changed()
        for token_id in report.revoked:
            self._gate.end_streams(token_id)
            self._gate.note(request, "token-revoked", id=token_id)
        tokens = (reference_for(Revocation, token_id) for token_id in report.revoked)
        await self._spread(*(reference_for(Eviction, peer) for peer in evicted), *tokens)
        return json_response(report)

    async def _spread(self, *references: str) -> None:
        """Wait until other machines have these records. After the answer, a backup of this process
        may be restored at once."""
        if self._gate.spread is not None:
            await self._gate.spread(references)


def token_reports(vault: Vault) -> list[TokenReport]:
    """The tokens that are valid or have ended recently, oldest first."""
    return [token_report(record, vault) for record in vault.listed()]


def token_report(record: Record, vault: Vault) -> TokenReport:
    """A token of this vault as lists show it."""
    now = vault.now()
    state = record.state(now)
    return TokenReport(
        id=record.id,
        role=record.role,
        name=record.name,
        state=state,
        made_s=record.made_s,
        made_by=record.made_by,
        scope=record.scope,
        expires_s=record.expires_s or None,
        ended_s=None if state == "live" else record.ended_s(now),
        used_from=record.used_from,
        uses=record.uses,
        joined=record.joined,
        tracker=record.tracker,
        ephemeral=record.ephemeral,
        maker=vault.maker_of(record),
        owner=record.owner,
    )
