"""The state of a tracker: nodes with their leases, artifacts and names.

Decisions read it through `RegistryView`, and return the writes that change it. Times are unix
seconds of a clock that does not jump.
"""

from __future__ import annotations

import math
import random
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Literal, NamedTuple, Protocol

import msgspec

from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import Handout, Holding, MachineFacts, Peer
from strew.limits.token_bucket import TokenBucket
from strew.protocol.addresses import is_routable
from strew.protocol.messages import PeerId
from strew.protocol.prefetches import image_size_in
from strew.protocol.publication import Publication, ReferenceText
from strew.protocol.releases import ON_DISK, Deployment
from strew.telemetry.site_map import SiteLinks


class TrackedHolding(msgspec.Struct, frozen=True):
    """A holding as last announced, with values derived from several announces.

    `done_at_s` is when it was first reported complete. None if it is not complete, or already was
    in the node's first announce."""

    holding: Holding
    received_bytes_per_s: float = 0.0
    sent_bytes_per_s: float = 0.0
    done_at_s: float | None = None


class Rival(msgspec.Struct, frozen=True):
    """Another address that announced with the id of a known node, for the first time at `at_s`."""

    host: str
    at_s: float


@dataclass(frozen=True, slots=True)
class NodeRecord:
    """A node and its lease. `swarms` are artifacts that it has or wants, or of which it was just
    notified. `rival` is its previous address, or another one that claims the same id."""

    peer: Peer
    follows: tuple[str, ...]
    holdings: Mapping[ArtifactId, TrackedHolding]
    wants: tuple[ArtifactId, ...]
    swarms: frozenset[ArtifactId]
    seen: int
    since_s: float
    heard_s: float
    lease_until_s: float
    allowance: TokenBucket
    rival: Rival | None = None
    deployment: Deployment | None = None
    machine: MachineFacts | None = None
    announced_here: bool = True
    """False if the last announce went to another tracker, even if that one has died since."""
    stream: str = ""
    """Id of the event stream in its last announce."""
    site_links: SiteLinks | None = None
    is_silent: bool = False
    """Whether its event stream has ended, or gossip has missed it, since its last announce."""
    seems_dead: bool = False
    """Whether a silent node is more than busy: its stream has ended, or gossip has given it up."""

    @property
    def is_elsewhere(self) -> bool:
        """Whether the node announces to another tracker, which is alive and keeps its lease."""
        return self.lease_until_s == math.inf

    @property
    def addresses(self) -> tuple[str, ...]:
        """The addresses that the node has announced, as far as others may be given them."""
        return tuple(filter(is_routable, self.machine.addresses)) if self.machine else ()

    def holds_all_of(self, artifact: ArtifactId) -> bool:
        """Whether the node reported all chunks of the artifact."""
        tracked = self.holdings.get(artifact)
        return tracked is not None and tracked.holding.complete

    def has_flushed(self, artifact: ArtifactId) -> bool:
        """Whether all of the artifact is on the node's disk. It need not be installed yet."""
        tracked = self.holdings.get(artifact)
        return tracked is not None and (
            tracked.holding.complete or tracked.holding.reason in ON_DISK
        )


@dataclass(frozen=True, slots=True)
class ArtifactFacts:
    """Properties of an artifact, from its manifest. One that stands for a container image has the
    size of that, and no name (strew.protocol.prefetches)."""

    artifact: ArtifactId
    name: str
    is_tree: bool
    size_bytes: int
    chunk_count: int
    manifest_bytes: int
    added_s: float

    @classmethod
    def from_manifest(cls, manifest: Manifest, added_s: float) -> ArtifactFacts:
        image_bytes = image_size_in(manifest.name)
        return cls(
            artifact=manifest.id,
            name=manifest.name if image_bytes is None else "",
            is_tree=manifest.is_tree,
            size_bytes=manifest.size_bytes if image_bytes is None else image_bytes,
            chunk_count=manifest.chunk_count,
            manifest_bytes=len(manifest.raw),
            added_s=added_s,
        )

    @classmethod
    def from_name(cls, publication: Publication) -> ArtifactFacts:
        """What a name alone says of its artifact."""
        return cls(
            artifact=publication.artifact,
            name=publication.name,
            is_tree=False,
            size_bytes=publication.size_bytes,
            chunk_count=publication.chunk_count,
            manifest_bytes=0,
            added_s=publication.published_s,
        )


