"""Lines that strew adds to the TOML file of another program, and takes out again.

Each ends with a comment that marks it, so the file itself is the record of the change: there is no
copy that could become stale. All other lines stay as they are, with their line ends."""

from __future__ import annotations

import json
import tomllib
import zlib
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from strew.errors import ConfigurationError
from strew.mirrors.runtimes.files import RuntimeFiles
from strew.regexes import regex

MARK = "by strew mirror install"

_MIRROR = f"  # mirror, added {MARK}"
"""Ends the lines of the table that names the mirror."""
_ADDED = regex(rf"(?P<code>.*?)  # added {MARK} \((?P<sum>[0-9a-f]{{4}})\)(?P<end>\s*)")
"""Matches a line that strew has added outside the mirror's table. Its checksum shows whether
somebody has edited it."""
_REPLACED = f"# replaced {MARK}: "
_CREATED = regex(rf"# created {MARK} \(new folders: (?P<folders>[0-9]{{1,2}})\)\s*")

_LINE = regex(r"[^\n]*\n|[^\n]+")
_BARE_KEY = regex(r"[A-Za-z0-9_-]+")
_ADDRESS = regex(r"\"(?:https?://)?([^\"/]+:[0-9]+)[\"/]")

Table = tuple[str, ...]


class Statement(NamedTuple):
    """The header of a table, a key with its value, or a line with neither. `text` has its line
    ends; `key` is the first part of a key."""

    text: str
    table: Table
    key: str = ""
    is_header: bool = False

    @property
    def is_code(self) -> bool:
        return self.is_header or bool(self.key)


def parsed(files: RuntimeFiles, path: Path, text: str | None = None) -> dict[str, Any]:
    """The values in a file, or in a text for it; none if it is missing. Raises
    ConfigurationError if it is not TOML."""
    try:
        return tomllib.loads((files.text(path) or "") if text is None else text)
    except (ValueError, RecursionError) as error:
        raise ConfigurationError(
            f"{files.real(path)}: not valid TOML: {error}", hint="correct it; nothing was changed"
        ) from None


def table_at(values: Any, *keys: str) -> dict[str, Any]:
    """The table below these keys; empty if there is none."""
    for key in keys:
        values = values.get(key) if isinstance(values, dict) else None
    return values if isinstance(values, dict) else {}


def folded(table: Mapping[str, Any]) -> dict[str, Any]:
    """A table with its keys in lower case, as runtimes read them in any case. Of one key in several
    spellings, lists are joined, and true wins over false."""
    found: dict[str, Any] = {}
    for key, value in table.items():
        earlier = found.get(key.lower())
        is_joined = isinstance(earlier, list) and isinstance(value, list)
        found[key.lower()] = earlier + value if is_joined else earlier or value
    return found


def lines(header: str, values: Mapping[str, Any], *, is_mirror: bool = False) -> list[str]:
    """The marked lines of a table; without a header only its keys."""
    pairs = (
        f"{_key(key)} = {json.dumps(value, ensure_ascii=False)}" for key, value in values.items()
    )
    codes = [header, *(f"  {pair}" for pair in pairs)] if header else pairs
    return [code + (_MIRROR if is_mirror else f"  # added {MARK} ({_sum(code)})") for code in codes]


def header(table: Table) -> str:
    """The line that opens a table."""
    return f"[{'.'.join(map(_key, table))}]"


def prepend(files: RuntimeFiles, path: Path, added: list[str]) -> None:
    """Add keys and tables before the first table of a file."""
    old = _statements(files, path)
    at = next((number for number, statement in enumerate(old) if statement.is_header), len(old))
    at = max((number + 1 for number in range(at) if old[number].key), default=at)
    _insert(files, path, old, at, added)


def append(files: RuntimeFiles, path: Path, added: list[str]) -> None:
    """Add tables at the end of a file."""
    old = _statements(files, path)
    _insert(files, path, old, len(old), added)


def assign(files: RuntimeFiles, path: Path, table: Table, key: str, value: str) -> None:
    """Set a key of a table. A value that it has is kept in a comment."""
    old = _statements(files, path)
    inside = [number for number, statement in enumerate(old) if statement.table == table]
    if not inside:
        _insert(files, path, old, len(old), lines(header(table), {key: value}))
        return
    at = next((number for number in inside if old[number].key == key), inside[0])
    if old[at].key:
        old[at] = old[at]._replace(text=_commented(old[at].text, _REPLACED))
    _insert(files, path, old, at + 1, lines("", {key: value}))


