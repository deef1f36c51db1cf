"""Bodies of the HTTP routes for contents from outside: who reads them, and imports."""

from typing import Annotated, Literal

import msgspec

from strew.content.selection import PATTERNS_MAX
from strew.discovery.announce.protocol import Peer
from strew.protocol.publication import (
    ArtifactText,
    Count,
    PeerText,
)

PART_OF_MAX = 300
REPLY_BYTES_MAX = 64 << 10

_Key = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{64}\Z")]
_Sha256 = Annotated[str, msgspec.Meta(pattern=r"^([0-9a-f]{64})?\Z")]
_Version = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{1,64}\Z")]
_Patterns = Annotated[tuple[str, ...], msgspec.Meta(max_length=PATTERNS_MAX)]


class SourceReply(msgspec.Struct, frozen=True):
    """An answer of a source that is not the content, such as an error, for the programs that use
    the URL mirror."""

    status: Annotated[int, msgspec.Meta(ge=200, le=599)]
    headers: dict[str, str]
    body: Annotated[bytes, msgspec.Meta(max_length=REPLY_BYTES_MAX)]


class SourceRecord(msgspec.Struct, frozen=True, omit_defaults=True):
    """What the fleet knows of a content that one of its nodes reads from outside.

    `version` tells contents of the same address apart, `size_bytes` is None while unknown. `status`
    is that of an answer without content, with its `reason`, and with the `reply` itself if programs
    are to get that. `part_of` names the repository or the address for people. `checked_unix_s` is
    when the source last said that this is its content. It is 0 for a content that never changes,
    and where the time is not recorded. `ends` has the SHA-256 of the first and of the last
    bytes (strew.mirrors.engine.originals.END_BYTES), once the content is complete."""

    version: _Version
    size_bytes: Annotated[int, msgspec.Meta(ge=0)] | None = None
    headers: Annotated[dict[str, str], msgspec.Meta(max_length=16)] = {}
    sha256: _Sha256 = ""
    complete: bool = False
    status: Annotated[int, msgspec.Meta(ge=200, le=599)] = 200
    reason: Annotated[str, msgspec.Meta(max_length=300)] = ""
    part_of: Annotated[str, msgspec.Meta(max_length=PART_OF_MAX)] = ""
    checked_unix_s: Annotated[float, msgspec.Meta(ge=0)] = 0.0
    reply: SourceReply | None = None
    ends: Annotated[tuple[_Sha256, ...], msgspec.Meta(max_length=2)] = ()


ReadingAct = Literal["open", "follow", "claim", "read", "leave", "have"]

READER_KEYS_MAX = 64
LOST_MAX = 64
REPORTED_MAX = 256

FRESH_S = 60.0
"""How long, by default, the fleet uses a content without asking the source whether it has
changed."""

_ReaderKey = Annotated[bytes, msgspec.Meta(min_length=32, max_length=32)]


class ContentState(msgspec.Struct, frozen=True, omit_defaults=True):
    """A content from outside and its artifact: the provisional one while it is read, with the keys
    of its readers, then the final one. A small content has none until it is complete."""

    record: SourceRecord
    provisional: ArtifactText | None = None
    keys: Annotated[tuple[_ReaderKey, ...], msgspec.Meta(max_length=READER_KEYS_MAX)] = ()
    final: ArtifactText | None = None

    @property
    def is_read(self) -> bool:
        """Whether the content's reader has finished."""
        return self.final is not None


class CompleteContent(msgspec.Struct, frozen=True):
    """A content from outside that a node has in its store."""

    key: _Key
    record: SourceRecord
    final: ArtifactText


class ReadingRequest(msgspec.Struct, frozen=True, omit_defaults=True):
    """Body of POST /api/v1/readings. `key` is a digest of the content's address. The host of
    `node`, the caller, counts only if the request comes from the same machine.

    `open` asks for a content that is up to date, `follow` for the one that is known; both wait
    while its revision is `seen`. `claim` asks for the lease without waiting. `read` renews it and
    reports the `state`; `leave` ends it, with a `refusal` if the source failed, and `is_wrong` if
    its bytes were wrong or changed. `have` reports what is `held`, as any request may, and gets
    the state of `key` without waiting.

    The caller is in the swarm of `provisional`, which its reader may have `left`, and has all bytes
    if `is_whole`. It `verifies` them by digests that it knows itself. Seeds that are `lost` did
    not send to it. `read_bytes` came from the source since its last report. `of_tracker`: only a
    tracker is to answer. What the source said is up to date for `fresh_s`: the lower one of the
    reader and the asker counts.

    A reader that leaves `is_unanswered` if the source was away or out of its reach. A caller that
    `may_check` would rather ask the source itself after that than wait for its turn. A reader that
    leaves `is_unshared` if the source forbids sharing, so that the others need not take turns.

    A caller that `may_try` waits for a reader in another site, and offers to try the source. One
    that `is_faster` has reached the rate that it was told, and wants the lease."""

    node: Peer
    act: ReadingAct
    key: _Key = "0" * 64
    seen: int = 0
    state: ContentState | None = None
    refusal: SourceRecord | None = None
    is_wrong: bool = False
    held: Annotated[tuple[CompleteContent, ...], msgspec.Meta(max_length=REPORTED_MAX)] = ()
    provisional: ArtifactText | None = None
    is_whole: bool = False
    verifies: bool = False
    lost: Annotated[tuple[PeerText, ...], msgspec.Meta(max_length=LOST_MAX)] = ()
    left: PeerText | None = None
    read_bytes: Count = 0
    of_tracker: bool = False
    fresh_s: Annotated[float, msgspec.Meta(ge=0)] = FRESH_S
    is_unanswered: bool = False
    may_check: bool = False
    is_unshared: bool = False
    may_try: bool = False
    is_faster: bool = False