class Candidate(NamedTuple):
    """A member of a swarm. `handed`: how often responses listed it."""

    peer: Peer
    complete: bool
    handed: int


# --- writes -------------------------------------------------------------------------------------


class PutNode(msgspec.Struct, frozen=True):
    """Store a node's record and its memberships in swarms, instead of earlier ones."""

    record: NodeRecord


class NoteRival(msgspec.Struct, frozen=True):
    """Store that another machine announced with this node's id and was rejected."""

    peer: PeerId
    rival: Rival


class DropNode(msgspec.Struct, frozen=True):
    """Delete a node and its memberships."""

    peer: PeerId


class CountListed(msgspec.Struct, frozen=True):
    """Count that a response listed these members of the swarm."""

    artifact: ArtifactId
    peers: tuple[PeerId, ...]


class Enrol(msgspec.Struct, frozen=True):
    """Add nodes to the swarm of an artifact, because they follow its new name."""

    artifact: ArtifactId
    peers: tuple[PeerId, ...]


class PutPublication(msgspec.Struct, frozen=True):
    """Store the new record of a name. It must be durable once applied."""

    publication: Publication


Write = PutNode | NoteRival | DropNode | CountListed | Enrol | PutPublication


class RegistryView(Protocol):
    """Read access to the state."""

    def node(self, peer: PeerId) -> NodeRecord | None:
        """The record of a node, even if its lease has ended."""

    def nodes(self) -> Iterable[NodeRecord]: ...

    def node_count(self) -> int:
        """Number of nodes that announce here."""

    def expired(self, now: float) -> list[PeerId]:
        """Nodes whose lease has ended."""

    def candidates(
        self, artifact: ArtifactId, zone: str, limit: int, rng: random.Random
    ) -> list[Candidate]:
        """Members of a swarm, without duplicates: up to `limit` random ones from the zone, from all
        members, and from those with the whole artifact."""

    def nearby(self, record: NodeRecord) -> list[NodeRecord]:
        """The nodes to which this one should keep links (strew.discovery.announce.nearby)."""

    def has_complete(self, artifact: ArtifactId) -> bool:
        """Whether any node has the whole artifact on its disk."""

    def facts(self, artifact: ArtifactId) -> ArtifactFacts | None:
        """Properties of an artifact; None if its manifest is unknown."""

    def manifest(self, artifact: ArtifactId) -> bytes | None: ...

    def publication(self, reference: ReferenceText) -> Publication | None:
        """The newest record of a name. It can be a withdrawal."""

    def names_of_file(self, name: str) -> list[Publication]:
        """The names of the artifacts with this file name, lowest version first."""

    def publications_since(self, version: int, limit: int) -> list[Publication]:
        """The records of `positioned_since`."""

    def positioned_since(self, position: int, limit: int) -> list[tuple[int, Publication]]:
        """Up to `limit` records, withdrawals included, that follow `position` in the order in which
        this tracker distributes names. Each comes with its own position."""

    def last_version(self) -> int:
        """The highest version and position so far; 0 if there is none."""


class Refused(msgspec.Struct, frozen=True):
    """A rejected request. `limited`: too many requests, retry after `retry_after_s`. `denied`: not
    permitted. `conflict`: not possible in the current state. `invalid`: the message breaks a
    rule."""

    kind: Literal["limited", "denied", "conflict", "invalid"]
    message: str
    hint: str = ""
    retry_after_s: float = 0.0


class Decision(msgspec.Struct, frozen=True):
    """The reply, the writes to apply, and the swarms whose members or progress changed."""

    reply: Handout | Publication | Refused | None
    writes: tuple[Write, ...] = ()
    changed: frozenset[ArtifactId] = frozenset()
