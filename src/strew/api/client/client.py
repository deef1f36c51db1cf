"""Client of the HTTP API, for nodes and commands.

Answers are checked: manifests against their id, handouts for addresses that cannot be dialled.
Errors are those of strew.api.client.connection.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from functools import partial
from itertools import accumulate
from typing import TYPE_CHECKING
from urllib.parse import quote, unquote, urlencode

import aiohttp
import msgspec
from aiohttp import hdrs

from strew.api.client.arriving import Arriving
from strew.api.client.connection import (
    ANSWER_WITHIN_S,
    CONNECT_WITHIN_S,
    LISTING_BYTES_MAX,
    Connection,
    FeedEvent,
    Referral,
    _events_in,
    timeout_of,
)
from strew.api.client.negotiating import Negotiator
from strew.api.formats import places
from strew.api.formats.mirror_values import (
    ImportReport,
    ImportRequest,
    ReadingReport,
    ReadingRequest,
)
from strew.api.formats.releases import ReleaseReport
from strew.api.formats.rows import ReleaseRow, ReleaseRows
from strew.api.formats.values import (
    ACCESS,
    ALL_NAMES,
    ALONE,
    AS_ROWS,
    AWAY,
    BASE,
    CHANGES,
    CHUNK,
    DECIDING,
    DEPLOYMENTS,
    DETACHED,
    DIRECT,
    DRAFT,
    FURTHER,
    HEARTBEAT_S,
    HELD,
    LENGTHS,
    OF_NAME,
    PACK,
    PATIENT,
    PEM,
    PLACE,
    PORT,
    RECORDING,
    REPLACES,
    RETURNING,
    AccessReport,
    AddressToken,
    ArtifactReport,
    CheckReport,
    CheckRequest,
    Departures,
    EvictionReport,
    EvictionRequest,
    HistoryReport,
    HistoryRequest,
    IssuersReport,
    MachineView,
    NodeReport,
    NodeSnapshot,
    NoticeRequest,
    PriorityRequest,
    ProbeReport,
    ProbeRequest,
    PublishRequest,
    StateReport,
    StateRequest,
    SwarmReport,
    TokenReport,
    TokenRequest,
    TransferReport,
    Unpacking,
    VerificationReport,
)
from strew.content.digest import ArtifactId, artifact_id_of
from strew.content.manifest import MANIFEST_BYTES_MAX, Manifest
from strew.content.reference import Address, Name, parse_address
from strew.discovery.announce.address import dialable_handout
from strew.discovery.announce.protocol import (
    HANDOUT_BYTES_MAX,
    Announce,
    Handout,
    decode_handout,
    encode,
)
from strew.discovery.gossip.protocol import EXCHANGE_BYTES_MAX
from strew.errors import IntegrityError, NotFoundError, ProtocolError, UnavailableError, UsageError
from strew.net.sockets.paths import small_socket
from strew.packing.compression import HAS_ZSTD
from strew.packing.manifests import is_packed, unpacked
from strew.protocol.history_changes import NameChange
from strew.protocol.messages import PeerId
from strew.protocol.publication import Publication, Signature
from strew.security.access.joining import (
    COPY_BYTES_MAX,
    COPY_HELD_S,
    ChallengeAnswer,
    ChallengeRequest,
    EnrolAnswer,
    EnrolRequest,
    FellowAnswer,
    FellowRequest,
    RenewAnswer,
    RenewRequest,
)
from strew.security.access.node_tokens import ReadTokens
from strew.security.access.tokens import TokenRole
from strew.security.trust import dsse
from strew.tasks import in_thread
from strew.telemetry.protocol import Telemetry, TelemetryWanted, encode_telemetry
from strew.telemetry.view import BoardView, TransferSummary

if TYPE_CHECKING:  # few commands need them
    from strew.telemetry.recording import Recording
    from strew.telemetry.report import Report

MANIFEST_WITHIN_S = 60.0
"""Time for a manifest: 16 MiB over 3 Mbit/s."""

MANIFEST_SILENCE_S = 5.0
"""The longest wait for the next byte of a manifest. A frozen machine still accepts connections, and
others have the manifest."""

CHUNK_WITHIN_S, CHUNK_SILENCE_S = 300.0, 15.0
"""Time for a chunk over HTTP, and without a byte of it: more than
strew.api.handlers.files.ARRIVAL_S."""

ENVELOPE_BYTES_MAX = MANIFEST_BYTES_MAX * 4 // 3 + (64 << 10)
"""Largest envelope: a manifest in base64, and signatures."""

KEPT_OPEN_S = 50.0
"""How long a lasting connection may be idle: longer than the interval of announces, each of which
would need a TLS handshake, and shorter than servers allow (strew.net.ports.web.IDLE_S)."""

STREAM_SILENCE_S = 3 * HEARTBEAT_S
"""Without an event or heartbeat for this time, a stream is dead."""


class NodeClient(Connection):
    """Speaks to a node, or to the tracker and node of `strew serve`. Raises NotFoundError if the
    other end does not know what is asked for, or has no such route."""

    # --- taking part -----------------------------------------------------------------------------

    async def announce(self, announce: Announce) -> Handout:
        """Announce, and get a handout without oneself and without undialable addresses."""
        body = await self._exchange(
            "POST",
            "/api/v1/announce",
            data=encode(announce),
            limit_bytes=HANDOUT_BYTES_MAX,
        )
        return dialable_handout(decode_handout(body), announce.node)

    async def telemetry(self, telemetry: Telemetry) -> TelemetryWanted:
        """Send the state of this node's transfers; the answer says when to send it again."""
        body = await self._exchange("POST", "/api/v1/telemetry", data=encode_telemetry(telemetry))
        return self._decode(body, TelemetryWanted)

    async def readers(self) -> ReadTokens:
        """The shared key and the read tokens of a member, for another one."""
        body = await self._exchange(
            "POST", "/api/v1/readers", data=b"", limit_bytes=HANDOUT_BYTES_MAX
        )
        return self._decode(body, ReadTokens)

    async def exchange(self, body: bytes) -> bytes:
        """Run a gossip exchange; see strew.discovery.gossip.exchange for the bodies."""
        return await self._exchange(
            "POST",
            "/api/v1/gossip",
            data=body,
            limit_bytes=EXCHANGE_BYTES_MAX,
            content_type="application/octet-stream",
        )

    async def reading(self, request: ReadingRequest) -> ReadingReport:
        """Which node reads a content from outside for the fleet, and which nodes have it."""
        return self._decode(await self._post_json("/api/v1/readings", request), ReadingReport)

    async def certificate(self, request: bytes) -> bytes:
        """A new certificate for the one this client shows; both PEM. NotFoundError where none are
        issued."""
        return await self._exchange("POST", "/api/v1/certificates", data=request, content_type=PEM)

    async def probe(self, request: ProbeRequest) -> ProbeReport:
        """Have the node probe this machine."""
        body = await self._exchange("POST", "/api/v1/probe", data=msgspec.json.encode(request))
        return self._decode(body, ProbeReport)

    async def events(
        self,
        *,
        kinds: tuple[str, ...] = (),
        artifact: str = "",
        last_event_id: str = "",
    ) -> AsyncGenerator[FeedEvent, None]:
        """The tracker's events until the connection ends, which is always an UnavailableError. With
        `artifact` those of boards and swarms are of that one alone.

        The first is `open`: only then is nothing missed any more, so announce after it. To go on
        after a break, pass the last event's id; unless `open` then says `resumed`, something may
        have been missed.
        """
        headers = {"Last-Event-ID": last_event_id} if last_event_id else {}
        timeout = aiohttp.ClientTimeout(
            total=None, sock_connect=CONNECT_WITHIN_S, sock_read=STREAM_SILENCE_S
        )
        query = {"kinds": ",".join(kinds), "artifact": artifact}
        query_text = "&".join(f"{name}={value}" for name, value in query.items() if value)
        path = "/api/v1/events" + (f"?{query_text}" if query_text else "")
        async with (
            self._answer("GET", path, headers, None, timeout, "text/event-stream") as answer,
            aclosing(_events_in(answer.content)) as events,
        ):
            async for event in events:
                yield event
        raise UnavailableError(f"tracker {self.address} closed the event stream")

    # --- fleet -----------------------------------------------------------------------------------

    async def nodes(self, *, deployments: bool = False) -> list[NodeReport]:
        """All nodes whose lease runs. `deployments`: with what is installed on each, also in a
        fleet without a tracker."""
        query = f"?{DEPLOYMENTS}=1" if deployments else ""
        return await self._get_json(f"/api/v1/nodes{query}", list[NodeReport])

    async def away(self, *, returning: bool = False) -> list[NodeReport]:
        """Machines that follow names and are away. With `returning`, also those that have not
        reconnected to a tracker that has just started."""
        query = f"&{RETURNING}=1" if returning else ""
        return await self._get_json(f"/api/v1/nodes?{AWAY}=1{query}", list[NodeReport])

    async def releases(self, *, with_pushed: bool = False) -> list[ReleaseReport]:
        """The active versions by wave; `with_pushed`, also of NAMEs that were only pushed."""
        query = f"?{ALL_NAMES}=1" if with_pushed else ""
        return await self._get_json(f"/api/v1/releases{query}", list[ReleaseReport])

    async def release_rows(self, name: str) -> list[ReleaseRow]:
        """The first rows of a NAME, failures first."""
        path = f"/api/v1/releases?{AS_ROWS}=1&{OF_NAME}={name}"
        return (await self._get_json(path, ReleaseRows)).rows

    async def history(
        self, name: str, *, held: bool = False, deciding: bool = False
    ) -> HistoryReport:
        """The history of a NAME. Only with `held` are versions without a tag looked for among the
        stored artifacts. Raises DeniedError for a read token that is limited to some tags, and
        CutOffError for a caller that is `deciding` at a tracker that is cut off."""
        flags = [f"{flag}=1" for flag, is_set in ((HELD, held), (DECIDING, deciding)) if is_set]
        query = f"?{'&'.join(flags)}" if flags else ""
        return await self._get_json(f"/api/v1/histories/{name}{query}", HistoryReport)

    async def changes(self, name: str) -> tuple[NameChange, ...]:
        """Who has changed a NAME, the oldest change first. Raises as `history`."""
        path = f"/api/v1/histories/{name}?{CHANGES}=1"
        return (await self._get_json(path, HistoryReport)).changes

    async def save_history(self, name: str, request: HistoryRequest) -> Publication:
        """Save the history of a NAME. Raises UnavailableError if the history or, for a record that
        was signed here, any name has changed since it was read; DeniedError as `hand_in`."""
        path, data = f"/api/v1/histories/{name}", msgspec.json.encode(request)
        body = await self._exchange("PUT", path, data=data)
        return self._decode(body, Publication)

    async def gossip_nodes(self) -> list[NodeReport]:
        """Members by gossip, also if the node is a tracker."""
        return await self._get_json("/api/v1/gossip/nodes", list[NodeReport])

    async def departures(self) -> Departures:
        """The machines that are gone on purpose."""
        return await self._get_json("/api/v1/departures", Departures)

    async def share_rows(self, message: bytes, within_s: float) -> bytes:
        """Send another tracker a message of strew.tracker.sharing, and return its answer."""
        return await self._exchange(
            "POST",
            "/api/v1/rows",
            data=message,
            content_type="application/octet-stream",
            within_s=within_s,
        )

    async def node(self, only: ArtifactId | None = None) -> NodeSnapshot:
        """The present state of the node. It may be limited to what concerns `only` one artifact."""
        path = f"/api/v1/node?artifact={only}" if only else "/api/v1/node"
        body = await self._exchange("GET", path, limit_bytes=LISTING_BYTES_MAX)
        return self._decode(body, NodeSnapshot)

    async def machine(self, node: PeerId) -> MachineView:
        """One machine: its transfers, neighbours, bans and events. Raises NotFoundError."""
        return await self._get_json(f"/api/v1/nodes/{node}", MachineView)

    async def swarm(self, artifact: ArtifactId) -> SwarmReport:
        """The nodes of an artifact's swarm. Raises NotFoundError."""
        return await self._get_json(f"/api/v1/swarms/{artifact}", SwarmReport)

    async def gossip_swarm(self, artifact: ArtifactId) -> SwarmReport:
        """All living nodes, as the process knows them by gossip."""
        return await self._get_json(f"/api/v1/gossip/swarms/{artifact}", SwarmReport)

    async def board(self, artifact: ArtifactId) -> BoardView:
        """All that is shown of a transfer; `events` go on from its `event_id`. NotFoundError, also
        of a process that keeps no boards."""
        return await self._get_json(f"/api/v1/swarms/{artifact}/board", BoardView)

    async def report(self, artifact: ArtifactId) -> Report:
        """Where the time of the last transfer of an artifact went. Raises NotFoundError."""
        from strew.telemetry.report import Report

        return await self._get_json(f"/api/v1/swarms/{artifact}/report", Report)

    async def recording(self, artifact: ArtifactId) -> Recording:
        """The recording from which `report` is calculated. Raises NotFoundError."""
        from strew.telemetry.recording import decode_recording

        path = f"/api/v1/swarms/{artifact}/report?{RECORDING}=1"
        body = await self._exchange("GET", path, limit_bytes=LISTING_BYTES_MAX)
        return decode_recording(body)

    # --- artifacts -------------------------------------------------------------------------------

    async def artifacts(self) -> list[ArtifactReport]:
        """All artifacts, oldest first."""
        return await self._get_json("/api/v1/artifacts", list[ArtifactReport])

    async def artifact(self, artifact: ArtifactId) -> ArtifactReport:
        """One artifact. Raises NotFoundError."""
        return await self._get_json(f"/api/v1/artifacts/{artifact}", ArtifactReport)

    async def manifest(self, artifact: ArtifactId, arriving: Arriving | None = None) -> bytes:
        """The exact bytes of a manifest, checked against its id. Raises NotFoundError or
        IntegrityError."""
        path = f"/api/v1/artifacts/{artifact}/manifest"
        return await self._manifest(artifact, path, arriving=arriving)

    async def seek_manifest(
        self, artifact: ArtifactId, port: int, arriving: Arriving | None = None
    ) -> bytes | Address:
        """A manifest, for a node that serves it at `port` in turn; or the address of another node
        that has it or will have it soon (strew.discovery.announce.redirects)."""
        path = f"/api/v1/artifacts/{artifact}/manifest?{PORT}={port}"
        try:
            return await self._manifest(artifact, path, arriving=arriving)
        except Referral as referral:
            return referral.address

    async def held_manifest(
        self,
        artifact: ArtifactId,
        timeout_s: float = MANIFEST_SILENCE_S,
        arriving: Arriving | None = None,
    ) -> bytes:
        """As `manifest`, but only if the node itself has it: no redirect. Raises UnavailableError
        if nothing comes for `timeout_s`."""
        path = f"/api/v1/artifacts/{artifact}/manifest?{HELD}=1"
        return await self._manifest(artifact, path, timeout_s, arriving)

    async def _manifest(
        self,
        artifact: ArtifactId,
        path: str,
        silence_s: float = MANIFEST_SILENCE_S,
        arriving: Arriving | None = None,
    ) -> bytes:
        base = arriving.base if arriving is not None else None
        if HAS_ZSTD:
            path += f"{'&' if '?' in path else '?'}{PACK}=1"
            path += f"&{BASE}={base.id}" if base is not None else ""
        raw = await self._exchange(
            "GET",
            path,
            limit_bytes=MANIFEST_BYTES_MAX,
            content_type="application/octet-stream",
            within_s=MANIFEST_WITHIN_S,
            silence_s=silence_s,
            arriving=arriving,
        )
        if is_packed(raw):
            raw = await in_thread(unpacked, raw, base)
        if artifact_id_of(raw) != artifact:
            raise IntegrityError(f"tracker {self.address} sent a wrong manifest for {artifact}")
        if arriving is not None:
            arriving.verified()
        return raw

    async def envelope(self, artifact: ArtifactId, query: str = "") -> dsse.ParsedEnvelope:
        """The signed manifest, with the right bytes in it; whose signatures they are is for the
        caller to check. Raises NotFoundError or IntegrityError."""
        opened = await self._envelope(artifact, query)
        if opened.kind != dsse.MANIFEST_TYPE or artifact_id_of(opened.payload) != artifact:
            raise IntegrityError(f"tracker {self.address} sent a wrong envelope for {artifact}")
        return opened

    async def held_signatures(self, artifact: ArtifactId) -> tuple[Signature, ...]:
        """The signatures over a manifest that the node itself has, for a caller that verifies them
        with its own copy. Raises NotFoundError or IntegrityError."""
        return (await self._envelope(artifact, f"?{HELD}=1&{DETACHED}=1")).signatures

    async def _envelope(self, artifact: ArtifactId, query: str) -> dsse.ParsedEnvelope:
        body = await self._exchange(
            "GET",
            f"/api/v1/artifacts/{artifact}/envelope{query}",
            limit_bytes=ENVELOPE_BYTES_MAX,
            within_s=MANIFEST_WITHIN_S,
            silence_s=MANIFEST_SILENCE_S,
        )
        return dsse.open_envelope(body)

    async def held_envelope(self, artifact: ArtifactId) -> dsse.ParsedEnvelope:
        """As `envelope`, but only if the node itself has it."""
        return await self.envelope(artifact, f"?{HELD}=1")

    async def put_manifest(self, artifact: ArtifactId, raw: bytes) -> None:
        """Upload a manifest; does nothing if it is known."""
        path = f"/api/v1/artifacts/{artifact}/manifest"
        await self._exchange("PUT", path, data=raw, within_s=MANIFEST_WITHIN_S)

    # --- files -----------------------------------------------------------------------------------

    async def chunks(
        self,
        manifest: Manifest,
        indexes: Sequence[int],
        unpacking: Unpacking | None = None,
    ) -> dict[int, bytes]:
        """The first of these chunks and perhaps further ones, not verified. With `unpacking`, one
        that is too short is a record. Raises UnavailableError while the node lacks the first."""
        first, *further = indexes
        query: list[tuple[str, object]] = [(CHUNK, first), *((FURTHER, index) for index in further)]
        if unpacking is not None:
            fields = zip((PACK, BASE), unpacking, strict=True)
            query += [(name, value) for name, value in fields if value != ""]
        path = f"{_file_path(manifest.id, '')}?{urlencode(query, safe=':')}"
        lengths = [manifest.length(index) for index in indexes]
        timeout = timeout_of(CHUNK_WITHIN_S, CHUNK_SILENCE_S)
        async with self._answer(
            "GET", path, {}, None, timeout, "application/octet-stream"
        ) as answer:
            body, headers = await self._body(answer, sum(lengths)), answer.headers
        if unpacking is not None and LENGTHS in headers:
            lengths = self._decode(f"[{headers[LENGTHS]}]".encode(), list[int])
        return {
            index: body[end - length : end]
            for index, length, end in zip(indexes, lengths, accumulate(lengths), strict=False)
            if end <= len(body) or index == first
        }

    async def address_token(self, artifact: ArtifactId) -> str:
        """The token for the query of an address under /files/ at this process."""
        path = f"/api/v1/artifacts/{artifact}/address-token"
        return (await self._get_json(path, AddressToken)).token

    async def place(self, artifact: ArtifactId, path: str) -> tuple[str, str]:
        """Where a node of this machine says that it has a file, and its signature as text; see
        PLACE. NotFoundError if it does not say."""
        header = await self.place_header(artifact, path, places.HEADER)
        place, _, signature = header.partition(" ")
        if not signature:
            raise NotFoundError(f"{self.address} names no place of {artifact}")
        return unquote(place, errors="surrogateescape"), signature

    async def place_header(self, artifact: ArtifactId, path: str, name: str) -> str:
        """One header of the answer to PLACE; empty if that lacks it."""
        target = f"{_file_path(artifact, path)}?{PLACE}=1"
        timeout = aiohttp.ClientTimeout(total=CONNECT_WITHIN_S)
        async with self._answer(
            "HEAD", target, {}, None, timeout, "application/octet-stream"
        ) as answer:
            return answer.headers.get(name, "")

    # --- names -----------------------------------------------------------------------------------

    async def names(self) -> list[Publication]:
        """All names, oldest publication first."""
        return await self._get_json("/api/v1/names", list[Publication])

    async def deciding(self, pattern: str) -> list[Publication]:
        """The records that decide which version of a pattern is the current one."""
        path = f"/api/v1/names?{OF_NAME}={quote(pattern, safe='')}"
        return await self._get_json(path, list[Publication])

    async def gossip_names(self) -> list[Publication]:
        """Names by gossip."""
        return await self._get_json("/api/v1/gossip/names", list[Publication])

    async def access_records(self) -> list[Publication]:
        """The records that take access away."""
        return await self._get_json(f"/api/v1/gossip/names?{ACCESS}=1", list[Publication])

    async def conflicts(self) -> list[Publication]:
        """Publications that lost against another one of the same name, as far as gossip knows."""
        conflicts = (await self.node()).gossip.get("conflicts", [])
        return self._decode(msgspec.json.encode(conflicts), list[Publication])

    async def resolve(self, name: Name) -> Publication:
        """What NAME:TAG names. Raises NotFoundError."""
        record = await self._get_json(f"/api/v1/names/{name.name}/{name.tag}", Publication)
        if record.reference != str(name):
            raise ProtocolError(
                f"tracker {self.address} answered for {record.reference!a} instead of {name}"
            )
        return record

    async def check(self, name: Name, request: CheckRequest) -> CheckReport:
        """Whether a push under this name will be accepted. Raises DeniedError or DiskError."""
        path = f"/api/v1/names/{name.name}/{name.tag}"
        body = await self._exchange("POST", path, data=msgspec.json.encode(request))
        return self._decode(body, CheckReport)

    async def give_notice(self, name: Name, request: NoticeRequest) -> Publication:
        """Have machines download an artifact while it is uploaded to the process, or read by it.
        Raises DeniedError, and NotFoundError if it is neither."""
        path = f"/api/v1/notices/{name.name}/{name.tag}"
        body = await self._exchange("PUT", path, data=msgspec.json.encode(request))
        return self._decode(body, Publication)

    async def set_priority(
        self, artifact: ArtifactId, name: Name, request: PriorityRequest
    ) -> None:
        """Say whether an artifact of this name yields to other traffic, and is packed."""
        path = f"/api/v1/priorities/{artifact}?name={quote(str(name))}"
        body = msgspec.json.encode(request)
        await self._exchange("PUT", path, data=body)

    async def publish(
        self, name: Name, artifact: ArtifactId, upload_s: float = 0.0, replaces: int | None = None
    ) -> Publication:
        """Give an artifact a name, signed by the process asked. UnavailableError while that does
        not know the manifest or a live node that stores all of it: announce that, then ask again.
        `upload_s`, see PublishRequest, is for a process that has taken a notice. Raises
        InputChangedError if the NAME is no longer in the state that this `replaces`."""
        request = PublishRequest(artifact, upload_s=upload_s or None)
        return await self._publish(name, request, replaces)

    async def draft(self, name: Name, artifact: ArtifactId) -> Publication:
        """The record that `publish` would make now, unsigned, to be signed by the caller and sent
        with `hand_in`."""
        return await self._publish(name, PublishRequest(artifact, draft=True))

    async def hand_in(
        self,
        name: Name,
        record: Publication,
        manifest_signatures: tuple[Signature, ...],
        replaces: int | None = None,
    ) -> Publication:
        """Give a name as signed here. Raises DeniedError if the process asked trusts none of the
        keys; UnavailableError as `publish`, and if another name was given since the draft."""
        request = PublishRequest(
            record.artifact, record=record, manifest_signatures=manifest_signatures
        )
        return await self._publish(name, request, replaces)

    async def withdraw(self, name: Name, *, draft: bool = False) -> Publication:
        """Withdraw a name; returns its last record, signed by the process asked. A `draft` is only
        returned, to be signed by the caller and sent with `hand_in`. Raises NotFoundError."""
        path = f"/api/v1/names/{name.name}/{name.tag}" + (f"?{DRAFT}=1" if draft else "")
        return self._decode(await self._exchange("DELETE", path), Publication)

    async def _publish(
        self, name: Name, request: PublishRequest, replaces: int | None = None
    ) -> Publication:
        query = f"?{REPLACES}={replaces}" if replaces is not None else ""
        path = f"/api/v1/names/{name.name}/{name.tag}{query}"
        body = await self._exchange("PUT", path, data=msgspec.json.encode(request))
        return self._decode(body, Publication)

    # --- transfers -------------------------------------------------------------------------------

    async def transfers(self) -> list[TransferSummary]:
        """Transfers that run or ended, newest first."""
        return await self._get_json("/api/v1/transfers", list[TransferSummary])

    async def transfer(self, artifact: ArtifactId) -> TransferReport:
        """The progress of a transfer. Raises NotFoundError if the node has none of this
        artifact."""
        return await self._get_json(f"/api/v1/transfers/{artifact}", TransferReport)

    async def upload(
        self, manifest: Manifest, port: int, name: Name | None = None
    ) -> TransferReport:
        """Have the node download an artifact from this machine's `port` and become its origin. With
        the `name` that it will get, a token without the right to it is refused at once. With
        port 0 it waits for `post_chunks`.

        Repeat the request to get the progress.
        """
        query = {"port": port, "name": name}
        path = f"/api/v1/uploads/{manifest.id}?{urlencode({k: v for k, v in query.items() if v})}"
        body = await self._exchange("PUT", path, data=manifest.raw, within_s=MANIFEST_WITHIN_S)
        return self._decode(body, TransferReport)

    async def post_chunks(
        self, artifact: ArtifactId, name: Name, first: int, data: bytes
    ) -> TransferReport:
        """Send consecutive chunks of an upload that has begun."""
        path = f"/api/v1/uploads/{artifact}/chunks?{urlencode({'first': first, 'name': name})}"
        body = await self._exchange("PUT", path, data=data, within_s=MANIFEST_WITHIN_S)
        return self._decode(body, TransferReport)

    async def verify(self, artifact: ArtifactId, name: Name) -> VerificationReport:
        """Have the node hash its copy of an artifact that is about to get this name."""
        path = f"/api/v1/verifications/{artifact}?name={quote(str(name))}"
        body = await self._exchange("PUT", path, data=b"")
        return self._decode(body, VerificationReport)

    async def import_from(
        self, request: ImportRequest, name: Name | None, *, is_patient: bool = False
    ) -> ImportReport:
        """Have the process read what is at an address, to be published under `name`, or as a model
        for whoever may not publish. Repeat the request to get the progress. For `is_patient`, see
        PATIENT."""
        path = f"/api/v1/imports?name={quote(str(name))}" if name else f"/api/v1/models?{DIRECT}=1"
        path += f"&{PATIENT}=1" if is_patient else ""
        return self._decode(await self._post_json(path, request), ImportReport)

    async def fetch(
        self,
        artifact: ArtifactId,
        sources: Sequence[Address] = (),
        *,
        only_sources: bool = False,
    ) -> TransferReport:
        """Have the node start to download an artifact into its store, or into its folder if it
        follows a name of it; with `only_sources` from these only."""
        wanted = {"artifact": artifact, "sources": sources, "only_sources": only_sources}
        body = await self._exchange("POST", "/api/v1/transfers", data=msgspec.json.encode(wanted))
        return self._decode(body, TransferReport)

    # --- tokens ----------------------------------------------------------------------------------

    async def access(self) -> AccessReport:
        """Who can get in."""
        return await self._get_json("/api/v1/access", AccessReport)

    async def tokens(self) -> list[TokenReport]:
        """All tokens of that process, oldest first."""
        return await self._get_json("/api/v1/tokens", list[TokenReport])

    async def make(
        self,
        role: TokenRole,
        scope: str = "",
        seconds: float | None = None,
        uses: int = 1,
        name: str = "",
        *,
        tracker: bool = False,
        ephemeral: bool = False,
    ) -> TokenReport:
        """Have a token made; its text is in the answer, and nowhere else. Raises UsageError."""
        request = TokenRequest(role, scope, seconds, uses, name, tracker, ephemeral)
        return self._decode(await self._post_json("/api/v1/tokens", request), TokenReport)

    async def revoke(self, token_id: str, *, alone: bool = False) -> TokenReport:
        """Make a token good for nothing, and all that was made with it unless `alone`.
        Raises NotFoundError."""
        query = f"?{ALONE}=1" if alone else ""
        body = await self._exchange("DELETE", f"/api/v1/tokens/{token_id}{query}")
        return self._decode(body, TokenReport)

    async def state(self) -> StateReport:
        """Whether the fleet is encrypted or locked."""
        return await self._get_json("/api/v1/state", StateReport)

    async def change_state(self, request: StateRequest) -> StateReport:
        """Lock the fleet, or replace its authority. Raises UsageError."""
        data = msgspec.json.encode(request)
        body = await self._exchange(
            "PUT", "/api/v1/state", data=data, limit_bytes=LISTING_BYTES_MAX
        )
        return self._decode(body, StateReport)

    async def user_certificate(self, request: bytes) -> bytes:
        """The certificate for this client's token, for a request in PEM."""
        path = "/api/v1/user-certificates"
        return await self._exchange("POST", path, data=request, content_type=PEM)

    async def evict(self, request: EvictionRequest) -> EvictionReport:
        """Put a machine out of the fleet. Raises UsageError or ConfigurationError."""
        data = msgspec.json.encode(request)
        body = await self._exchange(
            "POST", "/api/v1/evictions", data=data, limit_bytes=LISTING_BYTES_MAX
        )
        return self._decode(body, EvictionReport)

    async def challenge(self, request: ChallengeRequest) -> bytes:
        """The first step of enrolling."""
        body = await self._post_json("/api/v1/join/challenge", request)
        return self._decode(body, ChallengeAnswer).challenge

    async def enrol(self, request: EnrolRequest) -> EnrolAnswer:
        """Request a machine's first certificate; see strew.api.client.enrolling."""
        return self._decode(await self._post_json("/api/v1/enrolments", request), EnrolAnswer)

    async def renew(self, request: RenewRequest) -> RenewAnswer:
        """Request a machine's next certificate; see strew.api.client.enrolling."""
        return self._decode(await self._post_json("/api/v1/renewals", request), RenewAnswer)

    async def tracker_secrets(self, request: FellowRequest) -> FellowAnswer:
        """Request a tracker's authority, tokens and enrolled machines; see
        strew.api.client.enrolling."""
        body = await self._exchange(
            "POST",
            "/api/v1/fellows",
            {hdrs.CONTENT_TYPE: "application/json"},
            data=msgspec.json.encode(request),
            limit_bytes=2 * COPY_BYTES_MAX,
            within_s=COPY_HELD_S + ANSWER_WITHIN_S,
        )
        return self._decode(body, FellowAnswer)

    async def issuers(self, *, unless_it_signs: bool = False) -> tuple[Address, ...]:
        """Where to go instead of this process, if it is no issuer; empty if it is one or knows of
        none."""
        try:
            report = await self._get_json("/api/v1/issuers", IssuersReport)
            return (
                () if unless_it_signs and report.signs else tuple(map(_address, report.addresses))
            )
        except NotFoundError:  # the node of a ticket
            return ()

    async def authorities(self) -> bytes:
        """The certificates by which the process can be verified, in PEM."""
        return await self._exchange("GET", "/api/v1/authority", content_type=PEM)


