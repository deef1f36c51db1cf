"""Reads an Ansible inventory in INI format, and says how to log in to each of its hosts.

The rules are those of Ansible's plugin `ini`. The variables for the address, the user and the port
are applied. Any other that may lead to another machine is refused, and the remaining variables
about logins give a warning. No message repeats a value that may be a password.
"""

import graphlib
import re
import shlex
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final, NamedTuple

from strew.client.copy.hosts import check_count, expand_hosts, is_host
from strew.client.output.text import first_few
from strew.content.reference import Address
from strew.errors import UsageError, quoted
from strew.regexes import regex
from strew.store.system.textfile import decode_text

SECTION: Final = regex(r"""\[([^:\]\s,"']+)(?::([a-zA-Z]\w*))?\]\s*(?:#.*)?""")

_GROUP = regex(r"([^:\]\s#]+)\s*(?:#.*)?")
_WITH_PORT = regex(r"((?:[^:\[\]]|\[[^\[\]]*+\])++):([0-9]+)")
_VALUE = regex(r"""(?:"([^"]*)"|'([^']*)'|(.*?))(?:(?<!\s)\s++#.*)?""")

_LOGIN = regex(r"ansible_(?:(?:ssh_|paramiko_)?(?:host|user|port)|connection)")
"""The variables that say which machine is reached, and as which user."""
_ARGUMENTS = regex(r"ansible_(?:ssh_(?:common_|extra_)?args|paramiko_proxy_command)")
_REDIRECTS = regex(
    r"""(?:^|[\s"'])-[46AaCfGgKkMNnqsTtVvXxYy]*[FJlpS]|\{\{"""
    r"""|-o\s*+["']?(?i:proxy\w+|hostname|user|port|canonical\w+)\b"""
)
"""The options of ssh that choose the machine or the user, and templates, which may hide them."""
_UNAPPLIED = regex(
    r"ansible_(?:become|become_user|sudo|ssh_executable|(?:ssh_)?(?:private_key_file|pass|password))"
)
_NAME = regex(r"""\b(ansible_\w++)["']?[ \t]*+:""")
"""A variable in a line of YAML or JSON."""

_BY_SSH: Final = ("ssh", "smart", "paramiko", "paramiko_ssh")
_THIS_MACHINE: Final = ("localhost", "127.0.0.1", "::1")
_OFF: Final = ("", "0", "false", "no", "off")
_PRIORITY: Final = "ansible_group_priority"


class _Value(NamedTuple):
    text: str
    line: int


_Variables = dict[str, _Value]
_Rank = tuple[int, int, str]
"""The depth, the priority and the name of a group. The variables of the highest count."""


class LineError(Exception):
    """A fault that was found after its line was read."""

    def __init__(self, line: int, message: str, hint: str) -> None:
        self.line = line
        self.error = UsageError(message, hint=hint)


