"""Runs strew as a child process and reads its events from the `--json` output.

Standard error goes to a log file. If the process fails, its error quotes the last line.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec

import strew
from strew.errors import PartialError, StrewError
from strew.security.fleet_key import FleetKey
from strew.tasks import Tasks

LINE_BYTES_MAX = 1 << 20
"""Longest event; most have some hundred bytes."""

WORDS_MAX_CHARS = 300
"""Length of the last log line that an error quotes."""


@dataclass(frozen=True, slots=True)
class ChildEvent:
    """An event of a child, and when it was read (time of the event loop)."""

    fields: dict[str, Any]
    at_s: float


class Child:
    """Made by `start_child`. The caller must call `stop`, even if the process has ended."""

    def __init__(self, name: str, process: asyncio.subprocess.Process, log: Path) -> None:
        self.name = name
        self._process = process
        self._log = log
        self._awaited: dict[tuple[str, str], asyncio.Future[ChildEvent]] = {}
        self._error_fields: dict[str, Any] = {}
        self._over: StrewError | None = None
        self._tasks = Tasks()
        self._reading = self._tasks.submit(self._read())

    @property
    def pid(self) -> int:
        return self._process.pid

    async def event(self, kind: str, artifact: str = "") -> ChildEvent:
        """The first event of a kind; with `artifact`, the first one about it.

        PartialError if the process ends before, or fails to download the artifact.
        """
        return await asyncio.shield(self._future(kind, artifact))

    async def ended(self) -> StrewError:
        """Wait until the process has ended; returns its error."""
        await asyncio.shield(self._reading)
        assert self._over is not None
        return self._over

    def _future(self, kind: str, artifact: str) -> asyncio.Future[ChildEvent]:
        future = self._awaited.get((kind, artifact))
        if future is None:
            future = asyncio.get_running_loop().create_future()
            self._awaited[kind, artifact] = future
            if self._over is not None:
                _fail(future, self._over)
        return future

    async def _read(self) -> None:
        loop = asyncio.get_running_loop()
        assert self._process.stdout is not None
        try:
            async for line in self._process.stdout:
                self._on_event(msgspec.json.decode(line, type=dict[str, Any]), loop.time())
        except (ValueError, msgspec.DecodeError) as error:
            self._error_fields = {"message": f"its output is not JSON lines: {error}"}
            self._kill()
        code = await self._process.wait()
        end = f"exit code {code}" if code >= 0 else f"signal {-code}"
        words = str(self._error_fields.get("message") or self._last_words() or end)
        self._over = PartialError(
            f"{self.name} ended: {words}", hint=str(self._error_fields.get("hint", ""))
        )
        for future in self._awaited.values():
            _fail(future, self._over)

    def _on_event(self, fields: dict[str, Any], now: float) -> None:
        kind, artifact = str(fields.get("type", "")), str(fields.get("artifact", ""))
        if kind == "error":
            self._error_fields = fields
        elif kind == "failed":
            error = PartialError(f"{self.name}: {fields.get('message', 'its transfer failed')}")
            _fail(self._future("transfer", artifact), error)
        else:
            for future in (self._future(kind, ""), self._future(kind, artifact)):
                if not future.done():
                    future.set_result(ChildEvent(fields, now))

    def _last_words(self) -> str:
        try:
            lines = self._log.read_text("utf-8", "replace").strip().splitlines()
        except OSError:
            return ""
        return lines[-1][:WORDS_MAX_CHARS] if lines else ""

    async def stop(self) -> None:
        """Kill the process; a second call does nothing."""
        self._kill()
        async with self._tasks:
            await self._reading

    def _kill(self) -> None:
        if self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                # Process.kill may reap it before asyncio does, which then prints a warning
                os.kill(self._process.pid, signal.SIGKILL)


async def start_child(
    name: str,
    arguments: Sequence[str],
    key: FleetKey,
    folder: Path,
    *,
    wrapping: Sequence[str] = (),
    program: str = "",
    variables: Mapping[str, str] | None = None,
) -> Child:
    """Run `strew ARGUMENTS --json` with the key, and without the user's settings.

    `wrapping` is put before the command line. It must exec the command, so that the process id
    stays the same. `program` is another build of strew; `variables` are added to the environment.
    """
    log = folder / f"{name.replace(' ', '-')}.log"
    with log.open("wb") as errors:
        process = await asyncio.create_subprocess_exec(
            *wrapping,
            *([program] if program else [sys.executable, "-m", "strew"]),
            *arguments,
            "--json",
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=errors,
            limit=LINE_BYTES_MAX,
            env={**_environment(key, folder, program), **(variables or {})},
            start_new_session=True,  # Ctrl-C only reaches this process, which ends its children
        )
    return Child(name, process, log)


def _environment(key: FleetKey, folder: Path, program: str) -> dict[str, str]:
    """This process's environment without the user's settings for strew and its sources. Temporary
    files and the list of data folders go to the fleet's folder."""
    settings = ("STREW_", "AWS_", "HF_")
    own = {name: value for name, value in os.environ.items() if not name.startswith(settings)}
    paths = own.pop("PYTHONPATH", "")
    if not program:
        code = str(Path(strew.__file__).parents[1])
        own["PYTHONPATH"] = os.pathsep.join(filter(None, (code, paths)))
    own["HF_HOME"] = str(folder)
    own["AWS_CONFIG_FILE"] = own["AWS_SHARED_CREDENTIALS_FILE"] = os.devnull
    own["XDG_CONFIG_HOME"] = own["XDG_DATA_HOME"] = own["TMPDIR"] = str(folder)
    own["STREW_FLEET_KEY"] = key.text
    return own


def _fail(future: asyncio.Future[ChildEvent], error: StrewError) -> None:
    if not future.done():
        future.set_exception(error)
        future.exception()  # otherwise asyncio logs it as never retrieved
