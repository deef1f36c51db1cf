"""Messages about the further data connections of a link (strew.net.links.lane_policy). They are
about no swarm."""

from __future__ import annotations

from typing import Annotated, Final

import msgspec

from strew.protocol.messages import Wire

LANES_MAX: Final = 8
"""The further lanes of a link in each direction. Clouds limit each to 5 Gbit/s, and Linux by
default to 3 MB in a round trip. At 60 ms and 0.5 % loss, each carries 2.5 Mbit/s without BBR."""

FROM_DIALLER, TO_DIALLER = LANE_CHANNELS = "from dialler", "to dialler"
"""The channels of further lanes, by the direction of their chunks."""

LaneCount = Annotated[int, msgspec.Meta(ge=0, le=LANES_MAX)]


class LanesWanted(Wire, frozen=True, array_like=True, gc=False):
    """The sender of this wants to send on `count` more lanes. If they `are_fast`, they are worth
    threads. With `only_if_busy` the sender does not need them, but the receiver may."""

    count: LaneCount
    are_fast: bool
    only_if_busy: bool = False


class LanesGranted(Wire, frozen=True, array_like=True, gc=False):
    """The answer to `LanesWanted`. If the lanes `take_long` slices, each may be a whole run."""

    count: LaneCount
    take_long: bool
