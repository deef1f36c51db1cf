"""The side of `strew cp` on each host: `strew get` for the ticket that comes on standard input.

It reports by the events of `--json`, and serves the other hosts until its input ends. It keeps no
store. What an interrupted download has received stays beside the target, and the next run resumes.

`strew gc` does not find the parts of a host that was killed while it received a folder that
contains its data folder. Hosts that share a home folder may leave an empty data folder there.
"""

import asyncio
import os
import stat
from contextlib import AsyncExitStack, aclosing
from functools import partial
from pathlib import Path
from typing import Final, Never

import msgspec

from strew.client.copy.bundle.serving import release_port
from strew.client.copy.joining import Joining
from strew.client.copy.messages import ORDER_BYTES_MAX, REVISION, Order
from strew.client.copy.owners import give_owners, planned_owners, require_root
from strew.client.copy.source import Source
from strew.client.copy.tunnel import HostEnd
from strew.client.get.bookkeeping import TEMPORARY
from strew.client.get.download import Downloaded
from strew.client.get.get import getting_by
from strew.client.get.procedures import AND_SERVE
from strew.client.get.request import Get, Wording
from strew.client.get.ticket_method import TicketMethod
from strew.client.output.listener import Listener
from strew.client.tickets.fleet import is_free, joined
from strew.client.tickets.ticket import parse_ticket
from strew.content.manifest import Manifest
from strew.errors import UsageError
from strew.net.sockets.paths import is_own_address
from strew.packing.compression import HAS_ZSTD, WITHOUT_ZSTD
from strew.settings.settings import Settings
from strew.tasks import Tasks, in_thread, stoppable

ALIVE_EVERY_S: Final = 5.0
"""The interval of the event `alive`. It is well within strew.client.fleet.waiting.SILENT_S."""

_WORDING: Final = Wording("the folder", "--replace")


async def receive(settings: Settings, out: Listener) -> None:
    """Carry out the order on standard input. Raises StrewError if the download fails."""
    if stat.S_IFMT(os.fstat(0).st_mode) not in (stat.S_IFIFO, stat.S_IFSOCK) and not os.isatty(0):
        raise UsageError("--receive is for the hosts that 'strew cp' starts")
    reader = asyncio.StreamReader(ORDER_BYTES_MAX)
    with os.fdopen(0, "rb", buffering=0, closefd=False) as source:
        transport, _ = await asyncio.get_running_loop().connect_read_pipe(
            lambda: asyncio.StreamReaderProtocol(reader), source
        )
        try:
            async with aclosing(HostEnd(out)) as tunnel, Tasks() as tasks:
                out.event("ready", merges=True, revision=REVISION)
                saying = tasks.submit(_say_alive(out))
                if line := await reader.readline():
                    joining = Joining(tunnel, out)
                    fetching = tasks.submit(_fetch(_order_in(line), joining, settings, out))
                    ends = (saying, fetching, tasks.submit(tunnel.read(reader, joining.on_message)))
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
    """Send the event `alive` regularly. Raises BrokenPipeError once the connection is found
    dead."""
    while True:
        await asyncio.sleep(ALIVE_EVERY_S)
        out.event("alive")


async def _fetch(order: Order, joining: Joining, settings: Settings, out: Listener) -> None:
    """Download, and serve the other hosts until cancelled."""
    if order.keeps_owners:
        require_root()
    ticket, path = parse_ticket(order.ticket), await in_thread(order.path)
    own = await _source_at(path, order)
    release_port()
    port = order.port if is_free(order.port) else 0
    if order.has_tunnel:
        fetches = own is None and not order.rules.is_dry_run
        membership = joining.joined(ticket, settings, port, fetches=fetches)
    else:
        membership = joined(ticket, settings, port)
    async with membership as (fleet, manifest), AsyncExitStack() as stack:
        if order.source is not None and own is not None:
            outcome = await _source_as_result(order.source, own, manifest)
        else:
            if order.is_exact and not manifest.is_tree:
                await in_thread(_refuse_folder, path)
            request = Get(
                reference=order.ticket,
                output=str(path) if order.is_exact else os.path.join(path, ""),
                wording=_WORDING,
                replace=order.replace,
                rules=msgspec.structs.replace(order.rules, selection=order.selection),
                procedure=AND_SERVE,
                bookkeeping=TEMPORARY,
            )
            getting = getting_by(TicketMethod.of(fleet, manifest, settings), request, out)
            outcome = (await stack.enter_async_context(getting)).outcome
            notes = outcome.notes if HAS_ZSTD else (*outcome.notes, WITHOUT_ZSTD)
            if port != order.port and not is_own_address(ticket.hosts[0]):  # else the sharer has it
                notes += (f"port {order.port} of --listen is taken there, so another was used",)
            if order.keeps_owners and order.rules.is_dry_run:
                notes += await stoppable(partial(planned_owners, outcome.path, manifest))
            elif order.keeps_owners:
                await stoppable(partial(give_owners, outcome.path, manifest))
            outcome = msgspec.structs.replace(outcome, notes=notes)
        await joining.settled()
        out.event("fetched", **outcome.facts())
        await asyncio.Event().wait()


def _refuse_folder(path: Path) -> None:
    """Raises UsageError if the path for a file is a folder, into which a download would put it."""
    if path.is_dir():
        raise UsageError(
            f"{str(path)!r} is a folder, and the source is a file",
            hint="leave -T out to copy it into that folder",
        )


async def _source_at(path: Path, order: Order) -> Path | None:
    """The target of an order for a path, if that is the source itself. Raises UsageError if the
    download would change the source in another way."""
    if (source := order.source) is None:
        return None
    target = path if order.is_exact else path / os.fsdecode(source.name)
    return target if await in_thread(source.is_target, target) else None


async def _source_as_result(source: Source, target: Path, manifest: Manifest) -> Downloaded:
    """The result for a target that is the source itself. Raises UsageError unless the target has
    the files of the source."""
    await in_thread(source.require_files, target, manifest)
    path, size_bytes = await in_thread(os.path.realpath, target), manifest.size_bytes
    return Downloaded(manifest.id, path, size_bytes, 0, size_bytes, 0.0, 0.0)
