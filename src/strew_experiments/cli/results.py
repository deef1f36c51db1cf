"""Shared by `strew sim`, `lab` and `demo`: lists of names, tables and pictures of results."""

import difflib
from collections.abc import Collection, Iterable
from pathlib import Path
from typing import Protocol

from strew.cli.terminal.output import Output
from strew.cli.terminal.tables import table
from strew.errors import IntegrityError, UsageError

ALL = "all"


class Measured(Protocol):
    """A result with the number of nodes, and of those with a correct copy."""

    @property
    def nodes(self) -> int: ...

    @property
    def verified(self) -> int: ...


def parse_names(kind: str, words: str, known: Collection[str]) -> list[str]:
    """Split comma-separated names. UsageError for one that is not `known`."""
    names = list(dict.fromkeys(word.strip() for word in words.split(",")))
    for name in names:
        if name not in known:
            similar = difflib.get_close_matches(name, known, n=1)
            hint = f"did you mean {similar[0]!r}?" if similar else f"choose from {', '.join(known)}"
            raise UsageError(f"unknown {kind} {name[:40]!r}", hint=hint)
    return names


def write_picture(flag: str, path: str, svg: str, out: Output) -> None:
    """Write an SVG file. Failures are only warnings, so that the results are still printed."""
    try:
        Path(path).write_text(svg, "utf-8")
    except OSError as error:
        out.warn(f"{flag} {path!r}: {error.strerror}")


def print_table(
    rows: list[tuple[str, ...]], out: Output, right: frozenset[int] = frozenset()
) -> None:
    """Print an empty line and a table; see `table`."""
    out.line()
    for line in table(rows, right=right):
        out.line(line)


def exit_code_of(results: Iterable[Measured], out: Output) -> int:
    """0, or 4 with an error message if a copy differs from the original."""
    wrong = sum(result.nodes - result.verified for result in results)
    if not wrong:
        return 0
    out.error(IntegrityError.code, f"{wrong} copies differ from the original file")
    return IntegrityError.exit_code
