"""The `.part` of a download: creating, resuming and deleting it.

Beside the target are `.strew-NAME-ID.part` (a file, or a folder for a tree) and its list of chunks,
`.strew-NAME-ID.have`. Both are hidden and private (mode 0600, 0700) until the swap.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Callable
from typing import NamedTuple

from strew.content.digest import ArtifactId
from strew.content.listing import Entry
from strew.content.manifest import Manifest
from strew.errors import DiskError, InUseError, UsageError
from strew.store.chunks.claims import ClaimList
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.placement import Placement, copy_name
from strew.store.system.disks import inodes_at
from strew.store.system.folders import (
    OPEN_SAFELY,
    OWNER_FOLDER,
    folder_of,
    give_mode,
    give_open_mode,
    inherited,
    kind_at,
    kind_in,
    opened_folder,
    remove_in,
)
from strew.store.system.footprints import footprint_of
from strew.store.system.pool import FilePool
from strew.store.system.posix import (
    KeptFreeError,
    as_refusals,
    disk_error,
    free_bytes_at,
    is_disk_full,
    no_room_error,
    preallocate,
)
from strew.store.system.room import Room
from strew.store.target import hidden, shape
from strew.store.target.hard_links import Linker
from strew.store.target.mark import Mark

_OWNER_FILE = 0o600


class Part(NamedTuple):
    """An open `.part`. `claimed`: a byte per chunk, 1 if an earlier run wrote it."""

    placement: Placement
    inode: int
    claims: ClaimList
    claimed: bytes


def part_path(root: str, artifact: ArtifactId) -> str:
    """The path of the `.part` of a download to `root`."""
    return os.path.join(os.path.dirname(root), part_name(root, artifact))


def claims_path(root: str, artifact: ArtifactId) -> str:
    """The path of a download's list of chunks."""
    return os.path.join(os.path.dirname(root), claims_name(root, artifact))


def journal_path(root: str, artifact: ArtifactId) -> str:
    """The path of a download's journal, which only the `.part` of a reading has."""
    name = hidden.of_artifact(os.path.basename(root), artifact, "sums")
    return os.path.join(os.path.dirname(root), name)


def open_part(
    pool: FilePool,
    room: Room,
    manifest: Manifest,
    root: str,
    linker: Linker | None = None,
    *,
    is_cached: bool = False,
) -> Part:
    """Create or resume the `.part` of a download to `root`, with the files of `linker`. A file
    that `is_cached` takes its space at once also in memory, because many are admitted by what is
    free.

    Raises NoRoomError if there is not enough space, which is checked before writing if possible.
    Raises DiskError if permission is missing, or if something else has the hidden name."""
    path = part_path(root, manifest.id)
    placement = Placement(pool, path, manifest.is_tree)
    placement.room = room
    awaited = placement.awaited = bytearray(len(manifest.entries)) if manifest.is_tree else None

    def is_written(index: int) -> bool:
        return linker is None or not linker.expects(index) or bool(awaited and awaited[index])

    fresh = True
    size_bytes = manifest.size_bytes - (linker.size_bytes if linker is not None else 0)
    try:
        with folder_of(path) as (folder_fd, name), contextlib.ExitStack() as on_error:
            claims = claims_name(root, manifest.id)
            hide_old(folder_fd, os.path.basename(root), name, claims)
            fresh = kind_in(folder_fd, name) == "" and not _restore_part(
                folder_fd, os.path.basename(root), name, ClaimList.inode(folder_fd, claims)
            )
            with placement.admitting(manifest, is_written, is_new=fresh):
                if fresh:
                    _require_room(root, size_bytes)
                    _require_inodes(placement.folder, len(manifest.entries), is_written)
                loaded = _open_in(folder_fd, name, claims, manifest, linker, awaited, is_cached)
                on_error.callback(loaded[1].close)
            on_error.pop_all()
    except BlockingIOError:
        raise InUseError(
            f"another strew process is downloading the same artifact to {root!r}",
            hint="this one continues when that one has ended; or choose another folder",
        ) from None
    except UsageError:  # the disk cannot have one of the files
        if fresh:
            remove_part(root, manifest.id)
        raise
    except KeptFreeError as error:
        if fresh:
            remove_part(root, manifest.id)
        raise disk_error(error, "prepare", root) from None
    except OSError as error:
        if is_disk_full(error):
            if fresh:
                remove_part(root, manifest.id)
            need_bytes = max(0, size_bytes - taken_bytes(root, manifest.id))
            need_bytes += room.keep_free_bytes(placement.folder)
            raise no_room_error(root, need_bytes, _free_bytes(root), error) from None
        raise disk_error(error, "prepare", path) from None
    return Part(placement, *loaded)


