"""Checks before every route: Host header, token, role and rate limit; metrics; error responses.

Which role a route needs stands in strew.security.access.routes, one table for nodes and trackers.
A request proves itself by its bearer token if it has one, and else by its certificate
(strew.security.credentials). The routes of machines and guests go by the certificate alone.

A request passes here in this order: Host, protocol, TLS, credential, budget of its source, role,
scope, content type, confinement. A right credential is never refused for wrong ones from the same
address: a rack behind one address stays in the fleet whatever one of its machines does.
"""

from __future__ import annotations

import asyncio
import ipaddress
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, Protocol

import msgspec
from aiohttp import hdrs, web
from msgspec import Struct, field

from strew import clocks
from strew.api.formats.problem import CONTENT_TYPE, HttpRefusal, Problem, refusal_of_error
from strew.api.formats.values import PORT, AddressToken
from strew.api.server.bodies import BODIES_BYTES_MAX, MemoryBudget, with_budget
from strew.api.server.bodies import body_of as body_of  # for handlers
from strew.api.server.other_protocols import (
    RefusedMachine,
    headers_for_other_build,
    machine_in,
    other_build,
)
from strew.api.server.responses import json_response
from strew.content.digest import parse_artifact_id
from strew.content.paths import printable
from strew.content.reference import parse_name
from strew.errors import (
    CutOffError,
    DatabaseAwayError,
    DeniedError,
    StrewError,
    UnavailableError,
    UsageError,
)
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.net.ports.web import WebConnection
from strew.protocol.addresses import is_loopback
from strew.protocol.envelope import reference_for, subject_in
from strew.protocol.history import SavedHistory
from strew.protocol.history_changes import Author
from strew.protocol.name_index import NameIndex
from strew.protocol.records import Forgetting
from strew.protocol_number import Build, MismatchError
from strew.regexes import regex
from strew.security.access.budgets import Budgets
from strew.security.access.confinement import OPERATIONS, Confinement
from strew.security.access.links import LINK, maker_in
from strew.security.access.node_tokens import TOKEN_SALT
from strew.security.access.reading import KnownArtifacts, Limit
from strew.security.access.routes import PLAIN, POST_TYPES, Pass, Route, route_of
from strew.security.access.tokens import Fault, Grant, Record, Tokens, id_of
from strew.security.audit import AuditLog, Event
from strew.security.certificates.identity import CERTIFIED, Certified
from strew.security.certificates.keyring import Keyring
from strew.security.credentials import Credentials
from strew.security.fleet_key import Role, bearer_of
from strew.security.vault import Vault

if TYPE_CHECKING:
    from strew.api.server.request_metrics import RequestMetrics

MEMBER_PER_S = 2000.0
MEMBER_BURST = 20_000
"""Requests with a valid credential from one address. After a publication, a thousand nodes behind
one address, or two thousand on one machine, send some eight requests each within moments; announces
have a limit for each node besides. Lower: such a rack is refused at a publication; higher: one
address may use all of a tracker's capacity, some 3000 requests a second."""

STRANGER_PER_S = 50.0
STRANGER_BURST = 500
"""Requests from one address with an invalid credential or none, and to unknown paths; those for the
dashboard's page are counted separately. Health checks are not counted: a supervisor behind a proxy
is not refused for the requests of others. Lower: a wrong token is told its reason late; higher:
a flood costs more than its refusal."""

MISMATCHES_LOGGED_MAX = 20_000
"""Hosts that are remembered so that their protocol is logged once."""

RECHECK_S = 1.0
"""How often the token of an answer that stays open is checked again. Higher: such an answer goes on
for longer after its token has expired, or was revoked elsewhere."""

SOURCE_UNKNOWN = "unknown"
"""The source address of a connection that was lost meanwhile."""

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
HostRule = Callable[[str], bool]

