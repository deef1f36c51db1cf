"""A download with a read token neither imports nor starts a node."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from strew.errors import InUseError, NoRoomError
from strew.store.merge.store import MergingStore
from tests.client.get.outsiders import outsider_of
from tests.support.machines import Fleet
from tests.support.processes import call
from tests.support.trees import make_file, same_bytes

pytestmark = pytest.mark.slow

NODE = {
    "aiohttp.web",
    "prometheus_client",
    "strew.agent.driver",
    "strew.agent.process",
    "strew.api.server",
    "strew.discovery.gossip.gossip",
    "strew.node.node",
    "strew.swarm",
    "strew.tracker",
}

PROGRAM = """
import sys
import socket
socket.socket.listen = None
import strew
from strew.cli.main import main
{call}
print("\\n", *sys.modules)
"""

CALLS = (
    "assert main(['get', 'model:1', '-o', 'got', '--include', 'weights']) == 0",
    "assert main(['get', 'model:2', '-o', 'got']) == 0",
    "strew.get('model:3', 'got')",
)
"""Each updates what the one before it has downloaded."""


def test_a_download_with_a_read_token_has_no_node_and_no_port(tmp_path: Path) -> None:
    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")
        home, env = outsider_of(fleet, serve)
        make_file(tmp_path / "model/config", 100)
        for version, code in enumerate(CALLS, 1):
            weights = make_file(tmp_path / "model/weights", 300_000, seed=version)
            assert fleet.call("push", "model", f"model:{version}", "--at", serve.at).code == 0
            done = subprocess.run(
                [sys.executable, "-c", PROGRAM.format(call=code)],
                capture_output=True,
                text=True,
                timeout=90,
                env=env,
                cwd=home,
            )
            assert done.returncode == 0, done.stderr
            assert same_bytes(home / "got/weights", weights)
            assert NODE.intersection(done.stdout.splitlines()[-1].split()) == set(), code


@pytest.mark.virtual
def test_it_fails_at_a_full_disk_resumes_and_waits_for_a_target_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_once(step: str, error: Exception, after_calls: int = 0) -> None:
        real, errors = getattr(MergingStore, step), [error, *[None] * after_calls]

        def failing(*arguments: Any, **keywords: Any) -> Any:
            if errors and errors.pop():
                raise error
            return real(*arguments, **keywords)

        monkeypatch.setattr(MergingStore, step, failing)

    with Fleet(tmp_path, empty=True) as fleet:
        serve = fleet.tracker("serve")
        home, env = outsider_of(fleet, serve)
        fleet.publish(file := make_file(tmp_path / "model", 1_000_000), "model:1", serve)
        for step, after_calls in (("begin", 0), ("put", 3)):
            fail_once(step, NoRoomError("full", hint="", need_bytes=1, folder=""), after_calls)
            got = call("get", "model:1", "--json", env=env, cwd=home)
            assert (got.code, got.final["message"]) == (7, "full")
            assert not (home / "model").exists()
        for step in ("begin", "finish"):
            fail_once(step, InUseError("in use"))
        got = call("get", "model:1", "--json", env=env, cwd=home)
        assert 0 < got.final["fetched_bytes"] < 1_000_000
        assert same_bytes(home / "model", file)
