"""`strew cp --receive --json` without the parser of arguments and the modules of the sender."""

import asyncio
import atexit
import gc

from strew.cli.inputs.packaged import with_unit
from strew.cli.signals import end_with_terminal, interruptible
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.printer import Printer
from strew.client.copy.login.host_limits import Limits
from strew.client.loading import lean_aiohttp
from strew.settings.config import Configuration, load
from strew.settings.timetable import rate_now


def limits_of_host() -> Limits:
    """What the settings of this machine allow a copy. Raises ConfigurationError."""
    settings = _configuration().settings
    return Limits(rate_now(settings.rate_down_bytes_per_s), settings.keep_free)


def _configuration() -> Configuration:
    return with_unit(load({}, role="client"), "client", transfers=True, as_running=False)


def run_receiver(out: Printer, order: bytes) -> int:
    """Be a host of a copy that needs a node. Returns the exit code. Raises StrewError."""
    with lean_aiohttp():
        from strew.client.copy.receiver import receive

    found = _configuration()
    configure_logs(found, quiet=True)

    async def run() -> None:
        end_with_terminal()
        async with interruptible():
            await receive(found.settings, out, order)

    if not gc.isenabled():  # as in strew.cli.call
        gc.freeze()
        gc.enable()
        atexit.register(gc.freeze)
    asyncio.run(run())
    out.result()
    return 0
