"""Sizes in bytes as text, as all messages have them, and sizes that are a share of a disk."""

from dataclasses import dataclass

_KIB = 1024


def format_size(size_bytes: int) -> str:
    """Three digits and a 1024-based unit, such as `1.50 GiB`."""
    assert size_bytes >= 0
    if size_bytes < _KIB:
        return f"{size_bytes} B"
    value, units = size_bytes / _KIB, ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"]
    while value >= 1000 and len(units) > 1:  # 1023 would take four digits, 1.00 takes three
        value /= 1024
        units.pop(0)
    unit = units[0]
    decimals = 2 if value < 9.995 else 1 if value < 99.95 else 0
    return f"{value:.{decimals}f} {unit}"


@dataclass(frozen=True)
class DiskShare:
    """A part of the size of whichever disk it is applied to."""

    percent: float

    def bytes_of(self, disk_bytes: int) -> int:
        """The share of a disk of this size."""
        return disk_bytes * round(self.percent * 10**10) // 10**12

    def __str__(self) -> str:
        return f"{self.percent:.10f}".rstrip("0").rstrip(".") + "%"
