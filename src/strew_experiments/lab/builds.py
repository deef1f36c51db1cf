"""Other builds of strew, which a lab runs in turn with this one."""

from __future__ import annotations

import os
import shutil
import subprocess

from strew.errors import UsageError

THIS = "this"
"""Stands for the running build in a list of builds."""

HELP_WITHIN_S = 60.0

RUNNING = ""
"""The running build. Any other is given by the path of its `strew`."""


def find_build(program: str) -> str:
    """The build of a program, or of THIS. UsageError if the program is not strew."""
    if program == THIS:
        return RUNNING
    hint = f"give the path of a program, such as .venv/bin/strew, or {THIS!r}"
    path = shutil.which(os.path.expanduser(program))
    if path is None:
        raise UsageError(f"{program[:200]!r}: no such program", hint=hint)
    try:
        done = subprocess.run(
            [path, "node", "--help"],
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=HELP_WITHIN_S,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise UsageError(f"{program!r} does not run: {error}", hint=hint) from None
    if b"--follow" not in done.stdout:
        raise UsageError(f"{program!r} is not strew", hint=hint)
    return os.path.abspath(path)
