"""When a node warns that UDP is blocked."""

import pytest

from strew.agent.fleet.udp_check import APART_S, WAIT_S, WARN_EVERY_S, UdpCheck


def warnings_s(exchanges_s: list[int], datagrams_s: list[int]) -> list[float]:
    """The times of the warnings, with exchanges and datagrams at these seconds."""
    check, due = UdpCheck(), set[float | None]()
    exchanges, warned = set(exchanges_s), []
    for now in range(max(exchanges_s) + 2 * int(WAIT_S)):
        if now in exchanges:
            due.add(check.on_exchange(now))
        if now in datagrams_s:
            check.on_datagram()
        if now in due and check.take_warning(now):
            warned.append(float(now))
    return warned


def test_exchanges_without_datagrams_cause_a_warning_soon_and_then_rarely() -> None:
    first, second = warnings_s(list(range(0, int(WARN_EVERY_S) + 100, 5)), [])
    assert first == 5 + WAIT_S
    assert second >= first + WARN_EVERY_S


def test_udp_that_is_blocked_later_is_noticed() -> None:
    assert warnings_s([0, 30, 60, 90], list(range(40))) == [90 + WAIT_S]


def test_a_datagram_starts_the_wait_anew() -> None:
    assert warnings_s([0, 5, 7, 12], [6]) == [12 + WAIT_S]


@pytest.mark.parametrize(
    ("exchanges_s", "datagrams_s"),
    [
        pytest.param([10], [9], id="all others died after an exchange"),
        pytest.param([10, 9 + int(APART_S)], [9], id="or after two at about the same time"),
        pytest.param([10, 3600], [9, 3601], id="one returns with an exchange first"),
    ],
)
def test_dead_members_cause_no_warning(exchanges_s: list[int], datagrams_s: list[int]) -> None:
    assert warnings_s(exchanges_s, datagrams_s) == []
