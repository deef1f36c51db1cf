"""Shows a running transfer on a screen, for `strew push --wait` and `strew status --watch`."""

import asyncio
import copy
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import msgspec

from strew.api.client.client import NodeClient
from strew.cli.terminal.screen import TERMINAL_INTERVAL_S, Screen
from strew.cli.terminal.text import Line
from strew.cli.views import transfer
from strew.client.fleet.board_stream import fetch_board, follow_board
from strew.client.output.text import one_line
from strew.content.digest import ArtifactId
from strew.errors import StrewError
from strew.tasks import Tasks
from strew.telemetry.board_copy import BoardCopy


class LiveView:
    """Draws the transfer called `name`. With `draws_end` a log gets a line as soon as it ends.
    At least `expected` machines are counted."""

    def __init__(
        self, screen: Screen, name: str, *, draws_end: bool = True, expected: int = 0
    ) -> None:
        self._expected = expected
        self._screen = screen
        self._name = one_line(name)
        self._draws_end = draws_end
        self._latest: BoardCopy | None = None
        self._was_over = False
        self._changed = False
        self._last_line: Line = ()
        """The last line written to a log; it is not repeated."""
        self.origin_sent_ratio: float | None = None
        """What the origin itself counted at the end. Its reports to the tracker are older."""

    async def run(
        self, client: NodeClient, artifact: ArtifactId, *, trackerless: bool = False
    ) -> None:
        """Draw until cancelled. Raises what `follow_board` raises."""
        async with Tasks() as tasks:
            tasks.submit(self._draw_regularly(), name="screen")
            async for board in follow_board(client, artifact, trackerless=trackerless):
                self._latest, self._changed = board, True

    def draw_latest(self) -> None:
        """Draw the last state received, unless that was done."""
        if self._latest is not None and self._changed:
            self.draw(self._latest)

    async def _draw_regularly(self) -> None:
        """Draw on a timer rather than at each update, so that the last update of a burst is
        drawn."""
        while True:
            latest = self._latest
            if latest is not None and self._changed:
                ended = self._draws_end and latest.progress.over and not self._was_over
                if self._screen.is_due() or ended:
                    self.draw(latest)
            await asyncio.sleep(TERMINAL_INTERVAL_S / 2)

    def draw(self, board: BoardCopy) -> None:
        """Draw this state now."""
        self._changed, self._was_over = False, board.progress.over
        board = _with_expected(board, self._expected)
        if self._screen.live:
            columns, lines = self._screen.size
            self._screen.draw(transfer.block(board, self._name, columns, lines))
        else:
            line = transfer.line(board, self._name)
            if line != self._last_line:
                self._last_line = line
                self._screen.draw([line])

    def end(self, board: BoardCopy) -> None:
        """Draw the last state."""
        if self.origin_sent_ratio is not None:
            board.progress = msgspec.structs.replace(
                board.progress, origin_sent_ratio=self.origin_sent_ratio
            )
        self.draw(board)


def _with_expected(board: BoardCopy, expected: int) -> BoardCopy:
    """The board with expected machines that have not come yet, which count as waiting."""
    progress = board.progress
    if progress.total >= expected:
        return board
    shown = copy.copy(board)
    shown.progress = msgspec.structs.replace(
        progress,
        total=expected,
        total_bytes=expected * board.size_bytes,
        waiting=progress.waiting + expected - progress.total,
        eta_s=None,
        over=False,
    )
    return shown


@asynccontextmanager
async def live_view(
    client: NodeClient, artifact: ArtifactId, screen: Screen, name: str, expected: int = 0
) -> AsyncIterator[LiveView]:
    """Show a transfer while the context is open, and its last state. Errors are ignored."""
    view = LiveView(screen, name, draws_end=False, expected=expected)
    if screen.stream is None:
        yield view
        return
    if not screen.live:
        screen.wait_from_now()
    is_complete = False
    try:
        async with Tasks() as tasks:
            tasks.submit(view.run(client, artifact), name="live view")
            yield view
        is_complete = True
    finally:
        if not is_complete:
            view.draw_latest()
        elif screen.live:  # a log gets the caller's summary instead
            with suppress(StrewError):
                view.end(await fetch_board(client, artifact))
        screen.leave()
