"""Decides what a merge does to each path of a target. It changes nothing.

    at the target               in the artifact      not in the artifact
    strew's, unchanged          replaced             kept aside
    the same, by the same name  replaced             deleted
    a user's, or edited         replaced and kept    stays
    left out by the patterns                         stays

A file that has the right content stays, whoever put it there. Only a file replaces a file of
strew's, and only a link a link; what gives way to another kind counts as not in the artifact. An
artifact without files removes nothing. With `deletes="all"` everything goes that the patterns
select, and nothing is kept."""

import contextlib
import os
import stat
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

from strew.content.listing import Entry, order_of
from strew.content.paths import is_strews
from strew.content.selection import AmbiguousExclusions, Match
from strew.errors import DiskError, UsageError
from strew.store.chunks.placement import is_signed, signature_of
from strew.store.ingest.own_folders import OwnFolders
from strew.store.merge.aside import Tally
from strew.store.merge.rules import Action, Merged, MergeRules
from strew.store.merge.survey import ContentMatch, Survey
from strew.store.system import mounts
from strew.store.system.folders import folder_of, join, kind_at, opened_folder
from strew.store.system.usage import is_working_folder
from strew.store.target.mark import Mark

_ORDER: tuple[Action, ...] = (
    *("delete", "keep aside", "replace and keep"),
    *("replace", "unknown", "add", "adjust"),
)


_KEEPING: tuple[Action, ...] = ("keep aside", "replace and keep")

_FORMATS = {"file": stat.S_IFREG, "hard": stat.S_IFREG, "dir": stat.S_IFDIR, "link": stat.S_IFLNK}


class LeavingPath(NamedTuple):
    """A path that the artifact does not have, and that goes from the target."""

    path: str
    is_folder: bool


