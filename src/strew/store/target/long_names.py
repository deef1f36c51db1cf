"""Renames hidden files that have too much of their target's name.

The first format of hidden names took 180 bytes of it and cut within letters, so that some disks
cannot list or delete the files. They lie beside targets that no data folder need know."""

import contextlib
import os

from strew.store.chunks.claims import ClaimList
from strew.store.system.folders import kind_in, open_folder
from strew.store.target import hidden


def shorten_names_in(folder: str) -> None:
    """Rename such files in a folder, unless a process uses them. Errors are ignored: a file that
    keeps its name is not found again, and its download begins anew."""
    try:
        folder_fd = open_folder(folder)
    except OSError:
        return
    try:
        for name in os.listdir(folder_fd):
            new_name = shortened(name)
            if new_name == name:
                continue
            with contextlib.suppress(OSError):
                claims = f"{name.rpartition('.')[0]}.have"
                if not kind_in(folder_fd, new_name) and not ClaimList.is_locked(folder_fd, claims):
                    os.rename(name, new_name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
    finally:
        os.close(folder_fd)


def shortened(hidden_name: str) -> str:
    """A hidden name as strew.store.target.hidden makes it; the same if it is not too long."""
    stem = hidden.stem_of(hidden_name)
    if not hidden_name.startswith(hidden.PREFIX) or not hidden.is_long(stem):
        return hidden_name
    suffix = hidden_name[len(hidden.PREFIX) + len(stem) :]
    return f"{hidden.PREFIX}{hidden.cut(stem, hidden.NAME_BYTES_MAX)}{suffix}"
