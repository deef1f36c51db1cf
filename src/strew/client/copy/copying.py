"""Leads a copy: shares the source, has each host fetch the ticket, and tells how each one ended.

Hosts log in while the node is imported and the source is read. A host that has the files goes on
serving until all have them. One that cannot connect to this machine gets the files from other hosts
(`introductions`), or through its remote shell (`tunnel`).
"""

from __future__ import annotations

import asyncio
import os
import resource
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, aclosing, closing, suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from strew.api.formats.error_codes import error_kind
from strew.client.copy.introductions import Introductions
from strew.client.copy.logins import Logins
from strew.client.copy.messages import ORDER_BYTES_MAX, HostAddresses, Introduction, Order
from strew.client.copy.results import Sent, report, warn_of
from strew.client.copy.roster import UNSHARED, Host, Hosts
from strew.client.copy.shells import Session, Shell
from strew.client.copy.source import Source
from strew.client.copy.tunnel import MESSAGES, SenderEnd, frame
from strew.client.deadlines import Deadline
from strew.client.get.download import Downloaded
from strew.client.loading import without_collection
from strew.client.output.listener import Listener, TransferListener
from strew.client.push.last_push import LastPush
from strew.client.push.request import is_path
from strew.client.share_request import Share
from strew.content.manifest import Manifest
from strew.content.selection import EVERYTHING
from strew.errors import ProtocolError, StrewError, UsageError
from strew.late_imports import import_late
from strew.net.ports.accepting import raise_descriptor_limit
from strew.settings.settings import Settings
from strew.store.merge.rules import MERGING, MergeRules
from strew.store.system.textfile import expanded
from strew.tasks import Tasks, in_thread, together

if TYPE_CHECKING:
    from strew.client.share import Shared

DESCRIPTORS_OWN, DESCRIPTORS_EACH = 128, 8
"""Descriptors for this process itself, and for each host: four for its shell, and two for a link,
or four through a tunnel. With a lower limit than all hosts need, some hosts wait for others."""

SHOW_EVERY_S: Final = 0.2

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True, kw_only=True)
class Copy:
    """What to copy, and to which folder of which hosts."""

    share: Share
    hosts: tuple[str, ...]
    folder: str
    shell: Shell
    replace: bool = False
    rules: MergeRules = MERGING
    is_exact: bool = False
    """Whether `folder` is the path of the copy itself."""

    def flag_beyond(self, revision: int) -> str:
        """A flag that was given, and that a host of this revision (strew.client.copy.messages)
        would not carry out; empty if there is none."""
        if revision < 1 and self.rules.flag:
            return self.rules.flag
        given = {
            "-T": self.is_exact,
            "--keep-owners": self.share.push.kept.owners,
            "--sudo": self.shell.is_sudo,
            # with it, revision 1 deletes what has left the source
            "--replace": self.replace and revision == 1 and not self.rules.flag,
        }
        return next(filter(given.get, given), "") if revision < 2 else ""


async def run_copy(request: Copy, settings: Settings, out: Listener, limit: Deadline) -> int:
    """Copy, and give `out` the result. Returns the exit code. Raises StrewError if the source
    cannot be shared."""
    copying = _Copying(request, settings, out)
    limit.reached = copying.hosts.reached
    try:
        async with Tasks() as sharing, Tasks() as tasks:  # the hosts leave before the sharer
            ends = (
                tasks.submit(together(map(copying.visit, copying.hosts.machines.values()))),
                tasks.submit(copying.ended.wait()),
                sharing.submit(copying.share(settings)),
            )
            done, _ = await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
            if copying.last is not None and copying.hosts.done:
                await copying.last.keep()
    finally:
        copying.warn()
    return copying.report()


