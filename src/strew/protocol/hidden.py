"""What a node behind NAT must be told over a link, as neither gossip nor HTTP reaches it."""

from __future__ import annotations

from strew.protocol.messages import Wire
from strew.protocol.publication import Publication

PART_BYTES = 256 << 10
"""The most bytes of a manifest in one message. Other messages wait behind it."""


class NewName(Wire, frozen=True, array_like=True, gc=False):
    """A name that was just published or withdrawn. It is about no swarm."""

    publication: Publication


class NarrowPath(Wire, frozen=True, array_like=True, gc=False):
    """The sender ends this link because its large packets are lost. Only the side that dials can
    choose small segments for the next one. It is about no swarm."""


class ManifestWanted(Wire, frozen=True, array_like=True, gc=False):
    """Send the part of this swarm's manifest that begins at `offset`. With `takes_packed`, the
    answer may be all of it in packed form, also against the manifest of the swarm `base`. A
    manifest longer than `bytes_max` is not wanted, unless that is 0."""

    offset: int
    takes_packed: bool = False
    base: int = 0
    bytes_max: int = 0


class ManifestPart(Wire, frozen=True, array_like=True, gc=False):
    """A part of a manifest of `total` bytes; that is 0 if the sender is not in the swarm."""

    offset: int
    total: int
    data: bytes
