"""The JSON bodies and query parameters of the HTTP API, shared by server and client.

Reports are read leniently: one odd name must not make all of a listing unreadable. Programs that
show their texts to people remove control characters.
"""

from typing import Annotated, Any, Final, Literal, NamedTuple

import msgspec

from strew.api.formats.lifetimes import LifetimesReport
from strew.content.digest import DIGEST_BYTES, ArtifactId
from strew.content.listing import Kind
from strew.discovery.announce.protocol import MachineFacts
from strew.protocol.envelope import HISTORY_PATTERN, TAGS_PATTERN
from strew.protocol.history import History
from strew.protocol.history_changes import NameChange
from strew.protocol.packing import PackMode
from strew.protocol.publication import (
    SIGNATURES_MAX,
    ArtifactText,
    Count,
    HoldingState,
    HostText,
    KeyIdText,
    PeerText,
    Port,
    Publication,
    ReferenceText,
    Signatures,
)
from strew.protocol.releases import Deployment
from strew.protocol.tags import SavedTags
from strew.security.access.tokens import TokenName, TokenRole
from strew.telemetry.protocol import SwarmTelemetry
from strew.telemetry.site_map import SiteLinks
from strew.telemetry.traffic import Traffic
from strew.telemetry.view import Cause, MachineBan, MachineEvent, MachineNeighbour, MachineSwarm

# --- query parameters ----------------------------------------------------------------------------

ACCESS: Final = "access"
"""GET the names by gossip: instead of them, the records that take access away."""

CHANGES: Final = "changes"
"""GET a history: the caller needs only who changed what, so no machine is asked for results."""

HELD: Final = "held"
"""GET a manifest or envelope: only if this process itself has it."""

DETACHED: Final = "detached"
"""GET an envelope: the caller has the manifest, so the payload may be empty."""

FIRST: Final = "first"
"""The query parameter with the index of the first chunk in a request."""

PORT: Final = "port"
"""The port at which the caller serves what it has: of an upload, or for redirects to it."""

REPLACES: Final = "replaces"
"""Query of a pointer that is published: HistoryReport.state, as its sender has read it."""

DRAFT: Final = "draft"
"""DELETE a name: only return the record that would withdraw it, to be signed by the caller."""

DIRECT: Final = "direct"
"""In the query of a request for a model: the caller downloads it from this process, and needs no
tracker or hash table to find it."""

PATIENT: Final = "patient"
"""In the query of a request to read an address: the caller has a deadline of its own, so a source
that is away is waited for while the caller repeats the request."""

RECORDING: Final = "recording"
"""GET a report: return the recording that it is made of."""

DEPLOYMENTS: Final = "deployments"
"""GET the nodes: with what is installed on each, if that has to be asked for."""

AS_ROWS, OF_NAME, OF_MACHINE = "rows", "name", "machine"
"""GET the releases: instead of them, their rows; only those of a NAME, or of a node's id."""

ALL_NAMES: Final = "all"
"""GET the releases: also NAMEs of which no version was activated, if a machine installs them."""

DATABASE: Final = "database"
"""GET /readyz of a tracker: status 503 if its database does not answer, even if no other tracker
has it either."""

STARTING: Final = "starting"
"""The answer to GET /readyz from a process that has not joined its fleet yet."""

DECIDING: Final = "deciding"
"""GET a history: status 503 if the tracker is cut off, because a change will follow from it."""

AWAY: Final = "away"
"""GET the nodes: only machines that follow names and are away."""

RETURNING: Final = "returning"
"""With `away`: also those that have not reconnected to a tracker that has just started."""

CHUNK: Final = "chunk"
"""GET /files/{id}/: the chunk with this index. A caller on the same machine waits a while for one
that is being downloaded, which is then requested first."""

FURTHER: Final = "and"
"""With CHUNK, up to FURTHER_MAX times: the answer goes on with these chunks, and ends before the
first one that is not here."""

FURTHER_MAX: Final = 16

