"""Patterns over names: which references a node follows, and for which a key is trusted.

A pattern is a reference (see strew.content.reference) in which ``*``, ``?`` and ``[..]`` are wild
as in a shell; one without a tag matches every tag.
"""

from collections.abc import Iterable
from fnmatch import fnmatchcase

_LETTERS = r"[A-Za-z0-9._/*?\[\]!-]*"
PATTERN_PATTERN = rf"^{_LETTERS}(:{_LETTERS})?\Z"
"""The letters that patterns are made of: those of references, and the wild ones."""


def whole_pattern(pattern: str) -> str:
    """The pattern with its tag."""
    return pattern if ":" in pattern else f"{pattern}:*"


def matches(pattern: str, reference: str) -> bool:
    """Whether `pattern` matches ``NAME:TAG``; case counts."""
    return fnmatchcase(reference, whole_pattern(pattern))


def any_matches(patterns: Iterable[str], reference: str) -> bool:
    """Whether one of the patterns matches the reference."""
    return any(matches(pattern, reference) for pattern in patterns)
