"""Leads a copy: offers the source, has each host take what it lacks, and tells how each one ended.

Hosts log in and list their targets while the source is read. Few bytes go through the logins
(`login`); for more, hosts start a node and fetch a ticket. Such a host goes on serving until all
have the files. One that cannot connect to this machine gets them from other hosts
(`introductions`), or through its remote shell (`tunnel`).
"""

from __future__ import annotations

import asyncio
import os
import resource
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, aclosing, closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

import msgspec

from strew.api.formats.error_codes import error_kind
from strew.client.copy.introductions import Introductions
from strew.client.copy.login.feeding import Feeder, Feeders
from strew.client.copy.logins import Logins
from strew.client.copy.messages import Hashed, HostAddresses, Introduction
from strew.client.copy.offer import Offer
from strew.client.copy.order import Order
from strew.client.copy.results import Sent, report, warn_of
from strew.client.copy.roster import UNSHARED, Host, Hosts
from strew.client.copy.shells import Session, Shell
from strew.client.copy.tunnel import MESSAGES, SenderEnd, frame
from strew.client.deadlines import Deadline
from strew.client.get.downloaded import Downloaded
from strew.client.output.listener import Listener, TransferListener
from strew.client.share_request import Share
from strew.content.manifest import Manifest
from strew.content.selection import EVERYTHING
from strew.errors import (
    ConfigurationError,
    InputChangedError,
    ProtocolError,
    StrewError,
    UnavailableError,
)
from strew.net.ports.accepting import raise_descriptor_limit
from strew.protocol_number import MismatchError, require_protocol
from strew.settings.settings import Settings
from strew.store.merge.rules import MERGING, MergeRules
from strew.tasks import Tasks, in_thread, together

if TYPE_CHECKING:
    from strew.client.tickets.ticket import Ticket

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


async def run_copy(request: Copy, settings: Settings, out: Listener, limit: Deadline) -> int:
    """Copy, and give `out` the result. If files of the source change, the hosts that are not done
    begin again without them. Returns the exit code. Raises StrewError if the source cannot be
    read."""
    hosts, began_s = Hosts(map(Host, request.hosts)), asyncio.get_running_loop().time()
    limit.reached = hosts.reached
    offer = Offer(request.share, settings, out, request.rules, limit.within_s)
    logins = Logins(request.shell, settings.rate_up_bytes_per_s, request.share.listen.port)
    try:
        while hosts.awaited:
            try:
                await _Copying(request, hosts, offer, logins, settings, out, began_s).run()
            except InputChangedError as change:
                if hosts.awaited:
                    await offer.revise(change)
    finally:
        offer.close()
        for host in hosts.machines.values():
            if host.could_not_share:
                host.warn(UNSHARED)
        warn_of(hosts, out)
    logins.report(out)
    sent = Sent(offer.manifest, offer.sent_bytes, offer.saved_bytes)
    has_replaced = any(
        host.needs_node and host.outcome.merged.replaced_files
        for host in hosts.machines.values()
        if host.outcome
    )
    error = await in_thread(offer.report, has_replaced)
    code = report(hosts, sent, out, is_dry_run=request.rules.is_dry_run)
    if code or error is None:
        return code
    out.failure(error)
    return error.exit_code


class _WithoutNode(Exception):
    """A host cannot run a node, so it begins again."""


