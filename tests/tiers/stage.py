"""Runs one stage of a tier, and prints its time: `python -m tests.tiers.stage NAME COMMAND...`.

It needs only the standard library, because the first stages install everything else.
"""

import ctypes
import os
import subprocess
import sys
import time
from collections.abc import Sequence

_PR_SET_CHILD_SUBREAPER = 36


def run_stage(name: str, command: Sequence[str]) -> bool:
    """Run the command, and return whether it has succeeded."""
    # Nothing waits for the servers that fork the processes of tests. Adopt them to get their times.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    started_s, processor_s = time.monotonic(), 0.0
    with subprocess.Popen(command) as process:
        while process.returncode is None:
            pid, status, usage = os.wait3(0)
            processor_s += usage.ru_utime + usage.ru_stime
            if pid == process.pid:
                process.returncode = os.waitstatus_to_exitcode(status)
    print(
        f"== {name}: {'FAILED' if process.returncode else 'done'}",
        f"after {time.monotonic() - started_s:.0f} s, with {processor_s:.0f} s of processor time",
        flush=True,
    )
    return process.returncode == 0


if __name__ == "__main__":
    sys.exit(not run_stage(sys.argv[1], sys.argv[2:]))
