"""Text of a transfer at one moment, for `strew status --watch`, `push --wait` and `top`.

    app:2.1  4.66 GiB in 1000 chunks, to 1000 machines                        0:23
    ██████████████████████████▎····························  47.3 %  ETA 0:22
    478 done, 520 fetching, 2 paused
    fleet 117 GiB/s ▂▅▇█   origin 119 MiB/s, 1.02 × file   from peers 99.8 %
    bound 41.9 s at 119 MiB/s (measured), heading for 43.0 s: 1.03 × the bound
    rarest chunk: 1 copy, as of 73 chunks from 927 on

Below it are the sites or zones, and the slow machines, each with the cause and the remedy. A log
gets one line."""

from collections.abc import Iterable, Sequence
from typing import Protocol

from strew.cli.terminal.tables import table
from strew.cli.terminal.text import Line, Span, Style, bar, columns_of, padded, sparkline
from strew.client.fleet.addresses import label_of
from strew.client.output.text import counted, first_few, one_line, short_id, travelled
from strew.client.push.expected_nodes import SILENT
from strew.protocol.prefetches import is_image_name
from strew.protocol.zones import common_zone
from strew.settings import quantity
from strew.telemetry.areas import AreaFigures
from strew.telemetry.board_copy import BoardCopy
from strew.telemetry.protocol import link_share
from strew.telemetry.stragglers import INSTALLING, VERIFYING
from strew.telemetry.traffic import link_rates
from strew.telemetry.view import MachineRow, Totals, TransferSummary

STRAGGLERS_MAX = 8
"""Slow machines shown, in two or three lines each; `strew status REF` lists all."""

AREAS_MAX = 6

NAME_COLUMNS = (14, 24)
"""The least and the most columns for the name of a site or zone."""

SPARK_COLUMNS = 12

NAMED_MAX = 3
"""Slow machines named in the line for a log."""

DUPLICATES_SHOWN = 0.01
"""Minimum share of duplicates that is shown; a few are normal at the end of a transfer."""

BAR_RESERVE = 26
"""Columns beside the bar, for percentage and ETA."""

RATIO_SHOWN = 0.005
"""Smallest ratio that is shown: an update whose data was nearly all there has no more to say than
"0.00"."""

LINK_SOURCES = {"rate": " (configured)", "measured": " (measured)"}
"""How the rate of a link is known."""

_URGENCY: dict[str, int] = {"failed": 0, "ended": 1, "cut-off": 1, "stalled": 1, "paused": 2}
"""Order of slow machines: those that need attention first, then by progress."""


class Numbers(Protocol):
    """What the summaries of a transfer have in common."""

    @property
    def total(self) -> int: ...
    @property
    def done(self) -> int: ...
    @property
    def failed(self) -> int: ...
    @property
    def missing(self) -> int: ...
    @property
    def paused(self) -> int: ...
    @property
    def away(self) -> int: ...


def duration(seconds: float) -> str:
    """A duration reported by another process, which may be negative."""
    return quantity.format_duration(max(0.0, seconds))


def rate(bytes_per_s: float) -> str:
    """A rate reported by another process."""
    return quantity.format_rate(max(0.0, bytes_per_s))


def size(count_bytes: int) -> str:
    """A size reported by another process."""
    return quantity.format_size(max(0, count_bytes))


def ratio(times: float | None) -> str:
    """A multiple of the bound or of the size; a dash if it says nothing."""
    return "-" if times is None or times < RATIO_SHOWN else f"{times:.2f} ×"


def problems(numbers: Numbers) -> list[tuple[int, str, Style]]:
    """How many machines need an action, the worst first. A machine that left during the transfer is
    in `failed` and in `missing`, and away as well."""
    counts: tuple[tuple[int, str, Style], ...] = (
        (numbers.failed - numbers.missing, "failed", "bad"),
        (numbers.paused, "paused", "warn"),
        (max(numbers.away, numbers.missing), "away", "warn"),
    )
    return [found for found in counts if found[0] > 0]


