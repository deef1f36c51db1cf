"""The warnings of a merge and of a dry run, a line each."""

import os
import shlex
from collections.abc import Sequence

from strew.content.sizes import format_size
from strew.errors import NoRoomError
from strew.store.merge.aside import Aside
from strew.store.merge.change_set import ChangeSet
from strew.store.merge.target_paths import TargetPaths

PATHS_NAMED = 3


def of_merge(change_set: ChangeSet, aside: Aside | None) -> list[str]:
    """What the user must know of a change set that was carried out. Without `aside` it is a dry
    run."""
    place, lines = change_set.survey.place, _of_kept(change_set, aside)
    if change_set.opened:
        lines.append(
            f"{_named(change_set.opened)} {_was(change_set.opened, aside)} opened to other "
            "users, as in the source (if that is not meant, change the permissions of the "
            "source, and copy again)"
        )
    if aside is None and (folders := change_set.changed_folders()):
        lines.append(f"folders would be added, removed or given other modes: {_named(folders)}")
    if own := sorted(change_set.own_folders.found):
        lines.append(f"--delete leaves the data folders of strew: {_named(own)}")
    if change_set.occupied:
        lines.append(
            f"--delete leaves {_named(change_set.occupied)}: the source lacks that, but files in "
            "it are excluded or cannot be deleted"
        )
    if change_set.spared_files:
        lines.append(
            f"the source has no files, so nothing is removed from {place.root!r} (if it is on a "
            "disk, check that this is mounted; --delete empties the folder)"
        )
    return lines


def _of_kept(change_set: ChangeSet, aside: Aside | None) -> list[str]:
    """A line with what is kept aside, its size, and how to free that."""
    paths = change_set.kept_paths() if aside is None else aside.paths
    if not paths:
        return []
    leaving = {each.path for each in change_set.leaving if not each.is_folder}
    kinds = []
    if gone := [path for path in paths if path in leaving]:
        kinds.append(f"{_files(gone)} that the source lacks")
    if replaced := [path for path in paths if path not in leaving]:
        kinds.append(f"{_files(replaced)} that {_was(replaced, aside)} replaced")
    what = " and ".join(kinds)
    if aside is None:
        folder, size = (
            _as_typed(Aside(change_set.survey.place).folder),
            format_size(change_set.kept_bytes()),
        )
        return [f"would keep {what} in {folder}: {size} (--delete keeps nothing)"]
    folders, size = list(map(_as_typed, aside.shelves)), format_size(aside.tally.size_bytes)
    sudo = ["sudo"] * ("SUDO_USER" in os.environ and not os.geteuid())
    command = " ".join([*sudo, "rm", "-rf", *folders])
    return [f"kept {what} in {' and '.join(folders)}: {size} (to free the space there: {command})"]


def _as_typed(path: str) -> str:
    """A path for a shell. With `~` it is the same on hosts whose home folders differ."""
    home = os.path.realpath(os.path.expanduser("~"))
    if path.startswith(f"{home}/") and "SUDO_USER" not in os.environ:  # the login has another home
        return f"~/{shlex.quote(path.removeprefix(f'{home}/'))}"
    return shlex.quote(path)


def of_lost_mark(error: OSError, place: TargetPaths) -> str:
    """The line for a mark that could not be written."""
    return (
        f"cannot record which files of {place.root!r} strew installed: {error.strerror}; the next "
        "copy takes them for yours"
    )


def with_remedies(error: NoRoomError, change_set: ChangeSet) -> NoRoomError:
    """The error for a download that does not fit, with the remedies that its target has."""
    hint = error.hint
    if change_set.leaving or not set(change_set.actions.values()) <= {"add", "adjust"}:
        ways = "delete the old file there first"
        if change_set.survey.is_tree:
            ways = "update a part at a time with --include, or delete the old files there first"
        hint = f"the old files stay until all new ones are verified: free some space, or {ways}"
    if os.path.isdir(kept := Aside(change_set.survey.place).folder):
        hint += f"; earlier runs have kept files in {_as_typed(kept)}"
    return NoRoomError(error.message, hint=hint, need_bytes=error.need_bytes, folder=error.folder)


def _files(paths: Sequence[str]) -> str:
    return f"{len(paths)} file{'s' * (len(paths) != 1)} ({_named(paths)})"


def _named(paths: Sequence[str]) -> str:
    return ", ".join(map(repr, paths[:PATHS_NAMED])) + ", …" * (len(paths) > PATHS_NAMED)


def _was(paths: Sequence[str], aside: Aside | None) -> str:
    return "would be" if aside is None else "was" if len(paths) == 1 else "were"
