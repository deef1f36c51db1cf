"""Links that get more connections, on loopback. Only what the kernel says of their paths is made
up."""

import random
import socket
import struct
from functools import partial
from unittest.mock import Mock

import pytest

from strew.net.links import lane_policy
from strew.net.links.lane_policy import FAST_LANE_BYTES, IDLE_S, SLOWED_CHECKS
from strew.net.links.lanes import QUEUED_MAX
from strew.net.payload.payload_loops import Lent, Threads
from strew.net.payload.sending import ConnectionRates
from strew.net.sockets.congestion import is_slowed_by_loss
from strew.protocol.codec import CHUNK_BYTES_MAX, SLICE_BYTES_MAX
from strew.protocol.lanes import FROM_DIALLER, LANES_MAX, LanesGranted, LanesWanted
from strew.protocol.messages import Request, Role
from tests.net import ends
from tests.net.ends import (
    SWARM,
    StoredChunk,
    add_lanes,
    header,
    no_descriptor_left,
    two_linked,
    until,
)
from tests.security.certificates.issued import Issuer

MIB = 1 << 20

both_ways = pytest.mark.parametrize("direction", [1, -1], ids=["from dialler", "from listener"])


async def linked(issuer, threads, monkeypatch):
    monkeypatch.setattr(ends, "PAYLOAD_LOOPS", threads)
    monkeypatch.setattr(ends, "Threads", partial(Threads, on_demand=True))
    monkeypatch.setattr(lane_policy, "LOOK_S", 3600.0)  # loopback is fast
    monkeypatch.setattr(lane_policy, "available_memory_bytes", lambda: 1 << 40)
    monkeypatch.setattr("strew.net.links.lanes.STARTING_ROUND_TRIPS", 0)
    async with no_descriptor_left():
        both = await two_linked(issuer)
        yield both
        for station in both:
            await station.port.close()


@pytest.fixture(params=["plain", "tls", "tls in threads"])
async def pair(request, tmp_path, monkeypatch):
    issuer = Issuer(tmp_path) if "tls" in request.param else None
    async for both in linked(issuer, 2 * ("threads" in request.param), monkeypatch):
        yield both


@pytest.fixture
async def threaded(tmp_path, monkeypatch):
    async for both in linked(Issuer(tmp_path), 2, monkeypatch):
        yield both


def send(sender, indexes, size=200_000):
    chunks = {index: random.Random(index).randbytes(size - index) for index in indexes}
    for index, data in chunks.items():
        sender.link.send_chunk(header(index, len(data)), lambda data=data: StoredChunk(data))
    return chunks


async def round_trip(one, other):
    """Wait until each has handled the other's messages, and the first the answers."""
    for sender, receiver in ((one, other), (other, one)):
        sender.link.send(Request(SWARM, 0))
        await until(receiver.owner.messages.__len__)
        receiver.owner.messages.clear()


# --- chunks on lanes -----------------------------------------------------------------------------


@both_ways
async def test_all_lanes_carry_chunks_and_the_other_direction_keeps_the_first(pair, direction):
    sender, receiver = pair[::direction]
    chunks = send(sender, range(2))
    await add_lanes(sender, receiver, 3)
    chunks |= send(sender, range(2, 20))
    back = send(receiver, range(2))
    await until(lambda: len(receiver.owner.chunks) == len(sender.owner.sent) == 20)
    await until(lambda: len(sender.owner.chunks) == 2)
    assert (receiver.owner.chunks, sender.owner.chunks) == (chunks, back)
    assert sorted(sender.owner.sent) == [(index, True) for index in range(20)]
    assert all(lane.sender.payload_bytes > 300_000 for lane in sender.link.lanes.all)
    assert not any(lane.sender.payload_bytes for lane in receiver.link.lanes.receiving)
    assert sender.link.sent_bytes == sum(map(len, chunks.values())) < receiver.link.arrived_bytes


async def test_a_lane_that_stands_still_holds_back_only_what_it_was_given(pair):
    low, high = pair
    await add_lanes(low, high, 2)
    low.link.lanes.sending[0].tell_sender = lambda call: None
    send(low, range(12))
    await until(lambda: len(high.owner.chunks) == 12 - QUEUED_MAX)


async def test_a_chunk_that_has_no_lane_yet_can_be_cancelled_and_delays_no_other_swarm(pair):
    low, high = pair
    await add_lanes(low, high, 1)
    [lane], calls = low.link.lanes.sending, []
    lane.tell_sender = calls.append
    send(low, range(5))
    low.link.cancel_chunk(SWARM, 3)
    low.link.send_chunk(header(9, 1)._replace(swarm=SWARM + 1), lambda: StoredChunk(b"x"))
    assert lane.queued == {SWARM: QUEUED_MAX, SWARM + 1: 1}
    del lane.tell_sender
    for call in calls:
        lane.tell_sender(call)
    await until(lambda: len(low.owner.sent) == 6 and len(high.owner.chunks) == 5)
    assert (3, False) in low.owner.sent and 3 not in high.owner.chunks


