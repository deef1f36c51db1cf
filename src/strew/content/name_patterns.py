"""Patterns over names: which references a node follows, and for which a key is trusted.

A pattern is a reference (see strew.content.reference) in which ``*``, ``?`` and ``[..]`` are wild
as in a shell; one without a tag matches every tag.
"""

import re
from collections.abc import Iterable
from fnmatch import fnmatchcase

from strew.content.reference import REFERENCE_CHARS_MAX
from strew.errors import UsageError, quoted

PATTERN_CHARS_MAX = REFERENCE_CHARS_MAX

_LETTERS = r"[A-Za-z0-9._/*?\[\]!-]*"
PATTERN_PATTERN = rf"^{_LETTERS}(:{_LETTERS})?\Z"
"""The letters that patterns are made of: those of references, and the wild ones."""

_PATTERN = re.compile(r"[A-Za-z0-9._/*?\[\]!:-]+", re.ASCII)


def parse_pattern(text: str) -> str:
    """Parse a pattern. UsageError names the rule that it breaks."""
    if len(text) > PATTERN_CHARS_MAX or text.count(":") > 1 or not _PATTERN.fullmatch(text):
        raise UsageError(
            f"pattern {quoted(text)}: a pattern is NAME:TAG in which * ? and [..] are wild",
            hint="for example 'app:*'",
        )
    return whole_pattern(text)


def whole_pattern(pattern: str) -> str:
    """The pattern with its tag."""
    return pattern if ":" in pattern else f"{pattern}:*"


def matches(pattern: str, reference: str) -> bool:
    """Whether `pattern` matches ``NAME:TAG``; case counts."""
    return fnmatchcase(reference, whole_pattern(pattern))


def any_matches(patterns: Iterable[str], reference: str) -> bool:
    """Whether one of the patterns matches the reference."""
    return any(matches(pattern, reference) for pattern in patterns)
