"""The parts of a bundle, as the sender holds them. They are in memory only."""

import os
import subprocess
import sys
from collections.abc import Sequence
from functools import partial
from typing import Final

import msgspec

from strew.errors import ConfigurationError
from strew.tasks import Step, stoppable

CODE: Final = "code"
"""strew and its libraries."""
PYTHON: Final = "python"
"""The interpreter, its standard library, and the shared libraries of both."""
LIBC: Final = "libc"
"""The C library and its loader."""

LOOK_EVERY_S: Final = 0.1

_MAKER: Final = """\
import gc, sys
gc.disable()
names, *sys.path[:] = sys.argv[1:]
import strew.cli.receiving
from strew.client.loading import lean_aiohttp
with lean_aiohttp():
    import strew.client.copy.receiver
from strew.client.copy.bundle.making import write_parts
write_parts(names.split())
"""
"""The script that packs the parts. A new process shows which libraries a host imports, whatever
else is installed or in use here."""


class Part(msgspec.Struct, frozen=True):
    """A tar archive, compressed with gzip. `disk_bytes`: the space for it and for its files."""

    name: str
    archive: bytes
    sha256: str
    disk_bytes: int


async def make_parts(names: Sequence[str]) -> list[Part]:
    """Pack parts of this installation. Raises ConfigurationError if that fails."""
    try:
        packed = await stoppable(partial(_run_maker, names))
        return msgspec.msgpack.decode(packed, type=list[Part])
    except (OSError, msgspec.DecodeError) as error:
        raise ConfigurationError(f"this machine cannot pack it: {error}") from None


def _run_maker(names: Sequence[str], step: Step) -> bytes:
    paths = map(os.path.abspath, sys.path)
    flags = "-SPE" if sys.flags.ignore_environment else "-SP"
    with subprocess.Popen(
        [sys.executable, flags, "-c", _MAKER, " ".join(names), *paths],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        start_new_session=True,
    ) as maker:
        try:
            while True:
                step()
                try:
                    packed, errors = maker.communicate(timeout=LOOK_EVERY_S)
                    break
                except subprocess.TimeoutExpired:
                    continue
        finally:
            maker.kill()
    if maker.returncode:
        last = errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise OSError(last or f"exit code {maker.returncode}")
    return packed
