"""Decides what a merge does to each path of a target. It changes nothing, and looks only at what
the survey has not found unchanged.

    at the target               in the artifact      not in the artifact
    strew's, unchanged          replaced             kept aside
    the same, by the same name  replaced             deleted
    a user's, or edited         replaced and kept    stays
    left out by the patterns                         stays

A file that has the right content stays, whoever put it there. Only a file replaces a file of
strew's, and only a link a link; what gives way to another kind counts as not in the artifact. An
artifact without files removes nothing. With `deletes="all"` everything goes that the patterns
select, and nothing is kept. An archive keeps only what `rsync -a` would not overwrite."""

from __future__ import annotations

import contextlib
import os
import stat
from collections import Counter
from collections.abc import Iterable, Iterator
from functools import cached_property
from itertools import islice
from typing import TYPE_CHECKING, NamedTuple

from strew.content.paths import is_strews
from strew.content.selection import NOTHING, Match
from strew.errors import UsageError
from strew.regexes import regex
from strew.store.ingest.own_folders import OwnFolders
from strew.store.merge.aside import Tally
from strew.store.merge.metadata import FORMATS
from strew.store.merge.rules import Action, Merged, failure_of
from strew.store.merge.survey import DIFFERS, SAME, UNDECIDED, Survey
from strew.store.merge.tree import ROOT
from strew.store.system import mounts
from strew.store.system.folders import folder_of, join, kind_at
from strew.store.system.linking import have_same_content
from strew.store.system.posix import keeps_modes
from strew.store.system.signatures import is_signed, sign, signature_of
from strew.store.target import hidden
from strew.store.target.mark import Mark, MarkedArtifact

if TYPE_CHECKING:
    from strew.content.listing import Entry

_ORDER: tuple[Action, ...] = (
    *("delete", "keep aside", "replace and keep"),
    *("replace", "unknown", "add", "adjust"),
)


_KEEPING: tuple[Action, ...] = ("keep aside", "replace and keep")

ROOT_INDEX = -1
"""Stands for the target folder among the indexes of entries."""

FAILURES_NAMED = 3

_STILL_OPEN = regex(r"\.(nfs|fuse_hidden)[0-9a-fA-F]{4,}")
"""The name under which NFS or FUSE keeps a deleted file until the last program closes it."""


class LeavingPath(NamedTuple):
    """A path that the artifact does not have, and that goes from the target."""

    path: str
    is_folder: bool


