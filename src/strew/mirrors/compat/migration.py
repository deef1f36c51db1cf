"""Moves the contents that release 49a1eb0 kept in the folder `doors` into the store.

That runs in the background, in the order of their last use; one that is requested meanwhile
is moved at once. Files that strew did not make stay in the folder.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from pathlib import Path

import msgspec

from strew.api.formats.mirror_values import CompleteContent, SourceRecord
from strew.errors import StrewError
from strew.logs import Logger
from strew.mirrors.engine.stored import FILE_NAME, StoredContents
from strew.mirrors.host import Host
from strew.tasks import Tasks, in_thread, uninterrupted

FOLDER, LIST_NAME = "doors", "contents.json"

_KEY_CHARS = 32
"""Hex digits of the key with which the name of a file begins."""

_log = Logger(__name__)


class _Listed(msgspec.Struct):
    record: SourceRecord
    read_s: float


class Migration:
    """Moves the contents of one data folder, and calls `on_moved` for each. The caller closes
    it."""

    def __init__(self, host: Host, on_moved: Callable[[CompleteContent], None]) -> None:
        self._host = host
        self._folder = host.settings.data_folder / FOLDER
        self._tasks = Tasks()
        self._on_moved = on_moved
        self._waiting: dict[str, SourceRecord] = {}
        self._moving: dict[str, asyncio.Task[None]] = {}
        self._is_postponed = False
        """True if the list cannot be read now, so that the folder stays for the next start."""

    def load(self) -> None:
        """Read the list. Contents without a valid one are of no use. This blocks."""
        path = self._folder / LIST_NAME
        try:
            listed = msgspec.json.decode(path.read_bytes(), type=dict[str, _Listed])
        except (FileNotFoundError, NotADirectoryError, msgspec.DecodeError):
            pass
        except OSError as error:
            self._is_postponed = True
            _log.warning("cannot read a list of contents", file=str(path), reason=error.strerror)
        else:
            oldest_first = sorted(listed.items(), key=lambda item: item[1].read_s)
            self._waiting = {key: entry.record for key, entry in oldest_first}

    async def run(self) -> None:
        """Move all contents, and delete the folder."""
        for key in list(self._waiting):
            await self.take(key)
        if not self._is_postponed:
            await in_thread(self._delete)
        await self._host.keep_cache_limit()

    async def close(self) -> None:
        """End the moves that are under way."""
        await self._tasks.aclose()

    async def take(self, key: str) -> None:
        """Move one content, if it is in the folder."""
        record = self._waiting.pop(key, None)
        if record is not None and record.complete:
            self._moving[key] = moving = self._tasks.start(self._move(key, record))
            moving.add_done_callback(lambda _: self._moving.pop(key))
        if key in self._moving:
            await asyncio.wait({self._moving[key]})

    async def _move(self, key: str, record: SourceRecord) -> None:
        path = self._folder / f"{key[:_KEY_CHARS]}-{record.version}"
        try:
            content = await uninterrupted(self._add(key, record, path))  # or it has no key
        except FileNotFoundError:
            return  # an earlier process has moved it
        except (OSError, StrewError) as error:
            _log.warning("cannot move a content into the store", file=str(path), reason=str(error))
            return
        if content is not None:
            self._on_moved(content)

    async def _add(self, key: str, record: SourceRecord, path: Path) -> CompleteContent | None:
        if (await in_thread(path.stat)).st_size != record.size_bytes:
            return None
        spool = await in_thread(self._host.store.cache.take, path, FILE_NAME)
        with contextlib.closing(spool):
            manifest = await in_thread(spool.manifest)
            with await self._host.hold(manifest.id):
                await in_thread(spool.commit)
                content = CompleteContent(key, record, manifest.id)
                await StoredContents(self._host).remember(content, checked=None)
        return content

    def _delete(self) -> None:
        for path in (*self._folder.glob("[0-9a-f]" * _KEY_CHARS + "-*"), self._folder / LIST_NAME):
            with contextlib.suppress(OSError):
                path.unlink()
        with contextlib.suppress(OSError):
            self._folder.rmdir()
