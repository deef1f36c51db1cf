"""The pages of `strew top`: a list of transfers, and one transfer. Needs textual.

The footer lists the keys. Pages are redrawn at most four times a second, and sorted every second.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import Any, ClassVar

from rich.color import Color
from rich.segment import Segment
from rich.style import Style as RichStyle
from rich.text import Text
from textual.app import App, ComposeResult
from textual.binding import Binding, BindingType
from textual.screen import Screen
from textual.strip import Strip
from textual.widget import Widget
from textual.widgets import Footer, Static

from strew.api.client.client import NodeClient
from strew.cli.terminal.text import Line, padded
from strew.cli.top.chunkmap import COLOURS, Colour, pixels
from strew.cli.top.listing import STYLES, Listing
from strew.cli.views.transfer import (
    duration,
    figures,
    name_of,
    rate,
    rates_of,
    reason_of,
    size,
    state_of,
    stragglers,
    transfer_table,
    urgent_first,
    where_of,
    word_of,
)
from strew.client.fleet.addresses import label_of
from strew.client.fleet.board_stream import fetch_board, follow_board
from strew.client.output.text import clean, counted, one_line, travelled
from strew.content.digest import ArtifactId
from strew.errors import StrewError
from strew.telemetry.board_copy import BoardCopy
from strew.telemetry.protocol import ChunkSource
from strew.telemetry.view import MachineRow, TransferSummary

DRAW_EVERY_S = 0.25
SORT_EVERY_S = 1.0
LIST_EVERY_S = 2.0

MAP_LINES = (12, 24, 0)
"""Heights of the map, switched by a key; 0 hides it."""

WIDE_COLUMNS = 100
"""From this width on, machines are listed with what they send and when they were done."""

NAME_COLUMNS = (20, 60)
"""The least and the most columns for the name of a machine."""

WHY_COLUMNS = 20

STYLES_MAX = 10_000
"""Cached pairs of colours, as creating a style takes longer than drawing it. Averages of several
cells produce many different pairs."""


def text_of(lines: Sequence[Line]) -> Text:
    """Lines as text for a Static widget."""
    text = Text(no_wrap=True, overflow="ellipsis")
    for number, line in enumerate(lines):
        text.append("\n" if number else "")
        for words, style in line:
            text.append(clean(words), STYLES[style])
    return text


class Top(App[StrewError | None]):
    """The application of `strew top`. It starts with the list, or with the given transfer, and
    exits with an error if it cannot follow the fleet."""

    TITLE = "strew top"
    ENABLE_COMMAND_PALETTE = False
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("q", "quit", "quit"),
        Binding("ctrl+c", "quit", "quit", show=False, priority=True),
    ]
    CSS = """
    #head, #why, #titles { padding: 0 1; }
    #titles { text-style: bold; color: $text-muted; }
    #why { height: 2; color: $text-muted; }
    Listing { padding: 0 1; }
    ChunkMap { margin: 1 1; max-height: 40%; }
    """

    def __init__(
        self, client: NodeClient, artifact: ArtifactId | None = None, shown: str = ""
    ) -> None:
        super().__init__()
        self.client = client
        self._first = (artifact, shown) if artifact is not None else None

    def on_mount(self) -> None:
        self.push_screen(TransfersScreen(self.client))
        if self._first is not None:
            self.push_screen(TransferScreen(self.client, *self._first))


class TransfersScreen(Screen[None]):
    """The list of transfers, newest first."""

    BINDINGS: ClassVar[list[BindingType]] = [Binding("escape", "app.quit", "quit", show=False)]

    def __init__(self, client: NodeClient) -> None:
        super().__init__()
        self._client = client
        self._found: list[TransferSummary] = []
        self._lines: list[str] = []

    def compose(self) -> ComposeResult:
        yield Static("transfers", id="head")
        yield Static("", id="titles")
        yield Listing(id="transfers")
        yield Footer()

    def on_mount(self) -> None:
        self.set_interval(LIST_EVERY_S, self._load)
        self.call_later(self._load)

    async def _load(self) -> None:
        if not self.is_current:
            return
        head = self.query_one("#head", Static)
        try:
            self._found = await self._client.transfers()
        except StrewError as error:
            head.update(Text(one_line(error.message), "red"))
            return
        self._found = urgent_first(self._found)
        count = len(self._found)
        head.update(f"{counted(count, 'transfer')}, newest first; enter opens one")
        columns = max(20, self.size.width - 3)
        titles, *self._lines = transfer_table(self._found, columns)
        self.query_one("#titles", Static).update(Text(titles))
        self.query_one(Listing).show(count, self._line)

    def _line(self, number: int) -> Line:
        _, style = state_of(self._found[number])
        return ((self._lines[number], "" if style == "good" else style),)

    def on_listing_chosen(self, event: Listing.Chosen) -> None:
        transfer = self._found[event.number]
        shown = name_of(transfer)
        self.app.push_screen(TransferScreen(self._client, transfer.artifact, shown))


Sorting = tuple[str, Callable[[MachineRow], Any]]

SORTINGS: tuple[Sorting, ...] = (
    ("progress", lambda row: (row.state == "seeding", row.have_chunks)),
    ("in", lambda row: -rates_of(row)[0]),
    ("out", lambda row: -rates_of(row)[1]),
    ("zone", lambda row: (row.site, row.zone_index, row.have_chunks)),
    ("address", lambda row: (row.host, row.port)),
    ("silence", lambda row: -row.silent_s),
)
"""Sort orders; the first shows the slowest machines first."""


class TransferScreen(Screen[None]):
    """One transfer: figures, chunk map, machines, and why the selected one is slow."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("escape,backspace", "back", "back"),
        Binding("s", "sort", "sort by"),
        Binding("r", "reverse", "reverse"),
        Binding("l", "lagging", "stragglers"),
        Binding("m", "map", "map"),
        Binding("z", "zoom", "zoom"),
    ]

    def __init__(self, client: NodeClient, artifact: ArtifactId, shown: str) -> None:
        super().__init__()
        self._client, self._artifact, self._shown = client, artifact, shown
        self._board: BoardCopy | None = None
        self._changed = False
        self._sorting = 0
        self._reversed = False
        self._only_lagging = False
        self._map = 0
        self.order: list[MachineRow] = []

    def compose(self) -> ComposeResult:
        yield Static("", id="head")
        yield ChunkMap()
        yield Static("", id="titles")
        yield Listing(id="machines")
        yield Static("", id="why")
        yield Footer()

    def on_mount(self) -> None:
        self.run_worker(self._follow(), exclusive=True)
        self.set_interval(DRAW_EVERY_S, self._draw)
        self.set_interval(SORT_EVERY_S, self._sort)
        self.query_one(Listing).focus()

    async def _follow(self) -> None:
        """Receive updates until the page is closed."""
        try:
            self._on_board(await fetch_board(self._client, self._artifact))
            self._sort()
            async for board in follow_board(self._client, self._artifact):
                self._on_board(board)
        except StrewError as error:
            self.app.exit(error)

    def _on_board(self, board: BoardCopy) -> None:
        self._board, self._changed = board, True

    # --- drawing ---------------------------------------------------------------------------------

    def _draw(self) -> None:
        board = self._board
        if board is None or not self._changed:
            return
        self._changed = False
        head = self.query_one("#head", Static)
        columns = max(20, head.content_size.width)
        head.update(text_of(figures(board, self._shown, columns)))
        self.query_one(Listing).refresh()
        self._show_reason()

    def _sort(self) -> None:
        """Sort the machines. The cursor follows its machine if the user has moved it; before, it
        stays on the first line."""
        board = self._board
        if board is None:
            return
        listing = self.query_one(Listing)
        selected = self._selected() if listing.is_moved else None
        if self._only_lagging:
            self.order = stragglers(board)
        else:
            _, key = SORTINGS[self._sorting]
            self.order = [row for row in board.machines if row.state != "gone"]
            self.order.sort(key=key)
        if self._reversed:
            self.order.reverse()
        cursor = next((number for number, row in enumerate(self.order) if row is selected), None)
        listing.show(len(self.order), self._line, cursor)
        what = "stragglers" if self._only_lagging else f"by {SORTINGS[self._sorting][0]}"
        count = len(self.order)
        title = f"{count} MACHINE{'' if count == 1 else 'S'}, {what}"
        more = f"{'OUT':>13}{'DONE':>10}" if self._is_wide else ""
        self.query_one("#titles", Static).update(
            f"{padded(title, self._name_columns)}{'HAS':>9}{'IN':>13}{more}  WHY"
        )
        self.query_one(ChunkMap).show(board, self._selected())

    @property
    def _is_wide(self) -> bool:
        return self.size.width >= WIDE_COLUMNS

    @property
    def _name_columns(self) -> int:
        least, most = NAME_COLUMNS
        others = 9 + 13 + (23 if self._is_wide else 0) + 2 + WHY_COLUMNS
        return min(most, max(least, self.size.width - 3 - others))

    def _line(self, number: int) -> Line:
        row, board = self.order[number], self._board
        assert board is not None
        ratio = row.have_chunks / max(1, board.chunk_count)
        where = where_of(board, row)
        name = padded(where, self._name_columns)
        if row.is_origin:
            return ((name, ""), ("   origin", "accent"))
        done = "-" if row.done_s is None else duration(row.done_s)
        received, sent = map(rate, rates_of(row))
        word = word_of(row)
        return (
            (name, ""),
            (f"{100 * ratio:7.1f} %", "good" if row.state == "seeding" else ""),
            (f"{received:>13}", ""),
            (f"{sent:>13}{done:>10}" if self._is_wide else "", "dim"),
            (
                f"  {'' if word == 'fetching' else word}",
                "dim" if row.state == "seeding" else "warn",
            ),
        )

    def _selected(self) -> MachineRow | None:
        cursor = self.query_one(Listing).cursor
        return self.order[cursor] if cursor < len(self.order) else None

    def _show_reason(self) -> None:
        row = self._selected()
        lines: list[Line] = []
        if row is not None and not row.is_origin:
            received = travelled(row.received_bytes, row.received_saved_bytes)
            sent = size(row.sent_bytes - row.sent_saved_bytes)
            lines.append((
                (f"{label_of(row)}, node {row.id[:12]}: {row.state}, ", ""),
                (f"{row.neighbours} neighbours, received ", ""),
                (f"{received}, sent {sent}", ""),
            ))  # fmt: skip
            if row.cause or row.state in ("paused", "failed"):
                lines.append(((reason_of(row), "warn"),))
        self.query_one("#why", Static).update(text_of(lines))

    def on_listing_moved(self) -> None:
        self._show_reason()
        chart = self.query_one(ChunkMap)
        if self._board is not None and chart.zoomed:
            chart.show(self._board, self._selected())

    # --- keys ------------------------------------------------------------------------------------

    def action_back(self) -> None:
        self.app.pop_screen()

    def action_sort(self) -> None:
        self._only_lagging = False
        self._sorting = (self._sorting + 1) % len(SORTINGS)
        self._sort()

    def action_reverse(self) -> None:
        self._reversed = not self._reversed
        self._sort()

    def action_lagging(self) -> None:
        self._only_lagging = not self._only_lagging
        self._sort()

    def action_map(self) -> None:
        self._map = (self._map + 1) % len(MAP_LINES)
        chart = self.query_one(ChunkMap)
        chart.styles.height = MAP_LINES[self._map]
        chart.display = MAP_LINES[self._map] > 0

    def action_zoom(self) -> None:
        chart = self.query_one(ChunkMap)
        chart.zoomed = not chart.zoomed
        self._sort()


