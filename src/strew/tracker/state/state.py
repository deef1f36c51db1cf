"""The state of a tracker: the interface, and the backend in memory.

The *catalogue* (manifests, names, versions) is as durable as the backend says in its docstring. The
*leases* are in memory in every backend (strew.tracker.state.leases). All methods are synchronous
and may be called from any thread; none takes longer than one small disk write, except those that
move a manifest.
"""

import random
import threading
from collections.abc import Iterable, Sequence
from contextlib import AbstractContextManager
from itertools import chain, filterfalse, islice
from typing import Protocol

from strew.content.digest import ArtifactId
from strew.discovery.announce.naming import REFERENCES_MAX
from strew.discovery.announce.records import (
    ArtifactFacts,
    Candidate,
    NodeRecord,
    PutPublication,
    RegistryView,
    Write,
)
from strew.errors import DeniedError
from strew.protocol.envelope import is_lasting
from strew.protocol.messages import PeerId
from strew.protocol.name_index import NameIndex
from strew.protocol.publication import Publication, ReferenceText
from strew.tracker.state.leases import NodeLeases

ARTIFACTS_MAX = 10_000
"""Manifests a tracker keeps. At the 100 to 200 kB of a usual one that is 2 GB on disk."""

NAMED_WITHIN_S = 600.0
"""For this time a new manifest may still get its name, so it does not give way to another."""


Positioned = tuple[int, Publication]
"""A name with its position in the order in which this tracker sends names: its version, or a higher
number if it was taken over after later ones."""


class Overtaken(Exception):
    """Another tracker has changed names since this decision: decide again."""


class StateStore(RegistryView, Protocol):
    """The interface to a tracker's state. Reading is RegistryView's; this adds writing and what the
    API lists."""

    names: NameIndex
    """All names, withdrawn ones included, each at its position. Only `apply` changes it."""

    def apply(self, writes: Sequence[Write], after: int | None = None) -> None:
        """Carry out the writes of one decision, names first. When it returns, names are as safe as
        the backend promises. Raises DiskError if they could not be stored: then nothing has
        changed. Above REFERENCES_MAX the names that were withdrawn first are dropped; DeniedError
        if there are none. `after` is the last version when names were decided on: Overtaken if
        there is a later one."""

    def put_manifest(self, facts: ArtifactFacts, raw: bytes) -> bool:
        """Keep a manifest that was verified against its id; False if it was known. DiskError,
        or DeniedError over ARTIFACTS_MAX when nothing unnamed can make room."""

    def artifacts(self) -> list[ArtifactFacts]:
        """All artifacts, oldest first."""

    def publications(self) -> list[Publication]:
        """All names, lowest version first, without withdrawn ones."""

    def names_of(self, artifact: ArtifactId) -> list[Publication]:
        """The references that name `artifact`, lowest version first."""

    def prune(self, before_s: float) -> list[ArtifactId]:
        """Forget manifests added before `before_s` that no reference names and no node is in the
        swarm of; returns them."""

    def close(self) -> None:
        """Release what the backend has open. Nothing may be called afterwards."""