PACK, BASE = "pack", "base"
"""With CHUNK: the fields of `Unpacking`. GET a manifest: the caller takes it packed, also against
that of the base (strew.packing.manifests)."""

LENGTHS: Final = "Strew-Lengths"
"""The header of an answer with records: the length of each of its parts. A part that is shorter
than its chunk is a record."""


class Unpacking(NamedTuple):
    """A reader takes chunks as records. For `rate` see strew.protocol.packing.rate_to_tell. A patch
    reveals bytes of its base, so the caller must be allowed to read that."""

    rate: int
    base: str = ""


PLACE: Final = "place"
"""HEAD of a file, from the same machine: say where it is on the disk (strew.api.formats.places).
Without a path, where the artifact is installed."""

ALONE: Final = "alone"
"""DELETE a token: do not revoke the tokens that were made with it."""

# --- event streams -------------------------------------------------------------------------------

HEARTBEAT_S: Final = 15.0
"""A comment is sent at twice this interval, so that both ends notice a dead connection. Clients
wait for three times as long. Lower: each idle node costs more."""

# --- media types ---------------------------------------------------------------------------------

PEM: Final = "application/x-pem-file"

# --- certificates --------------------------------------------------------------------------------


class RenewedCertificate(NamedTuple):
    """`pem` is the certificate, `peer` its holder, `until` when it expires."""

    pem: bytes
    peer: str
    until: str


# --- artifacts and names -------------------------------------------------------------------------


class ArtifactReport(msgspec.Struct, frozen=True, kw_only=True):
    """An artifact. `added_s` is unix time. `held`: a living node is known to have all of it."""

    artifact: ArtifactText
    name: str
    is_tree: bool
    size_bytes: int
    chunk_count: int
    manifest_bytes: int
    added_s: float
    references: tuple[str, ...]
    held: bool = True

    @property
    def is_gone(self) -> bool:
        """Whether the artifact has no name, and no machine has it."""
        return not (self.held or self.references)


class ContentsEntry(msgspec.Struct, frozen=True):
    """A file, folder or link."""

    path: str
    kind: Kind
    mode: int
    size_bytes: int
    target: str = ""


class ContentsVersion(msgspec.Struct, frozen=True, kw_only=True):
    """Another version. `shared_bytes` of the requested artifact are in it too: a machine that has
    this version need not fetch them."""

    artifact: ArtifactText
    references: tuple[ReferenceText, ...]
    size_bytes: int
    chunk_count: int
    published_s: float
    """Unix time; for a version without a name, when it was added here."""
    shared_chunks: int
    shared_bytes: int


class ContentsReport(msgspec.Struct, frozen=True, kw_only=True):
    """The files of an artifact. `entry_count` counts all entries, `entries` has the largest."""

    artifact: ArtifactText
    name: str
    is_tree: bool
    size_bytes: int
    chunk_count: int
    chunk_average_bytes: int
    manifest_bytes: int
    references: tuple[ReferenceText, ...]
    entry_count: int
    entries: tuple[ContentsEntry, ...]
    versions: tuple[ContentsVersion, ...]


UPLOAD_MAX_S: Final = 7 * 86_400.0
"""Longest upload by which a publication is dated back."""


class PublishRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of PUT /api/v1/names/{name}/{tag}."""

    artifact: ArtifactText
    draft: bool = False
    """Only return the record, unsigned: the caller signs it and sends it back."""
    record: Publication | None = None
    """Signed elsewhere; without it, the process that gets the request signs."""
    manifest_signatures: Signatures = ()
    """Signatures over the manifest, to go with `record`."""
    upload_s: Annotated[float, msgspec.Meta(ge=0.0, le=UPLOAD_MAX_S)] | None = None
    """For how long machines have been downloading by a notice. The record is dated back by as much,
    so that all times of the transfer count from its beginning."""


class TagReport(msgspec.Struct, frozen=True, kw_only=True):
    """Which versions the pointers of a NAME mean."""

    pointers: dict[str, str]
    """The tag of the version, by the tag of the pointer."""
    evident: Publication | None
    """The version that a new pointer can mean without a mark."""
    to_keep: SavedTags
    """The marks to save beside those of the activations."""
    record: Publication | None
    """The signed record in which the marks were saved last."""


class HistoryReport(msgspec.Struct, frozen=True, kw_only=True):
    """The history of a NAME as it is now."""

    history: History
    rollback: str
    """The artifact to which `strew rollback` leads; empty if there is none."""
    record: Publication | None
    """The signed record in which the history was saved last."""
    changes: tuple[NameChange, ...] = ()
    """Who has changed what, the oldest first."""
    state: Count
    """What a change gives as `replaces`, so that it is refused if the NAME has changed since."""
    returning_s: float = 0.0
    """For this time, machines that may know later changes can still return to a tracker that has
    just started."""
    is_behind: bool = False
    """Whether the process has just started, and none of the NAME's machines has returned, or one
    runs a version that came after all that the process knows, or has yet to say what it runs."""
    tags: TagReport


class HistoryRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of PUT /api/v1/histories/{name}. `draft` and `record` as in PublishRequest."""

    text: Annotated[str, msgspec.Meta(pattern=f"{HISTORY_PATTERN}|{TAGS_PATTERN}", max_length=255)]
    """The text of the history, or of the record with its tags."""
    after: Count
    """The version of the record that this one replaces; 0 if there is none."""
    draft: bool = False
    record: Publication | None = None


class NoticeRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Body of PUT /api/v1/notices/{name}/{tag}: an artifact that is being uploaded or read will be
    published under that name."""

    artifact: ArtifactText
    record: Publication | None = None
    """A notice that was signed elsewhere; without it, the process that gets the request signs."""


class PriorityRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of PUT /api/v1/priorities/{id}: whether transfers of an artifact yield to other
    traffic, and whether they are packed."""

    background: bool
    pack: PackMode = "auto"


class VerificationReport(msgspec.Struct, frozen=True):
    """The answer to PUT /api/v1/verifications/{id}. Repeat the request while the state is
    `verifying`. A copy that is `incomplete` is damaged or missing, and needs an upload."""

    state: Literal["verifying", "intact", "incomplete"]


CHECKED_DIGESTS_MAX = 512

DigestBytes = Annotated[bytes, msgspec.Meta(min_length=DIGEST_BYTES, max_length=DIGEST_BYTES)]


class CheckRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Body of POST /api/v1/names/{name}/{tag}: what is about to be pushed under that name."""

    keys: Annotated[tuple[KeyIdText, ...], msgspec.Meta(max_length=SIGNATURES_MAX)] = ()
    """Keys that will sign it elsewhere; without any, the process that gets the request signs."""
    digests: Annotated[tuple[DigestBytes, ...], msgspec.Meta(max_length=CHECKED_DIGESTS_MAX)] = ()
    """Chunks that could be sent while the source is still read."""


class CheckReport(msgspec.Struct, frozen=True, kw_only=True):
    """The answer if the name may be pushed. Only the manifest tells whether the files fit."""

    may_activate: bool
    """Whether some of these nodes may keep versions side by side, so that one must be activated.
    Saves asking for the list of all nodes."""
    distrusting: int = 0
    """How many nodes that follow the name are known to trust none of the keys that will sign it."""
    has: tuple[bool, ...] = ()
    """For each of the `digests`, whether the process may have that chunk."""


class PublicationEvent(msgspec.Struct, frozen=True):
    """Data of a `publication` event. A node that follows the name, and its origin, should announce
    at a random moment within `spread_s`."""

    publication: Publication
    spread_s: float = 0.0


# --- nodes and swarms ----------------------------------------------------------------------------

NodeState = HoldingState | Literal["waiting"]
"""As announced; `waiting` for a node that follows the artifact and has not reported on it yet."""


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """A living node. `heard_s`: seconds since its last announce; `lease_s`: seconds until it is
    dropped without another one."""

    id: PeerText
    host: str
    port: int
    zone: str
    follows: tuple[str, ...]
    holdings: int
    complete: int
    fetching: int
    up_s: float
    heard_s: float
    lease_s: float
    deployment: Deployment | None = None
    """What the node installs and how, as far as is known. Of a machine that is away, its last
    report."""
    machine: MachineFacts | None = None
    trouble: str = ""
    """Why a download there has failed or is paused."""
    troubles: dict[str, str] = {}
    """The reason for each artifact whose download has failed or is paused."""
    away_s: float = 0.0
    """For how long the node has been away; 0 for a living node."""
    site: str = ""
    """The name of its site; empty if that is unknown, or the fleet is one site."""
    round_trips_s: dict[str, float] = {}
    """The round trips from the node to some of the other sites."""
    site_rate_bytes_per_s: float = 0.0
    """The node's own setting `site-rate`, if its `site` is known; 0 without."""
    is_silent: bool = False
    """Whether a listed node has ceased to answer. Its `deployment` is then its last report."""
    is_tracker: bool = False
    """Whether a machine that is away is a tracker."""
    is_refused: bool = False
    """Whether a machine is away because it runs another protocol. `trouble` has the remedy."""


