"""Keeps each tracker in touch with the others, and carries the rows of machines between them.

A tracker sends each other one what has changed, and an empty message when nothing has. The receiver
names a *session*, which ends when it has not heard the sender for a while or either has restarted.
A new session begins with all rows. Nodes send nothing for this.
"""

from __future__ import annotations

import asyncio
import contextlib
import secrets
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from itertools import count
from typing import Final, Never

from aiohttp import web
from msgspec.structs import replace

from strew import clocks
from strew.api.client.client import Clients
from strew.api.server.bodies import body_of
from strew.api.server.gate import source_of
from strew.content.reference import Address
from strew.discovery.announce.protocol import Peer
from strew.errors import DeniedError, NotFoundError, StrewError, UnavailableError
from strew.limits.backoff import Backoff
from strew.logs import Logger
from strew.protocol.messages import PeerId
from strew.security.certificates.identity import require_certified
from strew.tasks import Tasks, next_beat
from strew.tracker.sharing import messages
from strew.tracker.sharing.messages import MESSAGE_BYTES_MAX, TRACKERS_MAX, Receipt, Rows
from strew.tracker.sharing.replica import Replica
from strew.tracker.view.fleet import FleetView

BEAT_S: Final = 3.0
LOST_S: Final = 10.0
"""The longest pause between two messages, and the silence after which a tracker is lost."""

GATHER_S: Final = 0.05
"""The shortest pause between two messages that are not full. Higher: commands end later."""

ANSWER_WITHIN_S: Final = 5.0
LOOK_EVERY_S: Final = 1.0
RETRY: Final = Backoff(0.5, 10.0)
GREET_AGAIN: Final = Backoff(1.0, 120.0)
"""The pauses for an address at which no tracker has answered. It may be a plain node."""

ADDRESSES_MAX: Final = 4
DELAYS_KEPT: Final = 16

_log = Logger(__name__)


@dataclass
class _Session:
    """The messages that arrive from one run of a tracker."""

    run: str
    heard_s: float
    token: str = field(default_factory=lambda: secrets.token_hex(8))
    number: int = 0
    lags_s: deque[float] = field(default_factory=lambda: deque(maxlen=DELAYS_KEPT))

    def delay_s(self, sent_s: float, now: float) -> float:
        """How much longer a message has travelled than the quickest recent one. Its rows are that
        much older than they seem, as after this process was frozen."""
        self.lags_s.append(now - sent_s)
        return now - sent_s - min(self.lags_s)


@dataclass
class _Other:
    """Another tracker. The first of its `addresses` is in use, and `session` is the one that it has
    named for this tracker's messages."""

    met_s: float
    addresses: deque[Address] = field(default_factory=lambda: deque(maxlen=ADDRESSES_MAX))
    session: str = ""
    unsent: dict[PeerId, None] = field(default_factory=dict)
    is_due: asyncio.Event = field(default_factory=asyncio.Event)
    is_asked: bool = False
    failures: int = 0
    incoming: _Session | None = None


