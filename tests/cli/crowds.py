"""A real `strew serve` whose machines are played by bench.tracker.crowd."""

import contextlib
import subprocess
import sys
from pathlib import Path

from strew.content.reference import parse_address
from tests.support.machines import Fleet
from tests.support.processes import until

REFERENCE = "crowd:v1"
NODES = 12


class Crowd:
    """Twelve machines in two racks, for some seconds; they stay afterwards. The disks of `paused`
    are full half way. `stop` must be called."""

    def __init__(self, folder: Path, *, seconds: float = 5.0, paused: int = 0) -> None:
        self._stack = contextlib.ExitStack()
        fleet = self._stack.enter_context(Fleet(folder, with_key=True))
        self.folder, self.key, self.address = folder, fleet.key, parse_address(fleet.at)
        self.env = fleet.env
        self.process = subprocess.Popen(
            [
                *(sys.executable, "-m", "bench.tracker.crowd", "--at", str(self.address)),
                *("--nodes", str(NODES), "--chunks", "60", "--size", "60MB", "--rate", "100Mbit"),
                *(
                    "--racks",
                    "2",
                    "--paused",
                    str(paused),
                    "--seconds",
                    str(seconds),
                    "--stay",
                    "600",
                ),
                *("--spread", str(folder / "spread")),
            ],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env=self.env,
            cwd=Path(__file__).parents[2],
        )
        assert self.process.stdout is not None
        line = until(self.process.stdout.readline, "the crowd to publish")
        assert line.startswith("published blake3:"), line
        self.artifact = line.split()[1]

    def stop(self) -> None:
        self.process.kill()
        self.process.wait()
        assert self.process.stdout is not None
        self.process.stdout.close()
        self._stack.close()
