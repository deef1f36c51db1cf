"""The window a machine offers each of those that send to it."""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Callable

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.net.payload.receiving import BufferPool
from strew.net.payload.sending import enlarge_send_buffer
from strew.net.payload.window import (
    FAST_BYTES_PER_S,
    FILLING_SENDERS_MAX,
    FILLING_SLACK_S,
    FIT_EVERY_BYTES,
    SLACK_S,
    WIDE_BYTES,
    WINDOW_BYTES_MIN,
    SourceWindows,
    Window,
    minimum_bytes,
    window_bytes,
)
from strew.net.sockets.limits import MEASURE_S, RateBuckets
from strew.net.sockets.linux import SO_BUF_LOCK, SOCK_RCVBUF_LOCK
from tests.net.ends import socket_pair, until


@given(st.integers(1, WINDOW_BYTES_MIN))
def test_the_least_are_some_whole_segments(segment_bytes: int) -> None:
    least = minimum_bytes(segment_bytes)
    assert least is not None and least % segment_bytes == 0
    assert least >= 2 * segment_bytes, "one alone is acknowledged late"
    assert WINDOW_BYTES_MIN - segment_bytes < least <= max(WINDOW_BYTES_MIN, 2 * segment_bytes)


def test_on_the_loopback_there_is_no_link_to_fill() -> None:
    assert minimum_bytes(65_483) is None


def test_senders_share_what_a_machine_gets_in_two_round_trips() -> None:
    least, pace = 17_896, 15e6
    assert window_bytes(0.0, 0.0001, 16, least) == least, "nothing came yet"
    assert window_bytes(pace, 0.0001, 16, least) == least
    far = [window_bytes(pace, 0.05, senders, least) for senders in (16, 24)]
    assert far == [int(pace * (0.1 + SLACK_S) / senders) for senders in (16, 24)]


def test_a_low_rate_so_far_does_not_slow_down_distant_senders() -> None:
    assert window_bytes(0.0, 0.1, 1, 17_896) is None


def test_a_wide_window_and_a_fast_machine_are_left_to_the_kernel() -> None:
    assert window_bytes(12e6, 0.05, 1, 17_896) is None
    assert window_bytes(FAST_BYTES_PER_S, 0.0, 24, 17_896) is None


async def test_the_kernel_offers_no_more_until_the_machine_moves_much() -> None:
    now_s = 100.0
    buckets = RateBuckets.limited(None, None, lambda: now_s)
    one, two = socket_pair(segment_bytes=8000)
    pool = BufferPool()
    senders = [pool.take() for _ in range(8)]
    assert all(senders)
    with one, two:
        window = Window(two, buckets, pool)
        one.send(bytes(8000))
        await asyncio.get_running_loop().sock_recv(two, 8000)
        window.fit()
        segment_bytes = two.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)
        offered = two.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP)
        assert segment_bytes < offered <= 2 * segment_bytes
        window.fit(FILLING_SLACK_S, FILLING_SENDERS_MAX)
        assert two.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP) > 2 * offered
        buckets.down.take(FAST_BYTES_PER_S)
        now_s += 4 * MEASURE_S
        window.fit()
        assert two.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP) > WIDE_BYTES


async def test_connections_to_sources_share_one_window() -> None:
    now_s = 100.0
    windows = SourceWindows(lambda: now_s)
    one, two = socket_pair(segment_bytes=8000)

    def clamp_after(count: Callable[[int], None], length_bytes: int = FIT_EVERY_BYTES) -> int:
        count(length_bytes)
        return two.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP)

    with one, two:
        with windows.reading(two) as count:
            alone = clamp_after(count)
            with windows.reading(None), windows.reading(None):
                assert clamp_after(count) <= WINDOW_BYTES_MIN < alone < WIDE_BYTES
            assert clamp_after(count) > alone / 2
            count(FAST_BYTES_PER_S)
        now_s += 2 * MEASURE_S
        with windows.reading(two) as count:  # the next request, when the source is fast
            assert clamp_after(count, 0) > WIDE_BYTES
            two.close()
            count(FIT_EVERY_BYTES)
    assert windows.in_use == 0


async def test_what_is_offered_holds_while_much_comes() -> None:
    one, two = socket_pair(segment_bytes=8000)
    with one, two:
        fits_buffers(two)
        window = Window(two, RateBuckets.limited(None, None, lambda: 0.0), BufferPool())
        await pour(8000, one, two)
        window.fit()
        offered = two.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP)
        await pour(8 << 20, one, two)
        assert two.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP) == offered


async def test_a_buffer_that_grew_is_not_cut_under_what_is_on_its_way() -> None:
    one, two = socket_pair(segment_bytes=8000)
    with one, two:
        fits_buffers(two)
        await pour(8 << 20, one, two)
        grown_bytes = two.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
        assert grown_bytes > 2 * WIDE_BYTES
        Window(two, RateBuckets.limited(None, None, lambda: 0.0), BufferPool()).fit()
        assert two.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) == grown_bytes


