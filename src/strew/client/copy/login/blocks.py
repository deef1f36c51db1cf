"""Compares the files of a host with the sender's digests of their blocks, and writes the new files
to the stage. A block that the old file has is not sent. It is looked for at the same distance from
the beginning and from the end, which covers edits in place, appending, and one insertion. Nor is a
block sent that an interrupted copy has staged."""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Container, Iterator, Mapping, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Optional

from strew.client.copy.login.channel import Channel
from strew.client.copy.login.frames import BLOCK_BYTES, DIGEST_BYTES, Range, blocks_of, digest
from strew.store.merge.change_set import ChangeSet
from strew.store.merge.survey import (
    DIFFERS,
    SAME,
    UNDECIDED,
    Survey,
    extents_of,
    has_holes,
    indexes_of,
)
from strew.store.merge.tree import Tree
from strew.store.system.own_writes import OwnWrites, restore_shape, touched_error
from strew.store.system.posix import as_refusals, write_all

if TYPE_CHECKING:
    from strew.content.listing import Entry

Doubts = Mapping[int, Optional[Sequence[tuple[int, int]]]]
"""See strew.content.layout.doubtful_ranges."""


def decide(survey: Survey, doubts: Doubts | None, channel: Channel) -> None:
    """Decide the undecided files of a survey. `doubts` is None if the sender does not know the
    version in the mark."""
    entries, contents, ranges = survey.version.entries, survey.contents, list[Range]()
    unknown = range(len(entries)) if doubts is None else indexes_of(0, survey.is_known)
    doubts = {**(doubts or {}), **dict.fromkeys(unknown)}
    contents[:] = contents.replace(bytes([UNDECIDED]), bytes([SAME]))
    for index in sorted(filter(contents.__getitem__, doubts)):
        entry = entries[index]
        if entry.extents is not None and not has_holes(survey.files, entry):
            contents[index] = DIFFERS
        elif (some := doubts[index]) is None:
            ranges += _ranges_of(index, entry)
        else:
            ranges += ((index, offset, length) for offset, length in some)
    for index, blocks in _with_digests(ranges, channel):
        with _old_file(survey, entries[index]) as fd:
            if not all(_block_in(fd, [at], length, wanted) for (_, at, length), wanted in blocks):
                contents[index] = DIFFERS


def continues(survey: Survey, channel: Channel, index: int, size_bytes: int) -> bool:
    """Whether a file of the source begins with the target's, which has this length."""
    entry = survey.version.entries[index]
    ranges = [
        (index, at, min(length, size_bytes - at))
        for _, at, length in _ranges_of(index, entry)
        if at < size_bytes
    ]
    with _old_file(survey, entry) as fd:
        return has_holes(survey.files, entry) and all(
            _block_in(fd, [at], length, wanted)
            for _, blocks in _with_digests(ranges, channel)
            for (_, at, length), wanted in blocks
        )


def fill(
    stage: Tree, held: Container[int], change_set: ChangeSet, channel: Channel, rate: float | None
) -> OwnWrites:
    """Write the files that are added or replaced. The stage has unverified parts of those that are
    `held`. `rate` limits how fast the sender sends. The result is for `require_untouched`."""
    survey, entries = change_set.survey, change_set.survey.version.entries
    writes = OwnWrites(os.path.dirname(stage.root), entries)
    files = [index for index in change_set.new if entries[index].kind == "file"]
    missing = {index: _ranges_of(index, entries[index]) for index in files}
    old = {index for index in files if _may_reuse(change_set, index)}
    compared = [each for index in files if index in old or index in held for each in missing[index]]
    for index, blocks in _with_digests(compared, channel):
        entry, missing[index] = entries[index], []
        opening = _old_file(survey, entry) if index in old else contextlib.nullcontext(-1)
        with opening as old_fd, _staged(stage, entry, index, writes) as fd:
            writes.note(index, os.fstat(fd))
            shift = os.fstat(old_fd).st_size - entry.size_bytes if old_fd >= 0 else 0
            for (_, at, length), wanted in blocks:
                if index in held and _block_in(fd, [at], length, wanted):
                    continue
                if data := _block_in(old_fd, [at, at + shift] if shift else [at], length, wanted):
                    writes.write(index, fd, memoryview(data), at)
                else:
                    missing[index].append((index, at, length))
    if ranges := [each for index in files for each in missing[index]]:
        channel.ask("data", ranges=ranges, rate_bytes_per_s=rate)
    for index in files:
        with _staged(stage, entry := entries[index], index, writes) as fd:
            for _, at, length in missing[index]:
                while length:
                    if len(piece := channel.data(length)) == entry.size_bytes:
                        write_all(fd, piece, at)  # no earlier content is left to protect
                    else:
                        writes.write(index, fd, piece, at)
                    at, length = at + len(piece), length - len(piece)
    return writes


