"""The format of records, and what a decoder does with false ones."""

import random
import struct
import tracemalloc

import pytest

from strew.errors import IntegrityError
from strew.packing.records import (
    BASE_BYTES_MAX,
    PLANES,
    BaseRange,
    Method,
    Parameter,
    Recipe,
    compressor_for,
    decode,
    dictionary_of,
    encode,
    recipe_of,
    xor,
)
from tests.packing.contents import program, rebuilt

OLD = program(50_000)


def read_old(source):
    return dictionary_of(OLD[source.offset_bytes : source.offset_bytes + source.length_bytes])


def compressed(data, planes=1):
    return encode(data, Recipe(planes=planes), compressor_for({}))


@pytest.mark.parametrize("planes", PLANES)
@pytest.mark.parametrize("length", [1, 2, 3, 5, 4097, 300_001])
def test_planes_give_back_any_length(planes, length):
    data = random.Random(length).randbytes(length)
    assert decode(compressed(data, planes), length, read_old) == data


def test_both_kinds_of_patch_give_the_chunk():
    new, source = rebuilt(OLD), BaseRange(7, 0, len(OLD))
    patch = encode(new, Recipe(Method.DICTIONARY, 1, source), compressor_for({}, OLD))
    assert len(patch) < 200
    assert decode(patch, len(new), read_old) == new

    new = b"x" + OLD[1:]
    patch = encode(xor(new, OLD), Recipe(Method.XOR, 2, source), compressor_for({}))
    assert recipe_of(patch) == (Method.XOR, 2, source)
    assert decode(patch, len(new), read_old) == new


def test_the_format_stays_readable():
    record = bytes.fromhex("0002" + "28b52ffd" + "2004" + "210000") + b"acbd"
    assert decode(record, 4, read_old) == b"abcd"


FRAME = compressed(OLD)[2:]


@pytest.mark.parametrize(
    "record",
    [
        b"",
        b"\x00\x01",
        b"\x09\x01" + FRAME,
        b"\x00\x03" + FRAME,
        b"\x00\x01" + FRAME[:-1],
        b"\x00\x01" + FRAME + b"more",
        b"\x00\x01" + FRAME + FRAME,
        compressed(OLD[:-1]),
        compressed(OLD + b"x"),
        b"\x01\x01" + struct.pack("!QQI", 7, 0, BASE_BYTES_MAX + 1) + FRAME,
        b"\x01\x01" + struct.pack("!QQI", 7, 0, 0) + FRAME,
        b"\x01\x01" + struct.pack("!QQI", 0, 0, 100) + FRAME,
        b"\x02\x01" + struct.pack("!QQI", 7, 0, 100) + FRAME,
    ],
    ids=range(13),
)
def test_a_false_record_is_refused(record):
    with pytest.raises(IntegrityError, match="bad record"):
        decode(record, len(OLD), read_old)


@pytest.mark.guard("It cannot expand")
def test_a_record_of_64_mib_of_zeros_takes_the_memory_of_its_chunk():
    compressor, zeros = compressor_for({}), bytes(1 << 20)
    bomb = b"\x00\x01" + b"".join(compressor.compress(zeros) for _ in range(64))
    bomb += compressor.flush()
    tracemalloc.start()
    try:
        with pytest.raises(IntegrityError):
            decode(bomb, 100_000, read_old)
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.guard("It cannot expand")
def test_a_frame_cannot_ask_for_a_large_window():
    compressor = compressor_for({Parameter.window_log: 27})
    record = b"\x00\x01" + compressor.compress(OLD) + compressor.flush()
    with pytest.raises(IntegrityError, match="memory"):
        decode(record, len(OLD), read_old)