class Inventory:
    """Takes the lines of one file, and then tells the logins."""

    def __init__(self) -> None:
        self._section = ("ungrouped", "hosts")
        self._mentions = 0
        self._ignored: list[str] = []
        self._hosts: dict[str, _Variables] = {}
        self._groups_of: dict[str, set[str]] = defaultdict(set)
        self._parents: dict[str, set[str]] = {"all": set(), "ungrouped": set()}
        """The parents of each group that is declared, or is named as a child."""
        self._declared = {"all", "ungrouped"}
        self._named: dict[str, int] = {}
        """The first line that refers to each group."""
        self._variables: dict[str, _Variables] = defaultdict(dict)

    def add(self, line: str, number: int) -> None:
        """Take a line that is neither empty nor a comment. Raises UsageError if it is invalid."""
        group, kind = self._section
        if section := SECTION.fullmatch(line):
            group, kind = self._section = section[1], section[2] or "hosts"
            if kind not in ("hosts", "children", "vars"):
                raise UsageError(f"unknown section {quoted(kind)}", hint="use :vars or :children")
            self._parents.setdefault(group, set())
            self._named.setdefault(group, number)
            if kind != "vars":
                self._declared.add(group)
        elif kind == "vars":
            name, equals, text = line.partition("=")
            if not equals:
                raise UsageError("it sets no variable", hint="write NAME=VALUE, or begin a [group]")
            self._variables[group] |= _variable(name.strip(), text.strip(), number)
        elif kind == "children":
            if not (child := _GROUP.fullmatch(line)):
                raise UsageError("it is not the name of a group", hint="write one on each line")
            self._parents.setdefault(child[1], set()).add(group)
            self._named.setdefault(child[1], number)
        else:
            self._add_line_of_hosts(line, number, group)

    def _add_line_of_hosts(self, line: str, number: int, group: str) -> None:
        pattern, *words = split_words(line)
        variables: _Variables = {}
        for column, word in enumerate(words, 2):
            name, equals, text = word.partition("=")
            if not equals:
                raise UsageError(
                    f"word {column} is not NAME=VALUE",
                    hint="write one host on each line, values with blanks in quotes, and # before "
                    "a comment",
                )
            variables |= _variable(name, text, number)
        port = None
        if with_port := _WITH_PORT.fullmatch(pattern):
            pattern, port = with_port[1], _Value(with_port[2], number)
        for host, is_new in self.add_hosts(pattern, group).items():
            if port and is_new:  # as in Ansible, it counts only where the host is first named
                self._hosts[host]["ansible_port"] = port
            elif port and port.text != self._hosts[host].get("ansible_port", ("",))[0]:
                self._ignored.append(f"port {port.text} of {host} (line {number})")
            for name in filter(_LOGIN.fullmatch, variables.keys() & self._hosts[host].keys()):
                if (before := self._hosts[host][name]).text != variables[name].text:
                    self._ignored.append(f"{name} of {host} (line {before.line})")
            self._hosts[host] |= variables

    def add_hosts(self, pattern: str, group: str = "ungrouped") -> dict[str, bool]:
        """Add the hosts of a pattern to a group. Returns them, each with whether it is new. Raises
        UsageError."""
        hosts = {host: host not in self._hosts for host in expand_hosts(pattern)}
        for host in hosts:
            self._hosts.setdefault(host, {})
            self._groups_of[host].add(group)
        self._mentions += len(hosts)
        check_count(len(self._hosts), self._mentions)
        return hosts

    def narrow_to(self, group: str) -> None:
        """Forget the hosts that are neither in a group nor in its children. Raises UsageError if
        the group is unknown, or none is left."""
        if group not in self._declared:
            known = first_few(sorted(self._declared - {"all", "ungrouped"}) or ["all"], 10)
            raise UsageError(f"there is no group {quoted(group)}", hint=f"name one of {known}")
        children: dict[str, set[str]] = defaultdict(set)
        for child, parents in self._parents.items():
            for parent in parents:
                children[parent].add(child)
        inside = _closure({group}, children)
        if group != "all":
            kept = (host for host in self._hosts if self._own_groups(host) & inside)
            self._hosts = {host: self._hosts[host] for host in kept}
        if not self._hosts:
            raise UsageError(f"group {quoted(group)} has no host", hint="name another group")

    def _own_groups(self, host: str) -> set[str]:
        """The groups that name a host themselves."""
        return self._groups_of[host] - {"all", "ungrouped"} or {"ungrouped"}

    def logins(self, warn: Callable[[str], None]) -> list[str]:
        """Each host as ssh takes it. Its own variables count first, then those of its groups by
        their rank. Raises LineError."""
        inherited = self._inherited()
        logins, unapplied = [], dict[str, int]()
        for host, own in self._hosts.items():
            ranked = sorted(each for group in self._own_groups(host) for each in inherited[group])
            variables = {name: value for _, name, value in ranked} | own
            logins.append(_login(host, variables))
            for name, value in variables.items():
                if not _LOGIN.fullmatch(name) and value.text.lower() not in _OFF:
                    unapplied.setdefault(name, value.line)
        if unapplied:
            warn(_warning([f"{name} (line {line})" for name, line in unapplied.items()]))
        if self._ignored:
            warn(
                "as in Ansible, lines with the same name are one host, so these do not count: "
                f"{first_few(self._ignored, 3)} (give each machine a name of its own)"
            )
        return logins

    def _inherited(self) -> dict[str, list[tuple[_Rank, str, _Value]]]:
        """The variables that count for each group, after the rank of the group that sets each."""
        for group, line in self._named.items():
            if group not in self._declared:
                raise LineError(line, f"there is no group {quoted(group)}", "check its spelling")
        graph = {group: parents or {"all"} - {group} for group, parents in self._parents.items()}
        try:
            order = list(graphlib.TopologicalSorter(graph).static_order())
        except graphlib.CycleError as error:
            group = next(each for each in error.args[1] if each in self._named)
            message = f"group {quoted(group)} contains itself"
            raise LineError(self._named[group], message, "check its :children") from None
        depths: dict[str, int] = {}
        inherited: dict[str, list[tuple[_Rank, str, _Value]]] = {}
        for group in order:
            depths[group] = max((depths[parent] + 1 for parent in graph[group]), default=0)
            own = dict(self._variables[group])
            priority = own.pop(_PRIORITY, _Value("1", 0))
            if not re.fullmatch(r"-?[0-9]{1,9}", priority.text):
                raise LineError(priority.line, f"{_PRIORITY} is not a number", "write such as 10")
            found = [((depths[group], int(priority.text), group), *pair) for pair in own.items()]
            found += (each for parent in graph[group] for each in inherited[parent])
            inherited[group] = list({each[1]: each for each in sorted(found)}.values())
        return inherited

    def check_files_beside(self, folder: Path, warn: Callable[[str], None]) -> None:
        """Ansible also takes variables from the folders group_vars and host_vars. Raises UsageError
        if they say how to reach a host, since strew reads no YAML."""
        unapplied = []
        for path in self._files_beside(folder):
            try:
                text = decode_text(path.read_bytes(), path, UsageError)
            except OSError as error:
                raise _unreadable(path, error) from None
            if text.startswith("$ANSIBLE_VAULT"):
                unapplied.append(f"the encrypted {path}")
            for line in text.splitlines():
                for name, value in _assignments(line):
                    if _leads_elsewhere(name, value):
                        raise UsageError(
                            f"{path} sets {name}, and strew does not read such files",
                            hint="set it in ~/.ssh/config or in a copy of the inventory in another "
                            "folder, and give that copy",
                        )
                    if _is_about_logins(name) and not _LOGIN.fullmatch(name) and value not in _OFF:
                        unapplied.append(f"{name} ({path})")
        if unapplied:
            warn(_warning(unapplied))

    def _files_beside(self, folder: Path) -> Iterator[Path]:
        """The files in group_vars and host_vars that apply to a host. Raises UsageError if a folder
        cannot be read."""
        groups = _closure({"all"}.union(*map(self._own_groups, self._hosts)), self._parents)
        for kind, names in (("group_vars", groups), ("host_vars", self._hosts)):
            for path in _listed(folder / kind):
                if re.sub(r"\.(ya?ml|json)$", "", path.name) in names:
                    yield from _files_at(path)


