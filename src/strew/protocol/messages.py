"""Messages between nodes, and the events and actions of the code that handles them.

* **Wire messages** are sent on the control connection of two neighbours; `codec` encodes them.
  Payload has frames of its own (`ChunkHeader`).
* **Events** are the input of the pure classes `Swarm` and `Node`: `handle(event, now)`.
* **Actions** are their output, carried out by `agent` or the simulator. The result of I/O is
  another event.

Messages identify an artifact by its *swarm key*, the first eight bytes of its digest as a
big-endian integer. If two artifacts had the same key, their chunks would fail verification: that
costs time, but no wrong data is accepted.

Sizes are in bytes, times in seconds of a monotonic clock.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import IntEnum, StrEnum
from typing import Annotated, NewType

import msgspec

from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId

PeerId = NewType("PeerId", str)
"""A node's id: 32 hex digits, created once and kept in its data folder."""

SwarmKey = NewType("SwarmKey", int)
"""The first eight bytes of an artifact's digest, big-endian."""

ZoneText = Annotated[str, msgspec.Meta(pattern=r"^[!-~]*\Z", max_length=64)]
"""Rack or site of a machine, as in `--zone`: ASCII without blanks, or empty."""

NOTICE_BYTES_MAX = 2048
"""Length of the notice in a Join. A longer one is ignored."""


def swarm_key_of(artifact: ArtifactId) -> SwarmKey:
    """The key that identifies an artifact in messages and chunk headers."""
    return SwarmKey(int(artifact[7:23], 16))


class Role(IntEnum):
    """Why a chunk is sent; part of its header."""

    SERVED = 0
    """Pull: the receiver requested it."""
    PROBE = 1
    """The origin measures its uplink (strew.swarm.push.probe). It is answered with `Passed`."""
    STREAMED = 2
    """Push: the receiver has subscribed to it."""


class Ban(StrEnum):
    """Why a peer is banned."""

    BAD_CHUNKS = "bad-chunks"
    """The peer sent chunks with wrong digests."""
    BREACH = "breach"
    """The peer violated the protocol."""
    STALLED = "stalled"
    """The peer sent or read too slowly."""
    DUPLICATES = "duplicates"
    """The peer repeatedly sent chunks that this node had already."""


# --- wire messages ------------------------------------------------------------------------------


