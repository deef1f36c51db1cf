"""The swarms that this node takes part in, and their manifests.

This is the only module that opens and closes swarms, and it does so only for the runner of the
artifacts' state machines (strew.agent.artifacts.running.runner). Everybody else only reads here.
"""

from __future__ import annotations

from msgspec import Struct

from strew.agent.driver import Driver
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.discovery.announce.protocol import Peer
from strew.lifecycle.messages import Terms
from strew.logs import Logger
from strew.node import PeersNamed, SourceNamed
from strew.protocol.messages import (
    BecameOrigin,
    ChunksFound,
    ChunksWanted,
    Closed,
    NoticeChanged,
    Opened,
    PeerId,
    Withheld,
    swarm_key_of,
)
from strew.security.trust.notice import Notice, encode_notice

_log = Logger(__name__)


class ReadPosition(Struct, eq=False):
    """The offset at which a program on this machine reads an artifact."""

    artifact: ArtifactId
    offset_bytes: int


class Swarms:
    """The open swarms of a process."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self.manifests: dict[int, Manifest] = {}
        """The manifests of the open swarms, by swarm key."""
        self.unlisted: set[ArtifactId] = set()
        """The artifacts of the open swarms that are not listed."""
        self.withheld: set[ArtifactId] = set()
        """The artifacts whose swarms are not announced; see `withhold`."""
        self._waiting: dict[ArtifactId, set[ReadPosition]] = {}
        """The positions of the programs that have had to wait for a chunk."""
        self._notices: dict[str, Notice] = {}
        """The notices of the artifacts that are about to be published."""

    def __contains__(self, artifact: ArtifactId) -> bool:
        return swarm_key_of(artifact) in self.manifests

    # --- for the runner --------------------------------------------------------------------------

    def open(
        self, manifest: Manifest, have: Bitfield, terms: Terms, counters: dict[str, int]
    ) -> None:
        """Join the swarm of an artifact. Its `counters` go on from those of an earlier swarm."""
        artifact = manifest.id
        self.manifests[swarm_key_of(artifact)] = manifest
        (self.unlisted.discard if terms.listed else self.unlisted.add)(artifact)
        notice, reference = self._keep_notice(artifact, terms.notice)
        self._driver.tell(
            Opened(
                artifact,
                manifest.lengths,
                have,
                terms.origin,
                terms.sources,
                terms.only_sources,
                notice,
                reference,
                listed=terms.listed,
                traffic=counters,
            )
        )
        if artifact in self._waiting:
            self._tell_wanted(artifact)

    def change(self, artifact: ArtifactId, before: Terms, terms: Terms) -> None:
        """Give an open swarm another notice, more sources, or this node as its origin."""
        if terms.notice != before.notice:
            self._driver.tell(NoticeChanged(artifact, *self._keep_notice(artifact, terms.notice)))
        if terms.origin and not before.origin:
            self._driver.tell(BecameOrigin(artifact))
        for source in terms.sources:
            if source not in before.sources:
                self._driver.tell(SourceNamed(artifact, source))

    def close(self, artifact: ArtifactId, *, is_void: bool = False) -> None:
        """Leave the swarm of an artifact. With `is_void`, peers are told that no name will follow
        its notice."""
        self._driver.tell(Closed(artifact, is_void and artifact in self._notices))
        self.manifests.pop(swarm_key_of(artifact), None)
        self._notices.pop(artifact, None)
        self.unlisted.discard(artifact)

    def name_peers(self, artifact: ArtifactId, peers: tuple[Peer, ...]) -> None:
        """Tell an open swarm of machines that take part in it."""
        if peers and artifact in self:
            self._driver.tell(PeersNamed(artifact, peers))

    def _keep_notice(self, artifact: ArtifactId, notice: Notice | None) -> tuple[bytes, str]:
        """Remember or forget the notice of an artifact. Returns the encoded notice and its name,
        for events."""
        if notice is None:
            self._notices.pop(artifact, None)
            return b"", ""
        self._notices[artifact] = notice
        return encode_notice(notice), notice.record.reference

    # --- for everybody ---------------------------------------------------------------------------

    def offer(self, artifact: ArtifactId, have: Bitfield) -> None:
        """Tell the swarm of an artifact of stored chunks that came from no peer."""
        part = self._driver.participation(swarm_key_of(artifact))
        new = have.bits & ~part.swarm.have.bits if part is not None else 0
        if new:
            self._driver.tell(ChunksFound(swarm_key_of(artifact), tuple(Bitfield(have.size, new))))

    def withdraw_report(self, artifact: ArtifactId) -> None:
        """Stop announcing the state of an artifact that is in no swarm, such as its failure."""
        if artifact not in self:
            self._driver.tell(Closed(artifact))

    def withhold(self, artifacts: set[ArtifactId]) -> None:
        """Announce all listed swarms but these, which go on for the peers that they have."""
        for artifact in sorted(self.withheld | artifacts):
            self._driver.tell(Withheld(artifact, artifact in artifacts))
        self.withheld = artifacts

    def listed(self) -> set[ArtifactId]:
        """The artifacts of the open swarms that trackers and gossip know of."""
        return {manifest.id for manifest in self.manifests.values()} - self.unlisted

    def upcoming(self, artifact: str) -> str:
        """The name in the notice of an artifact; empty if it has none."""
        notice = self._notices.get(artifact)
        return notice.record.reference if notice is not None else ""

    def has_all(self, artifact: ArtifactId) -> bool:
        """Whether this node is in the swarm of an artifact, and has all its chunks."""
        part = self._driver.participation(swarm_key_of(artifact))
        return part is not None and part.swarm.have.complete

    def is_origin(self, artifact: ArtifactId) -> bool:
        """Whether this node is an origin of the artifact, perhaps a filling one."""
        part = self._driver.participation(swarm_key_of(artifact))
        return part is not None and part.origin

    def is_announced(self, artifact: ArtifactId) -> bool:
        """Whether this node is in the swarm of an artifact, and not only by a notice or for its
        cache."""
        is_listed = artifact in self and artifact not in self.unlisted
        return is_listed and (artifact not in self._notices or self.is_origin(artifact))

    def neighbours(self, artifact: ArtifactId) -> list[PeerId]:
        """The connected peers in the swarm of an artifact."""
        part = self._driver.participation(swarm_key_of(artifact))
        return list(part.swarm.neighbours) if part is not None else []

    def serves_all(self, artifact: ArtifactId) -> bool:
        """Whether this node is an origin of the artifact and has all of it, in a listed swarm."""
        part = self._driver.participation(swarm_key_of(artifact))
        is_origin = part is not None and part.swarm.have.complete and part.origin
        return is_origin and artifact not in self.unlisted

    def lacks(self, artifact: ArtifactId, index: int) -> bool:
        """Whether this node is in the swarm of an artifact, and does not have a chunk."""
        part = self._driver.participation(swarm_key_of(artifact))
        return part is not None and index not in part.swarm.have

    def is_only_at_peer(self, artifact: ArtifactId, index: int) -> bool:
        """Whether this node lacks a chunk that a neighbour has."""
        part = self._driver.participation(swarm_key_of(artifact))
        if part is None or index in part.swarm.have:
            return False
        return any(index in neighbour.have for neighbour in part.swarm.neighbours.values())

    def is_requested(self, artifact: ArtifactId) -> bool:
        """Whether a connected peer still lacks some of an artifact. That peer holds it."""
        part = self._driver.participation(swarm_key_of(artifact))
        neighbours = part.swarm.neighbours.values() if part is not None else ()
        return any(not neighbour.have.complete for neighbour in neighbours)

    def counters(self, artifact: ArtifactId) -> dict[str, int]:
        """The bytes that an artifact's swarm has moved, as `open` takes them."""
        part = self._driver.participation(swarm_key_of(artifact))
        return part.swarm.traffic() if part is not None else {}

    def traffic(self, artifact: ArtifactId) -> dict[str, int]:
        """The counters of an artifact's swarm; empty if this node is not in it."""
        part = self._driver.participation(swarm_key_of(artifact))
        if part is None:
            return {}
        have = part.swarm.have
        return {
            "have_chunks": have.count,
            "chunk_count": have.size,
            "neighbours": len(part.swarm.neighbours),
            **part.swarm.traffic(),
        }

    def reason(self, artifact: ArtifactId) -> str:
        """Why the download of an artifact makes no progress; empty while it does."""
        part = self._driver.participation(swarm_key_of(artifact))
        return part.reason if part is not None else ""

    # --- programs that read ----------------------------------------------------------------------

    def wait_at(self, position: ReadPosition) -> None:
        """Request first the chunks that follow the offset of a waiting program, until
        `end_wait`."""
        waiting = self._waiting.setdefault(position.artifact, set())
        if position not in waiting:
            waiting.add(position)
            self._tell_wanted(position.artifact)

    def end_wait(self, position: ReadPosition) -> None:
        """Stop preferring the chunks at the position of a program that has stopped reading."""
        waiting = self._waiting.get(position.artifact, set())
        if position in waiting:
            waiting.remove(position)
            if not waiting:
                del self._waiting[position.artifact]
            self._tell_wanted(position.artifact)

    def _tell_wanted(self, artifact: ArtifactId) -> None:
        key = swarm_key_of(artifact)
        manifest = self.manifests.get(key)
        if manifest is not None:
            offsets = (position.offset_bytes for position in self._waiting.get(artifact, ()))
            at = {index for offset in offsets for index in manifest.chunks_of(offset, 1)}
            self._driver.tell(ChunksWanted(key, tuple(sorted(at))))
