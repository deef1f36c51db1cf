"""Starts strew on another host, by ssh, by Slurm's srun or by the user's command, and talks to it.

The remote command is the single word `sh`, which every login shell and every wrapper passes on
unchanged. All else goes through standard input: first a line for that shell, which starts strew,
or its code for a host that has none, then the order. strew answers with lines like those
of `--json`. It ends when its input does, so it cannot outlive the command that started it.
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
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Protocol

from strew import clocks
from strew.client.copy.questions import Line, Questions
from strew.client.copy.slurm import Srun
from strew.client.copy.ssh import DROPPED_REMEDY, Ssh, is_dropped
from strew.client.fleet import waiting
from strew.client.output.text import clean_lines
from strew.errors import ConfigurationError, DeniedError, StrewError, UnavailableError, quoted
from strew.store.system.temporary import PREFIX
from strew.tasks import Tasks, uninterrupted

if TYPE_CHECKING:
    from strew.client.copy.login.sender_tls import SenderTls

LOOK_EVERY_S: Final = 1.0
"""How often a silent shell is checked for its end. A shared connection of ssh (ControlPersist) can
keep its output open after that."""

END_LOOK_EVERY_S: Final = 0.02

LINE_BYTES_MAX: Final = 1 << 20
SAID_BYTES_MAX: Final = 4 << 10
"""How much is kept of the output that is no event, to tell why a shell has ended."""

_EVENT: Final = '{"type":'

_DELETING: Final = b'{"type":"deleting"}'
"""The last line of strew.client.copy.bundle.script."""

_PREPARE: Final = "umask u=rwx; [ ! -t 0 ] || stty raw -echo; "
"""The first commands for `sh`. A remote shell may give `sh` a terminal, which would change and
repeat what it is sent."""

_SAY_SHELL: Final = """echo '{"type":"shell"}'; """

SAY_BARE: Final = b"""echo '{"type":"bare"}'\n"""
"""In place of `Shell.script`, it passes over the host's own strew."""

RECEIVE: Final = ("cp", "--receive", "--json")
"""The arguments of strew on a host."""

_NOT_ALLOWED, _NOT_FOUND, _OF_SSH = 126, 127, 255
"""Exit codes."""


class BusyError(UnavailableError):
    """sshd has dropped the connection before the login. Another attempt may work."""

    has_asked = False
    """Whether the user has had to answer a question for that login."""


class Launcher(Protocol):
    """A program that starts `sh` on a host, and connects its standard streams."""

    @property
    def program(self) -> str: ...

    @property
    def encrypts(self) -> bool:
        """Whether it is known to encrypt all the way to the host. If not, strew does: see
        strew.client.copy.login.encryption."""

    @property
    def remedies(self) -> Mapping[str, str]:
        """The remedies for failures, by a part of the program's message in lower case. The first
        that fits is shown."""

    def command(self, host: str) -> list[str]:
        """The command that starts `sh` on a host. Its last word names the `sh` of the host."""

    def environment(self, host: str) -> Mapping[str, str]: ...


@dataclass(frozen=True, slots=True)
class Shell:
    """How hosts are reached. `strew` is the shell command that runs strew there; empty to look for
    it."""

    launcher: Launcher
    strew: str = ""
    is_sudo: bool = False

    def first_line(self, script: bytes) -> bytes:
        """What `sh` gets to run a script, after which it waits for more. With sudo, a shell of root
        takes its place. The bundle needs the variable, which sudo would remove."""
        line = _SAY_SHELL + os.fsdecode(script)
        if self.is_sudo:
            line = f'export SSH_CONNECTION="$1"; {line.rstrip()}; exec sh'
            line = f'exec sudo -n -H -- sh -c {shlex.quote(line)} sh "$SSH_CONNECTION"\n'
        return os.fsencode(_PREPARE + line)

    def script(self) -> bytes:
        """The line for `sh` that starts the host's own strew. If there is none, the shell says
        `bare` and waits for more. A login without a terminal often lacks the PATH of the user's
        virtual environment, so the folder from which strew runs here is tried too."""
        folders = ['"$PATH"', '"$HOME/.local/bin"', *map(shlex.quote, _own_folder())]
        path, arguments = f"PATH={':'.join(folders)}", " ".join(RECEIVE)
        if self.strew:
            return os.fsencode(f"{path}; {self.strew} {arguments}; exit\n")
        find = f'strew=$({path}; command -v strew) && [ -x "$strew" ]'
        return os.fsencode(f'{find} && exec "$strew" {arguments}; ') + SAY_BARE


