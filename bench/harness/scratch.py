"""What cases share: options, a temporary folder, files of random bytes, warm memory."""

import mmap
import os
import random
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory

from blake3 import blake3

from bench.harness.figures import GIB
from strew_experiments.lab.memory import warmed

BLOCK_BYTES = 4 << 20
CHANGED_BYTES = 1_000_000
WARM_FACTOR = 2
"""Warm memory over what a case writes, as other processes use some of it."""

WARM_BYTES_MAX = 12 << 30
"""Warming this much takes 40 s."""


@dataclass(slots=True)
class Bench:
    """The options of a run, and its warm memory."""

    folder: Path | None = None
    size_bytes: int = GIB
    rounds: int = 3
    large: bool = False
    quiet: bool = False
    against: tuple[Path, ...] = ()
    """Interpreters with other builds of strew."""
    _warm_bytes: int = field(default=0, init=False)
    _ballast: list[mmap.mmap] = field(default_factory=list, init=False)

    def say(self, text: str) -> None:
        """Print progress."""
        if not self.quiet:
            print(text, file=sys.stderr, flush=True)

    @contextmanager
    def scratch(self, needs_bytes: int) -> Iterator[Path]:
        """A temporary folder, and warm memory for files of this size."""
        with TemporaryDirectory(prefix="strew-bench-", dir=self.folder) as name:
            free_bytes = os.statvfs(name).f_bavail * os.statvfs(name).f_frsize
            if free_bytes < needs_bytes:
                raise NoRoomError(
                    f"{needs_bytes / GIB:.0f} GiB needed, {free_bytes / GIB:.0f} free"
                )
            self.warm(WARM_FACTOR * needs_bytes)
            yield Path(name)

    def warm(self, size_bytes: int) -> None:
        """Keep this much memory warm until the end of the run."""
        size_bytes = min(size_bytes, WARM_BYTES_MAX) - self._warm_bytes
        if size_bytes <= 0:
            return
        self.say(f"warming {size_bytes / GIB:.1f} GiB of memory")
        self._ballast.append(warmed(size_bytes))
        self._warm_bytes += len(self._ballast[-1])

    def close(self) -> None:
        """Release the memory."""
        for memory in self._ballast:
            memory.close()
        self._ballast.clear()


class NoRoomError(Exception):
    """The folder's disk is too full for a case."""


def change(file: Path, rng: random.Random) -> None:
    """Overwrite a part of the file."""
    with file.open("r+b") as opened:
        opened.seek(rng.randrange(max(1, file.stat().st_size - CHANGED_BYTES)))
        opened.write(rng.randbytes(CHANGED_BYTES))


def write_noise(path: Path, size_bytes: int, seed: int = 1) -> None:
    """Write and sync random bytes, the same ones for a seed."""
    source = blake3(seed.to_bytes(8, "little"))
    with path.open("wb") as file:
        for start in range(0, size_bytes, BLOCK_BYTES):
            length = min(BLOCK_BYTES, size_bytes - start)
            file.write(source.digest(length=length, seek=start))
        file.flush()
        os.fsync(file.fileno())
