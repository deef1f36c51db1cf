"""Telemetry messages from nodes to a tracker.

They are separate from announces, which the tracker bases its decisions on, and never delay them.
Each message contains the current state, so a lost one does not matter. The response sets the time
of the next message, which limits the load from large fleets. Sizes are bytes, times seconds."""

from enum import IntEnum
from typing import Annotated, Final

import msgspec

from strew.content.manifest import CHUNKS_MAX
from strew.errors import ProtocolError
from strew.protocol.publication import ArtifactText, Count, PeerText, ReasonText, Seconds

TELEMETRY_BYTES_MAX: Final = 1 << 20
"""Maximum size of a message. A node in sixteen swarms of 8000 chunks sends about 30 kB."""

SWARMS_MAX: Final = 16
"""Maximum number of artifacts in a message: active ones first, then the most recent."""

COLUMNS_MAX: Final = 256
"""Maximum number of columns in the chunk map: more would be narrower than a pixel on most screens,
at a byte per machine each."""

LINKS_MAX: Final = 64
"""Maximum number of peers in a message, those with the most traffic; a node has about forty."""

BANS_MAX: Final = 16
EVENTS_MAX: Final = 32
"""Maximum number of events in a message, the most recent ones; older events were sent before."""

LINKS_OVER_S: Final = 10.0
"""Period for the traffic of links."""

REPORT_BYTES, LINK_SHARE = 2000, 0.015
"""What one message costs the tracker's link with HTTP, TLS and TCP, and the share of the payload's
rate that the messages of all nodes may take. The tracker is usually the origin too."""

GIVING_WAY_EACH_S, GIVING_WAY_MAX_S, FEW_MACHINES = 1.0, 180.0, 6
"""Slow payload makes the interval at most this long for each machine beyond a few, and in all."""


def giving_way_s(machines: int, bytes_per_s: float) -> float:
    """The interval of messages that leaves the tracker's link to payload of this rate."""
    each_s = min(GIVING_WAY_EACH_S, REPORT_BYTES / (LINK_SHARE * max(1.0, bytes_per_s)))
    return min(GIVING_WAY_MAX_S, max(0, machines - FEW_MACHINES) * each_s)


class ChunkSource(IntEnum):
    MISSING = 0
    ORIGIN = 1
    NEAR = 2
    """A peer in the same zone."""
    FAR = 3
    LOCAL = 4
    """Already on this machine."""


class Downlink(IntEnum):
    """What currently prevents a node from receiving at its link's rate."""

    STARTING = 0
    """No manifest or no neighbours yet."""
    RECEIVING = 1
    """A chunk is arriving."""
    ASKED = 2
    """Chunks were requested, but none has started to arrive."""
    UNOFFERED = 3
    """Neighbours have missing chunks, but offer none."""
    NOWHERE = 4
    """Missing chunks are only at an origin, or at no connected node: first copies are due."""
    STORING = 5
    """All buffers are full, because of the disk or hashing."""
    FINISHING = 6
    """All chunks are here, and the files are being installed."""


class Uplink(IntEnum):
    """What currently prevents a node from sending at its link's rate."""

    SENDING = 0
    """A chunk is being sent."""
    UNWANTED = 1
    """No connected node needs its chunks."""
    UNANSWERED = 2
    """Others need its chunks, but do not request them, or got no offer."""
    LIMITED = 3
    """The configured rate limit."""


Share = Annotated[float, msgspec.Meta(ge=0.0, le=1.0)]
DownShares = Annotated[tuple[Share, ...], msgspec.Meta(max_length=len(Downlink))]
"""Shares of the time since the last message, in the order of Downlink."""
UpShares = Annotated[tuple[Share, ...], msgspec.Meta(max_length=len(Uplink))]
ChunkCount = Annotated[int, msgspec.Meta(ge=0, le=CHUNKS_MAX)]
"""Limits the memory for a bitfield."""

Rate = Annotated[float, msgspec.Meta(ge=0.0, le=1e15)]
TICKS_PER_S: Final = 10_000
"""Times in a Timeline are integers in ticks of 0.1 ms, to save space."""

BINS_MAX: Final = 128
"""Maximum number of bins in a Timeline. More give a better resolution, at 40 bytes each."""

Bins = Annotated[tuple[Count, ...], msgspec.Meta(max_length=BINS_MAX)]
"""A value per bin; missing ones at the end are 0."""

Width = Annotated[float, msgspec.Meta(ge=1e-3, le=1e9)]
"""Duration of a bin in seconds."""

SourcesText = Annotated[str, msgspec.Meta(pattern=r"^[0-4]*\Z", max_length=COLUMNS_MAX)]


