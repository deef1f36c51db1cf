"""Reads the settings of a running process again: on SIGHUP, or when `strew config reload` asks.

That command connects to a Unix socket (strew.agent.control), and gets the result as its answer.
"""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Never

import msgspec

from strew.agent import control
from strew.errors import ConfigurationError, DeniedError, DiskError, StrewError, UnavailableError
from strew.logs import Logger
from strew.settings.changes import SettingChanges, changes_between
from strew.settings.settings import Settings
from strew.store.system.private import remedy_for
from strew.tasks import Tasks, in_thread

SOCKET_NAME_FILE = "reload.name"

ANSWER_WITHIN_S = 60.0
"""How long the command waits for the result. systemd waits 90 s for the command."""

_log = Logger(__name__)


class _Answer(msgspec.Struct, frozen=True):
    """The result of a reload. If `changes` is None, `problem` and `hint` say why."""

    changes: SettingChanges | None = None
    problem: str = ""
    hint: str = ""


class Reloader:
    """Reloads the settings of a process that was started with `settings`. `read` returns them as
    they are now, and `apply` gives them to the process. Both raise StrewError before they have
    changed anything. `overridden` returns what has no effect in the file that was read last."""

    def __init__(
        self,
        settings: Settings,
        read: Callable[[], Settings],
        apply: Callable[[Settings], None],
        overridden: Callable[[], tuple[str, ...]] = tuple,
    ) -> None:
        self._first = self._last = settings
        self._read = read
        self._apply = apply
        self._overridden = overridden
        self._lock = asyncio.Lock()

    async def reload(self) -> SettingChanges:
        """Read and apply the settings, and log the result. Raises StrewError if they are wrong."""
        async with self._lock:
            try:
                settings = await in_thread(self._read)
                self._apply(settings)
            except StrewError as error:
                _log.error("cannot reload, the settings stay as they were", reason=str(error))
                raise
            applied = changes_between(self._last, settings).applied
            needs_restart = changes_between(self._first, settings).needs_restart
            overridden = self._overridden()
            self._last = settings
        _log.info("settings reloaded", changed=",".join(applied))
        if needs_restart:
            _log.warning("changed settings need a restart", settings=",".join(needs_restart))
        if overridden:
            _log.warning("flags or variables override the file", settings=",".join(overridden))
        return SettingChanges(applied, needs_restart, overridden)

    @asynccontextmanager
    async def running(self, folder: Path, hangup: asyncio.Event) -> AsyncIterator[None]:
        """Reload whenever `hangup` is set or a command asks, until the context ends. `folder` is
        the data folder."""
        with socket.socket(socket.AF_UNIX) as listener:
            async with Tasks() as tasks:
                tasks.start(self._reload_on(hangup), name="reload")
                try:
                    control.listen(listener, folder / SOCKET_NAME_FILE)
                    answering = control.answer_commands(listener, self._answer)
                    tasks.start(answering, name="reload socket")
                except OSError as error:
                    _log.warning("only SIGHUP can reload the settings", reason=error.strerror)
                yield

    async def _reload_on(self, hangup: asyncio.Event) -> Never:
        while True:
            await hangup.wait()
            hangup.clear()
            await self._result()

    async def _answer(self, _: socket.socket) -> bytes:
        return msgspec.json.encode(await self._result())

    async def _result(self) -> _Answer:
        try:
            return _Answer(await self.reload())
        except StrewError as error:
            return _Answer(problem=error.message, hint=error.hint)
        except Exception as error:  # later reloads must still work
            _log.exception("reload failed")
            return _Answer(problem=f"internal error: {error!r}", hint="restart the process")


def request_reload(folder: Path) -> SettingChanges:
    """Have the process with this data folder reload its settings, and wait for the result.

    Raises ConfigurationError if it finds them wrong, UnavailableError if it does not answer,
    DeniedError if it refuses this user, and DiskError if the folder cannot be read."""
    try:
        name = (folder / SOCKET_NAME_FILE).read_bytes()
    except FileNotFoundError:
        raise _no_answer(folder) from None
    except OSError as error:
        raise DiskError(
            f"cannot read {str(folder)!r}: {error.strerror}", hint=remedy_for(folder)
        ) from None
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(ANSWER_WITHIN_S)
            connection.connect(b"\0" + name)
            if os.geteuid() not in (0, control.user_at(connection)):
                raise DeniedError("another user runs that process", hint=remedy_for(folder))
            with connection.makefile("rb") as stream:
                answer = msgspec.json.decode(stream.read(control.ANSWER_BYTES_MAX), type=_Answer)
    except (OSError, msgspec.DecodeError):
        raise _no_answer(folder) from None
    if answer.changes is None:
        raise ConfigurationError(
            f"the process in {str(folder)!r} keeps its settings: {answer.problem}", hint=answer.hint
        )
    return answer.changes


def _no_answer(folder: Path) -> UnavailableError:
    return UnavailableError(
        f"the process in {str(folder)!r} does not answer",
        hint="it may be starting or stopping: try again",
    )
