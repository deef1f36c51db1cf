"""When a copy changes from the logins to nodes."""

import pytest

from strew.client.copy.login.choice import Choice

MIB, MBIT = 1 << 20, 125_000
FRAME_BYTES = 16 << 10


def change_s(hosts, size_bytes, rate, *, limit=None, is_bare=False):
    """The time at which nodes are chosen on a link with this rate; None if they never are."""
    choice, now_s = Choice(hosts, limit, prefers_nodes=False), 0.0
    choice.needs_bundle = is_bare
    choice.on_need("the first host", size_bytes)
    for done_bytes in range(0, hosts * size_bytes, FRAME_BYTES):
        if choice.needs_node(size_bytes - done_bytes // hosts):
            return now_s
        choice.on_sent(FRAME_BYTES, now_s)
        choice.on_taken(FRAME_BYTES, now_s := now_s + FRAME_BYTES / rate)
    return None


@pytest.mark.parametrize(
    "job", [(8, 8 * MIB, 1000 * MBIT), (1, 200 * MIB, 1000 * MBIT), (100, 20_000, 10 * MBIT)]
)
def test_a_short_copy_starts_no_node(job):
    assert change_s(*job) is None


@pytest.mark.parametrize(
    "job", [(8, 8 * MIB, 50 * MBIT), (1, 8 * MIB, MBIT), (200, MIB, 50 * MBIT)]
)
def test_a_slow_link_is_noticed_soon(job):
    assert 0 < change_s(*job) < 1.5


def test_a_copy_that_is_long_at_any_permitted_rate_does_not_try_the_logins():
    assert change_s(8, 1000 * MIB, 10_000 * MBIT) == 0
    assert change_s(8, 8 * MIB, 1000 * MBIT, limit=50 * MBIT) == 0


def test_the_bundle_is_not_brought_for_less_than_its_own_size():
    assert change_s(2, 4 * MIB, 5 * MBIT) and change_s(2, 4 * MIB, 5 * MBIT, is_bare=True) is None


def test_a_host_that_lacks_little_needs_no_node_although_others_do():
    choice = Choice(3, None, prefers_nodes=False)
    choice.on_need("new", 1000 * MIB)
    assert choice.needs_node(1000 * MIB) and not choice.needs_node(MIB)


def test_a_slow_first_second_on_a_fast_link_starts_no_node():
    choice = Choice(8, None, prefers_nodes=False)
    choice.on_need("the first host", 8 * MIB)
    for quarter, size_mib in enumerate((1, 1, 2, 2, 4, 7, 7, 7)):
        choice.on_sent(size_mib * MIB, quarter / 4)
        choice.on_taken(size_mib * MIB, (quarter + 1) / 4)
        assert not choice.needs_node(4 * MIB)
