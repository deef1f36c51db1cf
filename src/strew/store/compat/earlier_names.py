"""What versions up to 0.1.0 left under longer hidden names gets those of today.

They also cut names within letters, so that some disks cannot list or delete them."""

import contextlib
import os

from strew.store.chunks.claims import ClaimList
from strew.store.system.folders import kind_in, open_folder
from strew.store.target import hidden


def rename_earlier(folder: str) -> None:
    """Rename them in a folder, unless a process uses them. Errors are ignored: what keeps its name
    is not found again, and the download begins anew."""
    try:
        folder_fd = open_folder(folder)
    except OSError:
        return
    try:
        for name in os.listdir(folder_fd):
            new_name = hidden.today(name)
            if new_name == name:
                continue
            with contextlib.suppress(OSError):
                claims = f"{name.rpartition('.')[0]}.have"
                if not kind_in(folder_fd, new_name) and not ClaimList.is_locked(folder_fd, claims):
                    os.rename(name, new_name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
    finally:
        os.close(folder_fd)
