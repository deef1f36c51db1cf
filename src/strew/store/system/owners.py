"""Owners, groups and extended attributes of files."""

from __future__ import annotations

import contextlib
import functools
import grp
import os
import pwd
import stat
from collections.abc import Iterator
from typing import TYPE_CHECKING

from strew.store.system.folders import NO_ATTRIBUTE, is_kept
from strew.store.system.linux import O_PATH

if TYPE_CHECKING:
    from strew.content.listing import Entry, Owner

_CAPABILITY = "security.capability"

_KEPT_PREFIXES = ("user.", "trusted.", _CAPABILITY, "system.posix_acl_")
"""The extended attributes that are published. Others belong to the machine, such as SELinux labels,
or are set by other means."""

PROGRAM_BITS = 0o6111
"""A file without any of these bits in its mode gives a program no rights."""

_OURS = "user.strew"


def ids_of(owner: Owner) -> tuple[int, int]:
    """The user and the group on this machine. A name that it knows counts more than the number."""
    return _user_id(owner.user, owner.user_id), _group_id(owner.group, owner.group_id)


def has_rights(path: str, status: os.stat_result) -> bool:
    """Whether a program runs with rights that its file gives: set-uid, set-gid or capabilities."""
    if status.st_mode & (stat.S_ISUID | stat.S_ISGID):
        return True
    try:
        return bool(os.getxattr(path, _CAPABILITY))
    except OSError:
        return False


def attributes_of(path: str) -> dict[str, bytes] | None:
    """The extended attributes that are kept, of a file that is no link; None if there are none. A
    file system without attributes has none. Raises OSError if they cannot be read: a file must not
    be published without its ACL."""
    found: dict[str, bytes] = {}
    with _unless_none():
        for name in os.listxattr(path, follow_symlinks=False):
            if name.startswith(_KEPT_PREFIXES) and name != _OURS:
                with _unless_none():  # it was removed just now
                    found[name] = os.getxattr(path, name, follow_symlinks=False)
    return found or None


@contextlib.contextmanager
def _unless_none() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        if error.errno not in NO_ATTRIBUTE:
            raise


def give(folder_fd: int, name: str, entry: Entry) -> bool:
    """Give an entry its owner and attributes. Returns False if the file system does not keep them.
    Raises OSError if a call fails for another reason."""
    fd = os.open(name, O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder_fd)
    try:
        return give_at(f"/proc/self/fd/{fd}", entry)
    finally:
        os.close(fd)


def give_at(path: str, entry: Entry) -> bool:
    """Like `give`, for a descriptor's path in /proc. That stands for a link itself too."""
    calls = [functools.partial(os.chown, path, *ids_of(entry.owner))] if entry.owner else []
    for key, value in (entry.attributes or {}).items():
        if key.startswith(_KEPT_PREFIXES) and entry.kind != "link":
            calls.append(functools.partial(os.setxattr, path, key, value))
    return all(list(map(is_kept, calls)))


@functools.lru_cache(1024)
def user_name(number: int) -> str:
    """The name of a user; empty if it has none."""
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return ""


@functools.lru_cache(1024)
def group_name(number: int) -> str:
    """The name of a group; empty if it has none."""
    try:
        return grp.getgrgid(number).gr_name
    except KeyError:
        return ""


@functools.lru_cache(1024)
def _user_id(name: str, number: int) -> int:
    try:
        return pwd.getpwnam(name).pw_uid if name else number
    except KeyError:
        return number


@functools.lru_cache(1024)
def _group_id(name: str, number: int) -> int:
    try:
        return grp.getgrnam(name).gr_gid if name else number
    except KeyError:
        return number
