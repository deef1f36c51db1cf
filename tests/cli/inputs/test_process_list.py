"""Secrets that were given as arguments do not stay in the list of processes."""

import subprocess
import sys
from pathlib import Path

import pytest

from strew.security.certificates.authority import signer_in
from strew.security.commands.keyring import authorities_in
from strew.security.fleet_key import FleetKey
from strew.security.trust.keys import member_key
from tests.support.processes import environment

pytestmark = pytest.mark.slow

KEY = "0123456789abcdef" * 4


@pytest.mark.guard("Secrets stay private")
def test_a_key_is_not_in_the_list_of_processes(tmp_path: Path) -> None:
    words = ("serve", "--listen", "127.0.0.1:0", f"--fleet-key={KEY}", "--zone", "rack-7")
    with subprocess.Popen(
        (sys.executable, "-m", "strew", *words, "--json"),
        env=environment(tmp_path),
        cwd=tmp_path,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
    ) as serve:
        assert serve.stdout is not None
        listening = serve.stdout.readline()
        shown = Path(f"/proc/{serve.pid}/cmdline").read_bytes()
        serve.terminate()
    assert KEY.encode() not in shown and b"--fleet-key=***" in shown and b"rack-7" in shown
    assert b'"listening"' in listening and KEY.encode() not in listening
    authority = authorities_in(tmp_path / ".local/share/strew/serve")[0]
    assert signer_in(authority) == member_key(FleetKey.parse(KEY)).public, "the key is used"


@pytest.mark.guard("Secrets stay private")
def test_the_password_of_a_database_to_copy_is_not_in_the_list(tmp_path: Path) -> None:
    program = "from strew.cli.main import main; main(); print(open('/proc/self/cmdline').read())"
    words = ("state", "copy", "missing", f"postgresql://strew:hunter2@/strew?host={tmp_path}")
    done = subprocess.run(
        (sys.executable, "-c", program, *words),
        env=environment(tmp_path),
        cwd=tmp_path,
        capture_output=True,
        check=True,
    )
    assert b"missing" in done.stdout and b"hunter2" not in done.stdout
