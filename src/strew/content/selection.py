"""Which files of a folder are meant: the patterns of --include and --exclude.

A file is selected if it matches a pattern of `include`, or there is none, and no pattern of
`exclude`. Links and empty folders count as files; other folders come with what is selected in them.

    *.json      without a slash: that name in any folder
    onnx/*.pb   with a slash at the start or inside: a path from the top
    logs/       with a slash at the end: only a folder
    a/**/b      `**` stands for any number of folders; `*`, `?` and `[..]` stay within one name
    *.{h5,ot}   one of several texts

A pattern that matches a folder matches all that is in it. Patterns may come from another machine,
so a path is compared name by name with all of them at once, and nothing is tried twice.
"""

import fnmatch
import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import NamedTuple, Self

from strew.errors import NotFoundError, UsageError, quoted

PATTERNS_MAX = 256
"""Patterns of one flag, with each alternative in braces counted. Every file is compared with
all."""

PATTERN_CHARS_MAX = 1024

Patterns = str | Iterable[str] | None

_BRACES = re.compile(r"\{([^{}]*,[^{}]*)\}")


class _Step(NamedTuple):
    """The part of a pattern for one name of a path. Without `matches` it is `**`."""

    matches: Callable[[str], object] | None
    is_last: bool = False
    needs_folder: bool = False


class _Progress(NamedTuple):
    """How far the patterns of one flag have come along a path. `waiting` has the indexes of the
    steps that the next name is compared with."""

    steps: tuple[_Step, ...]
    waiting: frozenset[int]
    has_matched: bool = False

    def after(self, name: str, *, is_folder: bool) -> "_Progress":
        if self.has_matched:
            return self
        waiting = set()
        for index in self.waiting:
            step = self.steps[index]
            if step.matches is None:
                waiting |= {index, index + 1}
            elif not step.matches(name):
                continue
            elif not step.is_last:
                waiting |= _beginning_at(self.steps, index + 1)
            elif is_folder or not step.needs_folder:
                return _Progress(self.steps, frozenset(), has_matched=True)
        return _Progress(self.steps, frozenset(waiting))


class Match(NamedTuple):
    """What a selection says about one path."""

    included: _Progress
    excluded: _Progress

    def below(self, name: str, *, is_folder: bool) -> "Match":
        """The same for a name in this folder."""
        if not (self.included.waiting or self.excluded.waiting):
            return self
        return Match(
            self.included.after(name, is_folder=is_folder),
            self.excluded.after(name, is_folder=is_folder),
        )

    @property
    def is_selected(self) -> bool:
        return self.included.has_matched and not self.excluded.has_matched

    @property
    def may_contain(self) -> bool:
        """Whether anything in this folder can be selected."""
        can_match = self.included.has_matched or bool(self.included.waiting)
        return can_match and not self.excluded.has_matched


@dataclass(frozen=True, slots=True)
class Selection:
    """The patterns as they were given. It is false if there are none: then all is selected."""

    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()

    @classmethod
    def of(cls, include: Patterns, exclude: Patterns) -> Self:
        """The selection with one pattern or several for each flag. Raises UsageError if a pattern
        is invalid, or if there are too many."""
        selection = cls(_as_tuple(include), _as_tuple(exclude))
        selection.top()
        return selection

    def __bool__(self) -> bool:
        return bool(self.include or self.exclude)

    def __str__(self) -> str:
        flags = (("--include", self.include), ("--exclude", self.exclude))
        return " ".join(f"{flag} {quoted(text)}" for flag, texts in flags for text in texts)

    def top(self) -> Match:
        """The match of the folder itself."""
        included = _compiled("--include", self.include)._replace(has_matched=not self.include)
        return Match(included, _compiled("--exclude", self.exclude))

    def matcher(self) -> Callable[[str, bool], bool]:
        """A function that says whether a path is selected, given whether it is that of a folder."""
        top = self.top()

        @lru_cache(maxsize=256)
        def match_of(folder: str) -> Match:
            match = top
            for name in folder.split("/") if folder else ():
                match = match.below(name, is_folder=True)
            return match

        def is_selected(path: str, is_folder: bool) -> bool:
            folder, _, name = path.rpartition("/")
            return match_of(folder).below(name, is_folder=is_folder).is_selected

        return is_selected

    def nothing_in(self, name: str) -> NotFoundError:
        """The error for a file or folder of which nothing is selected."""
        return NotFoundError(
            f"no file of {quoted(name)} is selected by {self}",
            hint="patterns are compared with the paths inside it, such as '*.json' or 'onnx/'",
        )