class ChunkMap(Widget):
    """Chunk map: chunks from left to right, machines by zone and progress from top to bottom, two
    per line. Shows the whole fleet, or the machines around the cursor."""

    DEFAULT_CSS = f"ChunkMap {{ height: {MAP_LINES[0]}; }}"

    def __init__(self) -> None:
        super().__init__()
        self.zoomed = False
        self._picture: list[list[Colour]] = []
        self._legend = ""

    def show(self, board: BoardCopy, selected: MachineRow | None) -> None:
        """Draw the current state."""
        columns, lines = self.size.width, 2 * (self.size.height - 1)
        if columns <= 0 or lines <= 0:
            return
        rows = [row for row in board.machines if not row.is_origin and row.state != "gone"]
        rows.sort(key=lambda row: (row.site, row.zone_index, -row.have_chunks))
        self._legend = f"{len(rows)} machines, {board.columns} columns of chunks"
        if not board.columns:
            self._legend = "this tracker has no chunk map"
        if self.zoomed and len(rows) > lines:
            middle = next((number for number, row in enumerate(rows) if row is selected), 0)
            start = min(max(0, middle - lines // 2), len(rows) - lines)
            self._legend = f"machines {start + 1} to {start + lines} of {len(rows)}"
            rows = rows[start : start + lines]
        self._picture = pixels([row.cells for row in rows], columns, lines)
        self.refresh()

    def render_line(self, y: int) -> Strip:
        """One line; the last one is the legend."""
        columns = self.size.width
        if y == self.size.height - 1:
            return self._key(columns)
        if 2 * y + 1 >= len(self._picture):
            return Strip.blank(columns, self.rich_style)
        above, below = self._picture[2 * y], self._picture[2 * y + 1]
        return Strip(
            [
                Segment("▀", _style(upper, lower))
                for upper, lower in zip(above[:columns], below[:columns], strict=True)
            ]
        )

    def _key(self, columns: int) -> Strip:
        segments = [Segment(f"{self._legend}: ", STYLES["dim"])]
        for source in (ChunkSource.ORIGIN, ChunkSource.NEAR, ChunkSource.FAR, ChunkSource.LOCAL):
            segments.append(Segment("█", RichStyle(color=Color.from_rgb(*COLOURS[source]))))
            segments.append(Segment(f" {source.name.lower()}  ", STYLES["dim"]))
        return Strip(segments).adjust_cell_length(columns).apply_style(self.rich_style)


@lru_cache(maxsize=STYLES_MAX)
def _style(front: Colour, back: Colour) -> RichStyle:
    return RichStyle(color=Color.from_rgb(*front), bgcolor=Color.from_rgb(*back))