def _closure(groups: set[str], related: Mapping[str, set[str]]) -> set[str]:
    """These groups, and all that they lead to."""
    found, waiting = set(groups), list(groups)
    while waiting:
        new = related[waiting.pop()] - found
        found |= new
        waiting += new
    return found


def _listed(folder: Path) -> list[Path]:
    """List a folder; empty if there is no such folder. Raises UsageError if it cannot be read,
    since a file in it may name another machine."""
    try:
        return sorted(folder.iterdir())
    except (FileNotFoundError, NotADirectoryError):
        return []
    except OSError as error:
        raise _unreadable(folder, error) from None


def _files_at(path: Path) -> Iterator[Path]:
    """A file, or those in a folder that Ansible reads. Raises UsageError."""
    try:
        if path.is_file():
            yield path
    except OSError as error:
        raise _unreadable(path, error) from None
    for each in _listed(path):
        if not (each.name.startswith(".") or each.name.endswith("~")):
            yield from _files_at(each)


def _unreadable(path: Path, error: OSError) -> UsageError:
    return UsageError(
        f"{path}: {error.strerror}",
        hint="it may say how to reach a host; give a copy of the inventory in another folder",
    )


def split_words(line: str) -> list[str]:
    """The words of a line before its comment, as a shell splits them. Raises UsageError."""
    if not re.search(r"""["'\\]""", line):
        return line.partition("#")[0].split()
    try:
        return shlex.split(line, comments=True)
    except ValueError:
        raise UsageError("a quote is not closed, or a backslash ends the line") from None