def how_to_install() -> str:
    """The remedy for a host that has no strew and cannot be brought one."""
    if _own_folder():
        return "install strew there, or give its path with --remote-strew"
    program = shlex.quote(os.path.join(sysconfig.get_path("scripts"), "strew"))
    return (
        f"install strew there, or give --remote-strew {program} if you trust that path there: "
        "strew does not try it by itself, as it is below a folder that all users can write to"
    )


def _own_folder() -> list[str]:
    """The folder of this installation's programs, unless any user could create it on a host."""
    folder = Path(sysconfig.get_path("scripts"))
    with suppress(OSError):
        if not any(path.stat().st_mode & stat.S_IWOTH for path in (folder, *folder.parents)):
            return [str(folder)]
    return []


def shell_for(rsh: str | None, strew: str | None, *, is_job: bool, is_sudo: bool = False) -> Shell:
    """The shell of --rsh; else srun for the hosts of a job, and ssh for others. Raises UsageError
    if `rsh` is not a command, and ConfigurationError if its program is not installed."""
    launcher: Launcher = Srun(os.environ) if is_job and rsh is None else Ssh(rsh)
    if shutil.which(launcher.program) is None:
        raise ConfigurationError(
            f"cannot find the program {launcher.program!r}",
            hint="install it, or name another remote shell with --rsh",
        )
    return Shell(launcher, strew or "", is_sudo)


class _Input(asyncio.BaseProtocol):
    """Tells when a pipe takes more."""

    def __init__(self) -> None:
        self.is_writable = asyncio.Event()
        self.is_writable.set()

    def pause_writing(self) -> None:
        self.is_writable.clear()

    def resume_writing(self) -> None:
        self.is_writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        self.is_writable.set()


