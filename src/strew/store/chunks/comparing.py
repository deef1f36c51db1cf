"""Comparing chunks on disk with their digests, on all cores."""

import errno
from collections.abc import Iterable, Iterator
from contextlib import closing
from functools import partial

from strew.content.manifest import Manifest
from strew.store.chunks.placement import Files
from strew.store.system.cores import in_order, readers_for
from strew.store.system.posix import disk_error

RUN_BYTES = 8 * 1024 * 1024
"""Chunks that a thread reads in a row. Shorter: handing over costs more than 1 % of the time;
longer: progress is reported less often."""

GONE = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.EACCES, errno.EISDIR, errno.ESTALE)
"""What opening answers when somebody removed or replaced a file; other errors are the disk's."""

_EXHAUSTED = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)


def require_answer(error: OSError, files: Files) -> None:
    """Raises DiskError if an error says nothing about the files, because this process has run out
    of descriptors or memory. A chunk that is taken for lost then may be the only one."""
    if error.errno in _EXHAUSTED:
        raise disk_error(error, "read", files.root) from None


def compare(
    files: Files, manifest: Manifest, indexes: Iterable[int]
) -> Iterator[tuple[int, bool | None]]:
    """Each index, in order, and whether its chunk is on disk; None if the disk cannot read it.
    Changes nothing. Raises as `require_answer` does."""
    runs = list(runs_of(manifest, indexes))
    longest_bytes = max((manifest.lengths[index] for run in runs for index in run), default=0)
    threads = min(readers_for(longest_bytes), len(runs))
    buffers = [memoryview(bytearray(longest_bytes)) for _ in range(threads)]
    compare_run = partial(_compare_run, files, manifest, buffers)
    with closing(in_order(compare_run, runs, threads)) as results:
        for run, good in zip(runs, results, strict=True):
            yield from zip(run, good, strict=True)


def runs_of(manifest: Manifest, indexes: Iterable[int]) -> Iterator[list[int]]:
    """The chunks in order, in lists of about `RUN_BYTES`."""
    run: list[int] = []
    run_bytes = 0
    for index in indexes:
        run.append(index)
        run_bytes += manifest.lengths[index]
        if run_bytes >= RUN_BYTES:
            yield run
            run, run_bytes = [], 0
    if run:
        yield run


def _compare_run(
    files: Files, manifest: Manifest, buffers: list[memoryview], run: list[int]
) -> list[bool | None]:
    buffer = buffers.pop()
    good = [_is_there(files, manifest, index, buffer) for index in run]
    buffers.append(buffer)
    return good


def _is_there(files: Files, manifest: Manifest, index: int, buffer: memoryview) -> bool | None:
    chunk = buffer[: manifest.lengths[index]]
    for _ in range(2):  # some disks read at the second try what they could not at the first
        try:
            is_whole = files.read_into(manifest, index, chunk)
        except OSError as error:
            if error.errno in GONE:
                return False
            require_answer(error, files)
        else:
            return is_whole and manifest.is_chunk(index, chunk)
    return None
