"""The library that gives a real process another clock."""

from pathlib import Path


def libfaketime() -> Path | None:
    """Where Debian has installed it, if it has."""
    return next(Path("/usr/lib").glob("*-linux-gnu/faketime/libfaketimeMT.so.1"), None)
