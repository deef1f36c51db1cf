"""`strew get --from` with the fleet key, at another address than the one on which a node
listens."""

import asyncio
from contextlib import closing, suppress
from pathlib import Path

import pytest

from strew.content.reference import parse_address
from tests.support.machines import Fleet
from tests.support.trees import make_file, same_bytes

pytestmark = [pytest.mark.slow, pytest.mark.virtual]


async def pass_on(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with closing(writer), suppress(OSError):
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()


@pytest.mark.parametrize("way", ["relay", "host name"])
async def test_a_source_is_the_node_that_answers_at_its_address(tmp_path: Path, way: str) -> None:
    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answers, onward = await asyncio.open_connection(*own)
        await asyncio.gather(pass_on(reader, onward), pass_on(answers, writer))

    with (
        Fleet(tmp_path, empty=True) as fleet,
        closing(await asyncio.start_server(relay, "127.0.0.1", 0)) as at,
    ):
        serve = fleet.tracker("serve")
        own, port = parse_address(serve.at), at.sockets[0].getsockname()[1]
        fleet.publish(make_file(tmp_path / "app", 300_000), "app:1", serve)
        source = f"127.0.0.1:{port}" if way == "relay" else f"localhost:{own.port}"
        words = ("get", "app:1", "-o", "got", "--at", serve.at, "--from", source)
        got = await asyncio.to_thread(fleet.call, *words)
        assert got.code == 0, got.out
        assert same_bytes(tmp_path / "got", tmp_path / "app")
