"""Runs the modules of this folder as programs, in forks of a process that has imported strew.

A new interpreter would take seconds for that in each test. The test's own process cannot do the
forking, because the order of events depends on the hashes of strings.
"""

import gc
import os
import runpy
import socket
import subprocess
import sys
from functools import cache
from pathlib import Path

from tests.fleets.command_line import VARIABLES
from tests.fleets.running import prepare_forks
from tests.support.forks import Process, forked, start_server

ROOT = Path(__file__).parents[2]


def environment() -> dict[str, str]:
    """The variables of an interpreter that runs fleets."""
    return os.environ | VARIABLES | {"PYTHONPATH": f"{ROOT / 'src'}:{ROOT}"}


def python(*words: str, **variables: str) -> subprocess.CompletedProcess[str]:
    """The runs need a process of their own: they fork, and their order depends on hashes."""
    env = environment() | variables
    return subprocess.run(
        [sys.executable, *words], cwd=ROOT, env=env, capture_output=True, text=True, check=False
    )


def check_module(module: str, *words: str) -> None:
    """Run `python -m MODULE WORDS`. Fails with its output unless it succeeds."""
    process = Process(_server(), [module, *words], environment(), ROOT)
    try:
        with process.stdout, process.stderr:
            output = process.stdout.read()
        assert process.wait() == 0, output
    finally:
        process.kill()


@cache
def _server() -> socket.socket:
    return start_server(__name__, environment())


if __name__ == "__main__":
    prepare_forks()
    gc.freeze()
    if (command := forked(socket.socket(fileno=int(sys.argv[1])))) is not None:
        os.dup2(1, 2)
        sys.argv[:] = command
        runpy.run_module(command[0], run_name="__main__", alter_sys=True)
