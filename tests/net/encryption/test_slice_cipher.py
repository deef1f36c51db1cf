"""Encrypted frames: their bytes, what a change on the way does, and which form two nodes agree
on."""

import itertools
import random
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from strew.net.encryption import slice_cipher
from strew.net.encryption.scratch import PIECE_BYTES
from strew.net.encryption.slice_cipher import Secrets, SliceDecryptor, SliceEncryptor
from strew.net.ports.port import Identity
from strew.protocol.codec import (
    SLICE_BYTES_MAX,
    TYPE_BREAK,
    TYPE_CHUNK,
    ChunkHeader,
    pack_chunk_header,
)
from strew.protocol.messages import Role
from tests.net.ends import HIGH, LOW, Station, StoredChunk, header, tapped, two_linked, until
from tests.net.payload.receivers import Reader, slice_of
from tests.security.certificates.issued import Issuer

SECRET = Secrets.of(b"d" * 32, b"l" * 32, dialled=True).sending


def encrypted(stream, piece_bytes=1 << 20):
    encryptor, out, found = SliceEncryptor(SECRET), memoryview(bytearray(2 * len(stream) + 99)), b""
    for start in range(0, len(stream), piece_bytes):
        found += out[: encryptor.encrypt(memoryview(stream)[start : start + piece_bytes], out)]
    return found


def test_the_bytes_are_those_that_the_protocol_describes(monkeypatch):
    monkeypatch.setattr(slice_cipher, "BYTES_PER_KEY", 62)
    frames = [slice_of(n, b"abc") for n in range(3)]
    secret, expected = b"dialler" + b"d" * 32 + b"l" * 32, b""
    for of_one_key in (frames[:2], frames[2:]):
        derived = HKDF(hashes.SHA256(), 48, None, b"strew slices").derive(secret)
        secret, key = derived[:32], AESGCM(derived[32:])
        records = [part for frame in of_one_key for part in (frame[:28], frame[28:])]
        for number, record in enumerate(records):
            expected += key.encrypt(number.to_bytes(12), record, None)
    assert encrypted(b"".join(frames)) == expected

    def at_once(encryptor: SliceEncryptor, frame: memoryview, out: memoryview) -> int:
        return encryptor.encrypt_frame(bytes(frame[:28]), frame[28:], out)

    for ways in itertools.product((SliceEncryptor.encrypt, at_once), repeat=len(frames)):
        encryptor, out, found = SliceEncryptor(SECRET), memoryview(bytearray(99)), b""
        for cipher, frame in zip(ways, frames, strict=True):
            found += out[: cipher(encryptor, memoryview(frame), out)]
        assert found == expected


def test_each_direction_has_its_own_secret_even_with_equal_nonces():
    dialler, listener = (Secrets.of(b"n", b"n", dialled=dialled) for dialled in (True, False))
    assert dialler.sending == listener.receiving != listener.sending == dialler.receiving


@pytest.mark.parametrize("seed", range(20))
async def test_slices_arrive_however_both_sides_cut_the_stream(seed, monkeypatch):
    monkeypatch.setattr(slice_cipher, "BYTES_PER_KEY", 500)
    rng = random.Random(seed)
    chunks = [rng.randbytes(rng.choice((1, 15, 16, 48, 700))) for _ in range(12)]
    broken = pack_chunk_header(ChunkHeader(TYPE_BREAK, 7, 99, 0, 2, 0, 0))
    stream = slice_of(99, b"x", total=2) + broken
    stream += b"".join(slice_of(n, chunk) for n, chunk in enumerate(chunks))
    reader = Reader(decryptor=SliceDecryptor(SECRET))
    reader.sink.unwanted = {3, 4, 99}
    reader.comes(encrypted(stream, rng.randint(1, 90)), rng.choice((1, 7, 50, 9999)))
    assert reader.sink.slices == [(n, 0, c) for n, c in enumerate(chunks) if n not in (3, 4)]
    assert (reader.sink.broken, reader.sink.lost) == ([99], [])


