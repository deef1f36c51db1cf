"""Publishing: manifests, and names that are given and withdrawn."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import TYPE_CHECKING, Protocol
from weakref import WeakValueDictionary

import msgspec
from aiohttp import web

from strew.api.formats.values import DRAFT, REPLACES, ArtifactReport, PublishRequest
from strew.api.handlers.owners import require_place
from strew.api.server.bodies import body_of
from strew.api.server.gate import Gate, Handler, check_readable, note_sent, reference_of
from strew.api.server.responses import json_response
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.content.manifest import MANIFEST_BYTES_MAX, Manifest
from strew.discovery.announce.patterns import name_of
from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX, decoded
from strew.errors import UsageError
from strew.protocol.envelope import NOTHING, is_history
from strew.protocol.publication import Publication, is_withdrawn
from strew.protocol.records import FleetRecord
from strew.protocol.releases import CURRENT, is_pointer
from strew.security.audit import Event

if TYPE_CHECKING:
    from strew.api.client.client import Clients
    from strew.api.handlers.fleet import Fleet
    from strew.api.handlers.history import HistoryHandlers

OnChange = Callable[[Publication], None]
"""Called with a record as soon as the fleet will hear of it."""


def require_final(manifest: Manifest) -> None:
    """Raises UsageError for a provisional manifest, which cannot be named."""
    if manifest.is_provisional:
        raise UsageError(
            f"{manifest.id} is provisional: {manifest.name!r} is still being read",
            hint="publish the artifact that its reader makes of it",
        )


class Publisher(Protocol):
    """Gives names: a tracker by its own records, a node by gossip."""

    async def put_manifest(self, artifact: ArtifactId, raw: bytes) -> tuple[ArtifactReport, bool]:
        """Keep a manifest; whether it is new."""

    async def publish(
        self, reference: str, publish: PublishRequest, on_change: OnChange
    ) -> Publication:
        """Name an artifact, or withdraw a name by a record that was signed elsewhere. A draft is
        only returned. UnavailableError while no node has all of the artifact; DeniedError if the
        signature is not trusted here."""

    async def withdraw(
        self,
        what: str | FleetRecord,
        on_change: OnChange | None = None,
        *,
        draft: bool = False,
    ) -> Publication:
        """Withdraw the name with this reference, or sign and store a record; returns its envelope.
        A draft is only returned, also for a name that is withdrawn already: some machines may need
        another signature. Raises NotFoundError."""


class NameHandlers:
    """Gives and withdraws names, and has `history` note who asked for it. `clients` ask the
    machines of `fleet` that no tracker hears."""

    def __init__(
        self,
        publisher: Publisher,
        gate: Gate,
        history: HistoryHandlers,
        fleet: Fleet,
        clients: Clients | None,
    ) -> None:
        self._fleet = fleet
        self._clients = clients
        self._publisher = publisher
        self._gate = gate
        self._history = history
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        """A lock for each NAME, while one of its tags is being published."""

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {
            "upload": self._put_manifest,
            "publish": self._publish,
            "withdraw": self._withdraw,
        }

    async def _put_manifest(self, request: web.Request) -> web.Response:
        artifact = parse_artifact_id(request.match_info["id"])
        raw = await body_of(request, MANIFEST_BYTES_MAX)
        report, is_new = await self._publisher.put_manifest(artifact, raw)
        note_sent(artifact)
        return json_response(report, status=201 if is_new else 200)

    async def _publish(self, request: web.Request) -> web.Response:
        reference = reference_of(request)
        body = await body_of(request, CONTROL_BODY_BYTES_MAX)
        publish = decoded(body, _publish_decoder, "request to publish")
        if publish.artifact != NOTHING:
            check_readable(publish.artifact)  # else a name of its own would show it to the caller
        if is_history(reference):
            raise UsageError(
                f"{reference} is kept for the history of {name_of(reference)}",
                hint="choose another tag",
            )
        self._check_wave(reference, publish.artifact)
        record = publish.record
        if record is not None and (record.reference, record.artifact) != (
            reference,
            publish.artifact,
        ):
            raise UsageError(f"the record names {record.reference}, the request {reference}")
        on_change = partial(self._note, request)
        async with self._replacing(name_of(reference), request.query.get(REPLACES)):
            if record is None or not is_withdrawn(record):
                await require_place(self._fleet, self._clients, reference, publish.artifact)
            published = await self._publisher.publish(reference, publish, on_change)
        # Machines may trust only the key of a record that was signed elsewhere, and would refuse
        # what this process adds. That key is shown as the author.
        if record is None and not publish.draft:
            await self._history.note_record(request, published)
        return json_response(published)

    @asynccontextmanager
    async def _replacing(self, name: str, state: str | None) -> AsyncIterator[None]:
        """Let one request at a time publish a tag of a NAME. Raises InputChangedError if the
        request names a `state` that it replaces, and that is not the present one."""
        if state is not None and not (state.isascii() and state.isdecimal() and len(state) < 20):
            raise UsageError(f"{REPLACES} must be the field 'state' of the history of {name}")
        async with self._locks.setdefault(name, asyncio.Lock()):
            if state is not None:
                self._history.require_state(name, int(state))
            yield

    def _check_wave(self, reference: str, artifact: str) -> None:
        """Raises UsageError if a name such as app:current.canary, with which 'strew activate'
        activates a version on some machines, would name anything else."""
        name, _, tag = reference.rpartition(":")
        if not (is_pointer(reference) and tag.startswith(f"{CURRENT}.")):
            return
        if not any(
            name_of(record.reference) == name and not is_pointer(record.reference)
            for record in self._gate.names().of_artifact(artifact)
        ):
            raise UsageError(
                f"{reference} is kept for 'strew activate', and this is no version of {name}",
                hint=f"strew push PATH {name}:TAG, then strew activate {name}:TAG --waves "
                f"{tag.removeprefix(f'{CURRENT}.')}",
            )

    async def _withdraw(self, request: web.Request) -> web.Response:
        reference, on_change = reference_of(request), partial(self._note, request)
        draft = DRAFT in request.query
        withdrawn = await self._publisher.withdraw(reference, on_change, draft=draft)
        if not draft:
            await self._history.note_record(request, withdrawn)
        return json_response(withdrawn)

    def _note(self, request: web.Request, record: Publication) -> None:
        """Write a publication or a withdrawal to the audit log."""
        event: Event = "withdraw" if is_withdrawn(record) else "publish"
        self._gate.note(request, event, reference=record.reference, artifact=record.artifact)


_publish_decoder = msgspec.json.Decoder(PublishRequest)
