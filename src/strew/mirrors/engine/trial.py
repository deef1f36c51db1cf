"""Finds out whether this node would read a source faster than the reader in another site does."""

from __future__ import annotations

import asyncio
from contextlib import aclosing, suppress

from strew.errors import StrewError
from strew.mirrors.engine.content import Content

TRIAL_S = 2.0
"""How long a rate is measured. Lower: TCP's start decides; higher: a slow reader stays longer."""

WORTH_S = 3 * TRIAL_S
"""The remaining time from which a download is worth a trial. A download that will end sooner keeps
its reader."""


class Trial:
    """What one node does about one reader. It watches the download from `now` on."""

    def __init__(self, content: Content, now: float) -> None:
        self._content = content
        self._began_s, self._had_bytes = now, content.have_bytes
        self.is_offered = False
        """Whether the coordinator was told that this node would try the source."""

    def is_due(self, now: float) -> bool:
        """Whether the rest of the download takes long enough to offer a trial."""
        content, watched_s = self._content, now - self._began_s
        if self.is_offered or watched_s < TRIAL_S or content.record is None:
            return False
        bytes_per_s = (content.have_bytes - self._had_bytes) / watched_s
        return (content.record.size_bytes or 0) - content.have_bytes > bytes_per_s * WORTH_S

    async def beats(self, bytes_per_s: float) -> bool:
        """Whether the source sends this version to this node at this rate. The bytes are
        dropped."""
        content, received_bytes = self._content, 0
        assert content.record is not None
        size_bytes = content.record.size_bytes or 0
        wanted_bytes = min(size_bytes, bytes_per_s * TRIAL_S)
        source = content.original.read(content.record, 0, lambda: content.read(0, 0))
        with suppress(StrewError, TimeoutError):
            async with asyncio.timeout(TRIAL_S) as limit, aclosing(source) as pieces:
                async for piece in pieces:
                    if not received_bytes:
                        now = asyncio.get_running_loop().time()
                        limit.reschedule(now + wanted_bytes / bytes_per_s)
                    received_bytes += len(piece)
                    if received_bytes >= wanted_bytes:
                        return True
        return False
