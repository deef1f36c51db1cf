"""Chunks that a file in the store has not yet copied from its earlier versions; see `borrowing`.

    held/ID/.strew-loans/N       a hard link to a file that has such chunks
    held/ID/.strew-loans/table   index of each chunk, N, and its offset there

With the links it does not matter what becomes of the earlier versions, or of the index."""

import os
import struct
from pathlib import Path

from strew.content.digest import ARTIFACT_ID_PREFIX
from strew.content.manifest import Manifest
from strew.store.system.posix import write_whole

FOLDER = ".strew-loans"

_TABLE = "table"
_LOAN = struct.Struct("<IIQ")


class Loans:
    """The chunks that the file at `root` borrows. All methods raise OSError if the disk fails."""

    def __init__(self, root: str) -> None:
        self.folder = os.path.join(os.path.dirname(root), FOLDER)
        self.chunks: dict[int, tuple[int, int]] = {}
        """By index, the number of the link and the offset in bytes."""

    @classmethod
    def load(cls, root: str, manifest: Manifest) -> "Loans | None":
        """Read the loans of a file; None if it has none, or is not in a store."""
        folder_name = os.path.basename(os.path.dirname(root))
        if manifest.is_tree or ARTIFACT_ID_PREFIX + folder_name != manifest.id:
            return None
        loans = cls(root)
        try:
            table = Path(loans.folder, _TABLE).read_bytes()
        except (FileNotFoundError, NotADirectoryError):
            return None
        for index, number, offset in _LOAN.iter_unpack(
            table[: len(table) - len(table) % _LOAN.size]
        ):
            if index < manifest.chunk_count and offset < 1 << 62:
                loans.chunks[index] = number, offset
        return loans

    def path(self, number: int) -> str:
        """The path of a link."""
        return f"{self.folder}/{number}"

    def links(self) -> list[os.stat_result]:
        """The status of each link."""
        return [os.lstat(self.path(int(n))) for n in os.listdir(self.folder) if n.isdecimal()]

    def save(self) -> None:
        """Write the table, and flush it with the links."""
        table = b"".join(_LOAN.pack(index, *loan) for index, loan in self.chunks.copy().items())
        write_whole(Path(self.folder, _TABLE), table)

    def delete_table(self) -> None:
        """Delete the table, which must happen before the links are deleted."""
        Path(self.folder, _TABLE).unlink(missing_ok=True)