class Session:
    """A running remote shell, which costs three descriptors, and one more for a `Line`. It is a
    plain Popen, because asyncio would take a thread or another descriptor to wait for each.

    Its streams are pipes. One socket would not do for all: srun reads a byte from it whenever it
    writes a message."""

    def __init__(self, shell: Shell, host: str, command: Sequence[str], line: Line | None) -> None:
        """Start the remote shell. Raises UnavailableError if this machine cannot."""
        self._shell = shell
        self._command = command
        self._terminal = line
        try:
            self._process = subprocess.Popen(
                line.command(command) if line else command,
                bufsize=0,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                env=shell.launcher.environment(host),
                start_new_session=True,  # Ctrl-C must not end it before the host has cleaned up
            )
        except OSError as error:
            raise UnavailableError(
                f"cannot start {command[0]} on this machine: {error.strerror}",
                hint="check the program, and the limits of 'ulimit -n' and 'ulimit -u'",
            ) from None
        assert self._process.stderr is not None
        self._errors = self._process.stderr
        self._reader = asyncio.StreamReader(LINE_BYTES_MAX)
        self._flow = _Input()
        self._input: asyncio.WriteTransport | None = None
        self._output: asyncio.BaseTransport | None = None
        self._said = b""
        self._unread: dict[str, Any] | None = None
        self._has_started = False
        self._is_deleting = self._is_silent = False
        self._refused = ""
        self._error: StrewError | None = None
        self.needs_tls = not shell.launcher.encrypts
        self._tls: SenderTls | None = None
        """The connection with strew on the host, from its `ready` until the shell is back."""

    @property
    def has_ended(self) -> bool:
        """Whether the shell takes no more input."""
        return self._input is None or self._input.is_closing()

    async def start(self, script: bytes, questions: Questions) -> None:
        """Wait for the login, and have `sh` run a line. Raises UnavailableError, with the remedy,
        if the login fails."""
        await self._listen()
        self.send(self._shell.first_line(script))
        async with Tasks() as tasks:
            if line := self._terminal:
                tasks.start(
                    questions.relay(line, self._news) if line.is_attended else self._refuse(line)
                )
            await self._event(questions.clock)
        if self._terminal is not None:
            self._terminal.end_login()
        self._has_started = True

    async def _refuse(self, line: Line) -> None:
        """End the shell at a question that nobody can answer, before its login fails."""
        self._refused = await line.question()
        self._signal(signal.SIGTERM)

    def _signal(self, number: int) -> None:
        if self._process.poll() is None:
            with suppress(OSError):
                os.killpg(self._process.pid, number)

    async def _listen(self) -> None:
        loop = asyncio.get_running_loop()
        os.set_blocking(self._errors.fileno(), False)
        loop.add_reader(self._errors, self._read_errors)
        self._input, _ = await loop.connect_write_pipe(lambda: self._flow, self._process.stdin)
        self._output, _ = await loop.connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(self._reader), self._process.stdout
        )

    def send(self, line: bytes) -> None:
        """Write a little, without waiting. If the shell has ended, `event` tells why."""
        if self._tls is not None:
            self._tls.send(line)
        else:
            self._send(line)

    def _send(self, data: bytes) -> None:
        if self._input is not None and not self._input.is_closing():
            self._input.write(data)

    async def write(self, data: bytes) -> None:
        """Write any amount, and wait until the shell has taken nearly all that was written. The
        data is queued whole before the wait, so calls of this and of `send` keep their order, also
        if they are cancelled. Raises UnavailableError if the shell has ended; `event` tells why."""
        self.send(data)
        await self._flow.is_writable.wait()
        if self.has_ended:
            raise UnavailableError("the connection has ended")

    def _read_errors(self) -> None:
        data = self._errors.read(LINE_BYTES_MAX)
        if data == b"":
            asyncio.get_running_loop().remove_reader(self._errors)
        self._keep(data or b"")

    def _keep(self, said: bytes) -> None:
        self._said = (self._said + said)[-SAID_BYTES_MAX:]

    def _lines_said(self) -> list[str]:
        self._read_errors()
        return [*filter(None, map(str.strip, self._said.decode("utf-8", "replace").splitlines()))]

    def _news(self) -> str:
        """What the shell has said since the last call, for the terminal."""
        lines, self._said = self._lines_said(), b""
        return "".join(f"{clean_lines(line)}\n" for line in lines)

    def last_words(self) -> str:
        """The last line that was no event."""
        return "".join(self._lines_said()[-1:])

    def fail(self, error: StrewError) -> None:
        """Have `event` raise this error."""
        self._error = error

    def unread(self, event: dict[str, Any]) -> None:
        """Have `event` return this event again."""
        self._unread = event

    async def event(self) -> dict[str, Any]:
        """The next line of strew. Raises UnavailableError, with the remedy, if the shell ends or
        stays silent."""
        event, self._unread = self._unread, None
        return event or await self._event(clocks.monotonic_s)

    async def _event(self, clock: Callable[[], float]) -> dict[str, Any]:
        silent_s = 0.0
        while silent_s < waiting.SILENT_S:
            if self._error is not None:
                raise self._error
            before_s = clock()
            had_ended = self._process.poll() is not None  # before the wait: it may write and end
            if self._tls is not None and self._tls.lines:
                if event := self._event_in(self._tls.lines.popleft()):
                    return event
            elif line := await self._line():
                if (event := self._event_in(line)) and not self._is_for_tls(event):
                    return event
            elif had_ended:
                raise self._failure()
            # the host is not silent while this process is suspended
            silent_s += min(clock() - before_s, 2 * LOOK_EVERY_S)
        self._is_silent = True
        raise UnavailableError(
            f"no answer for {waiting.SILENT_S:.0f} s",
            hint="perhaps the host is down, or a login there asks a question",
        )

    def _event_in(self, line: str) -> dict[str, Any] | None:
        before, begin, rest = line.partition(_EVENT)
        with suppress(ValueError):
            return dict(json.loads(begin + rest))
        if before.strip():
            self._keep(f"{before.strip()}\n".encode())
        return None

    def _is_for_tls(self, event: dict[str, Any]) -> bool:
        """Start, feed or end TLS by an event that has come in clear. Returns whether that was all
        its purpose. Raises IntegrityError if TLS fails."""
        match event["type"]:
            case "ready" if self.needs_tls:
                from strew.client.copy.login.sender_tls import SenderTls  # takes long to import

                self._tls = SenderTls(self._send, LINE_BYTES_MAX)
            case "bare":
                self._tls = None
            case "tls" if self._tls is not None:
                self._tls.on_event(event)
                return True
        return False

    async def _line(self) -> str:
        """Read the next line of the shell; empty if none comes soon."""
        if self._reader.at_eof():
            await asyncio.sleep(END_LOOK_EVERY_S)
        try:
            async with asyncio.timeout(LOOK_EVERY_S):
                line = await self._reader.readline()
        except TimeoutError:
            return ""
        except ValueError:
            return "\n"  # too long for a line of strew; it was dropped
        self._is_deleting |= _DELETING in line
        return line.replace(_DELETING, b"").decode("utf-8", "replace")

    def _failure(self) -> StrewError:
        """The error for a shell that has ended too early."""
        lines, code, strew = self._lines_said(), self._process.returncode, self._shell.strew
        last = lines[-1] if lines else f"{self._command[0]} exited with code {code}"
        if self._refused:
            return UnavailableError(
                f"ssh has no terminal for its question: {self._refused}",
                hint="run this at a terminal, or log in to the jump host without a prompt",
            )
        of_sudo = [line for line in lines if "sudo" in line]
        if self._shell.is_sudo and not self._has_started and code != _OF_SSH and of_sudo:
            return DeniedError(
                of_sudo[-1], hint="--sudo needs 'sudo -n sh' to work there, without a password"
            )
        if strew and code in (_NOT_ALLOWED, _NOT_FOUND):
            verb = "find" if code == _NOT_FOUND else "run"
            return ConfigurationError(
                f"cannot {verb} {quoted(strew)} there: {last}", hint="check --remote-strew"
            )
        for part, remedy in self._shell.launcher.remedies.items():
            for line in reversed(lines):
                if part in line.lower():
                    return UnavailableError(line, hint=remedy)
        if not self._has_started and any(is_dropped(code, line) for line in lines):
            error = BusyError(last, hint=DROPPED_REMEDY)
            error.has_asked = self._terminal is not None and self._terminal.has_asked
            return error
        trial = shlex.join([*self._command[:-1], *([strew, "--version"] if strew else ["true"])])
        return UnavailableError(last, hint=f"check that this works: {trial}")

    async def _ended(self) -> None:
        while self._process.poll() is None:
            await asyncio.sleep(END_LOOK_EVERY_S)

    async def _read_until_ended(self, within_s: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(within_s):
                while self._process.poll() is None:
                    await self._line()

    async def _await_cleanup(self, warn: Callable[[str], None]) -> None:
        """Wait until the host has cleaned up and its shell has ended, or else warn."""
        await self._read_until_ended(within_s := waiting.EXIT_S)
        unfinished = "strew there, or a job that the login has started, has not ended"
        if self._is_deleting:
            await self._read_until_ended(waiting.DELETE_S)
            unfinished, within_s = "the bundle there is not deleted", within_s + waiting.DELETE_S
        if self._process.poll() is None:
            warn(
                f"{unfinished} after {within_s:.0f} s, so the remote shell was killed (a process "
                f"and a temporary folder {PREFIX}* may be left there)"
            )

    async def close(self, warn: Callable[[str], None]) -> None:
        """End the shell. After the login, a host that still answers is given time to clean up, and
        `warn` is called if that runs out."""
        if self._input is not None and not self._input.is_closing():
            self._input.abort()
        if self._has_started and not self._is_silent:
            await self._await_cleanup(warn)
        for number in (signal.SIGTERM, signal.SIGKILL):
            self._signal(number)
            with suppress(TimeoutError):
                async with asyncio.timeout(LOOK_EVERY_S):
                    await self._ended()
        if self._output is not None:
            self._output.close()
        asyncio.get_running_loop().remove_reader(self._errors)
        self._errors.close()


@asynccontextmanager
async def session_with(
    shell: Shell, host: str, script: bytes, questions: Questions, warn: Callable[[str], None]
) -> AsyncIterator[Session]:
    """Log in at a host, and run a line there. `warn` is called if the shell has to be killed at the
    end. Raises UnavailableError if the login fails."""
    async with AsyncExitStack() as stack:
        launcher, line = shell.launcher, None
        command = launcher.command(host)
        if isinstance(launcher, Ssh) and (
            line := questions.new_line(is_needed=launcher.tries_passwords)
        ):
            stack.callback(line.close)
            if line.is_attended:
                command = await launcher.asking_command(host)
        session = Session(shell, host, command, line)
        try:
            await session.start(script, questions)
            yield session
        finally:
            await uninterrupted(session.close(warn))