class ChangeSet:
    """The changes that give a target the files of an artifact. Raises UsageError if a folder is in
    the way or an exclusion is ambiguous, DiskError if a folder cannot be changed, and OSError if
    the target cannot be read.

    `actions` has what happens to the entries that change, by their index. `leaving` has each folder
    after all that is in it. `staying` is the beginning of the next mark: the files of earlier
    versions that stay."""

    def __init__(self, survey: Survey, rules: MergeRules) -> None:
        self.survey, self.rules = survey, rules
        self._manifest = manifest = survey.manifest
        self._mark = mark = survey.mark
        self.actions: dict[int, Action] = {}
        self.leaving: list[LeavingPath] = []
        self.staying = Mark(needs_inodes=manifest.root.time_ns is not None)
        self.is_own = bytearray(len(manifest.entries))
        """1 for each entry that is strew's afterwards."""
        has_files = any(entry.kind != "dir" for entry in manifest.entries)
        self._deletes = "none" if rules.deletes == "own" and not has_files else rules.deletes
        earlier = mark.record.installed_by if mark.record.artifact == manifest.id else ""
        self.name_digest = (rules.name_digest or earlier) if manifest.is_tree else ""
        """The name for the next mark. A repair has none of its own, and keeps the earlier one."""
        self.own_folders = OwnFolders()
        """Data folders of strew at the target. No source has them, so they stay."""
        self.spared_files = 0
        """Files of strew's that stay only because the artifact has none."""
        self.opened: list[str] = []
        """The folders of the user that get wider permissions."""
        is_users = not mark.has_root() and rules.deletes != "all"
        self.sets_root = not is_users or survey.place.name == manifest.root.path
        """Whether the target folder itself gets the published permissions and time. False for a
        folder that only gets the files, such as the user's home."""
        self._judged: set[tuple[int, int, int]] = set()
        self._superseded: set[str] = set()
        """The unedited files and links that came by the same name, and leave."""
        self._is_alone = True
        """Whether all at the target is strew's, and either goes or is in the artifact."""
        self._exclusions = AmbiguousExclusions(rules.selection, manifest.root.path)
        self._kind = kind_at(survey.place.root)
        self._is_missing = manifest.is_tree and self._kind != "dir"
        self._mounts = {mount.point for mount in mounts.mounts()}
        try:
            self._decide_changes()
        finally:
            survey.placement.close_files()

    @property
    def has_new_entries(self) -> bool:
        """Whether anything is added or replaced."""
        return self._is_missing or any(action != "adjust" for action in self.actions.values())

    def is_one_step(self) -> bool:
        """Whether the target is replaced by one rename. A folder must be empty or strew's alone,
        and no program may work in it."""
        place = self.survey.place
        if not self._manifest.is_tree or self._is_missing:
            return True
        return (
            self._is_alone
            and not place.is_inside
            and (self._mark.has_root() or not os.listdir(place.root))
            and os.lstat(place.root).st_uid == os.geteuid()
            and not any(mounts.is_below(point, place.root) for point in self._mounts)
            and not is_working_folder(place.root)
        )

    def may_delete(self, path: str) -> bool:
        """Whether a file or link that leaves is deleted, instead of being kept aside."""
        return path in self._superseded or self._deletes == "all"

    def has_judged(self, status: os.stat_result) -> bool:
        """Whether a file that is to be replaced or removed is still as it was."""
        return signature_of(status) in self._judged

    def note_if_foreign(self, path: str) -> None:
        """Note in the next mark if a file of strew's that stays did not come by its name."""
        if self.name_digest and not self._mark.came_by(self.name_digest, path):
            self.staying.add_foreign(path)

    def summary(self, *, in_one_step: bool) -> Merged:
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
            in_one_step=in_one_step,
            plan=tuple(listed),
            unlisted_files=len(ordered) - len(listed),
        )

    def changes(self) -> Iterator[tuple[Action, str]]:
        """Each action on a file or a link, with its path."""
        for path, is_folder in self.leaving:
            if not is_folder:
                yield "delete" if self.may_delete(path) else "keep aside", path
        if self._manifest.is_tree and self._kind not in ("", "dir"):
            yield "replace and keep", self.survey.place.name
        for index, action in self.actions.items():
            entry = self._manifest.entries[index]
            if entry.kind != "dir" or action.startswith("replace"):
                yield action, entry.path if self._manifest.is_tree else self.survey.place.name

    def kept_paths(self) -> list[str]:
        """The paths of all that is to be kept aside."""
        return [path for action, path in self.changes() if action in _KEEPING]

    def kept_bytes(self) -> int:
        """The size of all that is to be kept aside. It must still be at the target."""
        is_inside = self._manifest.is_tree and not self._is_missing
        root, tally = self.survey.place.root, Tally()
        for path in self.kept_paths():
            where = f"{root}/{path}" if is_inside else root
            with contextlib.suppress(FileNotFoundError), folder_of(where) as (folder_fd, name):
                tally.add(folder_fd, name)
        return tally.size_bytes

    def _decide_changes(self) -> None:
        if self._manifest.is_tree and not self._is_missing:
            root_fd = self.survey.placement.open_folder("")
            try:
                self._look_into(root_fd, "", self.rules.selection.top())
                if self.sets_root and not self._mark.has_root():
                    self._note_if_opened(self._manifest.root, "", os.fstat(root_fd))
            finally:
                os.close(root_fd)
        emptied = {each.path for each in self.leaving if each.is_folder}
        for index, entry in enumerate(self._manifest.entries):
            is_free = self._is_missing or entry.path in emptied
            status = None if is_free else self.survey.status(entry.path)
            if action := self._action_for(index, entry, status):
                self.actions[index] = action
                if status is not None:
                    self._judged.add(signature_of(status))
            self._is_alone &= status is None or bool(self.is_own[index])
            self.is_own[index] |= action not in (None, "adjust")
        paths = [self._manifest.entries[i].path for i, a in self.actions.items() if a != "adjust"]
        paths += (each.path for each in self.leaving)
        if self._manifest.is_tree and not self._is_missing:
            by_folder: dict[str, list[str]] = {}
            for path in paths:
                by_folder.setdefault(path.rpartition("/")[0], []).append(path)
            for folder, inside in by_folder.items():
                self._require_writable(folder, inside)

    def _action_for(self, index: int, entry: Entry, status: os.stat_result | None) -> Action | None:
        """The action that an entry needs; None if it is at the target as it should be."""
        if status is None:
            return "add"
        survey, is_folder = self.survey, stat.S_ISDIR(status.st_mode)
        link = survey.placement.link_target(entry.path) if stat.S_ISLNK(status.st_mode) else ""
        is_own = self._mark.has(survey.path_in_mark(entry), status, link)
        self.is_own[index] = is_own
        if is_folder and entry.kind == "dir" and not is_own:
            self._note_if_opened(entry, entry.path, status)
        content = self._content_of(index, entry, status, link)
        if content == ContentMatch.SAME and (
            entry.kind != "file" or survey.may_stay(index, status)
        ):
            if entry.kind != "hard":
                return None if survey.has_metadata(entry, status) else "adjust"
            first = self._manifest.find(entry.target)
            is_linked = self.actions.get(first, "adjust") == "adjust"
            if is_linked and is_signed(survey.signatures, first, status):
                return None
        if content == ContentMatch.UNDECIDED:
            return "unknown"
        if is_folder and not self._manifest.is_tree and not os.listdir(survey.place.root):
            return "add"
        if is_folder and not self.rules.replaces:
            raise UsageError(
                f"{self._shown(entry.path)!r} is a folder with other files, where a file should go",
                hint="move it away, or have it kept aside with --replace",
            )
        is_same_kind = stat.S_IFMT(status.st_mode) == _FORMATS[entry.kind]
        if is_own and not is_same_kind:
            self._note_if_superseded(entry.path, status)
        may_go = is_same_kind or self.may_delete(entry.path)
        is_lost = content != ContentMatch.SAME and (
            not (is_own and may_go) or survey.hides_edit(entry.path)
        )
        if is_lost and self._deletes == "all" and self._manifest.is_tree:
            self._exclusions.check(entry.path, is_folder=is_folder)
        return (
            "replace and keep" if is_folder or (is_lost and self._deletes != "all") else "replace"
        )

    def _note_if_superseded(self, path: str, status: os.stat_result) -> None:
        is_earlier = self._deletes == "own" and self._mark.came_by(self.rules.name_digest, path)
        if is_earlier and (stat.S_ISLNK(status.st_mode) or self.survey.is_unedited(path, status)):
            self._superseded.add(path)

    def _note_if_opened(self, entry: Entry, path: str, status: os.stat_result) -> None:
        is_wider = entry.mode & ~status.st_mode & (stat.S_IRWXG | stat.S_IRWXO)
        if (
            is_wider
            and status.st_uid == os.geteuid()
            and not self.survey.has_metadata(entry, status)
        ):
            self.opened.append(self._shown(path))

    def _content_of(
        self, index: int, entry: Entry, status: os.stat_result, link: str
    ) -> ContentMatch:
        survey = self.survey
        if entry.kind == "file":
            is_surveyed = is_signed(survey.signatures, index, status)
            return ContentMatch(survey.contents[index]) if is_surveyed else ContentMatch.DIFFERS
        if entry.kind == "hard":
            first = self._manifest.find(entry.target)
            if survey.contents[first] != ContentMatch.SAME or not stat.S_ISREG(status.st_mode):
                return ContentMatch.DIFFERS
            is_same = survey.placement.is_same_file(entry.path, entry.target)
        else:
            is_same = stat.S_ISDIR(status.st_mode) if entry.kind == "dir" else link == entry.target
        return ContentMatch.SAME if is_same else ContentMatch.DIFFERS

    def _look_into(self, folder_fd: int, path: str, match: Match) -> bool:
        """Decide on what is in a folder and not in the artifact. Returns whether all in it goes."""
        with os.scandir(folder_fd) as listing:
            found = sorted(listing, key=lambda each: order_of(each.name))
        is_emptied = True
        for each in found:
            below, is_folder = join(path, each.name), each.is_dir(follow_symlinks=False)
            kind, inner = self._kind_in_artifact(below), match.below(each.name, is_folder=is_folder)
            goes = False
            if not kind and is_strews(each.name):
                self._is_alone = False
            elif is_folder and kind == "dir":
                with opened_folder(folder_fd, each.name) as below_fd:
                    self._look_into(below_fd, below, inner)
            elif is_folder:
                goes = self._folder_goes(folder_fd, below, inner, is_in_the_way=bool(kind))
            elif not kind:
                goes = self._file_goes(folder_fd, below, inner)
            if goes and self._deletes == "all":
                self._exclusions.check(below, is_folder=is_folder)
            if goes:
                self.leaving.append(LeavingPath(below, is_folder))
            is_emptied &= goes
        return is_emptied

    def _folder_goes(self, parent_fd: int, path: str, match: Match, *, is_in_the_way: bool) -> bool:
        """Decide whether a folder that the artifact lacks leaves the target. A folder in which
        strew has put nothing is not entered without need: it may be huge."""
        is_own, is_known = self._mark.has_folder(path), self._mark.knows_folder(path)
        takes_all = self._deletes == "all" and match.may_contain
        whole_path = f"{self.survey.place.root}/{path}"
        takes_all = takes_all and not self.own_folders.has(whole_path)
        is_mounted = whole_path in self._mounts
        if takes_all and is_mounted:
            raise UsageError(
                f"cannot delete {self._shown(path)!r}: it is a mount point",
                hint="leave it out with --exclude",
            )
        goes, count = False, len(self.leaving)
        if is_known or takes_all or is_in_the_way:
            try:
                with opened_folder(parent_fd, path.rpartition("/")[2]) as folder_fd:
                    goes = self._look_into(folder_fd, path, match) and not is_mounted
            except PermissionError:
                if takes_all:
                    raise DiskError(
                        f"cannot delete {self._shown(path)!r}: this user may not read it",
                        hint="leave it out with --exclude",
                    ) from None
        is_selected = match.is_selected or len(self.leaving) > count
        may_go = takes_all or (is_own and self._deletes == "own")
        if goes and (is_in_the_way or (may_go and is_selected)):
            self._is_alone &= is_own
            return True
        self._is_alone = False
        if is_known:
            self.staying.add_folder(path, is_own=is_own)
        return False

    def _file_goes(self, folder_fd: int, path: str, match: Match) -> bool:
        name = path.rpartition("/")[2]
        try:
            status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
            link = os.readlink(name, dir_fd=folder_fd) if stat.S_ISLNK(status.st_mode) else ""
        except FileNotFoundError:
            return False
        is_own = self._mark.has(path, status, link)
        if is_own and match.is_selected and self._deletes == "own":
            is_own = not self.survey.hides_edit(path)
        if match.is_selected and (self._deletes == "all" or (is_own and self._deletes == "own")):
            self._is_alone &= is_own
            self._judged.add(signature_of(status))
            self._note_if_superseded(path, status)
            return True
        self._is_alone = False
        self.spared_files += is_own and match.is_selected and self._deletes != self.rules.deletes
        if is_own:
            self.staying.add(path, status, link)
            self.note_if_foreign(path)
        return False

    def _kind_in_artifact(self, path: str) -> str:
        index = self.survey.index_of(path)
        return "" if index is None else self._manifest.entries[index].kind

    def _require_writable(self, folder: str, paths: list[str]) -> None:
        """A folder of this user is made writable for the time of the merge. In a sticky one, only
        its owner can replace a file."""
        status, user = self.survey.status(folder or "."), os.geteuid()
        if status is None or not stat.S_ISDIR(status.st_mode) or status.st_uid == user:
            return
        refused = [] if os.access(self._shown(folder), os.W_OK | os.X_OK) else [folder]
        if status.st_mode & stat.S_ISVTX and user != 0:
            found = ((path, self.survey.status(path)) for path in paths)
            refused += (path for path, there in found if there and there.st_uid != user)
        if refused:
            raise DiskError(
                f"cannot change {self._shown(refused[0])!r}: it belongs to another user",
                hint="check its owner and permissions, or leave it out with --exclude",
            )

    def _shown(self, path: str) -> str:
        root = self.survey.place.root
        return f"{root}/{path}" if path and self._manifest.is_tree else root