class ChangeSet:
    """The changes that give a target the files of an artifact. Raises UsageError if a folder is in
    the way, DiskError if none of the changes can be made, and OSError if the target cannot be read.

    `actions` has what happens to the entries that change, by their index. `leaving` has each folder
    after all that is in it. `staying` is the beginning of the next mark: the files of earlier
    versions that stay."""

    def __init__(self, survey: Survey) -> None:
        self.survey = survey
        self.rules = rules = survey.rules
        self._version = version = survey.version
        self._mark = mark = survey.mark
        self.actions: dict[int, Action] = {}
        self.leaving: list[LeavingPath] = []
        self.modes: dict[int, int] = {}
        """The permissions of the user that count instead of the published ones, by index."""
        self.failures: dict[str, str] = {}
        """What cannot be done to a path, and why. The merge adds what it finds."""
        self.missing: set[int] = set()
        """The new entries that the merge could not put at the target."""
        self.staying = Mark()
        self.outdated = Mark()
        """What the target's mark may have of the files that change or leave."""
        self.is_own = survey.is_own.copy()
        """1 for each entry that is strew's afterwards."""
        has_files = any(entry.kind != "dir" for entry in version.entries)
        self._deletes = "none" if rules.deletes == "own" and not has_files else rules.deletes
        earlier = mark.record.name_digest if mark.record.artifact == version.id else ""
        self.name_digest = (rules.name_digest or earlier) if survey.is_tree else ""
        """The name for the next mark. A repair has none of its own, and keeps the earlier one."""
        self.own_folders = OwnFolders()
        """Data folders of strew at the target. No source has them, so they stay."""
        self.spared_files = 0
        """Files of strew's that stay only because the artifact has none."""
        self.opened: list[str] = []
        """The folders of the user that get wider permissions."""
        self.occupied: list[str] = []
        """The folders that --delete leaves, because of files in them that it must not delete."""
        is_users = not mark.has_root() and rules.deletes != "all" and not rules.is_archive
        self.sets_root = not is_users or survey.place.name == version.root.path
        """Whether the target folder itself gets the published permissions and time. False for a
        folder that only gets the files, such as the user's home."""
        self._judged: set[tuple[int, int, int]] = set()
        self._superseded: set[str] = set()
        """The unedited files and links that came by the same name, and leave."""
        self._spared = {path.decode("utf-8", "surrogateescape") for path in rules.spared}
        self._top = rules.selection.in_folder(version.root.path).top()
        self._kind = kind_at(survey.place.root)
        self.is_missing = survey.is_tree and self._kind != "dir"
        """Whether the target is a folder that is yet to be created."""
        with contextlib.closing(survey.files):
            self._decide_changes()

    @cached_property
    def new(self) -> list[int]:
        """The entries that are added or replaced, in order."""
        return [index for index, action in self.actions.items() if action != "adjust"]

    @property
    def new_bytes(self) -> int:
        """The size of the files that are added or replaced."""
        return sum(self._version.entries[index].data_bytes for index in self.new)

    @cached_property
    def staged(self) -> list[int]:
        """The new entries and the folders above them, in order."""
        folders = {""}
        for index in () if self.is_missing else self.new:
            path = self._version.entries[index].path
            while (path := path.rpartition("/")[0]) not in folders:
                folders.add(path)
        return sorted({*self.new, *map(self._version.find, folders - {""})})

    @cached_property
    def _mounts(self) -> set[str]:
        return {mount.point for mount in mounts.mounts()}

    def entry(self, index: int) -> Entry:
        """The entry with an index, which may be ROOT_INDEX."""
        return self._version.root if index == ROOT_INDEX else self._version.entries[index]

    def is_new(self, index: int) -> bool:
        """Whether an entry is added or replaced."""
        return self.actions.get(index, "adjust") != "adjust"

    @property
    def has_new_entries(self) -> bool:
        """Whether anything is added or replaced."""
        return self.is_missing or bool(self.new)

    @property
    def is_one_step(self) -> bool:
        """Whether one rename makes all changes: the target is a new folder, or a single file."""
        return self.is_missing if self.survey.is_tree else bool(self.new)

    @property
    def record(self) -> MarkedArtifact:
        """The record of the next mark."""
        raw = self._version.raw if self.rules.keeps_manifest and self.survey.is_tree else b""
        return MarkedArtifact.of(self._version.id, self.name_digest, raw)

    @property
    def is_marked(self) -> bool:
        """Whether nothing changes, and the target's mark says all that the next one would."""
        survey, mark = self.survey, self._mark
        return (
            not (self.actions or self.leaving or self.is_missing)
            and mark.record._replace(changed_ns="", runs=b"") == self.record
            and mark.has_inodes
            and mark.has_mode("", self._version.root.mode)
            and survey.contents.count(SAME) == survey.is_known.count(1)
        )

    def may_delete(self, path: str) -> bool:
        """Whether a file or link that leaves is deleted, instead of being kept aside."""
        return path in self._superseded or self._deletes == "all"

    def has_judged(self, status: os.stat_result) -> bool:
        """Whether a file that is to be replaced or removed is still as it was."""
        return signature_of(status) in self._judged

    def is_foreign(self, path: str) -> bool:
        """Whether a file of strew's that stays did not come by the name in the next mark."""
        return bool(self.name_digest) and not self._mark.came_by(self.name_digest, path)

    def summary(self) -> Merged:
        """The change set as the user is told of it."""
        changes = list(self.changes())
        counts = Counter(action for action, _ in changes)
        ordered = sorted(changes, key=lambda change: _ORDER.index(change[0]))
        ordered = ordered if self.rules.is_dry_run else []
        listed = ordered[: self.rules.listed_max]
        return Merged(
            added_files=counts["add"],
            replaced_files=counts["replace"] + counts["replace and keep"] + counts["unknown"],
            adjusted_files=counts["adjust"],
            deleted_files=counts["delete"],
            kept_files=sum(counts[action] for action in _KEEPING),
            in_one_step=self.is_one_step,
            plan=tuple(listed),
            unlisted_files=len(ordered) - len(listed),
            failure=self._failure(),
        )

    def fail(self, path: str, doing: str, reason: str) -> None:
        """Note that something cannot be done to a path."""
        self.failures[path] = f"cannot {doing} {self._shown(path)!r}: {reason}"

    def note_occupied(self, path: str) -> None:
        """Note that a folder stays although the source lacks it. It comes after those inside."""
        while self.occupied and self.occupied[-1].startswith(f"{path}/"):
            self.occupied.pop()
        if self._deletes == "all":
            self.occupied.append(path)

    def keep_in_mark(
        self, path: str, status: os.stat_result, link: str, *, is_leaving: bool = False
    ) -> None:
        """Let something of strew's that stays at the target be strew's in the next mark. What
        `is_leaving` could not be removed; if it was to be kept aside, it is never deleted."""
        if stat.S_ISDIR(status.st_mode):
            self.staying.add_folder(path, is_own=True)
        elif link:
            self.staying.add_link(path, link)
        else:
            self.staying.add_file(path, signature_of(status))
            if self._mark.has_mode(path, status.st_mode):
                self.staying.add_mode(path, status.st_mode)
        if self.is_foreign(path) or (is_leaving and not self.may_delete(path)):
            self.staying.add_foreign(path)

    def _failure(self) -> str:
        named = list(islice(self.failures.values(), FAILURES_NAMED))
        if more := len(self.failures) - len(named):
            named.append(f"and {more} more")
        return "; ".join(named)

    def changes(self) -> Iterator[tuple[Action, str]]:
        """Each action on a file or a link, with its path."""
        for path, is_folder in self.leaving:
            if not is_folder and path not in self.failures:
                yield "delete" if self.may_delete(path) else "keep aside", path
        if self.survey.is_tree and self._kind not in ("", "dir"):
            yield "replace and keep", self.survey.place.name
        for index, action in self.actions.items():
            entry = self._version.entries[index]
            is_done = index not in self.missing
            if is_done and (entry.kind != "dir" or action.startswith("replace")):
                yield action, entry.path if self.survey.is_tree else self.survey.place.name

    def changed_folders(self) -> list[str]:
        """The folders that are added, removed, or get other permissions."""
        survey, found = self.survey, [path for path, is_folder in self.leaving if is_folder]
        indexes = [*[ROOT_INDEX] * self.sets_root, *self.actions]
        with contextlib.closing(survey.files):
            for index in indexes if survey.is_tree and not self.is_missing else ():
                if (entry := self.entry(index)).kind == "dir" and index not in self.missing:
                    status = survey.files.status(path := ROOT if index < 0 else entry.path)
                    if not status or (status.st_mode ^ self.modes.get(index, entry.mode)) & 0o777:
                        found.append(path)
        return sorted(found)

    def kept_paths(self) -> list[str]:
        """The paths of all that is to be kept aside."""
        return [path for action, path in self.changes() if action in _KEEPING]

    def kept_bytes(self) -> int:
        """The size of all that is to be kept aside. It must still be at the target."""
        is_inside = self.survey.is_tree and not self.is_missing
        root, tally = self.survey.place.root, Tally()
        for path in self.kept_paths():
            where = f"{root}/{path}" if is_inside else root
            with contextlib.suppress(FileNotFoundError), folder_of(where) as (folder_fd, name):
                tally.add(folder_fd, name)
        return tally.size_bytes

    def _decide_changes(self) -> None:
        survey, entries = self.survey, self._version.entries
        if self.is_missing:
            self.actions = dict.fromkeys(range(len(entries)), "add")
            self.is_own = bytearray(b"\1") * len(entries)
            return
        for folder in survey.unlisted if self._deletes == "all" else ():
            self.fail(folder, "delete files in", "this user may not read it")
        for folder, names in survey.others.items():
            self._look_at(folder, names, self._top.of_folder(folder))
        unsettled = {*survey.with_content(DIFFERS), *survey.with_content(UNDECIDED)}
        for index in sorted(unsettled | survey.unadjusted):
            try:
                status = self._occupant_of(entry := entries[index])
            except PermissionError:  # `_find_refused` reports its folder
                status = None
            if action := self._action_for(index, entry, status):
                self.actions[index] = action
                self.is_own[index] |= action != "adjust"
                if status is not None:
                    self._judge(survey.path_in_mark(entry), status)
        if not survey.is_tree:
            return
        if self.sets_root:
            self._decide_mode(ROOT_INDEX, "", os.fstat(survey.files.folder("")), SAME)
        by_folder: dict[str, list[str]] = {}
        for path in (*(entries[i].path for i in self.new), *(each.path for each in self.leaving)):
            by_folder.setdefault(path.rpartition("/")[0], []).append(path)
        if refused := {path for each in by_folder.items() for path in self._find_refused(*each)}:
            self._leave_out(refused)

    def _leave_out(self, refused: set[str]) -> None:
        """Give up the changes of these paths, and of all below them."""
        entries = self._version.entries
        for index in self.new:
            if (path := entries[index].path) in refused or path.rpartition("/")[0] in refused:
                refused.add(path)
                self.missing.add(index)
        self.leaving = [each for each in self.leaving if each.path not in refused]
        are_refused = (
            index in self.missing or entries[index].path in self.failures for index in self.actions
        )
        if not self.leaving and all(are_refused):  # a download would be in vain
            raise failure_of(self._failure())

    def _judge(self, path: str, status: os.stat_result) -> None:
        self._judged.add(signature_of(status))
        self.outdated.add_file(path, signature_of(status), is_own=self._mark.has_file(path, status))
        if not stat.S_ISLNK(status.st_mode):
            self.outdated.add_mode(path, status.st_mode)

    def _occupant_of(self, entry: Entry) -> os.stat_result | None:
        """The status of what is at the path of an entry. A folder in the way may leave instead."""
        status, path = self.survey.files.status(entry.path), entry.path
        if status is None or entry.kind == "dir" or not stat.S_ISDIR(status.st_mode):
            return status
        if self.survey.is_tree and self._folder_goes(
            path, self._top.of_folder(path), is_in_the_way=True
        ):
            self._leave(path, is_folder=True)
            return None
        return status

    def _action_for(self, index: int, entry: Entry, status: os.stat_result | None) -> Action | None:
        """The action that an entry needs; None if it is at the target as it should be."""
        if status is None:
            return "add"
        survey, is_folder = self.survey, stat.S_ISDIR(status.st_mode)
        link = survey.files.link_target(entry.path) if stat.S_ISLNK(status.st_mode) else ""
        path, is_same_kind = survey.path_in_mark(entry), _is_kind(status, entry)
        self.is_own[index] = is_own = survey.seems_own(path, status, link)
        content = self._content_of(index, entry, status, link)
        if is_same_kind and entry.kind in ("file", "dir"):
            self._decide_mode(index, path, status, content)
        if content == SAME and entry.kind == "hard":
            first = self._version.find(entry.target)
            if not self.is_new(first) and is_signed(survey.signatures, first, status):
                sign(survey.signatures, index, status)
                return None
        elif content == SAME:
            folder_fd, name = survey.files.parent_of(entry.path)
            if survey.metadata.is_set(folder_fd, name, entry, status, self.modes.get(index)):
                return None
            if is_folder or survey.metadata.may_set(status):
                return "adjust"
        if content == UNDECIDED:
            return "unknown"
        if is_folder and not self.survey.is_tree and not os.listdir(survey.place.root):
            return "add"
        if is_folder and not self.rules.replaces:
            raise UsageError(
                f"{self._shown(entry.path)!r} is a folder with other files, where a file should go",
                hint="move it away, or have it kept aside with --replace",
            )
        is_kept = is_folder or (content != SAME and self._would_lose(entry, status, is_own=is_own))
        return "replace and keep" if is_kept else "replace"

    def _would_lose(self, entry: Entry, status: os.stat_result, *, is_own: bool) -> bool:
        """Whether a file or link that an entry replaces must be kept aside."""
        survey, path = self.survey, self.survey.path_in_mark(entry)
        if not self._rsync_leaves(entry, status) and (
            self.rules.is_archive or self._deletes == "all"
        ):
            return False
        if not _is_kind(status, entry):
            if is_own:
                self._note_if_superseded(path, status)
            return not self.may_delete(path)
        if is_own and survey.is_edited(path, status) is False:
            return False
        if not stat.S_ISREG(status.st_mode):
            return True
        if self.rules.is_archive and survey.is_untouched(path, status):
            return False  # rsync put it there, with the content that the source had then
        return not survey.is_of_other_target(path, status)

    def _rsync_leaves(self, entry: Entry, status: os.stat_result) -> bool:
        """Whether `rsync -a` would take a file for unchanged, and so not destroy its content. It
        compares whole seconds."""
        if not self.rules.is_archive or not stat.S_ISREG(status.st_mode):
            return False
        file = self._file_of(entry)
        if self.rules.reads_all or file.kind != "file" or file.time_ns is None:
            return False
        return (file.size_bytes, file.time_ns // 10**9) == (status.st_size, status[stat.ST_MTIME])

    def _file_of(self, entry: Entry) -> Entry:
        version = self._version
        return version.entries[version.find(entry.target)] if entry.kind == "hard" else entry

    def _note_if_superseded(self, path: str, status: os.stat_result) -> None:
        is_earlier = self._deletes == "own" and self._mark.came_by(self.rules.name_digest, path)
        if is_earlier and self.survey.is_edited(path, status) is False:
            self._superseded.add(path)

    def _decide_mode(self, index: int, path: str, status: os.stat_result, content: int) -> None:
        """Let the permissions of the user stay, or note that they do not."""
        published, found = self.entry(index).mode, status.st_mode
        if not (published ^ found) & 0o777:
            return
        if not (mark := self._mark).has_modes:
            mark = Mark()
            if (earlier := self._earlier_mode(index, path, status, content)) is not None:
                mark.add_mode(path, earlier)
        mode = mark.mode_for(path, published, found)
        if not self.rules.imposes_modes:
            self.modes[index] = mode
        elif stat.S_ISDIR(found) and published & ~mode & 0o077 and status.st_uid == os.geteuid():
            self.opened += [self._shown(path)] * keeps_modes(self.survey.place.root)

    def _earlier_mode(
        self, index: int, path: str, status: os.stat_result, content: int
    ) -> int | None:
        """The mode that strew gave to an entry, if the mark has no permissions. Where nothing tells
        it, an unchanged entry is taken to have been published with the mode that it has now."""
        mark, entry = self._mark, self.entry(index)
        if (mode := self.survey.installed_mode(path, entry.kind)) is not None:
            return mode
        is_untouched = status.st_ctime_ns <= mark.changed_ns
        if is_untouched and (mark.knows_folder(path) or mark.knows_file(path, status)):
            return status.st_mode
        return entry.mode if content == SAME else None

    def _content_of(self, index: int, entry: Entry, status: os.stat_result, link: str) -> int:
        survey = self.survey
        if entry.kind == "file":
            is_surveyed = is_signed(survey.signatures, index, status)
            return survey.contents[index] if is_surveyed else DIFFERS
        if entry.kind == "hard":
            first = self._version.find(entry.target)
            if survey.contents[first] != SAME or not stat.S_ISREG(status.st_mode):
                return DIFFERS
            is_same = is_signed(survey.signatures, first, status) or self._is_copy(entry)
        else:
            is_same = stat.S_ISDIR(status.st_mode) if entry.kind == "dir" else link == entry.target
        return SAME if is_same else DIFFERS

    def _is_copy(self, hard: Entry) -> bool:
        """Whether another name of a file is an equal copy, as on a disk without hard links."""
        files = self.survey.files
        try:
            with files.opened(hard.path) as one, files.opened(hard.target) as other:
                return have_same_content(one, other)
        except PermissionError:
            return False

    def _look_at(self, folder: str, names: Iterable[str], match: Match) -> bool:
        """Decide on names in a folder that the artifact lacks. Returns whether all of them go."""
        do_all_go, spares_all = True, "" in self._spared and self._deletes == "all"
        for name in sorted(names):
            path = join(folder, name)
            if (status := self.survey.files.status(path)) is None:
                continue
            is_folder = stat.S_ISDIR(status.st_mode)
            is_spared = spares_all or path in self._spared
            inner = NOTHING if is_spared else match.below(name, is_folder=is_folder)
            if hidden.is_probe(name) and not is_folder and os.geteuid() in (0, status.st_uid):
                self._superseded.add(path)  # a killed merge has left it
                self._judge(path, status)
                goes = True
            elif is_strews(name) or _STILL_OPEN.fullmatch(name):
                goes = False
            elif is_folder:
                goes = self._folder_goes(path, inner, is_in_the_way=False)
            else:
                goes = self._file_goes(path, status, inner)
            if goes:
                self._leave(path, is_folder=is_folder)
            do_all_go &= goes
        return do_all_go

    def _leave(self, path: str, *, is_folder: bool) -> None:
        self.leaving.append(LeavingPath(path, is_folder))

    def _folder_goes(self, path: str, match: Match, *, is_in_the_way: bool) -> bool:
        """Decide whether a folder that the artifact lacks leaves the target. A folder in which
        strew has put nothing is not entered without need: it may be huge."""
        is_own, is_known = self._mark.has_folder(path), self._mark.knows_folder(path)
        takes_all = self._deletes == "all" and match.may_contain
        whole_path = f"{self.survey.place.root}/{path}"
        takes_all = takes_all and not self.own_folders.has(whole_path)
        is_mounted = whole_path in self._mounts
        if takes_all and is_mounted:
            self.fail(path, "delete", "it is a mount point")
            return False
        goes, count = False, len(self.leaving)
        if is_known or takes_all or is_in_the_way:
            try:
                names = self.survey.files.names(path)
                goes = self._look_at(path, names, match) and not is_mounted
            except PermissionError:
                if takes_all:
                    self.fail(path, "delete", "this user may not read it")
        is_selected = match.is_selected or len(self.leaving) > count
        # with patterns, the source may have the folder, with only files that are left out
        may_go = takes_all or (is_own and self._deletes == "own" and not self.rules.selection)
        if goes and (is_in_the_way or (may_go and is_selected)):
            return True
        if takes_all and match.is_selected and path not in self.failures:
            self.note_occupied(path)
        if is_known:
            self.staying.add_folder(path, is_own=is_own)
        return False

    def _file_goes(self, path: str, status: os.stat_result, match: Match) -> bool:
        link = self.survey.files.link_target(path) if stat.S_ISLNK(status.st_mode) else ""
        is_own = self.survey.seems_own(path, status, link)
        if is_own and self._deletes == "own" and not self._mark.has(path, status, link):
            is_own = self.survey.is_edited(path, status) is False  # it has another inode
        if match.is_selected and (self._deletes == "all" or (is_own and self._deletes == "own")):
            self._judge(path, status)
            self._note_if_superseded(path, status)
            return True
        self.spared_files += is_own and match.is_selected and self._deletes != self.rules.deletes
        if is_own and (link or self.survey.is_untouched(path, status)):
            self.keep_in_mark(path, status, link)
        return False

    def _find_refused(self, folder: str, paths: list[str]) -> list[str]:
        """Those of the paths in a folder that this user cannot change. A folder of this user is
        writable for the time of the merge. In a sticky one, only its owner can replace a file."""
        try:
            status, user = self.survey.files.status(folder or ROOT), os.geteuid()
        except PermissionError:  # a folder above it is refused
            return paths
        if status is None or not stat.S_ISDIR(status.st_mode):
            return []
        if status.st_uid == user and status.st_mode & stat.S_IXUSR:
            return []
        if not os.access(self._shown(folder), os.W_OK | os.X_OK):
            self.fail(folder, "change", "this user may not write to it")
            return paths
        if not status.st_mode & stat.S_ISVTX or user == 0:
            return []
        found = ((path, self.survey.files.status(path)) for path in paths)
        for path in (refused := [path for path, it in found if it and it.st_uid != user]):
            self.fail(path, "change", "it belongs to another user")
        return refused

    def _shown(self, path: str) -> str:
        root = self.survey.place.root
        return f"{root}/{path}" if path and self.survey.is_tree else root


def _is_kind(status: os.stat_result, entry: Entry) -> bool:
    return stat.S_IFMT(status.st_mode) == FORMATS[entry.kind]
