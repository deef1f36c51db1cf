"""Starts strew on another host, by ssh, by Slurm's srun or by the user's command, and talks to it.

The remote command is the single word `sh`, which every login shell and every wrapper passes on
unchanged. All else goes through standard input: first a line for that shell, which starts strew,
then the order with the ticket. strew answers with the lines of `--json`. It ends when its input
does, so it cannot outlive the command that started it.
"""

import asyncio
import json
import os
import shlex
import shutil
import signal
import stat
import subprocess
import sysconfig
from collections import deque
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from strew.client.copy.hosts import expand_hosts
from strew.errors import ConfigurationError, StrewError, UnavailableError, UsageError, quoted
from strew.tasks import uninterrupted

CONNECT_WITHIN_S: Final = 15

SILENT_S: Final = 60.0
"""A host that says nothing for this long has failed. strew there speaks every few seconds."""

LOOK_EVERY_S: Final = 1.0
"""How often a silent shell is checked for its end. A shared connection of ssh (ControlPersist) can
keep its output open after that."""

END_WITHIN_S: Final = 10.0
"""Time for a host to clean up, before its shell is killed."""

END_LOOK_EVERY_S: Final = 0.02

LINE_BYTES_MAX: Final = 64 << 10
WORDS_KEPT: Final = 5
"""Lines that are not from strew and are kept, to tell why a shell has ended."""

_EVENT: Final = '{"type":'

_SSH: Final = (
    *("ssh", "-T", "-x", "-a", "-oBatchMode=yes", f"-oConnectTimeout={CONNECT_WITHIN_S}"),
    *("-oRemoteCommand=none", "-oPermitLocalCommand=no", "-oClearAllForwardings=yes"),
)
"""As scp does, it turns off what ~/.ssh/config sets up for interactive logins."""

_SRUN: Final = (
    *("srun", "--nodes=1", "--ntasks=1", "--ntasks-per-node=1"),
    *("--overlap", "--mpi=none", "--cpu-bind=none", "--job-name=strew", "--quiet"),
)
"""`--overlap` runs beside the steps of the job, which may hold all its processors."""

_BUSY: Final = ("kex_exchange_identification", "ssh_exchange_identification", "maxstartups")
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
    **dict.fromkeys(_BUSY, "sshd there refuses connections: see its log, and its MaxStartups"),
    "srun: error": "check that the host is in this job, and that 'sinfo' shows it as up",
}
"""By a part of what the remote shell has said, in lower case."""

_NOT_FOUND: Final = 127


class BusyError(UnavailableError):
    """sshd has dropped the connection before the login. Another attempt may work."""


@dataclass(frozen=True, slots=True)
class Shell:
    """How hosts are reached. `strew` is the shell command that runs strew there; empty to look for
    it."""

    words: tuple[str, ...]
    host_prefix: str = ""
    strew: str = ""

    def command(self, host: str) -> list[str]:
        return [*self.words, self.host_prefix + host, "sh"]

    def script(self) -> bytes:
        """The line for `sh`. A login without a terminal often lacks the PATH of the user's virtual
        environment, so the folder from which strew runs here is tried too."""
        folders = ['"$PATH"', '"$HOME/.local/bin"', *map(shlex.quote, _own_folder())]
        begin = f"""echo '{_EVENT}"shell"}}'; PATH={":".join(folders)}"""
        return os.fsencode(f"{begin}; {self.strew or 'exec strew'} cp --receive --json; exit\n")

    def not_found(self) -> ConfigurationError:
        """The error for a host whose shell has not found strew."""
        if self.strew:
            return ConfigurationError(
                f"cannot find {quoted(self.strew)} there", hint="check --remote-strew"
            )
        hint = "install it there, or give its path with --remote-strew"
        if not _own_folder():
            program = shlex.quote(os.path.join(sysconfig.get_path("scripts"), "strew"))
            hint = (
                f"install it there, or give --remote-strew {program} if you trust that path "
                "there: strew does not try it by itself, as it is below a folder that all users "
                "can write to"
            )
        return ConfigurationError("strew is not on the PATH, nor in ~/.local/bin", hint=hint)


def _own_folder() -> list[str]:
    """The folder of this installation's programs, unless any user could create it on a host."""
    folder = Path(sysconfig.get_path("scripts"))
    with suppress(OSError):
        if not any(path.stat().st_mode & stat.S_IWOTH for path in (folder, *folder.parents)):
            return [str(folder)]
    return []


def job_hosts(environ: Mapping[str, str]) -> list[str]:
    """The hosts of the Slurm job in which this process runs; none outside of one."""
    return expand_hosts(environ.get("SLURM_JOB_NODELIST") or environ.get("SLURM_NODELIST", ""))