class Departures(msgspec.Struct, frozen=True):
    """GET /api/v1/departures: the machines that are gone on purpose. The `stopped` ones have said
    goodbye, and are expected back. The `retired` ones were forgotten or evicted, or are ephemeral
    and have said goodbye, or run another protocol."""

    stopped: tuple[PeerText, ...] = ()
    retired: tuple[PeerText, ...] = ()
    dead_s: dict[PeerText, float] = {}
    """For how long ephemeral machines have seemed dead. A later rollout is not the cause."""


class SwarmNode(Traffic, frozen=True, kw_only=True):
    """One node of a swarm. `done_s`: seconds from publication until it had everything, None if it
    has not or if that moment is unknown; `heard_s`: seconds since its last announce."""

    id: PeerText
    host: str
    port: int
    zone: str
    state: NodeState
    follows: bool
    origin: bool
    have_chunks: int
    received_bytes_per_s: float
    sent_bytes_per_s: float
    heard_s: float
    done_s: float | None = None
    reason: str = ""
    cause: Cause = ""
    why: str = ""
    remedy: str = ""
    """Why the node is slow or has stopped, and what to do about it."""
    name: str = ""
    """The host name, as far as is known."""
    have: bytes | None = None
    """Which chunks, a Bitfield in its wire form (base64 in JSON); None if unknown."""
    site: str = ""
    """The name of the node's site, as in NodeReport."""
    ephemeral: bool = False
    """Whether the node is an instance of an image, which is not expected back once it has gone."""


class SwarmSummary(msgspec.Struct, frozen=True, kw_only=True):
    """A swarm in numbers. Origins are only counted if they follow a name of the artifact.

    `total` = done + failed + paused + fetching + waiting. `following` of these follow a name of the
    artifact: a push is over when `following_done + following_failed == following`.
    """

    artifact: ArtifactText
    chunk_count: int
    size_bytes: int
    total: int
    done: int
    failed: int
    paused: int
    fetching: int
    waiting: int
    following: int
    following_done: int
    following_failed: int
    have_chunks: int
    """The chunks that all counted nodes have together: `total * chunk_count` when all are done."""
    received_bytes: int
    duplicate_bytes: int
    origin_sent_bytes: int
    done_s_median: float | None = None
    done_s_last: float | None = None
    missing: int = 0
    """Failed nodes that left before they had everything, and did not come back."""
    away: int = 0
    """Machines that follow a name of the artifact and are away, also since before its publication.
    GET /api/v1/nodes?away=1 lists them."""
    received_saved_bytes: int = 0
    """The part of `received_bytes` that packing kept off the links."""


