"""The progress of transfers: the dashboard's views, and the event stream."""

from __future__ import annotations

from typing import Protocol

from aiohttp import web

from strew.api.formats.values import MachineView
from strew.api.server.events import READERS, EventFeed, kinds_of, stream
from strew.api.server.gate import Handler, limit_of_caller
from strew.api.server.loop_turns import LongWorkQueue, encoding_with, send_json
from strew.api.server.responses import json_response
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.errors import NotFoundError
from strew.protocol.messages import PeerId
from strew.telemetry.view import BoardView, TransferSummary


class ProgressReader(Protocol):
    """Reads the progress of transfers. Implemented by strew.tracker.boards.observer, on trackers
    and on other nodes."""

    async def board_view(self, artifact: ArtifactId) -> BoardView:
        """Everything that is shown of a transfer; `board` events continue it. Raises
        NotFoundError."""

    async def listed(self) -> list[TransferSummary]:
        """Transfers that run or have ended, newest first."""

    def machine(self, peer: PeerId) -> MachineView:
        """One machine: its transfers, neighbours, bans and events. Raises NotFoundError."""


class ProgressHandlers:
    """The routes for progress and events. `has_publications` is true on a tracker: only its stream
    tells nodes of new names."""

    def __init__(
        self, progress: ProgressReader, feed: EventFeed, *, has_publications: bool
    ) -> None:
        self._progress = progress
        self._feed = feed
        self._long_work = LongWorkQueue()
        self._has_publications = has_publications

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {
            "board": self._board,
            "transfers": self._transfers,
            "machine": self._machine,
            "events": self._events,
        }

    async def _board(self, request: web.Request) -> web.StreamResponse:
        board = await self._progress.board_view(parse_artifact_id(request.match_info["id"]))
        return await send_json(
            request, await self._long_work.take(encoding_with(board, "machines"))
        )

    async def _transfers(self, _request: web.Request) -> web.Response:
        return json_response(await self._progress.listed())

    async def _machine(self, request: web.Request) -> web.Response:
        return json_response(self._progress.machine(PeerId(request.match_info["node"])))

    async def _events(self, request: web.Request) -> web.StreamResponse:
        """Answer with the event stream. A node that takes this process for a tracker asks for
        publications only; the error tells it to use gossip."""
        if not self._has_publications and kinds_of(request) - {READERS} == {"publication"}:
            raise NotFoundError("this node is no tracker: names come by gossip")
        limit = limit_of_caller()
        return await stream(self._feed, request, limit.has_event if limit is not None else None)
