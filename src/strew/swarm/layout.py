"""Where each machine of a plan stands, by arithmetic alone. Every node computes the same.

This file is protocol (docs/protocol.md, "Push trees"): a node that computed anything else would
send chunks along other trees than its peers expect.

A plan lists machines in groups, one for each zone. In a group of up to `STAR_MAX` each machine
sends its chunks to all others: a *star*. A larger group has *stripes*. Each stripe is a tree that
carries a share of the chunks; a machine is an inner node in one of them and a leaf in the others,
so every uplink carries one copy of the file (interior-node-disjoint trees: SplitStream, Castro et
al., SOSP 2003). `layout` gives the trees, `deal` the stripe of each chunk, and `GroupOrder` the way
from group to group.

Places in a plan may be empty. As long as the places stay, a machine that leaves changes little for
the others.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from heapq import heapify, heapreplace
from types import MappingProxyType
from typing import NamedTuple

STAR_MAX = 24
"""Machines of a group in which each sends to all others. Lower: each machine has few senders, so a
slow one is found late. Higher: the end of a transfer takes about as many chunk times, and each
machine keeps a connection to every other."""

FANOUT = 8
"""Stripes of a large group, about: the copies that an inner node sends of each of its chunks."""

HUGE_FANOUT, HUGE_MIN = 5, 5000
"""Stripes of a group of at least `HUGE_MIN`. The end of a transfer takes about fan-out times
depth, which is less this way. But each machine has fewer senders, and more machines behind it."""

FANOUT_SPREAD = 4
"""The number of stripes may differ by this much from the fan-out, to divide the group evenly."""

STRIPES_MIN = 4
"""Fewest stripes of a large group: with 2, `branch` is no tree when other groups follow."""

ENTRIES_MAX = FANOUT + FANOUT_SPREAD

FANOUTS = range(STRIPES_MIN, STAR_MAX - FANOUT_SPREAD + 1)
"""Fan-outs that a plan may name. With more than `STAR_MAX` stripes some would have no machine."""

PHASES = 8
"""A target that no branch covers is served by this many senders in turn, chunk by chunk. The
busiest sender then sends an eighth of a copy too much instead of a whole one. More phases need more
links."""

DEALS_MAX = 64
"""Cached layouts and deals. A node needs one for each group that it sends to, of each artifact."""

CHAIN_GROUPS_MAX = 4
CHAIN_MACHINES_MAX = 32
"""Up to this many groups, or this many machines in all, groups form a chain: it is quicker than
trees for these."""


def stripes_of(size: int, fanout: int, extra: int = 0) -> int:
    """The number of stripes of a group of `size` places whose entries send `extra` copies to other
    groups. Of the numbers near `fanout`, the one with which the busiest uplink carries least."""
    if size <= STAR_MAX:
        return size
    near = range(max(STRIPES_MIN, fanout - FANOUT_SPREAD), fanout + FANOUT_SPREAD + 1)

    def cost(stripes: int) -> tuple[float, int]:
        busiest = -(-PHASES * (size - 1 + extra) // (size // stripes))
        return max(PHASES * stripes, busiest) / stripes, abs(stripes - fanout)

    return min(near, key=cost)


# --- the stripe of each chunk --------------------------------------------------------------------


@lru_cache(maxsize=DEALS_MAX)
def trees_of(lengths: tuple[int, ...], trees: int) -> Sequence[int]:
    """For each chunk, the tree of groups that it takes (`GroupOrder`)."""
    return _dealt(lengths, (1.0,) * trees)


@lru_cache(maxsize=DEALS_MAX)
def deal(lengths: tuple[int, ...], weights: tuple[float, ...], trees: int = 1) -> Sequence[int]:
    """For each chunk, its stripe. At any point of the file all stripes have carried bytes in
    proportion to their weights.

    Chunks differ in length. Dealt out in turn, they would leave one stripe behind the others, whose
    uplinks then idle. Chunks of each tree of groups are dealt separately, because an entry sends
    more copies in one tree than in the other.
    """
    if trees == 1:
        return _dealt(lengths, weights)
    tree_of = trees_of(lengths, trees)
    dealt = []
    for tree in range(trees):
        tree_lengths = [
            length for length, number in zip(lengths, tree_of, strict=True) if number == tree
        ]
        dealt.append(iter(_dealt(tree_lengths, weights)))
    return [next(dealt[tree]) for tree in tree_of]


def _dealt(lengths: Sequence[int], weights: tuple[float, ...]) -> list[int]:
    """Deal each chunk to the stripe or tree that has carried least for its weight."""
    carried = [(0.0, number) for number in range(len(weights))]
    dealt: list[int] = []
    for length_bytes in lengths:
        so_far, number = carried[0]
        dealt.append(number)
        heapreplace(carried, (so_far + length_bytes / weights[number], number))
    return dealt


# --- one tree ------------------------------------------------------------------------------------


def depth(size: int, stripes: int) -> int:
    """Hops from the entry of a stripe to its last machine."""
    hops, last, reached = 0, 1, 1
    while reached < size:
        last *= stripes
        reached += last
        hops += 1
    return max(1, hops)


def ring(position: int, size: int) -> list[int]:
    """The order in which the machine at a place of a star sends a chunk to the other places.

    The origin sends chunks to one machine after the other, so the machine at place p sends its k-th
    copy when the one at p + 1 sends its (k - 1)-th. With steps of two around an odd circle all of
    them send to different machines at any moment: (p + 2k) = 2t - p (mod m) at time t = p + k. An
    even group gets one empty place.
    """
    circle = size | 1
    places = ((position + 2 * step) % circle for step in range(1, circle))
    return [place for place in places if place < size]


def branch(place: int, size: int, stripes: int, extra: int) -> list[int]:
    """The places to which an inner node sends every chunk of its stripe.

    Inner nodes of a stripe are the places equal to it modulo `stripes`, except those that the
    division leaves over. In the order of the tree they come first, then all other places. The `size
    - 1` copies, and the `extra` ones that the entry sends to other groups, are divided evenly, at
    most `stripes` for each node. `remainder` has the rest.
    """
    stripe, number = place % stripes, place // stripes
    inner = size // stripes
    if number >= inner:
        return []
    copies = min(size - 1 + extra, inner * stripes)
    start = 1 + copies * number // inner - (extra if number else 0)
    end = 1 + copies * (number + 1) // inner - extra
    return _places(range(start, min(end, size)), stripe, size, stripes)


def remainder(stripe: int, size: int, stripes: int, extra: int) -> list[int]:
    """The places that no branch of a stripe covers, the last in the order of its tree."""
    first = 1 + size // stripes * stripes - extra
    return _places(range(first, size), stripe, size, stripes)


def _places(positions: range, stripe: int, size: int, stripes: int) -> list[int]:
    """The places at these positions of a stripe's tree."""
    inner = size // stripes
    places: list[int] = []
    for position in positions:
        if position < inner:
            places.append(position * stripes + stripe)
            continue
        block, rest = divmod(position - inner, stripes - 1)
        if block < inner:
            places.append(block * stripes + rest + (rest >= stripe))
        else:  # left over by the division
            places.append(position)
    return places


