"""Sizes in bytes as text, as all messages have them, and sizes that are a share of a disk."""

from fractions import Fraction

from msgspec import Struct

_KIB = 1024


def format_size(size_bytes: int) -> str:
    """Three digits and a 1024-based unit, such as `1.50 GiB`."""
    assert size_bytes >= 0
    if size_bytes < _KIB:
        return f"{size_bytes} B"
    value, units = Fraction(size_bytes, _KIB), ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"]
    while value >= 1000 and len(units) > 1:  # 1023 would take four digits, 1.00 takes three
        value /= 1024
        units.pop(0)
    unit = units[0]
    decimals = 2 if value < Fraction("9.995") else 1 if value < Fraction("99.95") else 0
    return f"{float(value):.{decimals}f} {unit}"


class DiskShare(Struct, frozen=True):
    """A part of the size of whichever disk it is applied to."""

    percent: float

    def bytes_of(self, disk_bytes: int) -> int:
        """The share of a disk of this size."""
        return int(disk_bytes * Fraction(str(self.percent)) / 100)

    def __str__(self) -> str:
        return f"{self.percent:.10f}".rstrip("0").rstrip(".") + "%"
