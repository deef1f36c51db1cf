"""Parses and formats sizes, rates and durations.

    sizes      100M = 100 MiB: K, M, G, T, KiB, MiB ... are powers of 1024; KB, MB, GB, TB of 1000
    rates      a size per second, or Kbit, Mbit, Gbit, Tbit: thousands of BITS per second; Mbps too
    durations  300ms, 5s, 10m, 2h, 1d and combinations such as 1h30m; a plain number is seconds

The code uses bytes, bytes per second and seconds everywhere else. Ambiguous rates (Mb, mb), which
tools interpret differently, are rejected with both meanings."""

import re
from fractions import Fraction

from strew.content.sizes import DiskShare
from strew.content.sizes import format_size as format_size
from strew.errors import UsageError, quoted
from strew.regexes import regex

KIB = 1024
MIB = 1024**2
GIB = 1024**3
TIB = 1024**4

SIZE_MAX_BYTES = 1 << 60
"""An exbibyte: larger than any disk, and within the range of SQLite's integers."""

DURATION_MAX_S = 10 * 365 * 86_400
"""Ten years; no setting accepts more."""

UNLIMITED = "unlimited"

_UNIT = regex(r"([kmgt]?)(i?)(bits?|bytes?|b|)(ps)?", re.ASCII | re.IGNORECASE)
"""Prefix, whether it is 1024-based, bits or bytes, and whether it is marked as a rate."""

_DURATION_UNITS_S: dict[str, Fraction] = {
    **dict.fromkeys(("ms", "msec"), Fraction(1, 1000)),
    **dict.fromkeys(("s", "sec", "secs", "second", "seconds"), Fraction(1)),
    **dict.fromkeys(("m", "min", "mins", "minute", "minutes"), Fraction(60)),
    **dict.fromkeys(("h", "hr", "hrs", "hour", "hours"), Fraction(3600)),
    **dict.fromkeys(("d", "day", "days"), Fraction(86_400)),
    **dict.fromkeys(("w", "week", "weeks"), Fraction(7 * 86_400)),
    **dict.fromkeys(("y", "year", "years"), Fraction(365 * 86_400)),
}
_NUMBER_MAX_CHARS = 24
"""Enough for the largest number of bytes with decimals."""

_NUMBER_AND_UNIT = regex(r"([0-9]+(?:\.[0-9]+)?)[ ]?([A-Za-z]*)", re.ASCII)
_DURATION_PART = regex(r"([0-9]+(?:\.[0-9]+)?)[ ]?([a-z]+)", re.ASCII)
_SHARE = regex(r"([0-9]+(?:\.[0-9]+)?)[ ]?(?:%|percent)", re.ASCII | re.IGNORECASE)
_PER_SECOND = regex(r"[ ]?/[ ]?(s|sec|second)$", re.IGNORECASE)

_SIZE_HINT = "for example 256M (1024-based bytes), 256MB (10^6)"
_SHARE_HINT = "for example 20GB, or 20% of the disk"
_RATE_HINT = "for example 100M (MiB/s), 100MB (10^6 bytes/s), 800Mbit, or unlimited"
_DURATION_HINT = "for example 300ms, 5s, 10m, 2h or 1h30m"


def parse_size(text: str) -> int:
    """Parse a size in bytes; fractions of a byte are dropped. Raises UsageError."""
    return _parse_quantity(text, "size", _SIZE_HINT)


def parse_size_or_share(text: str) -> int | DiskShare:
    """Parse a size in bytes, or a share of a disk such as `20%`. Raises UsageError if the text is
    neither."""
    share = _SHARE.fullmatch(text.strip())
    if share is None:
        size_bytes = _parse_quantity(text, "size", _SHARE_HINT)
        if text.strip()[-1].isdigit() and 0 < float(text) <= 100:  # nobody means 20 bytes
            raise UsageError(f"{quoted(text)} needs a unit", hint=_SHARE_HINT)
        return size_bytes
    if float(share[1]) >= 100:
        raise UsageError(f"{quoted(text)}: a share is less than 100%", hint=_SHARE_HINT)
    return DiskShare(float(share[1]))


def parse_rate(text: str) -> int | None:
    """Parse a rate in bytes per second, greater than zero; None for `unlimited`. Raises
    UsageError."""
    if text.strip().lower() == UNLIMITED:
        return None
    bytes_per_s = _parse_quantity(_PER_SECOND.sub("", text.strip()), "rate", _RATE_HINT)
    if bytes_per_s == 0:
        raise UsageError(
            f"{quoted(text)}: must be at least 1K", hint="for example 100M, or unlimited"
        )
    return bytes_per_s


