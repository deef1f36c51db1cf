"""Takes a file from this machine's store instead of its source, if it was read before."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing
from typing import NamedTuple

from strew.errors import StrewError, UnavailableError
from strew.mirrors.sources.reading.description import Description
from strew.mirrors.sources.reading.prefetch import Pieces
from strew.mirrors.sources.reading.source import Endpoint, SourceAnswer, Unchanged


class StoredFile(NamedTuple):
    """A file that begins at `offset` in an artifact, which is held until `release` is called.
    `read` gives a range of the artifact, and raises StrewError if that is damaged."""

    read: Callable[[int, int], Pieces]
    offset: int
    release: Callable[[], None]


FindStored = Callable[[Sequence[str], int], Awaitable[StoredFile | None]]
"""Finds a file of this size under one of these keys."""


class StoredFirst:
    """An endpoint that answers from the store, and holds the file until each answer is closed.

    Each of `keys` names exactly the content that `description` describes. Once the file is missing
    or damaged, all further answers come from `endpoint`."""

    def __init__(
        self, endpoint: Endpoint, find: FindStored, keys: Sequence[str], description: Description
    ) -> None:
        self._endpoint = endpoint
        self._find = find
        self._keys = keys
        self._description = description

    @property
    def name(self) -> str:
        return self._endpoint.name

    async def get(self, first: int, end: int | None) -> SourceAnswer:
        size_bytes = self._description.size_bytes or 0
        if self._keys and first < size_bytes:
            file = await self._find(self._keys, size_bytes)
            if file is not None:
                return self._answer(file, first, min(end or size_bytes, size_bytes))
            self._keys = ()
        return await self._endpoint.get(first, end)

    async def get_if_changed(
        self, earlier: Description, end: int | None
    ) -> SourceAnswer | Unchanged:
        return await self._endpoint.get_if_changed(earlier, end)

    def _answer(self, file: StoredFile, first: int, end: int) -> SourceAnswer:
        body = self._body(file.read(file.offset + first, file.offset + end))

        async def close() -> None:
            try:
                await body.aclose()
            finally:
                file.release()

        return SourceAnswer(self._description, (first, end), body, close, is_stored=True)

    async def _body(self, pieces: Pieces) -> Pieces:
        try:
            async with aclosing(pieces):
                async for piece in pieces:
                    yield piece
        except StrewError as error:
            self._keys = ()
            raise UnavailableError(error.message) from None