def shell_for(rsh: str | None, strew: str | None, *, is_job: bool) -> Shell:
    """The shell of --rsh; else srun for the hosts of a job, and ssh for others. Raises UsageError
    if `rsh` is not a command, and ConfigurationError if its program is not installed."""
    if rsh is None:
        shell = Shell(_SRUN, "--nodelist=", strew or "") if is_job else Shell(_SSH, "", strew or "")
    else:
        try:
            program, *arguments = shlex.split(rsh)
        except ValueError:
            raise UsageError("--rsh is not a command", hint="such as --rsh 'ssh -p 2222'") from None
        shell = Shell((os.path.expanduser(program), *arguments), "", strew or "")
    if shutil.which(shell.words[0]) is None:
        raise ConfigurationError(
            f"cannot find the program {shell.words[0]!r}",
            hint="install it, or name another remote shell with --rsh",
        )
    return shell


class Session:
    """A running remote shell, which costs two descriptors. It is a plain Popen, because asyncio
    would take a thread or another descriptor to wait for each.

    Its streams are pipes. One socket would not do for all: srun reads a byte from it whenever it
    writes a message."""

    def __init__(self, shell: Shell, host: str) -> None:
        """Start it. Raises UnavailableError if this machine cannot."""
        self._shell = shell
        self._command = command = shell.command(host)
        try:
            self._process = subprocess.Popen(
                command,
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                start_new_session=True,  # Ctrl-C must not end it before the host has cleaned up
            )
        except OSError as error:
            raise UnavailableError(
                f"cannot start {command[0]} on this machine: {error.strerror}",
                hint="check the program, and the limits of 'ulimit -n' and 'ulimit -u'",
            ) from None
        assert self._process.stdin is not None
        self._input = self._process.stdin
        os.set_blocking(self._input.fileno(), False)
        self._reader = asyncio.StreamReader(LINE_BYTES_MAX)
        self._output: asyncio.BaseTransport | None = None
        self._words: deque[str] = deque(maxlen=WORDS_KEPT)

    async def listen(self) -> None:
        """Begin to read its output."""
        self._output, _ = await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(self._reader), self._process.stdout
        )

    def send(self, line: bytes) -> None:
        """Write a line, which fits into the pipe. If the shell has ended, `event` tells why."""
        with suppress(OSError):
            self._input.write(line)

    async def event(self) -> dict[str, Any]:
        """The next line of strew. Raises UnavailableError, with the remedy, if the shell ends or
        stays silent."""
        try:
            async with asyncio.timeout(SILENT_S):
                while line := await self._line():
                    before, begin, rest = line.partition(_EVENT)
                    with suppress(ValueError):
                        return dict(json.loads(begin + rest))
                    if before.strip():
                        self._words.append(before.strip())
                await self._ended()
        except TimeoutError:
            raise UnavailableError(
                f"no answer for {SILENT_S:.0f} s",
                hint="check that the host is up, and that a login there asks no question",
            ) from None
        raise self._failure()

    async def _line(self) -> str:
        """Empty at the end."""
        while True:
            had_ended = self._process.poll() is not None  # before the wait: it may write and end
            try:
                async with asyncio.timeout(LOOK_EVERY_S):
                    return (await self._reader.readline()).decode("utf-8", "replace")
            except TimeoutError:
                if had_ended:
                    return ""
            except ValueError:
                pass  # too long for a line of strew; it was dropped

    def _failure(self) -> StrewError:
        """The error for a shell that has ended too early."""
        code, said = self._process.returncode, " ".join(self._words).lower()
        last = self._words[-1] if self._words else f"{self._command[0]} ended with exit code {code}"
        if code == _NOT_FOUND:
            return self._shell.not_found()
        for part, remedy in _REMEDIES.items():
            if part in said:
                line = next((word for word in reversed(self._words) if part in word.lower()), last)
                return (BusyError if part in _BUSY else UnavailableError)(line, hint=remedy)
        trial = shlex.join([*self._command[:-1], "strew", "--version"])
        return UnavailableError(last, hint=f"check that this works: {trial}")

    async def _ended(self) -> None:
        while self._process.poll() is None:
            await asyncio.sleep(END_LOOK_EVERY_S)

    async def close(self, *, has_started: bool) -> None:
        """End the shell. strew there is given time to clean up, if it `has_started`."""
        self._input.close()
        with suppress(TimeoutError):
            async with asyncio.timeout(END_WITHIN_S if has_started else 0):
                while await self._line():
                    pass
                await self._ended()
        for number in (signal.SIGTERM, signal.SIGKILL):
            if self._process.poll() is None:
                with suppress(OSError):
                    os.killpg(self._process.pid, number)
                with suppress(TimeoutError):
                    async with asyncio.timeout(LOOK_EVERY_S):
                        await self._ended()
        if self._output is not None:
            self._output.close()


@asynccontextmanager
async def session_with(shell: Shell, host: str) -> AsyncIterator[Session]:
    """Log in at a host, and start strew there. Raises UnavailableError if that fails, and
    ConfigurationError if the host has no `sh`."""
    session, has_started = Session(shell, host), False
    try:
        await session.listen()
        session.send(shell.script())
        await session.event()
        has_started = True
        yield session
    finally:
        await uninterrupted(session.close(has_started=has_started))