async def test_the_process_is_woken_when_all_that_is_expected_has_come() -> None:
    one, two = socket_pair(segment_bytes=8000)
    with one, two:
        window = Window(two, RateBuckets.limited(None, None, lambda: 0.0), BufferPool())
        window.fit()
        window.expect(5000)
        one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        one.send(bytes(4999))
        await until(lambda: window.unread_bytes == 4999)
        assert not select.select([two], [], [], 0)[0]
        one.send(bytes(1))
        await until(lambda: select.select([two], [], [], 0)[0])
        two.recv(4999)
        window.expect(0)
        assert select.select([two], [], [], 0)[0]


async def test_waiting_for_a_whole_slice_does_not_widen_the_window() -> None:
    one, two = socket_pair(segment_bytes=8000)
    with one, two:
        window = Window(two, RateBuckets.limited(None, None, lambda: 0.0), BufferPool())
        window.fit()
        options = (
            (socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP),
            (socket.SOL_SOCKET, socket.SO_RCVBUF),
        )
        before = [two.getsockopt(*option) for option in options]
        window.expect(1 << 20)
        assert two.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) > 16 << 10
        assert [two.getsockopt(*option) for option in options] == before


async def test_a_narrow_window_does_not_cut_a_chunk_into_several_wake_ups() -> None:
    one, two = socket_pair(segment_bytes=8000)
    with one, two:
        two.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)  # as on a new connection
        fits_buffers(two)
        window = Window(two, RateBuckets.limited(None, None, lambda: 0.0), BufferPool())
        window.fit()
        window.expect(100_000)  # the usual `net.core.rmem_max` allows little more
        assert two.getsockopt(socket.SOL_SOCKET, socket.SO_RCVLOWAT) == 100_000


def fits_buffers(sock: socket.socket) -> None:
    """Leave a socket's buffers to the kernel, where they can be held at all."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, SO_BUF_LOCK, 0)
    except OSError:
        pytest.skip("the kernel fits all buffers by itself (Linux before 5.14)")


@pytest.mark.parametrize("locks", [0, SOCK_RCVBUF_LOCK])
def test_the_kernel_may_enlarge_the_send_buffer_of_a_stream_further(locks: int) -> None:
    with socket.socket() as sock:
        fits_buffers(sock)
        sock.setsockopt(socket.SOL_SOCKET, SO_BUF_LOCK, locks)
        before = sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF)
        enlarge_send_buffer(sock)
        assert sock.getsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF) > before
        assert sock.getsockopt(socket.SOL_SOCKET, SO_BUF_LOCK) == locks


async def pour(count: int, source: socket.socket, target: socket.socket) -> None:
    """Send so many bytes, and read them as they come."""
    loop = asyncio.get_running_loop()
    sending = asyncio.create_task(loop.sock_sendall(source, bytes(count)))
    while count:
        count -= len(await loop.sock_recv(target, 1 << 20))
    await sending


def test_a_window_never_holds_a_sender_at_the_rate_that_it_has() -> None:
    rtt_s, least = 0.01, 17_896
    window = window_bytes(0.0, rtt_s, 24, least)
    assert window == least
    assert window_bytes(0.0, rtt_s, 24, least, own_bytes_per_s=window / rtt_s) == 2 * window


@pytest.mark.parametrize(("rtt_s", "is_fixed"), [(0.0002, True), (0.15, False)])
async def test_a_download_limit_fixes_the_buffer_only_on_a_short_path(
    rtt_s: float, is_fixed: bool
) -> None:
    one, two = socket_pair(segment_bytes=8000)
    with one, two:
        fits_buffers(two)
        window = Window(two, RateBuckets.limited(None, 10e6, lambda: 0.0), BufferPool())
        window.fix_buffer(rtt_s)
        window.is_far = not is_fixed
        window.fit()
        assert bool(two.getsockopt(socket.SOL_SOCKET, SO_BUF_LOCK)) == is_fixed


async def test_a_buffer_is_released_when_the_download_limit_ends() -> None:
    one, two = socket_pair(segment_bytes=8000)
    with one, two:
        fits_buffers(two)
        buckets = RateBuckets.limited(None, 100e3, lambda: 0.0)
        window = Window(two, buckets, BufferPool())
        window.is_far = True
        window.fix_buffer(0.06)
        for rate in (None, 100e3, None):
            buckets.down.set_rate(rate)
            window.fit()
            assert bool(two.getsockopt(socket.SOL_SOCKET, SO_BUF_LOCK)) == (rate is not None)


@pytest.mark.parametrize("passes_on", [True, False])
async def test_a_close_site_gets_the_window_of_a_stream_only_from_a_gateway(
    passes_on: bool,
) -> None:
    now_s = 100.0
    buckets = RateBuckets.limited(None, None, lambda: now_s)
    one, two = socket_pair(segment_bytes=8000)
    with one, two:
        window = Window(two, buckets, BufferPool())
        window.is_far = True
        for _ in range(3):
            buckets.down.take(100_000)
            buckets.up.take(100_000 * passes_on)
            now_s += 1.1 * MEASURE_S
            window.fit()
        offered = two.getsockopt(socket.IPPROTO_TCP, socket.TCP_WINDOW_CLAMP)
        assert (offered < WIDE_BYTES) == passes_on
        assert window.stream.has_backlog == passes_on, "no sender reports one for requested chunks"
