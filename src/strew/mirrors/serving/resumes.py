"""Keeps clients from completing a file whose beginning is of other bytes.

curl, wget, aria2 and huggingface_hub resume with a range, and mostly without If-Range. So a node
remembers how far it has sent each file to each address. If those bytes turn out to be wrong, or the
content is replaced, it refuses ranges that go on from them. The latest of these are saved: a
download is most often cut by the end of its node.

| what the client got | ranges that go on from it | for |
|---|---|---|
| wrong bytes, or a response that was cut | all that begin within those bytes | REMEMBERED_S |
| ranges, in full | the same | BETWEEN_RANGES_S |
| anything | the one that begins right behind those bytes | REMEMBERED_S |

The status is 412. After 200, wget skips as many bytes as it has, and appends the rest; after 416,
curl and wget report that the file is complete.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
from collections.abc import Callable
from pathlib import Path
from typing import Never

import msgspec

from strew import clocks
from strew.api.handlers.files import POSITION_MAX, ByteRange
from strew.limits.bounded import BoundedMap
from strew.mirrors.engine.content import Verdict
from strew.store.system.saved import SavedFile
from strew.tasks import in_thread

FILE_NAME = "resumes.json"

FILES_MAX = 50_000
"""Pairs of client and file that are remembered: 25 MB."""

SENT_MAX = 8
"""The most versions remembered for each pair of client and file."""

REMEMBERED_S = 86_400.0

BETWEEN_RANGES_S = 600.0
"""For this long a range counts as belonging to earlier ones that ended well. Higher: programs that
read at random, such as readers of Parquet, are refused for longer after a change."""


SAVED_MAX, SAVE_EVERY_S = 2000, 1.0
"""The pairs that are saved, 400 kB, and the least time between two writes."""


class Sent(msgspec.Struct, eq=False):
    """What one client got of one version. `unfinished` counts responses that run or were cut.
    `promised_bytes` is how far the `running` ones may get. `is_download` says that the client has
    requested the whole file, and not only parts of it. `last_s` is the time of its last response,
    `last_range_s` that of the last one with only a part of the file."""

    version: str
    verdict: Verdict
    end_bytes: int = 0
    unfinished: int = 0
    last_s: float = 0.0
    running: int = 0
    promised_bytes: int = 0
    is_download: bool = False
    last_range_s: float = 0.0

    def is_continued_at(self, first: int, now: float) -> bool:
        """Whether a range from byte `first` on may be joined with these bytes; see the module."""
        if not 0 < first <= self.end_bytes:
            return False
        if self.verdict.is_wrong or self.unfinished or first == self.end_bytes:
            return now - self.last_s < REMEMBERED_S
        return now - self.last_range_s < BETWEEN_RANGES_S


class Resumes:
    """Remembers what each client got of each file; `run` saves that in `folder`. A `name` stands
    for a client and the file that it requests."""

    def __init__(self, folder: Path, now: Callable[[], float] = clocks.unix_s) -> None:
        self._now = now
        self._sent: BoundedMap[bytes, list[Sent]] = BoundedMap(FILES_MAX)
        self._file = SavedFile(folder / FILE_NAME, list[tuple[bytes, list[Sent]]])
        self._changed = asyncio.Event()

    def load(self) -> None:
        """Read what an earlier process has sent. To be called in a thread."""
        for digest, known in self._file.load() or ():
            for sent in known:
                sent.end_bytes = max(sent.end_bytes, sent.promised_bytes)
                sent.running = sent.promised_bytes = 0
            self._sent[digest] = known

    async def run(self) -> Never:
        """Save the changes until cancelled."""
        while True:
            await self._changed.wait()
            await self.save()
            await asyncio.sleep(SAVE_EVERY_S)

    async def save(self) -> None:
        """Write the file, unless nothing was ever sent."""
        self._changed.clear()
        latest = list(itertools.islice(reversed(self._sent.items()), SAVED_MAX))
        if latest:
            await in_thread(self._file.save, latest[::-1])

    def conflict(self, name: str, version: str | None, first: int) -> Sent | None:
        """What a range of this version, from byte `first` on, must not be joined with. While the
        version is unknown, that is only wrong bytes."""
        now = self._now()
        for sent in self._sent.get(_digest(name), ()):
            is_other = sent.verdict.is_wrong or version not in (None, sent.version)
            if is_other and sent.is_continued_at(first, now):
                return sent
        return None

    def begin(self, name: str, version: str, verdict: Verdict, part: ByteRange) -> Sent:
        """Record that a response begins. The caller keeps `end_bytes` up to date, and calls
        `end`."""
        known = [  # what it had got in full is replaced by a download from the first byte
            sent
            for sent in self._sent.get(_digest(name), ())
            if part.first or sent.unfinished or sent.verdict.is_wrong or sent.version == version
        ]
        for sent in known:
            are_right = sent.verdict.is_right and verdict.is_right
            if sent.version == version and (sent.verdict is verdict or are_right):
                break
        else:
            known.append(sent := Sent(version, verdict))
        sent.unfinished += 1
        sent.running += 1
        sent.promised_bytes = max(sent.promised_bytes, POSITION_MAX if part.end < 0 else part.end)
        sent.last_s = self._now()
        self._sent[_digest(name)] = known[-SENT_MAX:]
        self._changed.set()
        return sent

    def end(self, sent: Sent, *, is_complete: bool, is_range: bool) -> None:
        """Record that a response was sent in full, or cut. `is_range` says that it had only a part
        of the file."""
        sent.unfinished -= is_complete
        sent.running -= 1
        if not sent.running:
            sent.promised_bytes = 0
        sent.last_s = self._now()
        if is_range:
            sent.last_range_s = sent.last_s
        self._changed.set()

    def left_unread(self, sent: Sent) -> None:
        """Count a response that was sent in full as cut after all, because the client has not read
        its end. Some megabytes fit into the buffers of a connection."""
        sent.unfinished += 1
        self._changed.set()


def _digest(name: str) -> bytes:
    return hashlib.sha256(name.encode(errors="surrogateescape")).digest()[:16]
