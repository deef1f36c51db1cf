"""Publication: the record of a name, and the types of fields in messages, with their limits.

Trackers, gossip and the dashboard use the same types, so that all accept the same values. Sizes are
bytes, times seconds.
"""

import contextlib
from collections.abc import Callable, Iterable
from typing import Annotated, Literal, TypeVar

import msgspec

from strew.content.digest import ArtifactId
from strew.content.name_patterns import PATTERN_CHARS_MAX, PATTERN_PATTERN
from strew.content.paths import NAME_PATTERN, printable
from strew.content.reference import REFERENCE_CHARS_MAX, REFERENCE_PATTERN
from strew.protocol.messages import PeerId
from strew.protocol.messages import ZoneText as ZoneText

HoldingState = Literal["seeding", "fetching", "paused", "failed"]
"""State of an artifact on a node. `seeding`: complete and installed."""

COUNT_MAX = (1 << 63) - 1
"""Largest number in a message, which is also the largest in an SQLite column."""

ArtifactText = Annotated[ArtifactId, msgspec.Meta(pattern=r"^blake3:[0-9a-f]{64}\Z", max_length=71)]
PeerText = Annotated[PeerId, msgspec.Meta(pattern=r"^[0-9a-f]{32}\Z", max_length=32)]
Port = Annotated[int, msgspec.Meta(ge=1, le=65535)]
Count = Annotated[int, msgspec.Meta(ge=0, le=COUNT_MAX)]
HostText = Annotated[str, msgspec.Meta(pattern=r"^[A-Za-z0-9_.:%-]*\Z", max_length=64)]
ReasonText = Annotated[str, msgspec.Meta(max_length=256)]
"""Free text, such as an error message; see `reason_text`. Escape it before showing it."""

PatternText = Annotated[
    str, msgspec.Meta(pattern=PATTERN_PATTERN, min_length=1, max_length=PATTERN_CHARS_MAX)
]
ReferenceText = Annotated[
    str, msgspec.Meta(pattern=REFERENCE_PATTERN, min_length=3, max_length=REFERENCE_CHARS_MAX)
]
"""``NAME:TAG``; see strew.content.reference."""

FileText = Annotated[str, msgspec.Meta(pattern=NAME_PATTERN, max_length=255)]
"""The name of a file or folder. A record has its text here; see strew.protocol.envelope."""

Seconds = Annotated[float, msgspec.Meta(ge=0.0, le=1e12)]

SIGNATURES_MAX = 4
"""Signatures of a publication: one by the publisher and one by the member key, and two of each
while a key is being replaced. More would not fit into a datagram."""

KeyIdText = Annotated[str, msgspec.Meta(pattern=r"^[0-9a-f]{16}\Z", max_length=16)]
"""The first 16 hex digits of a public key's SHA-256."""


class Signature(msgspec.Struct, frozen=True, array_like=True):
    """An Ed25519 signature. `key` helps to find the public key."""

    key: KeyIdText
    value: Annotated[bytes, msgspec.Meta(min_length=64, max_length=64)]


Signatures = Annotated[tuple[Signature, ...], msgspec.Meta(max_length=SIGNATURES_MAX)]


class Publication(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """The name of an artifact.

    `version` is unix milliseconds, and increases with each publication of any reference, also if a
    tracker has lost its state. Nodes refuse versions below the highest one that they saw. `name` is
    that of the published file or folder. After `expires_s` (unix time; 0: never) no fetch by the
    name begins. `signatures` are over all other fields; see strew.security.trust.record.
    `published_s` is when machines could begin to download: see `named_s`.
    """

    reference: ReferenceText
    artifact: ArtifactText
    version: Count
    size_bytes: Count
    chunk_count: Count
    published_s: Seconds
    name: FileText
    expires_s: Seconds = 0.0
    signatures: Signatures = ()


def reason_text(text: str) -> str:
    """Any text as a ReasonText. A file name in it may have bytes that no message can carry."""
    return printable(text)[:256]


T = TypeVar("T")


def parse_valid(entries: Iterable[msgspec.Raw], read: Callable[[msgspec.Raw], T]) -> list[T]:
    """Parse the entries of a list from several machines, and skip invalid ones."""
    found: list[T] = []
    for entry in entries:
        with contextlib.suppress(msgspec.ValidationError, UnicodeDecodeError):
            found.append(read(entry))
    return found


TAKEN_BACK_S = 1.0
"""`expires_s` of a record that withdraws a name. It is in the past, so nodes that do not know
withdrawals treat the name as expired."""


def is_withdrawn(publication: Publication) -> bool:
    """Whether the publication gives no name, but holds a record (strew.protocol.records). Nodes
    keep it until it is replaced, so that older ones cannot return."""
    return publication.expires_s == TAKEN_BACK_S


def rank(record: Publication) -> tuple[int, ArtifactId]:
    """Sort key: of two records of one name the greater one is newer, on all machines."""
    return (record.version, record.artifact)


def is_renewal(record: Publication, before: Publication | None) -> bool:
    """Whether a record only gives new signatures to the name `before`, so that nothing is to be
    transferred for it."""
    if before is None or is_withdrawn(before) or is_withdrawn(record):
        return False
    is_same = (record.artifact, record.published_s) == (before.artifact, before.published_s)
    return is_same and record.expires_s > before.expires_s


def named_s(published_s: float, version: int, now_s: float) -> float:
    """When a name was given, in unix time. `published_s` is earlier after a notice, or if the clock
    of the publisher was behind; `version` is the time in milliseconds too, and above that of the
    name before."""
    numbered_s = version / 1000
    return max(published_s, numbered_s) if numbered_s <= now_s else published_s


Admits = Callable[[Publication], bool]
"""Whether a publication is trusted. Others are neither stored nor forwarded."""


def admit_all(_publication: Publication) -> bool:
    """Trust every publication; for simulations."""
    return True
