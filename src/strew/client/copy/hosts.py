"""The hosts of a copy: patterns such as `gpu[01-16],db`, and files that list them.

The patterns are those of Slurm, pdsh and ClusterShell. A range may also be written as in Ansible's
inventories, `gpu[01:16]`.
"""

import graphlib
import ipaddress
import itertools
import math
import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from strew.content.reference import Address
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

_SECTION = re.compile(r"\[([A-Za-z_][\w-]*)(:vars|:children)?\]")
_ATTRIBUTE = re.compile(r"(?<!\S)[\w-]+\s*=.*")
_VARIABLE = re.compile(r"""(?<!\S)([\w-]+)\s*=\s*("[^"]*"|'[^']*'|\S*)""")
_LOGIN = re.compile(r"ansible_(?:ssh_)?(host|user|port)")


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
    host files. Of Ansible's variables, those for the address, the user and the port count.
    Raises UsageError."""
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
    hosts = unique(_Inventory(lines, path).logins())
    if not hosts:
        raise UsageError(f"{str(path)!r} lists no host", hint="write one host on each line")
    return hosts


class _Inventory:
    """The hosts of a file, with the groups and variables of an Ansible inventory in INI format.
    Raises UsageError if a line is invalid."""

    def __init__(self, lines: Iterable[str], path: Path) -> None:
        self._path = path
        self._hosts: dict[str, dict[str, str]] = {}
        """Each host's own variables."""
        self._groups_of: dict[str, set[str]] = defaultdict(set)
        self._parents: dict[str, set[str]] = defaultdict(set)
        self._variables: dict[str, dict[str, str]] = defaultdict(dict)
        group, kind = "ungrouped", None
        for number, whole in enumerate(lines, 1):
            line = re.split("[#;]", whole, maxsplit=1)[0].strip()
            if section := _SECTION.fullmatch(line):
                group, kind = section.groups()
            elif kind == ":vars":
                self._variables[group] |= _login_variables(line)
            elif kind == ":children":
                self._parents[line].add(group)
            else:
                try:
                    self._add(line, group)
                except UsageError as error:
                    raise UsageError(
                        f"{path}, line {number}: {error.message}", hint=error.hint
                    ) from None

    def _add(self, line: str, group: str) -> None:
        variables = _login_variables(line)
        for host in expand_hosts(_ATTRIBUTE.sub("", line).replace('"', "")):
            self._hosts.setdefault(host, {}).update(variables)
            self._groups_of[host].add(group)
        if len(self._hosts) > HOSTS_MAX:
            raise UsageError(f"more than {HOSTS_MAX} hosts", hint="copy to them in several runs")

    def logins(self) -> Iterator[str]:
        """Each host as ssh takes it. As in Ansible, its own variables count first, then those of
        the deepest group, then those of the group that is last by name."""
        ranked = self._ranked()
        for host, own in self._hosts.items():
            inherited = sorted(each for group in self._groups_of[host] for each in ranked[group])
            variables = self._variables["all"] | {key: value for *_, key, value in inherited} | own
            try:
                yield _login(host, variables)
            except UsageError as error:
                raise UsageError(
                    f"{self._path}, host {host}: {error.message}", hint=error.hint
                ) from None

    def _ranked(self) -> dict[str, list[tuple[int, str, str, str]]]:
        """The variables that count for each group, each after the depth and the name of the group
        that sets it."""
        graph = {group: set[str]() for group in self._variables} | self._parents
        try:
            order = list(graphlib.TopologicalSorter(graph).static_order())
        except graphlib.CycleError as error:
            raise UsageError(f"{self._path}: group {error.args[1][0]} contains itself") from None
        depths: dict[str, int] = {}
        ranked: dict[str, list[tuple[int, str, str, str]]] = defaultdict(list)
        for group in order:
            parents = graph.get(group, ())
            depths[group] = max((depths[each] for each in parents), default=0) + (group != "all")
            found = [(depths[group], group, *pair) for pair in self._variables[group].items()]
            found += (each for parent in parents for each in ranked[parent])
            ranked[group] = list({each[2]: each for each in sorted(found)}.values())
        return ranked


def _login_variables(line: str) -> dict[str, str]:
    """The values that a line gives for `host`, `user` and `port`."""
    pairs = ((_LOGIN.fullmatch(name), value) for name, value in _VARIABLE.findall(line))
    return {name[1]: value.strip("\"'") for name, value in pairs if name}


def _login(host: str, variables: dict[str, str]) -> str:
    """A host with its variables applied. Only a URL can tell ssh a port. Raises UsageError if a
    value is invalid."""
    user, _, name = host.rpartition("@")
    user, name = variables.get("user", user), variables.get("host", name)
    before, port = f"{user}@" if user else "", variables.get("port")
    if not _HOST.fullmatch(before + ("host" if _is_ipv6(name) else name)):
        raise UsageError(
            f"{quoted(before + name)} is not a host", hint="write values without templates"
        )
    if port is None:
        return before + name
    if not re.fullmatch(r"[0-9]{1,5}", port):
        raise UsageError(f"{quoted(port)} is not a port", hint="write values without templates")
    return f"ssh://{before}{Address(name, int(port))}"
