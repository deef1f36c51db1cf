"""Renames the hidden files that versions up to 0.1.0 left under longer names.

Those versions took 180 bytes of the target's name and cut it within letters, so that some disks
cannot list or delete the files."""

import contextlib
import os

from strew.store.chunks.claims import ClaimList
from strew.store.system.folders import kind_in, open_folder
from strew.store.target import hidden


def rename_earlier(folder: str) -> None:
    """Rename such files in a folder, unless a process uses them. Errors are ignored: a file that
    keeps its name is not found again, and its download begins anew."""
    try:
        folder_fd = open_folder(folder)
    except OSError:
        return
    try:
        for name in os.listdir(folder_fd):
            new_name = name_today(name)
            if new_name == name:
                continue
            with contextlib.suppress(OSError):
                claims = f"{name.rpartition('.')[0]}.have"
                if not kind_in(folder_fd, new_name) and not ClaimList.is_locked(folder_fd, claims):
                    os.rename(name, new_name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
    finally:
        os.close(folder_fd)


def name_today(hidden_name: str) -> str:
    """The name that a hidden file of a released version has now; the same if it was not longer."""
    stem = hidden.stem_of(hidden_name)
    if not hidden_name.startswith(hidden.PREFIX) or not hidden.is_long(stem):
        return hidden_name
    suffix = hidden_name[len(hidden.PREFIX) + len(stem) :]
    return f"{hidden.PREFIX}{hidden.cut(stem, hidden.NAME_BYTES_MAX)}{suffix}"
