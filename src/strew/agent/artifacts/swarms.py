"""The swarms that this node takes part in, and their manifests."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from strew.agent.driver import Driver
from strew.content.bitfield import Bitfield
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.protocol.messages import (
    ChunksFound,
    ChunksWanted,
    Closed,
    NoticeChanged,
    Opened,
    PeerId,
    swarm_key_of,
)
from strew.security.trust.notice import Notice, encode_notice


@dataclass(slots=True, eq=False)
class Use:
    """A program on this machine reads an artifact, and is at this offset."""

    artifact: ArtifactId
    offset_bytes: int = 0
    is_known: bool = False
    """Whether it has had to wait, so that the swarm is told of it."""


class Swarms:
    """One for each agent."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self.manifests: dict[int, Manifest] = {}
        """By key of the swarm."""
        self.unlisted: set[ArtifactId] = set()
        """The artifacts of the open swarms that are not listed."""
        self._uses: dict[ArtifactId, set[Use]] = {}
        self._notices: dict[str, Notice] = {}
        """By artifact, of those that are about to be published."""

    def __contains__(self, artifact: ArtifactId) -> bool:
        return swarm_key_of(artifact) in self.manifests

    def open(
        self,
        manifest: Manifest,
        have: Bitfield,
        *,
        origin: bool = False,
        sources: tuple[tuple[str, int], ...] = (),
        only_sources: bool = False,
        notice: Notice | None = None,
        listed: bool = True,
        counters: dict[str, int] | None = None,
    ) -> None:
        """Join the swarm of an artifact, or update what this node has of it."""
        self.manifests[swarm_key_of(manifest.id)] = manifest
        if listed:
            self.unlisted.discard(manifest.id)
        else:
            self.unlisted.add(manifest.id)
        self._driver.tell(
            Opened(
                *(manifest.id, manifest.wire_lengths(), have, origin, sources, only_sources),
                *self._keep_notice(manifest.id, notice),
                listed=listed,
                traffic=counters or {},
            )
        )
        if manifest.id in self._uses:
            self._tell_wanted(manifest.id)

    def set_notice(self, artifact: ArtifactId, notice: Notice | None) -> None:
        """Set the notice that an open swarm passes on; None: its name has come."""
        if artifact in self and self._notices.get(artifact) != notice:
            self._driver.tell(NoticeChanged(artifact, *self._keep_notice(artifact, notice)))

    def _keep_notice(self, artifact: ArtifactId, notice: Notice | None) -> tuple[bytes, str]:
        """Returns the notice and its name, as events have them."""
        if notice is None:
            self._notices.pop(artifact, None)
            return b"", ""
        self._notices[artifact] = notice
        return encode_notice(notice), notice.record.reference

    def upcoming(self, artifact: str) -> str:
        """The name in the notice of an artifact; empty if it has none."""
        notice = self._notices.get(artifact)
        return notice.record.reference if notice is not None else ""

    def found(self, artifact: ArtifactId, have: Bitfield) -> None:
        """The store has these chunks, of which some came from no peer."""
        part = self._driver.participation(swarm_key_of(artifact))
        new = have.bits & ~part.swarm.have.bits if part is not None else 0
        if new:
            self._driver.tell(ChunksFound(swarm_key_of(artifact), tuple(Bitfield(have.size, new))))

    def seed(self, manifest: Manifest, *, origin: bool) -> None:
        """Join the swarm of an artifact that is complete here."""
        self.open(manifest, Bitfield.full(manifest.chunk_count), origin=origin)

    def close(self, artifact: ArtifactId, *, is_void: bool = False) -> None:
        """Leave the swarm of an artifact; its data stays in the store. `is_void`: its notice, if it
        has one, will be followed by no name."""
        self._driver.tell(Closed(artifact, is_void and artifact in self._notices))
        self.manifests.pop(swarm_key_of(artifact), None)
        self._notices.pop(artifact, None)
        self.unlisted.discard(artifact)

    def is_origin(self, artifact: ArtifactId) -> bool:
        """Whether this node is an origin of the artifact, perhaps a filling one."""
        part = self._driver.participation(swarm_key_of(artifact))
        return part is not None and part.origin

    def is_filling(self, artifact: ArtifactId) -> bool:
        """Whether this node is an origin of the artifact, and lacks chunks or has a notice."""
        is_unfinished = artifact in self._notices or not self.serves_all(artifact)
        return self.is_origin(artifact) and is_unfinished and artifact not in self.unlisted

    def is_held(self, artifact: ArtifactId) -> bool:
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
        """Whether a program reads an artifact, or a connected peer still lacks some of it."""
        part = self._driver.participation(swarm_key_of(artifact))
        neighbours = part.swarm.neighbours.values() if part is not None else ()
        return artifact in self._uses or any(not other.have.complete for other in neighbours)

    def requested(self, among: Iterable[ArtifactId] | None = None) -> frozenset[ArtifactId]:
        """All these artifacts; of those that only peers lack, the ones `among` these."""
        opened = (manifest.id for manifest in self.manifests.values()) if among is None else among
        return frozenset((*self._uses, *filter(self.is_requested, opened)))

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

    @contextmanager
    def use(self, artifact: ArtifactId) -> Iterator[Use]:
        """While this lasts, the artifact is not deleted for space, and its swarm stays open."""
        use = Use(artifact)
        self._uses.setdefault(artifact, set()).add(use)
        try:
            yield use
        finally:
            self._end_use(use)

    def move(self, use: Use, artifact: ArtifactId) -> None:
        """The program goes on in another artifact, if this is one."""
        if use.artifact != artifact:
            self._end_use(use)
            use.artifact, use.is_known = artifact, False
            self._uses.setdefault(artifact, set()).add(use)

    def want(self, use: Use) -> None:
        """The program waits: request first what follows its offset."""
        if not use.is_known:
            use.is_known = True
            self._tell_wanted(use.artifact)

    def _end_use(self, use: Use) -> None:
        uses = self._uses[use.artifact]
        uses.discard(use)
        if not uses:
            del self._uses[use.artifact]
        if use.is_known:
            self._tell_wanted(use.artifact)

    def _tell_wanted(self, artifact: ArtifactId) -> None:
        key = swarm_key_of(artifact)
        manifest = self.manifests.get(key)
        if manifest is not None:
            waiting = (use for use in self._uses.get(artifact, ()) if use.is_known)
            at = {index for use in waiting for index in manifest.chunks_of(use.offset_bytes, 1)}
            self._driver.tell(ChunksWanted(key, tuple(sorted(at))))
