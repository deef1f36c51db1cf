"""The choice between the logins and nodes."""

import pytest

from strew.client.copy.login.choice import PROBES_S, Choice

MIB, MBIT = 1 << 20, 125_000


def chosen(hosts, size_bytes, rate, *, rtt_s=0.001, limit=None, is_bare=False):
    """Whether nodes are chosen on a link with this rate, and the time of the probes."""
    choice, now_s = Choice(hosts, limit, prefers_nodes=False), 0.0
    choice.needs_bundle = is_bare
    choice.on_need("the first host", size_bytes)
    while (needs_node := choice.needs_node(size_bytes)) is None:
        seconds = rtt_s + choice.probe_bytes / rate
        choice.on_probed(seconds)
        now_s += seconds
    return needs_node, now_s


@pytest.mark.parametrize(
    "job", [(8, 8 * MIB, 1000 * MBIT), (1, 200 * MIB, 1000 * MBIT), (100, 20_000, 10 * MBIT)]
)
def test_a_short_copy_starts_no_node_and_loses_little_to_probes(job):
    needs_node, probed_s = chosen(*job)
    hosts, size_bytes, rate = job
    assert needs_node is False and probed_s < 0.03 * hosts * size_bytes / rate


def test_a_tiny_copy_sends_no_probe():
    assert chosen(8, 30_000, MBIT) == (False, 0)


@pytest.mark.parametrize(
    ("job", "within_s"),
    [
        ((8, 8 * MIB, 50 * MBIT), 0.8),
        ((8, 60 * MIB, 100 * MBIT), 0.2),
        ((1, 8 * MIB, MBIT), 1.0),
        ((200, MIB, 50 * MBIT), 0.2),
    ],
)
def test_a_slow_link_is_noticed_soon(job, within_s):
    needs_node, probed_s = chosen(*job)
    assert needs_node and 0 < probed_s < within_s


def test_a_long_round_trip_is_not_taken_for_a_slow_link():
    assert chosen(8, 4 * MIB, 1000 * MBIT, rtt_s=0.1)[0] is False


def test_a_copy_that_is_long_at_any_permitted_rate_sends_no_probe():
    assert chosen(8, 1000 * MIB, 10_000 * MBIT) == (True, 0)
    assert chosen(8, 8 * MIB, 1000 * MBIT, limit=50 * MBIT) == (True, 0)


def test_a_large_copy_to_one_host_on_a_fast_link_starts_a_node_unless_that_needs_the_bundle():
    assert chosen(1, 256 * MIB, 10_000 * MBIT) == (True, 0)
    assert chosen(1, 256 * MIB, 10_000 * MBIT, is_bare=True)[0] is False


def test_the_bundle_is_not_brought_for_less_than_its_own_size():
    assert chosen(2, 4 * MIB, 5 * MBIT)[0] and not chosen(2, 4 * MIB, 5 * MBIT, is_bare=True)[0]


def test_a_host_that_lacks_little_needs_no_node_although_others_do():
    choice = Choice(3, None, prefers_nodes=False)
    choice.on_need("new", 1000 * MIB)
    assert choice.needs_node(1000 * MIB) and choice.needs_node(MIB) is False


def test_a_probe_that_is_not_answered_ends_the_doubt():
    choice = Choice(8, None, prefers_nodes=False)
    choice.on_need("frozen", 8 * MIB)
    choice.on_probed(PROBES_S)
    assert choice.needs_node(8 * MIB)


def test_slow_first_probes_on_a_fast_link_start_no_node():
    choice = Choice(8, None, prefers_nodes=False)
    choice.on_need("the first host", 8 * MIB)
    for seconds in (0.02, 0.03, 0.01, 0.04, 0.03, 0.06, 0.03):
        assert choice.needs_node(8 * MIB) is None
        choice.on_probed(seconds)
    assert choice.needs_node(8 * MIB) is False


def test_the_burst_of_a_shaped_link_is_not_taken_for_its_rate():
    choice, burst_bytes, size_bytes = Choice(6, None, prefers_nodes=False), 256 << 10, 40 << 20
    choice.on_need("a", size_bytes)
    while (needs_node := choice.needs_node(size_bytes)) is None:
        choice.on_probed(0.001 + max(0, choice.probe_bytes - burst_bytes) / 12.5e6)
    assert needs_node
