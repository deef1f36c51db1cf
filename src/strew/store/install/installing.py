"""Ends a download or a repair: the copy is verified, swapped into its place, and recorded.

After an error the next call continues from the copy's state (`states`): nothing is swapped twice,
so an error never restores the old version. The old version is deleted last, unless it stays
(`keeping`), or the caller decides that later."""

import contextlib
import os
from collections.abc import Callable, Iterator
from functools import partial

from strew.content.digest import ArtifactId
from strew.errors import DiskError, NotFoundError, StrewError, UsageError
from strew.store.chunks.copy import LocalCopy, OldVersion, ReadableCopy
from strew.store.chunks.states import CopyEvent, CopyState
from strew.store.index.catalogue import Catalogue
from strew.store.index.database import IndexRow
from strew.store.install import keeping
from strew.store.system.folders import flush_folder, folder_of, opened_folder, remove_in
from strew.store.system.own_writes import touched_error
from strew.store.system.posix import disk_error, file_system_notes
from strew.store.system.signatures import differing, unsign
from strew.store.target import hidden, locks, parts, repair, shape, swap
from strew.store.target.changes import Changes
from strew.store.target.mark import Mark
from strew.store.target.user_files import delete_links_in_part


def install(
    catalogue: Catalogue,
    copy: LocalCopy,
    *,
    keeps_owners: bool = False,
    leaves_replaced: bool = False,
) -> None:
    """Make a copy that has all its chunks complete. For `leaves_replaced`
    see `DiskStore.finish`. Raises DiskError if the copy cannot be written or put there."""
    if copy.state is not CopyState.PLACED:
        verify(copy, keeps_owners=keeps_owners)
    is_repair = copy.state is CopyState.REPAIRING
    has_lock = catalogue.is_repairing_at(copy.root)
    waiting = contextlib.nullcontext() if has_lock else locks.excluded(copy.root, locks.WAIT_S)
    with waiting, catalogue.placing, _replacing(catalogue, copy):
        if copy.is_hidden:
            _swap(catalogue, copy, keeps_owners=keeps_owners)
        with _as_disk_errors(copy, "install"):
            settle_at(catalogue, copy.root)
            _flush_folder(copy)
        if leaves_replaced:
            _leave_replaced(catalogue, copy)
        earlier_notes = catalogue.index.notes(copy.artifact) if is_repair else ()
        catalogue.record_complete(copy)
        catalogue.index.set_notes(
            copy.artifact, tuple(dict.fromkeys((*earlier_notes, *copy.notes)))
        )
        copy.advance(CopyEvent.RECORDED)
        copy.close()
    old, copy.replaced = copy.replaced, None
    if old is not None:
        catalogue.deletion.remove(copy.root, old)


def verify(copy: LocalCopy, *, keeps_owners: bool = False) -> None:
    """Set modes, links and the mark of a copy that has all its chunks, and flush it. Raises
    DiskError if it cannot be written."""
    manifest, placement = copy.manifest, copy.placement
    target_name = os.path.basename(copy.root)
    with _as_disk_errors(copy, "write"):
        if copy.is_hidden:
            parts.require_same_part(copy)
        if placement.patched:
            shape.unshare(placement, manifest, list(placement.patched))
        require_untouched(copy)
        with folder_of(placement.root) as (folder_fd, name):
            earlier_mark = Mark.read(folder_fd, name, target_name)
            if copy.is_hidden and manifest.is_tree and earlier_mark is not None:
                with opened_folder(folder_fd, name) as part_fd:
                    delete_links_in_part(part_fd, manifest)
        repair.touch_rewritten(copy)
        not_kept = shape.apply_metadata(
            placement, manifest, keeps_owners=keeps_owners, keeps_stricter=not copy.is_hidden
        )
        for line in file_system_notes(not_kept, flushes_folders=True):
            copy.note(line)
    flush(copy)
    with _as_disk_errors(copy, "write"):
        signatures = placement.signatures(manifest)
        if not copy.is_hidden:
            repair.require_unedited(copy)
        if placement.writes is not None:
            placement.writes.compare_finished(signatures)
            _recheck_touched(copy)
        copy.set_signatures(signatures)
        _unshare_edited(copy)
        # an empty mark stays: the files were found at their place, not installed by strew
        if not copy.is_cached and (copy.is_hidden or earlier_mark is None or earlier_mark):
            # the index has the same information
            with contextlib.suppress(OSError), folder_of(placement.root) as (folder_fd, name):
                mark = Mark.from_signatures(manifest, signatures)
                mark.write_checked(folder_fd, name, target_name)