EVERYTHING = Selection()


class Unmatched:
    """Finds the patterns of a selection that match none of the paths it sees. They are mostly
    mistyped. It is false once all have matched."""

    def __init__(self, selection: Selection) -> None:
        flags = (("--include", selection.include), ("--exclude", selection.exclude))
        self._left = {
            (flag, pattern): Selection((pattern,)).matcher()
            for flag, patterns in flags
            for pattern in patterns
        }

    def __bool__(self) -> bool:
        return bool(self._left)

    def see(self, paths: Iterable[tuple[str, bool]]) -> Self:
        """Compare paths, each with whether it is that of a folder, until all patterns have
        matched."""
        for path, is_folder in paths if self._left else ():
            for key in [key for key, matches in self._left.items() if matches(path, is_folder)]:
                del self._left[key]
            if not self._left:
                break
        return self

    def warnings(self, name: str, *, has_seen_all: bool = True) -> tuple[str, ...]:
        """One line for each such pattern. `name` is that of the file or folder."""
        where = quoted(name) + (
            "" if has_seen_all else ", apart from the folders that are left out"
        )
        return tuple(
            f"{flag} {quoted(pattern)} matches nothing in {where}{_remedy(flag, pattern, name)}"
            for flag, pattern in self._left
        )


def _remedy(flag: str, pattern: str, name: str) -> str:
    """The hint for a common mistake, in parentheses; empty if the pattern shows none."""
    if "," in pattern and "{" not in pattern:
        return f" (a comma does not separate patterns: repeat {flag})"
    first, _, rest = pattern.removeprefix("./").lstrip("/").partition("/")
    if first == name and rest:
        return f" (paths begin inside the folder: write {quoted('/' + rest)})"
    return ""


def _as_tuple(patterns: Patterns) -> tuple[str, ...]:
    return (patterns,) if isinstance(patterns, str) else tuple(patterns or ())


@lru_cache(maxsize=16)
def _compiled(flag: str, patterns: tuple[str, ...]) -> _Progress:
    """The patterns of a flag before the first name. Raises UsageError if one is invalid."""
    steps: list[_Step] = []
    starts = []
    for pattern in _expanded(flag, patterns):
        starts.append(len(steps))
        steps += _steps_of(flag, pattern)
    known = tuple(steps)
    return _Progress(known, frozenset().union(*(_beginning_at(known, start) for start in starts)))


def _beginning_at(steps: tuple[_Step, ...], index: int) -> set[int]:
    """`**` may stand for no folder, so the step after it waits too."""
    return {index} if steps[index].matches is not None else {index, index + 1}


def _expanded(flag: str, patterns: tuple[str, ...]) -> list[str]:
    """One pattern for each alternative in braces."""
    done: list[str] = []
    left = list(patterns)
    while left:
        if len(done) + len(left) > PATTERNS_MAX:
            raise UsageError(f"{flag}: more than {PATTERNS_MAX} patterns", hint="use wildcards")
        pattern = left.pop()
        if len(pattern) > PATTERN_CHARS_MAX:
            raise UsageError(f"{flag}: a pattern has more than {PATTERN_CHARS_MAX} characters")
        if braces := _BRACES.search(pattern):
            before, after = pattern[: braces.start()], pattern[braces.end() :]
            left += (before + text + after for text in braces[1].split(","))
        else:
            done.append(pattern)
    return done


def _steps_of(flag: str, pattern: str) -> list[_Step]:
    """The steps of a pattern without braces. `**` is never the last, and never follows itself."""
    names = [name for name in pattern.split("/") if name not in ("", ".")]
    if not names or ".." in names:
        raise UsageError(
            f"{flag} {quoted(pattern)} names nothing inside a folder",
            hint="write a pattern such as '*.json' or 'onnx/'",
        )
    if "/" not in pattern.rstrip("/"):
        names.insert(0, "**")
    if names[-1] == "**":
        names.append("*")
    steps: list[_Step] = []
    for name in names:
        if name.startswith("**") and (not steps or steps[-1].matches is not None):
            steps.append(_Step(None))  # also for `**.jpg`, as rclone's users write it
        if name != "**":
            steps.append(_Step(re.compile(fnmatch.translate(name)).match))
    steps[-1] = steps[-1]._replace(is_last=True, needs_folder=pattern.endswith("/"))
    return steps