class ReadingReport(msgspec.Struct, frozen=True, omit_defaults=True):
    """`reads`: the caller has the lease. `peers` are nodes that have the content, or else its
    reader, and then others that are getting it. Without `state` and `refusal` the caller is to ask
    again. Another `table` than before does not know what the caller has.

    `checks`: the `state` is outdated, and a reader has got no answer from the source. The caller is
    to use that state only if it gets no answer either. A caller that gets `to_beat_bytes_per_s` is
    to try whether the source sends to it at that rate."""

    table: str = ""
    reads: bool = False
    checks: bool = False
    state: ContentState | None = None
    revision: int = 0
    peers: tuple[Peer, ...] = ()
    refusal: SourceRecord | None = None
    is_wrong: bool = False
    to_beat_bytes_per_s: Annotated[float, msgspec.Meta(ge=0)] = 0.0


# --- imports -------------------------------------------------------------------------------------

ADDRESS_CHARS_MAX = 4096


class ImportRequest(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """Body of POST /api/v1/imports and /api/v1/models: read what is at an address, so that it can
    be published. `job` is any number that the caller made up; a request that is repeated with it
    only tells the progress. `sha256` is what the file must have, `hf_cache` asks for a model as
    Hugging Face clients keep it. `file_name` replaces the name that the address gives it; for an
    image it is any text that tells pushes apart. `include` and `exclude` are the patterns of the
    flags of these names."""

    job: Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{32}\Z")]
    address: Annotated[str, msgspec.Meta(min_length=1, max_length=ADDRESS_CHARS_MAX)]
    sha256: Annotated[str, msgspec.Meta(pattern=r"^([0-9a-f]{64})?\Z")] = ""
    hf_cache: bool = False
    file_name: Annotated[str, msgspec.Meta(max_length=255)] = ""
    include: _Patterns = ()
    exclude: _Patterns = ()


class ImportReport(msgspec.Struct, frozen=True, kw_only=True):
    """How far that is. `artifact` is there when it is `done`, and `is_new` if it had to be read;
    `code`, `reason` and `hint` say why it `failed`. While it is read, it may spread as the
    artifact `provisional`, whose batches are signed by its first reader or by `readers`.
    `digest` is that of a container image. `left_out` has the first names in the paths of a model's
    files that were not selected. `warnings` name the patterns that matched nothing. `hub` is
    the hub from which a model is read. `outage` is the last error of a source that is being waited
    for."""

    stage: Literal["finding", "reading", "hashing", "done", "failed"] = "finding"
    size_bytes: int = 0
    have_bytes: int = 0
    artifact: ArtifactText | None = None
    is_new: bool = False
    code: str = ""
    reason: str = ""
    hint: str = ""
    provisional: ArtifactText | None = None
    readers: tuple[bytes, ...] = ()
    digest: str = ""
    left_out: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    hub: str = ""
    outage: str = ""


IMAGE_MIRROR_PATH = "_strew/mirror"
"""Below /v2/, where names that begin with _ are left to extensions. The query may name a
`repository`."""

CHECK_REPOSITORY = "strew-doctor/check"


class ImageMirror(msgspec.Struct, frozen=True):
    """What a node says about its mirror of images. `registries` are URLs by name. In each of them,
    the node itself has the image CHECK_REPOSITORY@`check_digest`. `served` and `refused` count the
    requests for manifests and blobs of one repository. `sources` are the mirrors and caches from
    which the node reads registries, and `state` is as `images` among the facts of its machine."""

    registries: dict[str, str]
    check_digest: str
    served: int = 0
    refused: int = 0
    sources: dict[str, str] = {}
    state: str = ""
