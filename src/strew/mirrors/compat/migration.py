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

from strew.agent.process import Process
from strew.api.mirror_values import HeldContent, SourceRecord
from strew.errors import StrewError
from strew.logs import Logger
from strew.mirrors.engine.external import FILE_NAME
from strew.mirrors.engine.stored import StoredContent, StoredContents

FOLDER, LIST_NAME = "doors", "contents.json"

_KEY_CHARS = 32
"""Hex digits of the key with which the name of a file begins."""

_log = Logger(__name__)


class _Listed(msgspec.Struct):
    record: SourceRecord
    read_s: float


class Migration:
    """`on_moved` is called for each content."""

    def __init__(
        self, process: Process, held: StoredContents, on_moved: Callable[[HeldContent], None]
    ) -> None:
        self._process = process
        self._folder = process.settings.data_folder / FOLDER
        self._held = held
        self._on_moved = on_moved
        self._waiting: dict[str, SourceRecord] = {}
        self._moving: dict[str, asyncio.Task[None]] = {}

    def load(self) -> None:
        """Read the list, if there is one that can be read. To be called in a thread."""
        with contextlib.suppress(OSError, msgspec.DecodeError):
            raw = (self._folder / LIST_NAME).read_bytes()
            listed = msgspec.json.decode(raw, type=dict[str, _Listed])
            oldest_first = sorted(listed.items(), key=lambda item: item[1].read_s)
            self._waiting = {key: entry.record for key, entry in oldest_first}

    async def run(self) -> None:
        """Move all, and delete the folder."""
        for key in list(self._waiting):
            await self.take(key)
        await asyncio.to_thread(self._delete)
        await self._process.retention.keep_cache_limit()

    async def take(self, key: str) -> None:
        """Move one content, if it is in the folder."""
        record = self._waiting.pop(key, None)
        if record is not None and record.complete:
            self._moving[key] = moving = self._process.spawn(self._move(key, record))
            moving.add_done_callback(lambda _: self._moving.pop(key))
        if key in self._moving:
            await asyncio.wait({self._moving[key]})

    async def _move(self, key: str, record: SourceRecord) -> None:
        path = self._folder / f"{key[:_KEY_CHARS]}-{record.version}"
        try:
            held = await asyncio.to_thread(self._add, key, record, path)
        except FileNotFoundError:
            return  # an earlier process has moved it
        except (OSError, StrewError) as error:
            _log.warning("cannot move a content into the store", file=str(path), reason=str(error))
            return
        if held is not None:
            self._on_moved(held)

    def _add(self, key: str, record: SourceRecord, path: Path) -> HeldContent | None:
        if path.stat().st_size != record.size_bytes:
            return None
        manifest = self._process.store.cache.take(path, FILE_NAME)
        content = HeldContent(key, record, manifest.id)
        self._held.remember(StoredContent(content, checked=None))
        return content

    def _delete(self) -> None:
        for path in (*self._folder.glob("[0-9a-f]" * _KEY_CHARS + "-*"), self._folder / LIST_NAME):
            with contextlib.suppress(OSError):
                path.unlink()
        with contextlib.suppress(OSError):
            self._folder.rmdir()