def move_part(download: LocalCopy, root: str, artifact: ArtifactId) -> bool:
    """Rename the `.part` of a download to that of another artifact at `root`; False if that one
    exists, is on another disk, or would be created with other rights. It can be read meanwhile."""
    placement, path = download.placement, part_path(root, artifact)
    try:
        require_same_part(download)
        with (
            placement.moving(),
            folder_of(placement.root) as (from_fd, old_name),
            folder_of(path) as (to_fd, name),
        ):
            if kind_in(to_fd, name) or inherited(from_fd) != inherited(to_fd):
                return False
            remove_in(to_fd, claims_name(root, artifact))
            os.rename(old_name, name, src_dir_fd=from_fd, dst_dir_fd=to_fd)
            placement.root = path
    except OSError:
        return False
    return True


def take_over(
    pool: FilePool, moved: LocalCopy, manifest: Manifest, root: str, linker: Linker | None
) -> Part:
    """Open a `.part` after `move_part`, and replace files by those of `linker`. Its list of chunks
    is created last: a folder without one is begun anew. Raises OSError if the `.part` cannot be
    changed."""
    placement = Placement(pool, moved.placement.root, manifest.is_tree)
    awaited = placement.awaited = moved.placement.awaited
    placement.promise, moved.placement.promise = moved.placement.promise, None

    def has_file(index: int, entry: Entry, parent_fd: int) -> bool:
        assert linker is not None and awaited is not None
        if linker.link(index, entry, parent_fd, replaces=True):
            awaited[index] = 0
        return True

    count = manifest.chunk_count
    with folder_of(placement.root) as (folder_fd, name):
        if linker is not None:
            with opened_folder(folder_fd, name) as root_fd:
                shape.create_files(root_fd, manifest, has_file)
        claims = ClaimList.create(
            folder_fd, claims_name(root, manifest.id), moved.part_inode, count
        )
    return Part(placement, moved.part_inode, claims, bytes(count))


def require_same_part(copy: LocalCopy) -> None:
    """Raises OSError if the `.part` of a download is no longer the file or folder that was
    created."""
    if copy.placement.stat_root().st_ino != copy.part_inode:
        raise OSError(errno.ESTALE, os.strerror(errno.ESTALE))


def restore_part(root: str, artifact: ArtifactId) -> bool:
    """Restore a complete `.part` that a kill during the swap left under another name. Returns
    whether there was one."""
    try:
        with folder_of(root) as (folder_fd, name):
            inode = ClaimList.inode(folder_fd, claims_name(root, artifact))
            return _restore_part(folder_fd, name, part_name(root, artifact), inode)
    except OSError:
        return False


