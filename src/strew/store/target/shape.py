"""Files, folders, modes and links of an artifact: created for its chunks, completed at the end, and
checked.

Modes are those published, regardless of the umask, unless a user has made them stricter. A manifest
cannot contain setuid, setgid and sticky bits. Files belong to the user who runs strew. The group is
inherited from the parent folder: its setgid bit is kept for all folders below."""

import contextlib
import errno
import os
import stat
from array import array
from collections.abc import Callable, Iterable
from functools import partial
from itertools import compress, count, islice
from operator import not_

from strew.content.listing import Entry
from strew.content.manifest import MODE_MASK, Manifest
from strew.errors import DiskError, UsageError
from strew.store.chunks.placement import Files, Placement, keeping_time
from strew.store.system import owners
from strew.store.system.folders import (
    NOT_THERE,
    OPEN_FOLDER,
    OPEN_SAFELY,
    OWNER_FOLDER,
    OpenFolders,
    folder_of,
    give_mode,
    give_open_mode,
    is_kept,
    kind_in,
    move,
    open_folder,
    opened_folder,
    unlocked,
)
from strew.store.system.linking import link_or_copy
from strew.store.system.posix import (
    as_refusals,
    flushes_at_once,
    keeps_modes,
    preallocate,
    reason_of,
    sync_file_system,
    sync_folder,
)
from strew.store.system.signatures import SIGNATURE_WORDS
from strew.store.target import hidden
from strew.store.target.mark import no_wider

_PREALLOCATE_BYTES_MIN = 1024 * 1024
"""The minimum size of a file that is preallocated. For ten thousand small files, preallocation
costs more than the early detection of a full disk saves."""


_ENTRIES_LOOKED_AT = 4096
"""Entries that are counted to see whether there are that many files."""

_KIND_ON_DISK = {"file": "file", "hard": "file", "dir": "dir", "link": "other"}
"""What `kind_in` says of an entry in its place."""

_OWNER_FILE, _EXECUTE = 0o600, 0o111

_OWNER_READS = {"file": 0o400, "dir": 0o500}
"""The permissions that strew needs to read an entry."""

_FORMATS = {"file": stat.S_IFREG, "dir": stat.S_IFDIR}


HasFile = Callable[[int, Entry, int], bool]


def has_all_lengths(placement: Placement, manifest: Manifest) -> bool:
    """Whether every file exists with the right length, so that hashing is worthwhile."""
    for entry in manifest.entries:
        if entry.kind == "file":
            try:
                status = placement.stat(entry.path)
            except OSError:
                return False
            if not stat.S_ISREG(status.st_mode) or status.st_size != entry.size_bytes:
                return False
    return True


def create_files(
    root_fd: int,
    manifest: Manifest,
    has_file: HasFile = lambda index, entry, folder_fd: False,
    *,
    is_resumed: bool = False,
    only: Iterable[int] | None = None,
    keeps_stricter: bool = False,
) -> None:
    """Make a tree's folders and files of full length; those that are there stay. `has_file` may put
    a file there itself, given its entry and open folder. In a `.part` that `is_resumed`, files that
    also have another name are replaced: it may be that of an old version. `only` selects entries.
    With `keeps_stricter`, what is there is not opened to more users.

    Raises UsageError if the disk cannot have an entry, such as a link on FAT, and OSError if one
    cannot be created."""
    has_links = False
    folders = OpenFolders(root_fd)
    try:
        entries = manifest.entries
        for index, entry in enumerate(entries) if only is None else ((i, entries[i]) for i in only):
            if entry.kind == "hard" or (entry.kind == "link" and has_links):
                continue
            parent, _, name = entry.path.rpartition("/")
            folder_fd = folders.open(parent)
            if entry.kind == "file" and has_file(index, entry, folder_fd):
                continue
            with as_refusals(entry):
                if entry.kind == "dir":
                    _create_folder(folder_fd, name, _mode(folder_fd, name, entry, keeps_stricter))
                elif entry.kind == "link":  # one shows before the download whether there can be any
                    _make_link(folder_fd, name, entry.target)
                    has_links = True
                else:
                    if is_resumed:
                        _remove_linked(folder_fd, name)
                    _create_file(
                        folder_fd, name, entry, _mode(folder_fd, name, entry, keeps_stricter)
                    )
    finally:
        folders.close()


