"""The record: a shorter form of one chunk.

    method u8 · planes u8 · [base u64 · offset u64 · length u32] · one zstd frame (RFC 8878)

The three fields in brackets are present in patches only, and name a range of the content of a base.
A record needs no trust: the chunk's length bounds what is decoded, and its digest verifies it.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from enum import IntEnum
from typing import TYPE_CHECKING, NamedTuple

from strew.errors import IntegrityError
from strew.packing.compression import HAS_ZSTD

if TYPE_CHECKING or HAS_ZSTD:
    from strew.packing.compression import zstd

    Parameter = zstd.CompressionParameter
    Compressor = zstd.ZstdCompressor
    Dictionary = zstd.ZstdDict
else:
    Parameter = Compressor = Dictionary = object

BASE_BYTES_MIN, BASE_BYTES_MAX = 8, 10 << 20
"""The length of a range of a base. zstd takes no shorter dictionary, and the longest chunk has room
for 1 MiB on each side."""

WINDOW_LOG_MAX = 24
"""A decoder takes at most 16 MiB for its window, whatever a frame asks for."""

PLANES = (1, 2, 4)
"""The widths of numbers, in bytes, by which data may be divided into planes."""

TRAINED_MAGIC = bytes.fromhex("37a430ec")
"""The first bytes of a trained dictionary (RFC 8878, section 5)."""

_STEP_BYTES = 256 << 10
"""A chunk is decoded in pieces of this size, so that it is in memory only once. XOR holds the
interpreter lock, for about a millisecond for this many bytes."""

_HEAD = struct.Struct("!BB")
_RANGE = struct.Struct("!QQI")

Options = dict[int, int]
Data = bytes | bytearray | memoryview


class Method(IntEnum):
    """What the frame of a record contains."""

    COMPRESSED = 0
    """The chunk."""
    DICTIONARY = 1
    """The chunk, compressed with the range of the base as a dictionary. This suits programs and
    text, in which bytes move."""
    XOR = 2
    """The XOR of the chunk and the range. This suits numbers that change a little in place."""


class BaseRange(NamedTuple):
    """A range of the content of the base with this key."""

    base: int
    offset_bytes: int
    length_bytes: int


class Recipe(NamedTuple):
    """How a record was made. With `planes` above 1, the frame has the first bytes of all numbers of
    that width, then their second bytes, and so on: the exponents of weights then stand together."""

    method: Method = Method.COMPRESSED
    planes: int = 1
    source: BaseRange | None = None

    @property
    def base(self) -> int:
        """The key of the base that a patch needs; 0 for other records."""
        return self.source.base if self.source is not None else 0


def compressor_for(options: Options, dictionary: Data = b"", *, once: bool = False) -> Compressor:
    """A compressor for any number of records, which indexes the dictionary once. One that is used
    only `once` is quicker to make. The dictionary of any other must not begin with TRAINED_MAGIC:
    zstd would parse it, while the decoder takes it as plain bytes."""
    if not dictionary:
        return zstd.ZstdCompressor(options=options)
    loaded = dictionary_of(dictionary)
    form = loaded.as_prefix if once else loaded.as_undigested_dict
    return zstd.ZstdCompressor(options=options, zstd_dict=form)


def dictionary_of(data: Data) -> Dictionary:
    """A range of a base in the form that zstd takes."""
    return zstd.ZstdDict(data, is_raw=True)


def encode(data: bytes, recipe: Recipe, compressor: Compressor) -> bytes:
    """Make a record of what its frame is to contain; see `Method`."""
    parts = [_HEAD.pack(recipe.method, recipe.planes)]
    if recipe.source is not None:
        parts.append(_RANGE.pack(*recipe.source))
    compressor.set_pledged_input_size(len(data))
    *planes, last = (data[plane :: recipe.planes] for plane in range(recipe.planes))
    # in a block of its own, each plane gets its own Huffman table
    parts += (compressor.compress(plane, compressor.FLUSH_BLOCK) for plane in planes)
    parts.append(compressor.compress(last, compressor.FLUSH_FRAME))
    return b"".join(parts)


def patch_of(data: bytes, source: BaseRange, old: Data) -> bytes:
    """The record of data with the bytes `old` of a range as its dictionary."""
    compressor = compressor_for(options_for(source), old, once=True)
    return encode(data, Recipe(Method.DICTIONARY, 1, source), compressor)


def options_for(source: BaseRange) -> Options:
    """The options of zstd for a patch against a range. The window and the tables are large enough
    to find all of a dictionary."""
    bits = source.length_bytes.bit_length()
    return {
        Parameter.compression_level: 3,
        Parameter.window_log: max(20, min(bits + 1, WINDOW_LOG_MAX)),
        Parameter.hash_log: max(15, bits - 3),
        Parameter.chain_log: max(15, bits - 4),
    }


def recipe_of(record: Data) -> Recipe:
    """Read the head of a record. Raises IntegrityError if it breaks the format."""
    try:
        number, planes = _HEAD.unpack_from(record)
        method = Method(number)
        is_patch = method is not Method.COMPRESSED
        source = BaseRange(*_RANGE.unpack_from(record, _HEAD.size)) if is_patch else None
    except (struct.error, ValueError):
        raise _bad("its head is cut off or has an unknown method") from None
    if planes not in PLANES:
        raise _bad(f"it has {planes} planes")
    if source is not None and not (
        source.base and BASE_BYTES_MIN <= source.length_bytes <= BASE_BYTES_MAX
    ):
        raise _bad(f"it needs {source.length_bytes} bytes of base {source.base}")
    return Recipe(method, planes, source)


def decode(record: Data, length_bytes: int, read_base: Callable[[BaseRange], Dictionary]) -> Data:
    """The chunk of this length that a record stands for, which the caller must verify.

    `read_base` returns all bytes of a range. Raises its errors, and IntegrityError if the record
    gives no such chunk."""
    if not HAS_ZSTD:
        raise _bad("this machine has not asked for records")
    recipe = recipe_of(record)
    source = recipe.source
    if source is not None and recipe.method is Method.XOR and source.length_bytes != length_bytes:
        raise _bad("its range of the base has another length than the chunk")
    old = read_base(source) if source is not None else None
    frame = memoryview(record)[_HEAD.size + (_RANGE.size if source is not None else 0) :]
    is_xor = recipe.method is Method.XOR
    data = _decompressed(frame, length_bytes, recipe.planes, None if is_xor else old)
    if is_xor and old is not None:
        other = memoryview(old.dict_content)
        for start in range(0, length_bytes, _STEP_BYTES):
            piece = slice(start, start + _STEP_BYTES)
            data[piece] = xor(data[piece], other[piece])
    return data


def xor(one: Data, other: Data) -> bytes:
    """The XOR of two byte strings of the same length."""
    one, other, pieces = memoryview(one), memoryview(other), []
    for start in range(0, len(one), _STEP_BYTES):
        piece = slice(start, start + _STEP_BYTES)
        number = int.from_bytes(one[piece], "little") ^ int.from_bytes(other[piece], "little")
        pieces.append(number.to_bytes(len(one[piece]), "little"))
    return b"".join(pieces)


def _decompressed(frame: Data, length_bytes: int, planes: int, old: Dictionary | None) -> bytearray:
    """The content of a frame, with its planes joined. Raises IntegrityError."""
    options: Options = {zstd.DecompressionParameter.window_log_max: WINDOW_LOG_MAX}
    decompressor = zstd.ZstdDecompressor(old.as_prefix if old is not None else None, options)
    data, wrong = bytearray(length_bytes), f"it is not one frame of {length_bytes} bytes"
    try:
        for plane in range(planes):
            for start in range(plane, length_bytes, planes * _STEP_BYTES):
                places = range(start, length_bytes, planes)[:_STEP_BYTES]
                piece, frame = decompressor.decompress(frame, len(places)), b""
                if len(piece) != len(places):
                    raise _bad(wrong)
                data[start : places.stop : planes] = piece
        more = b"" if decompressor.eof else decompressor.decompress(frame, 1)
    except (zstd.ZstdError, EOFError) as error:
        raise _bad(str(error)) from None
    if more or not decompressor.eof or decompressor.unused_data:
        raise _bad(wrong)
    return data


def _bad(rule: str) -> IntegrityError:
    return IntegrityError(f"bad record: {rule}")
