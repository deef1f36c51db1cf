"""Notifies the service manager (systemd): ready, alive, stopping. Restarts the process under the
same pid, to read settings that are read only at the start.

The protocol is sd_notify(3): datagrams of `NAME=value` lines to the socket in NOTIFY_SOCKET.
Without that variable nothing is sent; errors are ignored.
"""

import asyncio
import contextlib
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from strew.tasks import Tasks

NOTIFICATIONS_PER_WATCHDOG = 3
"""Notifications per watchdog timeout."""

US_PER_S = 1_000_000


class ServiceManager:
    """The service manager that started this process, if any."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._address = environment.get("NOTIFY_SOCKET", "")
        self.watchdog_every_s: float | None = None
        """Interval of watchdog notifications; None without watchdog."""
        period = environment.get("WATCHDOG_USEC", "")
        mine = environment.get("WATCHDOG_PID", str(os.getpid())) == str(os.getpid())
        if self._address and mine and period.isascii() and period.isdigit() and int(period) > 0:
            self.watchdog_every_s = int(period) / US_PER_S / NOTIFICATIONS_PER_WATCHDOG

    def notify(self, *lines: str) -> None:
        """Send one message, such as `READY=1`."""
        if not self._address.startswith(("/", "@")):
            return
        address = self._address
        if address.startswith("@"):
            address = "\0" + address[1:]  # Linux's abstract names, see unix(7)
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sock:
            sock.setblocking(False)
            sock.sendto("\n".join(lines).encode(), address)

    async def notify_watchdog(self, every_s: float) -> None:
        while True:
            self.notify("WATCHDOG=1")
            await asyncio.sleep(every_s)


@asynccontextmanager
async def supervised(status: str) -> AsyncIterator[None]:
    """Notify `ready` at the start and `stopping` at the end, and the watchdog in between.

    `status` is one line that `systemctl status` shows.
    """
    manager = ServiceManager(os.environ)
    manager.notify("READY=1", f"STATUS={status}")
    async with Tasks() as tasks:
        if manager.watchdog_every_s is not None:
            tasks.start(manager.notify_watchdog(manager.watchdog_every_s), name="watchdog")
        try:
            yield
        finally:
            if not is_restarting():  # systemd kills a process that goes on after it
                manager.notify("STOPPING=1")


# --- restart -------------------------------------------------------------------------------------

_restarting = False


def restart() -> None:
    """Shut down as after SIGTERM; strew.cli.main then calls `run_again`."""
    global _restarting
    _restarting = True
    os.kill(os.getpid(), signal.SIGTERM)


def is_restarting() -> bool:
    """Whether the process shuts down for a restart."""
    return _restarting


def run_again() -> None:
    """Run the same command line in this process; does not return."""
    sys.stdout.flush()
    sys.stderr.flush()
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])
