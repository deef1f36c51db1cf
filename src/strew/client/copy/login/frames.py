"""What passes through a login before a node runs.

A host says `ready`, and gets a line with an order that has no ticket. It then asks questions, each
as one or more events `ask`. The sender answers with frames: kind (1 byte), length (4 bytes), data.

    question   answer
    list       the entries, where they may differ from the host's version, and the manifest; before
               that MANIFEST_WANTED, if the sender does not know the host's version
    digests    a digest for each block of some ranges
    data       the bytes of some ranges, as DATA and PACKED; the host confirms each with `took`
    unfinished the paths of the files that are being written now; see `MergeRules.unfinished`
    stamp      see strew.store.system.identity; before it, the answer to `unfinished`

The sender may answer any of them with NODE. The host then says `ready` again once it can run a
node, and gets an order with a ticket. An empty line in place of the first order means the same.
"""

import struct
from collections.abc import Iterable, Iterator
from hashlib import sha256
from typing import Final

ANSWER, MANIFEST_WANTED, DATA, PACKED, PADDING, NODE = range(6)
"""The kinds of frames. ANSWER and PACKED are compressed with zlib. The bytes of DATA and PACKED
follow their digest. PADDING measures the link before an answer, and is confirmed with `took`."""

HEAD: Final = struct.Struct("!BI")

DIGEST_BYTES: Final = 16
BLOCK_BYTES: Final = 64 << 10

Range = tuple[int, int, int]
"""The index of an entry, and an offset and a length in its file."""


def frame(kind: int, data: bytes = b"") -> bytes:
    return HEAD.pack(kind, len(data)) + data


def digest(data: bytes) -> bytes:
    return sha256(data).digest()[:DIGEST_BYTES]


def blocks_of(ranges: Iterable[Range]) -> Iterator[Range]:
    for index, offset, length in ranges:
        for start in range(offset, offset + length, BLOCK_BYTES):
            yield index, start, min(BLOCK_BYTES, offset + length - start)