class RowExchange:
    """Exchanges rows with the other trackers. `on_heard` is called when this tracker has all that
    another one had a moment ago."""

    def __init__(
        self,
        fleet: FleetView,
        replica: Replica,
        clock: Callable[[], float],
        on_heard: Callable[[], None],
    ) -> None:
        self._fleet, self._replica, self._clock, self._on_heard = fleet, replica, clock, on_heard
        self._run, self._numbers = secrets.token_hex(8), count(1)
        self._others: dict[PeerId, _Other] = {}
        self._greeted: dict[Address, PeerId] = {}
        """The tracker that has answered at each of the `addresses`."""
        self._has_met = asyncio.Event()
        self._port = 0
        self.addresses: Callable[[], Iterable[Address]] = tuple
        """Where the settings, the database or the fleet's records say that trackers are."""
        self.may_be_tracker: Callable[[PeerId], bool | None] = lambda _: None
        """Whether a machine may act as a tracker. With None, it may if it has answered at one of
        the `addresses`, or another tracker has named it."""

    @property
    def is_in_touch(self) -> bool:
        """Whether another tracker was heard within LOST_S."""
        return any(other.incoming is not None for other in self._others.values())

    def on_change(self, peer: PeerId) -> None:
        """Have the row of a machine sent to all others."""
        for other in self._others.values():
            if other.session:
                other.unsent[peer] = None
                if not other.failures:
                    other.is_due.set()

    def ask_all(self) -> None:
        """Have all others send a message at once."""
        for other in self._others.values():
            other.is_asked = True
            other.is_due.set()

    # --- which trackers there are ----------------------------------------------------------------

    async def run(self, clients: Clients, port: int) -> Never:
        """Find the other trackers and send to each, until cancelled. This one listens at `port`."""
        self._port = port
        running: dict[Address | PeerId, asyncio.Task[None]] = {}
        async with Tasks() as tasks:
            tasks.start(self._keep_looking())
            while True:
                wanted: list[Address | PeerId] = [*self._ungreeted(), *self._others]
                for key in [
                    key for key, task in running.items() if key not in wanted or task.done()
                ]:
                    running.pop(key).cancel()
                for key in (key for key in wanted if key not in running):
                    running[key] = tasks.start(
                        self._greet(clients, key)
                        if isinstance(key, Address)
                        else self._keep_sending(clients, key)
                    )
                await self._has_met.wait()
                self._has_met.clear()

    def _ungreeted(self) -> list[Address]:
        """The addresses at which no tracker answers, as far as is known."""
        answering = {peer for peer, other in self._others.items() if not other.failures}
        return [
            address
            for address in self.addresses()
            if self._greeted.get(address) not in (self._fleet.own, *answering)
        ]

    async def _keep_looking(self) -> None:
        while True:
            now, known = clocks.monotonic_s(), self._fleet.followers.trackers()
            for peer, address in known.items():
                self._meet(peer, address)
            for peer, other in list(self._others.items()):
                if other.incoming is not None:
                    has_stopped = other.failures and self._fleet.member(peer) is None
                    if now - other.incoming.heard_s > (BEAT_S + 1.0 if has_stopped else LOST_S):
                        _log.warning("a tracker is not heard", tracker=str(other.addresses[0]))
                        other.incoming = None
                        self._replica.on_lost(peer)
                elif peer not in known and other.failures and now - other.met_s > LOST_S:
                    del self._others[peer]
            self._has_met.set()
            while await next_beat(LOOK_EVERY_S) > LOOK_EVERY_S:
                pass  # this process was held up, and has not read the others' messages yet

    def _meet(self, peer: PeerId, address: Address) -> _Other | None:
        """Note an address of a tracker. Returns None if no rows are shared with it."""
        if self.may_be_tracker(peer) is False:
            if self._others.pop(peer, None) is not None:
                self._replica.on_lost(peer)
            return None
        if peer not in self._others:
            if peer == self._fleet.own or len(self._others) >= TRACKERS_MAX:
                return None
            self._others[peer] = _Other(0.0)
            self._has_met.set()
        other = self._others[peer]
        other.met_s = clocks.monotonic_s()
        if address not in other.addresses:
            other.addresses.append(address)
        return other

    async def _greet(self, clients: Clients, address: Address) -> None:
        """Find out which tracker has an address, until cancelled."""
        for attempt in count(1):
            with contextlib.suppress(StrewError):
                receipt = await self._send(clients, address, self._empty())
                self._greeted[address] = receipt.receiver
                self._meet(receipt.receiver, address)
            await asyncio.sleep(GREET_AGAIN.pause_s(attempt))

    # --- sending ---------------------------------------------------------------------------------

    async def _keep_sending(self, clients: Clients, peer: PeerId) -> None:
        while (other := self._others.get(peer)) is not None:
            other.is_due.clear()
            try:
                if await self._send_next(clients, peer, other):
                    continue
            except StrewError as error:
                self._on_failure(other, error)
            await asyncio.sleep(GATHER_S)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(
                    RETRY.pause_s(other.failures) if other.failures else BEAT_S
                ):
                    await other.is_due.wait()

    def _on_failure(self, other: _Other, error: StrewError) -> None:
        other.failures += 1
        if other.failures == ADDRESSES_MAX:
            log = _log.info if isinstance(error, NotFoundError) else _log.warning
            log("cannot share rows", tracker=str(other.addresses[0]), reason=str(error))
        other.addresses.rotate(-1)

    async def _send_next(self, clients: Clients, peer: PeerId, other: _Other) -> bool:
        """Send one message, and return whether the next must follow at once. Raises StrewError."""
        address, (nodes, absent) = other.addresses[0], self._replica.take_rows(other.unsent)
        rows = replace(
            self._empty(),
            session=other.session,
            nodes=tuple(nodes),
            absent=tuple(absent),
            trackers=tuple(
                Peer(third, *known.addresses[0], "")
                for third, known in self._others.items()
                if known.incoming is not None and third != peer
            ),
            has_more=bool(other.unsent),
            wants_rows=other.is_asked,
        )
        other.is_asked = False
        try:
            receipt = await self._send(clients, address, rows)
            if receipt.receiver != peer:
                raise UnavailableError(f"another tracker answers at {address}")
            if not receipt.session:
                raise DeniedError(
                    f"{address} does not know this process as a tracker",
                    hint="name it in --join there, or let it join with a token for trackers",
                )
        except StrewError:
            other.unsent |= dict.fromkeys([*(n.peer.id for n in nodes), *(a.peer for a in absent)])
            raise
        other.failures = 0
        if receipt.session == other.session:
            return rows.has_more
        other.session, other.unsent = receipt.session, dict.fromkeys(self._replica.machines())
        other.is_due.set()
        return False

    def _empty(self) -> Rows:
        assert self._fleet.own is not None
        return Rows(
            sender=self._fleet.own,
            port=self._port,
            run=self._run,
            number=next(self._numbers),
            date_s=self._clock(),
            steady_s=clocks.monotonic_s(),
        )

    async def _send(self, clients: Clients, address: Address, rows: Rows) -> Receipt:
        client = clients.at(address, named=address in self.addresses(), lasting=True)
        answer = await client.share_rows(messages.encode(rows), ANSWER_WITHIN_S)
        return messages.decode(answer, Receipt)

    # --- receiving -------------------------------------------------------------------------------

    async def handle(self, request: web.Request) -> web.Response:
        """Take the message of another tracker."""
        rows = messages.decode(await body_of(request, MESSAGE_BYTES_MAX), Rows)
        require_certified(request.transport, rows.sender)
        if self._fleet.own is None:
            raise NotFoundError("this tracker has not started yet")
        receipt = Receipt(self._fleet.own, self.receive(rows, source_of(request)))
        return web.Response(body=messages.encode(receipt), content_type="application/octet-stream")

    def receive(self, rows: Rows, source: str) -> str:
        """Apply a message from the host `source`, and return the session for the next one."""
        peer, now = rows.sender, clocks.monotonic_s()
        is_believed = peer in self._others or self.may_be_tracker(peer)
        other = self._meet(peer, Address(source, rows.port)) if is_believed else None
        if other is None:
            return ""
        session = other.incoming
        if session is None or now - session.heard_s > BEAT_S + 1.0:
            self._fleet.reconnected_s = now
        if session is None or session.run != rows.run:
            self._replica.on_lost(peer)
            session = other.incoming = _Session(rows.run, now)
            other.is_due.set()
        if rows.wants_rows:
            other.is_due.set()
        delay_s = session.delay_s(rows.steady_s, now)
        if rows.session == session.token and rows.number > session.number:
            session.number, session.heard_s = rows.number, now
            self._replica.apply(rows, source, self._clock() - delay_s - rows.date_s)
            for third in rows.trackers:
                self._meet(third.id, Address(third.host, third.port))
            if not rows.has_more and delay_s < BEAT_S:
                self._on_heard()
        return session.token