def _is_about_logins(name: str) -> bool:
    return any(kind.fullmatch(name) for kind in (_LOGIN, _ARGUMENTS, _UNAPPLIED))


def _variable(name: str, text: str, line: int) -> _Variables:
    """Parse a variable. The result is empty if the variable has no bearing on a copy. A name with
    capitals is kept for a warning: Ansible ignores it too, but its author did not."""
    if name != _PRIORITY and not _is_about_logins(name.lower()):
        return {}
    if value := _VALUE.fullmatch(text):  # Ansible reads a value in quotes as Python does
        text = (
            value[3] if value[3] is not None else (value[1] or value[2] or "").replace("\\\\", "\\")
        )
    return {name: _Value(text, line)}


def _assignments(line: str) -> Iterator[tuple[str, str]]:
    """Ansible's own variables in a line of YAML or JSON, each with its value, roughly."""
    parts = _NAME.split(re.split(r"(?:^|\s)#", line)[0])
    for name, rest in zip(parts[1::2], parts[2::2], strict=True):
        value = rest.strip() or "|"  # it is in the next lines
        yield name, value if "{{" in value else value.strip(" \t\"',{}")


def _leads_elsewhere(name: str, text: str) -> bool:
    """Whether ssh may reach another machine or user if this variable is left out."""
    if name == "ansible_connection":
        return text.removeprefix("ansible.builtin.") not in _BY_SSH
    if _ARGUMENTS.fullmatch(name):
        is_elsewhere = text[:1] in (">", "|") or name.endswith("_command")  # a block of YAML
        return is_elsewhere or bool(_REDIRECTS.search(text))
    return bool(_LOGIN.fullmatch(name))


def _warning(unapplied: list[str]) -> str:
    more = f" and {len(unapplied) - 5} more" if len(unapplied) > 5 else ""
    return (
        f"strew does not apply {', '.join(unapplied[:5])}{more}: it logs in as ~/.ssh/config and "
        "--rsh say, and writes as the user that logs in"
    )


def _login(host: str, variables: _Variables) -> str:
    """A host with its variables applied. Only a URL can carry a port. Raises LineError."""
    user, _, name = host.rpartition("@")
    untemplated = "write values without templates"
    if found := _one_of(variables, "user"):
        user = found.text
        if user and not is_host(f"{user}@host"):
            raise LineError(found.line, f"{quoted(user)} is not a user", untemplated)
    if found := _one_of(variables, "host"):
        name = found.text
        if "@" in name or not is_host(name):
            raise LineError(found.line, f"{quoted(name)} is not a host", untemplated)
    _refuse_other_ways(name, variables)
    before = f"{user}@" if user else ""
    if not (port := _one_of(variables, "port")):
        return before + name
    if not (re.fullmatch(r"[0-9]{1,5}", port.text) and 0 < int(port.text) < 1 << 16):
        raise LineError(port.line, f"{quoted(port.text)} is not a port", untemplated)
    return f"ssh://{before}{Address(name, int(port.text))}"


def _one_of(variables: _Variables, what: str) -> _Value | None:
    """The value of a variable with several names. Raises LineError if they differ, since not all
    parts of Ansible prefer the same name."""
    names = (f"ansible_{kind}{what}" for kind in ("", "ssh_", "paramiko_"))
    found = {name: variables[name] for name in names if name in variables}
    if len({value.text for value in found.values()}) > 1:
        line = max(value.line for value in found.values())
        raise LineError(line, f"{' and '.join(found)} differ", f"use only ansible_{what}")
    return next(iter(found.values()), None)


def _refuse_other_ways(host: str, variables: _Variables) -> None:
    """Raises LineError if Ansible would not reach the host by a plain ssh."""
    for name, value in variables.items():
        if name == "ansible_connection" and _leads_elsewhere(name, value.text):
            if value.text.removeprefix("ansible.builtin.") != "local" or host not in _THIS_MACHINE:
                message = f"{host} is reached by {quoted(value.text)}, and strew uses ssh"
                raise LineError(value.line, message, "give a file without that host")
        elif _ARGUMENTS.fullmatch(name) and _leads_elsewhere(name, value.text):
            raise LineError(
                value.line,
                f"{name} says how to reach {host}, and strew does not apply it",
                "move these options to ~/.ssh/config, which Ansible reads too",
            )
