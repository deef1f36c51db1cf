"""Patterns over names: which references a node follows, and for which a key is trusted.

A pattern is a reference (see strew.content.reference) in which ``*``, ``?`` and ``[..]`` are wild
as in a shell; one without a tag matches every tag.
"""

import re
from collections.abc import Iterable
from fnmatch import fnmatchcase

from strew.content.reference import REFERENCE_CHARS_MAX
from strew.errors import UsageError, quoted
from strew.regexes import regex

PATTERN_CHARS_MAX = REFERENCE_CHARS_MAX

_LETTERS = r"[A-Za-z0-9._/*?\[\]!-]*"
PATTERN_PATTERN = rf"^{_LETTERS}(:{_LETTERS})?\Z"
"""The letters that patterns are made of: those of references, and the wild ones."""

_PATTERN = regex(r"[A-Za-z0-9._/*?\[\]!:-]+", re.ASCII)

_WILD = regex(r"[*?]|\[[^\]]*\]")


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


def overlap(one: str, other: str) -> bool:
    """Whether two patterns may match the same reference. This compares only what stands before the
    first and after the last wildcard of each name and tag, so it errs towards True."""
    parts = zip(whole_pattern(one).split(":"), whole_pattern(other).split(":"), strict=False)
    return all(_parts_overlap(*pair) for pair in parts)


def _parts_overlap(one: str, other: str) -> bool:
    ones, others = _WILD.split(one), _WILD.split(other)
    if len(ones) == 1 or len(others) == 1:
        return fnmatchcase(one, other) if len(ones) == 1 else fnmatchcase(other, one)
    start, longer_start = sorted((ones[0], others[0]), key=len)
    end, longer_end = sorted((ones[-1], others[-1]), key=len)
    return longer_start.startswith(start) and longer_end.endswith(end)


def any_matches(patterns: Iterable[str], reference: str) -> bool:
    """Whether one of the patterns matches the reference."""
    return any(matches(pattern, reference) for pattern in patterns)
