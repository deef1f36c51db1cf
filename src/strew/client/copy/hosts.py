"""The hosts of a copy, and patterns such as `gpu[01-16],db`.

The patterns are those of Slurm, pdsh and ClusterShell. A range may also be written as in Ansible's
inventories: `gpu[01:16]`, `gpu[1:16:2]` or `db-[a:f]`.
"""

import ipaddress
import itertools
import re
import string
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from strew.errors import UsageError, quoted
from strew.regexes import regex

HOSTS_MAX: Final = 10_000
"""The most hosts of a copy, which is as many as an origin plans with (strew.swarm.push.planner).
More are a mistake in a range."""

MENTIONS_MAX: Final = 50 * HOSTS_MAX
"""The most hosts if repetitions are counted. It bounds the work for a text that repeats a large
range."""

NAME_CHARS_MAX: Final = 253
"""The longest name of a host, as in DNS (RFC 1035), and of a user."""

PORT_REMEDY: Final = "set the port in ~/.ssh/config, or give --rsh 'ssh -p PORT'"

_FORM: Final = "write HOSTS:FOLDER, such as 'gpu[1-16],db:/models'"

_DESTINATION = regex(r"((?:[^:/\[\]]|\[[^\[\]/]*+\])*+):(.*)", re.DOTALL)
_PATTERN = regex(r"(?:[^\s,\[\]]|\[[^\[\]]*+\])++|[\[\]]")
_BRACKETS = regex(r"\[([^\[\]]*+)\]")
_RANGE = regex(r"([0-9]{1,18})(?:-([0-9]{1,18}))?")
_STEPPED = regex(r"(?:([0-9]{0,18}):([0-9]{1,18})|([a-zA-Z]):([a-zA-Z]))(?::([1-9][0-9]{0,8}))?")
_USER = regex(rf"\w[\w.+@\\-]{{0,{NAME_CHARS_MAX - 1}}}", re.ASCII)
_NAME = regex(rf"\w[\w.-]{{0,{NAME_CHARS_MAX - 1}}}", re.ASCII)
"""A host name. It never begins with a hyphen, which the remote shell would take for a flag."""
_IPV6 = regex(r"[0-9a-fA-F.]*:[0-9a-fA-F.:]+(?:%\w[\w.-]{0,14})?", re.ASCII)
"""An IPv6 address with a safe interface name. Python takes any text for the name of the interface,
and ssh may pass it to a shell."""


class Destination(NamedTuple):
    """The last argument of `strew cp`. `hosts` may be empty."""

    hosts: list[str]
    folder: str


def parse_destination(text: str) -> Destination:
    """Read HOSTS:FOLDER. As with scp, a missing folder is the home folder. Raises UsageError."""
    found = _DESTINATION.fullmatch(text)
    if found is None or found[2].startswith("//"):
        raise UsageError(f"{quoted(text)} is not a folder on other hosts", hint=_FORM)
    hosts, folder = found.groups()
    if "\0" in folder or re.search(r",[^/,:]+:|\s[^\s/,:]+:[/~]", folder):
        raise UsageError(f"{quoted(text)}: all hosts have the same folder", hint=_FORM)
    address = re.split("[,@]", hosts)[-1] + ":" + folder.partition("/")[0].rpartition(":")[0]
    if folder.startswith(":") or is_ipv6(address):
        raise UsageError(
            f"{quoted(text)} has too many colons",
            hint="write HOST:FOLDER, with an IPv6 address in brackets: '[fd00::1]:/models'",
        )
    if port := re.match(r"([0-9]{1,5}):", folder):
        raise UsageError(
            f"{quoted(text)}: a host has no port",
            hint=f"{PORT_REMEDY}; if {port[0]} begins the name of the folder, put ./ before it",
        )
    return Destination(expand_hosts(hosts), folder or ".")


def split_patterns(text: str) -> list[str]:
    """The patterns of a text, which commas or blanks separate."""
    return _PATTERN.findall(text)


def expand_hosts(text: str) -> list[str]:
    """The hosts of patterns separated by commas or blanks, each once. Raises UsageError."""
    return unique(host for pattern in split_patterns(text) for host in _expand(pattern))


def unique(hosts: Iterable[str]) -> list[str]:
    """Each host once, in order. Raises UsageError if there are too many."""
    found: dict[str, None] = {}
    for mentions, host in enumerate(hosts, 1):
        found[host] = None
        check_count(len(found), mentions)
    return list(found)


def check_count(hosts: int, mentions: int) -> None:
    """Raises UsageError if there are too many hosts, or too many with their repetitions."""
    if hosts > HOSTS_MAX:
        raise UsageError(f"more than {HOSTS_MAX} hosts", hint="copy to them in several runs")
    if mentions > MENTIONS_MAX:
        raise UsageError(f"hosts are named more than {MENTIONS_MAX} times", hint="name each once")


def is_host(text: str) -> bool:
    """Whether a text is `NAME` or `USER@NAME`, with a name or an address that is safe to pass
    on."""
    user, at, name = text.rpartition("@")
    return bool((not at or _USER.fullmatch(user)) and (_NAME.fullmatch(name) or is_ipv6(name)))


def is_ipv6(text: str) -> bool:
    try:
        return bool(_IPV6.fullmatch(text) and ipaddress.IPv6Address(text) is not None)
    except ValueError:
        return False


def _expand(pattern: str) -> Iterator[str]:
    user, at, name = pattern.rpartition("@")
    if name[:1] + name[-1:] == "[]" and is_ipv6(name[1:-1]):
        pattern = f"{user}{at}{name[1:-1]}"
    choices: list[Sequence[str]] = []
    count, chars = 1, 0
    for index, part in enumerate(_BRACKETS.split(pattern)):  # every second one was in brackets
        choices.append(_members(part, pattern) if index % 2 else [part])
        count, chars = count * len(choices[-1]), chars + len(choices[-1][0])
        if count > HOSTS_MAX:
            raise UsageError(f"{quoted(pattern)} has more than {HOSTS_MAX} hosts")
        if chars > 2 * NAME_CHARS_MAX + 1:
            raise UsageError(f"{quoted(pattern)} is too long for a host")
    for host in map("".join, itertools.product(*choices)):
        if re.fullmatch(r"[^:]+:[0-9]+", host):
            raise UsageError(f"{quoted(host)}: a host has no port", hint=PORT_REMEDY)
        if not is_host(host):
            raise UsageError(
                f"{quoted(pattern)} is not a host", hint="write such as db, me@db or gpu[01-16]"
            )
        yield host


def _members(ranges: str, pattern: str) -> list[str]:
    """What `01-03,7` stands for. Numbers are as wide as the first of their range."""
    members: list[str] = []
    for text in ranges.split(","):
        members += itertools.islice(_span(text.strip(), pattern), HOSTS_MAX + 1)
        if len(members) > HOSTS_MAX:
            break
    return members


def _span(text: str, pattern: str) -> Iterable[str]:
    if found := _RANGE.fullmatch(text):
        first, last, step = found[1], found[2] or found[1], 1
    elif found := _STEPPED.fullmatch(text):
        first, last, step = found[1] or found[3] or "0", found[2] or found[4], int(found[5] or 1)
    if found and first.isdecimal():
        if numbers := range(int(first), int(last) + 1, step):
            return (str(number).zfill(len(first)) for number in numbers)
    elif found:
        known = string.ascii_letters
        if letters := known[known.index(first) : known.index(last) + 1 : step]:
            return letters
    raise UsageError(
        f"{quoted(pattern)}: {quoted(text)} is not a range of numbers",
        hint="write such as gpu[1-4,7]",
    )
