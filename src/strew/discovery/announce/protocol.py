"""Messages between a node and a tracker, with their JSON form.

Each announce has the node's whole state. So a tracker that lost its data is complete again after
one announce of each node. Limits are checked when a message is decoded. Sizes are in bytes, times
in seconds.
"""

from typing import Annotated, TypeVar, cast, get_args, get_origin

import msgspec

from strew.errors import ProtocolError
from strew.protocol.publication import (
    ArtifactText,
    Count,
    HoldingState,
    HostText,
    KeyIdText,
    PatternText,
    PeerText,
    Port,
    Publication,
    ReasonText,
    Seconds,
    ZoneText,
    parse_valid,
)
from strew.protocol.releases import Deployment
from strew.telemetry.site_map import SiteLinks
from strew.telemetry.traffic import Traffic

CONTROL_BODY_BYTES_MAX = 1 << 20
"""Maximum size of a request, and of a response that is not a list."""

TRUSTED_KEYS_MAX = 8
"""Maximum number of trusted keys that a node reports."""

HANDOUT_BYTES_MAX = 8 << 20
"""Maximum size of the response to an announce. The 10,000 peers that an origin gets take 1 MB."""

INLINE_MANIFEST_BYTES_MAX = 16 << 10
"""Maximum size of a manifest in the response to an announce, which saves a round trip. Higher: more
artifacts profit."""

INLINE_BYTES_IN_ALL, INLINE_MANIFEST_BYTES_MIN = 128 << 10, 2 << 10
"""The inline copies of a manifest for all nodes have at most `INLINE_BYTES_IN_ALL` together, unless
each is no larger than a list of peers (`INLINE_MANIFEST_BYTES_MIN`). Most nodes also ask the peer
that invites them, so the origin would send both."""

IDLE_INTERVAL_S = 30.0
"""Interval for an idle node: 33 announces per second for 1000 nodes."""

LEASE_INTERVALS = 3
"""Length of a lease in intervals: two announces in a row may be lost."""

UNHEARD_LEASE_S = LEASE_INTERVALS * IDLE_INTERVAL_S
"""Lease of a node whose event stream has ended."""

HOLDINGS_MAX = 1024
"""Artifacts that a node can report: with 500 bytes each, half of the largest request."""

WANTS_MAX = 64
"""Artifacts for which one announce can request peers. Nodes download only a few at a time."""

FOLLOWS_MAX = 64 + 2
"""Patterns that a node can follow, and those of a mirror of images. Each new publication is
compared with all of them."""

PUBLICATIONS_MAX = 256
"""Publications in one response, about 80 kB. A node that lacks more announces again."""

PEERS_MAX = 10_000
"""Peers of one artifact in a response to its origin: as many as a push plan can have."""

NEIGHBOURS = 24
"""Peers per artifact for a node that is not its origin. Lower: the graph may have gaps; higher:
more HAVE messages and connections per node, without a gain in measurements."""

NODES_AT_ONCE = 50
"""Nodes that may announce at the same time after a publication. The announces of further ones are
spread over time, at SPREAD_NODES_PER_S."""

SPREAD_NODES_PER_S = 1500.0
"""Announces per second that one core can handle, with a reserve (see bench/tracker/announce.py)."""

ADDRESSES_MAX = 8
"""Addresses that a node can announce. Each one that does not answer delays a dial by 5 s."""

NEARBY_MAX = 4
"""Nearby machines in a response. With fewer, one machine that takes no part in a transfer divides
its site."""

Hosts = Annotated[tuple[HostText, ...], msgspec.Meta(max_length=ADDRESSES_MAX)]

_SAME_VERSION = "both sides should run the same version of strew"


class Peer(msgspec.Struct, frozen=True, omit_defaults=True):
    """A node's id and address. `complete`: it has the whole artifact for which a response lists
    it. `others` are addresses to try if `host` does not answer."""

    id: PeerText
    host: HostText
    port: Port
    zone: ZoneText = ""
    complete: bool = False
    others: Hosts = ()


class Nearby(msgspec.Struct, frozen=True):
    """A machine to keep a link to, and the time since its last announce."""

    peer: Peer
    silent_s: Seconds


class Holding(Traffic, frozen=True, omit_defaults=True, kw_only=True):
    """A node's state for one artifact.

    `have_chunks` counts verified and stored chunks. `origin`: this node published the artifact.
    `reason` explains a paused or failed download.
    """

    artifact: ArtifactText
    have_chunks: Count
    chunk_count: Count
    state: HoldingState
    origin: bool = False
    reason: ReasonText = ""

    @property
    def complete(self) -> bool:
        """Whether the node has all chunks; always true for an empty file."""
        return self.state == "seeding" and self.have_chunks == self.chunk_count


LIVES_THERE = "and lives there"
OWN_FOLDER = (
    "if its data folder was copied from another machine, give it a folder of its own, which must "
    "be empty, and the fleet key or a join token"
)
"""The end and the hint of the refusal of a node whose id is in use at another address."""

NAME_CHARS_MAX = 64
"""Maximum length of a host name, as in Linux."""

MachineText = Annotated[
    str, msgspec.Meta(pattern=r"^[A-Za-z0-9._+-]*\Z", max_length=NAME_CHARS_MAX)
]