def _insert(
    files: RuntimeFiles, path: Path, old: list[Statement], at: int, added: list[str]
) -> None:
    before, after = _text(old[:at]), _text(old[at:])
    end = "\r\n" if "\r\n" in before + after else "\n"
    if files.text(path) is None:
        before = f"# created {MARK} (new folders: {files.new_folders(path)}){end}"
    if before and not before.endswith("\n"):  # the file stays without a last line end
        text = before + end + end.join(added)
    else:
        text = before + end.join(added) + end + after
    try:
        tomllib.loads(text)
    except ValueError:
        raise ConfigurationError(
            f"{files.real(path)}: cannot add {added[0].partition('  #')[0].strip()} to it",
            hint="write its tables with [headers], not with braces or dotted keys",
        ) from None
    files.put(path, text)


def take_out(files: RuntimeFiles, path: Path) -> set[str]:
    """Remove the marked lines, and the file if it was created for them. Returns the HOST:PORT of
    the mirrors in them."""
    if not files.has(path, MARK) or MARK not in (files.text(path) or ""):  # or by another link
        return set()
    old = _statements(files, path)
    rest, mirrors = _without_mirrors(old)
    created = next(filter(None, (_CREATED.fullmatch(statement.text) for statement in rest)), None)
    rest = [statement for statement in rest if not _CREATED.fullmatch(statement.text)]
    if created and all(_is_added(statement) or statement.text.isspace() for statement in rest):
        files.delete(path, int(created["folders"]))
        return mirrors
    text = _restored("".join(_without_added(rest, keeps_top=created is not None)))
    if old and not old[-1].text.endswith("\n"):
        text = text.removesuffix("\n").removesuffix("\r")
    parsed(files, path, text)
    files.put(path, text)
    return mirrors


def _without_mirrors(statements: list[Statement]) -> tuple[list[Statement], set[str]]:
    """The statements without the tables of strew's mirrors, and the addresses of these mirrors.
    What others have added to a mirror's table becomes a comment: else a key such as `skip_verify`
    would apply to the table before it."""
    rest: list[Statement] = []
    addresses: set[str] = set()
    mirror: Table | None = None
    for statement in statements:
        is_marked = statement.text.rstrip().endswith(_MIRROR)
        if statement.is_header and not (mirror and _is_below(statement.table, mirror)):
            mirror = statement.table if is_marked else None
        if mirror and is_marked:
            if statement.is_header or statement.key == "location":
                addresses.update(_ADDRESS.findall(statement.text))
        elif mirror and statement.is_code:
            rest.append(Statement(_commented(statement.text, "# "), ()))
        else:
            rest.append(statement)
    return rest, addresses


def _without_added(statements: list[Statement], *, keeps_top: bool) -> Iterator[str]:
    """The lines of a file without those that strew has added. A table of strew in which others have
    written becomes theirs. So do the keys at the top of a file of strew, such as its version."""
    tables: list[list[Statement]] = [[]]
    for statement in statements:
        first = tables[-1][0] if tables[-1] else statement
        is_part = first.is_header and _is_added(first) and _is_below(statement.table, first.table)
        if statement.is_header and not is_part:
            tables.append([])
        tables[-1].append(statement)
    for number, table in enumerate(tables):
        is_edited = any(part.is_code and not _is_added(part) for part in table)
        is_kept = is_edited and _is_added(table[0]) if number else keeps_top
        for statement in table:
            if is_kept or not _is_added(statement):
                found = _ADDED.fullmatch(statement.text)
                yield found["code"] + found["end"] if found else statement.text


def _restored(text: str) -> str:
    """The text with the value that `assign` has replaced, unless somebody has set another."""
    restored = text.replace(_REPLACED, "")
    try:
        tomllib.loads(restored)
    except ValueError:
        return text.replace(_REPLACED, "# ")
    return restored


def _statements(files: RuntimeFiles, path: Path) -> list[Statement]:
    """Split a file into statements. A statement ends at the first line end up to which it is valid
    TOML."""
    parsed(files, path)
    found: list[Statement] = []
    table: Table = ()
    text = ""
    for line in _LINE.findall(files.text(path) or ""):
        text += line
        try:
            values: Any = tomllib.loads(text)
        except ValueError:
            continue
        if text.lstrip().startswith("["):
            table = ()
            while isinstance(values, dict) and values:
                ((key, values),) = values.items()
                table += (key,)
            found.append(Statement(text, table, is_header=True))
        else:
            found.append(Statement(text, table, next(iter(values), "")))
        text = ""
    return found


def _is_added(statement: Statement) -> bool:
    found = _ADDED.fullmatch(statement.text)
    return found is not None and found["sum"] == _sum(found["code"])


def _is_below(table: Table, other: Table) -> bool:
    return len(table) > len(other) and table[: len(other)] == other


def _commented(text: str, prefix: str) -> str:
    return "".join(prefix + line for line in _LINE.findall(text))


def _text(statements: Iterable[Statement]) -> str:
    return "".join(statement.text for statement in statements)


def _key(name: str) -> str:
    return name if _BARE_KEY.fullmatch(name) else json.dumps(name, ensure_ascii=False)


def _sum(code: str) -> str:
    return f"{zlib.crc32(code.strip().encode(errors='replace')) & 0xFFFF:04x}"
