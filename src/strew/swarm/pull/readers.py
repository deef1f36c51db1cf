"""Programs that read an artifact in order while it arrives: which chunks pull prefers for them.

Push proceeds in about the order of the file, and needs no help. Pull prefers a *window* of chunks
ahead of each reader. Where other machines lack the same chunks, they request different ones from a
seed: if all took the first, they would have nothing to exchange.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import islice

from strew.content.bitfield import indexes_of, lowest_index
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState
from strew.swarm.state.timing import REQUEST

READERS_MAX = 16
"""Places in the file that are preferred at once."""

WINDOW = 64
"""Chunks from the one that a reader waits for. Lower: a seed sends more chunks twice. Higher: the
reader gets its bytes in longer bursts."""

JOINING_S = 1.0
"""If a neighbour joins within this time of the first one, its chunks count as pushed before this
node came."""


class ReadPositions:
    """Where programs read, and which chunks they should not wait for any longer."""

    def __init__(self, state: SwarmState) -> None:
        self._state = state
        self.positions: Sequence[int] = ()
        self._missed = 0
        """Bit set of the chunks that push should have brought, as neighbours have had them for
        long."""
        self._held_before = 0
        self._look_s = 0.0
        self._joining_until_s: float | None = None

    def move_to(self, indexes: Sequence[int]) -> None:
        """Set the chunks from which programs read on."""
        chunks = len(self._state.lengths)
        self.positions = [index for index in dict.fromkeys(indexes) if 0 <= index < chunks]
        self.positions = self.positions[:READERS_MAX]

    def on_joined(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour came."""
        if self._joining_until_s is None:
            self._joining_until_s = now + JOINING_S
        if now < self._joining_until_s and not neighbour.origin:
            self._missed |= neighbour.have.bits

    def tick(self, now: float) -> None:
        """Find the chunks that neighbours have had for long."""
        state = self._state
        if self.positions and now >= self._look_s:
            self._look_s = now + REQUEST.seconds(state.arrival_pace.seconds(state.average_bytes))
            self._missed |= self._held_before
            self._held_before = state.held

    def _heads(self) -> Iterator[tuple[int, int]]:
        """Each reader's position, and the first chunk from there on that is missing here and that a
        neighbour has."""
        state = self._state
        obtainable = state.missing ^ state.availability.held_by(0, state.missing)
        for position in self.positions:
            if rest := obtainable >> position:
                yield position, position + lowest_index(rest)

    @property
    def overdue(self) -> int:
        """The chunks of all windows that are not expected by push any more, as a bit set."""
        windows = 0
        for _, head in self._heads():
            windows |= (1 << WINDOW) - 1 << head
        state = self._state
        if (
            any(state.imminent >> head & 1 for _, head in self._heads())
            and len(self.positions) == 1
        ):
            return 0
        return windows & self._missed & state.missing & ~state.imminent

    def choose(self, sender: Neighbour, wanted: int) -> int | None:
        """The chunk of `wanted` to request from a neighbour, for the reader that needs one soonest.
        None if the neighbour is better asked for a chunk elsewhere in the file."""
        windows = [
            (lowest_index(window), head, position)
            for position, head in self._heads()
            if (window := wanted >> head & (1 << WINDOW) - 1)
        ]
        if not windows:
            return None
        distance, head, position = min(windows)
        first, state = head + distance, self._state
        if first == position or not sender.have.complete:
            return first
        if state.availability[first] == state.member_count:
            return first  # no neighbour needs it too
        new = self._new_from_seed(wanted >> head << head)
        return first if new is None else new

    def _new_from_seed(self, wanted: int) -> int | None:
        """One of the next chunks that only seeds have. The machines that lack chunks divide these
        by the order of their ids, because Haves come too late to tell what the others chose."""
        state = self._state
        fetching = [n.id for n in state.neighbours.values() if not n.have.complete]
        only_at_seeds = state.availability.held_by(state.member_count - len(fetching), wanted)
        ahead = list(islice(indexes_of(only_at_seeds), WINDOW))
        if not ahead:
            return None
        turn = sum(peer < state.me for peer in fetching)
        own = [index for index in ahead if index % (len(fetching) + 1) == turn]
        return own[0] if own else state.rng.choice(ahead)