async def test_the_lanes_of_a_link_keep_one_limit_together(pair):
    low, high = pair
    low.link.set_rates(ConnectionRates(1.0))
    await add_lanes(low, high, 4, are_fast=False)
    send(low, range(8))
    await round_trip(low, high)
    assert low.link.sent_bytes <= 2 * low.link.lanes.first.sender.pace.quantum_bytes
    low.link.set_rates(ConnectionRates())
    await until(lambda: len(high.owner.chunks) == 8)


@pytest.mark.parametrize("without_threads", [None, 0, 1])
async def test_slices_are_long_only_between_two_threads(threaded, without_threads):
    low, high = threaded
    if without_threads is not None:
        threaded[without_threads].port._loops._count = 0
    await add_lanes(low, high, 1)
    chunks = send(low, range(1), CHUNK_BYTES_MAX)
    await until(lambda: high.owner.chunks == chunks)
    longest = CHUNK_BYTES_MAX if without_threads is None else SLICE_BYTES_MAX
    assert high.owner.begun[0].slice_bytes == longest
    assert low.link.sends_long == (without_threads is None)


async def test_a_long_slice_on_a_lane_that_takes_none_ends_the_link(threaded):
    low, high = threaded
    high.port._loops._count = 0
    await add_lanes(low, high, 1)
    low.link.lanes.sending[0].sender.slice_bytes_max = CHUNK_BYTES_MAX
    send(low, range(1), SLICE_BYTES_MAX + 1)
    await until(lambda: high.owner.lost)
    assert "too large" in high.owner.lost[0][1] and not high.owner.begun


async def test_a_run_is_sent_on_from_its_buffer_which_goes_back_after_its_last_use(threaded):
    low, high = threaded
    await add_lanes(low, high, 1)
    await add_lanes(high, low, 2)
    high.owner.kept = []
    [data] = send(low, range(1), 3 * MIB).values()
    await until(lambda: high.owner.chunks)
    loop = high.link.lanes.receiving[0].data_loop
    lent = Lent(high.owner.kept[0], len(data), loop)
    heads = [header(n, len(data), Role.STREAMED)._replace(slice_bytes=len(data)) for n in range(3)]
    assert [high.link.send_at_once(head, lent) for head in heads] == [True, True, False]
    await until(lambda: len(low.owner.chunks) == len(high.owner.sent) == 2)
    assert low.owner.chunks == {0: data, 1: data} and loop.pool.in_use == 1
    lent.release()
    await until(lambda: not loop.pool.in_use)


# --- when lanes come and go ----------------------------------------------------------------------


@pytest.mark.parametrize(
    ("mib_per_s", "rtt_s", "lanes"),
    [
        (60, 0.0002, 0),
        (250, 0.0002, 0),
        (600, 0.0002, 3),
        (9000, 0.0002, 8),
        (15, 0.1, 0),
        (22, 0.1, 8),
    ],
)
async def test_a_link_asks_for_the_lanes_that_its_rate_and_length_need(
    threaded, monkeypatch, mib_per_s, rtt_s, lanes
):
    assert asked_at(threaded[0], monkeypatch, mib_per_s, rtt_s) == lanes


def asked_at(station, monkeypatch, mib_per_s, rtt_s, is_busy=False):
    link, policy, asked = station.link, station.port.lane_policy, []
    monkeypatch.setattr(lane_policy, "LOOK_S", 0.05)
    monkeypatch.setattr(station.port._loops, "is_busy", lambda: is_busy)
    link.rtt_s, link.send = rtt_s, asked.append
    for now in (0.0, 1.0):
        policy._clock = lambda now=now: now
        link.lanes.first.sender.payload_bytes = int(now * mib_per_s * MIB)
        policy.on_sent(link)
    assert all(message.are_fast for message in asked)
    return sum(message.count for message in asked if not message.only_if_busy)


@pytest.mark.parametrize(("mib_per_s", "lanes"), [(10, 0), (20, 1), (200, 2)])
async def test_a_slower_link_of_a_busy_node_counts_as_fast(threaded, monkeypatch, mib_per_s, lanes):
    threaded[0].port.lane_policy._buckets = Mock(pace_bytes_per_s=100 * MIB)
    assert asked_at(threaded[0], monkeypatch, mib_per_s, 0.0002, is_busy=True) == lanes


async def test_a_receiver_takes_an_offered_lane_once_it_is_busy(threaded, monkeypatch):
    low, high = threaded
    monkeypatch.setattr(lane_policy, "OFFER_AGAIN_S", 0.0)
    for is_busy in (False, True):
        monkeypatch.setattr(high.port._loops._load, "is_high", lambda is_busy=is_busy: is_busy)
        assert low.port.lane_policy.ask(low.link, 1, are_fast=True, only_if_busy=True)
        await round_trip(low, high)
        await until(lambda is_busy=is_busy: len(high.link.lanes.receiving) == is_busy)