class Wire(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A message on the control connection, about one swarm."""

    swarm: int


class Join(Wire, frozen=True, array_like=True, gc=False):
    """The sender takes part in this swarm and has these chunks. Answered by a Join if the receiver
    takes part too.

    `fit`: it accepts a place in a plan. A node that fetches only from sources named by its user
    does not. `origin`: the artifact was published there.

    `notice` says, signed, under which name the artifact is about to be published. A swarm that is
    not `listed` is known to no tracker, gossip or hash table. Either asks a receiver that is not in
    the swarm to take part (`Invited`).

    `is_apart`: no stream may pass between the sender's site and another (strew.swarm.sites).
    """

    artifact: str
    have: bytes
    chunk_count: int
    zone: ZoneText = ""
    origin: bool = False
    fit: bool = True
    notice: bytes = b""
    listed: bool = True
    is_apart: bool = False


class Leave(Wire, frozen=True, array_like=True, gc=False):
    """The sender leaves this swarm. `is_void`: the reading of this provisional artifact has failed,
    so that its notice will be followed by no name."""

    is_void: bool = False


class Have(Wire, frozen=True, array_like=True, gc=False):
    """The sender has stored these chunks since its last Have or Join."""

    indexes: list[int]


class Offer(Wire, frozen=True, array_like=True, gc=False):
    """The sender has a free upload slot and a chunk that the receiver lacks. The receiver may
    request one."""


class Close(Wire, frozen=True, array_like=True, gc=False):
    """The sender withdraws its offer."""


class Request(Wire, frozen=True, array_like=True, gc=False):
    """Answers an offer: send this chunk."""

    index: int


class Renew(Wire, frozen=True, array_like=True, gc=False):
    """Send this chunk right after the current one. Sent before the current one is complete."""

    index: int


class Nack(Wire, frozen=True, array_like=True, gc=False):
    """Refuses a request: there is no free slot, or the chunk is missing."""

    index: int


class Cancel(Wire, frozen=True, array_like=True, gc=False):
    """Do not send this chunk, unless you have begun: it came from another peer. From a far peer
    that was asked for the chunk, it says that the chunk will not come."""

    index: int


class PlanMember(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A machine in a plan, and its address."""

    id: str
    host: str
    port: int


class Passed(Wire, frozen=True, array_like=True, gc=False):
    """The sender has this chunk, which came with the role PROBE."""

    index: int


class BadChunk(Wire, frozen=True, array_like=True, gc=False):
    """A chunk from the receiver of this message had a wrong digest. It should check its disk."""

    index: int


class Distance(Wire, frozen=True, array_like=True, gc=False):
    """Whether the sender takes the receiver to be in another site (strew.protocol.sites). It is the
    first message on a link, and about no swarm.

    `apart_s`: for this long the zone of both is a site of its own.
    """

    is_far: bool
    apart_s: float = 0.0


# --- datagrams ----------------------------------------------------------------------------------


class Datagram(msgspec.Struct, frozen=True, gc=False):
    """A message in a datagram, for gossip or the distributed hash table."""


# --- events of a swarm --------------------------------------------------------------------------


class Event(msgspec.Struct, frozen=True, gc=False):
    """Base class of events."""


class Tick(Event, frozen=True, gc=False):
    """The time returned by `deadline()` has come."""


class NeighbourJoined(Event, frozen=True, gc=False):
    """A connected peer has joined this swarm, or is now `is_far` or no longer (protocol.sites).
    It listens at `host` and `port`, unless that is 0. `is_apart`: see `Join`; it is set if either
    end says so."""

    peer: PeerId
    have: Bitfield
    zone: str = ""
    origin: bool = False
    fit: bool = True
    dialled: bool = False
    host: str = ""
    port: int = 0
    is_far: bool = False
    rtt_s: float = 0.0
    is_apart: bool = False


class SourceFound(Event, frozen=True, gc=False):
    """A neighbour is a source of this node, which is a filling origin."""

    peer: PeerId


class NeighbourLeft(Event, frozen=True, gc=False):
    """A neighbour has left this swarm, or its link was lost."""

    peer: PeerId
    reason: str = ""


class MessageReceived(Event, frozen=True, gc=False):
    """A wire message from a connected peer."""

    peer: PeerId
    message: Wire


class ChunkArriving(Event, frozen=True, gc=False):
    """The header of a chunk was received, or in a stream that of a run of `count` chunks. The
    answer in the same call is `Discard` if none of them is wanted. A chunk that `is_passing` comes
    in slices, and can be sent on while it arrives."""

    peer: PeerId
    swarm: int
    index: int
    role: int
    count: int = 1
    is_passing: bool = False


class ChunkStored(Event, frozen=True, gc=False):
    """A chunk was verified and stored, or a run of `count` chunks. From now on this node *has* it.
    If it was packed, it took `saved_bytes` fewer on the link than it has."""

    peer: PeerId
    swarm: int
    index: int
    saved_bytes: int = 0
    count: int = 1
    role: int = Role.SERVED


class ChunkCorrupt(Event, frozen=True, gc=False):
    """A chunk from `peer` had a wrong digest and was dropped."""

    peer: PeerId
    swarm: int
    index: int


class ChunkAborted(Event, frozen=True, gc=False):
    """A chunk will not be completed: its sender gave up, or it was discarded."""

    peer: PeerId
    swarm: int
    index: int


class ChunksFound(Event, frozen=True, gc=False):
    """Chunks were stored that came from no peer: from an earlier version, another artifact, or a
    source outside the fleet."""

    swarm: int
    indexes: tuple[int, ...]


class ChunksWanted(Event, frozen=True, gc=False):
    """Programs on this machine read the artifact in order, and are at these chunks.

    What is missing from each of them on is requested first. The event replaces the last one; empty:
    no program reads. It need not be repeated as a reader advances, only when one starts, seeks or
    ends.
    """

    swarm: int
    indexes: tuple[int, ...]


class ChunkRotten(Event, frozen=True, gc=False):
    """A stored chunk was damaged, and has been removed from the store."""

    swarm: int
    index: int


class ChunkSent(Event, frozen=True, gc=False):
    """Nearly all of a `SendChunk` has left this machine: the next one may start. A run may be
    reported in parts. For `saved_bytes` see `ChunkStored`. The link sends this many `lanes` at
    once. If they `are_long`, each takes a whole run in one slice."""

    peer: PeerId
    swarm: int
    index: int
    saved_bytes: int = 0
    count: int = 1
    role: int = Role.SERVED
    lanes: int = 1
    are_long: bool = False


class ChunkNotSent(Event, frozen=True, gc=False):
    """A chunk could not be read, or the link was lost before it was sent completely."""

    peer: PeerId
    swarm: int
    index: int
    count: int = 1
    role: int = Role.SERVED


ChunkEvent = (
    ChunkArriving
    | ChunkStored
    | ChunkSent
    | ChunkCorrupt
    | ChunkAborted
    | ChunkNotSent
    | ChunkRotten
    | ChunksFound
    | ChunksWanted
)
"""Events about chunks of one swarm. They are by far the most frequent ones."""


class MembersNamed(Event, frozen=True, gc=False):
    """Machines that will take part, according to a source of peers. Used for the origin's plan."""

    members: tuple[tuple[PlanMember, str], ...]
    """The machines with their zones."""
    far_zones: frozenset[str] = frozenset()
    """Those of their zones that are in other sites."""


# --- actions of a swarm -------------------------------------------------------------------------


class Action(msgspec.Struct, frozen=True, gc=False):
    """Base class of actions."""


class Send(Action, frozen=True, gc=False):
    """Send a message on the peer's control connection."""

    peer: PeerId
    message: Wire


class SendChunk(Action, frozen=True, gc=False):
    """Send a chunk on the peer's data connection, after those already queued, in at least this many
    `slices`. A stream may have runs of `count` chunks, and chunks that are still arriving."""

    peer: PeerId
    swarm: int
    index: int
    role: int
    count: int = 1
    slices: int = 1

    def not_sent(self) -> ChunkNotSent:
        """The event that says that this send has failed."""
        return ChunkNotSent(self.peer, self.swarm, self.index, self.count, self.role)


class CancelSend(Action, frozen=True, gc=False):
    """Remove this chunk, or the run that it begins, from the peer's queue, unless it is being sent.
    A chunk that is still arriving here is broken off."""

    peer: PeerId
    swarm: int
    index: int


class Discard(Action, frozen=True, gc=False):
    """Read the chunk or run from the connection and drop it."""

    peer: PeerId
    swarm: int
    index: int


class Drop(Action, frozen=True, gc=False):
    """Ban this peer for a while, unless no other peer has a missing chunk."""

    peer: PeerId
    ban: Ban
    reason: str


class Recheck(Action, frozen=True, gc=False):
    """Verify this stored chunk again. Answered by `ChunkRotten` if it is damaged."""

    swarm: int
    index: int


class Meet(Action, frozen=True, gc=False):
    """Connect to these machines, to send them chunks."""

    swarm: int
    members: tuple[PlanMember, ...]


class Completed(Action, frozen=True, gc=False):
    """All chunks of this swarm are stored."""

    swarm: int


# --- events of a node ---------------------------------------------------------------------------


class LinkUp(Event, frozen=True, gc=False):
    """A link to an authenticated peer is open."""

    peer: PeerId
    host: str
    port: int
    zone: str
    dialled: bool
    rtt_s: float = 0.0
    """The smallest round trip of the link, or 0 if it is not known."""


class RoundTripFell(Event, frozen=True, gc=False):
    """The shortest round trip of a link is now clearly less than what was last reported."""

    peer: PeerId
    rtt_s: float


class PeerFault(IntEnum):
    """Whether a link ended because its peer misbehaved."""

    NONE = 0
    """The peer closed the link, or the network failed."""
    TOO_SLOW = 1
    """The peer sent or read more slowly than any working machine would."""
    BREACH = 2
    """The peer violated the protocol."""


class LinkLost(Event, frozen=True, gc=False):
    """The link to a peer was lost or closed."""

    peer: PeerId
    reason: str
    fault: PeerFault = PeerFault.NONE


class DialFailed(Event, frozen=True, gc=False):
    """No node of this fleet answered at an address."""

    host: str
    port: int
    reason: str


class DialDone(Event, frozen=True, gc=False):
    """A dial has led to a link with this peer, a new or an existing one."""

    host: str
    port: int
    peer: PeerId


class DatagramReceived(Event, frozen=True, gc=False):
    """A datagram was received. Its sender belongs to the fleet, unless the hash table is open to
    everyone."""

    host: str
    port: int
    message: Datagram


class Opened(Event, frozen=True, gc=False):
    """The store is ready for an artifact: take part in its swarm.

    `lengths` are those of its chunks, `have` are the verified ones. `origin`: it is published here.
    `sources` are addresses to use in addition to those from trackers. With `only_sources` no others
    are used, and this node gets no place in a plan. A swarm that this node is in already is left
    first, and what was under way is lost.

    An origin that lacks chunks is *filling*. It requests them from its `sources` alone, in the
    order of the file, or gets them by `ChunksFound`, and sends each out as it comes. Chunks that
    never come delay no others. `Completed` follows as in any swarm, and it stays the origin without
    being opened again. It may replace an origin that died, if it was in the swarm before or that
    is not listed: it then also requests what other machines got from that one.

    `traffic` has the counters to start with, as `Swarm.traffic` of an earlier swarm gave them.

    `notice` and `reference`: see `NoticeChanged`. A swarm that is not `listed` is reported to no
    tracker, gossip or hash table. Its peers are `sources`, those of `PeersNamed` and of plans, and
    those that join.
    """

    artifact: ArtifactId
    lengths: Sequence[int]
    have: Bitfield
    origin: bool = False
    sources: tuple[tuple[str, int], ...] = ()
    only_sources: bool = False
    notice: bytes = b""
    reference: str = ""
    listed: bool = True
    traffic: Mapping[str, int] = {}


class BecameOrigin(Event, frozen=True, gc=False):
    """This node is the origin of a swarm that it is in, from now on; a filling one if it lacks
    chunks (`Opened`). Chunks under way and counters are kept, and `only_sources` ends. Ignored if
    it is the origin already, or not in the swarm."""

    artifact: ArtifactId


class NoticeChanged(Event, frozen=True, gc=False):
    """The artifact of an open swarm is about to be published as `reference`, or, with both fields
    empty, no longer: its name came, or the push was given up.

    Every Join carries `notice`, of at most `NOTICE_BYTES_MAX`, so each machine that accepts it must
    set it too. Members that follow `reference` count as peers. While there is a notice, no machine
    but the origin is reported as complete. When it ends, machines that declined count again.
    """

    artifact: ArtifactId
    notice: bytes = b""
    reference: str = ""


class Declined(Event, frozen=True, gc=False):
    """Answers `Invited`: this node does not take part. The same invitation is not repeated for a
    while. `Opened` may still follow at any time."""

    artifact: ArtifactId


class StateChanged(Event, frozen=True, gc=False):
    """The state of an artifact here, for announces. It includes the counts, because a paused or
    failed artifact may be in no swarm. Without `chunk_count` it only concerns an open swarm."""

    artifact: ArtifactId
    state: str
    reason: str = ""
    have_chunks: int = 0
    chunk_count: int | None = None


class Withheld(Event, frozen=True, gc=False):
    """Whether trackers and gossip are to hear nothing of an open swarm. Its peers are served as
    before."""

    artifact: ArtifactId
    is_withheld: bool


class Closed(Event, frozen=True, gc=False):
    """The artifact is no longer stored or fetched here. For `is_void` see `Leave`."""

    artifact: ArtifactId
    is_void: bool = False


class Retiring(Event, frozen=True, gc=False):
    """The process will stop soon: send what only this node has (strew.swarm.handover)."""


class Leaving(Event, frozen=True, gc=False):
    """The process is about to stop."""


# --- actions of a node --------------------------------------------------------------------------


class Dial(Action, frozen=True, gc=False):
    """Connect to an address. Answered by `DialDone` or `DialFailed`."""

    host: str
    port: int


class Disconnect(Action, frozen=True, gc=False):
    """End the peer's link. Answered by `LinkLost`."""

    peer: PeerId
    reason: str


class DistanceChanged(Action, frozen=True, gc=False):
    """A linked peer is in another site, or no longer. A new link is near until this comes."""

    peer: PeerId
    is_far: bool


class Banned(Action, frozen=True, gc=False):
    """A peer is banned for `for_s` seconds. Sent once for each ban, to be logged and counted.
    Another action closes the link."""

    peer: PeerId
    host: str
    ban: Ban
    reason: str
    for_s: float


class Invited(Action, frozen=True, gc=False):
    """A peer joined a swarm that this node is not in, with a notice or as not `listed`.

    Answered by `Opened` or `Declined`. Until then, or until a timeout, the peers that join get no
    `Leave` and the action is not repeated. `artifact` is a well-formed id; nothing else is checked.
    `address` is where the peer listens and has the manifest; its port is 0 if it does not listen.
    """

    artifact: ArtifactId
    address: tuple[str, int]
    notice: bytes
    listed: bool = True


class Voided(Action, frozen=True, gc=False):
    """A neighbour has left the swarm of this artifact with `is_void`. Nothing proves that."""

    artifact: ArtifactId


class SendDatagram(Action, frozen=True, gc=False):
    """Send a datagram to an address. It may get lost."""

    host: str
    port: int
    message: Datagram
