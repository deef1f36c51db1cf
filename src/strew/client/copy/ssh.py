"""Reaches hosts by ssh, or by the command that the user gives in its place."""

import os
import shlex
from collections.abc import Mapping
from typing import Final

from strew.errors import UsageError

CONNECT_WITHIN_S: Final = 15

_SSH: Final = (
    *("ssh", "-T", "-x", "-a", "-oBatchMode=yes", f"-oConnectTimeout={CONNECT_WITHIN_S}"),
    *("-oRemoteCommand=none", "-oPermitLocalCommand=no", "-oClearAllForwardings=yes"),
)
"""As scp does, it turns off what ~/.ssh/config sets up for interactive logins."""

BUSY: Final = ("kex_exchange_identification", "ssh_exchange_identification", "maxstartups")
"""What ssh says if sshd has too many connections that are not logged in yet."""

_REMEDIES: Final = {
    "could not resolve": "check the name of the host",
    "host key": "log in once with ssh, to check and accept its host key",
    "permission denied (": "ssh must log in without a prompt: use ssh-copy-id and ssh-add",
    "command-line and remote command": "add -o RemoteCommand=none to the ssh of --rsh",
    "connection refused": "check that sshd runs there",
    **dict.fromkeys(
        ("timed out", "no route to host", "network is unreachable"),
        "check that the host is up, and that no firewall blocks ssh",
    ),
    **dict.fromkeys(BUSY, "sshd there refuses connections: see its log, and its MaxStartups"),
}


class Ssh:
    """The strew.client.copy.shells.Launcher for hosts that the user names."""

    remedies: Final[Mapping[str, str]] = _REMEDIES

    def __init__(self, rsh: str | None) -> None:
        """Raises UsageError if `rsh` is not a command."""
        try:
            program, *self._options = _SSH if rsh is None else shlex.split(rsh)
        except ValueError:
            raise UsageError("--rsh is not a command", hint="such as --rsh 'ssh -p 2222'") from None
        self.program = os.path.expanduser(program)

    def command(self, host: str) -> list[str]:
        return [self.program, *self._options, host, "sh"]

    def environment(self, host: str) -> Mapping[str, str]:
        return os.environ
