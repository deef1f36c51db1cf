"""What an artifact consists of, and what it has in common with other versions of its name.

A machine that has one version fetches only the chunks of the next that it lacks: how much two
versions share is how little an update costs. Versions are the artifacts of other tags of the same
NAME, and those in this node's store that were published under the same file name before.
"""

from __future__ import annotations

import contextlib
import heapq
from collections.abc import Callable, Iterable, Sequence
from typing import Final

from aiohttp import web

from strew.api.formats.values import ContentsEntry, ContentsReport, ContentsVersion
from strew.api.handlers.fleet import Fleet
from strew.api.server.gate import Handler
from strew.api.server.parsing import parse_manifest
from strew.api.server.responses import json_response
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.content.paths import printable
from strew.discovery.announce.patterns import name_of
from strew.errors import NotFoundError, PeerError
from strew.protocol.publication import Publication, ReferenceText
from strew.store.disk import DiskStore
from strew.tasks import in_thread

FILES_MAX: Final = 2000
"""Most entries in a report, the largest files first, some 200 kB. Lower: the search of the
dashboard finds less; higher: browsers become slow. `strew show` lists all."""

VERSIONS_MAX: Final = 16
"""Most versions compared, the newest first; a large manifest takes some 10 ms."""


class ContentHandlers:
    """Reads manifests from the store, else from `catalogue`, that of a tracker in this process. The
    manifest of the requested artifact may also come from another node."""

    def __init__(
        self,
        store: DiskStore,
        fleet: Fleet,
        catalogue: Callable[[ArtifactId], bytes | None] | None = None,
    ) -> None:
        self._store = store
        self._fleet = fleet
        self._catalogue = catalogue

    def handlers(self) -> dict[str, Handler]:
        """The handlers, by their `op` in strew.security.access.routes."""
        return {"contents": self._answer}

    async def _answer(self, request: web.Request) -> web.Response:
        artifact = parse_artifact_id(request.match_info["id"])
        try:
            manifest = await in_thread(self.manifest, artifact)  # it may have 64 MiB
        except NotFoundError:
            manifest = await parse_manifest(await self._fleet.manifest(artifact))
        names = self._fleet.names()
        return json_response(await in_thread(self.report, manifest, names))

    def manifest(self, artifact: ArtifactId) -> Manifest:
        """The manifest of an artifact. Raises NotFoundError unless this process keeps it."""
        with contextlib.suppress(NotFoundError):
            return self._store.manifest(artifact)
        raw = self._catalogue(artifact) if self._catalogue is not None else None
        if raw is None:
            raise NotFoundError(f"no manifest of {artifact} is kept here")
        return Manifest.parse(raw)

    def report(self, manifest: Manifest, names: list[Publication]) -> ContentsReport:
        """The report of one artifact; `names` are all that are known. Reads manifests from disk."""
        return ContentsReport(
            artifact=manifest.id,
            name=manifest.name,
            is_tree=manifest.is_tree,
            size_bytes=manifest.size_bytes,
            chunk_count=manifest.chunk_count,
            chunk_average_bytes=manifest.params.average_bytes,
            manifest_bytes=len(manifest.raw),
            references=tuple(
                record.reference for record in names if record.artifact == manifest.id
            ),
            entry_count=len(manifest.entries),
            entries=_largest(manifest.entries),
            versions=tuple(self._versions(manifest, names)),
        )

    def _versions(self, manifest: Manifest, names: list[Publication]) -> Iterable[ContentsVersion]:
        """The other versions of an artifact, newest first."""
        own = {name_of(record.reference) for record in names if record.artifact == manifest.id}
        at_s = {
            stored.artifact: stored.added_unix_s
            for stored in self._store.artifacts()
            if stored.name == manifest.name
        }
        at_s |= {
            record.artifact: record.published_s
            for record in names
            if name_of(record.reference) in own
        }
        at_s.pop(manifest.id, None)
        for artifact in sorted(at_s, key=lambda version: at_s[version], reverse=True)[
            :VERSIONS_MAX
        ]:
            # skip versions whose manifest is not here or damaged
            with contextlib.suppress(NotFoundError, PeerError):
                other = self.manifest(artifact)
                references = tuple(
                    record.reference for record in names if record.artifact == artifact
                )
                yield _version(manifest, other, references, at_s[artifact])


def _largest(entries: Sequence[Entry]) -> tuple[ContentsEntry, ...]:
    kept: Iterable[Entry] = entries
    if len(entries) > FILES_MAX:
        kept = heapq.nlargest(FILES_MAX, entries, key=lambda entry: entry.size_bytes)
    return tuple(
        ContentsEntry(printable(e.path), e.kind, e.mode, e.size_bytes, printable(e.target))
        for e in kept
    )


def _version(
    manifest: Manifest, other: Manifest, references: tuple[ReferenceText, ...], at_s: float
) -> ContentsVersion:
    theirs = set(other.digests())
    shared = [i for i, digest in enumerate(manifest.digests()) if digest in theirs]
    return ContentsVersion(
        artifact=other.id,
        references=references,
        size_bytes=other.size_bytes,
        chunk_count=other.chunk_count,
        published_s=at_s,
        shared_chunks=len(shared),
        shared_bytes=sum(manifest.length(index) for index in shared),
    )
