"""What `strew cp` shares with other commands imports no HTTP, no cryptography and no node, because
the user waits for these imports before the first login begins."""

import subprocess
import sys
from pathlib import Path

import pytest

from strew.cli.commands.cp import app
from strew.cli.inputs.plain_arguments import bind_plain
from tests.support.processes import environment

UNNEEDED = {
    *("aiohttp", "cryptography", "cyclopts", "sqlite3"),
    *("strew.api.client", "strew.api.formats.values", "strew.cli.commands.push"),
    *("strew.discovery", "strew.node", "strew.telemetry"),
    *("strew.protocol.publication", "strew.protocol.records", "strew.protocol.releases"),
    *("strew.client.machine.leftovers", "strew.store.disk"),
}

CODE = """
import sys
from pathlib import Path

import strew.api.formats.error_codes
import strew.cli.call
import strew.cli.inputs.merging
import strew.cli.main
import strew.cli.signals
import strew.client.deadlines
import strew.client.fleet.waiting
import strew.client.push.local_input
import strew.net.ports.accepting
import strew.packing.compression
from strew.cli.inputs.flags import configuration
from strew.cli.inputs.share_flags import AS_IT_IS
from strew.cli.terminal.logs import configure_logs
from strew.client.push.known_digests import known_digests

found = configuration("client", transfers=True)
configure_logs(found, quiet=True)
AS_IT_IS.share(".")
assert known_digests(found.settings, Path(), reads_all=False) is not None
print(*sys.modules)
"""


@pytest.mark.slow
def test_preparing_a_copy_imports_only_what_it_needs(tmp_path: Path) -> None:
    variables = environment(
        tmp_path, STREW_DATA=str(tmp_path / "data"), STREW_TRUST=f"ed25519:{'A' * 43}=app:*"
    )
    modules = subprocess.check_output(
        [sys.executable, "-c", CODE], text=True, timeout=90, env=variables, cwd=tmp_path
    )
    assert sorted(UNNEEDED.intersection(modules.split())) == []


def test_a_usual_command_line_needs_no_cyclopts() -> None:
    words = ["-T", "src", "h:x", "--exclude", "a", "--rsh", "ssh -p 2", "--delete"]
    assert bind_plain(app, words) is not None
