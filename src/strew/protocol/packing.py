"""What peers tell each other about packed chunks (strew.packing). No swarm sees it, and earlier
releases skip it, so they get every chunk as it is."""

from __future__ import annotations

from typing import Annotated, Final, Literal

import msgspec

from strew.protocol.messages import Wire

PackMode = Literal["auto", "always", "never"]

BASES_MAX = 2
"""The bases that a node offers for one download. Higher: more machines that are on different
versions share a patch, and each download reads more manifests first."""

REFUSED_MAX = 64
"""After so many records that did not give their chunks, a node offers no base for this download any
more. Higher: a machine with an edited base gets more chunks twice."""

Number = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class Form:
    """The bits in a chunk's header that say how it travels, and what was tried, so that no machine
    that passes the chunk on tries that again. An IntFlag would be too slow for each chunk."""

    RECORD: Final = 1
    """The payload is a record."""
    COMPRESSION_TRIED: Final = 2
    PATCH_TRIED: Final = 4


class OfferedBase(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A version that a node has. `key` is that of its content (strew.packing.bases)."""

    key: Number
    artifact: Annotated[str, msgspec.Meta(max_length=80)]


class Unpacks(Wire, frozen=True, array_like=True, gc=False):
    """The sender takes the chunks of this swarm as records, and patches against `bases`, but
    the `refused` chunks only in a simpler form. It precedes a Join, and replaces the last one.

    For `rate` see `rate_to_tell`.
    """

    bases: Annotated[tuple[OfferedBase, ...], msgspec.Meta(max_length=4 * BASES_MAX)] = ()
    refused: Annotated[frozenset[Number], msgspec.Meta(max_length=REFUSED_MAX)] = frozenset()
    rate: Number = 0


def rate_to_tell(mode: PackMode, rate: float | None) -> int:
    """The rate at which a machine says that it receives, in bytes/s; 0 if it knows no limit. One
    that always wants records says 1, for which every sender packs."""
    return 1 if mode == "always" else int(rate or 0)
