"""A connected peer in the same swarm: what it has, what it is sent, how fast and reliable it is."""

from __future__ import annotations

import math
from typing import Any

from msgspec import Struct, field

from strew.content.bitfield import Bitfield
from strew.protocol.gateways import Gateway
from strew.protocol.messages import PeerId, PlanMember
from strew.swarm.state.slots import Slot
from strew.swarm.state.timing import MEMORY, STARTS_ROUND_TRIPS, blend


class Neighbour(Struct, eq=False):
    """One neighbour of one swarm, changed by the swarm alone.

    A simulation has some forty of these for each machine, so rarely used fields must not take
    memory.
    """

    id: PeerId
    have: Bitfield
    """The chunks that the neighbour says it has."""
    zone: str
    near: bool
    """Whether the neighbour is in this node's zone."""
    origin: bool
    """It makes the plan of this site: it is the origin, or the site's gateway."""
    fit: bool
    """It takes part in push. A node that fetches only from named sources does not."""
    joined_s: float
    join_number: int = 0
    """Grows with each neighbour that joins. Sorting by it makes decisions repeatable."""
    publishes: bool = False
    """The artifact was published there."""
    host: str = ""
    port: int = 0
    """The neighbour's port; 0 if it does not listen."""

    # if it is in another site
    is_far: bool = False
    is_apart: bool = False
    """No stream may pass between its site and this one."""
    rtt_s: float = 0.0
    gateway: Gateway | None = None
    """The gateway that the neighbour names for its site."""
    imports: bool = False
    """It requests chunks from this site."""
    is_named: bool = False
    """It is a source that fills this origin."""

    # what this node sends to it
    sending: dict[int, float] = field(default_factory=dict)
    """Requested chunks that are being sent, with the time each began."""
    slot: Slot = Slot.NONE
    offered: bool = False
    """It has an open offer of this node."""
    no_offer_until_s: float = 0.0
    """Until when the neighbour gets no offer, because it was just refused a chunk."""
    requested_s: float = -math.inf
    """When it last requested a chunk."""
    streak: int = 0
    """Chunks that it requested one after the other, without a new offer."""
    haves_sent: int = 0
    """The number of chunks stored here that were announced to it (`haves`)."""
    sent_bytes: int = 0
    sent_pace: float = 0.0
    """Seconds per byte of all that is sent; 0 before the first chunk."""

    # what it sends to this node
    offers: bool = False
    """This node has an open offer of it."""
    renewed: bool = False
    """The chunk after the one that is arriving has been requested."""
    received_bytes: int = 0
    received_pace: float = 0.0
    """Seconds per byte; 0 before the first chunk."""
    answer_s: float = 0.0
    """Its usual time from a request, or from the end of its last chunk, to the next chunk."""
    stored_s: float = 0.0
    """When its last chunk was stored."""
    far_ahead: bool = False
    """It has far more chunks than this node: machines like it need its uplink."""

    # how reliable it is
    stalls: int = 0
    """Chunks in a row that did not come in time."""
    stalled_s: float = 0.0
    """When the last of the `stalls` happened."""
    refusals: int = 0
    """The requests that the neighbour has refused in a row."""
    unreliable: bool = False
    """What it says it has does not keep this node from requesting a chunk elsewhere."""
    bad_chunks: int = 0
    """Chunks with wrong digests."""
    duplicates: int = 0
    """Chunks in a row that were here already."""
    excused: int = 0
    """The chunks that it has streamed although they were here, as a bit set."""
    recheck_due_s: float = 0.0
    """When it may next complain about a chunk."""

    @property
    def member(self) -> PlanMember:
        """This neighbour in a plan."""
        return PlanMember(self.id, self.host, self.port)

    @property
    def takes_streams(self) -> bool:
        """Whether this neighbour can have a place in a plan."""
        return self.fit and not (self.is_apart or self.publishes)

    @property
    def starts_s(self) -> float:
        """The time in which a stream on this neighbour's link reaches its rate."""
        return STARTS_ROUND_TRIPS * self.rtt_s if self.is_far else 0.0

    @property
    def makes_plans(self) -> bool:
        """Whether this far neighbour is the origin, or the gateway of its site."""
        return self.publishes or (self.gateway is not None and self.gateway.node == self.id)

    @property
    def is_with_origin(self) -> bool:
        """Whether this far neighbour is in the origin's site, or in its plan."""
        return self.publishes or (self.gateway is not None and self.gateway.is_origin)

    @property
    def sent_rate(self) -> float:
        """Bytes/s at which the neighbour took its last chunks; 0 before the first."""
        return 1.0 / self.sent_pace if self.sent_pace > 0.0 else 0.0

    @property
    def received_rate(self) -> float:
        """Bytes/s at which the neighbour's last chunks came; 0 before the first."""
        return 1.0 / self.received_pace if self.received_pace > 0.0 else 0.0

    def move_near(self, own_zone: str) -> None:
        """Forget what held only while the neighbour seemed far."""
        self.is_far = self.is_apart = self.imports = self.offers = self.offered = False
        self.near = self.zone == own_zone
        self.sending.clear()

    def snapshot(self, requested: int, arriving: int) -> dict[str, Any]:
        """Plain data for status, dashboard and checkers, with the numbers of its deliveries."""
        return {
            "id": self.id,
            "zone": self.zone,
            "have_chunks": self.have.count,
            "origin": self.publishes,
            "far": self.is_far,
            "sending": len(self.sending),
            "requested": requested,
            "arriving": arriving,
            "received_bytes": self.received_bytes,
            "sent_bytes": self.sent_bytes,
            "received_bytes_per_s": self.received_rate,
            "sent_bytes_per_s": self.sent_rate,
        }

    def count_sent(self, length_bytes: int, seconds: float) -> None:
        """Count a chunk or a run that was sent to the neighbour."""
        self.sent_bytes += length_bytes
        self.sent_pace = blend(self.sent_pace, max(seconds, 1e-6) / length_bytes)

    def count_answer(self, requested_s: float, now: float) -> None:
        """Count the time that the neighbour took to begin a requested chunk."""
        waited_s = max(0.0, now - max(requested_s, self.stored_s))
        self.answer_s += MEMORY * (waited_s - self.answer_s)

    def count_received(self, length_bytes: int, seconds: float) -> None:
        """Count a verified chunk from the neighbour. Earlier stalls and refusals do not count any
        more."""
        self.received_bytes += length_bytes
        self.received_pace = blend(self.received_pace, max(seconds, 1e-6) / length_bytes)
        self.stalls = self.refusals = 0


def by_joining(neighbour: Neighbour) -> int:
    """A sort key: the order in which neighbours joined."""
    return neighbour.join_number