def require_untouched(stage: Tree, writes: OwnWrites, survey: Survey, channel: Channel) -> None:
    """Compare the staged files to which another program may have written with the sender's digests.
    Raises DiskError if one differs."""
    entries = survey.version.entries
    with contextlib.closing(stage):
        writes.compare_all(stage.status)
        touched = sorted(writes.touched)
        for index in touched:
            if restore_shape(entries[index], stage.open):
                raise touched_error(survey.place.root, entries[index].path)
        ranges = [each for index in touched for each in _ranges_of(index, entries[index])]
        for index, blocks in _with_digests(ranges, channel):
            with stage.opened(entries[index].path) as fd:
                writes.note(index, os.fstat(fd))
                if not all(_block_in(fd, [at], size, wanted) for (_, at, size), wanted in blocks):
                    raise touched_error(survey.place.root, entries[index].path)
        writes.touched.clear()


def _ranges_of(index: int, entry: Entry) -> list[Range]:
    return [(index, offset, length) for offset, length in extents_of(entry) if length]


def _may_reuse(change_set: ChangeSet, index: int) -> bool:
    survey = change_set.survey
    if change_set.actions[index] == "add":
        return False
    status = survey.files.status(survey.version.entries[index].path)
    is_long = status is not None and stat.S_ISREG(status.st_mode) and status.st_size > BLOCK_BYTES
    return is_long or survey.contents[index] == SAME


def _with_digests(
    ranges: list[Range], channel: Channel
) -> Iterator[tuple[int, Iterator[tuple[Range, bytes]]]]:
    """Each file of the ranges: its index, and its blocks with their digests in the source."""
    if not ranges:
        return
    channel.ask("digests", ranges=ranges)
    joined = channel.answer()
    digests = (joined[at : at + DIGEST_BYTES] for at in range(0, len(joined), DIGEST_BYTES))
    for index, blocks in groupby(zip(blocks_of(ranges), digests), lambda pair: pair[0][0]):
        channel.step()
        yield index, blocks


@contextlib.contextmanager
def _old_file(survey: Survey, entry: Entry) -> Iterator[int]:
    """The descriptor of a file at the target; -1 if it has gone, or may not be read."""
    try:
        fd = survey.files.open(entry.path)
    except (FileNotFoundError, PermissionError):
        fd = -1
    try:
        yield fd
    finally:
        if fd >= 0:
            os.close(fd)


def _block_in(fd: int, offsets: list[int], length: int, wanted: bytes) -> bytes | None:
    found = (os.pread(fd, length, offset) for offset in offsets if fd >= 0 and offset >= 0)
    return next((data for data in found if digest(data) == wanted), None)


@contextlib.contextmanager
def _staged(stage: Tree, entry: Entry, index: int, writes: OwnWrites) -> Iterator[int]:
    """Open a file of the stage for writing. This runs for each file, so it enters no context."""
    fd = -1
    try:
        fd = stage.open(entry.path, os.O_RDWR | os.O_CREAT)
        if entry.extents is not None:
            writes.compare_open(index, fd)
            os.ftruncate(fd, entry.size_bytes)
            writes.note(index, os.fstat(fd))
        yield fd
        writes.compare_open(index, fd)
        try:
            os.fchmod(fd, entry.mode & 0o777 | 0o600 if stage.is_tree else 0o600)
            if entry.time_ns is not None:
                os.utime(fd, ns=(entry.time_ns, entry.time_ns))
        except OSError:
            pass  # the merge sets them by name, and reports a failure
        writes.note(index, os.fstat(fd))
    except OSError:
        with as_refusals(entry):
            raise
    finally:
        if fd >= 0:
            os.close(fd)
