"""Text for messages and logs.

Names, error messages and paths come from other machines. A control character in them could move the
cursor, change colours or forge lines, and a bidirectional mark could hide text. Everything written
for people therefore passes through `clean`.
"""

from collections.abc import Sequence

from strew.regexes import regex
from strew.settings.quantity import format_size

_UNSAFE = regex("[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")


def clean(text: str, keep: str = "") -> str:
    """Escape control characters and bidirectional marks, except those in `keep`."""
    if text.isprintable():
        return text
    return _UNSAFE.sub(lambda found: found[0] if found[0] in keep else ascii(found[0])[1:-1], text)


def clean_lines(text: str) -> str:
    """Escape like `clean`, but keep newlines and tabs."""
    return clean(text, "\n\t")


def one_line(text: str) -> str:
    """Join all lines and escape what is not printable."""
    flat = " ".join(text.split())
    return "".join(c if c.isprintable() else ascii(c)[1:-1] for c in flat)


def counted(count: int, word: str) -> str:
    """A number with its noun, such as `1 chunk` or `2 chunks`."""
    return f"{count} {word}{'' if count == 1 else 's'}"


def short_id(artifact: str) -> str:
    """Shorten an id to `blake3:` and the first 12 digits."""
    return f"{artifact[:19]}…"


def first_few(texts: Sequence[str], most: int, separator: str = ", ") -> str:
    """Join the first texts and count the others, such as `a, b and 3 more`. A semicolon as
    `separator` also stands before `and`."""
    before = separator if ";" in separator else " "
    more = f"{before}and {len(texts) - most} more" if len(texts) > most else ""
    return separator.join(texts[:most]) + more


def travelled(count_bytes: int, saved_bytes: int, reused_bytes: int = 0) -> str:
    """The size that `count_bytes` of content had on the links, and its `savings`."""
    return format_size(max(0, count_bytes - saved_bytes)) + savings(reused_bytes, saved_bytes)


def savings(reused_bytes: int, saved_bytes: int) -> str:
    """Why fewer bytes travelled than the content has, in brackets; empty if all did."""
    reasons = [f"{format_size(reused_bytes)} were there"] if reused_bytes > 0 else []
    if saved_bytes > 0:
        reasons.append(f"packing saved {format_size(saved_bytes)}")
    return f" ({', '.join(reasons)})" if reasons else ""
