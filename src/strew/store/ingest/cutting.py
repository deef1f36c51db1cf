"""Cuts and hashes content on all cores, with the result that one core would have.

Where a chunk ends depends only on the bytes from its start. A cutter that begins anywhere therefore
soon finds the same ends as one that began at the start of the content: after 4 chunks on average,
20 at most in 200 trials. So each core takes a part. Where two parts meet, the chunks are cut anew
from the last right end until one ends where the second part has an end too.
"""

import threading
from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager, closing
from functools import partial

from strew.content.chunker import ByteStream, ChunkerParams, cut
from strew.content.digest import DIGEST_BYTES, Digest, digest_of
from strew.content.growing import Cut
from strew.store.system.cores import in_order, readers_for

OpenAt = Callable[[int], AbstractContextManager[ByteStream]]
"""Opens the content at an offset in bytes; called by several threads."""

OnCuts = Callable[[list[Cut]], None]
"""Gets the chunks in the order of the content, as soon as they are certain."""

LEAD_RATIO, LEAD_BYTES_MAX = 1 / 256, 64 << 20
"""The share of the content that is cut first if somebody waits for the chunks, and its limit."""

PART_MIN, PART_MAX = 16, 128
"""Length of a part, in longest chunks. Shorter: more chunks are cut twice; longer: cores
are idle at the end."""


class Chunks:
    """Consecutive chunks: the offset at which the first begins, the offset at which each ends, and
    their digests."""

    def __init__(self, start_bytes: int) -> None:
        self.ends = array("Q", (start_bytes,))
        self.digests = bytearray()

    def add(self, end_bytes: int, digest: Digest) -> None:
        self.ends.append(end_bytes)
        self.digests += digest

    def join(self, following: "Chunks") -> bool:
        """Add the chunks of a later part if one of them begins where these end."""
        end_bytes = self.ends[-1]
        index = bisect_left(following.ends, end_bytes)
        if index == len(following.ends) or following.ends[index] != end_bytes:
            return False
        self.ends += following.ends[index + 1 :]
        self.digests += following.digests[index * DIGEST_BYTES :]
        return True

    def cuts_from(self, first: int) -> list[Cut]:
        """The chunks from the one with this index on."""
        ends, digests = self.ends, self.digests
        return [
            Cut(ends[i + 1] - ends[i], bytes(digests[i * DIGEST_BYTES : (i + 1) * DIGEST_BYTES]))
            for i in range(first, len(ends) - 1)
        ]

    def lengths(self) -> "array[int]":
        return array("I", (end - self.ends[i] for i, end in enumerate(self.ends[1:])))


class Cutting:
    """Cuts content of a known size. `on_bytes` gets the length of each chunk, from one thread at a
    time; what it raises ends the work."""

    def __init__(
        self,
        open_at: OpenAt,
        size_bytes: int,
        params: ChunkerParams,
        on_bytes: Callable[[int], None],
        *,
        is_parallel: bool = True,
        on_cuts: OnCuts | None = None,
    ) -> None:
        self._on_cuts, self._reported = on_cuts, 0
        lead_bytes = min(max(LEAD_RATIO * size_bytes, 2 * params.max_bytes), LEAD_BYTES_MAX)
        self._step_bytes = int(lead_bytes) if on_cuts is not None else 0
        self._is_parallel = is_parallel
        self._open_at = open_at
        self._size_bytes = size_bytes
        self._params = params
        self._on_bytes = on_bytes
        self._lock = threading.Lock()
        self._stopped = False

    def run(self, known: Iterable[Chunks] = ()) -> Chunks:
        """All chunks of the content. The `known` ones, in order, are taken without reading them
        from where one of them begins at the end of another chunk."""
        found = Chunks(0)
        for chunks in known:
            self._extend(found, chunks.ends[0])
            self._mend(found, chunks)
        self._extend(found, self._size_bytes)
        self._report(found)
        return found

    def _extend(self, found: Chunks, until_bytes: int) -> None:
        """Add chunks until one ends at an offset, or after it. If somebody waits for them, the
        first steps are short, and each is four times as long as the one before."""
        threads = readers_for(2 * self._params.max_bytes) if self._is_parallel else 1
        full_bytes = threads * PART_MAX * self._params.max_bytes
        while self._step_bytes and found.ends[-1] < until_bytes:
            step_bytes, is_first = self._step_bytes, not self._reported
            self._step_bytes = 4 * step_bytes if 4 * step_bytes < full_bytes else 0
            end_bytes = min(until_bytes, found.ends[-1] + step_bytes)
            self._extend_by_parts(found, end_bytes, 1 if is_first else threads)
        self._extend_by_parts(found, until_bytes, threads)

    def _report(self, found: Chunks) -> None:
        if self._on_cuts is not None and (cuts := found.cuts_from(self._reported)):
            self._reported += len(cuts)
            self._on_cuts(cuts)

    def _extend_by_parts(self, found: Chunks, until_bytes: int, threads: int) -> None:
        part_bytes = self._part_bytes(threads, until_bytes - found.ends[-1])
        while found.ends[-1] < until_bytes:
            # In content without natural ends, such as zeros, all chunks are of the longest length.
            # Parts that begin at a multiple of it from the last right end are right there too.
            starts = range(found.ends[-1], until_bytes, part_bytes)
            cut_part = partial(self._cut, part_bytes, until_bytes)
            self._stopped = False
            with closing(in_order(cut_part, starts, min(threads, len(starts)))) as parts:
                try:
                    for part in parts:
                        has_met = self._mend(found, part)
                        self._report(found)
                        if not has_met:
                            break
                finally:
                    self._stopped = True

    def _part_bytes(self, threads: int, size_bytes: int) -> int:
        """A length that divides `size_bytes` into about equal parts, whose number is a multiple of
        the threads."""
        if threads == 1 and self._on_cuts is None:
            return size_bytes
        longest = self._params.max_bytes
        turns = max(1, -(-size_bytes // (threads * PART_MAX * longest)))
        part_bytes = -(-size_bytes // (threads * turns))
        return longest * max(PART_MIN, -(-part_bytes // longest))

    def _cut(self, part_bytes: int, until_bytes: int, start_bytes: int) -> Chunks:
        """Cut chunks from an offset until one ends in the next part."""
        part = Chunks(start_bytes)
        for end_bytes, digest in self._chunks_from(start_bytes):
            part.add(end_bytes, digest)
            with self._lock:
                self._on_bytes(end_bytes - part.ends[-2])
            if end_bytes >= min(start_bytes + part_bytes, until_bytes) or self._stopped:
                break
        return part

    def _mend(self, found: Chunks, part: Chunks) -> bool:
        """Add a part to what was found before it; False if they did not meet in all of it."""
        if found.join(part):
            return True
        for end_bytes, digest in self._chunks_from(found.ends[-1]):
            found.add(end_bytes, digest)
            if found.join(part):
                return True
            if end_bytes > part.ends[-1]:
                return False
        return True

    def _chunks_from(self, start_bytes: int) -> Iterator[tuple[int, Digest]]:
        with self._open_at(start_bytes) as stream:
            for offset_bytes, chunk in cut(stream, self._params):
                yield start_bytes + offset_bytes + len(chunk), digest_of(chunk)
