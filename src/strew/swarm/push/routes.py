"""Where this node stands in the distribution trees: from whom to whom each chunk goes.

`Route` reads one plan for one node, with the arithmetic of `layout`. `Routes` keeps the newest.
Every chunk follows that, also one that the origin sent by the plan before: it then reaches the
machines that joined meanwhile. What a change makes it miss is requested.

Runs on every node; the origin makes the plans (`planner`).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from itertools import chain
from typing import NamedTuple

from msgspec import structs

from strew.protocol.messages import PeerId, Plan, PlanMember
from strew.swarm.layout import (
    FANOUT,
    FANOUTS,
    STAR_MAX,
    GroupOrder,
    Layout,
    deal,
    depth,
    is_inner,
    layout,
    stripes_of,
    trees_of,
)

TARGETS_MAX = 3 * STAR_MAX
"""Machines that one plan can make a node connect to: those of a star and the entries of two groups
behind it."""

PLAN_TO_ALL_MAX = 64
"""In a fleet of up to this size the origin sends the plan to each machine. In a larger one it sends
it to the entries, and machines forward it."""

WAIT_RATIO = 2
"""A hop in a tree takes this many times longer than sending a chunk at an even share of the uplink:
the chunk waits for the longest of those before it."""

PLAN_STRIPES = 2
"""A plan is forwarded along this many stripes, in their first phase. With one, a machine that dies
would hide it from those behind it."""

Present = Callable[[PeerId], bool]
"""Whether a machine is connected to this node."""

Hop = tuple[int, bool]
"""A place of this node's group, and whether the machine there passes on what it is sent."""


class GroupBelow(NamedTuple):
    """A group to which this one's entries send chunks."""

    stripe_of: Sequence[int]
    """The stripe of each chunk in that group."""
    entries: Sequence[PlanMember]
    """By stripe; in a star all machines."""
    is_star: bool

    def entry(self, index: int, present: Present) -> PeerId:
        """The machine that gets a chunk. In a star any can take it: the next one that is
        present."""
        stripe, entries = self.stripe_of[index], self.entries
        if self.is_star:
            for step in range(len(entries)):
                peer = PeerId(entries[(stripe + step) % len(entries)].id)
                if present(peer):
                    return peer
        return PeerId(entries[stripe].id)