class SwarmReport(msgspec.Struct, frozen=True, kw_only=True):
    """GET /api/v1/swarms/{id}. `published_s` is unix time; `done_s` of the nodes counts from it.
    `returning_s`: for this time, nodes may still come back that followed before the tracker was
    restarted; 0 if none is missing."""

    summary: SwarmSummary
    references: tuple[str, ...]
    published_s: float | None
    nodes: tuple[SwarmNode, ...]
    returning_s: float = 0.0
    newer: tuple[str, ...] = ()
    """Later names with the same file name: nodes that keep one version of each file install the
    last of these instead, and are not listed any more."""


class MachineView(msgspec.Struct, frozen=True, kw_only=True):
    """GET /api/v1/nodes/{id}. `node` is None if its lease has ended; `cause`, `why` and `remedy`
    are those of the transfer in which it is slow. `neighbours` are those of the last seconds,
    `events` are newest first."""

    node: NodeReport | None
    id: PeerText
    cause: Cause
    why: str
    remedy: str
    silent_s: float
    swarms: list[MachineSwarm]
    neighbours: list[MachineNeighbour]
    bans: list[MachineBan]
    events: list[MachineEvent]


MemberStateText = Literal["alive", "suspect", "dead", "left"]


class MemberReport(msgspec.Struct, frozen=True, kw_only=True):
    """One member by gossip. `by` is the member that reported it as suspect or dead; `met` whether a
    message came from itself; `since_s` is the unix time at which its process says it started."""

    id: PeerText
    host: str
    port: int
    zone: str
    state: MemberStateText
    by: str
    met: bool
    follows: tuple[str, ...]
    since_s: float


class MembersReport(msgspec.Struct, frozen=True, kw_only=True):
    """`gossip` and `dht` are GossipSnapshot and DhtSnapshot, null if this process takes no part;
    `member_count` counts all that are in the table, tombstones and this node included."""

    id: PeerText
    host: str
    port: int
    zone: str
    gossip: dict[str, Any] | None
    dht: dict[str, Any] | None
    member_count: int
    members: tuple[MemberReport, ...]


class Fallback(msgspec.Struct, frozen=True):
    """Something that is not in effect in a process. `check` names its line in `strew doctor`."""

    check: str
    cause: str
    remedy: str


class NodeSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """strew.node.Node.snapshot. `swarms` are by artifact, and so are the fetches without a swarm
    in `inactive`; `dht_open` says whether its DHT messages are unencrypted."""

    id: str
    zone: str = ""
    links: int = 0
    follows: tuple[str, ...] = ()
    announcer: dict[str, Any] = {}
    gossip: dict[str, Any] = {}
    dht_open: bool = False
    deployment: Deployment | None = None
    machine: MachineFacts | None = None
    site_links: SiteLinks | None = None
    swarms: dict[str, dict[str, Any]] = {}
    inactive: dict[str, dict[str, Any]] = {}
    fallbacks: tuple[Fallback, ...] = ()
    has_tracker: bool = True
    """False if the node knows that its fleet has none."""


class TargetGroup(msgspec.Struct, frozen=True):
    """Addresses with the same labels, for Prometheus."""

    targets: tuple[str, ...]
    labels: dict[str, str]


# --- transfers -----------------------------------------------------------------------------------

SOURCES_MAX = 64
"""Most sources in a request."""


class FetchRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """An artifact with a name that the node follows and trusts is put in place. Any other stays in
    the node's store, or is refused with `install`.

    `sources` are addresses of members to download from; with `only_sources` no others are used.
    """

    artifact: ArtifactText
    sources: Annotated[tuple[tuple[HostText, Port], ...], msgspec.Meta(max_length=SOURCES_MAX)] = ()
    only_sources: bool = False
    install: bool = False


