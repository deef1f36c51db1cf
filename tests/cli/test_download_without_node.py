"""A download with a read token neither imports nor starts a node."""

import subprocess
import sys
from pathlib import Path

from tests.cli.processes import environment
from tests.members import Members, make_file
from tests.trees import same_bytes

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
    (home := tmp_path / "outsider").mkdir()
    with Members(tmp_path) as fleet:
        serve = fleet.tracker("serve")
        new = ("token", "new", "--role", "read", "--scope", "model:*", "--data", str(serve.data))
        token = fleet.call(*new, "--at", serve.at).final["token"]
        make_file(tmp_path / "model/config", 100)
        for version, call in enumerate(CALLS, 1):
            weights = make_file(tmp_path / "model/weights", 300_000, seed=version)
            assert fleet.call("push", "model", f"model:{version}", "--at", serve.at).code == 0
            done = subprocess.run(
                [sys.executable, "-c", PROGRAM.format(call=call)],
                capture_output=True,
                text=True,
                timeout=90,
                env=environment(home, STREW_TOKEN=token, STREW_AT=serve.at),
                cwd=home,
            )
            assert done.returncode == 0, done.stderr
            assert same_bytes(home / "got/weights", weights)
            assert NODE.intersection(done.stdout.splitlines()[-1].split()) == set(), call
