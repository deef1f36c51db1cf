"""Transfers of one node: begin a download, take an upload, report progress."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

import msgspec
from aiohttp import web

from strew import clocks
from strew.api.formats.values import (
    FIRST,
    PORT,
    POSTED_BYTES_MAX,
    FetchRequest,
    NoticeRequest,
    PriorityRequest,
    VerificationReport,
)
from strew.api.server.bodies import body_of
from strew.api.server.gate import (
    Gate,
    Handler,
    check_readable,
    named_in,
    note_sent,
    port_of,
    reference_of,
)
from strew.api.server.parsing import parse_manifest
from strew.api.server.responses import json_response
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.content.manifest import MANIFEST_BYTES_MAX, Manifest
from strew.content.reference import Address
from strew.discovery.announce.protocol import decoded
from strew.errors import NotFoundError, UsageError
from strew.protocol.publication import Publication
from strew.telemetry.view import TransferSummary

REQUEST_BYTES_MAX = 64 << 10
"""Largest request to download: one with a list of sources."""

Report = dict[str, Any]
"""The fields of strew.api.formats.values.TransferReport, and counters."""


class Transfers(Protocol):
    """The transfers of this process."""

    async def fetch(self, request: FetchRequest) -> Report:
        """Begin to download an artifact. Raises DeniedError or UsageError."""

    async def receive(self, manifest: Manifest, source: Address, reference: str) -> Report:
        """Download a published artifact from its publisher at `source`, to be its origin.
        `reference` is the name that it is going to get, or empty. With port 0, the publisher sends
        chunks in requests."""

    async def take(self, artifact: ArtifactId, first: int, data: bytes) -> Report:
        """Store consecutive chunks of an upload. Raises NotFoundError if it does not take any
        now, and IntegrityError for bytes that are not these chunks."""

    async def verify(self, artifact: ArtifactId) -> VerificationReport:
        """Hash the copy of an artifact, unless that is under way, and wait a moment for the
        result."""

    async def give_notice(self, reference: str, request: NoticeRequest) -> Publication:
        """Have the machines that follow a name download an artifact that this process is receiving
        as its origin. Returns the notice. NotFoundError, UsageError; DeniedError if its signature
        is not trusted here."""

    async def set_priority(self, artifact: ArtifactId, request: PriorityRequest) -> None:
        """Tell the fleet whether an artifact is sent in the background, and packed."""

    def transfer(self, artifact: ArtifactId) -> Report:
        """The progress of a transfer. Raises NotFoundError."""


SILENT_S = 60.0
"""A publisher that has not asked for the progress of its upload for this long is gone, and the
upload is not listed. A running publisher asks all the time."""


class Upload(msgspec.Struct):
    """An artifact that a publisher sends to this process. Times are unix seconds."""

    manifest: Manifest
    reference: str
    begun_s: float
    last_request_s: float

    def summary(self, report: Report, now: float) -> TransferSummary:
        """The progress of the upload, as a transfer to this one machine."""
        manifest = self.manifest
        part = report.get("have_chunks", 0) / max(1, manifest.chunk_count)
        left_s = (now - self.begun_s) * (1 - part) / part if part else None
        return TransferSummary(
            artifact=manifest.id,
            reference=self.reference,
            references=[self.reference] if self.reference else [],
            name=manifest.name,
            size_bytes=manifest.size_bytes,
            chunk_count=manifest.chunk_count,
            published_unix_s=self.begun_s,
            state="running",
            total=1,
            done=0,
            failed=0,
            done_bytes=int(part * manifest.size_bytes),
            total_bytes=manifest.size_bytes,
            eta_s=left_s,
        )


class TransferHandlers:
    """The routes for the transfers of this process."""

    def __init__(
        self, transfers: Transfers, gate: Gate, clock: Callable[[], float] = clocks.unix_s
    ) -> None:
        self._transfers = transfers
        self._gate = gate
        self._clock = clock
        self._uploads: dict[ArtifactId, Upload] = {}

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {
            "fetch": self._fetch,
            "take": self._receive,
            "take-chunks": self._take_chunks,
            "verify": self._verify,
            "notice": self._give_notice,
            "priority": self._set_priority,
            "transfer": self._transfer,
            "uploads": self._list_uploads,
        }

    async def _fetch(self, request: web.Request) -> web.Response:
        body = await body_of(request, REQUEST_BYTES_MAX)
        fetch_request = decoded(body, _fetch_decoder, "request to fetch")
        check_readable(fetch_request.artifact)
        report = await self._transfers.fetch(fetch_request)
        self._gate.note(request, "fetch", artifact=fetch_request.artifact)
        return json_response(report, status=202)

    async def _receive(self, request: web.Request) -> web.Response:
        """Begin to receive an upload. The body is the manifest, `port` in the query is that of the
        publisher; its address is that of this connection. Without a port, requests follow."""
        artifact = parse_artifact_id(request.match_info["id"])
        manifest = await parse_manifest(await body_of(request, MANIFEST_BYTES_MAX))
        if manifest.id != artifact:
            raise UsageError(f"the uploaded manifest is not that of {artifact}")
        note_sent(artifact)
        source = Address(str(request.remote), port_of(request) if PORT in request.query else 0)
        reference = named_in(request) or ""
        report = await self._transfers.receive(manifest, source, reference)
        now = self._clock()
        known = self._uploads.pop(artifact, None)
        begun_s = known.begun_s if known is not None else now
        self._uploads[artifact] = Upload(manifest, reference, begun_s, now)
        self._drop_old_uploads()
        return json_response(report)

    async def _take_chunks(self, request: web.Request) -> web.Response:
        artifact, first = parse_artifact_id(request.match_info["id"]), request.query.get(FIRST, "")
        if not (first.isascii() and first.isdigit() and len(first) < 10):
            raise UsageError(f"'{FIRST}' must be the index of a chunk")
        check_readable(artifact)
        data = await body_of(request, POSTED_BYTES_MAX)
        return json_response(await self._transfers.take(artifact, int(first), data))

    async def _verify(self, request: web.Request) -> web.Response:
        artifact = parse_artifact_id(request.match_info["id"])
        await body_of(request, REQUEST_BYTES_MAX)
        return json_response(await self._transfers.verify(artifact))

    async def _give_notice(self, request: web.Request) -> web.Response:
        body = await body_of(request, REQUEST_BYTES_MAX)
        notice_request = decoded(body, _notice_decoder, "request to give notice")
        check_readable(notice_request.artifact)
        notice = await self._transfers.give_notice(reference_of(request), notice_request)
        self._gate.note(request, "notice", reference=notice.reference, artifact=notice.artifact)
        return json_response(notice)

    async def _set_priority(self, request: web.Request) -> web.Response:
        artifact = parse_artifact_id(request.match_info["id"])
        body = await body_of(request, REQUEST_BYTES_MAX)
        priority = decoded(body, _priority_decoder, "priority")
        await self._transfers.set_priority(artifact, priority)
        return json_response(priority)

    def _drop_old_uploads(self) -> None:
        """Forget the uploads that have ended or were given up."""
        for artifact, upload in list(self._uploads.items()):
            try:
                stage = self._transfers.transfer(artifact)["stage"]
            except NotFoundError:
                stage = "failed"
            if stage in ("done", "failed") or self._clock() - upload.last_request_s > SILENT_S:
                del self._uploads[artifact]

    async def _list_uploads(self, _request: web.Request) -> web.Response:
        self._drop_old_uploads()
        now = self._clock()
        return json_response(
            [
                upload.summary(self._transfers.transfer(artifact), now)
                for artifact, upload in self._uploads.items()
            ]
        )

    async def _transfer(self, request: web.Request) -> web.Response:
        artifact = parse_artifact_id(request.match_info["id"])
        if artifact in self._uploads:
            self._uploads[artifact].last_request_s = self._clock()
        return json_response(self._transfers.transfer(artifact))


_fetch_decoder = msgspec.json.Decoder(FetchRequest)
_priority_decoder = msgspec.json.Decoder(PriorityRequest)
_notice_decoder = msgspec.json.Decoder(NoticeRequest)
