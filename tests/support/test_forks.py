"""The processes that tests start run the right strew, and do not outlive the test run."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import forks
from tests.support.processes import PATIENCE_S, environment, run
from tests.upgrade.released import released

TEST_RUN = """
import signal, sys
from pathlib import Path
from tests.support.processes import Running, environment
node = Running("node", "--listen", "127.0.0.1:0", env=environment(Path.cwd()), cwd=Path.cwd())
node.event("listening")
node.process.send_signal(signal.SIGSTOP)
print(node.process.pid, flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
def test_a_run_that_is_terminated_leaves_no_fork_behind(tmp_path: Path) -> None:
    """The node is stopped, so that it cannot end by itself."""
    with subprocess.Popen(
        [sys.executable, "-c", TEST_RUN],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=environment(tmp_path),
        cwd=tmp_path,
    ) as tests:
        assert tests.stdout is not None
        node = os.pidfd_open(int(tests.stdout.readline()))
        tests.terminate()
    ended = select.poll()
    ended.register(node, select.POLLIN)
    has_ended = bool(ended.poll(1000 * PATIENCE_S))
    if not has_ended:
        signal.pidfd_send_signal(node, signal.SIGKILL)
    os.close(node)
    assert has_ended


@pytest.mark.slow
def test_the_fork_of_a_release_runs_that_release(tmp_path: Path) -> None:
    release = released(tmp_path / "release")
    forked, new, present = (
        run("--version", env=environment(tmp_path), cwd=tmp_path, wrapped=wrapped).out
        for wrapped in (release, [*release], ())
    )
    assert forked == new != present
    assert subprocess.getoutput(f"{forks.in_shell(release)} --version") == new.strip()


def test_a_fork_ends_with_its_stand_in(tmp_path: Path) -> None:
    words = ["sh", "-c", f"exec {forks.in_shell()} node --listen 127.0.0.1:0 --json"]
    env = environment(tmp_path)
    with subprocess.Popen(words, stdout=subprocess.PIPE, env=env, cwd=tmp_path) as stand_in:
        assert stand_in.stdout is not None and b"listening" in stand_in.stdout.readline()
        stand_in.kill()
        stand_in.communicate(timeout=PATIENCE_S)  # the fork holds the pipe while it lives
