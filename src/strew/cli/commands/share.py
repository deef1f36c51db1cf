"""`strew share`: serves a file or a folder to all who have its ticket."""

import asyncio
from contextlib import AsyncExitStack
from typing import Annotated

from strew.cli.call import command_app
from strew.cli.inputs.flags import ClientFlags, ConfigFlags, RateFlags, configuration
from strew.cli.inputs.share_flags import AS_IT_IS, SOURCE, ShareFlags
from strew.cli.signals import EXIT_BY_SIGNAL, end_with_terminal, interruptible, stop_signal
from strew.cli.terminal.logs import configure_logs
from strew.cli.terminal.output import Output
from strew.client.output.text import travelled
from strew.client.share import shared
from strew.settings.quantity import format_size
from strew.tasks import Tasks

app = command_app(
    "share",
    "Share a file or a folder without a fleet, until SIGTERM or Ctrl-C.\n\n"
    "It prints a ticket. On any machine that reaches this one, 'strew get -' reads the ticket from "
    "standard input, and fetches the files from all machines that have parts of them. Keep the "
    "ticket secret: whoever has it can read the files. As an argument, other users of that machine "
    "can see it for a moment.",
)


@app.default
async def share(
    source: Annotated[str, SOURCE],
    /,
    *,
    how: ShareFlags = AS_IT_IS,
    rates: RateFlags = RateFlags(),
    client: ClientFlags = ClientFlags(),
    file: ConfigFlags = ConfigFlags(),
    out: Output = Output(),
) -> int:
    """Share the source, and print its ticket."""
    request = how.share(source)
    if idle := how.idle_for(source):
        out.warn(f"not used for this kind of source: {', '.join(idle)}")
    found = configuration("client", file, client, rates, transfers=True)
    configure_logs(found, quiet=True)
    end_with_terminal()
    async with AsyncExitStack() as stack:
        async with interruptible():
            offer = await stack.enter_async_context(shared(request, found.settings, out))
        manifest, ticket = offer.manifest, offer.ticket
        facts = {"artifact": manifest.id, "size_bytes": manifest.size_bytes}
        with stop_signal() as stopped:  # before anything is printed that others react to
            out.event("shared", ticket=ticket.text, port=ticket.port, **facts)
            out.line(ticket.text)
            out.note(
                f"sharing {manifest.name} ({format_size(manifest.size_bytes)}) at "
                f"{ticket.addresses[0]} until stopped; to fetch it, run 'strew get -' and paste "
                "the ticket"
            )
            async with Tasks() as tasks:
                watch = tasks.submit(offer.watch())
                await asyncio.wait((stopped, watch), return_when=asyncio.FIRST_COMPLETED)
                if watch.done():
                    watch.result()
        sent_bytes, saved_bytes = offer.sent_bytes, offer.saved_bytes
    out.note(f"stopped; this machine sent {travelled(sent_bytes, saved_bytes)}")
    out.result(sent_bytes=sent_bytes, saved_bytes=saved_bytes, **facts)
    return EXIT_BY_SIGNAL[stopped.result()]
