"""`strew cp --receive --json` without the parser of arguments and the modules of the sender.

Every host of a copy runs just this command line, and for a small copy its start is most of the
work.
"""

import asyncio
import atexit
import gc

from strew.cli.inputs.packaged import with_unit
from strew.cli.signals import end_with_terminal, interruptible
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.printer import Printer
from strew.client.loading import lean_aiohttp
from strew.settings.config import load


def run_receiver(out: Printer) -> int:
    """Be a host of a copy. Returns the exit code. Raises StrewError."""
    with lean_aiohttp():
        from strew.client.copy.receiver import receive

    found = with_unit(load({}, role="client"), "client", transfers=True, as_running=False)
    configure_logs(found, quiet=True)

    async def run() -> None:
        end_with_terminal()
        async with interruptible():
            await receive(found.settings, out)

    if not gc.isenabled():  # as in strew.cli.call
        gc.freeze()
        gc.enable()
        atexit.register(gc.freeze)
    asyncio.run(run())
    out.result()
    return 0
