"""How a node tells a program on its machine where a verified file is, so that it is read from the
disk. By the signature the program knows that it has found the same file."""

import os

HEADER = "Strew-Place"
"""The absolute path, percent-encoded, a space, and the `signature_text` of the file."""

SOURCE_HEADER = "Strew-Source"
"""The identity of what a ticket shares, as JSON (strew.store.system.identity)."""

Signature = tuple[int, int, int, int]
"""Device, inode, size and modification time."""


def signature_of(status: os.stat_result) -> Signature:
    """What changes if a file is replaced or written to."""
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns


def signature_text(signature: Signature) -> str:
    """A signature as it is written in HEADER."""
    return ",".join(map(str, signature))
