"""Timetables of rates: how they are written, and which rate holds at a time."""

import time
from collections.abc import Callable, Iterator
from datetime import datetime

import pytest

from strew import clocks
from strew.errors import UsageError
from strew.settings.config import load
from strew.settings.keys import KEYS, shown
from strew.settings.timetable import Timetable, parse_rate_or_timetable, rate_now

MIB = 1 << 20
BERLIN = "CET-1CEST,M3.5.0,M10.5.0/3"

SetClock = Callable[[str, str], None]


@pytest.fixture
def set_clock() -> Iterator[SetClock]:
    """Sets the time zone and the time, which is given in UTC."""
    with pytest.MonkeyPatch.context() as patch:

        def set_to(zone: str, utc: str) -> None:
            now_s = datetime.fromisoformat(f"{utc}Z").timestamp()
            patch.setenv("TZ", zone)
            patch.setattr(clocks, "local_now", lambda: time.localtime(now_s))

        yield set_to
    time.tzset()


@pytest.mark.parametrize(
    ("text", "utc", "rate"),
    [
        ("08:00,20Mbit 18:00,unlimited", "2025-01-06T07:59:59", None),
        ("08:00,20Mbit 18:00,unlimited", "2025-01-06T08:00:00", 2_500_000),
        ("18:00,off; 8:00, 20 Mbit", "2025-01-06T17:59:59", 2_500_000),
        ("08:00,1M 18:00,2M", "2025-01-06T00:00:00", 2 * MIB),
        ("08:00,1M", "2025-01-07T03:00:00", MIB),
        ("Mon-08:00,1M Friday-18:00,2M", "2025-01-09T03:00:00", MIB),
        ("Mon-08:00,1M Friday-18:00,2M", "2025-01-06T07:00:00", 2 * MIB),
        ("sat-08:00,3M 08:00,1M 18:00,2M", "2025-01-11T09:00:00", 3 * MIB),
        ("08:00,1M 18:00,2M sat-08:00,3M", "2025-01-12T09:00:00", MIB),
    ],
)
def test_the_last_entry_before_a_time_holds(
    set_clock: SetClock, text: str, utc: str, rate: int | None
) -> None:
    set_clock("UTC0", utc)  # the 6th is a Monday
    assert rate_now(parse_rate_or_timetable(text)) == rate


def test_the_rate_follows_the_local_clock_through_all_its_changes(set_clock: SetClock) -> None:
    timetable = parse_rate_or_timetable("02:30,1M 08:00,2M 18:00,3M")
    for zone, utc, rate in [
        (BERLIN, "2025-03-29T06:30:00", MIB),  # 07:30 in winter
        (BERLIN, "2025-03-30T00:59:59", 3 * MIB),
        (BERLIN, "2025-03-30T01:00:00", MIB),  # 03:00; there was no 02:30
        (BERLIN, "2025-03-30T06:30:00", 2 * MIB),  # 08:30 in summer
        (BERLIN, "2025-10-26T06:30:00", MIB),
        ("JST-9", "2025-10-26T06:30:00", 2 * MIB),
        (BERLIN, "1999-01-01T20:00:00", 3 * MIB),
    ]:
        set_clock(zone, utc)
        assert rate_now(timetable) == rate, (zone, utc)


@pytest.mark.parametrize("key", [key for key in KEYS if KEYS[key].unit == "bytes/s"])
def test_each_rate_can_be_a_timetable(key: str) -> None:
    text = "08:00,20Mbit 18:00,unlimited"
    value = KEYS[key].read(text)
    assert isinstance(value, Timetable) and shown(KEYS[key], value) == text


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("08:00", "HH:MM,RATE"),
        ("10M:100K", "UP:DOWN"),
        ("08:00,10M:off 18:00,1M", "UP:DOWN"),
        ("08:00,512", "needs a unit"),
        ("08:00,4096", "needs a unit"),
        ("08:00,1M,18:00,2M", "HH:MM,RATE"),
        ("24:00,1M", "00:00 to 23:59"),
        ("08:60,1M", "00:00 to 23:59"),
        ("Son-08:00,1M", "not a weekday"),
        ("08:00,1M 8:00,2M", "twice"),
        ("08:00,20Mb", "bits or bytes"),
        ("08:00,1M 18:00,20B", "at least 1K"),
    ],
)
def test_a_mistake_is_named(text: str, problem: str) -> None:
    with pytest.raises(UsageError, match=problem):
        load({"rate": text}, environ={})
