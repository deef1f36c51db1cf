"""The next version of a large file in the store is complete before its unchanged chunks are copied.

They are hashed where an earlier version has them, and read from there (`loans`). So an origin does
not write gigabytes between the upload of a few changed chunks and the publication. The space is
reserved from the start, and the chunks are copied in the background after `COPY_AFTER_S`, when the
store is closed, or after the next start. Meanwhile the index has no valid signature of the file."""

import contextlib
import os
import threading
from collections import Counter
from functools import partial

from strew.content.digest import ArtifactId, digest_of
from strew.errors import StrewError
from strew.store.chunks.copy import LocalCopy, ReadableCopy
from strew.store.chunks.loans import Loans
from strew.store.chunks.states import CopyState
from strew.store.index.catalogue import Catalogue
from strew.store.system.folders import OWNER_FOLDER, remove
from strew.store.target import hidden, shape

BORROWED_BYTES_MIN = 256 << 20
"""The minimum size of a file that borrows chunks. Smaller files are copied at once, within a
fraction of a second."""

COPY_AFTER_S = 60.0
"""The delay before borrowed chunks are copied. Lower: the copy competes for the disk with machines
that are fetching the new version; higher: the space of an earlier version that was deleted is free
later."""


def can_borrow(copy: LocalCopy) -> bool:
    """Whether a download may borrow. Writing to it later would clear capabilities and set-uid
    bits. Space that is only promised (`room`) ends with the download, so it is taken at once."""
    manifest, promise = copy.manifest, copy.placement.promise
    return (
        copy.state is CopyState.FILLING
        and _is_plain_own_file(copy)
        and manifest.size_bytes >= BORROWED_BYTES_MIN
        and manifest.root.owner is None
        and not manifest.root.attributes
        and (promise is None or not promise.left_bytes)
    )


def _is_plain_own_file(copy: ReadableCopy) -> bool:
    manifest = copy.manifest
    if copy.kind != "held" or copy.is_cached or manifest.is_tree:
        return False
    return manifest.entries[0].extents is None and not manifest.name.startswith(hidden.PREFIX)


class Borrower:
    """Borrows chunks for a download that `can_borrow`. It is thread-safe."""

    def __init__(self, copy: LocalCopy) -> None:
        self._copy = copy
        self._lock = threading.Lock()
        self._links: dict[str, int | None] = {}
        """The number of the link to each path; None if it cannot be linked."""

    def borrow(
        self, index: int, lender: ReadableCopy, lender_index: int, buffer: memoryview
    ) -> bool:
        """Add a chunk without copying it; False if it must be copied. `buffer` has its length."""
        if lender.state is not CopyState.COMPLETE or not _is_plain_own_file(lender):
            return False
        path, offset_bytes = lender.root, lender.manifest.offset(lender_index)
        if (loans := lender.files.loans) and (loan := loans.chunks.get(lender_index)):
            path, offset_bytes = loans.path(loan[0]), loan[1]
        with self._lock:
            if path not in self._links:
                self._links[path] = self._link(path)
            number = self._links[path]
        return number is not None and self._copy.borrow(index, number, offset_bytes, buffer)

    def _link(self, path: str) -> int | None:
        placement = self._copy.placement
        try:
            if placement.loans is None:
                loans = Loans(self._copy.root)
                remove(loans.folder)  # of an earlier attempt
                os.mkdir(loans.folder, OWNER_FOLDER)
                placement.loans = loans
            number = len(os.listdir(placement.loans.folder))
            os.link(path, placement.loans.path(number), follow_symlinks=False)
        except OSError:  # such as a disk without hard links
            return None
        return number


class Repayment:
    """Copies borrowed chunks to their places. It is thread-safe."""

    def __init__(self, catalogue: Catalogue) -> None:
        self._catalogue = catalogue
        self._timers: dict[ArtifactId, threading.Timer] = {}
        for row in catalogue.index.all():
            if row.kind == "held" and not row.is_tree and os.path.isdir(Loans(row.root).folder):
                with contextlib.suppress(StrewError):
                    catalogue.known(row.artifact)  # so that it is listed without a path
                self.schedule(row.artifact)

    def schedule(self, artifact: ArtifactId) -> None:
        """Copy the chunks of an artifact after `COPY_AFTER_S`."""
        job = partial(self._catalogue.deletion.later, partial(self._repay, artifact))
        timer = threading.Timer(COPY_AFTER_S, job)
        timer.name, timer.daemon = "strew-loans", True
        if self._timers.setdefault(artifact, timer) is timer:
            timer.start()

    def lent_bytes(self) -> int:
        """What `run_now` would free: the files that have no other links than those of loans."""
        links: Counter[tuple[int, int, int]] = Counter()
        for artifact in self._timers.copy():
            if (row := self._catalogue.index.get(artifact)) is not None:
                with contextlib.suppress(OSError):  # they were copied meanwhile
                    links.update((s.st_ino, s.st_nlink, s.st_size) for s in Loans(row.root).links())
        return sum(size for (_, all_links, size), count in links.items() if count == all_links)

    def run_now(self) -> None:
        """Copy all borrowed chunks at once: their links may occupy the space of deleted
        versions."""
        for artifact in self._cancel():
            with contextlib.suppress(OSError, StrewError):
                self._repay(artifact)

    def close(self) -> None:
        """Leave all copies to the background jobs, which the store waits for."""
        for artifact in self._cancel():
            self._catalogue.deletion.later(partial(self._repay, artifact, is_last_try=True))

    def _cancel(self) -> list[ArtifactId]:
        timers = self._timers.copy()
        for timer in timers.values():
            timer.cancel()
        return list(timers)

    def _repay(self, artifact: ArtifactId, *, is_last_try: bool = False) -> None:
        catalogue = self._catalogue
        with catalogue.lock_for(artifact):
            self._timers.pop(artifact, None)
            copy = catalogue.known(artifact)
            if copy is None or copy.kind != "held" or copy.state is not CopyState.COMPLETE:
                return  # `finish` schedules it again
            try:
                self._copy_chunks(copy)
            except OSError:
                if (
                    not is_last_try
                    and not catalogue.deletion.is_over()
                    and os.path.exists(copy.root)
                ):
                    self.schedule(artifact)
                raise

    def _copy_chunks(self, copy: LocalCopy) -> None:
        manifest, placement = copy.manifest, copy.placement
        loans = placement.loans
        if loans is not None:
            placement.stat_root()  # what a user deleted is not created here
            shape.make_writable(placement, manifest)
            try:
                self._write(copy, sorted(loans.chunks.copy()))
            finally:
                shape.apply_metadata(placement, manifest)
            shape.flush(placement, manifest)
            loans.delete_table()
            copy.set_signatures(placement.signatures(manifest))
            with placement.moving():
                placement.loans = None
            placement.close_files()
            self._catalogue.record_complete(copy)
        remove(Loans(copy.root).folder)

    def _write(self, copy: LocalCopy, indexes: list[int]) -> None:
        manifest = copy.manifest
        buffer = memoryview(bytearray(max(manifest.lengths)))
        damaged = []
        for index in indexes:
            if self._catalogue.deletion.is_over():
                raise InterruptedError
            data = buffer[: manifest.lengths[index]]
            if copy.read_into(index, data) and digest_of(data) == manifest.digest(index):
                copy.placement.write(manifest, manifest.offset(index), data)
            else:
                damaged.append(index)
        if damaged:
            copy.lose(damaged)
