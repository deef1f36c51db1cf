"""Paths that lose large packets: how that is told from other trouble, and what is done then."""

from __future__ import annotations

import socket

import pytest

from strew.net.links.peer import PeerLink
from strew.net.ports import port
from strew.net.sockets import paths
from strew.net.sockets.paths import (
    HOSTS_MAX,
    PASSED_BYTES,
    REMEMBERED_S,
    RETRIES_MIN,
    SEGMENT_BYTES,
    Paths,
    SendStatistics,
    Stall,
    close_stale_sockets,
    connected,
    loses_large,
    sent_on,
    small_socket,
)
from tests.net.ends import HIGH, closed_port, two_linked, until

STUCK = SendStatistics(RETRIES_MIN, 1500, 200)
ANSWERED = SendStatistics(0, 40, 5000)


@pytest.mark.parametrize(
    ("control", "data", "lost"),
    [
        (ANSWERED, STUCK, True),
        (
            ANSWERED._replace(answered_ms=1600),
            STUCK._replace(answered_ms=9000),
            False,
        ),  # a firewall
        (ANSWERED._replace(answered_ms=9000), STUCK, False),  # the whole machine is silent
        (ANSWERED, STUCK._replace(retries=1), False),  # that happens
        (ANSWERED, STUCK._replace(acked_bytes=PASSED_BYTES), False),  # large ones did pass
    ],
)
def test_only_what_messages_survive_and_chunks_never_did_is_a_narrow_path(
    control: SendStatistics, data: SendStatistics, lost: bool
) -> None:
    assert loses_large(control, data) is lost


@pytest.mark.parametrize(
    ("retries", "silent_s", "is_narrow"),
    [
        ((2, 3, 4, 4, 5), (9, 1, 1, 1, 1), True),
        ((2, 3, 4, 4, 5), (1, 2, 3, 4, 5), False),  # an outage begins
        ((2, 5, 5, 5, 6), (1, 9, 0, 1, 0), False),  # it has ended, and the segment is on its way
        ((1, 2, 3), (0, 0, 0), False),  # a lossy link
    ],
)
def test_a_path_has_become_narrow_if_chunks_fail_while_messages_pass(retries, silent_s, is_narrow):
    data = SendStatistics(retries[0], 20_000, 1 << 20)
    stall = Stall(data)
    verdicts = [
        stall.is_narrow(ANSWERED._replace(answered_ms=1000 * s), data._replace(retries=count))
        for count, s in zip(retries, silent_s, strict=True)
    ]
    assert verdicts == [False] * (len(retries) - 1) + [is_narrow]


async def test_a_peer_that_cannot_be_dialled_comes_back_with_small_segments(monkeypatch):
    monkeypatch.setattr(port, "PATH_CHECK_S", 0.01)
    monkeypatch.setattr(paths, "is_loopback", lambda host: False)
    low, high = await two_linked()
    first, low.link.port = low.link, 0
    monkeypatch.setattr(PeerLink, "loses_large", lambda link: link is first)
    await until(lambda: not high.port.links)
    link = await high.port.dial("127.0.0.1", low.port.port)
    assert segment_bytes(link.sockets[1]) <= SEGMENT_BYTES
    await low.port.close()
    await high.port.close()


@pytest.mark.parametrize(
    ("queue_s", "stalled_s", "is_narrow"), [(0.01, 2, True), (2.0, 8, False), (9.0, 40, True)]
)
async def test_a_full_queue_is_no_narrow_path(monkeypatch, queue_s, stalled_s, is_narrow):
    low, high = await two_linked()
    first, checks = low.link, []
    monkeypatch.setattr(PeerLink, "loses_large", lambda link: link is first)
    monkeypatch.setattr(PeerLink, "packets_rtt_s", queue_s)
    monkeypatch.setattr(PeerLink, "stalled_s", stalled_s)
    low.port.on_path_check = lambda: checks.append(first.closed)
    await until(lambda: checks)
    assert checks[0] is is_narrow
    await low.port.close()
    await high.port.close()


def segment_bytes(sock: socket.socket) -> int:
    return sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG)


def found(host: str) -> tuple[int, int, int, str, tuple[str, int]]:
    return (socket.AF_INET, socket.SOCK_STREAM, 0, "", (host, 7300))


def test_small_segments_go_to_other_machines_alone() -> None:
    with small_socket(found("192.0.2.1")) as far, small_socket(found("127.0.0.1")) as near:
        assert segment_bytes(far) == SEGMENT_BYTES != segment_bytes(near)


def test_a_narrow_path_is_remembered_for_a_while() -> None:
    narrow = Paths()
    narrow.note("192.0.2.1", 10.0)
    for at_s, is_small in ((11.0, True), (10.0 + REMEMBERED_S, False)):
        with narrow.socket_for(found("192.0.2.1"), at_s) as sock:
            assert (segment_bytes(sock) == SEGMENT_BYTES) is is_small
    for number in range(HOSTS_MAX):
        narrow.note(str(number), 10.0)
    assert not narrow.are_narrow("192.0.2.1", 11.0), "bounded"


async def test_the_kernel_says_what_became_of_what_was_sent() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        sock = await connected(
            "localhost", server.getsockname()[1], lambda f: socket.socket(*f[:3])
        )
        with sock, server.accept()[0] as other:
            sock.send(b"x" * 1000)
            assert other.recv(1000, socket.MSG_WAITALL)
            sent = sent_on(sock)
            assert sent is not None and sent.retries == 0 and sent.acked_bytes >= 1000
            assert sent.answered_ms < 5000
    assert sent_on(sock) is None


async def test_a_connection_from_an_address_that_is_gone_is_shut_down(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        sock = await connected("127.0.0.1", server.getsockname()[1], small_socket)
        close_stale_sockets()
        with pytest.raises(BlockingIOError):
            sock.recv(1)
        monkeypatch.setattr(paths, "has_our_address", lambda connected: connected is not sock)
        close_stale_sockets()
        assert sock.recv(1) == b""
        sock.close()


async def test_a_closed_port_raises_the_error_of_the_system() -> None:
    with closed_port() as gone, pytest.raises(ConnectionRefusedError):
        await connected("127.0.0.1", gone, lambda f: socket.socket(*f[:3]))


async def test_a_link_over_which_nothing_large_passes_is_made_anew(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(port, "PATH_CHECK_S", 0.01)
    monkeypatch.setattr(paths, "is_loopback", lambda host: False)
    low, high = await two_linked()
    first = low.link
    monkeypatch.setattr(PeerLink, "loses_large", lambda link: link is first)
    await until(lambda: low.port.links and low.link is not first)
    assert low.owner.lost == [(HIGH, "large packets are lost on the way to 127.0.0.1")]
    await until(lambda: high.port.links and not high.link.closed)
    assert low.link.sockets is not None
    _, data = low.link.sockets
    assert segment_bytes(data) <= SEGMENT_BYTES
    await low.port.close()
    await high.port.close()
