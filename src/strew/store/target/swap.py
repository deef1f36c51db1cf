"""Gives a finished download its target's name, and decides what happens to the previous content.

Only files that strew installed are deleted (`changes`):

    nothing, or an empty folder          the new version gets the name
    unchanged since strew installed it   replaced; the old version is deleted, or kept in the store
    a folder of strew's with user files  the same, and user files are transferred to the new version
    anything else, also a link           renamed to NAME.before-strew

The new version always appears with one rename, or one exchange of names. Files that are moved aside
get their new name in the same step, so hidden names only contain what strew wrote and what was
added to it.

Users may edit files at any moment. So the old version is checked again under its hidden name, where
nobody finds it any more, before it is deleted or moved into the store."""

import contextlib
import errno
import os
from collections.abc import Callable, Collection, Container

from strew.errors import DiskError, InUseError
from strew.store.chunks.copy import LocalCopy, OldVersion
from strew.store.system import mounts
from strew.store.system.folders import (
    exchange_at_once,
    folder_of,
    kind_in,
    move,
    open_folder,
    opened_folder,
    remove_empty,
)
from strew.store.system.usage import is_used
from strew.store.target import hidden, locks, shape
from strew.store.target.changes import Changes
from strew.store.target.mark import Mark, remove_mark
from strew.store.target.user_files import UserFiles, delete_ours, delete_ours_at


def take_place(
    copy: LocalCopy,
    former: LocalCopy | None,
    keep: Callable[[str], None] | None = None,
) -> OldVersion | None:
    """Give a finished download the name of its place, and note what was moved aside. Returns the
    old version if it has a hidden name now. Raises OSError if the swap fails.

    `former`: what is at the place according to the index. `keep` is given if that is to be kept. It
    is called with the hidden name before the swap, and no file of a user remains there."""
    old = _take_place(copy, former, keep)
    if not copy.placement.is_tree:  # the rename has changed its ctime
        _mark_as_checked(copy.root, os.path.basename(copy.root))
    return old


def _mark_as_checked(path: str, target_name: str) -> None:
    """Record that strew itself has changed the ctimes, so that the files are not read again."""
    with contextlib.suppress(OSError), folder_of(path) as (folder_fd, name):
        if mark := Mark.read(folder_fd, name, target_name):
            mark.write_checked(folder_fd, name, target_name)


