"""The source outside a lab's fleet."""

import hashlib
import random
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import pytest

from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.network import SWITCH_ADDRESS, open_bench
from strew_experiments.lab.source_server import SourceServer, serving
from strew_experiments.lab.ways import WAYS
from tests.experiments.lab.root import needs_root

pytestmark = [pytest.mark.slow, pytest.mark.system, needs_root]

CONTENT = random.Random(1).randbytes(1_000_003)

Served = tuple[SourceServer, aiohttp.ClientSession]


@pytest.fixture
async def served(tmp_path: Path) -> AsyncIterator[Served]:
    (tmp_path / "file").write_bytes(CONTENT)
    config = LabConfig(nodes=1, rate_bytes_per_s=None, way=WAYS["push-url"])
    async with open_bench(config, tmp_path) as bench:
        assert bench.outside is not None
        connector = aiohttp.TCPConnector(socket_factory=bench.socket)
        async with (
            serving(bench.outside, tmp_path / "file") as server,
            aiohttp.ClientSession(server.url, connector=connector) as session,
        ):
            yield server, session


async def test_only_payload_is_counted(served: Served) -> None:
    server, session = served
    async with session.head("/lab/file") as answer:
        assert answer.content_length == len(CONTENT)
    async with session.get("/lab/file", headers={"Range": "bytes=5-104"}) as answer:
        assert answer.headers["Content-Range"] == f"bytes 5-104/{len(CONTENT)}"
        assert (answer.status, await answer.read()) == (206, CONTENT[5:105])
    async with session.get("/lab/file", headers={"Range": f"bytes={len(CONTENT)}-"}) as answer:
        assert answer.status == 416
    assert server.sent_bytes == {SWITCH_ADDRESS: 100}
    assert not server.half_sent.is_set()
    async with session.get("/lab/file", headers={"Range": "bytes=400000-"}) as answer:
        assert await answer.read() == CONTENT[400_000:]
    assert server.half_sent.is_set()


async def test_the_files_of_the_model_are_the_content(served: Served) -> None:
    server, session = served
    async with session.get("/api/models/lab/model/tree/main") as answer:
        entries = await answer.json()
    shards = []
    for entry in entries:
        async with session.get(f"/lab/model/resolve/main/{entry['path']}") as answer:
            shards.append(await answer.read())
        assert hashlib.sha256(shards[-1]).hexdigest() == entry["lfs"]["oid"]
    assert b"".join(shards) == CONTENT
    form = {"paths": entries[1]["path"]}
    async with session.post("/api/models/lab/model/paths-info/main", data=form) as answer:
        assert await answer.json() == [entries[1]]
    assert server.api_requests == 2
