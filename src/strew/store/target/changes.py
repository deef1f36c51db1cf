"""Compares files with how strew left them. That alone decides which are a user's.

    verdict      the file                                  update, deletion   repair
    ours         fits the mark, or has published content   deleted            written to
    cut off      has the mark's time, but another length   kept               written to
    unreadable   has another time; the disk cannot read    kept               a copy is kept
    user's       anything else: edited, replaced, added    kept               a copy is kept

Nothing about edits is stored. Content is hashed only if the mark does not fit, or the ctime is
later than the mark's: the time of an edit may have been set back."""

import contextlib
import os
import stat
from enum import Enum, auto
from functools import cached_property

from strew.content.bitfield import Bitfield
from strew.store.chunks.copy import LocalCopy
from strew.store.system.folders import kind_in, opened_folder, walk
from strew.store.system.signatures import is_signed
from strew.store.target.mark import Mark, mark_at


class Ownership(Enum):
    """Whose a file is; see the table above."""

    OURS = auto()
    CUT_OFF = auto()
    UNREADABLE = auto()
    USERS = auto()


class Changes:
    """The comparison for one installed file or folder. It is false if strew did not install that:
    then everything is a user's. Paths are relative to the folder; that of a single file is ''."""

    def __init__(self, mark: Mark | None, copy: LocalCopy | None = None) -> None:
        """`mark`: the one found with the files. `copy`: what the index knows of them. Without it
        content cannot be compared: a file that was only touched is a user's, and a ctime says
        nothing, as strew's own links and renames change it."""
        self._found = mark
        self._copy = copy
        self._verdicts: dict[int, bool | None] = {}
        """Whether each chunk is intact that was hashed because of a ctime."""
        self._is_amended = False
        self.is_for_report = False
        """Whether a file that fits the mark counts as ours if a changed neighbour explains all its
        wrong chunks. That is likely, but too unsure for deleting or overwriting it."""
        if copy is not None:
            self._manifest = copy.manifest
            copy.placement.close_files()  # users may have replaced those that are open

    @classmethod
    def from_copy(cls, copy: LocalCopy) -> "Changes":
        """The comparison for a repair, which also covers files that strew only found."""
        with contextlib.suppress(OSError):  # the index knows the same
            return cls(mark_at(copy.root) or None, copy)
        return cls(None, copy)

    def __bool__(self) -> bool:
        return bool(self._found) if self._found is not None else self._copy is not None

    @cached_property
    def mark(self) -> Mark:
        """The mark that counts. It is made from the index if none was found, or if times were
        published and the found one has no inodes: it was copied, or written by an early version."""
        found, copy = self._found, self._copy
        if copy is None or copy.signatures is None:
            return found or Mark()
        manifest = self._manifest
        if found is not None:
            file = next((entry for entry in manifest.entries if entry.kind == "file"), None)
            if found.has_inodes or file is None or file.time_ns is None:
                return found
            path = file.path if manifest.is_tree else ""
            if not found.resembles(path, file.size_bytes, file.time_ns):
                return found
        # With published times no file is sure: a user's may have the same time, and the inode of
        # one that was deleted.
        sure = copy.have.bits & ~copy.unsure.bits if manifest.root.time_ns is None else 0
        return Mark.from_signatures(manifest, copy.signatures, Bitfield(copy.have.size, sure))

    @property
    def entry_count(self) -> int:
        """About how many files the mark has. Each has three hashes."""
        return len(self.mark) // 3

    def by_mark_only(self) -> "Changes":
        """A comparison with what this one has learnt, which hashes nothing. It is for files that
        have another path now, and for a last look right before a file is deleted."""
        return Changes(self.mark)

    def save(self, folder_fd: int, name: str) -> None:
        """Write what was learnt into the mark, for a process that finds the files after a kill.
        Raises OSError if the mark cannot be written."""
        if self.mark is not self._found:
            self.mark.write(folder_fd, name, name)
        elif self._is_amended:
            with contextlib.suppress(OSError):  # then touched files are kept
                self.mark.write(folder_fd, name, name)

    def judge(self, path: str, status: os.stat_result, link_target: str = "") -> Ownership:
        """The verdict on a file, folder or link."""
        if not self.mark.has(path, status, link_target):
            return self.judge_content(path, status)
        if self.is_quiet(status) or self._is_unedited(path):
            return Ownership.OURS
        self.mark.disown(path, status)
        self._is_amended = True
        return Ownership.USERS

    def is_quiet(self, status: os.stat_result) -> bool:
        """Whether the ctime of something rules out an edit whose time was set back."""
        if self._copy is None or self._copy.kind == "held" or not stat.S_ISREG(status.st_mode):
            return True
        return self._found is not None and status.st_ctime_ns <= self._found.changed_ns

    def _is_unedited(self, path: str) -> bool:
        """Whether a file has its published content. Many small files may share one chunk."""
        assert self._copy is not None
        copy, manifest, verdicts = self._copy, self._manifest, self._verdicts
        try:
            index = manifest.find(path) if manifest.is_tree else 0
        except KeyError:
            return False
        if (entry := manifest.entries[index]).kind == "hard":
            index = manifest.find(entry.target)
        chunks = manifest.chunks_of_file(index)
        verdicts.update(copy.check(manifest, [each for each in chunks if each not in verdicts]))
        wrong = [chunk for chunk in chunks if verdicts[chunk] is False]
        are_explained = (self._has_changed_neighbour(chunk, index) for chunk in wrong)
        may_be_ours = len(wrong) < len(chunks) or index in copy.linked or self.is_for_report
        return not wrong or (may_be_ours and all(are_explained))

    def _has_changed_neighbour(self, chunk: int, entry_index: int) -> bool:
        """Whether a chunk of a file also lies in one that is gone or does not fit the mark, which
        explains a wrong digest."""
        assert self._copy is not None
        manifest, placement = self._manifest, self._copy.placement
        others = {span.entry_index for span in manifest.spans(chunk)} - {entry_index}
        paths = (manifest.entries[index].path for index in others)
        try:
            return not all(self.mark.has_file(path, placement.stat(path)) for path in paths)
        except (FileNotFoundError, NotADirectoryError):
            return True

    def mode_for(self, path: str, published: int, found: int) -> int:
        """`Mark.mode_for`. The index has the permissions that an earlier format lacks."""
        if not self.mark.has_modes and self._copy is not None:
            with contextlib.suppress(KeyError):
                manifest = self._manifest
                entry = manifest.entries[manifest.find(path)] if path else manifest.root
                self.mark.add_mode(path, entry.mode)
        return self.mark.mode_for(path, published, found)

    def judge_content(self, path: str, status: os.stat_result) -> Ownership:
        """The verdict on a file by its content. If that is the published one, the mark gets the
        `status` from before it was read: an edit since then does not fit."""
        copy = self._copy
        if copy is None or not self or not stat.S_ISREG(status.st_mode):
            return Ownership.USERS
        manifest = self._manifest
        try:
            index = manifest.find(path) if manifest.is_tree else 0
            entry = manifest.entries[index]
            if entry.kind == "hard" and copy.placement.is_same_file(path, entry.target):
                index = manifest.find(entry.target)
                entry = manifest.entries[index]
        except (KeyError, OSError):
            return Ownership.USERS
        if entry.kind != "file" or bool(path) != manifest.is_tree:
            return Ownership.USERS
        if status.st_size != entry.size_bytes:
            is_cut_off = self.mark.has_time(path, entry.size_bytes, status)
            return Ownership.CUT_OFF if is_cut_off else Ownership.USERS
        verdict = Ownership.OURS
        for _, is_good in copy.check(manifest, manifest.chunks_of_file(index)):
            if is_good is None:
                verdict = Ownership.UNREADABLE
            elif not is_good:
                return Ownership.USERS
        if verdict is Ownership.OURS:
            self.mark.accept(path, status)
            self._is_amended = True
        return verdict

    def is_known_intact(self, entry_index: int, size_bytes: int, status: os.stat_result) -> bool:
        """Whether a file is ours by what was hashed before, for a copy that has all its chunks for
        sure. `size_bytes`: the published length; no chunk covers what was appended."""
        signatures = self._copy.signatures if self._copy is not None else None
        if signatures is None or not self or status.st_size != size_bytes:
            return False
        return is_signed(signatures, entry_index, status) and (
            self.is_quiet(status) or self._is_unedited(self._manifest.entries[entry_index].path)
        )

    def is_ours(self, folder_fd: int, name: str, path: str) -> bool:
        """Whether strew may delete what has this name in an open folder. Raises OSError if the file
        cannot be examined."""
        status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
        link_target = os.readlink(name, dir_fd=folder_fd) if stat.S_ISLNK(status.st_mode) else ""
        return self.judge(path, status, link_target) is Ownership.OURS

    def users_paths(self, folder_fd: int, name: str) -> list[str]:
        """The paths of all that is not ours in an installed file or folder, sorted. Raises OSError
        if the folder cannot be read."""
        if kind_in(folder_fd, name) != "dir":
            return [] if self.is_ours(folder_fd, name, "") else [""]
        paths = []
        with opened_folder(folder_fd, name) as root_fd:
            for parent_fd, entry, path in walk(root_fd):
                with contextlib.suppress(FileNotFoundError):
                    if not self.is_ours(parent_fd, entry.name, path):
                        paths.append(path)
        return sorted(paths)
