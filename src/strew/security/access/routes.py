"""All HTTP routes of nodes and trackers, with the role that each needs.

Both services mount their handlers by the `op` of a route, so a handler without a route cannot be
mounted, and a route without a role admits nobody. tests/security/access/test_routes.py requests
each route with every kind of credential.
"""

from __future__ import annotations

from enum import Enum
from typing import Final

import msgspec

from strew.security.fleet_key import Role


class Pass(Enum):
    """Authentication of routes that do not require a role."""

    OPEN = "open"
    """None. The response discloses only what a machine needs before it has joined."""
    FILES = "files"
    """A credential that downloads, or the token of an address in the query (see
    strew.security.access.links). Such addresses are given to other programs."""
    MIRROR = "mirror"
    """The caller's address; see strew.mirrors. The Authorization header is meant for the source,
    not for strew."""
    JOIN = "join"
    """A join token or the key of a certificate, which the handler checks; see
    strew.security.access.joining. Failed attempts are limited."""


Admits = Role | Pass

READ, GUEST, NODE, PUBLISH, ADMIN = Role

POST_TYPES: Final = frozenset(("application/json", "application/octet-stream"))
"""Content types of a POST. A page of another site can make a browser send a POST, but only with one
of three other types or none (Fetch standard, "CORS-safelisted request-header"); those are refused.
Browsers do not send PUT and DELETE for other sites, because no response here allows it."""


class Route(msgspec.Struct, frozen=True):
    """A route. `op` names its handler, and is its label in metrics and in the audit log."""

    method: str
    path: str
    op: str
    admits: Admits
    held: bool = False
    """The response may stay open for long; its duration is not measured."""
    scoped: bool = False
    """Whether the route acts on a name that must be within the token's scope: the one in the path,
    or `name` in the query. The latter is optional."""
    forgets: bool = False
    """Whether the route also admits role admin, if the name is that of the record which forgets a
    machine."""
    uncounted: bool = False
    """No rate limit: the response costs no more than a refusal, or the handler has its own
    limit."""


_V1 = "/api/v1"
_NAME = "{name:.+}/{tag}"
_OCI = "/v2/{path:.*}"

HF_WRITES: Final = {method: f"hf-{method.lower()}" for method in ("PUT", "PATCH", "DELETE")}
"""By method: the operations that the hub's mirror only passes on."""

OCI_WRITES: Final = {
    method: f"oci-{method.lower()}" for method in ("POST", "PUT", "PATCH", "DELETE")
}
"""The writing operations of a registry, by method. These routes only refuse, in the form that
clients of a registry can show."""

