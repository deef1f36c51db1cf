"""The targets beside which interrupted downloads have left their parts, so that `strew gc` finds
them. Each has a link `DATA/unfinished/MACHINE-TARGET`, named by two digests, which leads to it."""

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from strew.client.machine.state_folder import short_digest
from strew.store.system.private import make_private_folder
from strew.store.target.leftovers import parts_for

FOLDER: Final = "unfinished"


def update_unfinished(data: Path, anchor: str) -> None:
    """List a target if a download to it is unfinished, and else no longer. Failures are ignored:
    the next download there finds the parts all the same."""
    link = data / FOLDER / f"{_machine()}-{short_digest(anchor)}"
    with contextlib.suppress(OSError):
        if parts_for(anchor):
            make_private_folder(link.parent)
            os.symlink(anchor, link)
        else:
            link.unlink()
            link.parent.rmdir()


def unfinished_in(data: Path) -> Iterator[str]:
    """The listed targets of this machine that still have parts. Others may share the folder."""
    for link in sorted((data / FOLDER).glob(f"{_machine()}-*")):
        with contextlib.suppress(OSError):
            if parts_for(anchor := os.readlink(link)):
                yield anchor
            else:
                link.unlink()


def _machine() -> str:
    return short_digest(socket.gethostname())