class MemoryState:
    """StateStore in memory: nothing survives the process. For tests, simulations and
    laboratories, and the working copy of the other backends."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        """Locks the working copy in memory; never while a disk is written."""
        self._catalogue_lock: AbstractContextManager[object] = threading.RLock()
        """Locks a change of the catalogue, disk included; taken before `_lock`."""
        self._leases = NodeLeases()
        self._facts: dict[ArtifactId, ArtifactFacts] = {}
        self._raw: dict[ArtifactId, bytes] = {}
        self.names = NameIndex(self._lock)
        self._last_version = 0

    # --- the catalogue ---

    def put_manifest(self, facts: ArtifactFacts, raw: bytes) -> bool:
        with self._catalogue_lock:
            if facts.artifact in self._facts:
                return False
            self._free_capacity(facts.added_s)
            self._keep_manifest(facts, raw)
            with self._lock:
                self._facts[facts.artifact] = facts
            return True

    def manifest(self, artifact: ArtifactId) -> bytes | None:
        return self._raw.get(artifact)

    def facts(self, artifact: ArtifactId) -> ArtifactFacts | None:
        return self._facts.get(artifact)

    def artifacts(self) -> list[ArtifactFacts]:
        with self._lock:
            return list(self._facts.values())

    def publication(self, reference: ReferenceText) -> Publication | None:
        return self.names.get(reference)

    def publications(self) -> list[Publication]:
        return self.names.present()

    def publications_since(self, version: int, limit: int) -> list[Publication]:
        return [publication for _, publication in self.positioned_since(version, limit)]

    def positioned_since(self, position: int, limit: int) -> list[Positioned]:
        return self.names.positioned_since(position, limit)

    def names_of(self, artifact: ArtifactId) -> list[Publication]:
        return self.names.of_artifact(artifact)

    def names_of_file(self, name: str) -> list[Publication]:
        return self.names.of_file(name)

    def last_version(self) -> int:
        return self._last_version

    def prune(self, before_s: float) -> list[ArtifactId]:
        with self._catalogue_lock:
            with self._lock:
                gone = [
                    facts.artifact
                    for facts in self._facts.values()
                    if facts.added_s < before_s
                    and not self.names.has_artifact(facts.artifact)
                    and not self._leases.members(facts.artifact)
                ]
            self._forget_manifests(gone)
            with self._lock:
                for artifact in gone:
                    del self._facts[artifact]
            return gone

    # --- leases ---

    def node(self, peer: PeerId) -> NodeRecord | None:
        return self._leases.node(peer)

    def nodes(self) -> Iterable[NodeRecord]:
        with self._lock:
            return list(self._leases.nodes())

    def node_count(self) -> int:
        return self._leases.node_count()

    def expired(self, now: float) -> list[PeerId]:
        with self._lock:
            return self._leases.expired(now)

    def candidates(
        self, artifact: ArtifactId, zone: str, limit: int, rng: random.Random
    ) -> list[Candidate]:
        with self._lock:
            return self._leases.candidates(artifact, zone, limit, rng)

    def nearby(self, record: NodeRecord) -> list[NodeRecord]:
        with self._lock:
            return self._leases.nearby(record)

    def has_complete(self, artifact: ArtifactId) -> bool:
        return self._leases.has_complete(artifact)

    # --- writing ---

    def apply(self, writes: Sequence[Write], after: int | None = None) -> None:
        names = [write.publication for write in writes if isinstance(write, PutPublication)]
        if names:
            self._apply_names(names, after)
        with self._lock:
            for write in writes:
                if not isinstance(write, PutPublication):
                    self._leases.apply(write)

    def _apply_names(self, publications: list[Publication], after: int | None) -> None:
        with self._catalogue_lock:
            if after is not None and after != self._last_version:
                raise Overtaken
            gone = self._too_many({p.reference for p in publications})
            positioned = self._positioned(publications)
            self._keep_publications(positioned, gone)
            with self._lock:
                for publication in gone:
                    self.names.remove(publication.reference)
                for position, publication in positioned:
                    self._name(position, publication)

    def close(self) -> None:
        """As StateStore.close."""

    # --- what a backend on disk does differently ---

    def _keep_manifest(self, facts: ArtifactFacts, raw: bytes) -> None:
        self._raw[facts.artifact] = raw

    def _keep_publications(self, positioned: list[Positioned], gone: list[Publication]) -> None:
        pass

    def _forget_manifests(self, artifacts: list[ArtifactId]) -> None:
        for artifact in artifacts:
            del self._raw[artifact]

    # --- the working copy ---

    def _positioned(self, publications: list[Publication]) -> list[Positioned]:
        """Give each publication a position after all others."""
        positioned: list[Positioned] = []
        last = self._last_version
        for publication in publications:
            last = max(last + 1, publication.version)
            positioned.append((last, publication))
        return positioned

    def _name(self, position: int, publication: Publication) -> None:
        """Put a publication in its position, which is the last one."""
        assert position > self._last_version
        self.names.put_at(publication, position)
        self._last_version = position

    def _too_many(self, given: set[ReferenceText]) -> list[Publication]:
        """The names to drop to make room for these: those that were withdrawn first. Evictions and
        the lock go last."""
        new = sum(self.names.get(reference) is None for reference in given)
        over = len(self.names) + new - REFERENCES_MAX
        if over <= 0:
            return []
        gone = [p for p in self.names.withdrawn() if p.reference not in given]
        if over > len(gone):
            raise DeniedError(f"too many versions: this tracker keeps at most {REFERENCES_MAX}")
        return [*islice(chain(filterfalse(is_lasting, gone), filter(is_lasting, gone)), over)]

    def _free_capacity(self, now_s: float) -> None:
        """At the limit, forget manifests without a name: those that no node has, or else the
        oldest, which nodes can still send."""
        if len(self._facts) < ARTIFACTS_MAX or self.prune(float("inf")):
            return
        for facts in self.artifacts():
            if facts.added_s < now_s - NAMED_WITHIN_S and not self.names.has_artifact(
                facts.artifact
            ):
                self._forget_manifests([facts.artifact])
                with self._lock:
                    del self._facts[facts.artifact]
                return
        raise DeniedError(
            f"this tracker keeps {ARTIFACTS_MAX} artifacts, and all of them are in use",
            hint="remove old versions with 'strew rm', or set --keep",
        )