class TransferReport(msgspec.Struct, frozen=True, kw_only=True):
    """A transfer of another process. `stage` as the agent's `transfer.Stage`; `code` and
    `reason` say why it is `paused` or `failed`; `saved_bytes` is the part of `fetched_bytes` that
    packing kept off the links."""

    artifact: ArtifactId
    stage: str
    reason: str = ""
    code: str = ""
    reused_bytes: int = 0
    fetched_bytes: int = 0
    saved_bytes: int = 0
    have_chunks: int = 0
    chunk_count: int = 0
    neighbours: int = 0
    received_bytes: int = 0
    telemetry: SwarmTelemetry | None = None
    """Details, with the timeline once the transfer is over."""
    wanted: tuple[Count, Count] = (0, 0)
    """The first index and the end of the next chunks that the publisher may send in a request."""


POSTED_BYTES_MAX: Final = 4 << 20
"""The largest artifact whose chunks are uploaded in requests."""


PADDING_CHARS_MAX: Final = 16 << 10
"""The longest padding of a probe. Ten full packets each way find paths that silently drop large
packets (RFC 2923, section 2.1)."""


class ProbeRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Asks to probe `port`; without one, only the other fields of the report are wanted. `nonce`
    goes into the datagram, `padding` into the report."""

    port: Port | None = None
    nonce: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]*\Z", max_length=32)] = ""
    padding: Annotated[str, msgspec.Meta(max_length=PADDING_CHARS_MAX)] = ""


class ProbeReport(msgspec.Struct, frozen=True, kw_only=True):
    """`at_s` is the unix time here, `host` the source address of the request. `tcp` and `udp` say
    whether its port answered, None if none was given; `reason` why TCP did not. `signer` is
    the id of this process's own signing key, if it has one, and `trusts` are the ids of all keys
    whose versions it accepts."""

    version: str
    at_s: float
    host: str
    tcp: bool | None = None
    udp: bool | None = None
    reason: str = ""
    padding: str = ""
    signer: KeyIdText | None = None
    trusts: tuple[KeyIdText, ...] = ()


# --- tokens and evictions ------------------------------------------------------------------------


class TokenRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of POST /api/v1/tokens. `seconds` is the lifetime, None for the default of the role.
    `uses` is the number of machines that a join token lets in, and `tracker` says that they are
    trackers. If they are `ephemeral`, they are not expected back once they have gone."""

    role: TokenRole
    scope: str = ""
    seconds: Annotated[float, msgspec.Meta(gt=0)] | None = None
    uses: int = 1
    name: TokenName = ""
    tracker: bool = False
    ephemeral: bool = False


class AddressToken(msgspec.Struct, frozen=True):
    """The value of `token` in the query of /files/ for one artifact. It is valid at the process
    that has made it, for as long as the credential with which it was asked for."""

    token: str


class TokenReport(msgspec.Struct, frozen=True, kw_only=True):
    """A token as lists show it. The answer to its creation also has its text, as `token`."""

    id: str
    role: TokenRole
    state: Literal["live", "used", "revoked", "expired"]
    made_s: float
    made_by: str = ""
    scope: str = ""
    expires_s: float | None = None
    ended_s: float | None = None
    used_from: str = ""
    name: str = ""
    uses: int = 1
    joined: int = 0
    """How many of its `uses` a join token has had."""
    tracker: bool = False
    """Whether the token lets in trackers."""
    ephemeral: bool = False
    """Whether the machines that join with it are not expected back once they have gone."""
    maker: str = ""
    """What people call the token in `made_by`: its name, `admin.token`, or else its id."""
    owner: str = ""
    """The id of the process that has the token in `admin.token`."""
    token: str = ""
    also: tuple[str, ...] = ()
    """Ids of the tokens that were made with it and revoked with it, in the answer to that."""


class EnrolledMachine(msgspec.Struct, frozen=True, kw_only=True):
    """A machine that can get in. It has chosen its `name` itself, and has last shown its key from
    `host`. `seen_s` is the unix time at which it was last connected, or else got a certificate.
    `ends_s` is when it can no longer get in unless it renews its certificate; None if only an
    eviction ends that. `token` is the id of the join token that let it in, if one did."""

    id: str
    name: str = ""
    host: str = ""
    zone: str = ""
    tracker: bool = False
    ephemeral: bool = False
    connected: bool = False
    seen_s: float = 0.0
    ends_s: float | None = None
    token: str = ""
    token_name: str = ""
    token_maker: str = ""


