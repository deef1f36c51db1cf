"""Reads the file of --hosts: a list of hosts, or an Ansible inventory.

Many tools have such files, and the same line can mean different things to them: `a b` is two hosts
to LSF, a host and its user to pssh, and an address and its name in /etc/hosts. A line that could
mean other hosts or logins than strew would take is refused.
"""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Final

from strew.client.copy.hosts import PORT_REMEDY, split_patterns, unique
from strew.client.copy.inventory import SECTION, Inventory, LineError, split_words
from strew.errors import UsageError, quoted
from strew.regexes import regex
from strew.store.system.textfile import decode_text

FILE_BYTES_MAX: Final = 4 << 20
LINE_CHARS_MAX: Final = 256 << 10

_ONE_ON_A_LINE: Final = "write only one host on each line, with its user as USER@HOST"

_ANSIBLE = regex(r"(?i)[^#]*\sansible_\w+\s*=")
_GRID_ENGINE = regex(r"(\S+)\s+[0-9]+\s+[^\s@]+@\S+\s+(?:UNDEFINED|<NULL>|[0-9,:-]+)")
"""A line of $PE_HOSTFILE: the host, its slots, the queue and the processors."""

_OTHER_FORMATS: Final = {
    re.compile(r"""---.*|-\s.*|[\w."'-]+:(\s.*)?|[{\[]|\{.*|\[\s*["{].*"""): (
        "this is YAML or JSON",
        "give an inventory in INI format, or one host on each line",
    ),
    re.compile(r"(?i:host|hostname|match|include)(\s*=|\s+(?!\S+=)[^\s#]).*"): (
        "this is a configuration of ssh, or the header of a table",
        "list only the hosts, one on each line; ~/.ssh/config applies to them",
    ),
    re.compile(r"[^\s:#]+:[0-9]+(\s.*)?"): (
        "a host has no port, and the number could also count processes",
        f"remove it; for a port, {PORT_REMEDY}",
    ),
}
_HEADER = regex(
    r"(?i)hosts?|(host|node|server|machine|computer)[_-]?(names?|list)|name|fqdn|ip"
    r"|(ip[_-]?)?addr(ess)?"
)
_LOGIN = regex(r"(?i)user([_-]?name)?|login|port|host(name)?|ip|addr(ess)?")
"""Attributes that say how a host is reached, such as Open MPI's `username` and `port`."""


def read_hosts(path: Path, warn: Callable[[str], None], group: str | None = None) -> list[str]:
    """The hosts in a file, from any editor, or those of one `group` of an inventory. `warn` is told
    of variables that are not applied. Raises UsageError."""
    lines = _lines_of(path)
    hosts = {number: line for number, line in lines.items() if line[0] not in "#;"}
    is_inventory = any(SECTION.fullmatch(line) or _ANSIBLE.match(line) for line in hosts.values())
    if group is not None and not is_inventory:
        raise UsageError(
            f"{str(path)!r} has no groups", hint="--group is for an Ansible inventory in INI format"
        )
    inventory, number = Inventory(), 0
    listing = _Listing(is_table=path.suffix.lower() in (".csv", ".tsv"))
    try:
        for number, line in (hosts if is_inventory else lines).items():
            if is_inventory:
                inventory.add(line, number)
            else:
                for pattern in listing.patterns_in(line):
                    inventory.add_hosts(pattern)
        number = 0
        if group is not None:
            inventory.narrow_to(group)
        logins = unique(inventory.logins(lambda text: warn(f"{path}: {text}")))
    except LineError as fault:
        raise _at(path, fault.line, fault.error) from None
    except UsageError as error:
        raise _at(path, number, error) from None
    if not logins:
        raise UsageError(f"{str(path)!r} lists no host", hint="write one host on each line")
    inventory.check_files_beside(path.parent, warn)
    return logins


def _at(path: Path, line: int, error: UsageError) -> UsageError:
    """Add the file and the line to an error. Line 0 stands for the whole file."""
    location = f"{path}, line {line}" if line else path
    return UsageError(f"{location}: {error.message}", hint=error.hint)


