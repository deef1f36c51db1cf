"""Tells the coordinator which contents the store of this node has."""

from __future__ import annotations

import asyncio
import random
from typing import Never

import msgspec

from strew.api.formats.mirror_values import REPORTED_MAX, CompleteContent, ReadingRequest
from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX
from strew.limits.bounded import BoundedMap
from strew.mirrors.coordination.coordinator import Coordinator
from strew.mirrors.coordination.leases import CONTENTS_MAX, REPORT_S, Leases
from strew.mirrors.engine.stored import StoredContents
from strew.mirrors.host import Host
from strew.tasks import next_beat_when

BATCH_S = 0.05
"""Contents that are stored within this time are reported together."""


class ContentReports:
    """Reports each new content, and all contents when `coordinator` reaches a new table."""

    def __init__(self, host: Host, leases: Leases) -> None:
        self.coordinator = Coordinator(host, leases, self._on_table)
        self._now = host.now
        self._stored = StoredContents(host)
        self._unreported: BoundedMap[str, CompleteContent] = BoundedMap(CONTENTS_MAX)
        self._is_table_new = False
        self._due = asyncio.Event()

    def add(self, content: CompleteContent) -> None:
        """Report a content soon."""
        self._unreported[content.key] = content
        self._due.set()

    def _on_table(self) -> None:
        self._is_table_new = True
        self._due.set()

    async def run(self) -> Never:
        """Send reports until cancelled."""
        while True:
            mark = self.coordinator.mark()
            await asyncio.sleep(BATCH_S)
            self._due.clear()
            count, self._is_table_new = CONTENTS_MAX if self._is_table_new else 1, False
            if count > 1 or not self._unreported:
                for content in reversed(await self._stored.recent(count)):
                    self._unreported[content.key] = content
            while self._unreported:
                request = ReadingRequest(self.coordinator.me, "have", held=self._next_batch())
                await self.coordinator.ask(request)
            await self._until_due(mark)

    async def _until_due(self, mark: object) -> None:
        """Wait for something to report, for another coordinator, or for the regular report."""
        end_s = self._now() + REPORT_S * random.uniform(0.5, 1.5)

        def is_due() -> bool:
            return self.coordinator.mark() != mark or self._now() >= end_s

        if not is_due():
            await next_beat_when(is_due, 1.0, self._due)

    def _next_batch(self) -> tuple[CompleteContent, ...]:
        batch, room_bytes = list[CompleteContent](), CONTROL_BODY_BYTES_MAX // 2
        while self._unreported and len(batch) < REPORTED_MAX and room_bytes > 0:
            batch.append(self._unreported.popitem(last=False)[1])
            room_bytes -= len(msgspec.json.encode(batch[-1]))
        return tuple(batch)