class _Copying:
    """The hosts of one copy, and the limits that they share."""

    def __init__(self, request: Copy, settings: Settings, out: Listener) -> None:
        self.hosts = Hosts(map(Host, request.hosts))
        self.ended = asyncio.Event()
        """Set when each host has the files or has failed."""
        self.last: LastPush | None = None
        self._request = request
        self._out = out
        self._loop = asyncio.get_running_loop()
        self._began_s = self._loop.time()
        self._shared: asyncio.Future[tuple[Shared, bytes]] = self._loop.create_future()
        """The source once it is read, and the order for it."""
        self._introductions = Introductions()
        self._has_tunnel = self._has_ordered = False
        self._logins = Logins(
            request.shell, settings.rate_up_bytes_per_s, request.share.listen.port
        )
        if (at_once := _hosts_at_once()) < self.hosts.total:
            out.warn(f"file descriptors suffice for only {at_once} hosts at once (see 'ulimit -n')")
        self._seats = asyncio.Semaphore(at_once)
        self._unseated = self._unfinished = self.hosts.total
        self._manifest: Manifest | None = None
        """None until the source is read; all hosts may fail before that."""
        self._sent_bytes = self._saved_bytes = 0

    async def share(self, settings: Settings) -> None:
        """Share the source and show the progress, until cancelled. Raises StrewError if the source
        cannot be read, or changes."""
        with without_collection():
            await import_late("strew.client.share")
        from strew.client.share import shared

        request = self._request
        async with shared(request.share, settings, self._out) as source:
            self._manifest, self.last = source.manifest, source.last
            self._shared.set_result((source, await in_thread(_order_for, request, source)))
            with closing(self._out.progress()) as progress:
                try:
                    async with Tasks() as tasks:
                        watch = tasks.submit(source.watch())
                        while not (await asyncio.wait({watch}, timeout=SHOW_EVERY_S))[0]:
                            self._show(source, progress)
                        watch.result()
                finally:
                    self._sent_bytes, self._saved_bytes = source.sent_bytes, source.saved_bytes
                    self._show(source, progress)

    async def visit(self, host: Host) -> None:
        """Have one host fetch the files. It then serves them until this is cancelled, unless
        another host needs its seat."""
        async with self._seats, AsyncExitStack() as stack:
            self._unseated -= 1
            try:
                session = await self._logins.log_in(host, stack)
                events = await stack.enter_async_context(aclosing(self._events(host, session)))
                self._end(host, await _outcome_in(events))
            except StrewError as error:
                self._end(host, error)
            with suppress(StrewError):  # it has the files all the same
                while host.is_done and not self._unseated:
                    await anext(events)

    async def _events(self, host: Host, session: Session) -> AsyncGenerator[dict[str, Any]]:
        """Answer the events of strew on a host, and give those that need no answer. Raises the
        error that it reports."""
        tunnel = None

        def introduce(introduction: Introduction) -> None:
            session.send(frame(MESSAGES, msgspec.json.encode(introduction)))

        async with Tasks() as tasks, AsyncExitStack() as stack:
            stack.callback(self._introductions.on_left, host)
            while True:
                match event := await session.event():
                    case {"type": "ready"}:
                        host.greet(event, self._request.flag_beyond)
                        tasks.start(self._send_order(session))
                    case {"type": "progress", "done_bytes": int(done_bytes)}:
                        host.done_bytes = done_bytes
                    case {"type": "cut-off"}:
                        tasks.start(self._introductions.on_cut_off(host, introduce))
                    case {"type": "serving"}:
                        introduce(self._introductions.on_serving(host, _read(event, HostAddresses)))
                    case {"type": "met"}:
                        host.on_met(event.get("place"))
                    case {"type": "tunnel", "stream": int(stream), "data": str(data)}:
                        if tunnel is None:
                            tunnel = await self._tunnel_for(host, session)
                            stack.push_async_callback(tunnel.aclose)
                        await tunnel.take(stream, data)
                    case {"type": "error", "code": str(code), "message": str(text)}:
                        raise _error_of(code, text, str(event.get("hint", "")))
                    case _:
                        yield event

    async def _send_order(self, session: Session) -> None:
        _, order = await asyncio.shield(self._shared)
        await self._logins.until_brought()
        self._has_ordered = True
        session.send(order)

    async def _tunnel_for(self, host: Host, session: Session) -> SenderEnd:
        source, _ = await asyncio.shield(self._shared)
        if not self._has_tunnel:
            self._has_tunnel = True
            program = os.path.basename(self._request.shell.launcher.program)
            self._out.note(
                f"{host.name} cannot connect to this machine: the copy goes through {program}"
            )
        return SenderEnd(session, source.address, source.process.port.tunnels)

    def _end(self, host: Host, result: Downloaded | StrewError) -> None:
        host.end(result, self._loop.time() - self._began_s)
        self._out.event("copied" if host.is_done else "failed", **host.facts())
        self._unfinished -= 1
        if not self._unfinished:
            self.ended.set()

    def _show(self, source: Shared, progress: TransferListener) -> None:
        """Show the slowest host, as the copy ends with it. Nothing is copied before the first
        order, or in a dry run."""
        self._logins.show(progress)
        if self._request.rules.is_dry_run or not self._has_ordered:
            return
        progress.update(source.manifest.name, self.hosts.progress(source.manifest.size_bytes))

    def warn(self) -> None:
        """Give the warnings about the hosts, also those of a copy that was interrupted."""
        for host in self.hosts.machines.values():
            if host.could_not_share:
                host.warn(UNSHARED)
        warn_of(self.hosts, self._out)

    def report(self) -> int:
        """Give the result. Returns the exit code."""
        self._logins.report(self._out)
        sent = Sent(self._manifest, self._sent_bytes, self._saved_bytes)
        return report(self.hosts, sent, self._out, is_dry_run=self._request.rules.is_dry_run)