def require_untouched(copy: LocalCopy) -> None:
    """Hash those files of a `.part` again to which another program may have written. Raises
    DiskError if one is damaged; its wrong chunks are missing then. Raises OSError."""
    if (writes := copy.placement.writes) is not None:
        writes.compare_all(copy.placement.stat)
        _recheck_touched(copy)


def _recheck_touched(copy: LocalCopy) -> None:
    manifest, placement = copy.manifest, copy.placement
    if placement.writes is None or not (touched := sorted(placement.writes.touched)):
        return
    placement.close_files()  # those that are open may have been replaced
    damaged = []
    for index in touched:
        entry = manifest.entries[index]
        if placement.restore_shape(entry):
            damaged.append(index)
        placement.writes.note(index, placement.stat(entry.path))
    chunks = {chunk for index in touched for chunk in manifest.chunks_of_file(index)}
    lost = copy.recheck_all(sorted(chunks))
    placement.writes.touched.difference_update(touched)
    damaged += filter(copy.lacks, touched if lost else ())
    if damaged:
        raise touched_error(copy.root, manifest.entries[damaged[0]].path)


def flush(copy: LocalCopy) -> None:
    """Bring a copy that has all its chunks to the disk, unless it is cached. Raises DiskError if
    the flush fails.

    After a failed fsync everything is read from disk and hashed again: the kernel marks pages as
    clean even if they were not written (Rebello et al., "Can Applications Recover from fsync
    Failures?", ATC 2020)."""
    if copy.is_cached:
        return
    with _as_disk_errors(copy, "flush"):
        try:
            shape.flush(copy.placement, copy.manifest)
        except OSError:
            verify_from_disk(copy)
            raise
        if (loans := copy.placement.loans) is not None:
            loans.save()
            shape.flush_folder_at(os.path.dirname(loans.folder))


def _unshare_edited(copy: LocalCopy) -> None:
    """Give up files that were shared with the installed version and edited there meanwhile. Raises
    DiskError if there are any; their chunks are missing then."""
    shared, found = copy.placement.shared, copy.signatures
    if shared is None or found is None:
        return
    edited = [index for index in differing(shared, found) if copy.placement.is_shared(index)]
    if edited:
        shape.unshare(copy.placement, copy.manifest, edited)
        for index in edited:
            unsign(shared, index)
        copy.lose([chunk for index in edited for chunk in copy.manifest.chunks_of_file(index)])
        raise DiskError(
            f"files of {copy.root!r} were edited while its next version was prepared, such as "
            f"{copy.manifest.entries[edited[0]].path!r}",
            hint="if a command has failed with this, repeat it",
        )


def verify_from_disk(copy: LocalCopy) -> None:
    """Drop the page cache of the files and hash everything from disk. Lost chunks can be written
    again."""
    manifest, placement = copy.manifest, copy.placement
    with contextlib.suppress(OSError):  # writing will fail with a better error
        shape.make_writable(placement, manifest)
    for index, entry in enumerate(manifest.entries):
        if entry.kind != "file":
            continue
        try:
            file = placement.acquire(manifest, index)
        except OSError:
            continue  # its chunks fail the following check
        try:
            os.posix_fadvise(file.fd, 0, 0, os.POSIX_FADV_DONTNEED)
        finally:
            placement.release(file)
    copy.recheck_all(list(copy.have))