class TrustedKey(msgspec.Struct, frozen=True):
    """A public key that a process trusts for the names that match the pattern `names`. If it
    `is_own`, the process signs with it."""

    key: str
    names: str
    is_own: bool = False


def state_word(key_counts: bool) -> str:
    """The state of a fleet in the output of --json."""
    return "encrypted" if key_counts else "locked"


class AccessReport(msgspec.Struct, frozen=True, kw_only=True):
    """Who can get in. While a fleet key `key_counts`, every holder of that can too. Only a
    process that `has_authority` knows the enrolled `machines`. `hand_made` says that the fleet has
    hand-made certificates, of which there is no list."""

    key_counts: bool
    has_authority: bool
    hand_made: bool
    tokens: list[TokenReport]
    keys: list[TrustedKey]
    machines: list[EnrolledMachine]


class StateRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of PUT /api/v1/state. It ends the fleet key, and with `new_authority` any authority. If
    that would shut a machine out, it needs `force`."""

    state: Literal["locked"]
    force: bool = False
    dry_run: bool = False
    new_authority: bool = False


class ShutOut(msgspec.Struct, frozen=True):
    """A machine that could not follow a new authority. `reason` continues its `name`."""

    kind: Literal["machine"]
    name: str
    host: str
    reason: str


class StateReport(msgspec.Struct, frozen=True, kw_only=True):
    """Whether a fleet key counts, as far as this process knows. `shut_out` answers a StateRequest.
    `lifetimes` says what ends there; the answer to a change has none."""

    key_counts: bool
    shut_out: tuple[ShutOut, ...] = ()
    lifetimes: LifetimesReport | None = None
    is_replaced: bool = False
    """Whether the request has replaced the authority."""
    overlap_s: float = 0.0
    """For how long connected machines still accept the certificates of a replaced authority."""


class IssuersReport(msgspec.Struct, frozen=True):
    """Answer of GET /api/v1/issuers. `addresses` are those of the issuers that a node knows of, as
    HOST:PORT; empty at an issuer. A process that `signs` versions takes changes by itself."""

    addresses: Annotated[tuple[str, ...], msgspec.Meta(max_length=64)] = ()
    signs: bool = True


class EvictionRequest(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """Body of POST /api/v1/evictions. `peer`: all digits of a node's peer id, or the half of one
    that a user's certificate names. It may be the id of a join token, which evicts the machines
    that came with it. If it is evicted `alone`, no other token or machine ends. A `dry_run` only
    reports."""

    peer: Annotated[str, msgspec.Meta(pattern=r"^([0-9a-f]{16}){0,2}\Z", max_length=32)] = ""
    name: Annotated[str, msgspec.Meta(max_length=64)] = ""
    alone: bool = False
    dry_run: bool = False


class EvictionReport(msgspec.Struct, frozen=True, kw_only=True):
    """What `node`, the process that got the request, did. `renews`: whether it issues certificates,
    and none to that peer any more. `revoked` are the ids of the tokens that ended with the peer,
    and `turns` says that the datagram key is replaced. `neighbours` have enrolled from the same
    address, and are not evicted."""

    node: PeerText
    renews: bool = False
    revoked: tuple[str, ...] = ()
    turns: bool = False
    neighbours: tuple[PeerText, ...] = ()
    machines: tuple[EnrolledMachine, ...] = ()
    """The enrolled machines that end: the peer, or those that came with a join token."""
    left: int = 0
    """How many more came with that token. The same request evicts the next of them."""
    ending: tuple[TokenReport, ...] = ()
    """The tokens in `revoked`, as they were before."""
    kept: tuple[TokenReport, ...] = ()
    """Valid tokens that stay, although the peer has them or has made them."""
    unknown: bool = False
    """Whether this process has the list of enrolled machines, and has never heard of the peer."""
