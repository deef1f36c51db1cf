"""Finds the version that a download replaces, so that the next one can travel as patches.

The mark at the target names it. Its files alone do not: another name, a user's file or a selection
gives them another id than the fleet knows."""

from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

from strew.api.client.client import NodeClient
from strew.client.access import Access
from strew.client.versions.records import remembered_manifest, remembered_whole
from strew.content.digest import ArtifactId, parse_artifact_id
from strew.content.manifest import Manifest
from strew.errors import StrewError
from strew.packing.bases import Base
from strew.store.chunks.comparing import compare
from strew.store.chunks.placement import Placement
from strew.store.chunks.reader import range_reader
from strew.store.merge.chunk_survey import ChunkSurvey
from strew.store.system.pool import FilePool
from strew.tasks import in_thread, stoppable


async def predecessor_of(survey: ChunkSurvey, access: Access) -> Base | None:
    """The version at a target, if it is another one, and this machine or the fleet knows it. For
    selected files it is the whole artifact, some of whose ranges cannot be read."""
    named, data = survey.mark.record.artifact, access.settings.data
    if named == survey.manifest.id or survey.chunks.complete or access.settings.pack == "never":
        return None
    with suppress(StrewError, OSError):
        artifact = parse_artifact_id(named)
        raw = await in_thread(remembered_whole, data, artifact)
        raw = raw or survey.mark.record.manifest
        raw = raw or await in_thread(remembered_manifest, data, artifact)
        if raw := raw or await _manifest_in_fleet(access, artifact):
            return await stoppable(partial(_base_at, survey, raw))
    return None


async def _manifest_in_fleet(access: Access, artifact: ArtifactId) -> bytes:
    """Fetch the manifest of a base. Returns empty bytes during an outage, because a download does
    not wait for the tracker just to get patches."""

    async def asked(tracker: NodeClient) -> bytes:
        return await tracker.manifest(artifact)

    async def without(_outage: StrewError) -> bytes:
        return b""

    return await access.ask(asked, without)


def _base_at(survey: ChunkSurvey, raw: bytes, step: Callable[[], None]) -> Base | None:
    """The version at a target as a base for patches; None if nothing of it is left. `step` is
    called regularly; what it raises ends the work."""
    manifest, root = Manifest.parse(raw), survey.place.root
    lost, doubtful = bytearray(manifest.chunk_count), set[int]()
    for index, is_missing in _unknown_files(survey, manifest):
        step()
        chunks = manifest.chunks_of_file(index)
        if is_missing:
            lost[chunks.start : chunks.stop] = b"\1" * len(chunks)
        else:
            doubtful.update(chunks)
    with closing(FilePool()) as pool:
        placement = Placement(pool, root, manifest.is_tree)
        for chunk, is_there in compare(placement, manifest, sorted(doubtful)):
            step()
            lost[chunk] = not is_there
    return None if all(lost) else Base(manifest, range_reader(manifest, Path(root)), bytes(lost))


def _unknown_files(survey: ChunkSurvey, base: Manifest) -> Iterator[tuple[int, bool]]:
    """The entries of the files that the last download did not select, or that were changed since,
    and whether each is missing."""
    installed = base if base.id == survey.mark.record.artifact else survey.former
    paths = {entry.path for entry in installed.entries} if installed is not None else set()
    try:
        for index, entry in enumerate(base.entries):
            if entry.kind != "file":
                continue
            status, path = survey.files.status(entry.path), survey.path_in_mark(entry)
            if status is None or not (entry.path in paths and survey.mark.knows_file(path, status)):
                yield index, status is None
    finally:
        survey.files.close()
