"""The rates that a pacer sets and tells, on links without sockets."""

from __future__ import annotations

import math
import socket
from collections.abc import Container

import pytest

from strew.net.links.pacing import FIRST_RATE, Pacer
from strew.net.payload.sending import ConnectionRates
from strew.net.sockets.limits import CongestionControl
from strew.net.sockets.linux import TCP_CONGESTION
from strew.node.passing import BURST_S, JOIN_S, PASS_S, TIME_RATIO
from strew.node.yielding import RATE_MIN
from strew.protocol.codec import decode, encode
from strew.protocol.messages import Wire
from strew.protocol.pacing import Claim, Claims, Echo, Pace, Priority

SWARM, SMALL = 7, 8


class Link:
    def __init__(self, pacer: Pacer, *, is_far: bool = True, zone: str = "there") -> None:
        self.zone, self.host, self.is_far = zone, "192.0.2.1", is_far
        self.rtt_s = 0.06 if is_far else 0.0002
        self.is_sending = self.is_receiving = False
        self.sent_bytes = self.arrived_bytes = 0
        self.sending_rate, self.packets_rtt_s = 1e6, 0.0
        self.messages: list[Wire] = []
        self.rates, self.pace = ConnectionRates(), Pace(0)
        self.held_back_until_s = 0.0
        pacer.link_up(self)
        pacer.on_message(self, Priority(0, False))

    def send(self, message: Wire) -> None:
        frame = encode(message)
        assert decode(frame[4], frame[5:]) == message
        self.messages.append(message)
        if isinstance(message, Pace):
            self.pace = message

    def set_background(self, swarms: Container[int]) -> None:
        self.background = swarms

    def set_distant(self) -> None:
        pass

    def set_rates(self, rates: ConnectionRates) -> None:
        self.rates = rates

    def hold_back(self, until_s: float) -> None:
        self.held_back_until_s = until_s


class Bench:
    """A pacer on a clock that the test moves."""

    def __init__(self, site_rate: int | None = None, is_background: bool = False) -> None:
        self.now = 1000.0
        self.pacer = Pacer("me", site_rate, is_background, lambda: self.now)
        self.pacer.is_small = lambda swarm: swarm >= SMALL
        self.pacer.stop()

    def receive(self, *links: Link) -> None:
        for link in links:
            link.is_receiving = True
            self.pacer.slice_arrives(link, SWARM)

    def run(self, seconds: float, links: dict[Link, float], most: float = 1e6) -> None:
        """Each link delivers what it is told, up to `most`; its probes take the given time."""
        probes: list[tuple[float, Link, int]] = []
        for _ in range(int(seconds * 100)):
            self.now += 0.01
            for _, link, probe in [each for each in probes if each[0] <= self.now]:
                self.pacer.on_message(link, Echo(0, probe))
            probes = [each for each in probes if each[0] > self.now]
            self.pacer.tick(self.now)
            for link, rtt_s in links.items():
                rate = link.pace.rate or link.pace.background_rate
                link.arrived_bytes += int(0.01 * min(rate, most))
                paces = (m for m in link.messages if isinstance(m, Pace) and m.probe)
                probes += [(self.now + rtt_s - 1e-6, link, pace.probe) for pace in paces]
                link.messages.clear()


async def test_a_foreground_transfer_is_neither_probed_nor_limited() -> None:
    bench = Bench()
    link = Link(bench.pacer)
    bench.receive(link)
    bench.run(1.0, {link: 0.5})
    assert (link.pace, link.rates) == (Pace(0, 0, FIRST_RATE), ConnectionRates())


async def test_only_the_site_behind_a_queue_yields_and_is_not_closed_for_it() -> None:
    bench = Bench()
    bench.pacer.background.add(SWARM)
    one, two, other = Link(bench.pacer), Link(bench.pacer), Link(bench.pacer, zone="elsewhere")
    bench.receive(one, two, other)
    bench.run(5.0, {one: 0.16, two: 0.16, other: 0.06})
    assert one.pace.background_rate + two.pace.background_rate == pytest.approx(RATE_MIN, rel=0.1)
    assert one.held_back_until_s == math.inf
    assert 1e6 < other.pace.background_rate < 2e6, "a little more than it delivers"
    assert other.held_back_until_s < bench.now