def _restore_part(folder_fd: int, target_name: str, name: str, inode: int) -> bool:
    if not inode:
        return False
    for entry in os.listdir(folder_fd):
        if not hidden.is_aside(entry, target_name):
            continue
        if os.stat(entry, dir_fd=folder_fd, follow_symlinks=False).st_ino == inode:
            os.rename(entry, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
            return True
    return False


def _open_in(
    folder_fd: int,
    name: str,
    claims: str,
    manifest: Manifest,
    linker: Linker | None,
    awaited: bytearray | None,
    is_cached: bool,
) -> tuple[int, ClaimList, bytes]:
    """Create or resume a `.part` in an open folder. Returns inode, list of chunks, and its
    content."""
    count = manifest.chunk_count
    if manifest.is_tree:
        inode, owner, resumed = _make_tree(folder_fd, name, manifest)
    else:
        inode, owner, resumed = _make_file(folder_fd, name, manifest, is_cached)
    loaded = ClaimList.load(folder_fd, claims, inode, count, owner) if resumed else None
    if manifest.is_tree:
        if loaded is None and resumed:
            # the list is missing or belongs to another folder: start again, as unknown files may be
            # in it
            remove_in(folder_fd, name)
            inode, _, resumed = _make_tree(folder_fd, name, manifest)

        def has_file(index: int, entry: Entry, parent_fd: int) -> bool:
            if linker is not None and linker.link(index, entry, parent_fd):
                return True
            if awaited is None or resumed or not shape.is_created_late(entry):
                return False
            awaited[index] = 1
            return True

        with opened_folder(folder_fd, name) as root_fd:
            if resumed:
                remove_in(root_fd, copy_name(manifest))
            only = linker.staged if linker is not None else None
            shape.create_files(root_fd, manifest, has_file, is_resumed=resumed, only=only)
            if linker is not None and (left := linker.link_unstaged(root_fd)):
                shape.create_files(root_fd, manifest, has_file, is_resumed=resumed, only=left)
    return inode, *(loaded or (ClaimList.create(folder_fd, claims, inode, count), bytes(count)))


def is_claimed(root: str, manifest: Manifest) -> bool:
    """Whether a `.part` with a valid list of chunks exists, which was not installed yet."""
    try:
        with folder_of(part_path(root, manifest.id)) as (folder_fd, name):
            inode = os.stat(name, dir_fd=folder_fd, follow_symlinks=False).st_ino
            claims = claims_name(root, manifest.id)
            loaded = ClaimList.load(folder_fd, claims, inode, manifest.chunk_count)
    except OSError:
        return False
    if loaded is not None:
        loaded[0].close()
    return loaded is not None


def claimed_count(root: str, artifact: ArtifactId) -> int:
    """Number of chunks that an interrupted download has written."""
    return ClaimList.count(claims_path(root, artifact))


def taken_bytes(root: str, artifact: ArtifactId) -> int:
    """The space that the deletion of a `.part` would free; 0 if it cannot be read."""
    footprint = footprint_of(part_path(root, artifact))
    return footprint.freed_with(footprint.linked) if footprint is not None else 0


def remove_part(root: str, artifact: ArtifactId) -> str:
    """Delete a `.part` and its list, unless another process uses them. Missing files and folders
    are ignored.

    After a kill during the swap, the old version has that name: it is renamed, for
    `swap.delete_old`, and the new name returned.
    """
    old = ""
    if kind_at(os.path.dirname(root)) == "file":
        return old
    name, claims = part_name(root, artifact), claims_name(root, artifact)
    try:
        with folder_of(root) as (folder_fd, target_name):
            if ClaimList.is_locked(folder_fd, claims):
                return old
            old = hide_old(folder_fd, target_name, name, claims)
            remove_in(folder_fd, os.path.basename(journal_path(root, artifact)))
            remove_in(folder_fd, claims)
            remove_in(folder_fd, name)
    except FileNotFoundError:
        pass
    except OSError as error:
        raise disk_error(error, "remove", part_path(root, artifact)) from None
    return old


def hide_old(folder_fd: int, target_name: str, name: str, claims: str) -> str:
    """Give the old version a hidden name under which `Deletion` finds it, and return that name.
    After an error or a kill during the swap, the old version has the name of the `.part`."""
    if not kind_in(folder_fd, name):
        return ""
    inode = os.stat(name, dir_fd=folder_fd, follow_symlinks=False).st_ino
    if (
        ClaimList.inode(folder_fd, claims) == inode
        or Mark.read(folder_fd, name, target_name) is None
    ):
        return ""
    old = hidden.of_inode(target_name, inode, hidden.OLD)
    os.rename(name, old, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
    return old


def is_replaced(folder_fd: int, name: str) -> bool:
    """Whether the download with this name, a `.part`, is not there any more: after an error or a
    kill during the swap, the old version is."""
    try:
        inode = os.stat(name, dir_fd=folder_fd, follow_symlinks=False).st_ino
    except FileNotFoundError:
        return False  # it has just been installed or deleted
    return ClaimList.inode(folder_fd, f"{name.removesuffix('.part')}.have") not in (0, inode)


def part_name(root: str, artifact: ArtifactId) -> str:
    """The name of the `.part` of a download to `root`."""
    return hidden.of_artifact(os.path.basename(root), artifact, "part")


def claims_name(root: str, artifact: ArtifactId) -> str:
    """The name of a download's list of chunks."""
    return hidden.of_artifact(os.path.basename(root), artifact, "have")


def _require_room(path: str, need_bytes: int) -> None:
    free_bytes = _free_bytes(path)
    if need_bytes > free_bytes:
        raise no_room_error(path, need_bytes, free_bytes)


def _require_inodes(folder: str, count: int, is_written: Callable[[int], bool]) -> None:
    """Raises OSError if the disk has no inode for each entry that is written. Small files are
    created when their content comes, so the download would take the last inodes and then wait."""
    free, total = inodes_at(folder)
    if total and count > free and sum(map(is_written, range(count))) > free:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _free_bytes(path: str) -> int:
    return free_bytes_at(os.path.dirname(path))


def _make_file(
    folder_fd: int, name: str, manifest: Manifest, is_cached: bool
) -> tuple[int, int, bool]:
    """Create or open the `.part` of a single file. Returns (inode, owner, whether it existed)."""
    kind = kind_in(folder_fd, name)
    if kind not in ("", "file"):
        raise _foreign_file(name, "not a regular file")
    if kind:  # it may have its final mode already
        status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
        if (
            not status.st_mode & stat.S_IWUSR
            and status.st_nlink == 1
            and hidden.is_own(folder_fd, status)
        ):
            give_mode(folder_fd, name, _OWNER_FILE)
    file = manifest.entries[0]
    with as_refusals(file):
        fd = os.open(name, os.O_RDWR | os.O_CREAT | OPEN_SAFELY, _OWNER_FILE, dir_fd=folder_fd)
    try:
        status = os.fstat(fd)
        if not stat.S_ISREG(status.st_mode):
            raise _foreign_file(name, "not a regular file")
        if status.st_nlink != 1 or (kind and not hidden.is_own(folder_fd, status)):
            raise _foreign_file(name, "linked elsewhere or of another user")
        give_open_mode(fd, _OWNER_FILE)
        with as_refusals(file):
            if file.size_bytes and file.extents is None:
                preallocate(fd, file.size_bytes, in_memory=is_cached)
            os.ftruncate(fd, file.size_bytes)
    finally:
        os.close(fd)
    return status.st_ino, status.st_uid, bool(kind)


def _make_tree(folder_fd: int, name: str, manifest: Manifest) -> tuple[int, int, bool]:
    """Create or open the `.part` folder of a tree. Returns (inode, owner, whether it existed)."""
    kind = kind_in(folder_fd, name)
    if kind not in ("", "dir"):
        raise _foreign_file(name, "not a folder")
    if not kind:
        os.mkdir(name, OWNER_FOLDER, dir_fd=folder_fd)
    status = os.stat(name, dir_fd=folder_fd, follow_symlinks=False)
    if kind and not hidden.is_own(folder_fd, status):
        raise _foreign_file(name, "of another user")
    give_mode(folder_fd, name, OWNER_FOLDER | status.st_mode & stat.S_ISGID)
    return status.st_ino, status.st_uid, bool(kind)


def _foreign_file(name: str, what: str) -> DiskError:
    return DiskError(f"cannot use {name!r}: it is {what}", hint="remove it, then try again")


def old_names_in(folder: str) -> list[str]:
    """Hidden names in a folder that may be those of old versions. Raises OSError if the folder
    cannot be read."""
    try:
        with folder_of(f"{folder}/") as (folder_fd, _):
            return [
                name
                for name in os.listdir(folder_fd)
                if hidden.is_old(name) or (hidden.is_part(name) and is_replaced(folder_fd, name))
            ]
    except (FileNotFoundError, NotADirectoryError):
        return []
