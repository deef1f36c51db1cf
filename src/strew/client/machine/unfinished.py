"""The targets beside which interrupted downloads have left their parts, so that `strew gc` finds
them. Each has a link `DATA/unfinished/MACHINE-TARGET`, named by two digests, which leads to it.
The link is made before the download begins, because a killed process cannot make it."""

import contextlib
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

from strew import clocks
from strew.client.machine.state_folder import short_digest
from strew.store.system.private import make_private_folder
from strew.store.target.hidden import parts_for

FOLDER: Final = "unfinished"

BEGINS_WITHIN_S: Final = 86_400.0
"""A link without parts stays for this long: its download may still be comparing the target."""

_ATTEMPTS: Final = 3
"""How often the making of a link is tried. Another download that ends may remove the empty folder
just before the link is made."""


def list_unfinished(data: Path, anchor: str) -> None:
    """List a target to which a download begins. Failures are ignored, as in `update_unfinished`."""
    link = _link_to(data, anchor)
    for _ in range(_ATTEMPTS):
        with contextlib.suppress(OSError):
            make_private_folder(link.parent)
            try:
                os.symlink(anchor, link)
            except FileExistsError:
                os.utime(link, follow_symlinks=False)
            return


def update_unfinished(data: Path, anchor: str) -> None:
    """List a target if a download to it is unfinished, and else no longer. Failures are ignored:
    the next download there finds the parts all the same."""
    if parts_for(anchor):
        list_unfinished(data, anchor)
        return
    link = _link_to(data, anchor)
    with contextlib.suppress(OSError):
        link.unlink()
        link.parent.rmdir()


def unfinished_in(data: Path) -> Iterator[str]:
    """The listed targets of this machine that still have parts. Others may share the folder."""
    for link in sorted((data / FOLDER).glob(f"{_machine()}-*")):
        with contextlib.suppress(OSError):
            if parts_for(anchor := os.readlink(link)):
                yield anchor
            elif clocks.unix_s() - link.lstat().st_mtime >= BEGINS_WITHIN_S:
                link.unlink()


def _link_to(data: Path, anchor: str) -> Path:
    return data / FOLDER / f"{_machine()}-{short_digest(anchor)}"


def _machine() -> str:
    return short_digest(socket.gethostname())