def _swap(catalogue: Catalogue, copy: LocalCopy, *, keeps_owners: bool) -> None:
    """Give a verified copy its place. Raises DiskError if the swap fails."""
    with _as_disk_errors(copy, "install"):
        settle_at(catalogue, copy.root)
    row = catalogue.installed_at(copy.root, other_than=copy.artifact)
    former = catalogue.copy_at(row) if row is not None else None
    if _shares_with_one_that_stays(catalogue, copy):
        with _as_disk_errors(copy, "install"):
            shape.unshare(copy.placement, copy.manifest, range(len(copy.manifest.entries)))
        verify(copy, keeps_owners=keeps_owners)  # finds what was edited before it was copied
    if row is None or former is None or not row.stays:
        _place(catalogue, copy, former, None)
        return
    try:
        _place(catalogue, copy, former, partial(catalogue.index.set_kept_name, row.artifact))
    except StrewError:
        with contextlib.suppress(OSError, StrewError):  # otherwise at the next attempt
            settle_at(catalogue, copy.root)
        raise
    copy.replaced = None
    with _as_disk_errors(copy, "install"):
        settle_at(catalogue, copy.root, may_rename=True)


@contextlib.contextmanager
def _replacing(catalogue: Catalogue, copy: LocalCopy) -> Iterator[None]:
    """From the swap on, the old version is read under its hidden name. After an error it must not
    count as installed, because the call may never be repeated. If the index still has it at the
    target, it must be judged by the files there again."""
    try:
        yield
    except StrewError:
        if copy.state is CopyState.PLACED:
            with contextlib.suppress(StrewError):  # otherwise at the next start
                catalogue.forget_others_at(copy.root, copy.artifact)
        for former in catalogue.copies.copy().values():
            if former.root == copy.root and former is not copy:
                former.files.root = former.root
        raise


def _leave_replaced(catalogue: Catalogue, copy: LocalCopy) -> None:
    """Record where the version is that a placed copy has replaced, so that it is not deleted with
    the installation. Raises DiskError if the index cannot be written."""
    row = catalogue.installed_at(copy.root, other_than=copy.artifact)
    former = catalogue.copy_at(row) if row is not None else None
    if copy.replaced is not None and former is not None and former.state is CopyState.COMPLETE:
        catalogue.leave_beside(former, copy.replaced)
        copy.replaced = None


