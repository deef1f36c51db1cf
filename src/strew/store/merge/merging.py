"""Carries out a change set: moves the files of a finished download to the target, and marks them.

Nothing is written into a file at the target. Each gets its name by one rename, so it is the old or
the new one at any moment. After a kill the next run finds the files that have moved, and the mark
says that they are strew's."""

import contextlib
import errno
import os
import stat
from collections.abc import Iterator

from strew.content.listing import Entry
from strew.content.manifest import MODE_MASK
from strew.store.chunks.copy import LocalCopy, OldVersion
from strew.store.chunks.placement import is_signed, sign
from strew.store.merge.aside import Aside
from strew.store.merge.change_set import ChangeSet
from strew.store.system.folders import (
    OPEN_SAFELY,
    OWNER_FOLDER,
    OpenFolders,
    folder_of,
    give_mode,
    give_open_mode,
    give_time,
    inherited,
    is_kept,
    kind_at,
    kind_in,
    opened_folder,
    remove_in,
)
from strew.store.system.linking import copy_range, link_or_copy
from strew.store.target import hidden, shape, swap
from strew.store.target.mark import UNFINISHED, Mark, MarkedArtifact
from strew.store.target.user_files import remove_empty

_SPECIAL_BITS = 0o7000
"""The set-uid, set-gid and sticky bits. A manifest has none of them, so what is at the target keeps
those that it has."""


