"""A rate limit that is reloaded while a connection is in use."""

import os
import time
from pathlib import Path
from typing import Any

from msgspec import structs

from strew.agent.process import Process
from tests.agent.gossiping_fleet import content, member, publish, until, write


def change(process: Process, **settings: Any) -> None:
    process.apply(structs.replace(process.settings, **settings))


async def check_a_new_limit(tmp_path: Path) -> None:
    into, rate, data = tmp_path / "files", 2 << 20, os.urandom(1 << 20)
    into.mkdir()
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=into) as node,
    ):
        publish(origin, write(tmp_path / "first", os.urandom(1 << 20)), "app:1")
        await until((into / "first").exists)
        change(node, rate_down_bytes_per_s=rate)
        began_s = time.monotonic()
        publish(origin, write(tmp_path / "second", data), "app:2")
        await until(lambda: content(into / "second") == data)
        assert node.buckets.down.waited_s and time.monotonic() - began_s > 0.9 * len(data) / rate