def hide(catalogue: Catalogue, row: IndexRow) -> bool:
    """Take an installed version from its target; see `DiskStore.hide`. The caller has locked
    `Catalogue.placing`. Raises OSError if the files cannot be read or renamed, and DiskError if the
    index cannot be written."""
    copy = catalogue.copy_at(row)
    if copy is None or copy.state is not CopyState.COMPLETE:
        return False
    if not row.is_installed or row.is_beside_target or row.stays or row.kept_name:
        return False
    with folder_of(row.root) as (folder_fd, name):
        changes = Changes(Mark.read(folder_fd, name, name), copy)
        if not changes or changes.users_paths(folder_fd, name):
            return False
        changes.save(folder_fd, name)
        inode = os.stat(name, dir_fd=folder_fd, follow_symlinks=False).st_ino
        old = OldVersion(hidden.of_inode(name, inode, hidden.OLD), changes.entry_count)
        with copy.placement.moving():
            os.rename(name, old.name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
            try:
                catalogue.leave_beside(copy, old)
            except StrewError:
                os.rename(old.name, name, src_dir_fd=folder_fd, dst_dir_fd=folder_fd)
                copy.root = copy.placement.root = row.root
                raise
    return True


def _shares_with_one_that_stays(catalogue: Catalogue, copy: LocalCopy) -> bool:
    """Whether edits at a target would also change a version that is kept. That was not to stay when
    the download began, or it was installed while the download waited, with the same files."""
    if copy.kind != "installed" or copy.placement.shared is None or copy.shares_with is None:
        return False
    replaced = catalogue.installed_at(copy.root, other_than=copy.artifact)
    if replaced is not None and (replaced.stays or replaced.artifact == copy.shares_with):
        return replaced.stays
    return catalogue.index.get(copy.shares_with) is not None


def _place(
    catalogue: Catalogue,
    copy: LocalCopy,
    former: LocalCopy | None,
    keep: Callable[[str], None] | None,
) -> None:
    # a file that is open for writing cannot be executed ("text file busy")
    copy.placement.close_files()
    with _as_disk_errors(copy, "install"), copy.placement.moving():
        copy.replaced = swap.take_place(copy, former, keep)
        copy.placement.root = copy.root
        copy.placement.shared = copy.placement.awaited = None
        copy.advance(CopyEvent.SWAPPED)
    catalogue.serve(copy)


def _flush_folder(copy: LocalCopy) -> None:
    """Bring the name of a copy to the disk, without the list of its chunks. Raises OSError if the
    flush fails."""
    with folder_of(copy.root) as (folder_fd, _):
        if copy.state is CopyState.PLACED:  # during a repair, a list is another process's
            remove_in(folder_fd, parts.claims_name(copy.root, copy.artifact))
        if not copy.is_cached and not flush_folder(folder_fd):
            copy.note(*file_system_notes(set(), flushes_folders=False))


def settle_at(catalogue: Catalogue, root: str, *, may_rename: bool = False) -> None:
    """Call `keeping.settle` for the versions at a target that were about to be replaced. The caller
    has locked `Catalogue.placing`. Raises OSError if a version cannot be moved."""
    for row in catalogue.index.rooted_at(root):
        if row.kept_name:
            keeping.settle(catalogue, row, may_rename=may_rename)
            take_into_store(catalogue, catalogue.row(row.artifact))


def take_into_store(catalogue: Catalogue, row: IndexRow) -> None:
    """If a version lies beside its target and is not to be deleted, copy it in the background."""
    if row.is_beside_target and not row.is_replaced:
        catalogue.deletion.later(partial(copy_into_store, catalogue, row.artifact))


def copy_into_store(catalogue: Catalogue, artifact: ArtifactId) -> None:
    """Give a version that lies beside its former target a place in the store, then delete it there.
    It stays there if it is damaged or there is no space."""
    with contextlib.suppress(StrewError, InterruptedError), catalogue.lock_for(artifact):
        row = catalogue.row(artifact)
        source = catalogue.copy_at(row)
        if source is None or not row.is_beside_target or artifact in catalogue.downloads:
            return
        own = catalogue.own_root(artifact, row.name)
        copy = catalogue.open_part(source.manifest, own, "held")
        with contextlib.closing(copy):
            copy_chunks(source, copy, catalogue.deletion.is_over)
            require_all_chunks(copy)
            install(catalogue, copy)


def copy_chunks(
    source: ReadableCopy, copy: LocalCopy, is_over: Callable[[], bool] = lambda: False
) -> None:
    """Copy missing chunks from another place of the same artifact, as far as they are intact there.
    Raises DiskError if a chunk cannot be written, and InterruptedError if `is_over` returns
    true."""
    for index in source.have.minus(copy.have):
        if is_over():
            raise InterruptedError
        with contextlib.suppress(NotFoundError):
            copy.put_verified(index, memoryview(source.read(index)))


def require_all_chunks(copy: LocalCopy) -> None:
    """Hash the unsure chunks of a copy. Raises UsageError if it lacks any chunk then."""
    copy.recheck_unsure()
    if missing := copy.have.size - copy.have.count:
        raise UsageError(
            f"{copy.artifact} is not complete: {missing} chunks are missing",
            hint="download them first",
        )


@contextlib.contextmanager
def _as_disk_errors(copy: LocalCopy, doing: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        copy.on_error(error)
        raise disk_error(error, doing, copy.root) from None
