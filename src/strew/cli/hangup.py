"""What SIGHUP means to `strew node` and `strew serve`. The entry point imports this module before
all heavy ones, so it must stay light."""

import os
import signal
from collections.abc import Callable


def hangup_handler(reload: Callable[[], None]) -> Callable[..., None]:
    """A handler of SIGHUP that calls `reload`. If the signal comes because the terminal of this
    process has closed, it counts as SIGTERM instead, except under `nohup`."""
    ends_with_terminal = signal.getsignal(signal.SIGHUP) != signal.SIG_IGN and _has_terminal()

    def on_hangup(*_: object) -> None:
        nonlocal ends_with_terminal
        if ends_with_terminal and not _has_terminal():
            ends_with_terminal = False  # the shell and the kernel both send one
            os.kill(os.getpid(), signal.SIGTERM)
        else:
            reload()

    return on_hangup


def survive_hangup() -> None:
    """Keep SIGHUP from ending the process while it starts. Nothing has to be reloaded then, because
    the settings are yet to be read. Child processes do not inherit a handler, as they would an
    ignored or blocked signal."""
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
        signal.signal(signal.SIGHUP, hangup_handler(lambda: None))


def _has_terminal() -> bool:
    """Whether this process has a controlling terminal."""
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True