def done_of(numbers: Numbers, what: str = "") -> str:
    """A count such as `5 of 6, 1 paused`, with `what` after the first two numbers."""
    parts = [f"{numbers.done} of {numbers.total}{what}"] if numbers.total else []
    parts += [f"{count} {word}" for count, word, _ in problems(numbers)]
    return ", ".join(parts) or "no machine follows it"


def state_of(transfer: TransferSummary) -> tuple[str, Style]:
    """The state of a transfer in a list. It only runs if a machine is downloading or about to."""
    stuck = transfer.failed + transfer.paused
    if transfer.state == "running" and transfer.done + stuck < transfer.total:
        return "running", "bad" if transfer.failed > transfer.missing else "accent"
    if transfer.failed > transfer.missing:
        return "failed", "bad"
    if transfer.paused:
        return "paused", "warn"
    is_done = transfer.done == transfer.total and (transfer.total or not transfer.away)
    return ("done", "good") if is_done else ("incomplete", "warn")


def urgent_first(transfers: Iterable[TransferSummary]) -> list[TransferSummary]:
    """Sort transfers so that those with a machine that has failed or cannot write come first. Of
    old transfers, whose machines are not watched any more, only the numbers at their end are
    known."""

    def needs_action(transfer: TransferSummary) -> bool:
        is_stuck = transfer.failed > transfer.missing or transfer.paused > 0
        return is_stuck and transfer.total_bytes > 0

    return sorted(transfers, key=needs_action, reverse=True)


def transfer_table(transfers: Iterable[TransferSummary], columns: int | None = None) -> list[str]:
    """The list of transfers, below its titles."""
    rows = [
        (
            _with_other_names(transfer),
            size(transfer.size_bytes),
            state_of(transfer)[0],
            "no longer kept" if transfer.is_retired and not transfer.total else done_of(transfer),
            "-" if transfer.seconds_last is None else duration(transfer.seconds_last),
            ratio(transfer.ratio_to_bound),
            ratio(transfer.origin_sent_ratio),
        )
        for transfer in transfers
    ]
    return table(
        [("TRANSFER", "SIZE", "STATE", "DONE", "LAST", "BOUND", "SENT"), *rows],
        right=("SIZE", "LAST", "BOUND", "SENT"),
        cuts=("TRANSFER",),
        drops=("BOUND", "SENT", "LAST"),
        columns=columns,
    )


def name_of(transfer: TransferSummary) -> str:
    """The name of a transfer, or the beginning of its id if it has no name."""
    return one_line(transfer.reference) or short_id(transfer.artifact)


def _with_other_names(transfer: TransferSummary) -> str:
    """The name, and the number of its other names."""
    more = len(transfer.references) - 1
    return name_of(transfer) + (f" +{more}" if more > 0 else "")


def stragglers(board: BoardCopy) -> list[MachineRow]:
    """Slow, paused and failed machines, the worst first."""
    found = [
        row
        for row in board.machines
        if not row.is_origin
        and row.state != "seeding"
        and (row.cause or row.state in ("failed", "paused"))
    ]
    found.sort(key=lambda row: (_URGENCY.get(row.cause or row.state, 9), row.have_chunks, row.host))
    return found


def rates_of(row: MachineRow) -> tuple[float, float]:
    """The rates at which a machine receives and sends, on its links."""
    return link_rates(row, row.received_bytes_per_s, row.sent_bytes_per_s)


def _link_share(progress: Totals) -> float:
    return link_share(progress.received_bytes, progress.received_saved_bytes)


def _received(progress: Totals) -> str:
    """What has travelled to all machines together; empty if packing has saved nothing."""
    if progress.received_saved_bytes <= 0:
        return ""
    return f"received {travelled(progress.received_bytes, progress.received_saved_bytes)}"


def share_done(progress: Totals) -> float:
    """Share of all bytes that have arrived, 0 to 1."""
    if progress.total_bytes:
        return min(1.0, progress.done_bytes / progress.total_bytes)
    return 1.0 if progress.over or not progress.total else progress.done / progress.total


