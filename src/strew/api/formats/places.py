"""How a node tells a program on its machine where a verified file is, so that it is read from the
disk. The proof shows that a member says so, and that the program has found the same file."""

import os

from strew.content.digest import ArtifactId
from strew.content.listing import encoded
from strew.fleet_key import FleetKey

HEADER = "Strew-Place"
"""The absolute path, percent-encoded, a space, and the proof."""

SOURCE_HEADER = "Strew-Source"
"""The identity of what a ticket shares, as JSON (strew.store.system.identity)."""

Signature = tuple[int, int, int, int]
"""Device, inode, size and modification time."""


def signature_of(status: os.stat_result) -> Signature:
    """What changes if a file is replaced or written to."""
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns


def place_proof(key: FleetKey, artifact: ArtifactId, path: str, signature: Signature) -> str:
    """That the file with this signature is `path` of an artifact, or with none the artifact."""
    numbers = (b"%d" % number for number in signature)
    return key.proof(b"place", artifact.encode(), encoded(path), *numbers).hex()
