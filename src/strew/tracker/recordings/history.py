"""Past transfers: recorded ones, and those on boards."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

import msgspec

from strew.content.digest import ArtifactId
from strew.discovery.announce.patterns import name_of
from strew.errors import StrewError
from strew.protocol.name_index import NameIndex
from strew.telemetry.board import Board
from strew.telemetry.recording import Recording
from strew.telemetry.steps import Steps
from strew.telemetry.view import TRANSFERS_MAX, Previous, TransferSummary
from strew.tracker.recordings.recording_files import Summary
from strew.tracker.recordings.recordings import Recordings


class TransferHistory:
    """Recorded transfers and those on boards; without `recordings`, boards alone."""

    def __init__(self, recordings: Recordings | None) -> None:
        self._recordings = recordings
        self._read: tuple[Summary, Previous] | None = None
        """The recording that was read last: all viewers of a transfer compare it with the same
        one."""

    def _summaries(self) -> tuple[Summary, ...]:
        return self._recordings.summaries() if self._recordings is not None else ()

    def transfers(
        self, boards: Collection[Board], names: NameIndex, now: float
    ) -> Steps[list[TransferSummary]]:
        """All transfers, newest first, one for each artifact on a board, however often it was
        named. Which machines have it comes from the board; when each had it from the recording,
        which is more exact, unless it lacks machines that are known by gossip only."""
        on_boards: dict[ArtifactId, TransferSummary] = {}
        timed_by_gossip: set[ArtifactId] = set()
        for board in boards:
            if board.called:
                on_boards[board.facts.artifact] = yield from board.summary(now)
                if any(row.by_gossip and row.follows and row.done_unix_s for row in board.rows):
                    timed_by_gossip.add(board.facts.artifact)
        found: list[TransferSummary] = []
        for kept in self._summaries():
            on_board = on_boards.get(ArtifactId(kept.artifact))
            if on_board is None:
                found.append(_recorded(kept))
            elif on_board.artifact in timed_by_gossip:
                on_boards[on_board.artifact] = msgspec.structs.replace(on_board, recorded=True)
            elif not on_board.recorded:  # else a newer recording of it was met before
                on_boards[on_board.artifact] = _joined(on_board, kept)
        found += on_boards.values()
        found.sort(key=lambda transfer: -transfer.published_unix_s)
        return list(_with_retired(found[:TRANSFERS_MAX], on_boards, names))

    async def previous(self, board: Board, boards: Collection[Board]) -> Previous | None:
        """The last transfer before this one of the same name, else of about the same size."""
        facts = board.facts
        mine = {name_of(reference) for reference in facts.references}
        before = [
            summary
            for summary in self._summaries()
            if summary.published_unix_s < facts.published_unix_s
        ]
        same = [summary for summary in before if name_of(summary.reference) in mine]
        if same:
            return await self._previous_of(same[0])
        other = _last_of(mine, facts.published_unix_s, boards)
        if other is not None:
            return other.as_previous()
        alike = [summary for summary in before if _is_alike(summary.size_bytes, facts.size_bytes)]
        return await self._previous_of(alike[0]) if alike else None

    async def _previous_of(self, summary: Summary) -> Previous | None:
        if self._read is not None and self._read[0] == summary:
            return self._read[1]
        assert self._recordings is not None
        try:
            previous = _previous(await self._recordings.read(summary), summary)
        except StrewError:
            return None  # it was dropped for a newer one meanwhile, or its disk does not read
        self._read = (summary, previous)
        return previous


def _with_retired(
    transfers: Iterable[TransferSummary], on_boards: Collection[ArtifactId], names: NameIndex
) -> Iterator[TransferSummary]:
    """The transfers, newest first. One that was withdrawn or followed by another version is done if
    no machine is known to want it still. Machines that gave it up are not counted then."""
    newer: set[str] = set()
    for transfer in transfers:
        name = name_of(transfer.reference)
        is_old = name in newer or not names.has_artifact(transfer.artifact)
        newer.add(name)
        if is_old and not (transfer.total and transfer.artifact in on_boards):
            yield msgspec.structs.replace(
                transfer, state="done", total=transfer.done, failed=0, away=0, is_retired=True
            )
        else:
            yield transfer


def _last_of(names: set[str], before_s: float, boards: Collection[Board]) -> Board | None:
    earlier = [
        board
        for board in boards
        if board.times_s
        and board.facts.published_unix_s < before_s
        and names & {name_of(reference) for reference in board.facts.references}
    ]
    return max(earlier, key=lambda board: board.facts.published_unix_s, default=None)


def _previous(recording: Recording, summary: Summary) -> Previous:
    times_s = [machine.done_s for machine in recording.followers if machine.done_s is not None]
    return Previous(
        reference=summary.reference,
        artifact=summary.artifact,  # type: ignore[arg-type]  # it was one when it was recorded
        size_bytes=summary.size_bytes,
        published_unix_s=summary.published_unix_s,
        total=summary.total,
        times_s=sorted(times_s),
        bound_seconds=summary.bound_seconds,
    )


def _recorded(kept: Summary) -> TransferSummary:
    return TransferSummary(
        artifact=kept.artifact,  # type: ignore[arg-type]
        reference=kept.reference,
        name=kept.name,
        size_bytes=kept.size_bytes,
        chunk_count=kept.chunk_count,
        published_unix_s=kept.published_unix_s,
        state="done" if kept.done == kept.total else "partial",
        total=kept.total,
        done=kept.done,
        failed=kept.failed,
        seconds_last=kept.seconds_last,
        seconds_median=kept.seconds_median,
        line_seconds=kept.line_seconds,
        bound_seconds=kept.bound_seconds,
        ratio_to_bound=kept.ratio_to_bound,
        origin_sent_ratio=kept.origin_sent_ratio or None,
        recorded=True,
    )


def _joined(on_board: TransferSummary, kept: Summary) -> TransferSummary:
    """A board and the last recording of one artifact, joined. If it was only named again since, and
    no machine had to download it, the times are those of the recorded transfer."""
    is_same = round(on_board.published_unix_s * 1000) == round(kept.published_unix_s * 1000)
    if on_board.state == "running" or not (is_same or on_board.seconds_last is None):
        return msgspec.structs.replace(on_board, recorded=True)
    return msgspec.structs.replace(
        on_board,
        seconds_last=kept.seconds_last,
        seconds_median=kept.seconds_median,
        line_seconds=kept.line_seconds,
        bound_seconds=kept.bound_seconds,
        ratio_to_bound=kept.ratio_to_bound,
        origin_sent_ratio=kept.origin_sent_ratio or None,
        recorded=True,
    )


def _is_alike(one_bytes: int, other_bytes: int) -> bool:
    """Whether two sizes are within the same power of two."""
    return one_bytes.bit_length() == other_bytes.bit_length()
