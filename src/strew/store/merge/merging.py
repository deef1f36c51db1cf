"""Carries out a change set: renames the entries of a stage into the target, and marks them.

Nothing is written into a file at the target. Each file and each new folder gets its name by one
rename, so it is the old or the new one at any moment. After a kill the next run finds the files
that have moved, and the mark says that they are strew's.

A path that refuses its change does not end the merge. As with rsync, all else is done first, and
`ChangeSet.failures` then makes the command fail."""

from __future__ import annotations

import contextlib
import errno
import os
import stat
from typing import TYPE_CHECKING

from strew.errors import DiskError
from strew.store.merge import messages, staging
from strew.store.merge.aside import Aside
from strew.store.merge.change_set import ROOT_INDEX, ChangeSet
from strew.store.merge.marking import final_mark, unfinished_mark
from strew.store.merge.metadata import Refused
from strew.store.merge.tree import ROOT, Tree
from strew.store.system.folders import (
    NO_METADATA,
    OWNER_FOLDER,
    flush_folder,
    folder_of,
    give_mode,
    inherited,
    kind_in,
    opened_folder,
    remove,
    remove_empty,
    remove_in,
    rename_between,
)
from strew.store.system.posix import file_system_notes, keeps_modes, reason_of
from strew.store.system.room import Room
from strew.store.system.signatures import is_signed, sign
from strew.store.target import hidden, locks
from strew.store.target.mark import remove_mark

if TYPE_CHECKING:
    from strew.content.listing import Entry

_REFUSALS = (errno.EACCES, errno.EPERM, errno.EBUSY, errno.ETXTBSY, errno.EROFS)
"""The errors that concern one path. Others are those of the disk, and end the merge."""


