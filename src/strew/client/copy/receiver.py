"""The side of `strew cp` on each host: `strew get` for the ticket that comes on standard input.

It reports by the events of `--json`, and serves the other hosts until its input ends. It keeps no
store. What an interrupted download has received stays beside the target, and the next run resumes.
"""

import asyncio
import os
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from typing import Final, Never

import msgspec

from strew.client.copy.bundle.serving import release_port
from strew.client.copy.source import Source
from strew.client.copy.tunnel import HostEnd
from strew.client.copy.way import Way
from strew.client.get.download import Downloaded
from strew.client.get.get import Get, Wording, getting_by
from strew.client.get.ways import TicketWay
from strew.client.output.listener import Listener
from strew.client.tickets.fleet import is_free, joined
from strew.client.tickets.ticket import parse_ticket
from strew.content.manifest import Manifest
from strew.content.selection import EVERYTHING, Selection
from strew.errors import UsageError
from strew.packing.compression import HAS_ZSTD, WITHOUT_ZSTD
from strew.settings.settings import Settings
from strew.store.merge.rules import MERGING, MergeRules
from strew.store.system.textfile import expanded
from strew.tasks import Tasks, in_thread

ALIVE_EVERY_S: Final = 5.0
"""Well within strew.client.copy.shells.SILENT_S."""

ORDER_BYTES_MAX: Final = 64 << 10

_WORDING: Final = Wording("the folder", "--replace")


class Order(msgspec.Struct, frozen=True):
    """What a host is to do; one line of JSON. Secret."""

    ticket: str
    folder: bytes
    replace: bool = False
    port: int = 0
    """The port that the user has opened in the firewalls; 0 for any."""
    selection: Selection = EVERYTHING
    """The patterns that the sharer has applied."""
    source: Source | None = None
    """None if the source is no path."""
    rules: MergeRules = MERGING
    has_tunnel: bool = False
    """Whether the sender answers the events of strew.client.copy.way. It sends nothing more to a
    host that sends none of them: an older one would take that for the end."""


async def receive(settings: Settings, out: Listener) -> None:
    """Carry out the order on standard input. Raises StrewError if the download fails."""
    reader = asyncio.StreamReader(ORDER_BYTES_MAX)
    with os.fdopen(0, "rb", buffering=0, closefd=False) as source:
        try:
            transport, _ = await asyncio.get_running_loop().connect_read_pipe(
                lambda: asyncio.StreamReaderProtocol(reader), source
            )
        except ValueError:
            raise UsageError("--receive is for the hosts that 'strew cp' starts") from None
        try:
            async with aclosing(HostEnd(out)) as tunnel, Tasks() as tasks:
                out.event("ready", merges=True)
                saying = tasks.submit(_say_alive(out))
                if line := await reader.readline():
                    way = Way(tunnel, out)
                    fetching = tasks.submit(_fetch(_order_in(line), way, settings, out))
                    ends = (saying, fetching, tasks.submit(tunnel.read(reader, way.on_message)))
                    done, _ = await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
                    for task in done:
                        task.result()
        finally:
            transport.close()


def _order_in(line: bytes) -> Order:
    try:
        return msgspec.json.decode(line, type=Order)
    except msgspec.DecodeError:
        raise UsageError(
            "cannot read the order of 'strew cp'", hint="install the same version on all hosts"
        ) from None


async def _say_alive(out: Listener) -> Never:
    """Raises BrokenPipeError once the connection is found dead."""
    while True:
        await asyncio.sleep(ALIVE_EVERY_S)
        out.event("alive")


async def _fetch(order: Order, way: Way, settings: Settings, out: Listener) -> None:
    """Download, and serve the other hosts until cancelled."""
    ticket, output = parse_ticket(order.ticket), os.fsdecode(order.folder).rstrip("/") + "/"
    own = await _source_in(expanded(output), order.source)
    release_port()
    # the sharer's own machine may be one of the hosts
    port = order.port if is_free(order.port) else 0
    if order.has_tunnel:
        fetches = own is None and not order.rules.is_dry_run
        joining = way.joined(ticket, settings, port, fetches=fetches)
    else:
        joining = joined(ticket, settings, port)
    async with joining as (fleet, manifest), AsyncExitStack() as stack:
        if order.source is not None and own is not None:
            outcome = await _source_as_result(order.source, own, manifest)
        else:
            request = Get(
                reference=order.ticket,
                output=output,
                wording=_WORDING,
                replace=order.replace,
                rules=msgspec.structs.replace(order.rules, selection=order.selection),
                stays=True,
                keeps_state=False,
            )
            getting = getting_by(TicketWay.of(fleet, manifest, settings), request, out)
            outcome = (await stack.enter_async_context(getting)).outcome
            if not HAS_ZSTD:
                outcome = msgspec.structs.replace(outcome, notes=(*outcome.notes, WITHOUT_ZSTD))
        await way.settled()
        out.event("fetched", **outcome.facts())
        await asyncio.Event().wait()


async def _source_in(folder: Path, source: Source | None) -> Path | None:
    """The target in a folder, if that is the source itself. Raises UsageError if the download would
    change the source in another way."""
    if source is None:
        return None
    target = folder / os.fsdecode(source.name)
    return target if await in_thread(source.is_target, target) else None


async def _source_as_result(source: Source, target: Path, manifest: Manifest) -> Downloaded:
    """Raises UsageError unless the target has the files of the source."""
    await in_thread(source.require_files, target, manifest)
    path, size_bytes = await in_thread(os.path.realpath, target), manifest.size_bytes
    return Downloaded(manifest.id, path, size_bytes, 0, size_bytes, 0.0, 0.0)
