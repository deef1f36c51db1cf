"""A large manifest, and a process that is still receiving one."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from strew.api.client.arriving import Arriving
from strew.content.chunker import params_for
from strew.content.digest import digest_of
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from tests.tracker.served import Served, served

CHUNKS = 20_000
"""Their manifest has 0.7 MB: more than fits between two sockets, one of which is not read."""


def large() -> Manifest:
    return Manifest.build(
        name="app",
        is_tree=False,
        mode=0o644,
        entries=[Entry(path="app", kind="file", mode=0o644, size_bytes=CHUNKS)],
        params=params_for(CHUNKS),
        lengths=[1] * CHUNKS,
        digests=b"".join(digest_of(b"%d" % index) for index in range(CHUNKS)),
    )


APP = large()


@asynccontextmanager
async def on_its_way(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[tuple[Served, Arriving]]:
    """A process to which somebody else sends the manifest."""
    async with served() as on:
        arriving = Arriving()
        monkeypatch.setattr(on.tracker.fleet, "arriving", lambda _: arriving)
        yield on, arriving
