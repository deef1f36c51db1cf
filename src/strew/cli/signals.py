"""Signal handling of commands that run for a while."""

import asyncio
import os
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

EXIT_BY_SIGNAL = {signal.SIGTERM: 0, signal.SIGINT: 130}
"""Exit codes. SIGTERM is the normal way to stop a service; Ctrl-C is 128 + SIGINT, as in shells."""


@contextmanager
def stop_signal() -> Iterator[asyncio.Future[signal.Signals]]:
    """A future for the first SIGTERM or SIGINT, so that the command can shut down by itself. A
    second signal ends the process."""
    loop = asyncio.get_running_loop()
    received: asyncio.Future[signal.Signals] = loop.create_future()

    def end(number: signal.Signals) -> None:
        received.set_result(number)
        release()

    def release() -> None:
        for number in EXIT_BY_SIGNAL:
            loop.remove_signal_handler(number)

    for number in EXIT_BY_SIGNAL:
        loop.add_signal_handler(number, end, number)
    try:
        yield received
    finally:
        release()


@contextmanager
def hangup_signal() -> Iterator[asyncio.Event]:
    """An event that each SIGHUP sets. If the signal comes because the terminal of this process has
    closed, it counts as SIGTERM instead, except under `nohup`."""
    loop, received = asyncio.get_running_loop(), asyncio.Event()
    before = signal.getsignal(signal.SIGHUP)
    ends_with_terminal = before != signal.SIG_IGN and _has_terminal()

    def on_hangup() -> None:
        nonlocal ends_with_terminal
        if ends_with_terminal and not _has_terminal():
            ends_with_terminal = False  # the shell and the kernel both send one
            os.kill(os.getpid(), signal.SIGTERM)
        else:
            received.set()

    loop.add_signal_handler(signal.SIGHUP, on_hangup)
    try:
        yield received
    finally:
        loop.remove_signal_handler(signal.SIGHUP)
        signal.signal(signal.SIGHUP, before)


def _has_terminal() -> bool:
    """Whether this process has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


@asynccontextmanager
async def interruptible() -> AsyncIterator[None]:
    """Treat SIGTERM like Ctrl-C: cancel the task, then raise KeyboardInterrupt."""
    loop = asyncio.get_running_loop()
    task = asyncio.current_task()
    assert task is not None
    stopped = False

    def end() -> None:
        nonlocal stopped
        stopped = True
        task.cancel()

    loop.add_signal_handler(signal.SIGTERM, end)
    try:
        yield
    except asyncio.CancelledError:
        if stopped:
            raise KeyboardInterrupt from None
        raise
    finally:
        loop.remove_signal_handler(signal.SIGTERM)