class Route:
    """A plan as read by the machine at its `group` and `place`, or by its origin.

    The plan must be valid (`is_valid`). `lengths` are those of the chunks. Nothing here is a copy
    of the plan: one simulation holds ten thousand routes.
    """

    def __init__(self, plan: Plan, lengths: tuple[int, ...]) -> None:
        self.plan = plan
        self._members = plan.groups[max(plan.group, 0)]
        self._order = GroupOrder([len(members) for members in plan.groups])
        self._layout = self._layout_of(max(plan.group, 0))
        self.stripes = self._layout.stripes
        self.hops = depth(len(self._members), self.stripes)
        """The hops from the entry of a stripe to its last machine."""
        trees = self._order.trees
        self.stripe_of: Sequence[int] = deal(lengths, self._layout.weights, trees)
        self._tree_of = trees_of(lengths, trees)
        self.is_origin = plan.place < 0
        self.is_star = len(plan.groups) == 1 and len(plan.groups[0]) <= STAR_MAX
        """The whole fleet is one star. Machines that joined after the plan are sent to as well."""
        self._branch: list[Hop] = []  # of all phases
        self._phases: list[list[Hop]] = [[]]
        self._below: dict[int, GroupBelow] = {}  # by group
        self._below_in: list[list[int]] = [[] for _ in range(trees)]  # groups, by tree
        if not self.is_origin:
            phases = range(self._layout.phases(plan.place))
            self._phases = [self._sent_to(plan.place, phase) for phase in phases]
            self._branch = list(dict.fromkeys(chain.from_iterable(self._phases)))
            for tree, below in enumerate(self._below_in):
                below += self._order.below(plan.group, tree)
                for group in below:
                    self._below[group] = self._group_below(group, lengths)
        self.branch = {PeerId(self._members[place].id) for place, _ in self._branch}
        """The machines of its group that this node sends chunks to."""
        self.served_in_phases = {
            PeerId(self._members[hop[0]].id)
            for hop in self._branch
            if not all(hop in phase for phase in self._phases)
        }
        """The machines of `branch` that get only some of the chunks from this node."""
        self.targets: tuple[PlanMember, ...] = self._all_targets()
        """The machines that this node sends chunks to."""
        self.target_ids = [PeerId(member.id) for member in self.targets]
        self._member_ids: set[str] | None = None  # made when needed: only the origin does

    @property
    def weights(self) -> tuple[float, ...]:
        """The stripes' shares of the file, in proportion."""
        return self._layout.weights

    @property
    def copies_in_a_row(self) -> int:
        """The copies of a chunk that are sent one after the other until the last machine of this
        node's group has it."""
        return self.stripes * self.hops

    def entry(self, stripe: int) -> PeerId:
        """The first machine of a stripe in this node's group; at the origin, in the first group."""
        return PeerId(self._members[stripe].id)

    def exchange(self, sender: PeerId, receiver: PeerId) -> bool:
        """At the origin: whether chunks that one machine gets come to the other by push."""
        if self._member_ids is None:
            self._member_ids = {member.id for member in self._members}
        return not self._members or (sender in self._member_ids and receiver in self._member_ids)

    def _all_targets(self) -> tuple[PlanMember, ...]:
        if self.is_origin:
            return tuple(self._members[: self.stripes])
        targets = [self._members[place] for place, _ in self._branch]
        if self.plan.place < self.stripes:
            for below in self._below.values():
                targets += below.entries
        return tuple(targets[:TARGETS_MAX])

    def _layout_of(self, group: int) -> Layout:
        members, extra = self.plan.groups[group], self._order.copies(group)
        stripes = stripes_of(len(members), self.plan.fanout, extra)
        return layout(bytes(bool(member.id) for member in members), stripes, extra)

    def _group_below(self, group: int, lengths: tuple[int, ...]) -> GroupBelow:
        members, found = self.plan.groups[group], self._layout_of(group)
        stripe_of = deal(lengths, found.weights, self._order.trees)
        return GroupBelow(stripe_of, members[: found.stripes], found.stripes == len(members))

    def _sent_to(self, place: int, phase: int) -> list[Hop]:
        """Where the machine at a place of this node's group sends a chunk in a phase."""
        stripe, size = place % self.stripes, len(self._members)
        return [
            (target, is_inner(target, size, self.stripes, stripe))
            for target in self._layout.sent_to(place, phase)
        ]

    def _branch_in(self, phase: int) -> list[Hop]:
        return self._phases[phase % len(self._phases)]

    # --- chunks ----------------------------------------------------------------------------------

    def is_inner(self, index: int) -> bool:
        """Whether this node is an inner node of the chunk's stripe."""
        is_alone = len(self._members) == 1  # it has no branch, but other groups may be behind it
        passes_on = bool(self._branch) or (is_alone and bool(self._below_in[self._tree_of[index]]))
        return passes_on and self.stripe_of[index] == self.plan.place % self.stripes

    def receivers(self, index: int, present: Present) -> list[tuple[PeerId, bool]]:
        """The machines to which this node sends a chunk, in order, and whether each passes it on.

        In a tree the machines that pass the chunk on come first. In a star the order is that of the
        ring.
        """
        if not self._branch and not self._below:
            return []
        receivers: list[tuple[PeerId, bool]] = []
        if self.plan.place < self.stripes:
            for group in self._below_in[self._tree_of[index]]:
                receivers.append((self._below[group].entry(index, present), True))
        reached = [
            (peer, passes_on)
            for place, passes_on in self._branch_in(phase=index // self.stripes)
            if present(peer := PeerId(self._members[place].id))
        ][:TARGETS_MAX]
        return receivers + sorted(reached, key=lambda hop: not hop[1])

    def absent(self, present: Present) -> tuple[PeerId, ...]:
        """The targets that are not connected."""
        return tuple([peer for peer in self.target_ids if not present(peer)])

    def course(self) -> tuple[Sequence[int], int, int, int]:
        """How chunks come to this node: the arguments of `Frontier.planned`."""
        plan, size = self.plan, len(self._members)
        above = self._order.above(max(plan.group, 0))
        lag = self.copies_in_a_row + self.stripes * above
        if self.stripes < size:
            lag *= WAIT_RATIO
        inner_of = 0
        if not self.is_star:  # in one star no machine is behind this node
            inner_of = sum(1 << i for i in range(len(self.stripe_of)) if self.is_inner(i))
        return self.stripe_of, self.stripes, lag, inner_of

    # --- forwarding the plan ---------------------------------------------------------------------

    def forwards(self) -> list[tuple[PeerId, Plan]]:
        """The machines to which this node sends the plan, each with its own place in it."""
        plan = self.plan
        copies: list[tuple[PeerId, Plan]] = []
        if self.is_origin:
            if sum(len(members) for members in plan.groups) > PLAN_TO_ALL_MAX:
                return [_copy_for(plan, 0, place) for place in range(self.stripes)]
            for group, members in enumerate(plan.groups):
                copies += [_copy_for(plan, group, place) for place, m in enumerate(members) if m.id]
            return copies
        if plan.place % self.stripes >= PLAN_STRIPES:
            return copies
        copies += [_copy_for(plan, plan.group, place) for place, _ in self._branch_in(phase=0)]
        if plan.place < self.stripes:
            for group, below in self._below.items():
                few = range(min(PLAN_STRIPES, len(below.entries)))
                copies += [_copy_for(plan, group, place) for place in few]
        return copies

    def plan_receivers(self) -> Collection[PeerId]:
        """The machines that expect the next plan from this node."""
        if self.is_origin:
            return {PeerId(member.id) for member in self.targets}
        if self.plan.place % self.stripes >= PLAN_STRIPES:
            return ()
        return {PeerId(self._members[place].id) for place, _ in self._branch_in(phase=0)}

    def copies_for(self, peers: Collection[PeerId]) -> dict[PeerId, Plan]:
        """The plan for each of these machines: with its place, or without groups if it has none."""
        plan = self.plan
        no_place = structs.replace(plan, groups=[], group=-1, place=-1)
        copies = dict.fromkeys(peers, no_place)
        for group, members in enumerate(plan.groups):
            for place, member in enumerate(members):
                if member.id in peers:
                    copies.update([_copy_for(plan, group, place)])
        return copies


def is_valid(plan: Plan, me: PeerId) -> bool:
    """Whether an origin can have made this plan for `me`: no machine has two places, only striped
    groups have empty places and never an entry's, and `me` is where the plan says. With any other
    plan chunks would go in circles."""
    if not plan.groups or not all(plan.groups) or plan.fanout not in FANOUTS:
        return False
    member_ids = [member.id for members in plan.groups for member in members if member.id]
    if len(set(member_ids)) < len(member_ids):
        return False
    order = GroupOrder([len(members) for members in plan.groups])
    for group, members in enumerate(plan.groups):
        stripes = stripes_of(len(members), plan.fanout, order.copies(group))
        if not all(member.id for member in members[:stripes]):
            return False
    if plan.place < 0:
        return plan.origin == me and plan.group < 0
    if not 0 <= plan.group < len(plan.groups):
        return False
    members = plan.groups[plan.group]
    return 0 <= plan.place < len(members) and members[plan.place].id == me


def _copy_for(plan: Plan, group: int, place: int) -> tuple[PeerId, Plan]:
    peer = PeerId(plan.groups[group][place].id)
    return peer, structs.replace(plan, group=group, place=place)


NO_ROUTE = Route(Plan(0, 0, "", FANOUT, [[]], -1, -1), ())
"""What a node without a plan follows: a star without places, in which every neighbour is sent
to."""


class Routes:
    """The plans that one node knows; `lengths` are those of the chunks."""

    def __init__(self, me: PeerId, lengths: Sequence[int]) -> None:
        self._me = me
        self._lengths = tuple(lengths)
        self.newest = NO_ROUTE
        self.current = NO_ROUTE
        """The newest plan; at the origin, which assigns chunks by it, for a moment the one before
        (`settle`)."""
        self._previous: Route | None = None
        self.left_out = False
        """A plan after the newest has no place for this node."""
        self._replaced = NO_ROUTE.plan
        """The last plan of the origin before the present one."""

    def adopt(self, plan: Plan) -> bool:
        """Take a newer plan; False if it is invalid, or not newer than the last of the same
        origin."""
        if not is_valid(plan, self._me):
            return False
        follows = self._is_from_same_origin(plan)
        if follows and plan.version <= self.newest.plan.version:
            return False
        if not follows and self.newest is not NO_ROUTE:
            self._replaced = self.newest.plan
        self._previous = self.newest if follows else None
        self.newest = Route(plan, self._lengths)
        self.left_out = False
        if not follows or self.newest.is_star or not self.newest.is_origin:
            self.settle()  # a star needs no time: it has no branches
        return True

    def is_replaced(self, plan: Plan) -> bool:
        """Whether a plan is an old one of an origin whose place another has taken. Machines that
        do not know that yet still forward it."""
        return (
            self.newest is not NO_ROUTE
            and self.newest.plan.origin != plan.origin == self._replaced.origin
            and plan.version <= self._replaced.version
        )

    def leave(self, plan: Plan) -> bool:
        """Whether this message says that a newer plan has no place for this node. It then passes on
        the chunks that it is still sent to pass on, and nothing else."""
        if plan.groups or not self._is_from_same_origin(plan):
            return False
        if plan.origin == self._me or plan.version <= self.newest.plan.version:
            return False
        self.left_out = True
        return True

    def _is_from_same_origin(self, plan: Plan) -> bool:
        return self.newest is not NO_ROUTE and self.newest.plan.origin == plan.origin

    @property
    def settled(self) -> bool:
        """Whether the origin assigns chunks by the newest plan."""
        return self.current is self.newest

    def settle(self) -> None:
        """Let the origin assign chunks by the newest plan, which has had time to arrive."""
        self.current = self.newest

    def forget(self) -> None:
        """Forget the plans of an origin that is gone. If it comes back, it counts its versions from
        the beginning."""
        if self.newest is not NO_ROUTE:
            self._replaced = self.newest.plan
        self.newest = self.current = NO_ROUTE
        self._previous = None

    def forwards(self) -> list[tuple[PeerId, Plan]]:
        """The machines to which this node sends the newest plan: those that expect it by that plan,
        and those that expect it by the one before, which are connected already."""
        copies = dict(self.newest.forwards())
        if self._previous is not None:
            copies |= self.newest.copies_for(self._previous.plan_receivers())
        return list(copies.items())