def _take_place(
    copy: LocalCopy, former: LocalCopy | None, keep: Callable[[str], None] | None
) -> OldVersion | None:
    placement, part_name = copy.placement, os.path.basename(copy.placement.root)
    with folder_of(copy.root) as (folder_fd, name):
        kind = kind_in(folder_fd, name)
        if kind == "dir":
            _require_no_mount(copy.root)
        if kind == "" or (kind == "dir" and remove_empty(folder_fd, name)):
            os.rename(part_name, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
            return None
        changes = Changes(Mark.read(folder_fd, name, name), former)
        if changes and shape.keep_stricter_modes(
            placement, copy.manifest, copy.root, changes.mode_for
        ):
            _mark_as_checked(placement.root, name)
        if changes and kind == "dir" and copy.placement.is_tree:
            return _replace_folder(copy, former, folder_fd, changes, keep)
        if not changes or changes.users_paths(folder_fd, name):
            aside = _set_aside(folder_fd, name, part_name)
        else:
            changes.save(folder_fd, name)
            old = _swap(folder_fd, part_name, name, former, keep)
            if not changes.by_mark_only().users_paths(folder_fd, old):
                return OldVersion(old, changes.entry_count)
            aside = _name_rest(folder_fd, old, name)
    if changes:
        copy.note(f"edited files at {copy.root!r} were moved to {aside!r} next to it")
    else:
        copy.note(
            f"strew had not installed {copy.root!r}: all that was there is now in {aside!r} "
            "next to it"
        )
    return None


def _replace_folder(
    copy: LocalCopy,
    former: LocalCopy | None,
    folder_fd: int,
    changes: Changes,
    keep: Callable[[str], None] | None,
) -> OldVersion | None:
    """Replace a folder of strew's by its next version, and transfer user files. Those that appear
    meanwhile are found when the old version is deleted, or here if it is kept."""
    name, part_name = os.path.basename(copy.root), os.path.basename(copy.placement.root)
    shared = copy.placement.shared_inodes()
    with opened_folder(folder_fd, name) as old_fd, opened_folder(folder_fd, part_name) as new_fd:
        user_files = UserFiles(old_fd, new_fd)
        user_files.link(changes, has_shared=bool(shared))
        changes.save(folder_fd, name)
        old = _swap(folder_fd, part_name, name, former, keep)
        if user_files.left or keep is not None:
            user_files.move(changes.by_mark_only())
        else:
            user_files.unlink_transferred(changes)
    for line in _edited_notes(name, user_files.asides):
        copy.note(line)
    if not user_files.left:
        return OldVersion(old, changes.entry_count, shared)
    aside = _name_rest(folder_fd, old, name)
    copy.note(f"cannot move {user_files.left[0]!r} into the new {name!r}: see {aside!r}")
    return None


def delete_old(
    root: str, old: OldVersion, is_over: Callable[[], bool] = lambda: False
) -> tuple[str, ...]:
    """Delete an old version beside `root`. Files that users added since are transferred to the
    current version, or moved aside. Returns messages about files that have another name now.

    Raises BlockingIOError if a program or a container uses the version, InterruptedError if
    `is_over` returns true, and OSError if a file cannot be deleted."""
    notes: list[str] = []
    with (
        contextlib.suppress(FileNotFoundError, NotADirectoryError),
        folder_of(root) as (folder_fd, name),
    ):
        kind, shared = kind_in(folder_fd, old.name), frozenset(old.shared or ())
        changes = Changes(Mark.read(folder_fd, old.name, name))
        if kind == "dir" and is_used(os.path.join(os.path.dirname(root), old.name), None, shared):
            raise BlockingIOError(errno.EBUSY, "a program or container uses it")
        if kind == "dir" and changes:
            with opened_folder(folder_fd, old.name) as old_fd:
                delete_ours(old_fd, changes, is_over, shared)
                is_folder = kind_in(folder_fd, name) == "dir"
                if is_folder and Mark.read(folder_fd, name, name) is not None:
                    with opened_folder(folder_fd, name) as new_fd:
                        user_files = UserFiles(old_fd, new_fd)
                        user_files.move(changes)
                    notes += _edited_notes(name, user_files.asides)
        if changes:
            delete_ours_at(folder_fd, old.name, changes)
        remove_mark(folder_fd, name, hidden.inode_in(old.name))
        if aside := _name_rest(folder_fd, old.name, name):
            notes.append(f"files added to its old version were moved to {aside!r}")
        if shared:  # each of them has lost a name
            with contextlib.suppress(InUseError), locks.excluded(root, 0.0):
                _mark_as_checked(root, name)
    return tuple(notes)


def _edited_notes(name: str, asides: dict[str, str]) -> list[str]:
    return [
        f"{path!r} in {name!r} was edited here: the edited file was moved to {aside!r}"
        for path, aside in asides.items()
    ]


def _swap(
    folder_fd: int,
    part_name: str,
    name: str,
    former: LocalCopy | None,
    keep: Callable[[str], None] | None,
) -> str:
    """Give a download the name of the old version, which gets a hidden one. Returns that. Those who
    read the `former` copy go on there."""
    inode = os.stat(name, dir_fd=folder_fd, follow_symlinks=False).st_ino
    old = hidden.of_inode(name, inode, hidden.OLD if keep is None else hidden.KEPT)
    if keep is not None:
        keep(old)
    if former is not None:  # after an error it is judged by the files at the target again
        former.placement.close_files()
    with former.placement.moving() if former is not None else contextlib.nullcontext():
        _exchange(folder_fd, part_name, name, old)
        if former is not None:
            former.placement.root = os.path.join(former.placement.folder, old)
    return old


def _exchange(folder_fd: int, part_name: str, name: str, old: str) -> None:
    if exchange_at_once(folder_fd, part_name, name):
        try:
            os.rename(part_name, old, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
        except OSError:
            exchange_at_once(folder_fd, part_name, name)
            raise
    else:
        _swap_in_steps(folder_fd, part_name, name, old)


def _set_aside(folder_fd: int, name: str, part_name: str) -> str:
    """Swap the download with the files at `name`, which get a free name in the same step."""
    aside = hidden.free_aside(folder_fd, name)
    os.rename(part_name, aside, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
    is_done = False
    try:
        is_done = exchange_at_once(folder_fd, aside, name)
    finally:
        if not is_done:
            os.rename(aside, part_name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
    if not is_done:
        _swap_in_steps(folder_fd, part_name, name, aside)
    return aside


def _swap_in_steps(folder_fd: int, part_name: str, name: str, away: str) -> None:
    """Swap with two renames, on file systems that cannot exchange names. `name` is missing for a
    moment, but never incomplete. See also `restore_old`."""
    move(folder_fd, name, away)
    try:
        move(folder_fd, part_name, name)
    except OSError:
        move(folder_fd, away, name)
        raise


def restore_old(folder: str, targets: Collection[str], ended: Container[str] = ()) -> None:
    """Give old versions their names back, which a kill between the steps of a swap left without.
    `targets`: names in this folder, according to the index. `ended`: the hidden names of versions
    that were replaced or removed for good."""
    try:
        folder_fd = open_folder(folder)
    except OSError:
        return
    try:
        names = set(os.listdir(folder_fd))
        parts = {hidden.target_in(name, targets) for name in names if hidden.is_part(name)}
        for old in filter(hidden.is_old, names):
            name = hidden.target_in(old, targets)
            is_taken = any(hidden.is_of(old, present) for present in names)
            is_ended = old in ended or old.endswith(hidden.KEPT)
            if name in parts and not is_taken and not is_ended:
                with contextlib.suppress(OSError):
                    os.rename(old, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
                    parts.remove(name)  # an older one would replace it
    finally:
        os.close(folder_fd)


def _name_rest(folder_fd: int, old: str, name: str) -> str:
    """Make the rest of an old version visible. Returns its new name; empty if nothing is left."""
    if not kind_in(folder_fd, old):
        return ""
    aside = hidden.free_aside(folder_fd, name)
    os.rename(old, aside, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
    return aside


def _require_no_mount(root: str) -> None:
    inside = mounts.first_below(root)
    if inside:
        raise DiskError(
            f"cannot replace {root!r}: {inside!r} in it is a mount point",
            hint="mount it elsewhere, and use a link to it",
        )