def _lines_of(path: Path) -> dict[int, str]:
    """The lines that are not empty, by their numbers."""
    try:
        with path.open("rb") as file:
            raw = file.read(FILE_BYTES_MAX + 1)
        if len(raw) > FILE_BYTES_MAX:
            raise UsageError(f"{str(path)!r} is too large for a list of hosts")
        lines = decode_text(raw, path, UsageError).split("\n")
    except OSError as error:
        raise UsageError(
            f"{str(path)!r}: {error.strerror}", hint="it lists one host on each line"
        ) from None
    for number, line in enumerate(lines, 1):
        if len(line) > LINE_CHARS_MAX:
            raise _at(path, number, UsageError("it is too long", hint=_ONE_ON_A_LINE))
    return {number: line for number, line in enumerate(map(str.strip, lines), 1) if line}


class _Listing:
    """Reads the lines of a file that is no inventory. Several hosts on a line must be told from the
    columns of a table."""

    def __init__(self, *, is_table: bool) -> None:
        self._is_table = is_table
        self._seen: set[str] = set()
        self._has_hosts = False
        self._has_mixed_line = False

    def patterns_in(self, line: str) -> list[str]:
        """The patterns of hosts in a line. Empty for a line that was seen before: PBS repeats a
        host for each of its processors. Raises UsageError."""
        if line.startswith("#include"):
            raise UsageError("strew does not follow pdsh's #include", hint="join the files")
        if line[0] in "#;" or line in self._seen:
            return []
        self._seen.add(line)
        if grid := _GRID_ENGINE.fullmatch(line):
            return [grid[1]]
        for form, (message, hint) in _OTHER_FORMATS.items():
            if form.fullmatch(line):
                raise UsageError(message, hint=hint)
        text = " ".join(_before_attributes(split_words(line.replace("\\", "\\\\"))))
        if ";" in text:
            raise UsageError("a semicolon is inside the line", hint=_ONE_ON_A_LINE)
        patterns = split_patterns(text)
        if not self._has_hosts and (header := next(filter(_HEADER.fullmatch, patterns), None)):
            raise UsageError(
                f"{quoted(header)} looks like the header of a table",
                hint="remove that line; if it is a host, name it in HOSTS:FOLDER",
            )
        self._has_hosts |= bool(patterns)
        self._refuse_columns(text, patterns)
        return patterns

    def _refuse_columns(self, text: str, patterns: list[str]) -> None:
        """Raise UsageError if a line may be a row of a table. Names that differ only in their
        numbers are hosts. Others need commas, and two such lines are a table."""
        if number := next(filter(str.isdecimal, patterns), None):
            raise UsageError(f"{quoted(number)} is a number, not a host", hint=_ONE_ON_A_LINE)
        is_mixed = len({re.sub(r"(\[[^\[\]]*\]|[0-9])+", "0", each) for each in patterns}) > 1
        if (self._is_table and len(patterns) > 1) or (is_mixed and self._has_mixed_line):
            raise UsageError(
                "the file looks like a table with several columns", hint=_ONE_ON_A_LINE
            )
        if is_mixed and len(split_patterns(re.sub(r" ?, ?", "_", text))) > 1:
            raise UsageError(
                "the second word could be a host, a user or another name of the first",
                hint=_ONE_ON_A_LINE,
            )
        self._has_mixed_line |= is_mixed


def _before_attributes(words: list[str]) -> list[str]:
    """The words of a line without MPI's `slots=8` and PBS's `np=8`. Raises UsageError if more than
    such attributes follows, or if one is about the login."""
    if not any("=" in word for word in words):
        return words
    words = re.sub(r" ?= ?", "=", " ".join("_".join(word.split()) for word in words)).split()
    count = next(index for index, word in enumerate(words) if "=" in word)
    if count == 0:
        raise UsageError("it does not begin with a host", hint=_ONE_ON_A_LINE)
    for word in words[count:]:
        if not (attribute := re.match(r"([A-Za-z_][\w-]*)=", word)):
            raise UsageError("only NAME=VALUE can follow the host", hint=_ONE_ON_A_LINE)
        if _LOGIN.fullmatch(attribute[1]):
            raise UsageError(
                f"strew does not apply {attribute[0]}",
                hint="write ansible_host=, ansible_user= or ansible_port=",
            )
    return words[:count]
