"""Rates that depend on the time of day, similar to rclone's `--bwlimit`.

    08:00,20Mbit 18:00,unlimited                    every day
    08:00,20Mbit 18:00,unlimited Sat-08:00,100Mbit  an entry for a weekday replaces the daily one

A rate holds from its time until the next entry, also over midnight and the end of the week. It is
a function of what the local clock shows, so it is right after any change of that clock. If summer
time skips the time of an entry, the entry holds from the end of the skipped hour.
"""

import bisect
import re
import time
from dataclasses import dataclass, field

from strew import clocks
from strew.errors import UsageError, quoted
from strew.regexes import regex
from strew.settings.quantity import UNLIMITED, parse_rate

DAY_MINUTES = 24 * 60

WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")

_BEFORE_ENTRY = regex(r"[\s;]+(?=(?:[A-Za-z]+-)?[0-9]+:)", re.ASCII)
"""A rate may have a space of its own, as in `20 Mbit`."""

_ENTRY = regex(r"(?:([a-z]+)-)?([0-9]{1,2}):([0-9]{2}) ?, ?([^:]+)", re.ASCII | re.IGNORECASE)

_UP_AND_DOWN = regex(r"(?:.*, ?)?(?:off|[0-9.]+[a-z]*):(?:off|[0-9.]+[a-z]*)", re.IGNORECASE)
"""rclone's pair of an upload and a download rate, alone or in an entry."""

_TIME = regex(r"[0-9]{1,2}:[0-9]{2}")

_HINT = "for example '08:00,20Mbit 18:00,unlimited', or with weekdays: Sat-00:00,100Mbit"


@dataclass(frozen=True, slots=True)
class Timetable:
    """The rates of a week. Each of `rates`, in bytes/s or None for unlimited, begins at that of
    `minutes` with the same index. These count from Monday 00:00, in ascending order."""

    minutes: tuple[int, ...]
    rates: tuple[int | None, ...]
    text: str = field(compare=False)

    def at(self, local: time.struct_time) -> int | None:
        """The rate when the clock shows this time."""
        minute = local.tm_wday * DAY_MINUTES + local.tm_hour * 60 + local.tm_min
        # before the first entry the index is -1: the last entry of the week before holds
        return self.rates[bisect.bisect_right(self.minutes, minute) - 1]

    def __str__(self) -> str:
        return self.text


Rate = int | Timetable | None
"""The value of a rate setting: bytes/s, a timetable, or None for unlimited."""


def rate_now(rate: Rate) -> int | None:
    """The bytes/s that a setting allows at present; None is unlimited."""
    if not isinstance(rate, Timetable):
        return rate
    time.tzset()  # the machine's time zone may have been changed
    return rate.at(clocks.local_now())


def parse_rate_or_timetable(text: str) -> Rate:
    """Parse a rate or a timetable. Raises UsageError if the text is neither."""
    if ":" not in text:
        return _parse_rate(text)
    entries = _BEFORE_ENTRY.split(text.strip())
    given: dict[tuple[int | None, int], int | None] = {}
    for entry in entries:
        weekday, minute, rate = _parse_entry(entry)
        if (weekday, minute) in given:
            raise UsageError(f"{quoted(entry)}: the timetable has this time twice", hint=_HINT)
        given[weekday, minute] = rate
    week = {
        day * DAY_MINUTES + minute: given.get((day, minute), rate)
        for (weekday, minute), rate in given.items()
        for day in (range(len(WEEKDAYS)) if weekday is None else (weekday,))
    }
    minutes = tuple(sorted(week))
    return Timetable(minutes, tuple(week[minute] for minute in minutes), " ".join(entries))


def _parse_entry(entry: str) -> tuple[int | None, int, int | None]:
    """The weekday of an entry if it has one, its minute of the day, and its rate."""
    match = _ENTRY.fullmatch(entry)
    if match is None:
        if _UP_AND_DOWN.fullmatch(entry) and not _TIME.fullmatch(entry.rpartition(",")[2].strip()):
            raise UsageError(
                f"{quoted(entry)}: a rate cannot be a pair UP:DOWN",
                hint="set rate-up and rate-down separately",
            )
        raise UsageError(f"{quoted(entry)}: an entry of a timetable is HH:MM,RATE", hint=_HINT)
    name, hour, minute = (match[1] or "").lower(), int(match[2]), int(match[3])
    if hour > 23 or minute > 59:
        raise UsageError(f"{quoted(entry)}: a time is from 00:00 to 23:59", hint=_HINT)
    weekday = next((day for day, full in enumerate(WEEKDAYS) if name in (full, full[:3])), None)
    if name and weekday is None:
        raise UsageError(f"{quoted(match[1])} is not a weekday", hint="write Mon, Tue, ... Sun")
    if (number := match[4].strip()).replace(".", "", 1).isdigit():
        # rclone counts such a number in KiB/s, and strew's other rates in bytes/s
        raise UsageError(
            f"{quoted(entry)}: a rate in a timetable needs a unit",
            hint=f"write {number}K for KiB/s" if number.strip("0.") else "write off for no limit",
        )
    return weekday, hour * 60 + minute, _parse_rate(match[4])


def _parse_rate(text: str) -> int | None:
    """A rate; `off` is rclone's word for unlimited."""
    return parse_rate(UNLIMITED if text.strip().lower() == "off" else text)
