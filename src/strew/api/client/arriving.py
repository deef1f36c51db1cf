"""Passes a manifest on while it arrives.

Of many nodes that need a manifest at once, most are redirected to others that asked before them
(strew.discovery.announce.redirects). That of a folder with many files has tens of megabytes: if
each node had to receive all of it first, the last ones would wait for a dozen transfers in a row.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress

from strew.content.manifest import Manifest
from strew.errors import UnavailableError

SILENCE_S = 10.0
"""After this time without data, a manifest is taken to be no longer on its way."""


class Arriving:
    """The manifest of one download. It may be requested several times until it is complete.

    The end is withheld until the digest of the whole is right: nobody gets a complete wrong
    manifest from here. It may arrive as a patch against `base`."""

    def __init__(self, base: Manifest | None = None) -> None:
        self.base = base
        self.size_bytes = 0
        """The size of the manifest; 0 until its first bytes are here."""
        self._pieces: list[bytes] = []
        self._left_bytes = 0
        self._is_verified = False
        self._changed = asyncio.Event()

    def begin(self, size_bytes: int) -> None:
        """Start over, because another machine answers the request. Readers of an earlier answer
        fail."""
        self.size_bytes, self._left_bytes = size_bytes, size_bytes
        self._pieces = []
        self._tell()

    def add(self, piece: bytes) -> None:
        """Add bytes that have arrived."""
        self._pieces.append(piece)
        self._left_bytes -= len(piece)
        self._tell()

    def verified(self) -> None:
        """Tell the readers that the digest is right."""
        self._is_verified = True
        self._tell()

    async def head(self, within_s: float) -> bytes:
        """The manifest's first bytes, which tell whether it is packed; none unless they come in
        this time."""
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while not (self.size_bytes and self._pieces):
                    await self._changed.wait()
        return self._pieces[0] if self.size_bytes and self._pieces else b""

    async def read(self) -> AsyncIterator[bytes]:
        """All bytes, as they come. Raises UnavailableError if this answer ended early."""
        pieces, given = self._pieces, 0
        while pieces is self._pieces:
            changed = self._changed
            withheld = 0 if self._is_verified or self._left_bytes else 1
            ready = pieces[given : len(pieces) - withheld]
            for piece in ready:
                yield piece
            given += len(ready)
            if self._is_verified and given == len(pieces):
                return
            try:
                async with asyncio.timeout(SILENCE_S):
                    await changed.wait()
            except TimeoutError:
                break
        raise UnavailableError("the manifest did not arrive here")

    def _tell(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()
