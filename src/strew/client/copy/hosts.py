"""The hosts of a copy: patterns such as `gpu[01-16],db`, and files that list them.

The patterns are those of Slurm, pdsh and ClusterShell. A range may also be written as in Ansible's
inventories, `gpu[01:16]`.
"""

import ipaddress
import itertools
import math
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from strew.errors import UsageError, quoted
from strew.store.system.textfile import decode_text

HOSTS_MAX: Final = 10_000
"""As many as an origin plans with (strew.swarm.planner). More are a mistake in a range."""

FILE_BYTES_MAX: Final = 4 << 20

_FORM: Final = "write HOSTS:FOLDER, such as 'gpu[1-16],db:/models'"

_DESTINATION = re.compile(r"((?:[^:/\[\]]|\[[^\[\]/]*\])*):(.*)", re.DOTALL)
_PATTERN = re.compile(r"(?:[^\s,\[\]]|\[[^\[\]]*\])+|[\[\]]")
_BRACKETS = re.compile(r"\[([^\[\]]*)\]")
_RANGE = re.compile(r"([0-9]{1,9})(?:[-:]([0-9]{1,9}))?")
_HOST = re.compile(r"(?:\w[\w.+@\\-]*@)?\w[\w.-]*", re.ASCII)
"""Never begins with a hyphen, which the remote shell would take for a flag."""

_SECTION = re.compile(r"\[[A-Za-z_][\w-]*(:vars|:children)?\]")
_ATTRIBUTE = re.compile(r"(?<!\S)[\w-]+\s*=.*")


class Destination(NamedTuple):
    """The last argument of `strew cp`. `hosts` may be empty."""

    hosts: list[str]
    folder: str


def parse_destination(text: str) -> Destination:
    """Read HOSTS:FOLDER. As with scp, a missing folder is the home folder. Raises UsageError."""
    found = _DESTINATION.fullmatch(text)
    if found is None or found[2].startswith("//"):
        raise UsageError(f"{quoted(text)} is not a folder on other hosts", hint=_FORM)
    if "\0" in found[2] or re.search(r",[^/,:]+:", found[2]):
        raise UsageError(f"{quoted(text)}: all hosts have the same folder", hint=_FORM)
    return Destination(expand_hosts(found[1]), found[2] or ".")


def expand_hosts(text: str) -> list[str]:
    """The hosts of patterns separated by commas or blanks, each once. Raises UsageError."""
    return unique(host for pattern in _PATTERN.findall(text) for host in _expand(pattern))


def unique(hosts: Iterable[str]) -> list[str]:
    """Each host once, in order. Raises UsageError if there are too many."""
    found: dict[str, None] = {}
    for host in hosts:
        found[host] = None
        if len(found) > HOSTS_MAX:
            raise UsageError(f"more than {HOSTS_MAX} hosts", hint="copy to them in several runs")
    return list(found)


def _expand(pattern: str) -> Iterator[str]:
    user, at, name = pattern.rpartition("@")
    if _is_ipv6(name.removeprefix("[").removesuffix("]")) and _HOST.fullmatch(f"{user}{at}host"):
        yield f"{user}{at}{name.strip('[]')}"
        return
    parts = _BRACKETS.split(pattern)  # every second one was in brackets
    choices = [_numbers(part, pattern) if place % 2 else [part] for place, part in enumerate(parts)]
    if math.prod(map(len, choices)) > HOSTS_MAX:
        raise UsageError(f"{quoted(pattern)} has more than {HOSTS_MAX} hosts")
    for host in map("".join, itertools.product(*choices)):
        if re.fullmatch(r"[^:]+:[0-9]+", host):
            raise UsageError(
                f"{quoted(host)}: a host has no port",
                hint="set the port in ~/.ssh/config, or give --rsh 'ssh -p PORT'",
            )
        if not _HOST.fullmatch(host):
            raise UsageError(
                f"{quoted(pattern)} is not a host", hint="write such as db, me@db or gpu[01-16]"
            )
        yield host


def _is_ipv6(text: str) -> bool:
    try:
        ipaddress.IPv6Address(text)
    except ValueError:
        return False
    return True


def _numbers(ranges: str, pattern: str) -> list[str]:
    """The numbers of `01-03,7`, as wide as the first of their range."""
    numbers: list[str] = []
    for text in ranges.split(","):
        found = _RANGE.fullmatch(text.strip())
        if found is None or int(found[2] or found[1]) < int(found[1]):
            raise UsageError(
                f"{quoted(pattern)}: {quoted(text)} is not a range of numbers",
                hint="write such as gpu[1-4,7]",
            )
        span = range(int(found[1]), int(found[2] or found[1]) + 1)
        if len(numbers) + len(span) > HOSTS_MAX:
            raise UsageError(f"{quoted(pattern)} has more than {HOSTS_MAX} hosts")
        numbers += (str(number).zfill(len(found[1])) for number in span)
    return numbers


def read_hosts(path: Path) -> list[str]:
    """The hosts in a file, from any editor. Comments are ignored, and so are the `slots=8` of MPI's
    host files, and the groups and variables of Ansible's. Raises UsageError."""
    try:
        with path.open("rb") as file:
            raw = file.read(FILE_BYTES_MAX + 1)
        if len(raw) > FILE_BYTES_MAX:
            raise UsageError(f"{str(path)!r} is too large for a list of hosts")
        lines = decode_text(raw).split("\n")
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", None) or "not a text file"
        raise UsageError(
            f"{str(path)!r}: {reason}", hint="it lists one host on each line"
        ) from None
    hosts = unique(_hosts_in(lines, path))
    if not hosts:
        raise UsageError(f"{str(path)!r} lists no host", hint="write one host on each line")
    return hosts


def _hosts_in(lines: Iterable[str], path: Path) -> Iterator[str]:
    lists_hosts = True
    for number, whole in enumerate(lines, 1):
        line = re.split("[#;]", whole, maxsplit=1)[0].strip()
        if section := _SECTION.fullmatch(line):
            lists_hosts = section[1] is None
        elif lists_hosts:
            try:
                yield from expand_hosts(_ATTRIBUTE.sub("", line).replace('"', ""))
            except UsageError as error:
                raise UsageError(
                    f"{path}, line {number}: {error.message}", hint=error.hint
                ) from None
