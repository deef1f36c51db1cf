"""Which files of a folder are meant: the patterns of --include and --exclude.

A file is selected if it matches a pattern of `include`, or there is none, and no pattern of
`exclude`. Links and empty folders count as files; other folders come with what is selected in them.
strew.content.path_patterns says what one pattern means.

A pattern that matches a folder matches all that is in it. Patterns may come from another machine,
so a path is compared name by name with all of them at once, and nothing is tried twice.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import chain
from typing import NamedTuple, Union

from strew.content.path_patterns import Pattern, alternatives, parse_pattern
from strew.errors import NotFoundError, UsageError, quoted

PATTERNS_MAX = 256
"""Patterns of one flag, with each alternative in braces counted. Every file is compared with
all."""

Patterns = Union[str, Iterable[str], None]


class _Progress(NamedTuple):
    """How far the patterns of one flag have come along a path. `waiting` has those that can still
    match, each with the indexes of the steps that the next name is compared with."""

    waiting: tuple[tuple[Pattern, tuple[int, ...]], ...]
    has_matched: bool = False

    def files_among(self, names: list[str]) -> set[str]:
        """The names of files after which a pattern has matched."""
        matched = set(names if self.has_matched else ())
        for pattern, indexes in self.waiting:
            if len(pattern.steps) - 1 in indexes and not pattern.needs_folder:
                matched.update(filter(pattern.steps[-1].matches, names))
        return matched

    def after(self, name: str, *, is_folder: bool) -> _Progress:
        if self.has_matched:
            return self
        waiting = []
        for pattern, indexes in self.waiting:
            following: list[int] = []
            for index in indexes:
                step = pattern.steps[index]
                if step.is_at_any_depth:
                    following = [index]  # it can wait for all that the earlier steps could reach
                if not step.matches(name):
                    continue
                if index + 1 == len(pattern.steps):
                    if is_folder or not pattern.needs_folder:
                        return _Progress((), has_matched=True)
                elif pattern.steps[index + 1].is_at_any_depth:
                    following = [index + 1]
                else:
                    following.append(index + 1)
            if following:
                waiting.append((pattern, tuple(following)))
        return _Progress(tuple(waiting))


class Match(NamedTuple):
    """What a selection says about one path."""

    included: _Progress
    excluded: _Progress

    def below(self, name: str, *, is_folder: bool) -> Match:
        """The match for a name in this folder."""
        if not (self.included.waiting or self.excluded.waiting):
            return self
        return Match(
            self.included.after(name, is_folder=is_folder),
            self.excluded.after(name, is_folder=is_folder),
        )

    def of_folder(self, path: str) -> Match:
        """The match for a folder at a path below this one; '' is this one."""
        match = self
        for name in path.split("/") if path else ():
            match = match.below(name, is_folder=True)
        return match

    def selected_files(self, names: list[str]) -> list[str]:
        """Those of the files in this folder that are selected, as `below` tells one by one."""
        if not (self.included.waiting or self.excluded.waiting):
            return names if self.is_selected else []
        return list(self.included.files_among(names) - self.excluded.files_among(names))

    @property
    def is_selected(self) -> bool:
        return self.included.has_matched and not self.excluded.has_matched

    @property
    def may_contain(self) -> bool:
        """Whether anything in this folder can be selected."""
        can_match = self.included.has_matched or bool(self.included.waiting)
        return can_match and not self.excluded.has_matched


@dataclass(frozen=True)
class Selection:
    """The patterns of both flags. It is false if there are none: then all is selected."""

    include: tuple[str, ...] = ()
    exclude: tuple[str, ...] = ()
    folder: str = ""
    """The name of the folder. As in rsync, the path of an exclusion may begin with it."""

    @classmethod
    def of(cls, include: Patterns, exclude: Patterns) -> Selection:
        """The selection with one pattern or several for each flag. Raises UsageError if a pattern
        is invalid, or if there are too many."""
        selection = cls(_as_tuple(include), _as_tuple(exclude))
        selection.top()
        return selection

    def in_folder(self, name: str) -> Selection:
        """The same patterns for a folder with this name."""
        return replace(self, folder=name) if self.exclude else self

    def __bool__(self) -> bool:
        return bool(self.include or self.exclude)

    def __str__(self) -> str:
        flags = (("--include", self.include), ("--exclude", self.exclude))
        return " ".join(f"{flag} {quoted(text)}" for flag, texts in flags for text in texts)

    def top(self) -> Match:
        """The match of the folder itself."""
        included = _compiled("--include", self.include)._replace(has_matched=not self.include)
        return Match(included, _compiled("--exclude", self.exclude, self.folder))

    def matcher(self) -> Callable[[str, bool], bool]:
        """A function that says whether a path is selected, given whether it is that of a folder."""
        match_of = lru_cache(maxsize=256)(self.top().of_folder)

        def is_selected(path: str, is_folder: bool) -> bool:
            folder, _, name = path.rpartition("/")
            return match_of(folder).below(name, is_folder=is_folder).is_selected

        return is_selected

    def refuse_own_folder(self, show_paths: Callable[[Unmatched], object]) -> None:
        """Raises UsageError if an exclusion matches the folder itself, and none of the paths in it
        that `show_paths` compares. rsync would leave out the whole folder."""
        for text in chain.from_iterable(map(alternatives, self.exclude if self.folder else ())):
            first, *others = parse_pattern(text, excludes=True).steps
            if others or text.startswith("./") or not first.matches(self.folder):
                continue
            show_paths(unmatched := Unmatched(Selection((), (text,))))
            if unmatched:
                inside = "./" + "**/" * first.is_at_any_depth + text.lstrip("/")
                raise UsageError(
                    f"--exclude {quoted(text)} matches the folder {quoted(self.folder)} itself, "
                    "and nothing in it",
                    hint=f"leave the pattern out, or write {quoted(inside)} for paths inside it",
                )

    def nothing_in(self, name: str) -> NotFoundError:
        """The error for a file or folder of which nothing is selected."""
        return NotFoundError(
            f"no file of {quoted(name)} is selected by {self}",
            hint="patterns are compared with the paths inside it, such as '*.json' or 'onnx/'",
        )


EVERYTHING = Selection()

NOTHING = Match(_Progress(()), _Progress((), has_matched=True))
"""The match of a path that is left out."""


class Unmatched:
    """Finds the patterns of a selection that match none of the paths it sees. They are mostly
    mistyped. It is false once all have matched."""

    def __init__(self, selection: Selection) -> None:
        flags = (("--include", selection.include), ("--exclude", selection.exclude))
        self._alone = {
            (flag, pattern): Selection((pattern,))
            if flag == "--include"
            else Selection((), (pattern,), selection.folder)
            for flag, patterns in flags
            for pattern in patterns
        }
        self._left = {key: alone.matcher() for key, alone in self._alone.items()}

    def __bool__(self) -> bool:
        return bool(self._left)

    def see(self, paths: Iterable[tuple[str, bool]]) -> Unmatched:
        """Compare paths, each with whether it is that of a folder, until all patterns have
        matched."""
        for path, is_folder in paths if self._left else ():
            for key, is_selected in list(self._left.items()):
                if is_selected(path, is_folder) == (key[0] == "--include"):
                    del self._left[key]
            if not self._left:
                break
        return self

    def see_files(self, folder: str, names: list[str]) -> None:
        """Like `see`, for files in one folder."""
        for key in list(self._left):
            count = len(self._alone[key].top().of_folder(folder).selected_files(names))
            if count != (0 if key[0] == "--include" else len(names)):
                del self._left[key]

    def warnings(self, name: str, *, has_seen_all: bool = True) -> tuple[str, ...]:
        """One line for each pattern that has matched nothing. `name` is that of the file or
        folder."""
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
    if first == name and rest and (flag == "--include" or pattern.startswith("./")):
        return f" (paths begin inside the folder: write {quoted('/' + rest)})"
    if flag == "--include" and rest.strip("/") and not pattern.startswith(("/", "./", "**")):
        return f" (it is a path from the top: for any folder, write {quoted('**/' + pattern)})"
    return ""


def _as_tuple(patterns: Patterns) -> tuple[str, ...]:
    return (patterns,) if isinstance(patterns, str) else tuple(patterns or ())


@lru_cache(maxsize=16)
def _compiled(flag: str, patterns: tuple[str, ...], folder: str = "") -> _Progress:
    """The patterns of a flag before the first name. Raises UsageError if one is invalid."""
    waiting: list[tuple[Pattern, tuple[int, ...]]] = []
    for given in patterns:
        try:
            for text in alternatives(given):
                pattern = parse_pattern(text, excludes=flag == "--exclude")
                may_name_it = folder and len(pattern.steps) > 1 and not text.startswith("./")
                names_it = may_name_it and pattern.steps[0].matches(folder)
                waiting.append((pattern, (0, 1) if names_it else (0,)))
                if len(waiting) > PATTERNS_MAX:
                    break
        except UsageError as error:
            raise UsageError(f"{flag} {quoted(given)} {error.message}", hint=error.hint) from None
        if len(waiting) > PATTERNS_MAX:
            raise UsageError(f"{flag}: more than {PATTERNS_MAX} patterns", hint="use wildcards")
    return _Progress(tuple(waiting))
