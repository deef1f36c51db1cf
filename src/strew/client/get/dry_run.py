"""Says what a download would do at its target, and changes nothing there."""

import asyncio
from contextlib import closing
from functools import partial
from typing import Final

from strew.client.chunks.reader import NO_PEER_S
from strew.client.get.download import Job, find_installed, target_of
from strew.client.get.downloaded import Downloaded
from strew.content.digest import digest_of
from strew.errors import IntegrityError, StrewError
from strew.store.merge import messages
from strew.store.merge.change_set import ChangeSet
from strew.store.merge.chunk_survey import ChunkSurvey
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
        return await in_thread(_result, survey, job, fetched_bytes, notes)


async def _decide(job: Job, survey: ChunkSurvey) -> tuple[int, list[str]]:
    """Compare the undecided files with their chunks, as far as these arrive. Returns their size,
    and a warning with the reason if some have not arrived."""
    method, manifest, wanted, size_bytes = job.method, job.method.manifest, list[int](), 0
    for chunk in await in_thread(survey.undecided_chunks):
        if (size_bytes := size_bytes + manifest.length(chunk)) <= FETCHED_BYTES_MAX:
            wanted.append(chunk)
    compared: set[int] = set()
    notes = []

    def compare(chunk: int, data: bytes) -> None:
        if digest_of(data) != manifest.digest(chunk):
            raise IntegrityError(f"chunk {chunk} does not match its digest")
        survey.compare_with(chunk, data)
        compared.add(chunk)

    if wanted:
        try:
            async with asyncio.timeout(NO_PEER_S), method.http_supply() as supply:
                await supply.reader.for_each(
                    wanted, lambda each: supply.read(each, partial(compare, each))
                )
        except (StrewError, TimeoutError) as error:
            reason = error.message if isinstance(error, StrewError) else "the time has run out"
            notes.append(f"cannot fetch the chunks with which to compare all files: {reason}")
        await in_thread(survey.conclude, frozenset(compared))
    return sum(map(manifest.length, compared)), notes


def _result(survey: ChunkSurvey, job: Job, fetched_bytes: int, notes: list[str]) -> Downloaded:
    change_set, manifest = ChangeSet(survey), job.method.manifest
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
