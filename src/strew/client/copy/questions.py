"""Lets remote shells ask the user for a password, a passphrase or about a host key, one at a time.

ssh asks on its controlling terminal. Each shell gets a pseudo-terminal of its own for that, which
is connected to the user's terminal while a question is open. So the keys of Ctrl-C never reach a
shell, which must stay until its host has cleaned up, and no answer goes to the wrong host.
"""

import asyncio
import os
import termios
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from typing import Any, Final

from strew import clocks
from strew.client.output.terminal import LOAN

FOLLOWS_WITHIN_S: Final = 0.3
"""After an answer, a shell keeps the terminal for this long, as it may have another question."""

READ_BYTES: Final = 4096

_OUTPUT_MODES, _LOCAL_MODES, _KEYS = 1, 3, 6
"""Indexes in the list of `termios.tcgetattr`."""


class Questions:
    """The user's terminal, as the shells of one copy share it."""

    def __init__(self) -> None:
        self._terminal_lock = asyncio.Lock()
        self._asked_s = 0.0
        self._asking_since_s: float | None = None
        self._modes: list[Any] | None = None

    def clock(self) -> float:
        """The time in seconds, by a clock that stands still while a question is open."""
        return (self._asking_since_s or clocks.monotonic_s()) - self._asked_s

    def new_line(self, *, is_needed: bool) -> "Line | None":
        """Open a pseudo-terminal for a shell, or return None. Without a terminal, and in the
        background, nobody could answer. A shell then gets a line only if that `is_needed`, to
        notice its questions. None also if the system has none left."""
        with suppress(OSError, termios.error), _terminal() as terminal:
            if os.tcgetpgrp(terminal) == os.getpgrp():
                self._modes = self._modes or termios.tcgetattr(terminal)
                return Line(self._modes)
        with suppress(OSError):
            return Line(None) if is_needed else None
        return None

    async def relay(self, line: "Line", preface: Callable[[], str]) -> None:
        """Pass on the questions of a shell, until cancelled or until the terminal is gone.
        `preface` gives the lines that belong before a question, such as "try again"."""
        with suppress(OSError, termios.error):
            while True:
                await _readable([line.master], None)
                async with self._terminal_lock:
                    with self._borrowed() as terminal:
                        await _converse(line, terminal, preface)

    @contextmanager
    def _borrowed(self) -> Iterator[int]:
        """The terminal, with keys passed on as they are typed: the line edits and echoes them."""
        with _terminal() as terminal:
            before = termios.tcgetattr(terminal)
            modes = termios.tcgetattr(terminal)
            modes[_LOCAL_MODES] &= ~(termios.ICANON | termios.ECHO)
            modes[_KEYS][termios.VMIN], modes[_KEYS][termios.VTIME] = 1, 0
            modes[_KEYS][termios.VSUSP] = b"\0"  # after `fg`, a password would be echoed
            LOAN.begin()
            self._asking_since_s = began_s = clocks.monotonic_s()
            try:
                termios.tcsetattr(terminal, termios.TCSAFLUSH, modes)
                yield terminal
            finally:
                self._asked_s += clocks.monotonic_s() - began_s
                self._asking_since_s = None
                LOAN.end()
                termios.tcsetattr(terminal, termios.TCSAFLUSH, before)  # drops half an answer


class Line:
    """The pseudo-terminal of one shell. It costs two descriptors, and one after the login."""

    def __init__(self, modes: list[Any] | None) -> None:
        """Open a pseudo-terminal with the `modes` of the user's terminal. Raises OSError if the
        system has none left."""
        self.is_attended = modes is not None
        self.has_asked = False
        self.master, slave = os.openpty()
        self._login = ExitStack()
        self._login.callback(os.close, slave)  # without a slave, the master cannot be read
        self._name = os.ttyname(slave)
        os.set_blocking(self.master, False)
        if modes is not None:
            modes = [*modes]
            modes[_OUTPUT_MODES] &= ~termios.OPOST  # the user's terminal does that
            termios.tcsetattr(slave, termios.TCSANOW, modes)

    def command(self, words: Sequence[str]) -> list[str]:
        """The command that runs `words` at this terminal, if it is started in a new session: the
        first terminal that its leader opens becomes the controlling one."""
        return ["/bin/sh", "-c", ': <>"$0"; exec "$@"', self._name, *words]

    @property
    def hides_input(self) -> bool:
        return not termios.tcgetattr(self.master)[_LOCAL_MODES] & termios.ECHO

    async def question(self) -> str:
        """Wait for a question that needs the user, and return its last line. A key with a
        passphrase is passed over, as ssh does without a terminal."""
        while True:
            await _readable([self.master], None)
            asked = os.read(self.master, READ_BYTES).decode(errors="replace").rpartition("\n")[2]
            if "passphrase" in asked:
                os.write(self.master, b"\n")
            elif asked.strip():
                return asked.strip()

    def end_login(self) -> None:
        self._login.close()

    def close(self) -> None:
        """Close the pseudo-terminal. This hangs up on a shell that still runs."""
        self.end_login()
        os.close(self.master)


async def _converse(line: Line, terminal: int, preface: Callable[[], str]) -> None:
    """Connect the user's terminal and the shell's until the question is answered: its line has
    ended, and echo is on again."""
    line.has_asked = True
    shown = b"\n"
    try:
        while True:
            is_open = not shown.endswith(b"\n") or line.hides_input
            ready = await _readable([line.master, terminal], FOLLOWS_WITHIN_S)
            if ready == line.master:
                is_new_line = shown.endswith(b"\n")
                shown = os.read(line.master, READ_BYTES)
                # One read may bring the end of the last question together with the next question.
                start = 0 if is_new_line else (shown.find(b"\n") + 1 or len(shown))
                before = preface().encode() if start < len(shown) else b""
                os.write(terminal, shown[:start] + before + shown[start:])
            elif ready == terminal:
                if not (typed := os.read(terminal, READ_BYTES)):
                    raise OSError("the terminal has hung up")
                os.write(line.master, typed)
            elif not is_open:
                return
    finally:
        if not shown.endswith(b"\n"):
            os.write(terminal, b"\n")


@contextmanager
def _terminal() -> Iterator[int]:
    terminal = os.open(os.ctermid(), os.O_RDWR | os.O_NOCTTY)
    try:
        yield terminal
    finally:
        os.close(terminal)


async def _readable(descriptors: Sequence[int], within_s: float | None) -> int | None:
    """Wait for the first descriptor that can be read; None after the timeout."""
    loop = asyncio.get_running_loop()
    ready: asyncio.Queue[int] = asyncio.Queue()
    for descriptor in descriptors:
        loop.add_reader(descriptor, ready.put_nowait, descriptor)
    try:
        async with asyncio.timeout(within_s):
            return await ready.get()
    except TimeoutError:
        return None
    finally:
        for descriptor in descriptors:
            loop.remove_reader(descriptor)