class Merging:
    """One merge. Its methods raise OSError if the target cannot be changed.

    `signatures` are those of the files that are known to have the artifact's content."""

    def __init__(self, change_set: ChangeSet) -> None:
        self.change_set = change_set
        self.aside = Aside(change_set.survey.place)
        self.is_one_step = False
        self.old: OldVersion | None = None
        """The old version of a folder, if it has a hidden name now."""
        self._survey = survey = change_set.survey
        self._manifest, self._place = survey.manifest, survey.place
        self.signatures = survey.signatures[:]
        self._is_own_root = survey.mark.has_root()
        self.refusals: list[str] = []
        """Paths whose permissions or times this user may not set."""

    def take_place(self, copy: LocalCopy) -> None:
        """Move the files of a verified download to the target."""
        self.is_one_step = self.change_set.is_one_step()
        with contextlib.closing(self.aside):
            if self.is_one_step:
                self.old = self._in_one_step(copy)
            else:
                self._file_by_file(copy)

    def _in_one_step(self, copy: LocalCopy) -> OldVersion | None:
        assert copy.signatures is not None
        self.signatures, self._is_own_root = copy.signatures[:], True
        root, is_tree = self._place.root, self._manifest.is_tree
        if is_tree and kind_at(root) == "dir":
            self._keep_before_swap()
            return swap.take_place(copy, None)
        with (
            folder_of(root) as (folder_fd, name),
            folder_of(copy.placement.root) as (part_fd, part),
        ):
            old_inode = os.lstat(root).st_ino if kind_in(folder_fd, name) else 0
            is_kept_aside = is_tree or self.change_set.actions.get(0) == "replace and keep"
            if old_inode and (is_kept_aside or self._was_edited(folder_fd, name)):
                self.aside.keep(folder_fd, name, "")
            if is_tree:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(name, dir_fd=folder_fd)
            elif kind_in(folder_fd, name) == "dir":
                os.rmdir(name, dir_fd=folder_fd)
            os.rename(part, name, src_dir_fd=part_fd, dst_dir_fd=folder_fd)
            remove_in(folder_fd, hidden.of_inode(name, old_inode, hidden.MARK))
        return None

    def _keep_before_swap(self) -> None:
        """Give the files that are to be kept a second name, as the old version is deleted whole."""
        if not (paths := self.change_set.kept_paths()):
            return
        with _Folders.of(self._place.root) as target:
            for path in paths:
                folder_fd, name = target.parent_of(path)
                if kind_in(folder_fd, name):
                    self.aside.keep(folder_fd, name, path)

    def _file_by_file(self, copy: LocalCopy) -> None:
        """Move the new and changed files of a download into a folder, and delete the rest of it."""
        self._mark_as_unfinished(copy)
        with (
            _Folders.of(self._place.root) as target,
            _Folders.of(copy.placement.root) as part,
        ):
            for path, is_folder in self.change_set.leaving:
                self._remove(target, path, is_folder=is_folder)
            for index, action in self.change_set.actions.items():
                if action != "adjust":
                    self._put(part, target, index)
        shape.flush(self._survey.placement, self._manifest)
        with folder_of(copy.placement.root) as (folder_fd, name):
            remove_in(folder_fd, name)
            target_name = os.path.basename(copy.root)
            remove_in(folder_fd, hidden.of_inode(target_name, copy.part_inode, hidden.MARK))

    def settle(self) -> Mark:
        """Give the files and folders their permissions and times. Returns the target's new mark."""
        manifest, survey, change_set = self._manifest, self._survey, self.change_set
        survey.placement.close_files()
        mark, has_earlier_files = change_set.staying, bool(change_set.staying)
        for index, entry in enumerate(manifest.entries):
            status = survey.status(entry.path) if entry.kind != "dir" else None
            if status is None or not self._is_in_place(index, entry, status):
                continue
            if change_set.actions.get(index) == "adjust":
                status = self._adjust(entry, entry.path)
            if entry.kind != "link":
                sign(self.signatures, index, status)
            if change_set.is_own[index]:
                mark.add(survey.path_in_mark(entry), status, entry.target)
                if change_set.actions.get(index) in (None, "adjust"):
                    change_set.note_if_foreign(entry.path)
            elif entry.kind != "link":
                mark.add_found(survey.path_in_mark(entry), status)
        index = len(manifest.entries)
        for entry in reversed(manifest.entries):  # what is inside comes before its folder
            index -= 1
            if entry.kind == "dir":
                self._adjust(entry, entry.path)
                mark.add_folder(entry.path, is_own=bool(change_set.is_own[index]))
        survey.placement.close_files()
        if self._is_own_root:
            mark.add_root(manifest.name)
        keeps_manifest = change_set.rules.keeps_manifest and manifest.is_tree
        raw = manifest.raw if keeps_manifest else b""
        mark.record = MarkedArtifact.of(
            manifest.id, change_set.name_digest, raw, has_earlier_files=has_earlier_files
        )
        return mark

    def settle_root(self) -> None:
        """Give the folder itself its permissions and time, after its mark, which may be in it."""
        if self._manifest.is_tree and (self.change_set.sets_root or self.is_one_step):
            self._adjust(self._manifest.root, ".")
            self._survey.placement.close_files()

    def _is_in_place(self, index: int, entry: Entry, status: os.stat_result) -> bool:
        """Whether an entry is still at the target; False if somebody has changed it just now."""
        if entry.kind == "link":
            is_link = stat.S_ISLNK(status.st_mode)
            return is_link and self._survey.placement.link_target(entry.path) == entry.target
        first = self._manifest.find(entry.target) if entry.kind == "hard" else index
        return any(is_signed(self.signatures, each, status) for each in (index, first))

    def _adjust(self, entry: Entry, path: str) -> os.stat_result:
        """Set the permissions and the time of an entry, if they differ. Returns its status."""
        with self._survey.placement.folder_of(path) as (folder_fd, name):
            status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
            if self._survey.has_metadata(entry, status):
                return status
            is_set = True
            if entry.kind != "link" and (status.st_mode ^ entry.mode) & MODE_MASK:
                mode = entry.mode & MODE_MASK | status.st_mode & _SPECIAL_BITS
                is_set = give_mode(folder_fd, name, mode)
            if (time_ns := entry.time_ns) is not None:
                is_set &= is_kept(
                    lambda: os.utime(
                        name, ns=(time_ns, time_ns), dir_fd=folder_fd, follow_symlinks=False
                    )
                )
            if not is_set and status.st_uid != os.geteuid():
                self.refusals.append(path)
            return os.stat(name, dir_fd=folder_fd, follow_symlinks=False)

    def _mark_as_unfinished(self, copy: LocalCopy) -> None:
        old = self._survey.mark
        mark = old.copy() if old else Mark(needs_inodes=self.change_set.staying.needs_inodes)
        name_digest = self.change_set.name_digest
        has_one_name = not old or old.record.installed_by == name_digest
        mark.record = MarkedArtifact.of(UNFINISHED, name_digest if has_one_name else "")
        for index, action in self.change_set.actions.items():
            entry = self._manifest.entries[index]
            if action != "adjust":
                mark.add(entry.path, copy.placement.stat(entry.path), entry.target)
        copy.placement.close_files()
        with contextlib.suppress(OSError):  # writing the final mark reports it
            self._place.write_mark(mark)
        with contextlib.suppress(OSError):  # those who recorded the old version compare its time
            os.utime(self._place.root)

    def _remove(self, target: "_Folders", path: str, *, is_folder: bool) -> None:
        folder_fd, name = target.parent_of(path)
        if not kind_in(folder_fd, name):
            return
        if not is_folder and (
            not self.change_set.may_delete(path) or self._was_edited(folder_fd, name)
        ):
            self.aside.keep(folder_fd, name, path)
        with contextlib.suppress(FileNotFoundError):
            if is_folder:
                remove_empty(folder_fd, name)
            else:
                os.unlink(name, dir_fd=folder_fd)

    def _was_edited(self, folder_fd: int, name: str) -> bool:
        """Whether a file that was to be deleted has changed since the change set was made."""
        status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
        return stat.S_ISREG(status.st_mode) and not self.change_set.has_judged(status)

    def _put(self, part: "_Folders", target: "_Folders", index: int) -> None:
        entry, action = self._manifest.entries[index], self.change_set.actions[index]
        folder_fd, name = target.parent_of(entry.path)
        kind = kind_in(folder_fd, name)
        if entry.kind == "dir" and kind == "dir":
            return
        if kind and (action != "replace" or self._was_edited(folder_fd, name)):
            self.aside.keep(folder_fd, name, entry.path)
        if entry.kind == "dir":
            if kind:
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(name, dir_fd=folder_fd)
            os.mkdir(name, entry.mode & MODE_MASK | OWNER_FOLDER, dir_fd=folder_fd)
            return
        part_fd, _ = part.parent_of(entry.path)
        if entry.kind != "hard" and part.inherited == target.inherited:
            status = os.stat(name, dir_fd=part_fd, follow_symlinks=False)
            try:
                os.rename(name, name, src_dir_fd=part_fd, dst_dir_fd=folder_fd)
                sign(self.signatures, index, status)
                return
            except OSError as error:
                if error.errno != errno.EXDEV:
                    raise
        sign(self.signatures, index, self._create(entry, part_fd, folder_fd, target.root_fd))

    def _create(self, entry: Entry, part_fd: int, folder_fd: int, root_fd: int) -> os.stat_result:
        """Make an entry anew in its folder: that is on another disk, or gives it a group or an ACL,
        or the entry is another name of a file at the target."""
        name, new = entry.path.rpartition("/")[2], hidden.probe_name()
        try:
            if entry.kind == "file":
                room = self._survey.placement.room
                with room.taking(f"/proc/self/fd/{folder_fd}", entry.data_bytes):
                    _copy(entry, part_fd, name, folder_fd, new)
            elif entry.kind == "link":
                os.symlink(entry.target, new, dir_fd=folder_fd)
                if (time_ns := entry.time_ns) is not None:
                    os.utime(new, ns=(time_ns, time_ns), dir_fd=folder_fd, follow_symlinks=False)
            else:
                parent, _, first = entry.target.rpartition("/")
                with opened_folder(root_fd, parent) as first_fd:
                    link_or_copy(first_fd, first, folder_fd, new)
            status = os.stat(new, dir_fd=folder_fd, follow_symlinks=False)
            os.rename(new, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
        finally:
            remove_in(folder_fd, new)
        return status


class _Folders:
    """Opens the folders below a root, and makes those of this user writable until it is closed."""

    def __init__(self, root_fd: int) -> None:
        self.root_fd = root_fd
        self._folders = OpenFolders(root_fd)
        self._path: str | None = None
        self._modes: dict[str, int] = {}
        self.inherited: tuple[int | None, bytes] = (None, b"")
        """What new files get from the folder that was opened last."""

    @classmethod
    @contextlib.contextmanager
    def of(cls, root: str) -> Iterator["_Folders"]:
        with folder_of(root) as (parent_fd, name), opened_folder(parent_fd, name) as root_fd:
            folders = cls(root_fd)
            try:
                yield folders
            finally:
                folders._close()

    def parent_of(self, path: str) -> tuple[int, str]:
        """The open folder of a path, good until the next call, and the name in it."""
        folder, _, name = path.rpartition("/")
        folder_fd = self._folders.open(folder)
        if folder != self._path:
            self._path, self.inherited = folder, inherited(folder_fd)
            status = os.fstat(folder_fd)
            if status.st_mode & OWNER_FOLDER != OWNER_FOLDER and status.st_uid == os.geteuid():
                self._modes[folder] = stat.S_IMODE(status.st_mode)
                give_open_mode(folder_fd, self._modes[folder] | OWNER_FOLDER)
        return folder_fd, name

    def _close(self) -> None:
        for folder, mode in self._modes.items():
            with contextlib.suppress(OSError):  # it was removed
                give_open_mode(self._folders.open(folder), mode)
        self._folders.close()


def _copy(entry: Entry, from_fd: int, name: str, to_fd: int, new_name: str) -> None:
    """Copy the file of an entry with its holes, and flush it."""
    with contextlib.ExitStack() as stack:
        source = os.open(name, os.O_RDONLY | OPEN_SAFELY, dir_fd=from_fd)
        stack.callback(os.close, source)
        sink = os.open(new_name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=to_fd)
        stack.callback(os.close, sink)
        os.ftruncate(sink, entry.size_bytes)
        whole = ((0, entry.size_bytes),)
        for offset_bytes, length_bytes in whole if entry.extents is None else entry.extents:
            copy_range(source, sink, offset_bytes, length_bytes)
        give_open_mode(sink, entry.mode & MODE_MASK)
        give_time(sink, os.fstat(source).st_mtime_ns)
        os.fsync(sink)