class _Copying:
    """One attempt for the hosts that are awaited, with the limits that they share."""

    def __init__(
        self,
        request: Copy,
        hosts: Hosts,
        offer: Offer,
        logins: Logins,
        settings: Settings,
        out: Listener,
        began_s: float,
    ) -> None:
        self._request, self._hosts, self._offer, self._logins = request, hosts, offer, logins
        self._out, self._began_s = out, began_s
        self._loop = asyncio.get_running_loop()
        self._ended: asyncio.Future[None] = self._loop.create_future()
        """Done when each host has the files or has failed, or with the error of the source."""
        self._unseated = self._unfinished = len(hosts.awaited)
        self._feeders = Feeders(offer, settings, self._unfinished)
        self._introductions = Introductions()
        self._has_tunnel = False
        self._ordering = asyncio.Lock()
        self._orders: dict[str, bytes] = {}
        if (at_once := _hosts_at_once()) < self._unfinished:
            out.warn(f"file descriptors suffice for only {at_once} hosts at once (see 'ulimit -n')")
        self._seats = asyncio.Semaphore(at_once)

    async def run(self) -> None:
        """Raises StrewError if the source cannot be read, or changes."""
        async with Tasks() as sharing, Tasks() as tasks:  # the hosts leave before the sharer
            ends: set[asyncio.Future[Any]] = {
                tasks.submit(together(map(self._visit, self._hosts.awaited))),
                sharing.submit(self._offer.run()),
                sharing.submit(self._show_progress()),
                self._ended,
            }
            try:
                for each in (await asyncio.wait(ends, return_when=asyncio.FIRST_COMPLETED))[0]:
                    each.result()
            finally:
                self._ended.cancel()
            if self._hosts.done and not self._request.rules.is_dry_run:
                await self._offer.keep_for_patches()

    async def _show_progress(self) -> None:
        await self._order()  # it may be refused
        manifest = (await self._offer.answers()).manifest
        with closing(self._out.progress()) as progress:
            try:
                while True:
                    await asyncio.sleep(SHOW_EVERY_S)
                    self._show(manifest, progress)
            finally:
                self._show(manifest, progress)

    async def _visit(self, host: Host) -> None:
        async with self._seats:
            self._unseated -= 1
            while not (host.is_done or host.has_failed):
                host.start_again()
                try:
                    await self._attend(host)
                except _WithoutNode as reason:
                    host.can_run_node = False
                    host.warn(f"all went through its login, as {reason}")

    async def _attend(self, host: Host) -> None:
        """Have one host take the files. With a node it then serves them until this is cancelled,
        unless another host needs its seat."""
        async with AsyncExitStack() as stack:
            try:
                session = await self._logins.log_in(host, stack)
                events = await stack.enter_async_context(aclosing(self._events(host, session)))
                self._end(host, await _outcome_in(events))
            except StrewError as error:
                self._end(host, error)
            with suppress(StrewError):  # it has the files all the same
                while host.is_done and host.needs_node and not self._unseated:
                    await anext(events)

    async def _events(self, host: Host, session: Session) -> AsyncGenerator[dict[str, Any]]:
        """Answer the events of strew on a host, and give those that need no answer. Raises the
        error that it reports."""
        tunnel, has_node, feeder = None, False, Feeder(self._feeders, host, session)
        introduce = partial(_tell, session)
        async with Tasks() as tasks, AsyncExitStack() as stack:
            stack.callback(self._introductions.on_left, host)
            while True:
                if (event := await session.event()).get("type") == "ready":
                    _require_protocol(event)
                match event:
                    case {"type": "ready", "has_node": False} if host.needs_node:
                        session.send(b"\n")
                    case {"type": "ready", "has_node": False}:
                        tasks.start(self._answering(partial(self._feed, feeder), session))
                    case {"type": "ask", "data": str(data), "is_last": bool(is_last)}:
                        feeder.on_ask(data, is_last=is_last)
                    case {"type": "took"}:
                        feeder.on_took()
                    case {"type": "bare"} if host.needs_node:
                        await self._bring(host, session)
                    case {"type": "unfit" | "error"} if host.needs_node and not has_node:
                        reason = event.get("message") or session.last_words()
                        raise _WithoutNode(f"a node does not start there: {reason}")
                    case {"type": "ready"}:
                        has_node = host.needs_node = True
                        tasks.start(self._answering(partial(self._send_ticket, host), session))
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
                        raise error_kind(code)(text, hint=str(event.get("hint", "")))
                    case _:
                        yield event

    async def _answering(
        self, work: Callable[[Session], Awaitable[None]], session: Session
    ) -> None:
        """Run the work for a host beside its events. An error of the source ends the attempt."""
        try:
            await work(session)
        except ProtocolError as error:
            session.fail(error)
        except Exception as error:
            is_of_shell = isinstance(error, UnavailableError) and session.has_ended
            if not is_of_shell and not self._ended.done():  # the last event of a shell tells why
                self._ended.set_exception(error)

    async def _feed(self, feeder: Feeder, session: Session) -> None:
        session.send(await self._order())
        await feeder.run()

    async def _send_ticket(self, host: Host, session: Session) -> None:
        """A host that lacks all may begin while the source is read, and hears of its end."""
        offer = self._offer
        early = await offer.early_ticket() if host.lacks_all else None
        if early is None:
            offer.growth.release()
        order = await self._order(early or (await offer.shared()).ticket, is_early=bool(early))
        offer.is_sending = True
        session.send(order)
        if early is not None:
            _tell(session, Hashed((await offer.shared()).manifest.id))

    async def _order(self, ticket: Ticket | None = None, *, is_early: bool = False) -> bytes:
        text = ticket.text if ticket is not None else ""
        async with self._ordering:
            if text not in self._orders:
                self._orders[text] = await _order_for(self._request, self._offer, text, is_early)
        return self._orders[text]

    async def _bring(self, host: Host, session: Session) -> None:
        try:
            await self._logins.bring(host, session)
        except ConfigurationError as error:
            raise _WithoutNode(error) from None

    async def _tunnel_for(self, host: Host, session: Session) -> SenderEnd:
        source = await self._offer.node()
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
        self._feeders.choice.on_ended(host)
        if not self._unfinished and not self._ended.done():
            self._ended.set_result(None)

    def _show(self, manifest: Manifest, progress: TransferListener) -> None:
        """Show the slowest host, as the copy ends with it. Nothing is copied before the first
        order, or in a dry run."""
        self._logins.show(progress)
        if self._request.rules.is_dry_run or not self._offer.is_sending:
            return
        progress.update(manifest.name, self._hosts.progress(manifest.size_bytes))


