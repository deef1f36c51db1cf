"""What peers tell each other about packed chunks (strew.packing). A swarm only learns who has a
base."""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec

from strew.protocol.messages import Event, PeerId, Wire

PackMode = Literal["auto", "always", "never"]

BASES_MAX = 2
"""The bases that a node offers for one download. Higher: more machines that are on different
versions share a patch, and each download reads more manifests first."""

REFUSED_MAX = 64
"""After this many records that did not give their chunks, a node offers no base for this download
any more. Higher: a machine with an edited base gets more chunks twice."""

GUESSED_BYTES_MAX, GUESSED_BYTES_PER_S = 32 << 20, 12.5e6
"""Until a link between sites is measured, patch at most this many bytes of an artifact, and assume
this rate. Measuring takes whole chunks. Lower: those chunks cost more than the patch; higher: a
fast link waits for the processor for longer."""

Number = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class Form:
    """The bits in a chunk's header that say how it travels, and what was tried, so that no machine
    that passes the chunk on tries that again. An IntFlag would be too slow for each chunk."""

    RECORD: Final = 1
    """The payload is a record."""
    COMPRESSION_TRIED: Final = 2
    PATCH_TRIED: Final = 4


class Patching:
    """What a node answers to the bases of a peer in another site."""

    UNKNOWN: Final = 0
    NO_BASE: Final = 1
    READY: Final = 2
    """The node has one of the bases, or keeps the patches against one."""
    NEEDLESS: Final = 3
    """The node could patch, but the link is fast or the push forbids packing."""
    STREAMS: Final = 4
    """The node is downloading with one of the bases, and can patch until it has replaced that. This
    suffices for a stream that keeps up, but not for a gateway's requests."""


class OfferedBase(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A version that a node has. `key` is that of its content (strew.packing.bases)."""

    key: Number
    artifact: Annotated[str, msgspec.Meta(max_length=80)]


class Unpacks(Wire, frozen=True, array_like=True, gc=False):
    """The sender takes the chunks of this swarm as records, and patches against `bases`, but
    the `refused` chunks only in a simpler form. It precedes a Join, and replaces the last one.

    For `rate` see `rate_to_tell`. `patching` is the `Patching` for the receiver's own bases.
    """

    bases: Annotated[tuple[OfferedBase, ...], msgspec.Meta(max_length=4 * BASES_MAX)] = ()
    refused: Annotated[frozenset[Number], msgspec.Meta(max_length=REFUSED_MAX)] = frozenset()
    rate: Number = 0
    patching: Number = Patching.UNKNOWN


class BasesKnown(Event, frozen=True, gc=False):
    """Tells a swarm whether this node and a linked peer have bases, and that peer's `Patching`.
    `is_update`: the fleet has had another version, so other machines may have a base."""

    swarm: int
    peer: PeerId
    is_far: bool
    has_base: bool
    is_update: bool = False
    peer_has_base: bool = False
    patching: int = Patching.UNKNOWN


def rate_to_tell(mode: PackMode, rate: float | None) -> int:
    """The rate at which a machine says that it receives, in bytes/s; 0 if it knows no limit. One
    that always wants records says 1, for which every sender packs."""
    return 1 if mode == "always" else int(rate or 0)
