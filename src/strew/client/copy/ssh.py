"""Reaches hosts by ssh, or by the command that the user gives in its place."""

import getopt
import os
import re
import shlex
import subprocess
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

from strew.errors import UsageError
from strew.regexes import regex
from strew.tasks import in_thread

CONNECT_WITHIN_S: Final = 15

_OPTIONS: Final = (
    *("-x", "-a"),
    *("-oRemoteCommand=none", "-oPermitLocalCommand=no", "-oClearAllForwardings=yes"),
)
"""The default options of ssh. As with scp, they turn off what ~/.ssh/config sets up for interactive
logins."""

_ALWAYS: Final = ("-T", "-oControlMaster=no")
"""The options that ssh gets even with --rsh. A terminal on the host would change binary data. A
shared connection is used if it exists; a new one would stay, and give later logins its options."""

_TIMEOUT: Final = f"-oConnectTimeout={CONNECT_WITHIN_S}"

_LETTERS: Final = "1246ab:c:e:fgi:kl:m:no:p:qstvxyAB:CD:E:F:GI:J:KL:MNO:P:Q:R:S:TVw:W:XY"
"""The options of ssh(1), for getopt."""

_WITH_PORT: Final = regex(r"ssh://(?:(?P<user>.+)@)?\[?(?P<name>[^@]+?)\]?:(?P<port>\d+)")
"""How an inventory's host with a port is written. ssh reads only some of these as a URL."""

_DROPPED: Final = ("connection closed", "connection reset", "_exchange_identification")
"""What ssh says if sshd has too many connections that are not logged in yet. Other causes look
the same, but ssh then says more."""

_REMEDIES: Final = {
    **dict.fromkeys(
        ("could not resolve", "name or service not known", "in name resolution"),
        "check the name of the host",
    ),
    **dict.fromkeys(
        ("has changed and you have requested", "host identification has changed"),
        "its host key differs from the one that ssh knows; if you expect that, remove the old one "
        "with ssh-keygen -R",
    ),
    "host key": "check its host key: at a terminal, ssh asks whether to accept a new one",
    "permission denied (": "ssh must log in without a prompt, or at a terminal: use ssh-copy-id "
    "and ssh-add",
    "authentication failures": "name the right key in ~/.ssh/config, with IdentitiesOnly",
    "access denied": "check that this user may log in there",
    "command-line and remote command": "add -o RemoteCommand=none to the ssh of --rsh",
    "connection refused": "check that sshd runs there",
    **dict.fromkeys(
        ("timed out", "no route to host", "network is unreachable"),
        "check that the host is up, and that no firewall blocks ssh",
    ),
    "open failed": "check that the jump host can reach it, and allows forwarding",
}

DROPPED_REMEDY: Final = "perhaps sshd there drops connections: see its log, and its MaxStartups"


def is_dropped(code: int, line: str) -> bool:
    """Whether ssh, which has ended with this code before the login, tells of a dropped one."""
    return code == 255 and any(part in line.lower() for part in _DROPPED)


class Ssh:
    """The strew.client.copy.shells.Launcher for hosts that the user names. If `rsh` is ssh with
    options, it gets only those that keep a copy's promises, and its own win."""

    remedies: Final[Mapping[str, str]] = _REMEDIES

    def __init__(self, rsh: str | None) -> None:
        """Raises UsageError if `rsh` is not a command."""
        try:
            program, *self._options = ("ssh", *_OPTIONS) if rsh is None else shlex.split(rsh)
        except ValueError:
            raise UsageError("--rsh is not a command", hint="such as --rsh 'ssh -p 2222'") from None
        self.program = os.path.expanduser(program)
        self._environ = dict(os.environ)  # strew.client.loading changes it for a moment
        self._is_own = rsh is None
        self._is_ssh = os.path.basename(program) == "ssh" and _are_options(self._options)

    @property
    def encrypts(self) -> bool:
        return self._is_ssh

    @property
    def tries_passwords(self) -> bool:
        """Whether ssh may try empty passwords if it has no terminal. BatchMode prevents that, but
        ssh does not pass it on to the ssh for a jump host."""
        return self._is_ssh and not _has_askpass(os.environ)

    def command(self, host: str) -> list[str]:
        """The command for a login at which nobody could answer."""
        options = [_TIMEOUT] if self._is_own else []
        if self._is_own or not _has_askpass(os.environ):
            options.append("-oBatchMode=yes")
        return self._command(host, options)

    async def asking_command(self, host: str) -> list[str]:
        """The command for a terminal. The time to connect through a jump host would include the
        answers to that host's questions, so ssh gets no limit there."""
        has_limit = self._is_own and not await in_thread(_has_proxy, self._command(host, ["-G"]))
        return self._command(host, [_TIMEOUT] if has_limit else [])

    def environment(self, host: str) -> Mapping[str, str]:
        return self._environ

    def _command(self, host: str, options: Sequence[str]) -> list[str]:
        if not self._is_ssh:
            return [self.program, *self._options, host, "sh"]
        login = [host]
        if found := _WITH_PORT.fullmatch(host):
            user = ["-l", found["user"]] if found["user"] else []
            login = [*user, "-p", found["port"], found["name"]]
        return [self.program, *self._options, *options, *_ALWAYS, *login, "sh"]


def _are_options(words: list[str]) -> bool:
    """Whether all words are options of ssh. False for `ssh gateway docker exec -i`, whose further
    words are not for ssh."""
    try:
        return "--" not in words and not getopt.getopt(words, _LETTERS)[1]
    except getopt.GetoptError:
        return False


def _has_askpass(environ: Mapping[str, str]) -> bool:
    """Whether the user has given ssh a program that answers in place of a terminal."""
    needs = environ.get("SSH_ASKPASS_REQUIRE")
    has_display = bool(environ.get("DISPLAY") or environ.get("WAYLAND_DISPLAY"))
    return "SSH_ASKPASS" in environ and (needs == "force" or (has_display and needs != "never"))


def _has_proxy(showing: Sequence[str]) -> bool:
    """Whether ssh uses a jump host or a proxy command. `showing` is the command that prints its
    settings for a host."""
    with suppress(OSError, subprocess.TimeoutExpired):  # the login will tell what is wrong
        shown = subprocess.run(
            showing,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=CONNECT_WITHIN_S,
            start_new_session=True,
        )
        return re.search(rb"^proxy(jump|command) ", shown.stdout, re.MULTILINE) is not None
    return False
