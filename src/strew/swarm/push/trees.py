"""The two trees of a plan, and the chunks that each carries. Only the origin computes them.

Each tree carries half of the file. A machine receives both streams and sends two, so each link
carries one copy (Sanders, Speck and Träff, "Two-tree algorithms for full bandwidth broadcast,
reduction and scan", Parallel Computing 2009).

Any group of machines that is wired in this way is like one machine: two streams enter it, and it
can send two more. So the same two rules wire machines into a zone, and zones into a site.

One tree would waste the uplinks of its leaves. Routes name the machines, so the arithmetic of the
trees is not part of the protocol.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple

from strew.content.bitfield import bits_of, indexes_of
from strew.protocol.streams import RUN_BYTES_MAX, SLICE_BYTES_MIN, TREES

DELAY_RATIO = 0.025
"""The share of the time that all hops together may add. Lower: processes wake more often."""

BLOCKS_MIN = 100
"""A slice is at most this part of the file, because it also waits at a filling origin, and for its
verification."""

SLICES_MAX, SHORT_BYTES = 250, 64 << 10
"""However deep the trees are, a file has no more slices than this if they are shorter than this."""

DEEP, DEEP_MACHINES, DEEP_FACTOR = 6, 32, 1.7
"""From this depth and this many machines on, such slices are this many times as long. Most edges
then need a handshake, behind which the delay of a hop disappears."""


class Group(NamedTuple):
    """Machines that are wired among each other."""

    entries: Sequence[str]
    """By tree: the machine at which the stream enters."""
    exits: Sequence[str]
    """The machines that can send one more stream, of either tree."""


def alone(machine: str) -> Group:
    """The group of one machine."""
    return Group((machine,) * TREES, (machine,) * TREES)


class Trees:
    """The edges of both trees."""

    def __init__(self) -> None:
        self._children: list[dict[str, list[str]]] = [defaultdict(list) for _ in range(TREES)]

    def in_series(self, groups: Sequence[Group]) -> Group:
        """Let each group feed the next, so that none waits for a later one."""
        for before, after in pairwise(groups):
            for tree, children in enumerate(self._children):
                children[before.exits[tree]].append(after.entries[tree])
        return Group(groups[0].entries, groups[-1].exits)

    def in_parallel(self, groups: Sequence[Group]) -> Group:
        """Wire groups as two binary heaps. Every other group is an inner node of the first and a
        leaf of the second, and an odd one follows them all. A leaf moves down when an inner node
        takes its position, so one group more or less at the end changes only a few edges."""
        pairs = len(groups) // 2
        if not pairs:
            return groups[0]
        exits = []
        for tree, children in enumerate(self._children):
            inner, leaves = groups[tree : 2 * pairs : 2], groups[1 - tree : 2 * pairs : 2]
            senders = ["", *(machine for group in inner for machine in group.exits)]
            for position in range(1, pairs):
                children[senders[position]].append(inner[position].entries[tree])
            for number, leaf in enumerate(leaves):
                position = 2 * number
                while position < pairs:
                    position = 2 * position + 1
                children[senders[position]].append(leaf.entries[tree])
            exits.append(senders[-1])
        entries = [groups[tree].entries[tree] for tree in range(TREES)]
        return self.in_series([Group(entries, exits), *groups[2 * pairs :]])

    def children_of(self, machine: str) -> list[str]:
        """The children of a machine in both trees."""
        return [child for children in self._children for child in children.get(machine, ())]

    def below(self, root: str, tree: int) -> tuple[list[str], list[int]]:
        """The descendants of a machine in preorder, and the size of the subtree of each."""
        children = self._children[tree]
        order, waiting = [], [root]
        while waiting:
            order.append(waiting.pop())
            waiting += reversed(children.get(order[-1], ()))
        sizes: dict[str, int] = {}
        for machine in reversed(order):
            sizes[machine] = 1 + sum([sizes[child] for child in children.get(machine, ())])
        return order[1:], [sizes[machine] for machine in order[1:]]


def is_deep(depth: int, machines: int) -> bool:
    return depth >= DEEP and machines >= DEEP_MACHINES


def slice_bytes_for(size_bytes: float, depth: int, machines: int = 1) -> int:
    """How much is forwarded at once. Each hop but the first adds the time of two slices."""
    wanted = min(DELAY_RATIO / (TREES * max(1, depth - 1)), 1 / BLOCKS_MIN) * size_bytes
    factor = DEEP_FACTOR if is_deep(depth, machines) else 1
    wanted = max(wanted, factor * min(size_bytes / SLICES_MAX, SHORT_BYTES))
    return min(max(int(wanted), SLICE_BYTES_MIN), RUN_BYTES_MAX)


def deal(lengths: Sequence[int], chunks: int, block_bytes: int) -> int:
    """Divide a bit set of chunks between the trees, and return those of the first.

    The trees take blocks in turn, so that both advance in the order of the file. The last blocks
    are shorter, so that both end together."""
    indexes = list(indexes_of(chunks))
    left_bytes = sum([lengths[index] for index in indexes])
    first: list[int] = []
    lead_bytes, room_bytes, is_first = 0, 0.0, True
    for index in indexes:
        length = lengths[index]
        if length > 2 * room_bytes:
            is_first, room_bytes = lead_bytes <= 0, min(block_bytes, left_bytes / 4)
        if is_first:
            first.append(index)
        lead_bytes += length if is_first else -length
        room_bytes -= length
        left_bytes -= length
    return bits_of(first, len(lengths))
