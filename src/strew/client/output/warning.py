"""Where a warning goes that arises in code without a listener."""

from collections.abc import Callable
from contextvars import ContextVar

WARN: ContextVar[Callable[[str], None]] = ContextVar("warn")
"""Prints a warning of the running command, once. It is not set in a program."""
