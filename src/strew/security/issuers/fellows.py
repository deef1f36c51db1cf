"""Keeps the trackers of a fleet alike, so that each can carry it alone.

Each tracker asks each of its *fellows* for the authority, the tokens and the enrolled machines
(strew.security.certificates.copying). The fellow answers when it has something newer than the
request's cursor, so the next request confirms the last answer. Tokens and machines are merged by
rules that need no order: what has ended at one tracker has ended at all.

A tracker gives all that only to a machine that has enrolled with a token for trackers. While a
fleet key counts, it also gives it to one that proves the authority of that key.

Trackers on one database share through that, and ask each other nothing.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
import secrets
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Never

import msgspec
from aiohttp import web
from msgspec.structs import replace

from strew import clocks
from strew.agent.fleet.known_names import KnownNames
from strew.api.client.enrolling import copy_from, without_certificate
from strew.api.formats.problem import HttpRefusal
from strew.api.handlers.joining import USE_TOKEN
from strew.api.server.bodies import body_of
from strew.api.server.gate import Gate, Handler, problem_response, source_of
from strew.api.server.responses import json_response
from strew.content.reference import Address
from strew.discovery.announce.protocol import decoded
from strew.errors import (
    STOPPING,
    DatabaseAwayError,
    DeniedError,
    NotFoundError,
    StrewError,
    UnavailableError,
)
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.protocol.records import Issuing, Revocation, Spent
from strew.protocol_number import MismatchError
from strew.security.access.joining import COPY_HELD_S, Cursor, FellowRequest
from strew.security.certificates import copying
from strew.security.certificates.authority import Applicant, Authority, digest_of, signer_in
from strew.security.certificates.holders import Holder
from strew.security.certificates.issuing import Issuer, evicted_tracker
from strew.security.certificates.uses import TokenUse
from strew.security.issuers.custody import Custody
from strew.security.issuers.grants import SETTLE_WITHIN_S, SILENT_S, Fellow, Grants
from strew.security.members.issuers import issuers_in
from strew.security.members.trusting import Trusting
from strew.security.trust.anchors import Anchor
from strew.security.trust.keys import SigningKey
from strew.security.vault import Vault
from strew.settings.settings import Settings
from strew.tasks import Tasks, in_detached_thread, in_thread, next_beat

LOOK_EVERY_S = 1.0

AGREE_EVERY_S = 5.0
"""How often a tracker looks for a newer authority in its database."""

RETRY = Backoff(1.0, 60.0)
"""Pauses after a failed request. A request from the other tracker ends the pause."""

REQUEST_BYTES_MAX = 8192

_log = Logger(__name__)
_request_decoder = msgspec.json.Decoder(FellowRequest)
_use_decoder = msgspec.json.Decoder(TokenUse)


class Fellows:
    """Exchanges state with the fellows of the tracker with the id `node`, whose keys are in
    `trusting`. `publish` signs and spreads a record, unless the fleet has it."""

    def __init__(
        self,
        settings: Settings,
        node: str,
        custody: Custody,
        gate: Gate,
        vault: Vault,
        names: KnownNames,
        trusting: Trusting,
        *,
        address: Callable[[], Address],
        publish: Callable[[Issuing], Awaitable[None]],
    ) -> None:
        self._settings, self._node, self._custody = settings, node, custody
        self._gate, self._vault, self._names, self._trusting = gate, vault, names, trusting
        assert trusting.publisher is not None, "every tracker signs"
        self._signing = trusting.publisher
        self._address, self._publish = address, publish
        self._run = secrets.token_hex(8)
        self._revision, self._state = 0, tuple[object, ...]()
        self._fellows: dict[str, Fellow] = {}
        self._changed = asyncio.Event()
        """Set, and replaced, when the revision has changed or a fellow has asked."""
        self._called = asyncio.Event()
        """Set, and replaced, when a fellow asks for the first time since its start or since this
        tracker's."""
        self._errors: dict[Address, StrewError] = {}
        self._grants = Grants(
            node, custody, vault, self._fellows, merge=self._merge, settle=self.settle
        )
        self._is_stopped = False

    def problem(self) -> StrewError | None:
        """Why this tracker could not carry its fleet alone."""
        if self._custody.issuer is None:
            return DeniedError(
                "this tracker has no authority, so no machine can join or be evicted "
                "if the other trackers are lost",
                hint="start it with the token of 'strew token new --role join --tracker'",
            )
        if any(error.message.endswith(_evicted(self._node)) for error in self._errors.values()):
            return evicted_tracker()
        return next((e for e in self._errors.values() if isinstance(e, _OtherAuthorityError)), None)

    # --- answering -------------------------------------------------------------------------------

    def handlers(self, others: Mapping[str, Handler]) -> dict[str, Handler]:
        """The handler for fellows, and wrappers of the `others` that change shared state. These
        answer only when the fellows have the change, as this tracker may be lost right after it."""

        def settled(handler: Handler) -> Handler:
            async def handle(request: web.Request) -> web.StreamResponse:
                response = await handler(request)
                await self.settle()
                return response

            return handle

        def agreed(handler: Handler) -> Handler:
            async def handle(request: web.Request) -> web.StreamResponse:
                request[USE_TOKEN] = self._grants.use_token
                return await handler(request)

            return handle

        async def revoke(request: web.Request) -> web.StreamResponse:
            response = await settled(others["token-revoke"])(request)
            for address, error in self._errors.items():
                if isinstance(error, MismatchError):  # it runs, and takes nothing from this one
                    raise UnavailableError(
                        f"the token is revoked here, but tracker {address} still accepts it, "
                        "because it runs another version of strew",
                        hint="revoke it there too, or upgrade that tracker",
                    )
            return response

        joining = ("enrol",) if self._custody.agree is None else ()
        changing = ("token-new", "evict", "set-state")
        return {
            "fellows": self._answer,
            "token-revoke": revoke,
            **{op: settled(others[op]) for op in changing},
            **{op: agreed(others[op]) for op in joining},
        }

    async def settle(self) -> None:
        """Wait until the fellows that are in touch have all that this tracker has."""
        self._note_changes()
        revision, since_s = self._revision, clocks.monotonic_s() - SILENT_S
        waited = [fellow for fellow in self._fellows.values() if fellow.heard_s > since_s]
        try:
            async with asyncio.timeout(SETTLE_WITHIN_S):
                while any(fellow.has < revision for fellow in waited):
                    await self._changed.wait()
        except TimeoutError:
            _log.warning("another tracker gets the last change only when it is back")

    async def _answer(self, request: web.Request) -> web.Response:
        body = await body_of(request, REQUEST_BYTES_MAX)
        asked = decoded(body, _request_decoder, "request of a tracker")
        applicant, source = copying.applicant_of(asked), source_of(request)
        issuer = await self._admit(asked, applicant, source)
        if asked.use:
            use = decoded(asked.use, _use_decoder, "use of a token")
            copy = await self._grants.grant(issuer, use)
            self._note_changes()
            return await _response(asked, applicant, issuer, copy)
        cursor = asked.cursor if asked.cursor.run == self._run else Cursor()
        if not cursor.run:
            self._gate.note(request, "tracker", node=asked.node)
            self._called = _fired(self._called)
        fellow = self._fellows.setdefault(asked.node, Fellow())
        fellow.heard_s, fellow.has = clocks.monotonic_s(), cursor.revision
        self._note_changes()
        self._changed = _fired(self._changed)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(COPY_HELD_S):
                while cursor.revision == self._revision and not self._is_stopped:
                    await self._changed.wait()
        if self._is_stopped:
            return problem_response(HttpRefusal(503, UnavailableError.code, STOPPING))  # no error
        issuer = await self._admit(asked, applicant, source)  # it may be evicted by now
        self._note_changes()
        return await _response(asked, applicant, issuer, self._copy_after(cursor, issuer))

    async def _admit(self, asked: FellowRequest, applicant: Applicant, source: str) -> Issuer:
        """Check the request of a fellow, and return the issuer to share. Raises DeniedError unless
        a tracker of this fleet has sent a request, and NotFoundError if there is nothing to
        give."""
        custody = self._custody
        issuer, holder = custody.issuer, custody.holders.get_here(asked.node)
        if issuer is None or custody.agree is not None or asked.node == self._node:
            raise NotFoundError("this process has no authority to share")
        if await in_thread(issuer.is_evicted, asked.node):
            raise DeniedError(_evicted(asked.node))
        key, authority = digest_of(applicant.public), issuer.authority
        is_listed = holder is not None and holder.key == key and holder.is_tracker
        key_counts = signer_in(authority.certificate) is not None
        if not is_listed and key_counts and copying.proves_authority(asked, authority):
            if holder is None or holder.key != key:
                holder = Holder(asked.node, key, "", 0, source=source)
            tracker = replace(holder, is_tracker=True)
            is_listed = await in_thread(partial(custody.holders.claim, tracker, replaces=True))
        if is_listed:
            issuer.has_fellows()
            return issuer
        raise DeniedError(
            f"{asked.node} has not joined as a tracker",
            hint="start it with the token of 'strew token new --role join --tracker'",
        )

    def _copy_after(self, cursor: Cursor, issuer: Issuer) -> copying.Copy:
        changed = self._custody.holders.changed_since(cursor.serial)
        some = changed[: copying.HOLDERS_AT_ONCE]
        is_whole, serial = len(some) == len(changed), some[-1][0] if some else cursor.serial
        return copying.Copy(
            self._node,
            Cursor(self._run, self._revision if is_whole else -1, serial),
            issuer.authority.file_content,
            self._signing.pem,
            tuple(self._vault.records()) if cursor.revision != self._revision else (),
            tuple(holder for _, holder in some),
            is_whole,
        )

    def _note_changes(self) -> None:
        issuer = self._custody.issuer
        state = issuer and issuer.authority, self._custody.holders.serial, self._vault.records()
        if state != self._state:
            self._state, self._revision = state, self._revision + 1
            self._changed = _fired(self._changed)

    # --- asking ----------------------------------------------------------------------------------

    async def run(self) -> Never:
        """Keep this tracker recorded in the fleet, and follow each fellow, until cancelled."""
        custody, agreed_s = self._custody, -math.inf
        following: dict[Address, asyncio.Task[None]] = {}
        async with Tasks() as tasks:
            while True:
                self._note_changes()
                own = self._address()
                others = {*self._settings.join, *issuers_in(self._names, self._node)} - {own}
                if custody.issuer is not None:
                    await self._publish(Issuing(self._node, own))
                if custody.agree is None:
                    for address in sorted(others - following.keys()):
                        self._grants.untried.add(address)
                        following[address] = tasks.start(self._follow(address))
                    for address in sorted(following.keys() - others):
                        following.pop(address).cancel()
                        self._errors.pop(address, None)
                    self._grants.note_tried(*self._grants.untried - others)
                elif custody.issuer and clocks.monotonic_s() >= agreed_s + AGREE_EVERY_S:
                    agreed_s, known = clocks.monotonic_s(), custody.issuer.authority
                    with contextlib.suppress(DatabaseAwayError):  # the tracker reports that
                        custody.adopt(await in_detached_thread(custody.agree, known))
                await next_beat(LOOK_EVERY_S)

    def stop(self) -> None:
        """Answer the requests that wait, as the server does not stop before that."""
        self._is_stopped, self._changed = True, _fired(self._changed)

    async def _follow(self, address: Address) -> None:
        cursor, failures, rng = Cursor(), 0, random.Random()
        while True:
            called = self._called
            try:
                if self._custody.holding.authority is None:  # it has not enrolled yet
                    await next_beat(LOOK_EVERY_S)
                    continue
                async with without_certificate(address) as client:
                    while True:
                        issuer = self._custody.issuer
                        copy, authority = await copy_from(
                            client,
                            self._node,
                            self._custody.holding,
                            cursor,
                            issuer.authority if issuer is not None else None,
                        )
                        await self._take(address, copy, authority)
                        cursor, failures = copy.cursor, 0
                        if copy.is_whole:
                            self._grants.note_tried(address)
                        self._errors.pop(address, None)
            except StrewError as error:
                if not failures and not isinstance(error, NotFoundError):
                    _log.info("cannot follow a tracker", tracker=str(address), reason=error.message)
                is_refused = isinstance(error, DeniedError) and self._custody.is_by_key
                self._errors[address] = _other_key(address) if is_refused else error
                failures += 1
                self._grants.note_tried(address)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(RETRY.pause_s(failures, rng)):
                    await called.wait()

    async def _take(self, address: Address, copy: copying.Copy, authority: Authority) -> None:
        """Merge a fellow's copy of the authority, the machines and the tokens. Raises StrewError if
        the copy does not count, or cannot be saved."""
        custody = self._custody
        own = custody.issuer.authority if custody.issuer is not None else None
        known = own.certificate if own is not None else custody.holding.authority
        assert known is not None
        if not authority.succeeds(known):
            if own is not None and own.succeeds(authority.certificate):
                raise UnavailableError(f"tracker {address} has not taken the new authority yet")
            raise _OtherAuthorityError(
                f"tracker {address} has another authority than this one",
                hint="stop one of the two, and let it join again with an empty data folder",
            )
        if custody.issuer is not None and custody.issuer.evictions.has(copy.node):
            raise DeniedError(f"tracker {address} was evicted from this fleet")
        fellow = self._fellows.setdefault(copy.node, Fellow())
        fellow.heard_s = clocks.monotonic_s()
        fellow.grants_at = address
        if self._trusting.trust.trusts_members:  # so that its versions outlast the fleet key
            self._trusting.inherit([Anchor(SigningKey.from_pem(copy.signing_key).public)])
        await self._merge_holders(copy)
        custody.adopt(authority)
        assert custody.issuer is not None
        custody.issuer.has_fellows()
        await self._merge_tokens(copy)

    async def _merge(self, copy: copying.Copy) -> None:
        await self._merge_holders(copy)
        await self._merge_tokens(copy)

    async def _merge_holders(self, copy: copying.Copy) -> None:
        holders = [holder for holder in copy.holders if not holder.has_lapsed]
        await in_thread(self._custody.holders.merge, holders)

    async def _merge_tokens(self, copy: copying.Copy) -> None:
        gate = self._gate
        spent = {token.id: self._spent(token.id) for token in copy.tokens}
        for ended in await in_thread(self._vault.merge, copy.tokens, spent):
            gate.end_streams(ended)
        gate.tokens_changed()

    def _spent(self, token: str) -> Spent:
        found = self._names.index().find(Revocation, token)
        return found.record.spent if found is not None else Spent()


class _OtherAuthorityError(DeniedError):
    """Two trackers have each made or replaced the authority."""


def _evicted(node: str) -> str:
    return f"{node} was evicted from this fleet"


def _other_key(address: Address) -> _OtherAuthorityError:
    return _OtherAuthorityError(
        f"the fleet key of this tracker does not count at tracker {address}",
        hint="give both the same key, or start this one with the token of "
        "'strew token new --role join --tracker'",
    )


async def _response(
    asked: FellowRequest, applicant: Applicant, issuer: Issuer, copy: copying.Copy
) -> web.Response:
    answer = await in_thread(copying.encrypt_copy, asked, applicant, issuer.authority, copy)
    return json_response(answer)


def _fired(event: asyncio.Event) -> asyncio.Event:
    """Wake all that wait for an event, and return the one to wait for next."""
    event.set()
    return asyncio.Event()