async def test_a_far_link_that_losses_slow_down_gets_lanes_without_threads(threaded, monkeypatch):
    low, high = threaded
    monkeypatch.setattr(lane_policy, "is_slowed_by_loss", lambda sock: True)
    low.link.is_far = True
    for _ in range(SLOWED_CHECKS):
        low.port.lane_policy.check(low.link)
    await until(lambda: len(low.link.lanes.all) == len(high.link.lanes.all) == 1 + LANES_MAX)
    assert all(lane.data_loop.is_main for end in threaded for lane in end.link.lanes.all)
    assert all(lane.window.is_far for lane in low.link.lanes.all)


@both_ways
async def test_idle_lanes_are_closed_and_come_again(pair, direction):
    sender, receiver = pair[::direction]
    chunks, check = {}, sender.port.lane_policy.check
    for first in (0, 4):
        await add_lanes(sender, receiver, 2)
        chunks |= send(sender, range(first, first + 4))
        await until(lambda count=first + 4: len(sender.owner.sent) == count)
        sender.link.lanes.used_s -= IDLE_S + 1
        await until(lambda: check(sender.link) or len(receiver.link.lanes.all) == 1)
    assert receiver.owner.chunks == chunks and not (sender.owner.lost or receiver.owner.lost)
    assert sender.link.sent_bytes == sum(map(len, chunks.values())) < receiver.link.received_bytes
    assert sender.port._loops.lanes_on_threads == receiver.port._loops.lanes_on_threads == 0


@pytest.mark.parametrize("closer", ["the sender, within a frame", "the receiver"])
async def test_a_broken_lane_ends_the_link(pair, closer):
    low, high = pair
    await add_lanes(low, high, 2)
    lane = high.link.lanes.receiving[0] if closer == "the receiver" else low.link.lanes.sending[0]
    lane.socket.send(b"" if closer == "the receiver" else b"part")
    lane.socket.shutdown(socket.SHUT_WR)
    await until(lambda: low.owner.lost and high.owner.lost)


@pytest.mark.parametrize("short_of", ["memory", "descriptors"])
@pytest.mark.parametrize("end", [0, 1])
async def test_a_node_has_only_the_lanes_that_it_has_room_for(threaded, monkeypatch, short_of, end):
    low, high = threaded
    if short_of == "memory":
        monkeypatch.setattr(lane_policy, "available_memory_bytes", lambda: 12 * FAST_LANE_BYTES)
        threaded[1 - end].port.lane_policy._threaded_max = 100
    else:
        monkeypatch.setattr(lane_policy, "NODE_LANES_MAX", 3)
    low.port.lane_policy.ask(low.link, LANES_MAX, are_fast=True)
    await until(lambda: len(low.link.lanes.sending) == len(high.link.lanes.receiving) == 3)
    low.port.lane_policy.ask(low.link, LANES_MAX, are_fast=True)
    await round_trip(low, high)
    assert not low.port.lane_policy._links[low.link].outgoing.count


async def test_a_peer_gets_no_more_lanes_than_the_limit_however_it_asks(threaded):
    low, high = threaded
    for _ in range(3):
        high.link.send(LanesWanted(0, LANES_MAX, True))
        high.link.send(LanesGranted(0, LANES_MAX, True))
    dialled, low.port.lane_policy._dial = [], lambda link, channel: dialled.append(channel)
    await round_trip(high, low)
    assert len(dialled) == LANES_MAX and FROM_DIALLER not in dialled


@pytest.mark.parametrize("is_asked", [False, True], ids=["unasked", "of another session"])
async def test_a_refused_lane_leaves_the_link_as_it_is(pair, monkeypatch, is_asked):
    low, high = pair
    came = []
    monkeypatch.setattr(low.port, "_add_lane", lambda *lane: came.append(lane[1]))
    if is_asked:
        low.link.session = "00"
        low.port.lane_policy.ask(low.link, 1, are_fast=True)
    else:
        await low.port._dial_lane(low.link, FROM_DIALLER)
    await until(lambda: came and high.is_settled)
    came[0].abort()
    chunks = send(low, range(2))
    await until(lambda: high.owner.chunks == chunks)
    assert len(high.link.lanes.all) == 1 and not low.owner.lost


async def test_a_link_does_without_a_lane_whose_thread_does_not_start(threaded, monkeypatch):
    low, high = threaded
    failed = Mock(side_effect=RuntimeError("can't start new thread"))
    monkeypatch.setattr(low.port._loops, "choose", failed)
    low.port.lane_policy.ask(low.link, 2, are_fast=True)
    await until(lambda: failed.call_count == 2 and high.is_settled)
    chunks = send(low, range(3))
    await until(lambda: high.owner.chunks == chunks)
    assert not low.owner.lost
    low.link.close()
    await low.dial(high)
    assert not low.port.lane_policy.ask(low.link, 2, are_fast=True)


def test_only_losses_without_a_queue_and_without_bbr_call_for_lanes() -> None:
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


async def test_arrivals_are_counted_where_the_kernel_has_no_counters(pair, monkeypatch):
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