@pytest.mark.guard("Chunks")
async def test_any_changed_byte_ends_the_connection_before_its_slice_is_used():
    wire = encrypted(slice_of(1, b"payload"))
    for place in range(len(wire)):
        changed = bytearray(wire)
        changed[place] ^= 1
        reader = Reader(decryptor=SliceDecryptor(SECRET))
        reader.comes(bytes(changed))
        assert (reader.sink.slices, reader.pool.in_use) == ([], 0)
        assert "changed on the way" in reader.sink.lost[0]


async def test_a_repeated_frame_ends_the_connection():
    reader = Reader(decryptor=SliceDecryptor(SECRET))
    reader.comes(2 * encrypted(slice_of(1, b"payload")))
    assert (len(reader.sink.slices), len(reader.sink.lost)) == (1, 1)


async def test_a_run_that_a_limit_makes_slow_is_decrypted_in_parts():
    data = random.Random(1).randbytes(400_000)
    head = ChunkHeader(TYPE_CHUNK, 7, 1, 0, len(data), 0, len(data), 0, 3)
    reader = Reader(rate=100_000, decryptor=SliceDecryptor(SECRET))
    reader.comes(encrypted(pack_chunk_header(head) + data))
    while reader.waiting:
        reader.clock += 1.0
        reader.receiver.resume()
        reader.comes(b"")
    reader.receiver.stop()
    assert len(reader.sink.slices) > 1
    assert b"".join(part for _, _, part in reader.sink.slices) == data


async def test_a_chunk_of_one_piece_needs_no_context_at_either_end(tmp_path, monkeypatch):
    contexts, issuer = Mock(wraps=slice_cipher.Cipher), Issuer(tmp_path)
    monkeypatch.setattr(slice_cipher, "Cipher", contexts)
    low, high = [await Station(n, credentials=issuer.named(n)).listen() for n in (LOW, HIGH)]
    data = random.Random(1).randbytes(PIECE_BYTES)
    async with tapped(low, high):
        low.link.send_chunk(header(1, len(data)), lambda: StoredChunk(data))
        await until(lambda: high.owner.chunks)
    assert high.owner.chunks == {1: data}
    assert contexts.call_count == 0


@pytest.mark.guard("Chunks")
@pytest.mark.parametrize("listener", [False, True])
@pytest.mark.parametrize("dialler", [False, True])
async def test_payload_is_plain_only_if_both_sides_allow_it(dialler, listener, tmp_path):
    issuer, stations = Issuer(tmp_path), []
    for name, takes_plain in ((LOW, dialler), (HIGH, listener)):
        identity = Identity(name, takes_plain_payload=takes_plain)
        station = Station(name, identity=identity, credentials=issuer.named(name))
        stations.append(await station.listen())
    low, high = stations
    data = b"secret weights " * (SLICE_BYTES_MAX // 10)
    async with tapped(low, high) as wire:
        low.link.send_chunk(header(1, len(data)), lambda: StoredChunk(data, cuts=(5, 70_000)))
        await until(lambda: high.owner.up)
        high.link.send_chunk(header(2, len(data)), lambda: StoredChunk(data))
        await until(lambda: low.owner.chunks and high.owner.chunks)
    assert (high.owner.chunks, low.owner.chunks) == ({1: data}, {2: data})
    assert (b"secret weights" in wire) == (dialler and listener)


async def test_a_run_leaves_from_memory_only_if_it_overtakes_nothing(tmp_path):
    low, high = await two_linked(Issuer(tmp_path))
    sent = [random.Random(1).randbytes(size) for size in (4 << 20, 200_000, 1000)]
    heads = [header(index, len(data), Role.STREAMED) for index, data in enumerate(sent)]
    whole, buffer = heads[1]._replace(slice_bytes=len(sent[1])), memoryview(bytearray(sent[1]))
    low.link.send_chunk(heads[0], lambda: StoredChunk(sent[0]))
    lent = Mock(view=buffer)
    assert not low.link.send_at_once(whole, lent)
    await until(lambda: high.owner.chunks and low.owner.sent)
    assert low.link.send_at_once(whole, lent) and lent.release.called
    buffer[:] = bytes(len(buffer))  # the next slice is received into it
    low.link.send_chunk(heads[2], lambda: StoredChunk(sent[2]))
    await until(lambda: len(high.owner.chunks) == len(low.owner.sent) == 3)
    assert list(high.owner.chunks.values()) == sent
    await low.port.close()
    await high.port.close()