_ASK: Final[dict[str, str]] = {hdrs.WWW_AUTHENTICATE: 'Bearer realm="strew"'}
_ASK_ANOTHER: Final[dict[str, str]] = {
    hdrs.WWW_AUTHENTICATE: 'Bearer realm="strew", error="invalid_token"'
}
"""Challenges to a request without a credential, and to one with a wrong one (RFC 6750, section
3)."""
_FAULTS: Final[dict[Fault, tuple[str, str]]] = {
    Fault.UNKNOWN: (
        "a valid token of this fleet is required",
        "'strew token new' makes one on the tracker's machine; give it to commands in STREW_TOKEN",
    ),
    Fault.EXPIRED: ("this token has expired", "ask for another one"),
    Fault.REVOKED: ("this token was revoked", "ask for another one"),
    Fault.JOINS: (
        "token role join only lets machines in",
        "a command needs role read to look, role publish to change versions, or role admin to "
        "manage access: 'strew token new' makes such a token",
    ),
}
"""The detail and the hint with which each fault is answered."""

_BY_CERTIFICATE: Final = (Role.GUEST, Role.NODE)

_PORT = regex(r"[0-9]{1,5}", re.ASCII)
_log = Logger(__name__)


class Guard(Struct, frozen=True):
    """Access rules of a process besides its certificates.

    `vault` has its tokens and `audit` its audit log; processes that live for one transfer have
    neither. The node of a ticket has a `confinement`.
    """

    admits_host: HostRule = field(default_factory=lambda: host_rule())
    vault: Vault | None = None
    audit: AuditLog | None = None
    confinement: Confinement | None = None


def host_rule(*names: str) -> HostRule:
    """Admit requests to an IP literal, to localhost, and to `names`.

    A page in a browser reaches an inner service by making its own name resolve to it (DNS
    rebinding): such a request has that name in Host, never an IP literal.
    """
    allowed = {"localhost", *(name.lower() for name in names)}

    def admits(host: str) -> bool:
        name = host.lower()
        if name.startswith("["):
            name, bracket, _ = name[1:].partition("]")
            if not bracket:
                return False
        elif name.count(":") == 1:
            name = name.partition(":")[0]
        if name in allowed:
            return True
        try:
            ipaddress.ip_address(name)
        except ValueError:
            return False
        return True

    return admits


class NamesView(Protocol):
    """Knows the published names: strew.tracker.view.fleet.FleetView."""

    @property
    def index(self) -> NameIndex: ...


