"""Keeps clients from completing a file whose beginning is of other bytes.

curl, wget, aria2 and huggingface_hub resume with a range, and mostly without If-Range. So a node
remembers how far it has sent each file to each address. If those bytes turn out to be wrong, or the
content is replaced, it refuses ranges that go on from them. The latest of these are saved: a
download is most often cut by the end of its node.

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
from strew.api.files import POSITION_MAX, ByteRange
from strew.limits.bounded import BoundedMap
from strew.mirrors.engine.content import Verdict
from strew.store.system.saved import SavedFile
from strew.tasks import in_thread

FILE_NAME = "resumes.json"

FILES_MAX = 50_000
"""Pairs of client and file that are remembered: 25 MB."""

SENT_MAX = 8
"""Versions remembered for each."""

REMEMBERED_S = 86_400.0

BETWEEN_RANGES_S = 600.0
"""For so long a range in the middle of a file counts as belonging to earlier ones that ended well.
Higher: programs that read at random, such as readers of Parquet, are refused for longer after a
change."""


SAVED_MAX, SAVE_EVERY_S = 2000, 1.0
"""The pairs that are saved, 400 kB, and the least time between two writes."""


class Sent(msgspec.Struct, eq=False):
    """What one client got of one version. `unfinished` counts responses that run or were cut.
    `promised_bytes` is how far the `running` ones may get. `is_download` says that the client has
    requested the whole file, and not only parts of it."""

    version: str
    verdict: Verdict
    end_bytes: int = 0
    unfinished: int = 0
    last_s: float = 0.0
    running: int = 0
    promised_bytes: int = 0
    is_download: bool = False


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

    def conflict(self, name: str, version: str | None, first: int, *, to_end: bool) -> Sent | None:
        """What a range of this version, from byte `first` on, must not be joined with. While the
        version is unknown, that is only wrong bytes."""
        now = self._now()
        for sent in self._sent.get(_digest(name), ()):
            is_wrong = sent.verdict.is_wrong
            lasts_s = REMEMBERED_S if is_wrong or sent.unfinished or to_end else BETWEEN_RANGES_S
            is_other = is_wrong or version not in (None, sent.version)
            if is_other and 0 < first <= sent.end_bytes and now - sent.last_s < lasts_s:
                return sent
        return None

    def begin(self, name: str, version: str, verdict: Verdict, part: ByteRange) -> Sent:
        """A response begins. The caller keeps `end_bytes` up to date, and calls `end`."""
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

    def end(self, sent: Sent, *, is_complete: bool) -> None:
        """A response was sent in full, or cut."""
        sent.unfinished -= is_complete
        sent.running -= 1
        if not sent.running:
            sent.promised_bytes = 0
        sent.last_s = self._now()
        self._changed.set()


def _digest(name: str) -> bytes:
    return hashlib.sha256(name.encode(errors="surrogateescape")).digest()[:16]
