"""Signal handling of commands that run for a while."""

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from strew.cli.hangup import hangup_handler

EXIT_BY_SIGNAL = {signal.SIGTERM: 0, signal.SIGINT: 130}
"""Exit codes. SIGTERM is the normal way to stop a service; Ctrl-C is 128 + SIGINT, as in shells."""


@contextmanager
def stop_signal() -> Iterator[asyncio.Future[signal.Signals]]:
    """A future for the first SIGTERM or SIGINT, so that the command can shut down by itself. A
    second signal ends the process."""
    loop = asyncio.get_running_loop()
    received: asyncio.Future[signal.Signals] = loop.create_future()

    def end(number: signal.Signals) -> None:
        if not received.done():  # two signals may arrive in one iteration of the loop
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
    """An event that each SIGHUP sets, unless it ends the process (see `hangup_handler`)."""
    loop, received = asyncio.get_running_loop(), asyncio.Event()
    before = signal.getsignal(signal.SIGHUP)
    loop.add_signal_handler(signal.SIGHUP, hangup_handler(received.set))
    try:
        yield received
    finally:
        loop.remove_signal_handler(signal.SIGHUP)
        signal.signal(signal.SIGHUP, before)


def end_with_terminal() -> None:
    """Treat SIGHUP like SIGTERM from now on, so that the command cleans up when its terminal
    closes. Under `nohup` it stays ignored."""
    loop = asyncio.get_running_loop()

    def end() -> None:
        loop.add_signal_handler(signal.SIGHUP, lambda: None)  # the shell and the kernel send one
        signal.raise_signal(signal.SIGTERM)

    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:
        loop.add_signal_handler(signal.SIGHUP, end)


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
