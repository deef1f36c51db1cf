r"""What one pattern of --include or --exclude means. The rules are those of gitignore(5).

    *.json      without a slash: that name in any folder
    onnx/*.pb   with a slash at the start or inside: a path from the top, but see below
    logs/       with a slash at the end: only a folder; also `logs/***`, as in rsync
    a/**/b      `**` stands for any number of folders; also in `a/**.jpg`, as in rsync
    *  ?        any text, and any character, within one name
    [a-z] [^.]  one of these characters, or none of them; also `[!.]` and `[[:digit:]]`
    \*          the character itself
    *.{h5,ot}   one of several texts

A pattern that is read wrongly discloses files. So an exclusion also matches what rsync's would: a
path without `/` or `./` at its start in any folder, and `?` or `[...]` one byte. What else git and
rsync read differently is refused. The message of each UsageError continues a sentence that begins
with the pattern.
"""

import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Final, NamedTuple

from strew.errors import UsageError
from strew.regexes import regex

PATTERN_CHARS_MAX: Final = 1024

_CLASS: Final = r"\[:[^\]]*:\]"
_SET: Final = rf"\[(?:[!^]|(?![!^]))(?:\]|(?!\]))(?:{_CLASS}|\\.|(?!{_CLASS})[^\]\\])*\]"
_SET_OR_ESCAPE = regex(rf"\\.|{_SET}", re.DOTALL)
_TOKEN = regex(rf"\\.|{_SET}|\*+|.", re.DOTALL)
_MEMBER = regex(r"\[:([^\]]*):\]|(\\.|.)(?:-(\[:|\\.|.))?", re.DOTALL)
_BRACES = regex(r"\{([^{},]*,[^{}]*)\}")

_CLASSES: Final = {
    "alnum": "0-9A-Za-z",
    "alpha": "A-Za-z",
    "blank": r" \t",
    "cntrl": r"\x00-\x1f\x7f",
    "digit": "0-9",
    "graph": "!-~",
    "lower": "a-z",
    "print": " -~",
    "punct": r"!-/:-@\[-`{-~",
    "space": r" \t-\r",
    "upper": "A-Z",
    "xdigit": "0-9A-Fa-f",
}
"""POSIX's classes of characters. As in git, they have only ASCII."""


class Step(NamedTuple):
    """The part of a pattern for one name of a path."""

    matches: Callable[[str], object]
    is_at_any_depth: bool
    """Whether any number of folders may come before the name."""


class Pattern(NamedTuple):
    """A pattern without braces. It has at least one step."""

    steps: tuple[Step, ...]
    needs_folder: bool


def alternatives(pattern: str) -> Iterator[str]:
    """One pattern for each alternative in braces. There can be very many. Raises UsageError."""
    if len(pattern) > PATTERN_CHARS_MAX:
        raise UsageError(f"has more than {PATTERN_CHARS_MAX} characters")
    left = [(pattern, _masked(pattern))]
    while left:
        text, masked = left.pop()
        braces = _BRACES.search(masked)
        if braces is None:
            yield text
            continue
        if ", " in braces[1] or " ," in braces[1]:
            raise UsageError("has a blank beside a comma", hint="write such as '*.{bin,h5}'")
        start = braces.start(1)
        for choice in braces[1].split(","):
            chosen = text[: braces.start()] + text[start:][: len(choice)] + text[braces.end() :]
            left.append((chosen, masked[: braces.start()] + choice + masked[braces.end() :]))
            start += len(choice) + 1


def _masked(pattern: str) -> str:
    """The pattern with `_` for each character that is escaped or belongs to a set."""
    return _SET_OR_ESCAPE.sub(lambda found: "_" * len(found[0]), pattern)


def parse_pattern(pattern: str, *, excludes: bool = False) -> Pattern:
    """Read a pattern without braces. Raises UsageError if it is invalid or ambiguous."""
    _refuse_other_rules(pattern)
    names = [name for name in pattern.split("/") if name not in ("", ".")]
    if not names or ".." in names:
        raise UsageError(
            "names nothing inside a folder", hint="write a pattern such as '*.json' or 'onnx/'"
        )
    needs_folder = pattern.endswith("/")
    if names[-1] == "***" and len(names) > 1 and not needs_folder:
        names, needs_folder = names[:-1], True
    if names[-1] == "**":
        names.append("*")
    steps: list[Step] = []
    is_at_any_depth = "/" not in pattern.rstrip("/")
    is_at_any_depth |= excludes and not pattern.startswith(("/", "./"))
    for number, name in enumerate(names, 1):
        _refuse_stars(name, is_last=number == len(names))
        is_at_any_depth |= name.startswith("**")
        if name != "**":
            steps.append(Step((_wide_matcher if excludes else _matcher)(name), is_at_any_depth))
            is_at_any_depth = False
    return Pattern(tuple(steps), needs_folder)


