"""The file that demo and lab distribute: random bytes, in one file or cut into parts."""

import random
import shutil
import tempfile
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from blake3 import blake3

from strew.errors import DiskError, UsageError
from strew.settings.quantity import MIB, exact_size, format_size
from strew.tasks import Step, stoppable, unstopped

SEED = 2008
"""Fixed, so that runs with the same size distribute the same file."""

NODES_MAX = 250
"""Each is a process with about 75 MiB."""

SIZE_MIN_BYTES = MIB
"""With smaller files a run measures only the start of a transfer."""

STEP_BYTES = 1 << 20

NAME = "input.bin"

SPARE_BYTES = 64 * MIB
"""Disk space for indexes, manifests and logs."""


def check_limits(nodes: int, size_bytes: int, size_max_bytes: int) -> None:
    """UsageError if there are too many nodes for one machine, or the size is out of range."""
    if not 1 <= nodes <= NODES_MAX:
        raise UsageError(f"{nodes} nodes: must be from 1 to {NODES_MAX}")
    if not SIZE_MIN_BYTES <= size_bytes <= size_max_bytes:
        limits = f"from {exact_size(SIZE_MIN_BYTES)} to {exact_size(size_max_bytes)}"
        raise UsageError(f"a file of {size_bytes} bytes: must be {limits}")


@dataclass(frozen=True, slots=True)
class SourceFile:
    """The file, and the BLAKE3 digest that each node's copy must have."""

    path: Path
    size_bytes: int
    digest: bytes

    def count_identical(self, copies: Iterable[Sequence[Path]], step: Step = unstopped) -> int:
        """How many copies are identical to the file. A copy is its parts in order; one that cannot
        be read does not count."""
        identical = 0
        for parts in copies:
            step()
            with suppress(OSError):
                identical += digest_of_files(parts) == self.digest
        return identical


def make_source(folder: Path, size_bytes: int, step: Step = unstopped) -> SourceFile:
    """Write the file; random, so that no chunk of it occurs twice. OSError."""
    rng = random.Random(SEED)
    hasher = blake3()
    path = folder / NAME
    with path.open("wb") as file:
        for start in range(0, size_bytes, STEP_BYTES):
            step()
            piece = rng.randbytes(min(STEP_BYTES, size_bytes - start))
            hasher.update(piece)
            file.write(piece)
    return SourceFile(path, size_bytes, hasher.digest())


@asynccontextmanager
async def temporary_source(
    what: str, size_bytes: int, copies: int, *, mark: str = ""
) -> AsyncIterator[SourceFile]:
    """The file, in a temporary folder `strew-WHAT-MARK...`, which is deleted at the end. DiskError
    if there is no room for this many copies; OSError."""
    folder = Path(tempfile.mkdtemp(prefix=f"strew-{what}-{mark}"))
    try:
        needed_bytes = size_bytes * (copies + 2) + SPARE_BYTES
        free_bytes = shutil.disk_usage(folder).free
        if free_bytes < needed_bytes:
            raise DiskError(
                f"the {what} needs {format_size(needed_bytes)}, {str(folder.parent)!r} has "
                f"{format_size(free_bytes)}",
                hint="give a smaller --size, fewer --nodes, or name another folder in TMPDIR",
            )
        yield await stoppable(lambda step: make_source(folder, size_bytes, step))
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def cut(source: SourceFile, folder: Path, count: int, step: Step = unstopped) -> list[Path]:
    """Cut the file into `count` files of equal size, in order. OSError."""
    assert 0 < count <= source.size_bytes
    ends = [source.size_bytes * (number + 1) // count for number in range(count)]
    paths: list[Path] = []
    start = 0
    with source.path.open("rb") as file:
        for number, end in enumerate(ends):
            path = folder / f"part-{number:03d}.bin"
            with path.open("wb") as part:
                while start < end:
                    step()
                    piece = file.read(min(STEP_BYTES, end - start))
                    part.write(piece)
                    start += len(piece)
            paths.append(path)
    return paths


def digest_of_files(paths: Sequence[Path]) -> bytes:
    """BLAKE3 of these files' joined content. OSError."""
    hasher = blake3(max_threads=blake3.AUTO)
    for path in paths:
        hasher.update_mmap(path)
    return hasher.digest()