def is_created_late(entry: Entry) -> bool:
    """Whether a file can be created when its first bytes come, instead of by `create_files`."""
    return 0 < entry.size_bytes < _PREALLOCATE_BYTES_MIN and entry.extents is None


def apply_metadata(
    placement: Placement,
    manifest: Manifest,
    *,
    keeps_owners: bool = False,
    keeps_stricter: bool = False,
) -> set[str]:
    """Set what would prevent writing, or changes with it: links, modes, times, and owners and
    attributes if this machine `keeps_owners`. Returns what the file system does not keep. Raises
    OSError if a call fails for another reason."""
    not_kept: set[str] = set()
    if placement.is_tree:
        root_fd = placement.open_folder("")
        folders = OpenFolders(root_fd)
        try:
            for entry in _unshared_backwards(placement, manifest):
                if _has_metadata_when_written(entry):
                    continue
                parent, _, name = entry.path.rpartition("/")
                folder_fd = folders.open(parent)
                if entry.kind == "link":
                    _make_link(folder_fd, name, entry.target)
                elif entry.kind == "hard":
                    if _make_hard_link(placement, root_fd, folder_fd, name, entry.target):
                        continue
                    entry = manifest.entries[manifest.find(entry.target)]  # of which it is a copy
                not_kept |= _apply_metadata(folder_fd, name, entry, keeps_owners, keeps_stricter)
        finally:
            folders.close()
            os.close(root_fd)
    with folder_of(placement.root) as (folder_fd, name):
        return not_kept | _apply_metadata(
            folder_fd, name, manifest.root, keeps_owners, keeps_stricter
        )


def keep_stricter_modes(
    placement: Placement, manifest: Manifest, old: str, mode_for: Callable[[str, int, int], int]
) -> bool:
    """Give a finished download the stricter modes that users have set in the version that it
    replaces at `old`; see `Mark.mode_for`. Shared files have them. Returns whether any was
    changed."""

    def keep(old_fd: int, old_name: str, path: str, entry: Entry) -> bool:
        found = os.lstat(old_name, dir_fd=old_fd).st_mode
        if stat.S_IFMT(found) != _FORMATS.get(entry.kind):
            return False
        kept = mode_for(path, entry.mode, found) | _OWNER_READS[entry.kind]
        if not (taken := entry.mode & MODE_MASK & ~kept):
            return False
        with placement.folder_of(path) if path else folder_of(placement.root) as (fd, name):
            return give_mode(fd, name, stat.S_IMODE(os.lstat(name, dir_fd=fd).st_mode) & ~taken)

    is_changed = False
    with folder_of(old) as (above_fd, name):
        if placement.is_tree and kind_in(above_fd, name) == "dir":
            with (
                opened_folder(above_fd, name) as root_fd,
                contextlib.closing(OpenFolders(root_fd)) as folders,
            ):
                for entry in _unshared_backwards(placement, manifest):
                    parent, _, last = entry.path.rpartition("/")
                    try:
                        is_changed |= keep(folders.open(parent), last, entry.path, entry)
                    except OSError as error:
                        if error.errno not in (*NOT_THERE, errno.EACCES):
                            raise
        return keep(above_fd, name, "", manifest.root) or is_changed


def is_stricter(mode: int, published: int, kind: str) -> bool:
    """Whether the mode of a file or folder only lacks permissions that strew can do without."""
    return not mode & ~published and not published & ~mode & _OWNER_READS[kind]


def _mode(folder_fd: int, name: str, entry: Entry, keeps_stricter: bool) -> int:
    """The mode to give to an entry."""
    if keeps_stricter:
        with contextlib.suppress(FileNotFoundError):
            found = os.lstat(name, dir_fd=folder_fd).st_mode
            mode = no_wider(entry.mode, found, is_folder=entry.kind == "dir")
            return mode if entry.kind == "dir" else mode & (found | ~_EXECUTE)
    return entry.mode