class Merging:
    """One merge: `prepare`, and then `carry_out`. The files that the change set adds or replaces
    must be in the folder or the file `stage`, which has this `inode`, with verified content.
    Afterwards, the survey has the signatures of the files at the target."""

    def __init__(self, change_set: ChangeSet, stage: str, room: Room, inode: int = 0) -> None:
        self._changes, self._room = change_set, room
        self._survey = survey = change_set.survey
        self._version, self._place, self._target = survey.version, survey.place, survey.files
        self._stage = Tree(stage, is_tree=survey.is_tree, inode=inode)
        self._aside = Aside(survey.place)
        self._moved: set[str] = set()
        """The new folders that came to the target with all that is in them."""
        self._changed: set[str] = set()
        """The folders of the target in which a name has changed."""
        self._linked: set[int] = set()
        """The new entries that are further names of unchanged files."""
        self._refused: dict[int, Refused] = {}
        """The permissions, times and owners that could not be set, by the index of the entry."""
        self._notes: list[str] = []

    def prepare(self) -> None:
        """Complete the stage, and flush it. Raises as `staging.complete` does."""
        if self._changes.has_new_entries:
            with contextlib.closing(self._stage), contextlib.closing(self._target):
                self._linked = staging.link_unchanged(self._stage, self._changes)
                self._refused = staging.complete(self._stage, self._changes, self._room)

    def carry_out(self) -> list[str]:
        """Change the target. Returns the warnings for the user. Raises OSError or DiskError if the
        target cannot be changed, and InUseError if another process does not let go of it."""
        with contextlib.ExitStack() as stack:
            if not self._changes.is_marked:
                stack.enter_context(locks.excluded(self._place.anchor, locks.WAIT_S))
            for each in (self._aside, self._target, self._stage):
                stack.callback(each.close)
            if self._changes.is_one_step:
                is_flushed = self._in_one_step()
            else:
                if self._changes.has_new_entries or self._changes.leaving:
                    self._file_by_file()
                is_flushed = self._settle()
        not_kept = self._report_refused()
        return [
            *messages.of_merge(self._changes, self._aside),
            *self._notes,
            *file_system_notes(not_kept, flushes_folders=is_flushed),
        ]

    def _report_refused(self) -> set[str]:
        """Add what could not be set to the failures. Returns what the user need only know: some
        disks have no permissions, which only -a asks for."""
        changes, not_kept = self._changes, set[str]()
        for index, refused in self._refused.items():
            path = "" if index == ROOT_INDEX else changes.entry(index).path
            for what, error in refused.items() if index not in changes.missing else ():
                if what == "permissions" and self._lacks_modes(path, error):
                    not_kept.add(what)
                elif path not in changes.failures:
                    changes.fail(path, f"set the {what} of", reason_of(error))
        return not_kept

    def _lacks_modes(self, path: str, error: OSError) -> bool:
        if self._survey.rules.owners != "none" or error.errno not in NO_METADATA:
            return False
        root = self._place.root
        owner = os.lstat(f"{root}/{path}" if path and self._survey.is_tree else root).st_uid
        return os.geteuid() in (0, owner) or not keeps_modes(root)

    def _in_one_step(self) -> bool:
        """Rename a single file, or a new folder. Returns whether its name could be flushed."""
        is_tree, stage = self._survey.is_tree, os.path.basename(self._stage.root)
        with folder_of(self._place.root) as (folder_fd, name):
            kind = kind_in(folder_fd, name)
            if is_tree and kind == "dir":
                raise DiskError(f"{self._place.root!r} was created meanwhile", hint="try again")
            mark = final_mark(self._changes, self._stage.root)
            try:
                mark.write(folder_fd, stage, name)
            except OSError as error:
                self._notes.append(messages.of_lost_mark(error, self._place))
            old_inode = os.lstat(name, dir_fd=folder_fd).st_ino if kind else 0
            is_kept = is_tree or self._changes.actions[0] == "replace and keep"
            if kind and (is_kept or self._was_edited(folder_fd, name)):
                self._aside.keep(folder_fd, name, "")
            if kind == "dir" or (kind and is_tree):
                with contextlib.suppress(FileNotFoundError):
                    (os.unlink if is_tree else os.rmdir)(name, dir_fd=folder_fd)
            os.rename(stage, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
            remove_mark(folder_fd, name, old_inode)
            if is_tree:
                with contextlib.suppress(PermissionError):  # the folder above cannot be listed
                    _remove_earlier_marks(folder_fd, name)
            else:
                with contextlib.suppress(OSError):  # the rename has changed the ctime
                    self._place.write_mark(mark)
            return flush_folder(folder_fd)

    def _file_by_file(self) -> None:
        with contextlib.suppress(OSError):  # writing the final mark reports it
            self._place.write_mark(unfinished_mark(self._changes))
        self._touch_root()
        changes, lost = self._changes, set[str]()
        # first: on a disk that ignores case, a path that leaves may be that of a new entry
        for path, is_folder in changes.leaving:
            try:
                self._remove(path, is_folder=is_folder)
            except OSError as error:
                self._fail(path, "delete", error)
                self._stay(path)
        for index in changes.new:
            entry = self._version.entries[index]
            is_lost = entry.kind == "hard" and entry.target in lost
            try:
                if is_lost or entry.path.rpartition("/")[0] in lost:
                    changes.missing.add(index)
                if index not in changes.missing:
                    self._put(index, entry)
            except OSError as error:
                self._fail(entry.path, "update", error)
                changes.missing.add(index)
            if index in changes.missing:
                lost.add(entry.path)
                with contextlib.suppress(PermissionError):
                    self._keep_earlier(entry)
        self._target.close()
        self._stage.close()
        if self._changes.has_new_entries:  # hidden files leave the folder before it gets its time
            (staging.discard if self._place.is_inside else remove)(self._stage.root)

    def _fail(self, path: str, doing: str, error: OSError) -> None:
        if error.errno not in _REFUSALS:
            self._target.locate(error, path)
            raise error
        self._changes.fail(path, doing, reason_of(error))

    def _stay(self, path: str) -> None:
        """Keep what could not be removed in the mark, so that the next merge tries again."""
        if (status := self._target.status(path)) is not None:
            link = self._target.link_target(path) if stat.S_ISLNK(status.st_mode) else ""
            if self._survey.seems_own(path, status, link):
                self._changes.keep_in_mark(path, status, link, is_leaving=True)

    def _keep_earlier(self, entry: Entry) -> None:
        """Keep an unedited file of strew's in the mark although its entry has not replaced it. One
        of the entry's length would pass for the new file, so that is left out."""
        survey, status = self._survey, self._target.status(path := entry.path)
        if entry.kind == "hard":
            entry = self._version.entries[self._version.find(entry.target)]
        if status is None or not stat.S_ISREG(status.st_mode) or status.st_size == entry.size_bytes:
            return
        if survey.seems_own(path, status, "") and survey.is_edited(path, status) is False:
            self._changes.keep_in_mark(path, status, "")

    def _settle(self) -> bool:
        """Set permissions and times, and write the mark. Returns whether all could be flushed."""
        changes, version, signatures = self._changes, self._version, self._survey.signatures
        indexes = {index for index, action in changes.actions.items() if action == "adjust"}
        for path in self._changed:
            with contextlib.suppress(KeyError):  # the version lacks that folder
                indexes.add(version.find(path))
        # a link may lead to a file that was not in the stage, which sshfs needs for its time
        indexes |= {index for index, refused in self._refused.items() if refused}
        for index in sorted(indexes - changes.missing, reverse=True):  # a folder comes last
            entry = version.entries[index]
            status, is_file = self._target.status(entry.path), entry.kind == "file"
            if status is not None and (not is_file or is_signed(signatures, index, status)):
                self._adjust(index, entry.path, status.st_ino)
                if is_file:
                    sign(signatures, index, self._target.status(entry.path) or status)
        is_flushed = staging.flush(self._target, (), self._changed)
        if self._survey.is_tree and (changes.actions or changes.leaving):
            self._touch_root()
        if not (changes.is_marked or self._was_overtaken()):
            try:
                self._place.write_mark(final_mark(changes, self._place.root))
            except OSError as error:
                if changes.has_new_entries:
                    self._notes.append(messages.of_lost_mark(error, self._place))
        self.settle_root()
        return is_flushed

    def _was_overtaken(self) -> bool:
        """Whether another copy has brought the files since the survey read the mark. The survey
        then took them for the user's, and the other copy's mark is right."""
        changes = self._changes
        if changes.has_new_entries or changes.leaving:
            return False
        return self._place.occupant() != self._survey.occupant

    def settle_root(self) -> None:
        """Give the folder itself its permissions and time, after the hidden files in it."""
        if self._survey.is_tree and self._changes.sets_root:
            self._adjust(ROOT_INDEX, ROOT)

    def _adjust(self, index: int, path: str, inode: int = 0) -> None:
        entry, mode = self._changes.entry(index), self._changes.modes.get(index)
        folder_fd, name = self._target.parent_of(path)
        self._refused[index] = self._survey.metadata.set(folder_fd, name, entry, mode, inode)

    def _touch_root(self) -> None:
        """Those who recorded the old version compare the folder's time, and the mark takes
        its ctime."""
        with contextlib.suppress(OSError):
            os.utime(ROOT, dir_fd=self._target.folder(""))

    def _changing(self, path: str) -> tuple[int, str]:
        self._changed.add(path.rpartition("/")[0])
        return self._target.writable_parent_of(path)

    def _remove(self, path: str, *, is_folder: bool) -> None:
        if self._target.status(path) is None:
            return
        folder_fd, name = self._changing(path)
        if is_folder:
            if remove_empty(folder_fd, name):
                self._changed.discard(path)
            else:
                self._stay(path)
                self._changes.note_occupied(path)
            return
        if not self._changes.may_delete(path) or self._was_edited(folder_fd, name):
            self._aside.keep(folder_fd, name, path)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(name, dir_fd=folder_fd)

    def _was_edited(self, folder_fd: int, name: str) -> bool:
        """Whether a file that was to be deleted has changed since the change set was made."""
        status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
        return stat.S_ISREG(status.st_mode) and not self._changes.has_judged(status)

    def _put(self, index: int, entry: Entry) -> None:
        path, signatures = entry.path, self._survey.signatures
        status = self._target.status(path) if entry.kind == "hard" else None
        if status and is_signed(signatures, self._version.find(entry.target), status):
            sign(signatures, index, status)
            self._changes.actions[index] = "replace"  # nothing is kept
            return
        if path.rpartition("/")[0] in self._moved:
            if entry.kind == "dir":
                self._moved.add(path)
            elif entry.kind == "hard":  # its file may be outside of the new folder
                self._create(index, entry)
            return
        folder_fd, name = self._changing(path)
        kind = kind_in(folder_fd, name)
        if entry.kind == "dir" and kind == "dir":
            return
        if kind and (
            self._changes.actions[index] != "replace" or self._was_edited(folder_fd, name)
        ):
            self._aside.keep(folder_fd, name, path)
        if kind == "dir":
            self._changed -= {each for each in self._changed if f"{each}/".startswith(f"{path}/")}
        elif kind and entry.kind == "dir":
            with contextlib.suppress(FileNotFoundError):
                os.unlink(name, dir_fd=folder_fd)
        if entry.kind != "hard" and self._rename(index, path, folder_fd):
            if entry.kind == "dir":
                self._moved.add(path)
        elif entry.kind == "dir":
            os.mkdir(name, OWNER_FOLDER, dir_fd=folder_fd)
            # at once: after a kill, the private mode would pass for the user's
            inherited_bit = os.lstat(name, dir_fd=folder_fd).st_mode & stat.S_ISGID
            give_mode(folder_fd, name, entry.mode & 0o777 | OWNER_FOLDER | inherited_bit)
            self._changed.add(path)
        else:
            self._create(index, entry)

    def _rename(self, index: int, path: str, folder_fd: int) -> bool:
        """Move an entry from the stage to its folder. Returns False if that is on another disk, or
        gives new entries another group or ACL."""
        stage_fd, name = self._stage.writable_parent_of(path)
        if index not in self._linked and inherited(stage_fd) != inherited(folder_fd):
            return False
        try:
            rename_between(stage_fd, name, folder_fd, name)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
            return False
        return True

    def _create(self, index: int, entry: Entry) -> None:
        """Make an entry anew in its folder."""
        (folder_fd, name), new = self._changing(entry.path), hidden.probe_name()
        source = (self._target if entry.kind == "hard" else self._stage).again()
        try:
            inode = staging.create(entry, source, folder_fd, new, self._room)
            if entry.kind != "hard":
                mode = self._changes.modes.get(index)
                self._refused[index] = self._survey.metadata.set(folder_fd, new, entry, mode, inode)
            sign(self._survey.signatures, index, os.lstat(new, dir_fd=folder_fd))
            os.rename(new, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
        finally:
            remove_in(folder_fd, new)


def _remove_earlier_marks(folder_fd: int, name: str) -> None:
    """Delete the marks of the folders that had this name, and that the user has taken away."""
    with opened_folder(folder_fd, "") as fd, os.scandir(fd) as listing:
        inodes = {entry.name: entry.inode() for entry in listing}
    present = {*inodes.values(), os.lstat(name, dir_fd=folder_fd).st_ino}
    for each in filter(hidden.is_mark, inodes):
        if hidden.is_of(each, name) and hidden.inode_in(each) not in present:
            with contextlib.suppress(OSError):  # it is another user's
                os.unlink(each, dir_fd=folder_fd)
