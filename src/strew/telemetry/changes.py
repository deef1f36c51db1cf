"""Changes of a board for its subscribers, in frames of limited size.

All subscribers of an artifact get the same frames. A frame contains the current figures and as many
changed rows as the rate limit permits; the others wait for the next frame. States and causes of all
machines come first, then all other fields and the chunk map, in the order of the changes. All
values are absolute and read when the frame is built, so a row that changed ten times is sent once.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

import msgspec

from strew.limits.token_bucket import TokenBucket
from strew.telemetry.cells import runs_changed
from strew.telemetry.rows import Row
from strew.telemetry.steps import ROWS, Steps
from strew.telemetry.view import BoardChange, Flow, Totals

if TYPE_CHECKING:
    from strew.telemetry.board import Board

BYTES_PER_S: Final = 15_000.0
"""Rate limit of frames: 0.9 MB per minute. Lower: the chunk map of 1000 machines is delayed;
higher: remote dashboards cost more traffic."""

BURST_BYTES: Final = 48_000
"""Maximum size of a frame; clients accept up to 64 KiB."""

FRAME_ROOM_MIN: Final = 2_000
"""Minimum space for a frame; a smaller one would contain little beyond the figures."""

FLOWS_EVERY_S: Final = 2.0
FLOWS_SHARE: Final = 0.25
"""Share of the rate limit for flows. They are sent completely, so many of them are sent less
often."""

IDLE_EVERY_S: Final = 1.0
"""Minimum interval between frames that contain only figures."""

_encoder = msgspec.json.Encoder()


class BoardChanges:
    """Tracks what was sent for one board, and what has changed since."""

    def __init__(self, board: Board) -> None:
        self._board = board
        self._urgent: dict[int, None] = {}
        self._dirty: dict[int, None] = {}
        self._joined_sent = 0
        self._times_sent = 0
        self._zones_sent = 0
        self._point_sent_s = float("-inf")
        self._progress_sent: Totals | None = None
        self._flows_sent: list[Flow] = []
        self._flows_due_s = 0.0
        self._frame_s = 0.0
        self._rate_limit = TokenBucket.full(BYTES_PER_S, BURST_BYTES, 0.0)

    @property
    def sent(self) -> tuple[int, int, float]:
        """What was sent: number of rows and completion times, and the time of the last point."""
        return self._joined_sent, self._times_sent, self._point_sent_s

    def note(self, number: int, *, urgent: bool = False) -> None:
        """Mark a row as changed."""
        if urgent:
            self._dirty.pop(number, None)
            self._urgent[number] = None
        elif number not in self._urgent:
            self._dirty[number] = None

    def flows_due(self, now: float) -> bool:
        """Whether flows can be sent again."""
        return now >= self._flows_due_s

    def frame(self, progress: Totals, flows: list[Flow] | None, now: float) -> bytes | None:
        """The next frame as a line of JSON; None if nothing has changed, or the rate limit is
        reached. `flows` must be given if they are due."""
        room = self._rate_limit.balance(now)
        if room < FRAME_ROOM_MIN:
            return None
        board = self._board
        head = _encoder.encode(progress)
        room -= len(head) + 200
        if flows is not None:
            size = len(_encoder.encode(flows))
            self._flows_due_s = now + max(FLOWS_EVERY_S, size / (FLOWS_SHARE * BYTES_PER_S))
            is_news, self._flows_sent = flows != self._flows_sent, flows
            room -= size if is_news else 0
            flows = flows if is_news else None
        joined, room = self._joined(room, now)
        machines, cells = self._rows(room, now)
        times_s = [round(seconds, 3) for seconds in board.times_s[self._times_sent :]]
        point = board.series.after(self._point_sent_s)
        has_news = joined or machines or cells or times_s or flows is not None
        if not has_news and (progress == self._progress_sent or now - self._frame_s < IDLE_EVERY_S):
            return None
        change: dict[str, Any] = {
            "artifact": board.facts.artifact,
            "now_s": board.now_s(now),
            "progress": msgspec.Raw(head),
            "joined": joined,
            "machines": machines,
            "cells": cells,
            "times_s": times_s,
            "rates": point,
            "flows": flows,
            "zones": board.zones if len(board.zones) > self._zones_sent else None,
        }
        frame = _encoder.encode(BoardChange(**change))
        self._times_sent = len(board.times_s)
        self._zones_sent = len(board.zones)
        self._point_sent_s = point[0] if point is not None else self._point_sent_s
        self._progress_sent, self._frame_s = progress, now
        self._rate_limit = self._rate_limit.spent(now, len(frame))
        return frame

    def mark_sent(self, now: float) -> Steps[None]:
        """Mark everything as sent, as there are no subscribers. New ones must fetch the board."""
        board = self._board
        published_s = board.facts.published_unix_s
        changed = (*self._urgent, *self._dirty)
        self._urgent.clear()
        self._dirty.clear()
        self._joined_sent = len(board.rows)
        self._times_sent = len(board.times_s)
        self._zones_sent = len(board.zones)
        self._point_sent_s = board.series.last_s
        for place, number in enumerate(changed, 1):
            board.rows[number].mark_sent(now, published_s)
            if place % ROWS == 0:
                yield

    def send_whole(self) -> None:
        """Send all fields of the rows that wait: a view of the board was made meanwhile, and may
        have values that they do not have any more."""
        for number in (*self._urgent, *self._dirty):
            self._board.rows[number].shown = {}

    def _joined(self, room: float, now: float) -> tuple[list[msgspec.Raw], float]:
        """New rows, as far as they fit."""
        board = self._board
        published_s = board.facts.published_unix_s
        found: list[msgspec.Raw] = []
        while self._joined_sent < len(board.rows):
            row = board.rows[self._joined_sent]
            encoded = _encoder.encode(row.shown_now(now, published_s))
            if len(encoded) > room:
                break
            room -= len(encoded) + 1
            row.mark_sent(now, published_s)
            self._urgent.pop(row.number, None)
            self._dirty.pop(row.number, None)
            found.append(msgspec.Raw(encoded))
            self._joined_sent += 1
        return found, room

    def _rows(self, room: float, now: float) -> tuple[list[msgspec.Raw], list[msgspec.Raw]]:
        """Changed fields and chunk maps of known rows, as far as they fit."""
        machines: list[msgspec.Raw] = []
        cells: list[msgspec.Raw] = []
        published_s = self._board.facts.published_unix_s
        for waiting in (self._urgent, self._dirty):
            while waiting and room > 0:
                number = next(iter(waiting))
                if number >= self._joined_sent:
                    return machines, cells  # new rows must be sent first, in their order
                del waiting[number]
                row = self._board.rows[number]
                if waiting is self._urgent:
                    self._dirty[number] = None  # its other fields follow later
                    room -= _add_fields(row, row.urgent_changes(now, published_s), machines)
                else:
                    room -= _add_fields(row, row.changes(now, published_s), machines)
                    room -= _add_cells(row, cells)
        return machines, cells


def _add_fields(row: Row, changed: dict[str, Any], into: list[msgspec.Raw]) -> int:
    if not changed:
        return 0
    encoded = _encoder.encode((row.number, changed))
    into.append(msgspec.Raw(encoded))
    return len(encoded) + 1


def _add_cells(row: Row, into: list[msgspec.Raw]) -> int:
    size = 0
    cells = row.cells()
    for start, text in runs_changed(row.shown_cells, cells):
        encoded = _encoder.encode((row.number, start, text))
        into.append(msgspec.Raw(encoded))
        size += len(encoded) + 1
    row.shown_cells = cells
    return size
