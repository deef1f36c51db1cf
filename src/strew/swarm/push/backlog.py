"""The chunks that a node has to pass on, and the search for a receiver that can take one."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from itertools import islice

from strew.protocol.messages import PeerId, Role
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import PIPELINE_MAX
from strew.swarm.state.state import SwarmState

LOOKAHEAD_MAX = 16
"""Chunks that are searched for a free receiver; later ones wait. As many more are kept for the last
few of their receivers; older ones are left to requests."""

SLOWEST_RATIO = 0.34
"""The credit for a chunk returns when no more than this share of its receivers still waits: a few
slow links must not delay the origin."""


class Forwarding:
    """A chunk or run that is being passed on, and the receivers that still wait for it."""

    __slots__ = ("few", "index", "is_rest", "run", "targets", "upstream")

    def __init__(self, run: range, targets: dict[PeerId, Role], upstream: PeerId) -> None:
        self.run = run
        self.index = run.start
        self.targets = targets
        self.upstream = upstream
        """The peer that gets credit back; empty for none."""
        self.few = int(len(targets) * SLOWEST_RATIO)
        self.is_rest = False
        """Only a few receivers still wait."""


class Backlog:
    """Chunks to be passed on, in order; behind them those for which only a few receivers wait.

    `on_passed` is called with a chunk's upstream and indexes once only a few receivers wait for it.
    Most events free no receiver, and then nothing is searched.
    """

    def __init__(self, state: SwarmState, on_passed: Callable[[PeerId, range], None]) -> None:
        self._state = state
        self._on_passed = on_passed
        self._waiting: deque[Forwarding] = deque()
        self._rests: deque[Forwarding] = deque()
        self._free: dict[PeerId, None] | None = None
        """Receivers that became free since the last search found none; None: any may be free."""

    def __len__(self) -> int:
        """The number of chunks for which more than a few receivers wait."""
        return len(self._waiting)

    @property
    def is_empty(self) -> bool:
        """No receiver waits for any chunk."""
        return not (self._waiting or self._rests)

    def add(self, run: range, targets: dict[PeerId, Role], upstream: PeerId) -> None:
        """Queue a chunk or a run for these neighbours."""
        passing = Forwarding(run, targets, upstream)
        self._waiting.append(passing)
        self._include(passing)

    def give_up(self) -> set[int]:
        """Pass nothing on any more. Returns the chunks for which receivers still waited."""
        waiting, rests = self._waiting, self._rests
        self._waiting, self._rests = deque(), deque()
        for passing in waiting:
            self._on_passed(passing.upstream, passing.run)
        return {index for passing in (*waiting, *rests) for index in passing.run}

    def _include(self, passing: Forwarding) -> None:
        """Include a chunk in the search for free receivers. Some of its own may be free already."""
        if self._free is not None:
            for peer in passing.targets:
                neighbour = self._state.neighbours.get(peer)
                if neighbour is not None and len(neighbour.sending) < PIPELINE_MAX:
                    self._free[peer] = None

    def send_one(self, now: float) -> bool:
        """Start one send, to an idle neighbour if there is one; False if none can be started."""
        free = self._free
        if free == {} or self.is_empty:
            return False
        for depth_max in range(1 if self._state.is_slow else PIPELINE_MAX):
            for passing in self._front():
                if free is None or not free.keys().isdisjoint(passing.targets.keys()):
                    started = self._send(passing, now, depth_max)
                    self._sort(passing)
                    if started:
                        return True
        while len(self._rests) > LOOKAHEAD_MAX:
            self._rests.popleft()
        self._free = {}
        return False

    def _front(self) -> list[Forwarding]:
        """The chunks that are searched, in order."""
        return [*islice(self._waiting, LOOKAHEAD_MAX), *self._rests]

    def _send(self, passing: Forwarding, now: float, depth_max: int) -> bool:
        """Send the chunk to the first target that can take it."""
        free = self._free
        for peer in [peer for peer in passing.targets if free is None or peer in free]:
            neighbour = self._target(peer, passing.index, now)
            if neighbour is None:
                del passing.targets[peer]
            elif len(neighbour.sending) <= depth_max:
                role = passing.targets.pop(peer)
                self._state.send_chunk(neighbour, passing.index, now, role, len(passing.run))
                if free is not None and len(neighbour.sending) >= PIPELINE_MAX:
                    del free[peer]
                return True
        return False

    def _target(self, peer: PeerId, index: int, now: float) -> Neighbour | None:
        """The neighbour, if it is still to be sent the chunk."""
        neighbour = self._state.neighbours.get(peer)
        if (
            neighbour is None
            or index in neighbour.have
            or index in neighbour.sending
            or neighbour.no_push_until_s > now
            or index not in self._state.have  # damaged on the disk since
        ):
            return None
        return neighbour

    def _sort(self, passing: Forwarding) -> None:
        """Move a chunk to the rests if only a few targets still wait, and drop it if none does."""
        if not passing.is_rest and len(passing.targets) <= passing.few:
            passing.is_rest = True
            self._waiting.remove(passing)
            self._rests.append(passing)
            self._on_passed(passing.upstream, passing.run)
            if len(self._waiting) >= LOOKAHEAD_MAX:
                self._include(self._waiting[LOOKAHEAD_MAX - 1])
        if passing.is_rest and not passing.targets:
            self._rests.remove(passing)

    def look_again(self) -> None:
        """Search all receivers next time, as any neighbour may be able to take a chunk now."""
        self._free = None

    def on_sent(self, peer: PeerId) -> None:
        """A chunk was sent to `peer`, which may take another."""
        if self._free is not None:
            self._free[peer] = None

    def drop_needless(self, now: float) -> None:
        """Strike off receivers that need no push any more, so that credit returns."""
        for passing in self._front():
            for peer in list(passing.targets):
                if self._target(peer, passing.index, now) is None:
                    del passing.targets[peer]
            self._sort(passing)
