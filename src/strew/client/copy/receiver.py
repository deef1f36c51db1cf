"""The side of `strew cp` on a host that needs a node: `strew get` for the ticket in its order.

It reports by the events of `--json`, and serves the other hosts until its input ends. It keeps no
store. What an interrupted download has received stays beside the target, and the next run resumes.

`strew gc` does not find the parts of a host that was killed while it received a folder that
contains its data folder. Hosts that share a home folder may leave an empty data folder there.
"""

import asyncio
import os
import stat
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from typing import Final, Never

import msgspec

from strew.client.copy.bundle.serving import release_port
from strew.client.copy.joining import Joining
from strew.client.copy.login.encryption import STREAMS
from strew.client.copy.order import Order
from strew.client.copy.source import Source
from strew.client.copy.tunnel import HostEnd
from strew.client.get.bookkeeping import TEMPORARY
from strew.client.get.downloaded import Downloaded
from strew.client.get.get import getting_by
from strew.client.get.procedures import AND_SERVE
from strew.client.get.request import Get, Wording
from strew.client.get.ticket_method import TicketMethod
from strew.client.output.listener import Listener
from strew.client.tickets.fleet import is_free
from strew.client.tickets.ticket import parse_ticket
from strew.content.manifest import Manifest
from strew.errors import UsageError
from strew.net.sockets.paths import is_own_address
from strew.packing.compression import HAS_ZSTD, WITHOUT_ZSTD
from strew.protocol_number import OWN
from strew.settings.settings import Settings
from strew.store.merge.rules import MergeRules
from strew.tasks import Tasks, in_thread

ALIVE_EVERY_S: Final = 5.0
"""The interval of the event `alive`. It is well within strew.client.fleet.waiting.SILENT_S."""

_LINE_BYTES_MAX: Final = 16 << 20
"""An order lists the paths that the sender has left out."""

_WORDING: Final = Wording("the folder", "--replace")


class _Input(asyncio.StreamReaderProtocol):
    """Gives a reader what the sender has written, which may come inside TLS."""

    _has_ended = False

    def data_received(self, data: bytes) -> None:
        try:
            if not self._has_ended:
                super().data_received(STREAMS.decode(data))
        except (EOFError, BrokenPipeError):
            self._has_ended = True
            self.eof_received()


async def receive(settings: Settings, out: Listener, line: bytes = b"") -> None:
    """Carry out the order in `line`, or else the one on standard input. Raises StrewError if the
    download fails."""
    if stat.S_IFMT(os.fstat(0).st_mode) not in (stat.S_IFIFO, stat.S_IFSOCK) and not os.isatty(0):
        raise UsageError("--receive is for the hosts that 'strew cp' starts")
    reader = asyncio.StreamReader(_LINE_BYTES_MAX)
    with os.fdopen(0, "rb", buffering=0, closefd=False) as source:
        transport, _ = await asyncio.get_running_loop().connect_read_pipe(
            lambda: _Input(reader), source
        )
        try:
            async with aclosing(HostEnd(out)) as tunnel, Tasks() as tasks:
                if not line:
                    out.event("ready", protocol=OWN.text)
                saying = tasks.submit(_say_alive(out))
                if line := line or await reader.readline():
                    joining = Joining(tunnel, out)
                    fetching = tasks.submit(_fetch(Order.read(line), joining, settings, out))
                    ends = (saying, fetching, tasks.submit(tunnel.read(reader, joining.on_message)))
                    done, _ = await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
                    for task in done:
                        task.result()
        finally:
            transport.close()


async def _say_alive(out: Listener) -> Never:
    """Send the event `alive` regularly. Raises BrokenPipeError once the connection is found
    dead."""
    while True:
        await asyncio.sleep(ALIVE_EVERY_S)
        out.event("alive")


async def _fetch(order: Order, joining: Joining, settings: Settings, out: Listener) -> None:
    """Download, and serve the other hosts until cancelled."""
    order.require_rights()
    ticket, path = parse_ticket(order.ticket), await in_thread(order.path)
    own = await in_thread(order.source_at_target)
    release_port()
    port = order.port if is_free(order.port) else 0
    fetches = own is None and not order.rules.is_dry_run
    membership = joining.joined(ticket, settings, port, fetches=fetches)
    async with membership as (fleet, manifest), AsyncExitStack() as stack:
        if order.source is not None and own is not None:
            outcome = await _source_as_result(order.source, own, manifest, order.rules)
        else:
            await in_thread(order.target, manifest.root.path, is_tree=manifest.is_tree)
            request = Get(
                reference=order.ticket,
                output=str(path) if order.is_exact else os.path.join(path, ""),
                wording=_WORDING,
                replace=order.rules.replaces,
                rules=order.rules,
                procedure=AND_SERVE,
                bookkeeping=TEMPORARY,
            )
            getting = getting_by(TicketMethod.of(fleet, manifest, settings), request, out)
            outcome = (await stack.enter_async_context(getting)).outcome
            notes = outcome.notes if HAS_ZSTD else (*outcome.notes, WITHOUT_ZSTD)
            if port != order.port and not is_own_address(ticket.hosts[0]):  # else the sharer has it
                notes += (f"port {order.port} of --listen is taken there, so another was used",)
            outcome = msgspec.structs.replace(outcome, notes=notes)
        await joining.settled()
        out.event("fetched", **outcome.facts())
        await asyncio.Event().wait()


async def _source_as_result(
    source: Source, target: Path, manifest: Manifest, rules: MergeRules
) -> Downloaded:
    """The result for a target that is the source itself. Raises UsageError unless the target has
    the files of the source."""
    await in_thread(source.require_files, target, manifest, rules)
    path, size_bytes = await in_thread(os.path.realpath, target), manifest.size_bytes
    return Downloaded(manifest.id, path, size_bytes, 0, size_bytes, 0.0, 0.0)
