"""Packs a manifest once for all machines that have the same earlier one."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress

from strew.content.digest import ArtifactId
from strew.errors import StrewError
from strew.limits.bounded import BoundedMap
from strew.packing.manifests import packed
from strew.tasks import in_thread

PACKED_FROM_BYTES = 8 << 10
"""The minimum size of a manifest that is packed. A shorter manifest travels as it is: it fits into
the first window of a TCP connection."""

KEPT_MAX = 4
"""Packed forms in memory. Lower: they are made again if machines are on many versions."""


class PackedManifests:
    """Makes one packed form at a time, in a thread. `read` gives a manifest that this process has,
    or raises StrewError."""

    def __init__(self, read: Callable[[ArtifactId], Awaitable[bytes]]) -> None:
        self._read = read
        self._kept: BoundedMap[tuple[ArtifactId, ArtifactId | None], bytes] = BoundedMap(KEPT_MAX)
        self._making = asyncio.Lock()

    async def get(self, artifact: ArtifactId, base: ArtifactId | None) -> bytes:
        """The packed form; empty if none is worth it, or if the manifest is not here. It is only
        compressed if the base is not here."""
        key = (artifact, base)
        if key not in self._kept:
            async with self._making:
                if key not in self._kept:
                    if not (raw := await self._held(artifact)):
                        return b""
                    self._kept[key] = await in_thread(packed, raw, await self._held(base))
        return self._kept[key]

    async def _held(self, artifact: ArtifactId | None) -> bytes:
        with suppress(StrewError):
            if artifact is not None:
                return await self._read(artifact)
        return b""