ROUTES: Final[tuple[Route, ...]] = (
    # without authentication
    Route("GET", "/", "page", Pass.OPEN),
    Route("GET", "/ui/{path:.*}", "asset", Pass.OPEN),
    Route("POST", f"{_V1}/session", "session", Pass.OPEN),
    Route("GET", "/healthz", "healthz", Pass.OPEN, uncounted=True),
    Route("GET", "/readyz", "readyz", Pass.OPEN, uncounted=True),
    Route("GET", f"{_V1}/authority", "authority", Pass.OPEN),
    Route("GET", f"{_V1}/issuers", "issuers", Pass.OPEN),
    Route("GET", "/metrics", "metrics", READ),
    Route("GET", f"{_V1}/openapi.json", "openapi", READ),
    # information
    Route("GET", f"{_V1}/artifacts", "artifacts", READ),
    Route("GET", f"{_V1}/artifacts/{{id}}", "artifact", READ),
    Route("GET", f"{_V1}/artifacts/{{id}}/manifest", "manifest", READ),
    Route("GET", f"{_V1}/artifacts/{{id}}/envelope", "envelope", READ),
    Route("GET", f"{_V1}/artifacts/{{id}}/contents", "contents", READ),
    Route("GET", f"{_V1}/names", "names", READ),
    Route("GET", f"{_V1}/names/{_NAME}", "resolve", READ),
    Route("GET", f"{_V1}/swarms/{{id}}", "swarm", READ),
    Route("GET", f"{_V1}/swarms/{{id}}/board", "board", READ),
    Route("GET", f"{_V1}/swarms/{{id}}/report", "report", READ),
    Route("GET", f"{_V1}/nodes", "nodes", READ),
    Route("GET", f"{_V1}/departures", "departures", READ),
    Route("GET", f"{_V1}/members", "members", READ),
    Route("GET", f"{_V1}/releases", "releases", READ),
    Route("GET", f"{_V1}/histories/{{name:.+}}", "history", READ),
    Route("GET", f"{_V1}/targets", "targets", READ),
    Route("GET", f"{_V1}/nodes/{{node}}", "machine", READ),
    Route("GET", f"{_V1}/events", "events", READ, held=True),
    Route("GET", f"{_V1}/state", "state", READ),
    Route("GET", f"{_V1}/node", "node", READ),
    Route("GET", f"{_V1}/transfers", "transfers", READ),
    Route("GET", f"{_V1}/transfers/{{id}}", "transfer", READ),
    Route("GET", f"{_V1}/uploads", "uploads", READ),
    Route("GET", f"{_V1}/gossip/nodes", "gossip-nodes", READ),
    Route("GET", f"{_V1}/gossip/names", "gossip-names", READ),
    Route("GET", f"{_V1}/gossip/swarms/{{id}}", "gossip-swarm", READ),
    Route("GET", f"{_V1}/artifacts/{{id}}/address-token", "address-token", Pass.FILES),
    Route("GET", "/files/{id}/{path:.*}", "files", Pass.FILES, held=True),
    # downloads by other programs through this node
    Route("GET", "/url/{url:.+}", "url", Pass.MIRROR, held=True),
    Route("GET", "/hf/{path:.*}", "hf", Pass.MIRROR, held=True),
    Route("POST", "/hf/{path:.*}", "hf-paths", Pass.MIRROR),
    *(Route(method, "/hf/{path:.*}", op, Pass.MIRROR) for method, op in HF_WRITES.items()),
    Route("GET", _OCI, "oci", Pass.MIRROR, held=True),
    *(Route(method, _OCI, op, Pass.MIRROR) for method, op in OCI_WRITES.items()),
    # for machines, and for commands that take part in a transfer
    Route("POST", f"{_V1}/announce", "announce", GUEST),
    Route("POST", f"{_V1}/telemetry", "telemetry", GUEST),
    Route("POST", f"{_V1}/models", "import-model", GUEST, held=True),
    Route("POST", f"{_V1}/probe", "probe", GUEST),
    # for machines
    Route("POST", f"{_V1}/readers", "readers", NODE),
    Route("POST", f"{_V1}/rows", "rows", NODE),
    Route("POST", f"{_V1}/gossip", "gossip", NODE),
    Route("POST", f"{_V1}/transfers", "fetch", NODE),
    Route("POST", f"{_V1}/certificates", "certify", NODE),
    Route("POST", f"{_V1}/readings", "reading", NODE, held=True),
    # for publishers
    Route("POST", f"{_V1}/user-certificates", "certify-user", PUBLISH),
    Route("PUT", f"{_V1}/artifacts/{{id}}/manifest", "upload", PUBLISH),
    Route("PUT", f"{_V1}/uploads/{{id}}", "take", PUBLISH, scoped=True),
    Route("PUT", f"{_V1}/uploads/{{id}}/chunks", "take-chunks", PUBLISH, scoped=True),
    Route("PUT", f"{_V1}/verifications/{{id}}", "verify", PUBLISH, held=True, scoped=True),
    Route("POST", f"{_V1}/imports", "import", PUBLISH, held=True, scoped=True),
    Route("PUT", f"{_V1}/priorities/{{id}}", "priority", PUBLISH, scoped=True),
    Route("PUT", f"{_V1}/notices/{_NAME}", "notice", PUBLISH, scoped=True),
    Route("PUT", f"{_V1}/names/{_NAME}", "publish", PUBLISH, scoped=True, forgets=True),
    Route("POST", f"{_V1}/names/{_NAME}", "check", PUBLISH, scoped=True),
    Route("DELETE", f"{_V1}/names/{_NAME}", "withdraw", PUBLISH, scoped=True, forgets=True),
    Route("PUT", f"{_V1}/histories/{{name:.+}}", "save-history", PUBLISH, scoped=True),
    # for administrators, and joining
    Route("GET", f"{_V1}/access", "access", ADMIN),
    Route("GET", f"{_V1}/tokens", "tokens", ADMIN),
    Route("POST", f"{_V1}/tokens", "token-new", ADMIN),
    Route("DELETE", f"{_V1}/tokens/{{token}}", "token-revoke", ADMIN),
    Route("PUT", f"{_V1}/state", "set-state", ADMIN),
    Route("POST", f"{_V1}/evictions", "evict", ADMIN),
    Route("POST", f"{_V1}/join/challenge", "join-challenge", Pass.OPEN, uncounted=True),
    Route("POST", f"{_V1}/enrolments", "enrol", Pass.JOIN, uncounted=True),
    Route("POST", f"{_V1}/renewals", "renew", Pass.JOIN),
    Route("POST", f"{_V1}/fellows", "fellows", Pass.JOIN, held=True),
)

PLAIN: Final = frozenset(("healthz", "readyz", "authority"))
"""Besides the mirrors, these operations answer other machines without TLS."""


def route_of(op: str) -> Route:
    """The route of an operation. Raises KeyError."""
    return _BY_OP[op]


_BY_OP: Final = {row.op: row for row in ROUTES}
assert len(_BY_OP) == len(ROUTES), "two routes with one op"
