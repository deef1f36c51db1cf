"""Links that get more connections, on loopback. Only the kernel's word of losses is made up."""

from __future__ import annotations

import random
import socket
import struct
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import Mock

import pytest

from strew.net.links import subflow_policy
from strew.net.links.subflow_policy import SLOWED_CHECKS, SUBFLOWS
from strew.net.payload.subflows import BLOCK_HEAD, Subflows
from strew.net.sockets.congestion import is_slowed_by_loss
from strew.net.sockets.paths import sent_on
from strew.protocol.pacing import SubflowOffer
from tests.net import ends
from tests.net.ends import Station, StoredChunk, header, no_descriptor_left, two_linked, until
from tests.security.certificates.issued import Issuer

Pair = tuple[Station, Station]


@pytest.fixture(params=["plain", "tls", "tls in threads"])
async def pair(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Pair]:
    monkeypatch.setattr(ends, "PAYLOAD_LOOPS", 2 if "threads" in request.param else 0)
    monkeypatch.setattr(subflow_policy, "is_slowed_by_loss", lambda sock: True)
    monkeypatch.setattr("strew.net.payload.subflows.BLOCK_BYTES_MAX", 20_000)
    async with no_descriptor_left():
        both = await two_linked(Issuer(tmp_path) if "tls" in request.param else None)
        yield both
        for station in both:
            await station.port.close()


def notice_losses(sender: Station) -> None:
    sender.link.is_far = True
    for _ in range(SLOWED_CHECKS):
        sender.port.subflow_policy.check(sender.link)


def subflows_of(station: Station) -> Subflows | None:
    return station.link.data._subflows


def sent_on_subflows(station: Station) -> int:
    return sum(sent_on(each.socket).acked_bytes for each in subflows_of(station)._all)


async def subflow(sender: Station, receiver: Station) -> None:
    notice_losses(sender)
    for station in (receiver, sender):
        await until(station.owner.messages.__len__)
        assert station.owner.messages.pop()[1] == SubflowOffer(0)
        station.port.subflow_policy.on_offer(station.link)
    await until(
        lambda: all((s := subflows_of(e)) and s.count == SUBFLOWS for e in (sender, receiver))
    )


def send(sender: Station, indexes: range) -> dict[int, bytes]:
    chunks = {index: random.Random(index).randbytes(600_000 + index) for index in indexes}
    for index, data in chunks.items():
        sender.link.send_chunk(header(index, len(data)), lambda data=data: StoredChunk(data))
    return chunks


@pytest.mark.parametrize("direction", [1, -1], ids=["from the dialler", "from the listener"])
async def test_chunks_continue_on_subflows_while_the_receiver_is_behind(
    pair: Pair, direction: int
) -> None:
    sender, receiver = pair[::direction]
    chunks = send(sender, range(1))
    await until(lambda: receiver.owner.chunks)
    receiver.owner.kept, receiver.link.data_loop.pool.limit = [], 1
    chunks |= send(sender, range(1, 3))
    await until(lambda: receiver.port.buffers_wanted)
    await subflow(sender, receiver)
    chunks |= send(sender, range(3, 8))
    back = send(receiver, range(2))
    for count in range(2, 9):
        await until(lambda count=count: len(receiver.owner.chunks) == count)
        receiver.link.data_loop.run(receiver.owner.kept.pop().release)
    await until(lambda: len(sender.owner.chunks) == 2 and len(sender.owner.sent) == 8)
    assert (receiver.owner.chunks, sender.owner.chunks) == (chunks, back)
    await until(lambda: sent_on_subflows(sender) > 5 * 600_000)
    assert receiver.link.arrived_bytes > 8 * 600_000
    assert sent_on_subflows(receiver) < 600_000, "the other direction has lost nothing"


async def test_a_peer_that_skips_the_offer_gets_its_chunks_as_before(pair: Pair) -> None:
    low, high = pair
    notice_losses(low)
    chunks = send(low, range(2))
    await until(lambda: high.owner.chunks == chunks)
    assert subflows_of(low) is None


@pytest.mark.parametrize("is_offered", [False, True], ids=["unasked", "of another session"])
async def test_a_refused_subflow_leaves_the_link_as_it_is(pair: Pair, is_offered: bool) -> None:
    low, high = pair
    if is_offered:
        high.port.subflow_policy.on_offer(high.link)
        low.link.session = "00"
    notice_losses(low)
    low.port.subflow_policy.on_offer(low.link)
    await until(
        lambda: low.port.subflow_policy._offers[low.link].subflows == SUBFLOWS and high.is_settled
    )
    chunks = send(low, range(2))
    await until(lambda: high.owner.chunks == chunks)
    assert subflows_of(high) is None and not low.owner.lost


@pytest.mark.parametrize("last", [b"", BLOCK_HEAD.pack(0, 1)], ids=["closed", "overlapping"])
async def test_a_broken_subflow_ends_the_link(pair: Pair, last: bytes) -> None:
    low, high = pair
    await subflow(low, high)
    send(low, range(1))
    await until(lambda: high.owner.chunks)
    subflows = subflows_of(low)
    assert subflows is not None
    if last:
        subflows._all[0].socket.send(last)
    else:
        subflows._all[0].socket.shutdown(socket.SHUT_WR)
    await until(lambda: low.owner.lost and high.owner.lost)
    assert "subflow" in high.owner.lost[0][1]


def test_only_losses_without_a_queue_and_without_bbr_call_for_subflows() -> None:
    def is_slowed(
        name: bytes = b"cubic",
        rtt_us: int = 62_000,
        window: int = 15,
        lost: int = 3,
        unsent: int = 9,
    ) -> bool:
        info = bytearray(152)
        fields = {16: 1448, 68: rtt_us, 80: window, 100: lost, 144: unsent, 148: 60_000}
        for offset, value in fields.items():
            struct.pack_into("=I", info, offset, value)
        return is_slowed_by_loss(Mock(getsockopt=Mock(side_effect=[bytes(info), name])))

    assert is_slowed()
    assert not (is_slowed(b"bbr") or is_slowed(rtt_us=120_000) or is_slowed(window=5000))
    assert not (is_slowed(lost=0) or is_slowed(unsent=0))


async def test_arrivals_are_counted_where_the_kernel_has_no_counters(pair: Pair, monkeypatch):
    """gVisor answers TCP_INFO in full length, with zeros for its later fields."""
    plain = socket.socket.getsockopt

    def getsockopt(sock, level, option, *size):
        found = plain(sock, level, option, *size)
        is_info = (level, option) == (socket.IPPROTO_TCP, socket.TCP_INFO)
        return found[:100].ljust(len(found), b"\0") if is_info else found

    monkeypatch.setattr(socket.socket, "getsockopt", getsockopt)
    sender, receiver = pair
    chunks = send(sender, range(2))
    await until(lambda: len(receiver.owner.chunks) == 2)
    assert receiver.link.arrived_bytes > sum(map(len, chunks.values()))
