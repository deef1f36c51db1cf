"""The OpenAPI document of a process: its routes, and the bodies that they take and return.

Paths, methods and roles come from strew.security.access.routes, schemas from the types that
handlers read and clients decode; here is one sentence for each operation. The format is OpenAPI 3.1
(https://spec.openapis.org/oas/v3.1.1.html).
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain
from typing import Any, Final, NamedTuple

import msgspec

from strew import __version__
from strew.api.formats.mirror_values import (
    ImportReport,
    ImportRequest,
    ReadingReport,
    ReadingRequest,
)
from strew.api.formats.problem import CONTENT_TYPE, Problem
from strew.api.formats.releases import ReleaseReport
from strew.api.formats.rows import ReleaseRows
from strew.api.formats.values import (
    ACCESS,
    ALL_NAMES,
    AS_ROWS,
    AWAY,
    BASE,
    CHANGES,
    DATABASE,
    DECIDING,
    DEPLOYMENTS,
    DETACHED,
    DIRECT,
    DRAFT,
    FIRST,
    HELD,
    OF_MACHINE,
    OF_NAME,
    PACK,
    PATIENT,
    PEM,
    PORT,
    RECORDING,
    REPLACES,
    RETURNING,
    AccessReport,
    AddressToken,
    ArtifactReport,
    CheckReport,
    CheckRequest,
    ContentsReport,
    Departures,
    EvictionReport,
    EvictionRequest,
    FetchRequest,
    HistoryReport,
    HistoryRequest,
    IssuersReport,
    MachineView,
    MembersReport,
    NodeSnapshot,
    NoticeRequest,
    PriorityRequest,
    ProbeReport,
    ProbeRequest,
    PublishRequest,
    StateReport,
    StateRequest,
    SwarmReport,
    TargetGroup,
    TokenReport,
    TokenRequest,
    TransferReport,
    VerificationReport,
)
from strew.api.formats.values import NodeReport as FleetNode
from strew.content.reference import NAME_MAX_CHARS, TAG_MAX_CHARS
from strew.discovery.announce.protocol import Announce, Handout
from strew.protocol.publication import Publication
from strew.regexes import regex
from strew.security.access.joining import (
    ChallengeAnswer,
    ChallengeRequest,
    EnrolAnswer,
    EnrolRequest,
    FellowAnswer,
    FellowRequest,
    RenewAnswer,
    RenewRequest,
)
from strew.security.access.links import SessionAnswer, SessionRequest
from strew.security.access.node_tokens import ReadTokens
from strew.security.access.routes import HF_WRITES, OCI_WRITES, Pass, Route
from strew.security.fleet_key import Role
from strew.telemetry.protocol import Telemetry, TelemetryWanted
from strew.telemetry.recording import Recording
from strew.telemetry.report import Report
from strew.telemetry.view import BoardView, TransferSummary

VERSION: Final = "3.1.1"

Schema = dict[str, Any]

JSON: Final = "application/json"
TEXT: Final = "text/plain"
HTML: Final = "text/html"
ANY: Final = "*/*"
BYTES: Final = "application/octet-stream"
EVENTS: Final = "text/event-stream"

_ID: Final[Schema] = {"type": "string", "pattern": "^blake3:[0-9a-f]{64}$"}
_WORD = "[A-Za-z0-9][A-Za-z0-9._-]*"
_PARTS: Final[dict[str, Schema]] = {
    "id": _ID,
    "name": {"type": "string", "pattern": f"^{_WORD}(/{_WORD})*$", "maxLength": NAME_MAX_CHARS},
    "tag": {"type": "string", "pattern": f"^{_WORD}$", "maxLength": TAG_MAX_CHARS},
    "path": {"type": "string", "minLength": 1},
    "url": {"type": "string", "minLength": 1},
    "token": {"type": "string", "minLength": 1},
    "node": {"type": "string", "pattern": "^[0-9a-f]{32}$"},
}
"""What stands in paths."""

_BY_BEARER: Final = (Role.READ, Role.PUBLISH, Role.ADMIN, Pass.FILES)

_TEMPLATE = regex(r"\{(\w+)(?::[^{}]*)?\}")
"""A part of a path, with the rule that only the router needs."""


class DescribedOperation(NamedTuple):
    """Describes one operation. `takes` and `gives` are types, sent as JSON, or the media type of
    other bodies; a tuple if the answer is of one of several types. `also` are further statuses that
    are no errors."""

    about: str
    gives: Any = None
    takes: Any = None
    status: int = 200
    query: tuple[str, ...] = ()
    needs_query: bool = False
    also: tuple[int, ...] = ()


OPERATIONS: Final[dict[str, DescribedOperation]] = {
    "page": DescribedOperation("The dashboard.", HTML, also=(304,)),
    "asset": DescribedOperation("A file of the dashboard.", ANY, also=(304,)),
    "session": DescribedOperation(
        "Exchange the token of a printed address.", SessionAnswer, SessionRequest
    ),
    "healthz": DescribedOperation("Whether the process runs.", TEXT),
    "readyz": DescribedOperation(
        "Whether it takes part already, and no other tracker should be asked.",
        TEXT,
        query=(DATABASE,),
        also=(503,),
    ),
    "metrics": DescribedOperation("Metrics in the format of Prometheus.", TEXT),
    "openapi": DescribedOperation("This document.", Schema),
    "artifacts": DescribedOperation("All artifacts.", list[ArtifactReport]),
    "artifact": DescribedOperation("An artifact and its names.", ArtifactReport),
    "manifest": DescribedOperation(
        "The exact bytes of a manifest.", BYTES, query=(HELD, PORT, PACK, BASE), also=(304, 307)
    ),
    "envelope": DescribedOperation(
        "The signed manifest, as a DSSE envelope.", Schema, query=(HELD, DETACHED)
    ),
    "contents": DescribedOperation(
        "The files of an artifact, and what it shares with other versions.", ContentsReport
    ),
    "names": DescribedOperation(
        "All names, or the records that decide which version of a pattern is current.",
        list[Publication],
        query=(OF_NAME,),
    ),
    "resolve": DescribedOperation("The artifact that a name stands for.", Publication),
    "swarm": DescribedOperation(
        "The nodes of an artifact's swarm, and what each has.", SwarmReport
    ),
    "board": DescribedOperation(
        "Everything that the dashboard shows of a transfer; `board` events continue it.", BoardView
    ),
    "report": DescribedOperation(
        "Where the time of a transfer went, or its recording.",
        (Report, Recording),
        query=(RECORDING,),
    ),
    "nodes": DescribedOperation(
        "All living nodes, or those away.",
        list[FleetNode],
        query=(AWAY, DEPLOYMENTS, RETURNING),
    ),
    "departures": DescribedOperation("The machines that are gone on purpose.", Departures),
    "members": DescribedOperation(
        "The members by gossip, and the state of gossip and hash table.", MembersReport
    ),
    "releases": DescribedOperation(
        "The active versions, wave by wave, or one row for each machine and name.",
        (list[ReleaseReport], ReleaseRows),
        query=(ALL_NAMES, AS_ROWS, OF_NAME, OF_MACHINE),
    ),
    "history": DescribedOperation(
        "Who changed a name, its last activations, and where a rollback leads.",
        HistoryReport,
        query=(HELD, CHANGES, DECIDING),
    ),
    "save-history": DescribedOperation("Save the history of a name.", Publication, HistoryRequest),
    "targets": DescribedOperation(
        "Addresses to scrape, for the HTTP service discovery of Prometheus.", list[TargetGroup]
    ),
    "machine": DescribedOperation(
        "One machine: its transfers, neighbours, bans and events.", MachineView
    ),
    "events": DescribedOperation("Server-sent events.", EVENTS, query=("kinds",)),
    "node": DescribedOperation(
        "The present state of this node, or only of the swarm of one artifact.",
        NodeSnapshot,
        query=("artifact",),
    ),
    "transfers": DescribedOperation(
        "Transfers that run or ended, newest first.", list[TransferSummary]
    ),
    "transfer": DescribedOperation("The progress of a transfer.", TransferReport),
    "uploads": DescribedOperation(
        "Artifacts that publishers are sending here.", list[TransferSummary]
    ),
    "gossip-nodes": DescribedOperation("All living nodes, by gossip.", list[FleetNode]),
    "gossip-names": DescribedOperation(
        "All names, by gossip; or the records that take access away.",
        list[Publication],
        query=(ACCESS,),
    ),
    "gossip-swarm": DescribedOperation("The nodes of an artifact's swarm, by gossip.", SwarmReport),
    "files": DescribedOperation(
        "A file of an artifact, or a Range of it.", BYTES, query=("token",), also=(206, 304, 416)
    ),
    "url": DescribedOperation(
        "The content of a URL, which one node reads for the fleet.", ANY, also=(206, 304, 416)
    ),
    "hf": DescribedOperation(
        "What a Hugging Face hub answers, for its clients.", ANY, also=(206, 304, 416)
    ),
    "hf-paths": DescribedOperation(
        "What a Hugging Face hub says of some paths. Others are passed on to it.", Schema, ANY
    ),
    **dict.fromkeys(HF_WRITES.values(), DescribedOperation("Passed on to the hub.", ANY, ANY)),
    "oci": DescribedOperation(
        "What a container registry answers to pulls.", ANY, also=(206, 304, 307, 416)
    ),
    **dict.fromkeys(OCI_WRITES.values(), DescribedOperation("Always refused.", ANY, status=405)),
    "announce": DescribedOperation("A node reports its state, and gets peers.", Handout, Announce),
    "telemetry": DescribedOperation("A node reports on its transfers.", TelemetryWanted, Telemetry),
    "readers": DescribedOperation(
        "The shared key, and the read tokens that nodes accept.", ReadTokens
    ),
    "rows": DescribedOperation("A tracker gives another the rows of its machines.", BYTES, BYTES),
    "gossip": DescribedOperation("One message of a gossip exchange.", BYTES, BYTES),
    "certify": DescribedOperation("Renew the certificate of this connection.", PEM, BYTES),
    "reading": DescribedOperation(
        "Which node reads a content from outside for the fleet, and which nodes have it.",
        ReadingReport,
        ReadingRequest,
    ),
    "probe": DescribedOperation(
        "Check whether the caller's port is reachable.", ProbeReport, ProbeRequest
    ),
    "fetch": DescribedOperation(
        "Have this node download an artifact.", TransferReport, FetchRequest, 202
    ),
    "upload": DescribedOperation("Give the tracker a manifest.", Schema, BYTES, also=(201,)),
    "take": DescribedOperation(
        "Have this node download an artifact from the caller, and become its origin.",
        TransferReport,
        BYTES,
        query=(PORT,),
    ),
    "take-chunks": DescribedOperation(
        "Give this node consecutive chunks of an upload, from the one with the index `first`.",
        TransferReport,
        BYTES,
        query=(FIRST,),
        needs_query=True,
    ),
    "import": DescribedOperation(
        "Have this process read what is at an address, to be published.",
        ImportReport,
        ImportRequest,
        query=("name", PATIENT),
    ),
    "import-model": DescribedOperation(
        "Have this process read a public model of the hub.",
        ImportReport,
        ImportRequest,
        query=(DIRECT, PATIENT),
    ),
    "verify": DescribedOperation(
        "Have this process hash its copy of an artifact, and begin to repair it.",
        VerificationReport,
        query=("name",),
    ),
    "priority": DescribedOperation(
        "Have the transfers of an artifact yield to other traffic, or no longer.",
        PriorityRequest,
        PriorityRequest,
        query=("name",),
    ),
    "notice": DescribedOperation(
        "Have machines download an artifact while it is uploaded.", Publication, NoticeRequest
    ),
    "publish": DescribedOperation(
        "Give an artifact a name.", Publication, PublishRequest, query=(REPLACES,)
    ),
    "check": DescribedOperation(
        "Check whether a push under a name would be accepted.", CheckReport, CheckRequest
    ),
    "withdraw": DescribedOperation(
        "Withdraw a name, or draft the record for it.", Publication, query=(DRAFT,)
    ),
    "access": DescribedOperation("The machines, tokens and keys that can get in.", AccessReport),
    "tokens": DescribedOperation("All tokens.", list[TokenReport]),
    "token-new": DescribedOperation("Create a token.", TokenReport, TokenRequest, 201),
    "token-revoke": DescribedOperation("Revoke a token.", TokenReport),
    "issuers": DescribedOperation("Where to join and to make changes, if not here.", IssuersReport),
    "authority": DescribedOperation("The certificates that verify this process.", PEM),
    "state": DescribedOperation(
        "Whether a fleet key counts, and what expires at this process.",
        StateReport,
    ),
    "set-state": DescribedOperation(
        "End the fleet key, or replace the authority.", StateReport, StateRequest
    ),
    "address-token": DescribedOperation(
        "A token for the addresses of an artifact's files at this process.", AddressToken
    ),
    "certify-user": DescribedOperation("A certificate for the holder of a token.", PEM, BYTES),
    "evict": DescribedOperation("Evict a machine from the fleet.", EvictionReport, EvictionRequest),
    "join-challenge": DescribedOperation(
        "Begin to join by a token.", ChallengeAnswer, ChallengeRequest
    ),
    "enrol": DescribedOperation(
        "Prove a join token, and get a certificate.", EnrolAnswer, EnrolRequest
    ),
    "renew": DescribedOperation(
        "Prove the key of a certificate, and get the next one.", RenewAnswer, RenewRequest
    ),
    "fellows": DescribedOperation(
        "Prove the key of a tracker, and get the authority, tokens and enrolled machines.",
        FellowAnswer,
        FellowRequest,
    ),
}
"""The operations, by their `op` in strew.security.access.routes, each of which must be here."""


def document(rows: Iterable[Route]) -> Schema:
    """The document of a process that has these routes."""
    rows = list(rows)
    kinds = [kind for row in rows for kind in (OPERATIONS[row.op].gives, OPERATIONS[row.op].takes)]
    single = chain.from_iterable(kind if isinstance(kind, tuple) else (kind,) for kind in kinds)
    types = [Problem, *filter(_is_type, single)]
    found, schemas = msgspec.json.schema_components(
        types, ref_template="#/components/schemas/{name}"
    )
    schema_of = dict(zip(types, found, strict=True))
    paths: dict[str, Schema] = {}
    for row in rows:
        path = paths.setdefault(_TEMPLATE.sub(r"{\1}", row.path), {})
        path[row.method.lower()] = _described(row, schema_of)
    made = {
        "openapi": VERSION,
        "info": {"title": "strew", "version": __version__},
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {"bearer": {"type": "http", "scheme": "bearer"}},
        },
    }
    return dict(_portable(made))


def _described(row: Route, schema_of: dict[Any, Schema]) -> Schema:
    operation = OPERATIONS[row.op]
    made: Schema = {
        "operationId": row.op,
        "summary": operation.about,
        "description": _who(row),
        "security": [{"bearer": []}] if row.admits in _BY_BEARER else [],
        "parameters": _parameters(row, operation),
        "responses": _responses(operation, schema_of),
    }
    if operation.takes is not None:
        made["requestBody"] = {"required": True, "content": _content(operation.takes, schema_of)}
    return made


def _who(row: Route) -> str:
    if row.admits is Pass.FILES:
        return "For certificates, publish tokens and read tokens with a scope, within that scope."
    if row.admits is Pass.MIRROR:
        return "For programs on this machine, and on those of --mirror-allow."
    if isinstance(row.admits, Pass):
        return (
            "For anyone." if row.admits is Pass.OPEN else "For clients that prove a token or key."
        )
    if row.admits is Role.READ:
        return "For certificates, and tokens of role admin, publish or read, within their scope."
    if row.admits in (Role.GUEST, Role.NODE):
        return f"For certificates{' of machines' if row.admits is Role.NODE else ''}."
    role = row.admits.name.lower()
    return f"For tokens of role {role}{', within their scope' if row.scoped else ''}."


def _parameters(row: Route, operation: DescribedOperation) -> list[Schema]:
    found = [
        {"name": name, "in": "path", "required": True, "schema": _PARTS[name]}
        for name in _TEMPLATE.findall(row.path)
    ]
    for name in operation.query:
        schema: Schema = {"type": "string"}
        if name == PORT:
            schema = {"type": "integer", "minimum": 1, "maximum": 65535}
        elif name == FIRST:
            schema = {"type": "integer", "minimum": 0}
        required = operation.needs_query
        found.append({"name": name, "in": "query", "required": required, "schema": schema})
    return found


def _responses(operation: DescribedOperation, schema_of: dict[Any, Schema]) -> Schema:
    good: Schema = {"description": "Success.", "content": _content(operation.gives, schema_of)}
    return {
        str(operation.status): good,
        **{str(status): {"description": "See RFC 9110."} for status in operation.also},
        "default": {
            "description": "An error; the status says why.",
            "content": {CONTENT_TYPE: {"schema": schema_of[Problem]}},
        },
    }


def _content(kind: Any, schema_of: dict[Any, Schema]) -> Schema:
    if isinstance(kind, str):
        return {kind: {"schema": {"type": "string"}}}
    if isinstance(kind, tuple):
        return {JSON: {"schema": {"anyOf": [schema_of[alternative] for alternative in kind]}}}
    return {JSON: {"schema": schema_of[kind]} if _is_type(kind) else {}}


def _is_type(kind: Any) -> bool:
    return kind is not None and kind is not Schema and not isinstance(kind, str)


def _portable(value: Any) -> Any:
    """Replace Python's anchor for the end of a text by ``$`` in all patterns. In JSON Schema, ``$``
    does not match before a line end, so the meaning is the same."""
    if isinstance(value, dict):
        return {name: _portable(inner) for name, inner in value.items()}
    if isinstance(value, list | tuple):
        return [_portable(inner) for inner in value]
    return value.replace("\\Z", "$") if isinstance(value, str) else value
