"""Checks before every route: Host header, token, role and rate limit; metrics; error responses.

Which role a route admits stands in strew.security.access.routes, one table for nodes and trackers.
In a locked fleet, nothing that follows from the fleet key counts without a certificate, because an
evicted machine still has that key.

A request passes here in this order: Host, protocol, lock, credential, budget of its source, role,
scope, content type, confinement. A right credential is never refused for wrong ones from the same
address: a rack behind one address stays in the fleet whatever one of its machines does.
"""

import asyncio
import ipaddress
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from typing import Final, Protocol

import msgspec
from aiohttp import hdrs, web
from prometheus_client import CollectorRegistry, Counter, Histogram

from strew import clocks
from strew.api.formats.problem import CONTENT_TYPE, HttpRefusal, Problem, refusal_of_error
from strew.api.formats.values import FLEET_STATE, NEEDS_CERTIFICATE, PORT
from strew.api.server.bodies import BODIES_BYTES_MAX, MemoryBudget, with_budget
from strew.api.server.bodies import body_of as body_of  # for handlers
from strew.api.server.other_protocols import RefusedMachine, machine_in, other_build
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
    see_manual,
)
from strew.fleet_key import FleetKey, Role, bearer_of, same_text
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.net.ports.web import WebConnection
from strew.protocol.addresses import is_same_machine
from strew.protocol.envelope import reference_for, subject_in
from strew.protocol.history import SavedHistory
from strew.protocol.history_changes import Author
from strew.protocol.name_index import NameIndex
from strew.protocol.records import Forgetting
from strew.protocol_number import Build, MismatchError
from strew.security.access.budgets import Budgets
from strew.security.access.callers import OWN_PROGRAM, AccessMethod, Callers
from strew.security.access.confinement import OPERATIONS, Confinement
from strew.security.access.node_tokens import DOWNLOADING, TOKEN_SALT
from strew.security.access.reading import Limit
from strew.security.access.routes import (
    PLAIN_WHEN_LOCKED,
    POST_TYPES,
    PUBLISH,
    Pass,
    Route,
    route_of,
)
from strew.security.access.signing import REPLAY_NONCE, SIGNATURE
from strew.security.access.tokens import BY_FLEET_KEY, Fault, Grant, Record, Tokens
from strew.security.audit import AuditLog, Event
from strew.security.certificates.identity import CERTIFIED, certified_reads
from strew.security.certificates.refusals import NEEDS_TOKEN
from strew.security.credentials import Credentials, Shown
from strew.security.vault import Vault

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
is not refused for the requests of others. Lower: nodes with an old key get the reason late; higher:
a flood costs more than its refusal."""

MISMATCHES_LOGGED_MAX = 20_000
"""Hosts that are remembered so that their protocol is logged once."""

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
_FAULTS: Final[dict[Fault, tuple[int, str, str]]] = {
    Fault.UNKNOWN: (
        401,
        "a valid token of this fleet is required",
        "give a token of this fleet in STREW_TOKEN, or its key in STREW_FLEET_KEY",
    ),
    Fault.EXPIRED: (401, "this token has expired", "ask for another one"),
    Fault.REVOKED: (401, "this token was revoked", "ask for another one"),
    Fault.MEMBER: (
        403,
        "publishing here needs a token, not only the fleet key",
        "create one with 'strew token new --role publish' and give it with --token",
    ),
    Fault.JOINS: (
        401,
        "token role join only lets machines in",
        "a command needs role read to look, role publish to change versions, or role admin to "
        "manage access: 'strew token new' makes such a token",
    ),
    Fault.UNREADABLE: (
        401,
        "this signature has an unknown form",
        see_manual("src/strew/protocol/README.md", "Signed requests"),
    ),
    Fault.STALE: (
        401,
        "this request was signed too long ago, or for another process",
        "sign it with the nonce in Replay-Nonce",
    ),
    Fault.REPEATED: (401, "this request came before", "sign it again to repeat it"),
}
"""How each fault is answered: status, detail, hint."""

_PROGRAM = re.compile(r"[A-Za-z0-9._-]{0,32}", re.ASCII)

_UNCERTIFIED: Final = "uncertified"
"""Stands for a token's id among the open answers: the event streams that a lock ends."""

