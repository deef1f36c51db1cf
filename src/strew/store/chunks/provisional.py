"""The `.part` of a provisional artifact, whose manifest grows.

Its batches of digests are kept in memory only, so no later process resumes such a download. If it
has a journal, the next reading of its source takes its files (strew.store.reuse.remnants). It is
never installed and its chunks never enter the index: an ordinary download takes it over."""

import threading
from collections.abc import Iterable
from typing import Any

from strew.content.manifest import Manifest
from strew.errors import NotFoundError
from strew.store.chunks.copy import LocalCopy
from strew.store.chunks.journal import Journal


class ProvisionalCopy(LocalCopy):
    """A copy that can be frozen, and can keep a journal."""

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        super().__init__(*arguments, **keywords)
        self.journal: Journal | None = None
        self._writing = threading.Lock()
        self._writes = 0
        self._has_no_writes = threading.Condition(self._writing)
        self._is_frozen = False

    def put_in_place(self, index: int) -> bool:
        """Add a chunk whose bytes the caller has just read from its place, and hashed."""
        return self._fill(index, lambda: None)

    def record_in(self, journal: Journal) -> None:
        """Add all chunks to a journal: those that are here, and those that come."""
        self.journal = journal
        self._add_to_journal(self.have.copy())

    def _on_written(self, run: range) -> None:
        super()._on_written(run)
        self._add_to_journal(run)

    def _add_to_journal(self, indexes: Iterable[int]) -> None:
        journal, table = self.journal, self.manifest.growing
        if journal is not None and table is not None:
            for index in indexes:
                for offset_bytes, cut in table.placed_cuts(index):
                    journal.add(offset_bytes, cut.length_bytes, cut.digest)

    def write(self, manifest: Manifest, offset_bytes: int, data: memoryview) -> None:
        """Write bytes at their place. Raises NotFoundError if the copy is frozen."""
        with self._writing:
            if self._is_frozen:
                raise NotFoundError(f"{self.artifact} was replaced by its final artifact")
            self._writes += 1
        try:
            super().write(manifest, offset_bytes, data)
        finally:
            with self._writing:
                self._writes -= 1
                self._has_no_writes.notify_all()

    def freeze(self) -> None:
        """Take no more chunks: when this returns, no byte can reach the files any more."""
        with self._writing:
            self._is_frozen = True
            self._has_no_writes.wait_for(lambda: not self._writes)

    def close(self) -> None:
        """Close the copy's files."""
        super().close()
        if self.journal is not None:
            self.journal.close()