class MachineFacts(msgspec.Struct, frozen=True, kw_only=True):
    """The machine on which a process runs: host name, version of strew, and size and free space of
    its fullest disk. Empty or 0 if unknown. No field is left out in JSON: a full disk has 0 free
    bytes."""

    name: MachineText = ""
    version: MachineText = ""
    disk_bytes: Count = 0
    free_bytes: Count = 0
    images: MachineText = ""
    """The state of the node's mirror of images, if it has one: `shared`, `unused`, `private` or
    `failed`."""
    trusts: Annotated[tuple[KeyIdText, ...], msgspec.Meta(max_length=TRUSTED_KEYS_MAX)] = ()
    """The keys that the node trusts for any name, so that a push can warn. Empty if every member
    may sign, or if they are too many to list."""
    wire: MachineText = ""
    """`locked`, for scripts that read it; empty if a tracker knows only the machine's name."""
    certified: bool = False
    """Whether the node has a certificate of its own."""
    certificate_trouble: ReasonText = ""
    """Why the node cannot get, renew or save its certificate."""
    hand_made_until_s: Count = 0
    """The unix time at which the node's certificate ends, if a person may have to replace it."""
    plain_payload: bool = False
    """Whether the node exchanges chunks unencrypted with others that do."""
    addresses: Hosts = ()
    """Where the node listens, the address towards the fleet first."""
    unreached: Hosts = ()
    """The nearby machines, if they are running and the node has a link to none of them."""
    distant: Hosts = ()
    """Machines of the node's zone whose round trip is too long for one site."""


class Announce(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """A node's whole state, and its requests.

    `follows` are patterns of names (``app:*``). `wants` are artifacts for which the node needs
    peers, by priority. `seen` is from the tracker's last response; 0 at first, and after `follows`
    changed. `leaving` ends the lease at once. `host` is only used for processes on the tracker's
    own machine."""

    node: PeerText
    port: Port
    zone: ZoneText = ""
    follows: Annotated[tuple[PatternText, ...], msgspec.Meta(max_length=FOLLOWS_MAX)] = ()
    holdings: Annotated[tuple[Holding, ...], msgspec.Meta(max_length=HOLDINGS_MAX)] = ()
    wants: Annotated[tuple[ArtifactText, ...], msgspec.Meta(max_length=WANTS_MAX)] = ()
    seen: Count = 0
    leaving: bool = False
    host: HostText = ""
    deployment: Deployment | None = None
    """How the node installs versions, and which are active. None if the process installs none."""
    machine: MachineFacts | None = None
    """Facts about the node's machine. The state machine leaves them to the process that sends."""
    stream: Annotated[str, msgspec.Meta(max_length=32)] = ""
    """Id of the node's event stream at this tracker (strew.api.server.events.Opened). While the
    stream is open, the tracker knows that the node is alive, and needs fewer announces."""
    site_links: SiteLinks | None = None
    """Some of the node's near and far peers."""
    rests: bool = False
    """Whether a sponsor watches over the node (strew.node.resting). It announces each change then,
    and needs few other announces."""


class Handout(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The response to an announce.

    The node must announce again within `interval_s`, and is forgotten after `lease_s`.
    `publications` are those after the announced `seen` that the node follows, lowest version first.
    If more are to come, the latest of each NAME among them are included, and come again later.
    `manifests` has their manifests, if small. `peers` has an entry for each wanted artifact and for
    each one in `publications`. `seen` goes into the next announce to this tracker. `node` is the id
    of the node in the tracker's process and `date_s` its unix time.
    `readers` is the version of its read tokens (strew.security.access.node_tokens). For `nearby`
    see strew.discovery.announce.nearby. `has_other_host`: the announce has arrived at another
    address of the tracker than its node gives in gossip, as through a tunnel."""

    lease_s: Seconds
    interval_s: Seconds
    seen: Count
    peers: dict[ArtifactText, Annotated[tuple[Peer, ...], msgspec.Meta(max_length=PEERS_MAX)]] = {}
    publications: Annotated[tuple[Publication, ...], msgspec.Meta(max_length=PUBLICATIONS_MAX)] = ()
    manifests: dict[ArtifactText, bytes] = {}
    node: PeerText | None = None
    date_s: float = 0.0
    readers: str = ""
    nearby: Annotated[tuple[Nearby, ...], msgspec.Meta(max_length=NEARBY_MAX)] = ()
    has_other_host: bool = False


_encoder = msgspec.json.Encoder()
_announce_decoder = msgspec.json.Decoder(Announce)
_handout_decoder = msgspec.json.Decoder(Handout)
_entries_decoder = msgspec.json.Decoder(list[msgspec.Raw])

_Message = TypeVar("_Message")


def encode(message: Announce | Handout | Publication) -> bytes:
    """Encode a message as JSON, without fields that have their default."""
    return _encoder.encode(message)


def decode_announce(body: bytes) -> Announce:
    """Decode an announce. ProtocolError names the invalid field."""
    return decoded(body, _announce_decoder, "announce")


def decode_handout(body: bytes) -> Handout:
    """Decode a response. ProtocolError names the invalid field."""
    return decoded(body, _handout_decoder, "handout")


def decoded(body: bytes, decoder: msgspec.json.Decoder[_Message], what: str) -> _Message:
    """Decode JSON from another process. ProtocolError says "bad `what`". Invalid entries of a list
    are dropped if others are valid."""
    try:
        try:
            return decoder.decode(body)
        except msgspec.ValidationError:
            if get_origin(decoder.type) is not list:
                raise
            (kind,) = get_args(decoder.type)
            found = parse_valid(_entries_decoder.decode(body), msgspec.json.Decoder(kind).decode)
            if not found:
                raise
            return cast("_Message", found)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise ProtocolError(f"bad {what}: {error}", hint=_SAME_VERSION) from None
    except RecursionError:
        raise ProtocolError(f"bad {what}: nested too deep", hint=_SAME_VERSION) from None


def spread_of(nodes: int) -> float:
    """Time over which this many nodes should spread their announces."""
    return max(0, nodes - NODES_AT_ONCE) / SPREAD_NODES_PER_S


def is_fetching(announce: Announce) -> bool:
    """Whether a node downloads anything."""
    return any(holding.state == "fetching" for holding in announce.holdings)