_UPDATE: Final = "install the same version of strew on all hosts"


def _tell(session: Session, message: Introduction | Hashed) -> None:
    session.send(frame(MESSAGES, msgspec.json.encode(message)))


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


async def _order_for(request: Copy, offer: Offer, ticket: str, is_early: bool) -> bytes:
    """The line that each host gets. Raises DiskError if the source has gone."""
    (name, is_tree, source), push = await offer.described(), request.share.push
    rules = replace(
        request.rules,
        selection=EVERYTHING if push.hf_cache else push.kept.selection,  # a cache has other paths
        replaces=request.replace,
        owners="all" if push.kept.owners else request.rules.owners,
    )
    if is_early:  # what is left out is not known yet, so a target that appears loses nothing
        unfinished = await in_thread(offer.unfinished_for_nodes)
        rules = replace(rules, spared=(b"",), unfinished=unfinished)
    elif ticket:
        answers = await offer.answers()
        unfinished = await in_thread(offer.unfinished_for_nodes)
        rules = replace(rules, spared=tuple(answers.spared), unfinished=unfinished)
        stamp = await in_thread(offer.stamp, answers.manifest, unfinished)
        source = source and replace(source, stamp=stamp)
    order = Order(
        ticket=ticket,
        name=os.fsencode(name),
        is_tree=is_tree,
        folder=os.fsencode(request.folder),
        port=request.share.listen.port,
        source=source,
        rules=rules,
        is_exact=request.is_exact,
        is_sudo=request.shell.is_sudo,
    )
    return msgspec.json.encode(order) + b"\n"


def _require_protocol(ready: dict[str, Any]) -> None:
    """Raises ProtocolError if the strew that has started on a host has another protocol."""
    try:
        require_protocol(ready.get("protocol"), "")
    except MismatchError as error:
        hint = f"{error.hint}, or leave --remote-strew out"
        raise ProtocolError(error.message, hint=hint) from None


def _hosts_at_once() -> int:
    """How many hosts this process has file descriptors for."""
    raise_descriptor_limit()
    limit, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return max(2, (limit - DESCRIPTORS_OWN) // DESCRIPTORS_EACH)
