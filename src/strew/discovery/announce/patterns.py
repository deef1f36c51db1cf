"""Patterns with which nodes follow names (`app:*`); see strew.content.name_patterns."""

from collections.abc import Callable, Iterable

from strew.content.name_patterns import matches
from strew.protocol.prefetches import is_image_name, is_meant, is_mirror_pattern


def name_of(reference: str) -> str:
    """NAME of NAME:TAG, which all versions share."""
    return reference.rpartition(":")[0] or reference


def follows(patterns: Iterable[str], reference: str) -> bool:
    """Whether a node with these patterns downloads what a name names; case-sensitive."""
    if is_image_name(reference):
        return is_meant(patterns, reference)
    return any(
        not is_mirror_pattern(pattern) and matches(pattern, reference) for pattern in patterns
    )


def follower_of(references: Iterable[str]) -> Callable[[tuple[str, ...]], bool]:
    """A function that returns whether patterns match any of `references`. It caches its results,
    because most nodes of a fleet follow the same patterns."""
    names = tuple(references)
    known: dict[tuple[str, ...], bool] = {}

    def is_follower(patterns: tuple[str, ...]) -> bool:
        if patterns not in known:
            known[patterns] = any(follows(patterns, reference) for reference in names)
        return known[patterns]

    return is_follower