def _refuse_other_rules(pattern: str) -> None:
    """Raises UsageError for what belongs to a file of rules, or to another system."""
    masked = _masked(pattern)
    if masked.startswith(("!", "+ ", "- ")):
        raise UsageError(
            f"begins with {pattern[0]!r}, but a pattern cannot turn its flag around",
            hint=f"use --include and --exclude; for the character itself, write \\{pattern[0]}",
        )
    if "\n" in masked:
        raise UsageError("has several lines", hint="repeat the flag for each pattern")
    if masked != masked.rstrip():
        raise UsageError(
            "ends with a blank or a line end, which git ignores and rsync does not",
            hint="remove it, or write ? in its place",
        )
    if "[" in masked:
        raise UsageError("has a '[' without its ']'", hint="for the character itself, write \\[")
    marked = _SET_OR_ESCAPE.findall(pattern)
    if "\\" in masked or any(text[0] == "\\" and text[1].isalnum() for text in marked):
        raise UsageError(
            "has a backslash that escapes nothing",
            hint="separate folders with /; for the character itself, write two backslashes",
        )
    if any("/" in text for text in marked):
        raise UsageError(
            "has a slash in brackets or after a backslash",
            hint="leave it out: *, ? and [...] never match a slash",
        )


def _refuse_stars(name: str, *, is_last: bool) -> None:
    """Raises UsageError for a `**` that crosses folders in rsync, and does not in git. At the end
    of a pattern both give the same files, since a folder brings all that is in it."""
    masked = _masked(name)
    if "***" in masked or "**" in masked[1 : -1 if is_last else None]:
        raise UsageError(
            "has stars that git and rsync read differently",
            hint="write * for a part of one name, and /**/ for any number of folders",
        )


def _wide_matcher(name: str) -> Callable[[str], object]:
    """Compares one name character by character, and also byte by byte."""
    matches = _matcher(name)
    if "?" not in name and "[" not in name:
        return matches
    try:
        matches_bytes = _matcher(_bytes_of(name))
    except UsageError:  # the bytes of a range are in the wrong order
        return matches
    return lambda text: matches(text) or (not text.isascii() and matches_bytes(_bytes_of(text)))


def _bytes_of(text: str) -> str:
    return text.encode("utf-8", "surrogateescape").decode("latin-1")


@lru_cache(maxsize=1024)
def _matcher(name: str) -> Callable[[str], object]:
    """Compares one name. Each text between two stars takes the first place where it fits and is
    never tried at another, so the time does not grow with the number of stars."""
    texts = [""]
    for token in _TOKEN.findall(name):
        if token[0] == "*":
            texts.append("")
        elif token[0] == "[":
            texts[-1] += _set(token[1:-1])
        else:
            texts[-1] += "." if token == "?" else re.escape(token[-1])
    # These are atomic groups, written so that the Python 3.9 of a host reads them.
    between = "".join(f"(?=(?P<g{n}>.*?{text}))(?P=g{n})" for n, text in enumerate(texts[1:-1]))
    last = f".*{texts[-1]}" if len(texts) > 1 else ""
    return re.compile(texts[0] + between + last, re.DOTALL).fullmatch


def _set(inside: str) -> str:
    """The regular expression for what is between brackets. Raises UsageError if it is invalid."""
    is_negated = inside[0] in "!^"
    inside = inside[is_negated:]
    if inside[0] == inside[-1] == ":" and inside[1:-1] in _CLASSES:
        raise UsageError("has a class in single brackets", hint=f"write [[{inside}]]")
    members = ""
    for found in _MEMBER.finditer(inside):
        name, first, last = found.groups()
        if name is not None:
            if name not in _CLASSES:
                raise UsageError("has an unknown class", hint=f"use {', '.join(_CLASSES)}")
            members += _CLASSES[name]
        elif last is None:
            members += re.escape(first[-1])
        elif last == "[:" or last[-1] < first[-1]:
            raise UsageError(
                f"has the invalid range {found[0]!r}",
                hint="write such as [a-z], and put a hyphen that is meant last",
            )
        else:
            members += f"{re.escape(first[-1])}-{re.escape(last[-1])}"
    return f"[{'^' * is_negated}{members}]"