# --- a block -------------------------------------------------------------------------------------


def block(board: BoardCopy, shown: str, columns: int, lines_max: int) -> list[Line]:
    """The whole view, fitted to a terminal of this size."""
    lines = figures(board, shown, columns)
    lag = stragglers(board)[:STRAGGLERS_MAX]
    areas = _areas(board, columns)
    left = lines_max - len(lines)
    needed = 2 + 2 * len(lag) if lag else 0
    if areas and left - len(areas) - 1 >= needed:
        lines += [(), *areas]
        left -= len(areas) + 1
    lines_each = 3 if left >= 2 + 3 * len(lag) else 2
    room = min(len(lag), max(0, (left - 2) // lines_each))
    if room:
        lines += [(), *_lagging(board, room, lines_each, columns)]
    return lines[:lines_max]


def figures(board: BoardCopy, shown: str, columns: int) -> list[Line]:
    """Name, bar, counts, rates, bound and rarest chunk."""
    return [*_head(board, shown, columns), *_figures(board)]


def _is_image(board: BoardCopy) -> bool:
    """Whether the transfer is of a container image, for which machines report neither chunks nor
    rates."""
    return any(map(is_image_name, board.references))


def _head(board: BoardCopy, shown: str, columns: int) -> list[Line]:
    progress = board.progress
    chunks = "" if _is_image(board) else f" in {counted(board.chunk_count, 'chunk')}"
    what = f"  {size(board.size_bytes)}{chunks}, to {counted(progress.total, 'machine')}"
    clock = f"  {duration(board.now_s)}" if board.now_s >= 0.0 else ""
    name_columns = max(8, columns - len(what) - len(clock))
    name = padded(shown, min(name_columns, columns_of(shown)))
    gap = " " * max(0, columns - columns_of(name) - len(what) - len(clock))
    head: Line = ((name, "bold"), (what, ""), (gap + clock, "dim"))
    ratio = share_done(progress)
    style: Style = "bad" if progress.failed else "warn" if progress.paused else "good"
    after = f"  {100 * ratio:5.1f} %"
    if progress.over:
        after += "  done" if not progress.failed else "  ended"
    elif progress.eta_s is not None:
        after += f"  ETA {duration(progress.eta_s)}"
    width = max(10, columns - BAR_RESERVE)
    return [head, (*bar(ratio, width, style), (after, ""))]


def _figures(board: BoardCopy) -> list[Line]:
    progress = board.progress
    if _is_image(board):
        return [_counts(progress)]
    lines: list[Line] = [_counts(progress), _rates(board)]
    if received := _received(progress):
        lines.append(((f"all machines {received}", ""),))
    bound = _bound(board)
    if bound:
        lines.append(bound)
    rarest = progress.rarest
    if rarest is not None and not progress.over:
        copies = {0: "no copy", 1: "1 copy"}.get(rarest.copies, f"{rarest.copies} copies")
        such = "" if rarest.chunks == 1 else f", as of {rarest.chunks} chunks"
        text = f"rarest chunk: {copies}{such}, the first is {rarest.first}"
        lines.append(((text, "bad" if not rarest.copies else "dim"),))
    return lines


def _counts(progress: Totals) -> Line:
    spans: list[Span] = [(f"{progress.done} done", "good" if progress.done else "")]
    words: tuple[tuple[int, str, Style], ...] = (
        *problems(progress),
        (progress.fetching, "fetching", ""),
        (progress.waiting, "waiting", "dim"),
    )
    for count, word, style in words:
        if count:
            spans += [(", ", ""), (f"{count} {word}", style)]
    if progress.duplicate_ratio >= DUPLICATES_SHOWN:
        spans.append((f"   {100 * progress.duplicate_ratio:.1f} % duplicates", "dim"))
    return spans


def _rates(board: BoardCopy) -> Line:
    progress = board.progress
    share = _link_share(progress)
    spans: list[Span] = [(f"fleet {rate(share * progress.rate_bytes_per_s)}", "bold")]
    sent = ratio(progress.origin_sent_ratio)
    sent = "" if sent == "-" else f", {sent} file"
    if progress.peer_share or progress.origin_sent_ratio:  # else nothing is known after a restart
        sent += f"   peers {100 * progress.peer_share:.1f} %"
    spark = sparkline(board.rates.fleet, SPARK_COLUMNS)
    if spark:
        spans.append((f" {spark}", "accent"))
    spans.append((f"   origin {rate(share * progress.origin_rate_bytes_per_s)}{sent}", ""))
    return spans


def _bound(board: BoardCopy) -> Line:
    """The time compared with the lower bound; empty if that says nothing."""
    progress = board.progress
    bound_s = progress.bound_seconds
    times = progress.ratio_end if progress.over else progress.ratio_now
    if bound_s is None or bound_s <= 0.0 or times is None:
        return ()
    link = ""
    if progress.link_bytes_per_s is not None:
        link = f" at {rate(progress.link_bytes_per_s)}{LINK_SOURCES.get(progress.link_from, '')}"
    if progress.link_site:
        link += f" into {one_line(progress.link_site)}"
    text = f"bound {duration(bound_s)}{link}"
    verb = "it took" if progress.over else "heading for"
    text += f", {verb} {duration(times * bound_s)}: {ratio(times)} the bound"
    return ((text, "dim"),)


def _areas(board: BoardCopy, columns: int) -> list[Line]:
    """A bar for each site, or in one site for each zone, in a fixed order; the slowest ones if
    there are many."""
    sites = board.by_site()
    if not sites and len(board.zones) < 2:
        return []
    kind = "site" if sites else "zone"
    areas = [area for area in sites or board.by_zone() if area.total]
    slowest = sorted(areas, key=lambda area: (area.part, -(area.done_s_last or 0.0)))
    shown = sorted(slowest[:AREAS_MAX], key=lambda area: area.name)
    wider = "" if sites else common_zone([area.name for area in areas])
    names = [one_line(area.name.removeprefix(f"{wider}/")) or f"no {kind}" for area in shown]
    least, most = NAME_COLUMNS
    name_columns = min(most, max([least, *map(columns_of, names)]))
    bar_columns = max(10, columns - name_columns - (54 if sites else 38))
    lines: list[Line] = []
    for name, area in zip(names, shown, strict=True):
        end = rate(_link_share(board.progress) * area.received_bytes_per_s)
        if sites:
            end = end if area.done_s_last is None else duration(area.done_s_last)
            copies = "" if ratio(area.copies) == "-" else f"  {ratio(area.copies)} entered"
            end = padded(end, 11) + copies
        lines.append(
            (
                (padded(name, name_columns), ""),
                (padded(f"{area.done} of {area.total}", 13, right=True) + "  ", ""),
                *bar(area.part, bar_columns),
                (f"  {100 * area.part:5.1f} %  {end}", ""),
            )
        )
    if len(areas) > AREAS_MAX:
        lines.append(((f"… and {len(areas) - AREAS_MAX} more {kind}s", "dim"),))
    return lines


def site_table(sites: Sequence[AreaFigures]) -> list[str]:
    """The sites of a transfer, below their titles."""
    rows = [
        (
            (site.name or "unknown") + (" (origin)" if site.has_origin else ""),
            f"{site.done} of {site.total}" if site.total else "-",
            f"{100 * site.part:.1f} %",
            ratio(site.copies),
            size(site.entered_bytes) if site.entered_bytes else "-",
            size(site.exited_bytes) if site.exited_bytes else "-",
            "-" if site.done_s_last is None else duration(site.done_s_last),
        )
        for site in sites
    ]
    return table(
        [("SITE", "DONE", "HAS", "ENTERED", "IN", "OUT", "LAST"), *rows],
        right=("DONE", "HAS", "ENTERED", "IN", "OUT", "LAST"),
        cuts=("SITE",),
        notes=["its machines wait for its link" if site.waits_for_link else "" for site in sites],
    )


def _lagging(board: BoardCopy, room: int, lines_each: int, columns: int) -> list[Line]:
    """The worst `room` machines in `lines_each` lines: address and progress, then the cause and
    remedy."""
    lag = stragglers(board)
    head: list[Span] = [(f"{len(lag)} lag{'s' if len(lag) == 1 else ''} behind", "bold")]
    if len(lag) > room:
        head.append((f", the worst {room} are" if room > 1 else ", the worst is", "dim"))
    lines: list[Line] = [head]
    for row in lag[:room]:
        ratio = row.have_chunks / max(1, board.chunk_count)
        lines.append(
            (
                (padded(where_of(board, row), max(20, columns - 48)), ""),
                (f"  {100 * ratio:5.1f} %", ""),
                (padded(rate(rates_of(row)[0]), 13, right=True) + "  ", "dim"),
                (padded(word_of(row), 20), _style_of(row)),
            )
        )
        if lines_each == 3 and row.why and row.remedy:
            lines += [((f"  {one_line(row.why)}", ""),), ((f"  → {one_line(row.remedy)}", "dim"),)]
        else:
            lines.append((("  " + reason_of(row), "dim"),))
    return lines


def where_of(board: BoardCopy, row: MachineRow) -> str:
    """Name, address and zone of a machine; its site if it has no zone."""
    return f"{label_of(row)}  {one_line(board.zone_of(row) or row.site)}".rstrip()


def word_of(row: MachineRow) -> str:
    """The cause or state in a word, with the time since the last report if that is the problem."""
    if not row.cause and row.why in _LOCAL_WORK:
        return _LOCAL_WORK[row.why]
    word = (row.cause or row.state).replace("-", " ")
    return f"{word} {duration(row.silent_s)}" if row.cause in SILENT else word


_LOCAL_WORK = {VERIFYING: "verifying", INSTALLING: "installing"}
"""Words for machines that need no other one for the moment."""


def _style_of(row: MachineRow) -> Style:
    return "bad" if _URGENCY.get(row.cause or row.state, 9) < 2 else "warn"


def reason_of(row: MachineRow) -> str:
    """Cause and remedy in one line."""
    return "; ".join(one_line(text) for text in (row.why, row.remedy) if text) or "unknown cause"


# --- a line --------------------------------------------------------------------------------------


def line(board: BoardCopy, shown: str) -> Line:
    """The transfer in one line, for a log."""
    progress = board.progress
    parts = [
        shown,
        f"{100 * share_done(progress):.1f} %",
        f"{progress.done} of {progress.total} nodes",
    ]
    parts += [f"{count} {word}" for count, word, _ in problems(progress)]
    if progress.over:
        done_s = [row.done_s for row in board.machines if row.done_s and not row.is_origin]
        known = len(done_s) == progress.done > 0  # the last time may not be reported yet
        parts.append(f"over after {duration(max(done_s))}" if known else "over")
        if progress.ratio_end is not None:
            parts.append(f"{progress.ratio_end:.2f} x bound")
    elif not _is_image(board):
        parts.append(rate(_link_share(progress) * progress.rate_bytes_per_s))
        if progress.eta_s is not None:
            parts.append(f"ETA {duration(progress.eta_s)}")
    if progress.origin_sent_ratio >= RATIO_SHOWN:
        parts.append(f"origin {progress.origin_sent_ratio:.2f} x file")
    if not _is_image(board):
        parts.append(f"peers {100 * progress.peer_share:.1f} %")
    if received := _received(progress):
        parts.append(received)
    lag = stragglers(board)
    if lag:
        named = [f"{label_of(row)} {word_of(row)}" for row in lag]
        parts.append(f"behind: {first_few(named, NAMED_MAX)}")
    return (("  ".join(parts), ""),)
