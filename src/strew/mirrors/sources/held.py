"""Takes a file from this machine's disk instead of its source, if it was read before."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import aclosing

from strew.errors import StrewError, UnavailableError
from strew.mirrors.sources.description import Description
from strew.mirrors.sources.prefetch import Pieces
from strew.mirrors.sources.source import Endpoint, SourceAnswer

ReadHeld = Callable[[int, int], Pieces]
"""Gives the bytes of a file from an offset to an end. StrewError."""

FindHeld = Callable[[Sequence[str], int], Awaitable[ReadHeld | None]]
"""Finds a file of this size under one of these keys."""


class HeldFirst:
    """See source.Endpoint. Each of `keys` names exactly the content that `description` describes.
    If the copy turns out to be damaged, the rest comes from `endpoint`."""

    def __init__(
        self, endpoint: Endpoint, find: FindHeld, keys: Sequence[str], description: Description
    ) -> None:
        self._endpoint = endpoint
        self._find = find
        self._keys = keys
        self._description = description
        self._read: ReadHeld | None = None

    @property
    def name(self) -> str:
        return self._endpoint.name

    async def get(self, first: int, end: int | None) -> SourceAnswer:
        size_bytes = self._description.size_bytes or 0
        if self._keys and first < size_bytes:
            keys, self._keys = self._keys, ()
            self._read = await self._find(keys, size_bytes)
        if self._read is None or first >= size_bytes:
            return await self._endpoint.get(first, end)
        span = first, min(end or size_bytes, size_bytes)
        body = self._body(self._read(*span))
        return SourceAnswer(self._description, span, body, body.aclose, is_held=True)

    async def get_if_changed(self, earlier: Description, end: int | None) -> SourceAnswer | None:
        return await self._endpoint.get_if_changed(earlier, end)

    async def _body(self, pieces: Pieces) -> Pieces:
        try:
            async with aclosing(pieces):
                async for piece in pieces:
                    yield piece
        except StrewError as error:
            self._read = None
            raise UnavailableError(error.message) from None