def is_inner(place: int, size: int, stripes: int, stripe: int) -> bool:
    """Whether the machine at a place passes on the chunks of a stripe. In a star only a machine
    that got the chunk from the origin does."""
    return stripes < size and place % stripes == stripe and place // stripes < size // stripes


# --- one group -----------------------------------------------------------------------------------


class Layout(NamedTuple):
    """Who sends to whom in one group."""

    stripes: int
    branches: Sequence[Sequence[int]]
    """By place: the places that the machine there always sends to."""
    weights: tuple[float, ...]
    """The stripes' shares of the file, in proportion."""
    substituted: Mapping[int, Sequence[Sequence[int]]] = MappingProxyType({})
    """By place and phase: the places sent to instead of an empty place, or because no branch covers
    them."""

    def phases(self, place: int) -> int:
        """The number of phases after which the machine at this place sends as in the first
        again."""
        return PHASES if place in self.substituted else 1

    def sent_to(self, place: int, phase: int) -> Sequence[int]:
        """The places that the machine at this one sends to in this phase."""
        substituted = self.substituted.get(place)
        branch = self.branches[place]
        return [*branch, *substituted[phase % PHASES]] if substituted else branch


@lru_cache(maxsize=DEALS_MAX)
def layout(present: bytes, stripes: int, extra: int) -> Layout:
    """The layout of a group. `present` has a 1 for each place with a machine, which includes those
    of all entries; `extra` is the number of copies that entries send to other groups.

    The targets of an empty place are divided among the inner nodes of its stripe that are not
    behind it. Several of them send to each target in turn, so that none carries much more than
    another. Targets that no branch covers are served in the same way by the last inner nodes,
    behind which there are only leaves. A stripe whose busiest machine still sends more than one
    copy gets fewer chunks.
    """
    size = len(present)
    if stripes == size:
        return Layout(stripes, [ring(place, size) for place in range(size)], (1.0,) * size)
    inner = size // stripes
    branches: list[list[int]] = [[] for _ in range(size)]
    substituted: dict[int, list[list[int]]] = {}
    weights: list[float] = []
    for stripe in range(stripes):
        nodes = range(stripe, inner * stripes, stripes)
        detached: list[int] = []
        for place in nodes:
            kept = [target for target in branch(place, size, stripes, extra) if present[target]]
            if present[place]:
                branches[place] = kept
            else:
                detached += kept
        # copies of the stripe that each of its senders sends, in all phases together
        loads = {place: PHASES * len(branches[place]) for place in nodes if present[place]}
        loads[stripe] += PHASES * extra
        by_load = [(load, place) for place, load in loads.items()]
        heapify(by_load)
        unassigned: list[tuple[int, int, Sequence[int]]] = []  # target, phase, possible senders
        for number, target in enumerate(remainder(stripe, size, stripes, extra)):
            for phase in range(PHASES if present[target] else 0):
                last = nodes[-1 - (number * PHASES + phase) % inner]
                unassigned.append((target, phase, (last,) if present[last] else ()))
        for target in detached:
            before = [place for place in loads if place < target] if target in nodes else ()
            unassigned += [(target, phase, before) for phase in range(PHASES)]
        for target, phase, senders in unassigned:
            sender = min(senders, key=loads.__getitem__) if senders else _idlest(by_load, loads)
            loads[sender] += 1
            substituted.setdefault(sender, [[] for _ in range(PHASES)])[phase].append(target)
        weights.append(PHASES / max(PHASES, *loads.values()))
    return Layout(stripes, branches, tuple(weights), substituted)


