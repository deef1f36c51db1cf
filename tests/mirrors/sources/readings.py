"""A process that reads a source, and what its journals have recorded."""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from strew.api.formats.mirror_values import ImportReport, ImportRequest
from strew.content.digest import ArtifactId
from strew.limits.backoff import Backoff
from strew.mirrors.coordination.leases import Leases
from strew.mirrors.engine import originals
from strew.mirrors.host import Host
from strew.mirrors.imports import imports
from strew.mirrors.parts import MirrorParts
from strew.mirrors.service import _Running
from strew.mirrors.sources.login_policy import LoginPolicy
from strew.mirrors.sources.reading import retries
from strew.store.chunks.journal import WrittenRanges
from tests.agent import gossiping_fleet

MARK = 1.05


def hidden_in(data: Path) -> list[Path]:
    return gossiping_fleet.matching(data, "held/*/.strew-*")


def recorded_bytes(data: Path) -> int:
    """How much the journals in a data folder name."""
    journals = gossiping_fleet.matching(data, "held/*/.strew-*.sums")
    written = (WrittenRanges.load(str(path), 1 << 40).all for path in journals)
    return sum(each.length_bytes for ranges in written for each in ranges)


class Node:
    """The mirrors of a process, which read addresses for pushes."""

    def __init__(self, running: MirrorParts) -> None:
        self.running, self.store = running, running.host.store

    async def push(
        self,
        address: str,
        on_report: Callable[[ImportReport], object] = bool,
        *,
        is_patient: bool = False,
        **fields: Any,
    ) -> ImportReport:
        """The last report. `on_report` may end the push by returning "leave"."""
        request = ImportRequest(secrets.token_hex(16), address, **fields)
        while True:
            report = await self.running.imports.ask(request, reference="w:1", is_patient=is_patient)
            if report.stage in ("done", "failed") or on_report(report) == "leave":
                return report

    async def published(self, address: str, **fields: Any) -> bytes:
        """The content of a push that succeeds, and leaves nothing else behind."""
        report = await self.push(address, **fields)
        assert report.artifact is not None, report
        await self.until_clean()
        return self.store.read_range(ArtifactId(report.artifact), 0, report.size_bytes)

    async def until_clean(self) -> None:
        await gossiping_fleet.until(
            lambda: all(stored.state == "complete" for stored in self.store.artifacts())
        )
        await gossiping_fleet.until(lambda: not hidden_in(self.store.folder))


@contextlib.asynccontextmanager
async def node_in(
    folder: Path, monkeypatch: pytest.MonkeyPatch, hub: str = ""
) -> AsyncIterator[Node]:
    """A reading waits for its source only if its caller is patient."""
    monkeypatch.setattr(retries, "BACKOFF", Backoff(0.01, 0.01))
    monkeypatch.setattr(retries, "NOTICED_S", 0.2)  # after the last of the usual tries
    for module in (originals, imports):
        monkeypatch.setattr(module, "OUTAGE_S", 0.0)
    settings: dict[str, Any] = {"hf_upstream": hub} if hub else {}
    async with gossiping_fleet.member(
        folder, mirror_upstream=("127.0.0.1",), **settings
    ) as process:
        host = Host(process)
        running = _Running(host, process.settings, Leases(host.now), LoginPolicy.NAMED)
        try:
            async with asyncio.timeout(60.0):
                yield Node(await running.parts())
        finally:
            await running.close()