def _unshared_backwards(placement: Placement, manifest: Manifest) -> Iterable[Entry]:
    """The entries that no other version has too. What is in a folder comes before it."""
    if placement.shared is None:
        return reversed(manifest.entries)
    own = compress(count(), map(not_, placement.shared[1::SIGNATURE_WORDS]))
    return map(manifest.entries.__getitem__, reversed(array("I", own)))


def _has_metadata_when_written(entry: Entry) -> bool:
    """Whether a file or folder has all that its manifest says once it is written."""
    if entry.kind not in ("file", "dir") or entry.time_ns is not None or entry.owner is not None:
        return False
    owner_bits = _OWNER_FILE if entry.kind == "file" else OWNER_FOLDER
    return entry.mode & owner_bits == owner_bits and not entry.attributes


def _apply_metadata(
    folder_fd: int, name: str, entry: Entry, keeps_owners: bool, keeps_stricter: bool
) -> set[str]:
    """Set the owner, mode and time of an entry. Returns what the file system does not keep."""
    not_kept = set()
    whole_mode = _mode(folder_fd, name, entry, keeps_stricter)
    mode = whole_mode & MODE_MASK
    if keeps_owners:
        if owners.give(folder_fd, name, entry):  # clears set-uid bits and capabilities
            mode = whole_mode
        else:  # a set-uid bit would give the rights of another user
            not_kept.add("owners")
    if entry.kind != "link" and not _set_mode(folder_fd, name, mode):
        not_kept.add("permissions")
    if entry.time_ns is not None:
        times = (entry.time_ns, entry.time_ns)
        if not is_kept(lambda: os.utime(name, ns=times, dir_fd=folder_fd, follow_symlinks=False)):
            not_kept.add("times")
    return not_kept


def _make_hard_link(
    placement: Placement, root_fd: int, folder_fd: int, name: str, target: str
) -> bool:
    """Give a file another name; False if the disk refuses that, and it is a copy."""
    parent, _, target_name = target.rpartition("/")
    with opened_folder(root_fd, parent) as target_fd:
        file = os.stat(target_name, dir_fd=target_fd, follow_symlinks=False)
        with contextlib.suppress(FileNotFoundError):
            if os.path.samestat(os.stat(name, dir_fd=folder_fd, follow_symlinks=False), file):
                return True
            os.unlink(name, dir_fd=folder_fd)
        admit_copy = partial(placement.room.taking, placement.folder, file.st_size)
        return link_or_copy(target_fd, target_name, folder_fd, name, admit_copy)


def make_writable(
    placement: Placement,
    manifest: Manifest,
    has_file: HasFile | None = None,
    *,
    keeps_stricter: bool = False,
) -> list[str]:
    """Make a complete copy writable for its owner, and create missing files; see `create_files`.
    Raises OSError if a file cannot be created or changed.

    If something has another type than the entry, it belongs to a user: it is moved aside. Returns
    messages about that."""
    notes: list[str] = []
    with folder_of(placement.root) as (folder_fd, name):
        if not placement.is_tree:
            _reopen_file(folder_fd, name, manifest, keeps_stricter)
            return notes
        _create_folder(folder_fd, name, _mode(folder_fd, name, manifest.root, keeps_stricter))
        root_fd = os.open(name, OPEN_FOLDER, dir_fd=folder_fd)
    try:
        for entry in manifest.entries:
            aside = _set_aside_wrong_kind(root_fd, entry)
            if aside:
                notes.append(f"{entry.path!r} had another type here: it was moved to {aside!r}")
        has_file = has_file or (lambda index, *_: placement.is_shared(index))
        create_files(root_fd, manifest, has_file, keeps_stricter=keeps_stricter)
    finally:
        os.close(root_fd)
    return notes


def unshare(placement: Placement, manifest: Manifest, entry_indexes: Iterable[int]) -> None:
    """Replace shared files of a complete `.part` by copies. Raises OSError if a copy cannot be
    written."""
    make_writable(placement, manifest)
    for index in entry_indexes:
        placement.copy_shared(manifest, index)


