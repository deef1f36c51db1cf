"""The messages of push: routes go down the trees, subscriptions and reports go up
(strew.swarm.push).

Sets of chunks are bitfields, as in a Join."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from strew.protocol.messages import PlanMember, Wire

TREES = 2
"""The trees of a plan, and the streams that a machine passes on at most."""

NO_PLAN = 0
"""Stands for the plan where an origin unsubscribes from the machine that fills it."""

MEMBERS_MAX = 10_000
"""Machines of a plan, whose routes stay below 1 MiB."""

SLICE_BYTES_MIN, RUN_BYTES_MAX = 24 << 10, 4 << 20
"""The bounds of `Route.slice_bytes`."""

ID_CHARS = 32

Number = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]
Tree = Annotated[int, msgspec.Meta(ge=0, lt=TREES)]
Id = Annotated[str, msgspec.Meta(max_length=ID_CHARS)]


def is_dialable(member: PlanMember) -> bool:
    """Whether a machine can have a place in a route."""
    return len(member.id) <= ID_CHARS and 0 < member.port < 1 << 16


class Route(Wire, frozen=True, array_like=True, gc=False):
    """The sender is the receiver's parent in a tree, which carries `chunks`.

    `plan` is a random number that `origin` has drawn, and `version` counts the plan's changes.
    `below` are the receiver's descendants in preorder, and `sizes` has for each of them the number
    of machines in its subtree, itself included. About `slice_bytes` are forwarded at once.
    """

    tree: Tree
    plan: Number
    version: Number
    origin: Id
    is_gateway: bool
    chunks: bytes
    slice_bytes: Annotated[int, msgspec.Meta(ge=SLICE_BYTES_MIN, le=RUN_BYTES_MAX)]
    below: Annotated[list[PlanMember], msgspec.Meta(max_length=MEMBERS_MAX)]
    sizes: Annotated[list[Number], msgspec.Meta(max_length=MEMBERS_MAX)]


class Unroute(Wire, frozen=True, array_like=True, gc=False):
    """The sender is no longer the receiver's parent in this tree."""

    tree: Tree


class Subscribe(Wire, frozen=True, array_like=True, gc=False):
    """Send these chunks too, in order, as soon as you have them. Those of `first` go before all
    others; it replaces the last one."""

    chunks: bytes
    first: bytes


class Unsubscribe(Wire, frozen=True, array_like=True, gc=False):
    """Send no more of this tree: from `version` on, the sender has another parent."""

    tree: Tree
    plan: Number
    version: Number


class Backlog(Wire, frozen=True, array_like=True, gc=False):
    """The sender has many more chunks ready than its stream carries, so a wider window may help."""


class Finding:
    """What a `Report` says about machines. Unknown numbers are ignored."""

    GONE: Final = 0
    """They cannot be reached, or take no streams."""
    BACK: Final = 1
    """They may have lost their place, and are alive."""
    SLOW: Final = 2
    """These children lag, although their siblings keep up."""
    BEHIND: Final = 3
    """These children lag, which may also be the reporter's fault."""
    WRONG: Final = 4
    """These parents send wrong chunks, or none of those that they have."""
    APART: Final = 5
    """The reporter's site has a gateway, and takes no streams from other sites."""


class Report(Wire, frozen=True, array_like=True, gc=False):
    """What `reporter` has found about itself, its parents or its children. It is passed up `tree`
    to the origin, which may change the plan."""

    tree: Tree
    plan: Number
    reporter: Id
    finding: Number
    peers: Annotated[tuple[Id, ...], msgspec.Meta(max_length=TREES)]