def _address(text: str) -> Address:
    try:
        return parse_address(text)
    except UsageError as error:
        raise ProtocolError(f"the address of an issuer is invalid: {error.message}") from None


def _file_path(artifact: ArtifactId, path: str) -> str:
    return f"/files/{artifact}/{quote(path, errors='surrogateescape')}"


class Clients:
    """Makes the clients of one process, which share a session from `open` to `close`."""

    def __init__(self, tls: Negotiator, token: str = "") -> None:
        self._tls, self._token = tls, token
        self.session: aiohttp.ClientSession | None = None
        self._lasting: aiohttp.ClientSession | None = None

    def open(self, *, connections_max: int = 100) -> None:
        """Create the session, inside the event loop. A `connections_max` of 0 means no limit."""
        connector = partial(
            aiohttp.TCPConnector, socket_factory=small_socket, limit=connections_max
        )
        self.session = aiohttp.ClientSession(connector=connector())
        self._lasting = aiohttp.ClientSession(connector=connector(keepalive_timeout=KEPT_OPEN_S))

    async def close(self) -> None:
        """Close all connections."""
        for session in filter(None, (self.session, self._lasting)):
            await session.close()

    def at(self, address: Address, *, named: bool = False, lasting: bool = False) -> NodeClient:
        """A client of the process at an address: one that a machine reported, or, with `named`,
        one that a person configured. A `lasting` one keeps its connection for regular requests."""
        session = self._lasting if lasting else self.session
        assert session is not None
        return NodeClient(session, address, self._token, tls=self._tls, named=named)