_PORT = re.compile(r"[0-9]{1,5}", re.ASCII)
_log = Logger(__name__)


@dataclass(frozen=True, slots=True)
class Guard:
    """Access rules of a process besides the fleet key.

    `vault` has its tokens and `audit` its audit log; processes that live for one transfer have
    neither. `strict`: publishing needs a token, the fleet key is not enough. `signed_only`: what
    changes something must be signed; a bearer token is not enough. The node of a ticket has a
    `confinement`.
    """

    admits_host: HostRule = field(default_factory=lambda: host_rule())
    vault: Vault | None = None
    audit: AuditLog | None = None
    strict: bool = False
    signed_only: bool = False
    confinement: Confinement | None = None


class RequestMetrics:
    """strew_tracker_requests_total and strew_tracker_request_seconds."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._requests = Counter(
            "strew_tracker_requests",
            "Requests answered, by operation and status",
            ["op", "code"],
            registry=registry,
        )
        self._seconds = Histogram(
            "strew_tracker_request_seconds",
            "Time from receiving a request's headers to the end of the response",
            ["op"],
            registry=registry,
            buckets=(0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 2.5),
        )

    def count(self, op: str, status: int, seconds: float | None) -> None:
        """Count one answer."""
        self._requests.labels(op, str(status)).inc()
        if seconds is not None:
            self._seconds.labels(op).observe(seconds)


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
        key: FleetKey,
        metrics: RequestMetrics,
        guard: Guard | None = None,
        readers: Callable[[], Tokens] | None = None,
        fleet: NamesView | None = None,
    ) -> None:
        self._key = key
        self._metrics = metrics
        self.guard = guard or Guard()
        self._credentials = Credentials(
            key, self.guard.vault, strict=self.guard.strict, readers=readers
        )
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
        self.lacking: Callable[[bool], str] = lambda with_database: ""
        """Why clients should ask another process, if they should; with true, also if this one has
        no database, even if others have none."""
        self.tokens_changed: Callable[[], None] = lambda: None
        """Called after a token was made or revoked here."""
        self.spread: Callable[[Sequence[str]], Awaitable[None]] | None = None
        """At a tracker: returns when other machines have the records with these references."""
        self.knows_revocations = asyncio.Event()
        """Set once this process knows the fleet's revocations. While it is clear, requests that
        depend on tokens, evictions or the lock wait."""
        self.knows_revocations.set()
        self.confirm: Callable[[web.Request, str, str], Awaitable[None]] | None = None
        """While a tracker may have missed revocations: gets a request, its operation, and the id of
        its token or BY_FLEET_KEY. It raises CutOffError unless that may count."""
        self._open: dict[str, set[asyncio.Timeout]] = {}
        """The ends of answers that stay open, by the token that they were opened with."""
        self.callers = Callers()
        self.on_refused: Callable[[RefusedMachine], None] = lambda machine: None
        """Called with each machine of the fleet that has another protocol."""
        self._logged: BoundedMap[str, int] = BoundedMap(MISMATCHES_LOGGED_MAX)
        """The protocol for which each host was refused last."""
        self._is_locked = False
        self._operator = ""

    def lock(self, operator: str = "") -> None:
        """Apply the rules of profile strict from now on. Whoever shows the certificate of the node
        `operator` may still publish with the fleet key."""
        self._is_locked, self._operator = True, operator
        self.end_streams(_UNCERTIFIED)

    def use_salt(self, salt: str) -> None:
        """Use another salt for the read tokens of trackers from now on."""
        self._credentials.salt = salt

    @property
    def is_confined(self) -> bool:
        """Whether callers may only read one artifact."""
        return self.guard.confinement is not None and self.guard.confinement.artifact is not None

    def encrypted_key(self, request: web.Request) -> bytes | None:
        """The fleet key, encrypted for the caller; None unless the request is signed and in TLS."""
        return encrypted_for_caller(self._key.text) if _is_secured(request) else None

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
            self._metrics.count(row.op, response.status, seconds)
            return response

        return handle

    async def _answer(
        self, row: Route, handler: Handler, request: web.Request
    ) -> web.StreamResponse:
        _proved.set(None)
        _limit.set(None)
        try:
            self.check_host(request)
            await self._check_protocol(row, request)
            if not self.knows_revocations.is_set() and self._may_be_revoked(row, request):
                await self.knows_revocations.wait()
            self._admit(row, request)
            if self.confirm is not None and (by := shown_by()):
                await self.confirm(request, row.op, by)
                self._check_again(request)
            if self.guard.confinement is not None:
                self.guard.confinement.check_request(row.op, request.match_info.get("id"))
                request[_IS_CONFINED] = True
            shown = _proved.get()
            digest = shown.signed.digest if shown is not None and shown.signed is not None else None
            with with_budget(request, self._bodies, partial(self._check_again, request), digest):
                response = await (
                    self._held(row, handler, request) if row.held else handler(request)
                )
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
        return response

    def _may_be_revoked(self, row: Route, request: web.Request) -> bool:
        """Whether a request publishes, shows a token, or asks for tokens or a certificate."""
        return (
            row.admits in (Pass.JOIN, PUBLISH)
            or row.op in ("readers", "certify")
            or self._credentials.names_token(request.method, request.raw_path, request.headers)
        )

    async def _held(self, row: Route, handler: Handler, request: web.Request) -> web.StreamResponse:
        """Run a handler whose answer may stay open. An event stream has no end of its own, so a
        lock must end it if it lacks a certificate."""
        answer = partial(self._while_valid, handler, request)
        if row.op != "events" or self._is_locked:
            return await answer()
        return await self._until_ended(_UNCERTIFIED, None, answer)

    async def _while_valid(self, handler: Handler, request: web.Request) -> web.StreamResponse:
        """Have an answer that may stay open end with the token that it was opened with."""
        record = self._record_shown()
        if record is None or self.guard.vault is None:
            return await handler(request)
        left_s = record.expires_s - self.guard.vault.now() if record.expires_s else None
        return await self._until_ended(record.id, left_s, partial(handler, request))

    async def _until_ended(
        self,
        token_id: str,
        left_s: float | None,
        answer: Callable[[], Awaitable[web.StreamResponse]],
    ) -> web.StreamResponse:
        end = asyncio.timeout(left_s)
        ends = self._open.setdefault(token_id, set())
        ends.add(end)
        try:
            async with end:
                return await answer()
        except TimeoutError:
            if end.expired():
                raise ConnectionResetError("its credential is no longer valid") from None
            raise
        finally:
            ends.discard(end)
            if not ends:
                self._open.pop(token_id, None)

    def _check_again(self, request: web.Request) -> None:
        """Refuse a request whose token has ended, or whose fleet was locked, while it
        waited."""
        if self._is_locked and (shown := _proved.get()) is not None:
            if not _is_secured(request):
                raise _locked_out("it takes only TLS, so use https://")
            self._check_lock(request, shown.grant)
        record, vault = self._record_shown(), self.guard.vault
        if record is not None and vault is not None and record.state(vault.now()) != "live":
            raise HttpRefusal(
                401,
                DeniedError.code,
                "this token was revoked or has expired",
                "ask for another one",
                _ASK_ANOTHER,
            )

    def _record_shown(self) -> Record | None:
        """The record of the token that the request has shown, if it was made here."""
        shown, vault = _proved.get(), self.guard.vault
        return vault.record(shown.grant.by) if shown is not None and vault is not None else None

    def end_streams(self, token_id: str) -> None:
        """A token was revoked: close the streams that were opened with it."""
        for end in self._open.pop(token_id, ()):
            if not end.expired():
                end.reschedule(asyncio.get_running_loop().time())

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
        """Refuse a strew of another protocol, whatever its credential: a denial could make it stop,
        or give up its key. Only a caller with a valid credential is logged or remembered."""
        by_key = partial(self._key.role_of, bearer_of(request.headers.get(hdrs.AUTHORIZATION, "")))
        build = other_build(row, request, by_key, is_ticket=self.guard.confinement is not None)
        if build is None:
            return
        try:
            self._admit(row, request)
            if (shown := _proved.get()) is not None:
                digest = shown.signed.digest if shown.signed is not None else None
                with with_budget(request, self._bodies, lambda: None, digest):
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
        may_be_plain = row.op in PLAIN_WHEN_LOCKED or row.admits is Pass.MIRROR
        if self._is_locked and not (may_be_plain or _is_secured(request)):
            self.count_wrong(request)
            raise _locked_out("it takes only TLS, so use https://")
        if row.admits is Pass.OPEN or row.admits is Pass.JOIN:
            if not row.uncounted:
                self._charge(request, self._visitors)
        elif row.admits is Pass.FILES:
            self._admit_to_files(row, request)
        elif row.admits is Pass.MIRROR:
            pass  # strew.mirrors.service decides
        else:
            assert isinstance(row.admits, frozenset)
            shown = self._shown_by(request)
            self._charge(request, self._members)
            self._check_lock(request, shown.grant)
            _check_role(row, request, shown.grant.role)
            is_scrape = self._is_locked and row.op == "metrics"  # no other token is valid there
            if shown.grant.only_downloads and row.op not in DOWNLOADING and not is_scrape:
                reason = f"at a node, the token of a tracker does not allow {row.op}"
                raise HttpRefusal(403, DeniedError.code, reason, "ask the tracker")
            if row.signed and shown.signed is None and self.guard.signed_only:
                raise HttpRefusal(
                    403,
                    DeniedError.code,
                    "requests that change something must be signed here, not show a bearer token",
                    "use strew's commands, or start this process without signed-requests",
                )
            self._check_scope(row, request, shown.grant)
            self._check_limit(row, request, shown.grant)
        if request.method == hdrs.METH_POST and row.admits is not Pass.MIRROR:
            _check_type(row, request)  # at a mirror a form only asks for something

    def _check_lock(self, request: web.Request, grant: Grant) -> None:
        """Refuse what the fleet key no longer allows in a locked fleet. Until then, note it."""
        is_key, publishes = grant.by == BY_FLEET_KEY, grant.role is Role.PUBLISH
        if not self._is_locked:
            way: AccessMethod = (
                "publishes" if is_key and publishes else "key" if is_key else "token"
            )
            if request.transport is not None:  # else nothing tells whether it had TLS
                self._note_caller(request, way if _is_secured(request) else "plain")
        elif is_key:
            certified = request.get_extra_info(CERTIFIED)
            if certified is None:
                raise _locked_out("the fleet key is not enough")
            if publishes and certified.digits != self._operator:
                status, detail, hint = _FAULTS[Fault.MEMBER]
                raise HttpRefusal(status, DeniedError.code, detail, hint)

    def _note_caller(self, request: web.Request, way: AccessMethod) -> None:
        """Remember a client that a lock would shut out. Commands of this machine do not count,
        because they will show its certificate."""
        source, reached = source_of(request), request.get_extra_info("sockname")
        if way in ("key", "publishes") and reached and is_same_machine(source, reached[0]):
            return
        agent = request.headers.get(hdrs.USER_AGENT, "")
        match = _PROGRAM.match(OWN_PROGRAM if "aiohttp/" in agent else agent)
        self.callers.note(source, (match and match[0]) or "unknown", way, clocks.monotonic_s())

    def _checked(self, request: web.Request) -> Shown | Fault:
        """Check the credential of a request. A token that has ended is noted for the audit log:
        only its right secret gives these faults."""
        given = request.method, request.raw_path, request.headers
        found = self._credentials.check(*given)
        if found is Fault.EXPIRED or found is Fault.REVOKED:
            request[_ENDED_TOKEN] = self._credentials.token_named(*given) or ""
        return found

    def _shown_by(self, request: web.Request) -> Shown:
        """What the request proves."""
        found = self._checked(request)
        if isinstance(found, Shown):
            _proved.set(found)
            return found
        status, detail, hint = _FAULTS[found]
        if status == 401 and found is not Fault.STALE:
            self.count_wrong(request)
        raise HttpRefusal(status, DeniedError.code, detail, hint, _challenge(request, status))

    def _admit_to_files(self, row: Route, request: web.Request) -> None:
        """Refuse a request for files unless the caller may read the artifact. A token to read opens
        files only if it has a scope."""
        artifact = parse_artifact_id(request.match_info["id"])
        bearer = bearer_of(request.headers.get(hdrs.AUTHORIZATION, ""))
        # addresses are written down in many places: no token that may do more is taken from one
        in_query = same_text(request.query.get("token", ""), self._key.read_token(artifact))
        needs_token = self._is_locked and request.get_extra_info(CERTIFIED) is None
        is_shown = hdrs.AUTHORIZATION in request.headers or SIGNATURE in request.headers
        if (in_query and not (needs_token and is_shown)) or self._key.reads(bearer, artifact):
            self._charge(request, self._members)
            if needs_token or not _is_secured(request):
                self._check_lock(request, Grant(Role.READ))
            self._check_limit(row, request, None)
            return
        found = self._checked(request)
        if isinstance(found, Shown) and (found.grant.role is Role.NODE or found.grant.reads):
            self._charge(request, self._members)
            self._check_lock(request, found.grant)
            self._check_limit(row, request, found.grant)
            return
        self.count_wrong(request)
        is_known = isinstance(found, Shown) or found is Fault.MEMBER
        raise HttpRefusal(
            403 if is_known else 401,
            DeniedError.code,
            "invalid token for these files",
            "use the address that 'strew show' prints",
            _challenge(request, 403 if is_known else 401),
        )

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

    def _check_limit(self, row: Route, request: web.Request, grant: Grant | None) -> None:
        """Note what the request may read, if its token or certificate is limited to some names.
        Raises DeniedError if it asks for another one."""
        shown = (grant.reads if grant is not None else (), certified_reads(request.transport))
        patterns = tuple(filter(None, shown))
        if patterns:
            files_token = self._key.read_token if grant is not None and grant.reads else None
            limit = Limit(patterns, self.names, self.upcoming, files_token)
            in_path = request.match_info.get("id")
            artifact = parse_artifact_id(in_path) if in_path is not None else None
            # in the query of a list, `name` is only a filter, and the answer is cut as any other
            is_about_name = row.scoped or "name" in request.match_info
            limit.check(row.op, artifact, named_in(request) if is_about_name else None)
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
            certified = request.get_extra_info(CERTIFIED)
            is_operator = certified is not None and certified.digits == self._operator
            return Author(token_name="tracker" if is_operator else "", source=source_of(request))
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
            if not response.prepared:
                response.headers[REPLAY_NONCE] = self._credentials.nonce()
                if self._credentials.salt:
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
        self._metrics.count("unknown", refusal.status, None)
        response = self._refuse(request, "unknown", refusal)
        if hdrs.ALLOW in error.headers:
            response.headers[hdrs.ALLOW] = error.headers[hdrs.ALLOW]
        return response


_proved: ContextVar[Shown | None] = ContextVar("proved", default=None)
"""What the request that this task answers has proved."""


_IS_CONFINED = web.RequestKey("is_confined", bool)

_ENDED_TOKEN = web.RequestKey("ended_token", str)
"""The id of the revoked or expired token that a request has proved."""

_limit: ContextVar[Limit | None] = ContextVar("limit", default=None)
"""What the request that this task answers may read; None for everything."""


def _is_secured(request: web.Request) -> bool:
    return request.get_extra_info("ssl_object") is not None


def _locked_out(reason: str) -> HttpRefusal:
    detail = f"this fleet is locked (profile strict): {reason}"
    return HttpRefusal(403, DeniedError.code, detail, NEEDS_TOKEN, {FLEET_STATE: NEEDS_CERTIFICATE})


def _check_role(row: Route, request: web.Request, role: Role) -> None:
    """Refuse a request whose role the route does not admit."""
    assert isinstance(row.admits, frozenset)
    if role in row.admits:
        return
    if row.forgets and role is Role.ADMIN and subject_in(Forgetting, reference_of(request)):
        return
    action = "a push" if row.op == "check" else row.op  # the first request of a push
    reason = f"token role {role.name.lower()} does not allow {action}"
    raise HttpRefusal(403, DeniedError.code, reason, _remedy_for(row.admits))


def _remedy_for(roles: frozenset[Role]) -> str:
    """Where to get what admits one of these roles."""
    if min(roles) is Role.NODE:
        return "use the fleet key"
    role = min(roles).name.lower()
    return f"that needs role {role}: 'strew token new --role {role}' makes such a token"


def limit_of_caller() -> Limit | None:
    """What the caller may read, if that is limited to some names."""
    return _limit.get()


def may_also_read(request: web.Request, artifact: str) -> bool:
    """Whether the caller may read an artifact besides the one in the path of its request."""
    limit = limit_of_caller()
    return _IS_CONFINED not in request and (limit is None or limit.has_artifact(artifact))


def check_readable(artifact: str) -> None:
    """Raises DeniedError if the caller may not read an artifact that it names in a body."""
    limit = _limit.get()
    if limit is not None:
        limit.check_artifact(artifact, nameless=True)


def _cut(row: Route, response: web.StreamResponse) -> None:
    """Take out of an answer what the caller may not read. Streams do that themselves."""
    limit = _limit.get()
    if limit is None or not isinstance(response, web.Response) or response.status >= 300:
        return
    if response.content_type == "application/json" and isinstance(response.body, bytes):
        response.body = limit.cut_body(row.op, response.body)


def _challenge(request: web.Request, status: int) -> dict[str, str]:
    """The header of a refusal that asks for credentials."""
    if status != 401:
        return {}
    is_shown = hdrs.AUTHORIZATION in request.headers or "token" in request.query
    return _ASK_ANOTHER if is_shown else _ASK


def source_of(request: web.Request) -> str:
    """The address a request came from, in one spelling."""
    address = request.remote or SOURCE_UNKNOWN
    return address.removeprefix("::ffff:")


def shown_by() -> str:
    """The id of the caller's token."""
    shown = _proved.get()
    return shown.grant.by if shown is not None else ""


def caller_has_scope() -> bool:
    """Whether the caller's token is limited to some names."""
    shown = _proved.get()
    return shown is not None and bool(shown.grant.scope)


def encrypted_for_caller(text: str) -> bytes | None:
    """A secret that only the sender of this request can read; None if the request is not signed."""
    shown = _proved.get()
    return shown.encrypt(text) if shown is not None and shown.signed is not None else None


def _who() -> dict[str, str]:
    """Role and token of the caller, if it has authenticated."""
    shown = _proved.get()
    if shown is None:
        return {"role": "none"}
    return {"role": shown.grant.role.name.lower(), "token": shown.grant.by}


def _check_type(row: Route, request: web.Request) -> None:
    """Refuse a POST that a page of another site could have had a browser send."""
    given = request.headers.get(hdrs.CONTENT_TYPE, "")
    if request.content_type in POST_TYPES and (given or not isinstance(row.admits, Pass)):
        return  # a bearer token alone makes a browser ask first, so the type may be missing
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
