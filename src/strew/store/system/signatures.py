"""Signatures, which tell whether a file was written to or replaced."""

import os
from array import array
from collections.abc import Sequence
from itertools import chain, compress, count
from operator import attrgetter, ne

SIGNATURE_WORDS = 3
"""Words per entry in an array of signatures: modification time in ns, inode, size in bytes."""

WORD = (1 << 64) - 1
"""The mask of a word. Times before 1970 are negative."""

_SIGNATURE = attrgetter("st_mtime_ns", "st_ino", "st_size")


def signature_of(status: os.stat_result) -> tuple[int, int, int]:
    """What changes when a file is written to or replaced."""
    return status.st_mtime_ns & WORD, status.st_ino, status.st_size


def signatures_of(statuses: Sequence[os.stat_result]) -> "array[int]":
    """The signatures of several files."""
    try:
        return array("Q", list(chain.from_iterable(map(_SIGNATURE, statuses))))
    except OverflowError:
        return array("Q", chain.from_iterable(map(signature_of, statuses)))


def sign(words: "array[int]", entry_index: int, status: os.stat_result) -> None:
    """Store the signature of a file."""
    start = entry_index * SIGNATURE_WORDS
    words[start] = status.st_mtime_ns & WORD
    words[start + 1], words[start + 2] = status.st_ino, status.st_size


def unsign(words: "array[int]", entry_index: int) -> None:
    """Clear the signature of a file, so that it counts as changed."""
    start = entry_index * SIGNATURE_WORDS
    words[start : start + SIGNATURE_WORDS] = array("Q", bytes(8 * SIGNATURE_WORDS))


def doubt(words: "array[int]", entry_index: int) -> None:
    """Let a file count as changed, but keep its inode, by which `keeping` knows it."""
    words[entry_index * SIGNATURE_WORDS + 2] = WORD  # no file has this size


def words_of(entry_index: int, entries: int = 1) -> slice:
    """The place of the signatures of consecutive entries."""
    return slice(entry_index * SIGNATURE_WORDS, (entry_index + entries) * SIGNATURE_WORDS)


def signature(words: "array[int]", entry_index: int) -> "array[int]":
    """The signature of a file."""
    start = entry_index * SIGNATURE_WORDS
    return words[start : start + SIGNATURE_WORDS]


def is_signed(words: "array[int]", entry_index: int, status: os.stat_result) -> bool:
    """Whether a file still has its signature."""
    start = entry_index * SIGNATURE_WORDS
    return (
        words[start] == status.st_mtime_ns & WORD
        and words[start + 1] == status.st_ino
        and words[start + 2] == status.st_size
    )


def interleaved(*columns: Sequence[int]) -> "array[int]":
    """The words of many signatures or identities, from one column for each word."""
    words = array("Q", bytes(8 * len(columns) * len(columns[0])))
    for start, column in enumerate(columns):
        try:
            words[start :: len(columns)] = array("Q", column)
        except OverflowError:
            words[start :: len(columns)] = array("Q", [value & WORD for value in column])
    return words


def differing(one: "array[int]", other: "array[int]") -> list[int]:
    """The files whose signatures differ."""
    return sorted({word // SIGNATURE_WORDS for word in compress(count(), map(ne, one, other))})