_UPDATE: Final = "install the same version of strew on all hosts"


async def _outcome_in(events: AsyncIterator[dict[str, Any]]) -> Downloaded:
    while (event := await anext(events)).get("type") != "fetched":
        pass
    return _read(event, Downloaded)


def _read(event: dict[str, Any], kind: type[_T]) -> _T:
    """The fields of an event. Raises ProtocolError."""
    try:
        return msgspec.convert(event, kind)
    except msgspec.ValidationError as error:
        raise ProtocolError(f"cannot read its answer: {error}", hint=_UPDATE) from None


def _order_for(request: Copy, offer: Shared) -> bytes:
    """The line that each host gets. Raises UsageError if it is too long, and DiskError if the
    source has gone."""
    push, source = request.share.push, None
    if isinstance(push.source, str) and is_path(push.source):
        source = Source.of(expanded(push.source), offer.manifest)
    order = Order(
        ticket=offer.ticket.text,
        folder=os.fsencode(request.folder),
        replace=request.replace,
        port=request.share.listen.port,
        selection=EVERYTHING if push.hf_cache else push.kept.selection,  # a cache has other paths
        source=source,
        rules=request.rules,
        has_tunnel=True,
        is_exact=request.is_exact,
        keeps_owners=push.kept.owners,
        is_sudo=request.shell.is_sudo,
    )
    line = msgspec.json.encode(order) + b"\n"
    if len(line) > ORDER_BYTES_MAX:
        raise UsageError("the patterns are too long to send to the hosts", hint="use wildcards")
    return line


def _error_of(code: str, message: str, hint: str) -> StrewError:
    """The error that strew has reported on a host."""
    if message.startswith("unknown command 'cp'"):
        message, hint = "strew there is too old", _UPDATE
    return error_kind(code)(message, hint=hint)


def _hosts_at_once() -> int:
    """How many hosts this process has file descriptors for."""
    raise_descriptor_limit()
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return max(2, (limit - DESCRIPTORS_OWN) // DESCRIPTORS_EACH)
