"""Messages about how fast chunks may be sent. The agent handles them; no swarm sees them.

Rates are in bytes/s, and 0 stands for none.
"""

from __future__ import annotations

from typing import Annotated

import msgspec

from strew.protocol.messages import Wire
from strew.protocol.packing import Number, PackMode

CLAIMS_MAX = 4096
"""The most claims in a message: one for each machine of a site that moves chunks between sites at
the same time."""

UNBOUNDED = 1 << 60
"""The demand of a machine that could use more than it has."""


class Priority(Wire, frozen=True, array_like=True, gc=False):
    """Whether the artifact of this swarm is sent in the background, and whether it is packed. The
    highest `version` holds.

    With swarm 0 it follows the first `Distance` of a link, and says whether all chunks on that link
    yield, in both directions.
    """

    is_background: bool
    version: Number = 0
    pack: PackMode = "auto"


class Pace(Wire, frozen=True, array_like=True, gc=False):
    """Send me chunks at `rate` at most, and background chunks at `background_rate` at most. It
    replaces the last one, and is about no swarm.

    `is_held_back`: the sender's own chunks come slowly on purpose. A `probe` other than 0 is
    answered by an `Echo`. `is_passing`, to near peers only: a small transfer of the sender is
    crossing between sites (strew.node.passing).
    """

    rate: Number = 0
    background_rate: Number = 0
    is_held_back: bool = False
    probe: Number = 0
    is_passing: bool = False


class Echo(Wire, frozen=True, array_like=True, gc=False):
    """Answers the `probe` of a `Pace` at once. `rtt_us` is about the longest round trip that the
    sender's chunks have had lately, as its kernel measures it."""

    probe: Number
    rtt_us: Number = 0


class Claim(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What one machine wants of its site's link, for the next `life_ms`. The highest `version`
    holds. `limit` is its setting `site-rate`."""

    node: Annotated[str, msgspec.Meta(max_length=32)]
    version: Number
    life_ms: Number
    limit: Number
    up: Number
    down: Number


class Claims(Wire, frozen=True, array_like=True, gc=False):
    """Claims that are new to the sender. It goes to near peers only, and is about no swarm."""

    claims: Annotated[list[Claim], msgspec.Meta(max_length=CLAIMS_MAX)]


PACING_MESSAGES: frozenset[type[Wire]] = frozenset((Priority, Pace, Echo, Claims))
