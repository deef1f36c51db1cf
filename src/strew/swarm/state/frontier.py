"""The chunks that are expected by push, and so are neither requested nor offered.

The origin sends chunks in about the order of the file, so pushed chunks show how far each stripe
has come. A chunk that most stripes have left far behind will not come: its stripe is broken above
this node, or it was passed over. Distances are counted in chunks, not seconds, so they suit any
rate.
"""

from __future__ import annotations

from collections.abc import Sequence

from strew.swarm.layout import STAR_MAX

LAG_RATIO = 4
"""A stripe may be this far behind the others before its chunks count as missing, as a multiple of
what a chunk takes from the origin to the last machine of its stripe. Lower: chunks come twice.
Higher: gaps are filled late."""

LAG_SPARE = 32
"""Chunks added to the distance of `LAG_RATIO`: busy processors delay single chunks."""

INNER_RATIO = 0.5
"""Share of that distance for chunks that this node has to pass on: they are missing at all machines
behind it as well. Much lower or higher, the last of 1000 machines ends later."""

LAG_MAX_RATIO = 2
"""The distance may grow this many times when chunks arrive by push that were requested already.
Higher: gaps are filled late after a bad moment. Lower: the backlog of that moment is requested
again."""

RUN_RATIO, RUN_MEMORY = 0.5, 0.95
"""Distances grow by this share for each further chunk in a run, and shrink by the second factor
with each shorter push. Lower: chunks come twice. Higher: a late machine fills its gap only after
push has ended."""

REACHED_RATIO = 0.75
"""Push is where at least this share of the stripes has come to: the others may be broken."""


class Frontier:
    """How far push has come."""

    def __init__(self, chunks: int) -> None:
        self._chunks = chunks
        self._all = (1 << chunks) - 1
        self.expected = 0
        """What may still come by push, as a bit set."""
        self._others = 0
        self._here = 0
        self._unit = 1.0
        """The chunks that one step of `_lag` stands for."""
        self._left_out = False
        self.on_plan((), 1, STAR_MAX, 0)

    def on_plan(self, stripe_of: Sequence[int], stripes: int, lag: int, inner_of: int) -> None:
        """There is a new plan. `stripe_of` has the stripe of each chunk (empty: there is one); a
        chunk takes `lag` chunk times to the last machine; `inner_of` is the bit set of the chunks
        that this node passes on."""
        self._stripe_of = stripe_of
        # chunks that follow the plan before are still on their way
        self._at = [self._here] * stripes
        self._rank = int(REACHED_RATIO * (stripes - 1))
        self._lag = LAG_RATIO * lag + LAG_SPARE
        self._lag_max = LAG_MAX_RATIO * self._lag
        self._inner_of = inner_of
        self._left_out = False
        self._update()

    def on_left_out(self) -> None:
        """The newest plan has no place for this node: nothing comes by push any more."""
        self._left_out = True
        self._update()

    def on_push(self, run: range) -> None:
        """These chunks come by push."""
        unit = max(1.0 + RUN_RATIO * (len(run) - 1), RUN_MEMORY * self._unit)
        has_moved, self._unit = unit > self._unit, unit
        for index in run:
            stripe = self._stripe_of[index] if self._stripe_of else 0
            if index > self._at[stripe]:
                self._at[stripe] = index
                has_moved = True
        if has_moved:
            self._update()

    def on_late_push(self, index: int) -> None:
        """This chunk was requested elsewhere and now comes by push: until the next plan, wait for
        chunks that are as late. TCP learns in the same way how far segments are reordered (RFC
        4653)."""
        needed = int((self._here - index) / self._unit)
        if self._inner_of >> index & 1:
            needed = int(needed / INNER_RATIO)
        needed = min(needed + LAG_SPARE, self._lag_max)
        if needed > self._lag:
            self._lag = needed
            self._update()

    @property
    def ends(self) -> bool:
        """Whether most stripes have come to their last chunk."""
        return self._here + len(self._at) >= self._chunks

    @property
    def least_lag(self) -> int:
        """The chunks by which push moves on before any machine misses one."""
        return int(INNER_RATIO * self._lag * self._unit)

    @property
    def has_runs(self) -> bool:
        """Whether chunks have lately come in runs, which do not keep to the chunks' stripes."""
        return self._unit > 1.0

    def on_median_count(self, count: int) -> None:
        """The median neighbour has this many chunks, so push has come at least as far. Once it has
        all, nothing can be on its way any more."""
        here = count if count < self._chunks else count + int(self._lag * self._unit)
        if here > self._others:
            self._others = here
            self._update()

    def _update(self) -> None:
        self._here = here = max(sorted(self._at)[self._rank], self._others)
        if self._left_out:
            self.expected = 0
            return
        lag = int(self._lag * self._unit)
        since = max(0, here - lag)
        inner_since = max(0, here - int(INNER_RATIO * lag))
        soon = self._all >> inner_since << inner_since
        self.expected = soon | (self._all >> since << since) & (self._all ^ self._inner_of)
