"""Mounted file systems, from /proc/*/mountinfo (proc(5))."""

import os
from typing import NamedTuple

from strew.regexes import regex

_ESCAPED = regex(rb"\\([0-7]{3})")


class Mount(NamedTuple):
    """A line of mountinfo. `root`: the part of the file system that is mounted at `point`. `device`
    is that of the file system. Mounts below one that `is_shared` reach other namespaces."""

    root: str
    point: str
    source: str
    device: str = ""
    is_shared: bool = False


def mounts(process: str = "self") -> list[Mount]:
    """Mounts of a process in order; empty if they cannot be read."""
    try:
        with open(f"/proc/{process}/mountinfo", "rb") as file:
            return mounts_in(file.read())
    except OSError:
        return []


def mounts_in(mountinfo: bytes) -> list[Mount]:
    """The mounts that a file /proc/PID/mountinfo lists."""
    found = []
    for line in filter(None, mountinfo.split(b"\n")):
        words = line.split(b" ")
        source = words[words.index(b"-") + 2] if b"-" in words else b""
        root, point, device = _text(words[3]), _text(words[4]), _text(words[2])
        is_shared = any(word.startswith(b"shared:") for word in words[6:-3])
        found.append(Mount(root, point, _text(source), device, is_shared))
    return found


def mount_of(path: str) -> Mount | None:
    """The mount that contains an absolute path without links. Of several on one point it is the
    last, which hides the others."""
    within = [mount for mount in reversed(mounts()) if is_below(path, mount.point)]
    return max(within, key=lambda mount: len(mount.point), default=None)


def first_below(path: str) -> str:
    """A mount point inside a folder; empty if there is none."""
    return next((m.point for m in mounts() if m.point != path and is_below(m.point, path)), "")


def is_below(path: str, folder: str) -> bool:
    """Whether a path is a folder or inside it."""
    return path == folder or path.startswith(folder.rstrip("/") + "/")


def _text(word: bytes) -> str:
    return os.fsdecode(_ESCAPED.sub(lambda match: bytes([int(match[1], 8)]), word))
