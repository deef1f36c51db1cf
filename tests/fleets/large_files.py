"""Lets small files take the ways of large ones: a push that sends while it reads, and borrowing
at an origin. The usual checkers judge the outcome."""

import time
from typing import Any

from strew.client.push import growth, notice
from strew.store import disk
from strew.store.chunks.copy import LocalCopy
from strew.store.reuse import borrowing
from tests.fleets.fleet import JudgedFleet

HASHING_S = 0.8
"""Computing takes no virtual time, so a reading would end before a chunk has left."""

COPY_AFTER_S = 8.0


def scale_thresholds(fleet: JudgedFleet) -> None:
    """Count files of `Shape.large_bytes` as large, for the rest of this process."""
    large_bytes, read_manifest, borrow = (
        fleet.shape.large_bytes,
        disk.read_manifest,
        LocalCopy.borrow,
    )

    def read_slowly(source: Any, *rest: Any, **keywords: Any) -> Any:
        manifest = read_manifest(source, *rest, **keywords)
        if source.size_bytes >= large_bytes:
            time.sleep(HASHING_S)
        return manifest

    def counted(*arguments: Any) -> bool:
        fleet.judged("a chunk is borrowed", is_borrowed := borrow(*arguments))
        return is_borrowed

    growth.LARGE_BYTES = notice.LARGE_BYTES = borrowing.BORROWED_BYTES_MIN = large_bytes
    growth.SLOW_BYTES, growth.FILE_BYTES_MIN, growth.HOLD_S = large_bytes, 0, 0.0
    borrowing.COPY_AFTER_S = COPY_AFTER_S
    disk.read_manifest, LocalCopy.borrow = read_slowly, counted
