"""Makes a write look like the damage of a disk, which changes neither time of a file."""

import os
from pathlib import Path

from strew.store.system.folders import folder_of
from strew.store.target.mark import mark_at

_AHEAD_NS = 1_000_000_000
"""Writing the mark of a single file changes its ctime again."""


def hide_write(path: Path, before: os.stat_result) -> None:
    """Set the time of a file back. No call can do that to its ctime, so the mark gets that."""
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    for top in (path := path.resolve(), *path.parents[:-1]):
        if (mark := mark_at(str(top))) and mark.changed_ns:
            changed_ns = path.stat().st_ctime_ns + _AHEAD_NS * (top == path)
            mark.record = mark.record._replace(changed_ns=str(max(changed_ns, mark.changed_ns)))
            with folder_of(str(top)) as (folder_fd, name):
                mark.write(folder_fd, name, name)


def rot(path: Path) -> bytes:
    """Change the first byte as a failing disk does. Returns the new content."""
    status, rotten = path.stat(), b"?" + path.read_bytes()[1:]
    path.chmod(0o600)
    with path.open("r+b") as file:
        file.write(rotten)
    path.chmod(status.st_mode)
    hide_write(path, status)
    return rotten
