"""The disks of a lab's machines: a file system in memory for each run.

Real machines have a disk each. On a shared disk they would wait for each other's flushes, up to
half a second, and contenders that never flush would have an advantage.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from strew_experiments.lab import namespaces
from strew_experiments.lab.config import LabConfig
from strew_experiments.lab.memory import usable_bytes

MACHINE_BYTES = 32 << 20
"""What a machine writes besides its copy: the store's index, logs, a contender's files."""

SPARE_BYTES = 16 << 30
"""Free space, which takes no memory. Nodes that read from a source leave a part of their disk
unused, and all nodes measure an almost full disk every second."""


def copies_bytes(config: LabConfig) -> int:
    """Size of all files that the machines and the origin write in a run."""
    return (config.nodes + 1) * (config.way.copies * config.size_bytes + MACHINE_BYTES)


def fits_in_memory(config: LabConfig) -> bool:
    """Whether the copies of a run fit in memory."""
    return copies_bytes(config) <= usable_bytes()


@contextmanager
def disks(config: LabConfig, folder: Path) -> Iterator[None]:
    """Keep files below this empty folder in memory, unless `config.on_disk` is set. DeniedError,
    ConfigurationError."""
    if config.on_disk:
        yield
        return
    size = f"size={copies_bytes(config) + SPARE_BYTES}"
    namespaces.run(["mount", "-t", "tmpfs", "-o", size, "strewlab", str(folder)])
    try:
        yield
    finally:
        unmount(folder)


def unmount(folder: Path) -> None:
    """Remove the file system that `disks` made at this folder, if there is one."""
    if folder.is_mount():
        namespaces.run(["umount", "--lazy", str(folder)])