class Gate:
    """Wraps handlers in the checks that come before every route. One per application. For `readers`
    see Credentials."""

    def __init__(
        self,
        keyring: Keyring,
        metrics: RequestMetrics | None,
        guard: Guard | None = None,
        readers: Callable[[], Tokens] | None = None,
        fleet: NamesView | None = None,
    ) -> None:
        self._count = metrics.count if metrics is not None else lambda op, status, seconds: None
        self.guard = guard or Guard()
        self._credentials = Credentials(keyring, self.guard.vault, readers)
        self._members = Budgets(MEMBER_PER_S, MEMBER_BURST)
        self._strangers = Budgets(STRANGER_PER_S, STRANGER_BURST)
        self._visitors = Budgets(STRANGER_PER_S, STRANGER_BURST)
        """Requests for the dashboard's files. No wrong credential counts here."""
        self._bodies = MemoryBudget(BODIES_BYTES_MAX)
        self.fleet = fleet
        """The view of all known names. A credential that is limited to some names reads nothing
        else."""
        self.upcoming: Callable[[str], str] = lambda artifact: ""
        """The name that a trusted notice gives an artifact; empty if there is none."""
        self._known = KnownArtifacts(clocks.monotonic_s)
        self.ended_s: Callable[[str], float] = lambda holder: 0.0
        """When the holder of a certificate was last evicted, or its token revoked; 0 if never."""
        self.lacking: Callable[[bool], str] = lambda with_database: ""
        """Why clients should ask another process, if they should; with true, also if this one has
        no database, even if others have none."""
        self.tokens_changed: Callable[[], None] = lambda: None
        """Called after a token was made or revoked here."""
        self.spread: Callable[[Sequence[str]], Awaitable[None]] | None = None
        """At a tracker: returns when other machines have the records with these references."""
        self.knows_revocations = asyncio.Event()
        """Set once this process knows the fleet's revocations. While it is clear, requests that
        depend on tokens or evictions wait."""
        self.knows_revocations.set()
        self.confirm: Callable[[web.Request, str, str], Awaitable[None]] | None = None
        """While a tracker may have missed revocations: gets a request, its operation, and the id of
        its token or certificate. It raises CutOffError unless that may count."""
        self._open: dict[str, set[asyncio.Timeout]] = {}
        """The ends of answers that stay open, by the token that they were opened with."""
        self.on_refused: Callable[[RefusedMachine], None] = lambda machine: None
        """Called with each machine of the fleet that has another protocol."""
        self._logged: BoundedMap[str, int] = BoundedMap(MISMATCHES_LOGGED_MAX)
        """The protocol for which each host was refused last."""

    def use_salt(self, salt: str) -> None:
        """Accept the read tokens of issuers with this salt from now on."""
        self._credentials.salt = salt

    @property
    def is_confined(self) -> bool:
        """Whether callers may only read one artifact."""
        return self.guard.confinement is not None and self.guard.confinement.artifact is not None

    def dashboard_token(self, kind: str = LINK) -> str:
        """The token for a printed address of the dashboard; see strew.security.access.links."""
        return self._credentials.dashboard_token(kind)

    async def address_token(self, request: web.Request) -> web.Response:
        """Answer with a token for the addresses of an artifact's files at this process."""
        artifact, grant = parse_artifact_id(request.match_info["id"]), _proved.get()
        assert grant is not None
        tls, ended_s = request[_TLS][0], self.ended_s(grant.by)
        token = self._credentials.address_token(grant, tls, artifact, ended_s)
        return json_response(AddressToken(token))

    def limit_of(self, certified: Certified | None, grant: Grant | None = None) -> Limit | None:
        """What the holder of these credentials may read; None for everything."""
        shown = [(grant.by, grant.patterns)] if grant is not None else []
        shown += [(certified.digits, certified.reads)] if certified is not None else []
        limited = {holder: patterns for holder, patterns in shown if patterns}
        if not limited:
            return None
        publishes = grant is not None and Role.PUBLISH in grant.roles
        patterns, holders = tuple(limited.values()), tuple(dict(shown))
        return Limit(patterns, self.names, self.upcoming, holders, self._known, publishes)

    def names(self) -> NameIndex:
        """The names that this process knows."""
        return self.fleet.index if self.fleet is not None else NameIndex()

    def routes(self, handlers: Mapping[str, Handler]) -> list[web.RouteDef]:
        """The rows of these handlers, for an application's router. Raises KeyError for a handler
        that has no row: it would be without a rule. A node that is confined from its start gets
        only those that it may use, as each takes time to add."""
        rows = [(route_of(op), handler) for op, handler in handlers.items()]
        if self.is_confined:
            rows = [(row, handler) for row, handler in rows if row.op in OPERATIONS]
        return [web.route(row.method, row.path, self._guarded(row, do)) for row, do in rows]

    def _guarded(self, row: Route, handler: Handler) -> Handler:
        async def handle(request: web.Request) -> web.StreamResponse:
            started = clocks.monotonic_s()
            response = await self._answer(row, handler, request)
            seconds = None if row.held else clocks.monotonic_s() - started
            self._count(row.op, response.status, seconds)
            return response

        return handle

    async def _answer(
        self, row: Route, handler: Handler, request: web.Request
    ) -> web.StreamResponse:
        _proved.set(None)
        _limit.set(None)
        request[_TLS] = request.get_extra_info("ssl_object"), request.get_extra_info(CERTIFIED)
        try:
            self.check_host(request)
            await self._check_protocol(row, request)
            if not self.knows_revocations.is_set() and self._may_be_revoked(row, request):
                await self.knows_revocations.wait()
            self._admit(row, request)
            if self.confirm is not None and (by := shown_by()):
                await self.confirm(request, row.op, by)
                self._check_again(row, request)
            if self.guard.confinement is not None:
                self.guard.confinement.check_request(row.op, request.match_info.get("id"))
                request[_IS_CONFINED] = True
            check_again = partial(self._check_again, row, request)
            with with_budget(request, self._bodies, check_again):
                answer = partial(handler, request)
                response = await (self._held(answer, check_again) if row.held else answer())
            _cut(row, response)
        except HttpRefusal as refusal:
            response = self._refuse(request, row.op, refusal)
        except StrewError as error:
            refused = refusal_of_error(error)
            is_logged_once = isinstance(error, DatabaseAwayError | CutOffError)
            if refused.status >= 500 and not is_logged_once:
                _log.error("request failed", op=row.op, error=str(error))
            response = self._refuse(request, row.op, refused)
        except (ConnectionError, asyncio.CancelledError, web.HTTPException):
            raise
        except Exception:
            # The last line of defence: a fault of ours ends one request, not the process, and
            # tells the other side nothing of our insides.
            _log.exception("request failed", op=row.op)
            response = problem_response(HttpRefusal(500, StrewError.code, "internal error"))
        if not response.prepared:
            if request.writer.output_size:  # the client would take the error for part of the body
                raise ConnectionResetError("the response has begun")
            response.headers.setdefault(hdrs.CACHE_CONTROL, "no-store")
            response.headers["X-Content-Type-Options"] = "nosniff"
            response.headers.update(headers_for_other_build(row, request))
        return response

    def _may_be_revoked(self, row: Route, request: web.Request) -> bool:
        """Whether a request publishes, rests on a token, or asks for tokens or a certificate."""
        if row.admits is Pass.MIRROR:
            return False
        certified = certified_of(request)
        return (
            row.admits in (Pass.JOIN, Role.PUBLISH)
            or row.op in ("readers", "certify")
            or bool(_token_in(request) or (certified and certified.token))
        )

    async def _held(
        self, answer: Callable[[], Awaitable[web.StreamResponse]], check: Callable[[], None]
    ) -> web.StreamResponse:
        """Have an answer that may stay open end with its credential. TLS ends that of a machine."""
        grant, loop = _proved.get(), asyncio.get_running_loop()
        if grant is None or Role.NODE in grant.roles:
            return await answer()
        timer: asyncio.TimerHandle

        def look() -> None:
            nonlocal timer
            try:
                check()
                timer = loop.call_later(RECHECK_S, look)
            except HttpRefusal:
                _expire(end)

        end = asyncio.timeout(None)
        timer = loop.call_later(RECHECK_S, look)
        ends = self._open.setdefault(grant.by, set())
        ends.add(end)
        try:
            async with end:
                return await answer()
        except TimeoutError:
            if end.expired():
                raise ConnectionResetError("its credential is no longer valid") from None
            raise
        finally:
            timer.cancel()
            ends.discard(end)
            if not ends and self._open.get(grant.by) is ends:
                del self._open[grant.by]

    def _check_again(self, row: Route, request: web.Request) -> None:
        """Refuse a request whose credential has ended since it was admitted."""
        before = _proved.get()
        if before is not None and (found := self._checked(row, request)) != before:
            raise _unauthorized(request, found if isinstance(found, Fault) else Fault.UNKNOWN)

    def _record_shown(self) -> Record | None:
        """The record of the token that the request rests on, if it was made here."""
        vault = self.guard.vault
        return vault.record(shown_by()) if vault is not None else None

    def end_streams(self, token_id: str) -> None:
        """A token was revoked: close the streams that were opened with it."""
        for end in self._open.pop(token_id, ()):
            _expire(end)

    # --- the rules, in their order ---------------------------------------------------------------

    def check_host(self, request: web.Request) -> None:
        """Refuse a request with a foreign Host header (DNS rebinding)."""
        if not self.guard.admits_host(request.headers.get(hdrs.HOST, "")):
            raise HttpRefusal(
                421,
                DeniedError.code,
                "the Host header of this request is not allowed",
                "use the IP address, or allow the name with --allow-host",
            )

    async def _check_protocol(self, row: Route, request: web.Request) -> None:
        """Refuse a strew of another protocol, whatever its credential: a denial could make it
        stop. Only a caller with a valid credential is logged or remembered."""
        build = other_build(row, request, is_ticket=self.guard.confinement is not None)
        if build is None:
            return
        try:
            self._admit(row, request)
            if _proved.get() is not None:
                with with_budget(request, self._bodies, lambda: None):
                    machine = await machine_in(row, request, build)
                if machine is not None:
                    self.note_refused(machine)
                else:
                    self._log_mismatch(source_of(request), build)
        except HttpRefusal as refusal:
            self._refuse(request, row.op, refusal)  # for the audit log
        except StrewError as error:
            _log.debug("a refused caller is not listed", reason=error.message)
        # the remedy is part of the detail, as a client may show nothing else
        raise HttpRefusal(400, MismatchError.code, str(MismatchError(build)))

    def note_refused(self, machine: RefusedMachine) -> None:
        """Log and remember that a machine of the fleet has another protocol."""
        self._log_mismatch(machine.peer.host, machine.build)
        self.on_refused(machine)

    def _log_mismatch(self, host: str, build: Build) -> None:
        if self._logged.get(host) != build.protocol:
            self._logged[host] = build.protocol
            error = MismatchError(build)
            _log.warning("refusing a machine", host=host, reason=error.message, remedy=error.hint)

    def _admit(self, row: Route, request: web.Request) -> None:
        """Let a request pass, or raise the Refusal that says which rule it broke."""
        if not (_is_private(request) or row.op in PLAIN or row.admits is Pass.MIRROR):
            self.count_wrong(request)
            raise HttpRefusal(
                403,
                DeniedError.code,
                "plain HTTP is accepted only on loopback, so use https://",
                "/api/v1/authority has the certificate for curl --cacert; revoke a token that was "
                "sent in clear",
            )
        if row.admits is Pass.OPEN or row.admits is Pass.JOIN:
            if not row.uncounted:
                self._charge(request, self._visitors)
        elif row.admits is not Pass.MIRROR:  # there strew.mirrors.service decides
            grant = self._shown_by(row, request)
            self._charge(request, self._members)
            _check_role(row, request, grant)
            self._check_scope(row, request, grant)
            self._check_limit(row, request, grant)
        if request.method == hdrs.METH_POST and row.admits is not Pass.MIRROR:
            _check_type(row, request)  # at a mirror a form only asks for something

    def _checked(self, row: Route, request: web.Request) -> Grant | Fault:
        """Check the credential of a request."""
        certified, credentials = certified_of(request), self._credentials
        if certified is None or row.admits not in _BY_CERTIFICATE:
            if hdrs.AUTHORIZATION in request.headers:
                return credentials.bearer(_token_in(request))
            if row.op == "files" and (token := _token_in(request)):
                return credentials.address(token, request.match_info["id"], self.ended_s)
        if certified is None:
            return Fault.UNKNOWN
        return credentials.certificate(certified, request[_TLS][0])

    def _shown_by(self, row: Route, request: web.Request) -> Grant:
        """What the request proves. A token that has ended is noted for the audit log: only its
        right secret gives these faults."""
        found = self._checked(row, request)
        if isinstance(found, Grant):
            _proved.set(found)
            return found
        if found is Fault.EXPIRED or found is Fault.REVOKED:
            token, certified = _token_in(request), certified_of(request)
            named = maker_in(token) or id_of(token)
            request[_ENDED_TOKEN] = named or (certified.token if certified else "")
        self.count_wrong(request)
        raise _unauthorized(request, found)

    def count_wrong(self, request: web.Request) -> None:
        """Count a request that shows nothing right; Refusal if there were too many."""
        self._charge(request, self._strangers)

    def _charge(self, request: web.Request, budgets: Budgets) -> None:
        """Count a request against its source's budget."""
        wait_s = budgets.take(source_of(request), clocks.monotonic_s())
        if wait_s:
            raise HttpRefusal(
                429,
                UnavailableError.code,
                "too many requests from this address",
                "wait for the time in Retry-After",
                {hdrs.RETRY_AFTER: str(max(1, round(wait_s)))},
            )

    def _check_scope(self, row: Route, request: web.Request, grant: Grant) -> None:
        if row.scoped and grant.scope:
            reference = named_in(request)
            if reference is not None and not grant.may_name(reference):
                raise HttpRefusal(
                    403,
                    DeniedError.code,
                    f"this token can publish {grant.scope}, not {reference}",
                    "use another name, or ask for a token with another scope",
                )

    def _check_limit(self, row: Route, request: web.Request, grant: Grant) -> None:
        """Note what the request may read, if its token or certificate is limited to some names.
        Raises DeniedError if it asks for another one."""
        limit = self.limit_of(certified_of(request), grant)
        if limit is None:
            return
        in_path = request.match_info.get("id")
        artifact = parse_artifact_id(in_path) if in_path is not None else None
        # in the query of a list, `name` is only a filter, and the answer is cut as any other
        is_about_name = row.scoped or "name" in request.match_info
        limit.check(row.op, artifact, named_in(request) if is_about_name else None)
        if row.op == "files" and artifact is not None and limit.has_name_of(artifact):
            limit.add_artifact(artifact)  # the next push must not cut this download
        _limit.set(limit)

    # --- answers ---------------------------------------------------------------------------------

    def note(self, request: web.Request, event: Event, **facts: str | int | float) -> None:
        """Write a line of the audit log, with the caller."""
        if self.guard.audit is not None:
            name = self.author_of(request).token_name
            self.guard.audit.write(event, source_of(request), **_who(), token_name=name, **facts)

    def author_of(self, request: web.Request) -> Author:
        """The caller, as the history of a NAME has it."""
        record = self._record_shown()
        if record is None:
            certified = certified_of(request)
            if certified is not None and certified.token:
                return Author(token=certified.token, source=source_of(request))
            is_issuer = certified is not None and certified.is_issuer
            return Author(token_name="tracker" if is_issuer else "", source=source_of(request))
        return Author(token=record.id, token_name=record.name, source=source_of(request))

    def _refuse(self, request: web.Request, op: str, refusal: HttpRefusal) -> web.Response:
        """The response to a refused request. Refusals for lack of rights go to the audit log."""
        if refusal.status in (401, 403, 421, 429) and self.guard.audit is not None:
            who, vault = _who(), self.guard.vault
            if _ENDED_TOKEN in request:
                who["token"] = request[_ENDED_TOKEN]
            if vault is not None and (record := vault.record(who.get("token", ""))) is not None:
                who["token_name"] = record.name
            self.guard.audit.refused(
                source_of(request),
                op=op,
                status=refusal.status,
                reason=refusal.detail,
                **who,
            )
        return problem_response(refusal)

    @web.middleware
    async def strangers(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Middleware for requests that no route matches: the same rules and form of errors. It also
        tells the connection when a request is answered."""
        connection = connection_of(request)
        if connection is not None:
            connection.begun()
        is_last = False
        try:
            try:
                response = await handler(request)
            except web.HTTPException as error:
                if error.status < 400:
                    raise
                response = self._unmatched(request, error)
            if not response.prepared and self._credentials.salt:
                response.headers[TOKEN_SALT] = self._credentials.salt
            if not response.prepared and not request.content.is_eof():
                response.force_close()  # a body nobody read would be taken for the next head
                is_last = True
            return response
        finally:
            if connection is not None:
                connection.answered(last=is_last)

    def _unmatched(self, request: web.Request, error: web.HTTPException) -> web.Response:
        try:
            self.check_host(request)
            self.count_wrong(request)
            refusal = HttpRefusal(error.status, UsageError.code, error.reason)
            if error.status == 404:
                refusal = HttpRefusal(404, "not-found", f"no route {_shown(request.path)}")
        except HttpRefusal as misdirected:
            refusal = misdirected
        self._count("unknown", refusal.status, None)
        response = self._refuse(request, "unknown", refusal)
        if hdrs.ALLOW in error.headers:
            response.headers[hdrs.ALLOW] = error.headers[hdrs.ALLOW]
        return response


_proved: ContextVar[Grant | None] = ContextVar("proved", default=None)
"""What the request that this task answers has proved."""


_IS_CONFINED = web.RequestKey("is_confined", bool)

_TLS = web.RequestKey("tls", tuple)
"""The TLS object of a request's connection, and the identity in its certificate. They are checked
again after the client may have gone."""

_ENDED_TOKEN = web.RequestKey("ended_token", str)
"""The id of the revoked or expired token that a request has proved."""

_limit: ContextVar[Limit | None] = ContextVar("limit", default=None)
"""What the request that this task answers may read; None for everything."""


def certified_of(request: web.Request) -> Certified | None:
    """The identity in the caller's certificate, if it has shown one."""
    certified: Certified | None = request[_TLS][1]
    return certified


def _token_in(request: web.Request) -> str:
    """The bearer token of a request, or else the token of its address."""
    if hdrs.AUTHORIZATION in request.headers:
        return bearer_of(request.headers[hdrs.AUTHORIZATION])
    return request.query.get("token", "")


def _is_private(request: web.Request) -> bool:
    """Whether a request has come with TLS, or has not left this machine."""
    if request.get_extra_info("ssl_object") is not None:
        return True
    reached = request.get_extra_info("sockname", ("",))[0]
    return is_loopback(source_of(request)) and is_loopback(reached)


def _expire(end: asyncio.Timeout) -> None:
    if not end.expired():
        end.reschedule(asyncio.get_running_loop().time())


def _check_role(row: Route, request: web.Request, grant: Grant) -> None:
    """Refuse a request that lacks the role of its route."""
    if row.admits in grant.roles or (row.admits is Pass.FILES and grant.downloads):
        return
    if row.forgets and Role.ADMIN in grant.roles and subject_in(Forgetting, reference_of(request)):
        return
    action = "a push" if row.op == "check" else row.op  # the first request of a push
    if row.admits is Pass.FILES:
        action = "downloads"
        hint = (
            "that needs a scope: 'strew token new --role read --scope PATTERN' makes such a token"
        )
    elif row.admits in _BY_CERTIFICATE:
        hint = "only machines of the fleet may do that"
        hint += ", and commands with a publish token" if row.admits is Role.GUEST else ""
    else:
        role = row.admits.name.lower()
        hint = f"that needs role {role}: 'strew token new --role {role}' makes such a token"
    is_token = Role.GUEST not in grant.roles
    shown = f"token role {grant.kind}" if is_token else "a certificate without a token"
    raise HttpRefusal(403, DeniedError.code, f"{shown} does not allow {action}", hint)


def limit_of_caller() -> Limit | None:
    """What the caller may read, if that is limited to some names."""
    return _limit.get()


def may_also_read(request: web.Request, artifact: str) -> bool:
    """Whether the caller may read an artifact besides the one in the path of its request."""
    limit, grant = limit_of_caller(), _proved.get()
    if grant is None or Role.READ not in grant.roles:  # an address opens one artifact
        return False
    return _IS_CONFINED not in request and (limit is None or limit.has_artifact(artifact))


def check_readable(artifact: str) -> None:
    """Raises DeniedError if the caller may not read an artifact that it names in a body."""
    limit = _limit.get()
    if limit is not None:
        limit.check_artifact(artifact)


def note_sent(artifact: str) -> None:
    """Let the caller read and name an artifact that it has sent, or has had this process read."""
    limit = _limit.get()
    if limit is not None:
        limit.add_artifact(artifact)


def _cut(row: Route, response: web.StreamResponse) -> None:
    """Take out of an answer what the caller may not read. Streams do that themselves."""
    limit = _limit.get()
    if limit is None or not isinstance(response, web.Response) or response.status >= 300:
        return
    if response.content_type == "application/json" and isinstance(response.body, bytes):
        response.body = limit.cut_body(row.op, response.body)


def _unauthorized(request: web.Request, fault: Fault) -> HttpRefusal:
    challenge = _ASK_ANOTHER if _token_in(request) else _ASK
    return HttpRefusal(401, DeniedError.code, *_FAULTS[fault], challenge)


def source_of(request: web.Request) -> str:
    """The address a request came from, in one spelling."""
    address = request.remote or SOURCE_UNKNOWN
    return address.removeprefix("::ffff:")


def shown_by() -> str:
    """The id of the caller's token, or else that in its certificate."""
    grant = _proved.get()
    return grant.by if grant is not None else ""


def _who() -> dict[str, str]:
    """The role of the caller, and its token or the id in its certificate."""
    grant = _proved.get()
    if grant is None:
        return {"role": "none"}
    return {"role": grant.kind, "peer" if grant.kind in ("node", "user") else "token": grant.by}


def _check_type(row: Route, request: web.Request) -> None:
    """Refuse a POST that a page of another site could have had a browser send."""
    given = request.headers.get(hdrs.CONTENT_TYPE, "")
    # a browser asks before it sends a bearer token, but shows a certificate to any page
    needs_type = isinstance(row.admits, Pass) or hdrs.AUTHORIZATION not in request.headers
    if request.content_type in POST_TYPES and (given or not needs_type):
        return
    raise HttpRefusal(
        415,
        UsageError.code,
        f"unsupported content type {given[:60]!a}",
        "send Content-Type: application/json",
    )


def connection_of(request: web.Request) -> WebConnection | None:
    """The connection, which is to know when a request is being answered."""
    transport = request.transport
    connection = transport.get_protocol() if transport is not None else None
    return connection if isinstance(connection, WebConnection) else None


def problem_response(refusal: HttpRefusal) -> web.Response:
    """The answer of a refusal."""
    problem = Problem(
        type=f"urn:strew:{refusal.code}",
        title=HTTPStatus(refusal.status).phrase,
        status=refusal.status,
        detail=printable(refusal.detail),
        code=refusal.code,
        hint=printable(refusal.hint),
    )
    return web.Response(
        body=msgspec.json.encode(problem),
        status=refusal.status,
        content_type=CONTENT_TYPE,
        headers=refusal.headers,
    )


def _shown(path: str) -> str:
    """A path for an error's text: bounded, printable."""
    return ascii(path[:100])[1:-1]


def reference_of(request: web.Request) -> str:
    """NAME:TAG of a route that ends in both; for one that ends in NAME, that of its history. Raises
    UsageError."""
    name, tag = request.match_info["name"], request.match_info.get("tag")
    return str(parse_name(reference_for(SavedHistory, name) if tag is None else f"{name}:{tag}"))


def named_in(request: web.Request) -> str | None:
    """NAME:TAG that a request is about: in its path, else in its query, if at all. Raises
    UsageError."""
    if "name" in request.match_info:
        return reference_of(request)
    given = request.query.get("name")
    return None if given is None else str(parse_name(given))


def port_of(request: web.Request) -> int:
    """The port in a query, where the caller listens. Raises UsageError."""
    text = request.query.get(PORT, "")
    port = int(text) if _PORT.fullmatch(text) else 0
    if not 0 < port < 65536:
        raise UsageError("the query needs a valid port")
    return port
