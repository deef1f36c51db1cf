"""The processes of a case: their output, CPU time and peak memory."""

import json
import os
import queue
import subprocess
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any, Self

from strew_experiments.demo.measure import cpu_s, rss_peak_bytes

STOP_WITHIN_S = 10.0
SAY_WITHIN_S = 180.0
"""Timeout for the output of a process."""


class Ended(Exception):
    """A process failed, or did not print the expected output in time."""


class Process:
    """One child process. Each JSON object that it prints gets an `at_s` (Unix time)."""

    def __init__(self, command: Sequence[str], folder: Path, environment: dict[str, str]) -> None:
        self._log = folder / f"log-{time.monotonic_ns()}"
        with self._log.open("wb") as log:
            self._child = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                env=environment,
                cwd=folder,
                start_new_session=True,  # Ctrl-C only reaches this process, which ends its children
            )
        self._events: queue.SimpleQueue[dict[str, Any] | None] = queue.SimpleQueue()
        self._error = ""
        threading.Thread(target=self._listen, daemon=True).start()
        self.command = list(command)
        self.peak_bytes = 0

    @property
    def pid(self) -> int:
        return self._child.pid

    def _listen(self) -> None:
        assert self._child.stdout is not None
        for line in self._child.stdout:
            try:
                event = json.loads(line)
            except ValueError:
                continue  # text for users
            if isinstance(event, dict):
                if event.get("type") == "error":
                    self._error = f"{event.get('message')} "
                self._events.put({**event, "at_s": time.time()})
        self._events.put(None)

    def wait_for(self, kind: str, within_s: float = SAY_WITHIN_S) -> dict[str, Any]:
        """The next object of this `type`; skips the ones before it. Ended."""
        until_s = time.monotonic() + within_s
        while (left_s := until_s - time.monotonic()) > 0:
            try:
                event = self._events.get(timeout=left_s)
            except queue.Empty:
                break
            if event is None:
                raise Ended(f"{self._name()} ended: {self._complaint()}")
            if event.get("type") == kind:
                return event
        raise Ended(
            f"{self._name()} did not print {kind!r} in {within_s:.0f} s: {self._complaint()}"
        )

    def rest(self) -> Iterator[dict[str, Any]]:
        """All further objects until it ends."""
        while (event := self._events.get(timeout=SAY_WITHIN_S)) is not None:
            yield event

    def _name(self) -> str:
        return " ".join(self.command[:5])

    def _complaint(self) -> str:
        return self._error + self._log.read_text("utf-8", "replace")[-2000:]

    def cpu_s(self) -> float:
        """User and system time so far."""
        return cpu_s([self.pid])

    def rss_peak_bytes(self) -> int:
        """Peak resident memory."""
        return rss_peak_bytes(self.pid)

    def ended(self, within_s: float = SAY_WITHIN_S) -> float:
        """Wait until it ends; returns its CPU time. Ended, if it failed."""
        until_s = time.monotonic() + within_s
        while True:
            # WNOWAIT first: /proc and the zombie's times are gone once it is reaped
            done = os.waitid(os.P_PID, self.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            if done is not None:
                break
            self.peak_bytes = max(self.peak_bytes, self.rss_peak_bytes())
            if time.monotonic() > until_s:
                raise Ended(f"{self._name()} did not end in {within_s:.0f} s")
            time.sleep(0.02)
        spent_s = self.cpu_s()
        if self._child.wait() != 0:
            raise Ended(f"{self._name()} failed: {self._complaint()}")
        return spent_s

    def stop(self) -> None:
        """Terminate it, and kill it after a timeout."""
        if self._child.poll() is None:
            self._child.terminate()
            try:
                self._child.wait(STOP_WITHIN_S)
            except subprocess.TimeoutExpired:
                self._child.kill()
                self._child.wait()


class Processes:
    """A context that ends all processes that were started in it."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._running: list[Process] = []
        # the user's settings must not change the result
        mine = {k: v for k, v in os.environ.items() if not k.startswith(("STREW_", "XDG_"))}
        self.environment = {**mine, "HOME": str(folder)}
        # children run in another folder, so relative paths must become absolute
        given = os.environ.get("PYTHONPATH", "").split(os.pathsep)
        paths = [Path(__file__).parents[2], *(Path(entry).resolve() for entry in given if entry)]
        self.environment["PYTHONPATH"] = os.pathsep.join(map(str, paths))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        for process in self._running:
            process.stop()

    def start(self, *command: str, **environment: str) -> Process:
        """A program with its arguments."""
        process = Process(command, self._folder, self.environment | environment)
        self._running.append(process)
        return process

    def python(self, *arguments: str, **environment: str) -> Process:
        """This interpreter, with arguments such as `-m MODULE`."""
        return self.start(sys.executable, *arguments, **environment)

    def stop(self, process: Process) -> None:
        """End one process."""
        process.stop()
        self._running.remove(process)
