"""What a resting node and its sponsor send each other (strew.node.resting)."""

from __future__ import annotations

from enum import IntEnum

from strew.protocol.messages import Action, PeerId, Wire


class RestStep(IntEnum):
    """What a `Rest` says."""

    ASK = 0
    """Be my sponsor, or stay it."""
    GRANT = 1
    """The answer of a sponsor."""
    END = 2
    """A node has woken, or a member refuses to be its sponsor."""
    NEWS = 3
    """Only rumours."""


class Rest(Wire, frozen=True, array_like=True, gc=False):
    """A message between a resting node and its sponsor. It belongs to no swarm. `names` is the
    sponsor's sum of the digests of all names. `entries` is empty, or an encoded
    strew.discovery.gossip.protocol.Entries."""

    step: RestStep
    names: int = 0
    entries: bytes = b""


class LinkRests(Action, frozen=True):
    """A link has heartbeats from now on and needs few keep-alive probes, or no longer."""

    peer: PeerId
    is_resting: bool
