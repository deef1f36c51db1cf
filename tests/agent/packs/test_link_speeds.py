"""Which links count as slower than packing. The samples are like those of real links, in MB/s."""

import pytest

from strew.agent.packs.speed import MEASURED_FOR_S, LinkSpeeds
from strew.net.sockets.limits import ByteRate
from strew.packing.packer import QUICK


class Link:
    is_far, tunnel_rtt_s = False, None

    def __init__(self, host="", rate_limit=None):
        self.host, self.rate_limit, self.is_sending, self.delivery_rate = host, rate_limit, False, 0


def speeds_of(*links, cores=1, uplink=None):
    speeds = LinkSpeeds(ByteRate(uplink, lambda: 0.0), cores)
    for link in links:
        speeds.rate_of(link, 0, 0.0)
    return speeds


def verdict(speeds, link, *samples, now=0.0, peer_limit=0):
    for sample in samples:
        speeds.rate_of(link, peer_limit, now)
        link.delivery_rate = sample * 1e6
        speeds.on_sent(link, now)
    rate = speeds.rate_of(link, peer_limit, now)
    if rate is None:
        return "unknown"
    effort = speeds.effort_at(rate)
    return "fast" if effort is None else "quick" if effort == QUICK else "thorough"


@pytest.mark.parametrize(
    ("samples", "expected"),
    [
        ([5, 2], "unknown"),
        ([5, 2, 3], "thorough"),
        ([344, 344, 2, 5], "unknown"),
        ([344, 344, 2, 5, 4], "thorough"),
        ([40, 45, 30], "quick"),
        ([400] * 20 + [7, 6, 7], "thorough"),
        ([5, 2237, 3835, 3, 526, 2557, 1, 2557] * 4, "fast"),
        ([2000] * 40 + [12] * 20, "fast"),
        ([2000] * 40 + [4] * 25 + [280] + [4] * 35, "thorough"),
        ([0] * 32, "fast"),
    ],
)
def test_samples(samples, expected):
    link = Link()
    assert verdict(speeds_of(link), link, *samples) == expected


def test_more_cores_pack_for_faster_links():
    link = Link()
    assert verdict(speeds_of(link, cores=4), link, 118, 117, 118) == "quick"
    assert verdict(speeds_of(link, cores=4), link, *[290] * 32) == "fast"


def test_connections_that_share_a_fast_uplink_are_not_slow():
    links = [Link() for _ in range(24)]
    for link in links:
        link.is_sending = True
    assert verdict(speeds_of(*links), links[0], *[45] * 32) == "fast"


def test_a_new_link_takes_the_verdict_of_the_others_until_that_expires():
    one, other = Link(), Link()
    speeds = speeds_of(one, other)
    verdict(speeds, one, 5, 2, 3)
    assert verdict(speeds, other) == "thorough"
    assert verdict(speeds, one, now=MEASURED_FOR_S) == "unknown"


def test_a_slow_link_to_another_site_says_nothing_about_this_one():
    near, far = Link(), Link()
    far.is_far = True
    speeds = speeds_of(near, far)
    assert verdict(speeds, far, 5, 2, 3) == "thorough"
    assert verdict(speeds, near) == "unknown"


def test_a_busy_process_on_this_machine_is_no_slow_link():
    local, remote = Link("127.0.0.1"), Link()
    speeds = speeds_of(local, remote)
    assert verdict(speeds, local, *[1820, 2645, 14, 14, 23, 106, 106, 106] * 4) == "fast"
    assert verdict(speeds, remote) == "unknown"
    assert verdict(speeds, local, *[3] * 50) == "thorough"  # a tunnel


def test_a_tunnel_needs_no_samples():
    link = Link()
    link.tunnel_rtt_s = 0.0
    assert verdict(speeds_of(link), link) == "quick"
    assert verdict(speeds_of(link, uplink=1e6), link) == "thorough"


def test_limits_need_no_samples():
    link, limited = Link(), Link(rate_limit=1e6)
    assert verdict(speeds_of(link, uplink=1e6), link) == "thorough"
    assert verdict(speeds_of(link), link, peer_limit=1e6) == "thorough"
    assert verdict(speeds_of(limited), limited) == "thorough"
    assert verdict(speeds_of(link, uplink=1e9), link) == "unknown"


@pytest.mark.parametrize(("fast_samples", "expected"), [(3, "thorough"), (4, "fast")])
def test_a_link_that_was_fast_on_a_fast_uplink_waits_for_a_processor(fast_samples, expected):
    one, other = Link(), Link()
    speeds = speeds_of(one, other)
    verdict(speeds, one, *[2000] * 32)
    assert verdict(speeds, other, *[2000] * fast_samples, 5, 2, 3) == expected