async def test_the_setting_of_either_end_makes_all_chunks_of_a_distant_link_yield() -> None:
    bench = Bench()
    link, near = Link(bench.pacer), Link(bench.pacer, is_far=False)
    bench.pacer.on_message(link, Pace(0, 0, 5000, probe=9))
    assert link.rates == ConnectionRates(None, 5000) and link.messages[-1] == Echo(0, 9)
    bench.pacer.on_message(link, Priority(0, True))
    assert link.rates == ConnectionRates(5000)
    assert near.pace == Pace(0)
    assert Link(Bench(is_background=True).pacer).messages[0] == Priority(0, True)


async def test_a_site_limit_is_divided_among_far_links_and_claimed_on_near_ones() -> None:
    bench = Bench(site_rate=600_000)
    one, two, near = Link(bench.pacer), Link(bench.pacer), Link(bench.pacer, is_far=False)
    bench.receive(one, two)
    bench.run(2.0, {one: 0.06, two: 0.06})
    assert one.pace.rate == two.pace.rate == 300_000
    assert (near.pace, near.rates) == (Pace(0), ConnectionRates())
    assert any(isinstance(message, Claims) for message in near.messages)
    two.is_receiving = False
    bench.run(1.0, {one: 0.06})
    assert one.pace.rate == 600_000
    claim = Claim("other", 1, 9000, 200_000, 0, 1 << 60)
    bench.pacer.on_message(one, Claims(0, [claim]))
    bench.run(1.0, {one: 0.06})
    assert one.pace.rate == 600_000, "another site's limit is its own"
    bench.pacer.on_message(near, Claims(0, [claim]))
    bench.run(1.0, {one: 0.06})
    assert one.pace.rate == 100_000
    one.is_far = False
    bench.pacer.distance_changed(one)
    assert (one.pace.rate, one.rates) == (0, ConnectionRates())


@pytest.mark.parametrize(("later", "for_s"), [(False, 0.5), (None, JOIN_S), (True, PASS_S)])
async def test_large_transfers_give_way_to_a_small_one_on_slow_far_links(
    later: bool | None, for_s: float
) -> None:
    bench = Bench()
    far, fast, near = Link(bench.pacer), Link(bench.pacer), Link(bench.pacer, is_far=False)
    fast.sending_rate, began_s = 1e8, bench.now
    bench.pacer.swarm_crosses(SMALL, lambda: bench.now < began_s + 0.5 or later)
    bench.run(for_s - 0.1, {})
    assert SWARM in far.background and SMALL not in far.background
    assert SWARM not in fast.background and SWARM not in near.background
    assert near.pace.is_passing and not far.pace.is_passing
    bench.run(0.2, {})
    assert SWARM not in far.background and not near.pace.is_passing


async def test_only_a_near_peer_or_a_small_foreground_swarm_makes_way() -> None:
    bench = Bench()
    far, near = Link(bench.pacer), Link(bench.pacer, is_far=False)
    bench.pacer.background.add(SMALL)
    for swarm in (SWARM, SMALL):
        bench.pacer.swarm_crosses(swarm, lambda: True)
    bench.pacer.on_message(far, Pace(0, is_passing=True))
    bench.run(0.1, {})
    assert SWARM not in far.background
    bench.pacer.on_message(near, Pace(0, is_passing=True))
    bench.run(0.1, {})
    assert SWARM in far.background and not near.pace.is_passing
    bench.run(PASS_S, {})
    assert SWARM not in far.background


async def test_many_small_transfers_do_not_starve_a_large_one() -> None:
    bench = Bench()
    far, slowed_s = Link(bench.pacer), 0.0
    for number in range(1000):
        bench.pacer.swarm_crosses(SMALL + number, lambda: True)
        bench.run(0.1, {})
        slowed_s += 0.1 * (SWARM in far.background)
    assert slowed_s == pytest.approx(BURST_S + 100 * TIME_RATIO, abs=2.0)


def test_a_far_connection_gets_bbr_where_the_kernel_allows_it() -> None:
    def algorithm() -> bytes:
        return sock.getsockopt(socket.IPPROTO_TCP, TCP_CONGESTION, 16).rstrip(b"\0")

    with socket.socket() as sock:
        far = b"bbr"
        try:
            sock.setsockopt(socket.IPPROTO_TCP, TCP_CONGESTION, far)
        except OSError:
            far = b"reno"
        sock.setsockopt(socket.IPPROTO_TCP, TCP_CONGESTION, b"reno")
        control = CongestionControl(sock)
        control.choose(is_far=True)
        assert algorithm() == far
        control.choose(is_far=False)
        assert algorithm() == b"reno"
