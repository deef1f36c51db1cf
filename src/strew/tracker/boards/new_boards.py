"""Puts the nodes of a tracker on new boards, some at a time.

At a publication all nodes of a large fleet belong on a new board, which takes 15 us for each, and
just then they want answers. So each is put there when something is heard of it, when somebody looks
at the board, or when its turn comes. The board is the same as if all had been there at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from itertools import islice
from typing import Final

from strew.discovery.announce.records import NodeRecord
from strew.protocol.messages import PeerId
from strew.telemetry.board import Board
from strew.telemetry.progress import Facts
from strew.telemetry.steps import ROWS, Steps
from strew.tracker.view.summaries import board_machine

AT_ONCE: Final = 200
"""Nodes of one step: 3 ms. Higher: other requests wait longer."""

SAMPLE: Final = 1000
"""Nodes that are checked to estimate how many lack the artifact."""

PAUSE_S: Final = 0.005
"""The pause between two steps. Lower: as many nodes are done earlier, and others wait; higher:
causes of slow machines are found later in a large fleet."""


class NewBoards:
    """Fills new boards with their nodes, in steps. `clock` is that of the boards."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._left: dict[Board, tuple[Facts, dict[PeerId, NodeRecord]]] = {}
        """For each board, what it was about at first, and the nodes that are not on it yet."""
        self._begun = asyncio.Event()

    def begin(self, board: Board, records: Iterable[NodeRecord]) -> None:
        """Put those of these nodes on the board that it concerns."""
        by_id = {record.peer.id: record for record in records}
        if by_id:
            self._left[board] = (board.facts, by_id)
            self._begun.set()

    def drop(self, board: Board) -> None:
        """Stop filling a board that is no longer kept."""
        self._left.pop(board, None)

    def has_all(self, board: Board) -> bool:
        """Whether no node is missing on the board."""
        return board not in self._left

    def waiting(self, board: Board) -> int:
        """How many nodes lack the artifact and are not on the board yet, by a sample."""
        if board not in self._left:
            return 0
        facts, records = self._left[board]
        stride = len(records) // SAMPLE + 1
        return stride * sum(
            not record.holds_all_of(facts.artifact) and board_machine(facts, record) is not None
            for record in islice(records.values(), 0, None, stride)
        )

    def put(self, board: Board, peer: PeerId) -> None:
        """Put one node on the board, before what is new about it is added."""
        if board in self._left:
            facts, records = self._left[board]
            self._put(board, facts, records.pop(peer, None))

    def finishing(self, board: Board) -> Steps[None]:
        """Put all nodes on the board, even if it is dropped before or after this begins."""
        return self._finishing(board, self._left.get(board))

    def adding(self, board: Board, records: Iterable[NodeRecord]) -> Steps[None]:
        """Put those of these nodes on a board that it concerns and that are not on it."""
        self.begin(board, (record for record in records if board.row(record.peer.id) is None))
        return self.finishing(board)

    def _finishing(
        self, board: Board, left: tuple[Facts, dict[PeerId, NodeRecord]] | None
    ) -> Steps[None]:
        while left is not None:
            self._put_next(board, *left, ROWS)
            yield
            left = left if left[1] else None

    def _put_next(
        self, board: Board, facts: Facts, records: dict[PeerId, NodeRecord], limit: int
    ) -> None:
        for peer in list(islice(records, limit)):
            self._put(board, facts, records.pop(peer))
        if not records:
            self._left.pop(board, None)

    def _put(self, board: Board, facts: Facts, record: NodeRecord | None) -> None:
        machine = board_machine(facts, record) if record is not None else None
        if machine is not None:
            board.add_announce(machine, self._clock())

    async def keep_finishing(self) -> None:
        """Put the remaining nodes on their boards, some at a time, until cancelled."""
        while True:
            await self._begun.wait()
            self._begun.clear()
            while self._left:
                await asyncio.sleep(PAUSE_S)
                for board in list(self._left)[:1]:
                    self._put_next(board, *self._left[board], AT_ONCE)