def parse_duration(text: str) -> float:
    """Parse a duration in seconds. Raises UsageError."""
    typed = text.strip()
    if re.fullmatch(r"[0-9]+(\.[0-9]+)?", typed, re.ASCII):
        typed += "s"
    parts = _DURATION_PART.findall(typed)
    if (
        not parts
        or len(typed) > _NUMBER_MAX_CHARS
        or _DURATION_PART.sub("", typed).strip()
        or any(unit not in _DURATION_UNITS_S for _, unit in parts)
    ):
        raise UsageError(f"{quoted(text)}: not a duration", hint=_DURATION_HINT)
    seconds = sum(
        (Fraction(number) * _DURATION_UNITS_S[unit] for number, unit in parts), Fraction()
    )
    if seconds > DURATION_MAX_S:
        raise UsageError(f"{quoted(text)}: a duration is at most ten years", hint=_DURATION_HINT)
    return float(seconds)


def format_rate(rate_bytes_per_s: float | None) -> str:
    """`24.0 MiB/s`, or `unlimited`."""
    return UNLIMITED if rate_bytes_per_s is None else f"{format_size(int(rate_bytes_per_s))}/s"


def format_rate_both(rate_bytes_per_s: int | None) -> str:
    """The rate in bytes and bits, so that a wrong unit is noticed."""
    if rate_bytes_per_s is None:
        return UNLIMITED
    bits = rate_bytes_per_s * 8
    for unit, scale in (("Gbit/s", 10**9), ("Mbit/s", 10**6), ("kbit/s", 10**3)):
        if bits >= scale:
            return f"{format_rate(rate_bytes_per_s)} = {bits / scale:.4g} {unit}"
    return f"{format_rate(rate_bytes_per_s)} = {bits} bit/s"


def format_duration(duration_s: float) -> str:
    """`0.45 s`, `12.3 s`, `4:05`, `2:03:09` or `3d 04h`."""
    assert duration_s >= 0
    if duration_s < 60:
        return f"{duration_s:.2f} s" if duration_s < 10 else f"{duration_s:.1f} s"
    minutes, seconds = divmod(round(duration_s), 60)
    hours, minutes = divmod(minutes, 60)
    if hours >= 48:
        return f"{hours // 24}d {hours % 24:02d}h"
    return f"{hours}:{minutes:02d}:{seconds:02d}" if hours else f"{minutes}:{seconds:02d}"


def exact_size(size_bytes: int) -> str:
    """The shortest text that parse_size converts back to exactly this size."""
    for unit, scale in (("T", TIB), ("G", GIB), ("M", MIB), ("K", KIB)):
        if size_bytes and size_bytes % scale == 0:
            return f"{size_bytes // scale}{unit}"
    return str(size_bytes)


def exact_rate(rate_bytes_per_s: int | None) -> str:
    """The shortest text that parse_rate converts back to exactly this rate."""
    return UNLIMITED if rate_bytes_per_s is None else exact_size(rate_bytes_per_s)


def _parse_quantity(text: str, quantity: str, hint: str) -> int:
    match = _NUMBER_AND_UNIT.fullmatch(text.strip())
    if match is None or len(match[1]) > _NUMBER_MAX_CHARS:
        raise UsageError(f"{quoted(text)}: a {quantity} is a number with a unit", hint=hint)
    try:
        size_bytes = int(Fraction(match[1]) * _unit_bytes(match[2], quantity))
    except UsageError as error:
        raise UsageError(f"{quoted(text)}: {error.message}", hint=hint) from None
    if size_bytes > SIZE_MAX_BYTES:
        raise UsageError(f"{quoted(text)}: a {quantity} is at most {exact_size(SIZE_MAX_BYTES)}")
    return size_bytes


def _unit_bytes(unit: str, quantity: str) -> Fraction:
    """The value of a unit in bytes, case-insensitive. Only rates can be in bits, and there a single
    `b` is ambiguous."""
    match = _UNIT.fullmatch(unit)
    letter, binary, counted, per_s = match.groups() if match else ("", "i", "", None)
    if (binary and not letter) or (per_s and not (counted and quantity == "rate")):
        raise UsageError(f"{quoted(unit)} is not a unit of a {quantity}")
    is_bits = counted.lower().startswith("bit") or (counted == "b" and per_s is not None)
    if is_bits and quantity == "size":
        raise UsageError("bits measure rates, a size is in bytes")
    if (
        quantity == "rate"
        and counted.lower() == "b"
        and (unit.isupper() if per_s else counted == "b")
    ):
        kilo = letter.upper()
        raise UsageError(f"{unit!r} may mean bits or bytes, write {kilo}bit or {kilo}B")
    thousand = 1024 if binary or not counted else 1000
    scale = thousand ** ("", "k", "m", "g", "t").index(letter.lower())
    return Fraction(scale, 8 if is_bits else 1)