def flush(placement: Placement, manifest: Manifest) -> bool:
    """Flush all files before they become visible. False if the file system cannot flush folders.
    After an OSError, do not retry."""
    flushes_folders = True
    files = sum(1 for entry in islice(manifest.entries, _ENTRIES_LOOKED_AT) if entry.kind == "file")
    if flushes_at_once(files):
        fd = placement.open_folder("")
        try:
            sync_file_system(fd)
        finally:
            os.close(fd)
        return True
    for index, entry in enumerate(manifest.entries):
        if entry.kind == "file":
            file = placement.acquire(manifest, index)
            try:
                os.fsync(file.fd)
            finally:
                placement.release(file)
        elif entry.kind == "dir":
            flushes_folders &= _sync_folder(placement, entry.path)
    if placement.is_tree:
        flushes_folders &= _sync_folder(placement, "")
    return flushes_folders


def flush_folder_at(path: str) -> None:
    """Flush the names in a folder. Raises OSError if the flush fails."""
    fd = open_folder(path)
    try:
        sync_folder(fd)
    finally:
        os.close(fd)


def discrepancies(placement: Files, manifest: Manifest, *, is_exact: bool = False) -> list[str]:
    """Differences in types, sizes, modes and links from the manifest; a line each. A stricter mode
    is one only if the comparison `is_exact`."""
    differ = []
    has_modes = keeps_modes(placement.root)
    if placement.is_tree:
        try:
            status = placement.stat_root()
        except OSError as error:
            return [f"{manifest.name}: {_failure(error)}"]
        if not stat.S_ISDIR(status.st_mode):
            return [f"{manifest.name}: not a folder"]
        mode = _mode_given(status)
        if has_modes and not _has_mode(mode, manifest.root, is_exact):
            differ.append(f"{manifest.name}: mode {mode:o}, should be {manifest.mode:o}")
    for entry in manifest.entries:
        difference = _difference(placement, entry, has_modes=has_modes, is_exact=is_exact)
        if difference:
            differ.append(f"{entry.path}: {difference}")
    return differ


def _difference(placement: Files, entry: Entry, *, has_modes: bool, is_exact: bool) -> str:
    try:
        status = placement.stat(entry.path)
        target = placement.link_target(entry.path) if stat.S_ISLNK(status.st_mode) else ""
    except OSError as error:
        return _failure(error)
    expected = {"dir": stat.S_ISDIR, "link": stat.S_ISLNK}.get(entry.kind, stat.S_ISREG)
    if not expected(status.st_mode):
        return f"not a {'file' if entry.kind == 'hard' else entry.kind}"
    if entry.kind == "hard":
        return _difference_of_name(placement, entry)
    if entry.kind == "link":
        return "" if target == entry.target else f"points to {target!r}, not {entry.target!r}"
    mode = _mode_given(status)
    if has_modes and not _has_mode(mode, entry, is_exact):
        return f"mode {mode:o}, should be {entry.mode:o}"
    if entry.kind == "file" and status.st_size != entry.size_bytes:
        return f"{status.st_size} bytes, should be {entry.size_bytes}"
    return ""


def _has_mode(mode: int, entry: Entry, is_exact: bool) -> bool:
    is_published = mode in (entry.mode, entry.mode & MODE_MASK)
    return is_published or (
        not is_exact and is_stricter(mode | entry.mode & ~MODE_MASK, entry.mode, entry.kind)
    )


def _difference_of_name(placement: Files, entry: Entry) -> str:
    try:
        is_same = placement.is_same_file(entry.path, entry.target)
    except OSError as error:
        return "" if error.errno in NOT_THERE else _failure(error)  # the file is reported missing
    return "" if is_same else f"differs from {entry.target!r}, should be the same file"


def _failure(error: OSError) -> str:
    return "missing" if error.errno in NOT_THERE else f"cannot be examined: {reason_of(error)}"


def _mode_given(status: os.stat_result) -> int:
    """The mode as a manifest would contain it."""
    mode = stat.S_IMODE(status.st_mode)
    return mode & ~stat.S_ISGID if stat.S_ISDIR(status.st_mode) else mode


