"""Child processes: their events and their end."""

import asyncio
import os
from pathlib import Path

import pytest

from strew.errors import PartialError
from strew.security.fleet_key import FleetKey
from strew_experiments.demo.child import Child, start_child

pytestmark = pytest.mark.slow

KEY = FleetKey(bytes(32))


async def ended(child: Child) -> str:
    try:
        return str(await child.ended())
    finally:
        await child.stop()


async def test_an_event_is_kept(tmp_path: Path) -> None:
    child = await start_child("doctor", ["config"], KEY, tmp_path)
    try:
        first = await child.event("result")
        assert await child.event("result") is first
        with pytest.raises(PartialError, match="doctor ended: exit code 0"):
            await child.event("published")
    finally:
        await child.stop()


async def test_the_users_settings_do_not_reach_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("STREW_RATE", "nonsense")
    child = await start_child("config", ["config"], KEY, tmp_path)
    try:
        assert (await child.event("result")).fields["type"] == "result"
    finally:
        await child.stop()


async def test_the_error_of_a_process_is_reported(tmp_path: Path) -> None:
    arguments = ["node", "--listen", "192.0.2.1:7", "--data", str(tmp_path / "data")]
    child = await start_child("node 7", arguments, KEY, tmp_path)
    message = await ended(child)
    assert message.startswith("node 7 ended: cannot listen on 192.0.2.1:7: ")
    assert message.endswith("or choose another with --listen)")


async def test_a_stopped_process_is_gone(tmp_path: Path) -> None:
    data = str(tmp_path / "data")
    arguments = ["serve", "--listen", "127.0.0.1:0", "--data", data]
    child = await start_child("origin", arguments, KEY, tmp_path)
    waiting = asyncio.create_task(child.event("published"))
    await child.event("listening")
    await child.stop()
    await child.stop()
    with pytest.raises(PartialError, match="origin ended: signal 9"):
        await waiting
    with pytest.raises(ProcessLookupError):
        os.kill(child.pid, 0)


async def test_it_can_be_wrapped(tmp_path: Path) -> None:
    wrapping = ["sh", "-c", 'echo $$ > "$0" && exec "$@"', str(tmp_path / "pid")]
    child = await start_child("config", ["config"], KEY, tmp_path, wrapping=wrapping)
    try:
        await child.event("result")
        assert int((tmp_path / "pid").read_text()) == child.pid
    finally:
        await child.stop()
