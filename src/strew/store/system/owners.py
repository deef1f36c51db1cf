"""Owners, groups and extended attributes of files, for nodes that run as root and keep them."""

import contextlib
import functools
import grp
import os
import pwd
import stat
from collections.abc import Iterator

from strew.content.listing import Entry, Owner
from strew.store.system.folders import NO_ATTRIBUTE, is_kept
from strew.store.system.linux import O_PATH

_CAPABILITY = "security.capability"

_KEPT_PREFIXES = ("user.", "trusted.", _CAPABILITY, "system.posix_acl_")
"""The extended attributes that are published. Others belong to the machine, such as SELinux labels,
or are set by other means."""

_OURS = "user.strew"


def owner_of(status: os.stat_result) -> Owner:
    """Who a file belongs to, by number and name."""
    return Owner(status.st_uid, status.st_gid, _user(status.st_uid), _group(status.st_gid))


def has_rights(path: str, status: os.stat_result) -> bool:
    """Whether a program runs with rights that its file gives: set-uid, set-gid or capabilities."""
    if status.st_mode & (stat.S_ISUID | stat.S_ISGID):
        return True
    if not status.st_mode & (stat.S_IXUSR | stat.S_IXGRP | stat.S_IXOTH):
        return False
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
    """Give an entry its owner and attributes. A name that this machine knows counts more than its
    number. Returns False if the file system does not keep them. Raises OSError if a call fails for
    another reason."""
    is_all_kept = True
    if entry.owner is not None:
        user = _user_id(entry.owner.user, entry.owner.user_id)
        group = _group_id(entry.owner.group, entry.owner.group_id)
        is_all_kept = is_kept(
            lambda: os.chown(name, user, group, dir_fd=folder_fd, follow_symlinks=False)
        )
    if entry.attributes and entry.kind != "link":
        fd = os.open(name, O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC, dir_fd=folder_fd)
        try:
            for key, value in entry.attributes.items():
                if key.startswith(_KEPT_PREFIXES):
                    set_it = functools.partial(os.setxattr, f"/proc/self/fd/{fd}", key, value)
                    is_all_kept &= is_kept(set_it)
        finally:
            os.close(fd)
    return is_all_kept


@functools.lru_cache(1024)
def _user(number: int) -> str:
    try:
        return pwd.getpwuid(number).pw_name
    except KeyError:
        return ""


@functools.lru_cache(1024)
def _group(number: int) -> str:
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
