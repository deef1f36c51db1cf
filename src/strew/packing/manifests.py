"""The packed form of a manifest: compressed, or a patch against the manifest of an earlier version.

    "strewp" 0x00 0x01 · length u32 · one record

The manifest of a folder with many files is far longer than the patches of a small update. The
artifact's id verifies the result.
"""

from __future__ import annotations

import struct

from strew.content.digest import ArtifactId, artifact_id_of
from strew.content.manifest import MANIFEST_BYTES_MAX, Manifest
from strew.errors import IntegrityError
from strew.packing.compression import HAS_ZSTD
from strew.packing.records import (
    BASE_BYTES_MAX,
    BaseRange,
    Dictionary,
    Recipe,
    compressor_for,
    decode,
    dictionary_of,
    encode,
    patch_of,
    recipe_of,
)

PACKED_BYTES_MAX = 2 << 20
"""A manifest whose packed form is longer travels as it is, as a sender keeps several of them."""

WORTH_SHARE = 0.8
"""A packed form that is longer than this share of its manifest is not used, because it cannot be
passed on to every node as it arrives."""

_MAGIC = b"strewp\x00\x01"
_HEAD = struct.Struct("!8sI")


def packed(raw: bytes, old: bytes = b"") -> bytes:
    """The packed form of a manifest for a machine that has the manifest `old`, if any. It is empty
    if it is not worth it."""
    if not HAS_ZSTD:
        return b""
    if old:
        start = max(0, len(old) - BASE_BYTES_MAX)  # the digests are at the end
        source = BaseRange(_key_of(artifact_id_of(old)), start, len(old) - start)
        record = patch_of(raw, source, old[start:])
    else:
        record = encode(raw, Recipe(), compressor_for({}))
    is_worth = len(record) <= min(WORTH_SHARE * len(raw), PACKED_BYTES_MAX)
    return _HEAD.pack(_MAGIC, len(raw)) + record if is_worth else b""


def is_packed(head: bytes) -> bool:
    """Whether an answer that begins with these bytes is packed, or too short to tell."""
    return _MAGIC.startswith(head[: len(_MAGIC)])


def fits(head: bytes, base: ArtifactId | None) -> bool:
    """Whether a machine with this base can decode the packed form that begins with these bytes."""
    try:
        return recipe_of(head[_HEAD.size :]).base in (0, _key_of(base) if base else 0)
    except IntegrityError:
        return False


def unpacked(body: bytes, base: Manifest | None) -> bytes:
    """The manifest in an answer, packed or not, which the caller must verify. Raises
    IntegrityError."""
    if not body.startswith(_MAGIC):
        return body
    if not fits(body, base.id if base is not None else None):
        raise IntegrityError("bad packed manifest: it is cut off or needs another base")
    if (length_bytes := _HEAD.unpack_from(body)[1]) > MANIFEST_BYTES_MAX:
        raise IntegrityError(f"bad packed manifest: larger than {MANIFEST_BYTES_MAX} bytes")

    def read(source: BaseRange) -> Dictionary:
        end_bytes = source.offset_bytes + source.length_bytes
        if base is None or end_bytes > len(base.raw):
            raise IntegrityError("bad packed manifest: its range is not in the base")
        return dictionary_of(base.raw[source.offset_bytes : end_bytes])

    return bytes(decode(memoryview(body)[_HEAD.size :], length_bytes, read))


def _key_of(base: ArtifactId) -> int:
    return int(base[-16:], 16) | 1