def _set_mode(folder_fd: int, name: str, mode: int) -> bool:
    status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
    if stat.S_ISDIR(status.st_mode):
        mode |= status.st_mode & stat.S_ISGID
    return stat.S_IMODE(status.st_mode) == mode or give_mode(folder_fd, name, mode)


def _sync_folder(placement: Placement, path: str) -> bool:
    fd = placement.open_folder(path)
    try:
        return sync_folder(fd)
    finally:
        os.close(fd)


def _remove_linked(folder_fd: int, name: str) -> None:
    with contextlib.suppress(FileNotFoundError):
        if os.stat(name, dir_fd=folder_fd, follow_symlinks=False).st_nlink > 1:
            os.unlink(name, dir_fd=folder_fd)


def _open_to_write(folder_fd: int, name: str, mode: int) -> int:
    """Open or create a file. One that is new or read-only gets this mode."""
    flags = os.O_RDWR | os.O_CREAT | OPEN_SAFELY
    try:
        return os.open(name, flags, mode, dir_fd=folder_fd)
    except PermissionError:
        if kind_in(folder_fd, name) != "file" or not give_mode(folder_fd, name, mode):
            raise
    return os.open(name, flags, mode, dir_fd=folder_fd)


def _create_file(folder_fd: int, name: str, entry: Entry, mode: int) -> None:
    with_owner = mode & MODE_MASK | _OWNER_FILE
    fd = _open_to_write(folder_fd, name, with_owner)
    try:
        status = os.fstat(fd)
        if not stat.S_ISREG(status.st_mode):
            raise UsageError(f"cannot write {name!r}: it is not a regular file")
        if stat.S_IMODE(status.st_mode) != with_owner:
            give_open_mode(fd, with_owner)
        if status.st_size != entry.size_bytes:
            with keeping_time(fd):
                if entry.size_bytes >= _PREALLOCATE_BYTES_MIN and entry.extents is None:
                    preallocate(fd, entry.size_bytes)
                os.ftruncate(fd, entry.size_bytes)
    finally:
        os.close(fd)


def _create_folder(folder_fd: int, name: str, mode: int) -> None:
    try:
        os.mkdir(name, OWNER_FOLDER, dir_fd=folder_fd)
    except FileExistsError:
        pass  # if it is no folder, opening it to go below fails
    _set_mode(folder_fd, name, mode & MODE_MASK | OWNER_FOLDER)


def _reopen_file(folder_fd: int, name: str, manifest: Manifest, keeps_stricter: bool) -> None:
    """Make a finished file writable, and as long as it should be."""
    with_owner = _mode(folder_fd, name, manifest.root, keeps_stricter) & MODE_MASK | _OWNER_FILE
    fd = _open_to_write(folder_fd, name, with_owner)
    try:
        if not stat.S_ISREG(os.fstat(fd).st_mode):
            raise DiskError(f"cannot repair {name!r}: it is not a regular file")
        give_open_mode(fd, with_owner)
        with keeping_time(fd):
            os.ftruncate(fd, manifest.entries[0].size_bytes)
    finally:
        os.close(fd)


def _set_aside_wrong_kind(root_fd: int, entry: Entry) -> str:
    """Move something of another type aside, in a parent folder that was checked before. Returns its
    new name."""
    parent, _, name = entry.path.rpartition("/")
    with contextlib.suppress(FileNotFoundError), opened_folder(root_fd, parent) as folder_fd:
        if kind_in(folder_fd, name) not in ("", _KIND_ON_DISK[entry.kind]):
            aside = hidden.free_aside(folder_fd, name)
            with unlocked(folder_fd):
                move(folder_fd, name, aside)
            return aside
    return ""


def _make_link(folder_fd: int, name: str, target: str) -> None:
    try:
        os.symlink(target, name, dir_fd=folder_fd)
    except FileExistsError:
        if _link_target(folder_fd, name) != target:
            os.unlink(name, dir_fd=folder_fd)
            os.symlink(target, name, dir_fd=folder_fd)


def _link_target(folder_fd: int, name: str) -> str | None:
    try:
        return os.readlink(name, dir_fd=folder_fd)
    except OSError:
        return None
