"""Messages and actions with which the machines of a site share one download from other
sites (strew.swarm.sites.election)."""

from __future__ import annotations

from typing import Final

from strew.protocol.messages import Action, PlanMember, Wire, ZoneText


class Prospect:
    """Whether a gateway can fetch patches for its site (strew.swarm.sites.bases)."""

    NO_BASE: Final = 0
    NO_SENDER: Final = 1
    """The gateway has a base, but the origin has none."""
    PATCHES: Final = 2


class Gateway(Wire, frozen=True, array_like=True, gc=False):
    """The machine that makes the plan of the sender's site: its gateway, or the origin.

    Of two such messages the greater by `term`, `is_origin`, `node` and `beat` holds. A gateway
    raises `beat` while it waits for chunks, to show that it is alive, and when its `Prospect` has
    changed. With `is_remote` the origin's plan enters by a far link, and the origin's own word is
    the greater.
    """

    term: int
    is_origin: bool
    node: str
    beat: int = 0
    prospect: int = Prospect.NO_BASE
    is_remote: bool = False


class Enrol(Wire, frozen=True, array_like=True, gc=False):
    """These machines of the site have no place in the plan; passed on to the gateway. The sender
    names itself without an address: the receiver knows at which one the site reaches it."""

    members: list[tuple[PlanMember, ZoneText]]


class Fetching(Wire, frozen=True, array_like=True, gc=False):
    """The gateway in `zone` has requested these chunks from a site that it asks later than the
    receiver's, so the receiver's need not. Sent to one machine there, and passed on to its
    gateway."""

    indexes: list[int]
    zone: ZoneText = ""


class Feeders(Wire, frozen=True, array_like=True, gc=False):
    """Among many sites, the few gateways that fetch from the origin's: the lowest ids that the
    sender knows. Passed on to other sites."""

    nodes: list[str]


class Inlet(Wire, frozen=True, array_like=True, gc=False):
    """To machines of the same zone: whether chunks from other zones reach the sender far more
    slowly than those from its own. To a child in another site: it does not keep up."""

    is_slow: bool


class OriginWanted(Action, frozen=True, gc=False):
    """Connect to the trackers' own nodes, which keep earlier versions and can send patches."""

    swarm: int


class InletIsSlow(Action, frozen=True, gc=False):
    """The link into this node's site is slow. If it only leads into its zone, that zone is to be a
    site of its own."""

    is_of_zone: bool