def _idlest(by_load: list[tuple[int, int]], loads: Mapping[int, int]) -> int:
    """The place with the least load, of equal ones the lowest. Loads in the heap may be out of
    date, but never too high."""
    load, place = by_load[0]
    while load < loads[place]:
        heapreplace(by_load, (loads[place], place))
        load, place = by_load[0]
    return place


# --- all groups ----------------------------------------------------------------------------------


class GroupOrder:
    """The way of chunks from group to group. The first group receives from the origin.

    Uplinks have room for one copy to other groups, not for two. A few groups form a chain, in which
    each sends every chunk to the next. More groups form two binary trees, between which chunks take
    turns; a group that sends to two others in one tree is a leaf in the other (two-tree broadcast:
    Sanders, Speck and Träff, Parallel Computing 2009).
    """

    __slots__ = ("_last", "trees")

    def __init__(self, sizes: Sequence[int]) -> None:
        self._last = len(sizes) - 1
        is_chain = len(sizes) <= CHAIN_GROUPS_MAX or sum(sizes) <= CHAIN_MACHINES_MAX
        self.trees = 1 if is_chain else 2
        """Number of trees; a chain is one."""

    def below(self, group: int, tree: int) -> list[int]:
        """The groups to which the entries of a group send the chunks of a tree. One tree is filled
        with the groups in their order, the other in the reverse order."""
        if self.trees == 1:
            return [group + 1] if group < self._last else []
        place = self._in_tree(group, tree)
        below = (1,) if group == 0 else (2 * place, 2 * place + 1)
        return [self._in_tree(child, tree) for child in below if child <= self._last]

    def copies(self, group: int) -> int:
        """Copies of the file that the entries of a group send to other groups, rounded up."""
        sent = sum(len(self.below(group, tree)) for tree in range(self.trees))
        return -(-sent // self.trees)

    def above(self, group: int) -> int:
        """The largest number of groups that a chunk passes before this one."""
        if self.trees == 1:
            return group
        return max(self._in_tree(group, tree).bit_length() for tree in range(self.trees))

    def _in_tree(self, group: int, tree: int) -> int:
        """The place of a group in a tree; also the group at a place."""
        return group if tree == 0 or group == 0 else self._last + 1 - group
