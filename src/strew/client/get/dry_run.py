"""Says what a download would do at its target, and changes nothing there."""

import asyncio
from collections.abc import Callable
from contextlib import closing
from functools import partial
from typing import Final

from strew.client.chunks.reader import NO_PEER_S
from strew.client.get.download import Job, find_installed, target_of
from strew.client.get.downloaded import Downloaded
from strew.content.digest import digest_of
from strew.content.listing import encoded
from strew.errors import IntegrityError, StrewError
from strew.store.merge import messages
from strew.store.merge.change_set import ChangeSet
from strew.store.merge.chunk_survey import ChunkSurvey
from strew.store.merge.unfinished import hold_back
from strew.store.system.pool import FilePool
from strew.store.system.posix import as_disk_errors
from strew.tasks import in_thread, stoppable

FETCHED_BYTES_MAX: Final = 64 << 20
"""A file that shares a chunk with a changed one can only be compared with that chunk. If more than
this would have to be fetched, the change set calls the remaining files unknown."""


async def dry_run(job: Job) -> Downloaded:
    """The result with the change set of a job. Raises what the download would raise for its
    target."""
    target, manifest = await in_thread(target_of, job), job.method.manifest
    with closing(FilePool()) as pool, as_disk_errors("read", target.root):
        survey = await in_thread(ChunkSurvey, target, job.rules, manifest, pool)
        await stoppable(survey.run)
        await find_installed(job, survey)
        fetched_bytes, notes = await _decide(job, survey)
        change_set = await in_thread(ChangeSet, survey)
        await _hold_back(job, survey, change_set)
        return await in_thread(_result, survey, change_set, job, fetched_bytes, notes)


async def _hold_back(job: Job, survey: ChunkSurvey, change_set: ChangeSet) -> None:
    """Decide on the unfinished files as the merge would. Raises StrewError if the chunks at the
    ends of the target's files do not arrive."""
    doubtful: dict[int, list[int]] = {}
    differing: set[int] = set()

    def may_continue(index: int, size_bytes: int) -> bool:
        if (chunks := survey.chunks_to_continue(index, size_bytes)) is not None:
            doubtful[index] = chunks
        return chunks is not None

    def compare(chunk: int, data: bytes) -> None:
        for index, chunks in doubtful.items():
            if chunk in chunks and not survey.begins_like(index, chunk, data):
                differing.add(index)

    await in_thread(hold_back, change_set, job.rules.unfinished, may_continue)
    if wanted := sorted({chunk for chunks in doubtful.values() for chunk in chunks}):
        await _fetch(job, wanted, compare)
        paths = [encoded(change_set.entry(index).path) for index in sorted(differing)]
        await in_thread(hold_back, change_set, paths, lambda index, size_bytes: False)


async def _fetch(job: Job, chunks: list[int], on_chunk: Callable[[int, bytes], None]) -> None:
    """Give verified chunks to `on_chunk`. Raises StrewError if one does not arrive."""

    def verify(chunk: int, data: bytes) -> None:
        if digest_of(data) != job.method.manifest.digest(chunk):
            raise IntegrityError(f"chunk {chunk} does not match its digest")
        on_chunk(chunk, data)

    async with job.method.http_supply() as supply:
        await supply.reader.for_each(chunks, lambda each: supply.read(each, partial(verify, each)))


async def _decide(job: Job, survey: ChunkSurvey) -> tuple[int, list[str]]:
    """Compare the undecided files with their chunks, as far as these arrive. Returns their size,
    and a warning with the reason if some have not arrived."""
    manifest, wanted, size_bytes = job.method.manifest, list[int](), 0
    for chunk in await in_thread(survey.undecided_chunks):
        if (size_bytes := size_bytes + manifest.length(chunk)) <= FETCHED_BYTES_MAX:
            wanted.append(chunk)
    compared: set[int] = set()
    notes = []

    def compare(chunk: int, data: bytes) -> None:
        survey.compare_with(chunk, data)
        compared.add(chunk)

    if wanted:
        try:
            async with asyncio.timeout(NO_PEER_S):
                await _fetch(job, wanted, compare)
        except (StrewError, TimeoutError) as error:
            reason = error.message if isinstance(error, StrewError) else "the time has run out"
            notes.append(f"cannot fetch the chunks with which to compare all files: {reason}")
        await in_thread(survey.conclude, frozenset(compared))
    return sum(map(manifest.length, compared)), notes


def _result(
    survey: ChunkSurvey, change_set: ChangeSet, job: Job, fetched_bytes: int, notes: list[str]
) -> Downloaded:
    manifest = job.method.manifest
    return Downloaded(
        artifact=job.method.published(manifest).id,
        path=survey.place.root,
        size_bytes=manifest.size_bytes,
        fetched_bytes=fetched_bytes,
        reused_bytes=sum(map(manifest.length, survey.chunks)),
        seconds=0.0,
        from_origin_ratio=0.0,
        notes=(*notes, *messages.of_merge(change_set, None)),
        merged=change_set.summary(),
    )