class Timeline(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A whole download in bins of `width_s`.

    `down_ticks` has a row for each state of Downlink, and `up_ticks` of Uplink, with the time in
    that state. `awaiting_ticks` is the part of RECEIVING in which all other missing chunks were
    only at an origin, or on their way by push. `hash_ticks` and `write_ticks` are the store's time.
    `received_bytes` counts each chunk once, in the bin in which it was completed. Bytes are counted
    as they travelled, packed or not."""

    width_s: Width
    elapsed_s: Seconds
    received_bytes: Bins = ()
    duplicate_bytes: Bins = ()
    sent_bytes: Bins = ()
    down_ticks: Annotated[tuple[Bins, ...], msgspec.Meta(max_length=len(Downlink))] = ()
    up_ticks: Annotated[tuple[Bins, ...], msgspec.Meta(max_length=len(Uplink))] = ()
    awaiting_ticks: Bins = ()
    hash_ticks: Bins = ()
    write_ticks: Bins = ()


def link_share(count_bytes: int, saved_bytes: int) -> float:
    """The share of some payload that travelled, if packing kept `saved_bytes` of it off the
    links. It is 1 if there was no payload."""
    return min(1.0, max(0.0, 1.0 - saved_bytes / count_bytes)) if count_bytes > 0 else 1.0


class PayloadCounters(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """Payload of one artifact at one node since the download began. `fastest_*` are the best rates
    over a second or more. `bad_chunks` did not match their digest. `entered_bytes` came from other
    sites, duplicates included; their rates are over several seconds. `fastest_*` and
    `entered_bytes` are measured on the links. The other counts are of content, of which packing
    kept `*_saved_bytes` off the links."""

    received_origin_bytes: Count = 0
    received_near_bytes: Count = 0
    received_far_bytes: Count = 0
    reused_bytes: Count = 0
    duplicate_bytes: Count = 0
    sent_bytes: Count = 0
    bad_chunks: Count = 0
    fastest_received_bytes_per_s: Rate = 0.0
    fastest_sent_bytes_per_s: Rate = 0.0
    entered_bytes: Count = 0
    fastest_entered_bytes_per_s: Rate = 0.0
    received_saved_bytes: Count = 0
    sent_saved_bytes: Count = 0
    exited_bytes: Count = 0
    """Bytes sent to other sites, as measured on the links."""

    @property
    def fetched_bytes(self) -> int:
        """Payload from other nodes, each chunk once."""
        return self.received_origin_bytes + self.received_near_bytes + self.received_far_bytes

    @property
    def fetched_link_bytes(self) -> int:
        """What `fetched_bytes` took on the links."""
        return max(0, self.fetched_bytes - self.received_saved_bytes)

    @property
    def sent_link_bytes(self) -> int:
        """What `sent_bytes` took on the links."""
        return max(0, self.sent_bytes - self.sent_saved_bytes)


class SwarmTelemetry(PayloadCounters, frozen=True, omit_defaults=True, kw_only=True):
    """The state of one artifact at one node. Counters start with the download, rates cover the last
    second.

    `have` is an encoded bitfield. `sources` has a digit of ChunkSource for each column of the chunk
    map: where most of its chunks came from. `nowhere` counts missing chunks that no neighbour has.
    `hash_s` and `write_s` are the store's time."""

    artifact: ArtifactText
    have: bytes
    chunk_count: ChunkCount
    sources: SourcesText = ""
    origin: bool = False
    received_bytes_per_s: Rate = 0.0
    sent_bytes_per_s: Rate = 0.0
    entered_bytes_per_s: Rate = 0.0
    down: DownShares = ()
    up: UpShares = ()
    neighbours: Count = 0
    nowhere: Count = 0
    hash_s: Seconds = 0.0
    write_s: Seconds = 0.0
    elapsed_s: Seconds = 0.0
    """Time since the download started, even after its end; without a download, since the first
    sample."""
    failed: bool = False
    timeline: Timeline | None = None
    """The course of the download. It is sent after the download is complete or has failed, until it
    was received once."""


class LinkTelemetry(msgspec.Struct, frozen=True, array_like=True):
    """Payload to and from one peer in the last LINKS_OVER_S."""

    peer: PeerText
    sent_bytes: Count
    received_bytes: Count


class BanTelemetry(msgspec.Struct, frozen=True, array_like=True):
    """A banned peer; the ban ends in `for_s`."""

    peer: PeerText
    reason: ReasonText
    for_s: Seconds


class NodeEvent(msgspec.Struct, frozen=True, array_like=True):
    """An event at a node, `ago_s` before the message."""

    ago_s: Seconds
    text: ReasonText


class Telemetry(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A message. `at_s` is the node's unix time, for comparing clocks."""

    node: PeerText
    at_s: Seconds
    rate_down_bytes_per_s: Rate = 0.0
    rate_up_bytes_per_s: Rate = 0.0
    """Configured limits; 0 for none."""
    swarms: Annotated[tuple[SwarmTelemetry, ...], msgspec.Meta(max_length=SWARMS_MAX)] = ()
    links: Annotated[tuple[LinkTelemetry, ...], msgspec.Meta(max_length=LINKS_MAX)] = ()
    bans: Annotated[tuple[BanTelemetry, ...], msgspec.Meta(max_length=BANS_MAX)] = ()
    events: Annotated[tuple[NodeEvent, ...], msgspec.Meta(max_length=EVENTS_MAX)] = ()


class TelemetryWanted(msgspec.Struct, frozen=True):
    """The response: send the next message after `next_s`, or at once when something is complete or
    fails. None is needed while nothing is in progress."""

    next_s: Seconds


_encoder = msgspec.json.Encoder()
_decoder = msgspec.json.Decoder(Telemetry)


def encode_telemetry(telemetry: Telemetry) -> bytes:
    return _encoder.encode(telemetry)


def decode_telemetry(body: bytes) -> Telemetry:
    """Decode a message. ProtocolError names the invalid field. The bitfields are not checked."""
    try:
        return _decoder.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        hint = "both sides should run the same version of strew"
        raise ProtocolError(f"bad telemetry: {error}", hint=hint) from None
    except RecursionError:
        raise ProtocolError("bad telemetry: nested too deep") from None
