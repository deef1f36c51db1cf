"""Asks the coordinator, the process that decides who reads a content; and answers as it.

Trackers come first, in one order for all nodes. Without one it is the member that has run for the
longest time: it stays the same when others join.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from typing import NamedTuple

import msgspec
from aiohttp import web
from msgspec import structs

from strew.api.client.client import NodeClient
from strew.api.formats.mirror_values import (
    LOST_MAX,
    ReadingReport,
    ReadingRequest,
    SourceRecord,
)
from strew.api.server.bodies import body_of
from strew.api.server.gate import source_of
from strew.api.server.responses import json_response
from strew.content.reference import Address
from strew.discovery.announce.address import address_of, reachable_host, within_nat
from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX, Peer, decoded
from strew.discovery.gossip.protocol import Member
from strew.errors import NotFoundError, StrewError, UsageError
from strew.limits.bounded import BoundedMap
from strew.logs import Logger
from strew.mirrors.coordination.leases import POLL_S, Leases
from strew.mirrors.host import Host, age_of
from strew.protocol.addresses import is_dialable
from strew.protocol.messages import PeerId
from strew.security.certificates.identity import require_certified

MEMBERS_ASKED_MAX = 4
"""Members that may fail one after the other before this process decides for itself."""

UNABLE_S = 60.0
"""A process that is no tracker is not asked as one again for this long."""

SILENT_S = 20.0
"""A process that has not answered in time is not asked again for this long. Nor is it asked for
contents."""

BACK_WITHIN_S = 1.0
"""After `SILENT_S` a process has this time to show that it answers again, before a request waits
there."""

ANSWER_WITHIN_S = 3.0
"""The timeout of a request, on top of the time that it may wait for news."""

UNABLE_MAX = 20_000

SORTED_S = 1.0
"""How long the order of the members is cached."""

KNOWN_WITHIN_S = 5.0
"""Gossip knows a node that has just joined within this time."""

_log = Logger(__name__)


class CoordinatorAnswer(NamedTuple):
    """A report, and those of its peers that this node may connect to."""

    report: ReadingReport
    peers: tuple[Peer, ...]


class Coordinator:
    """A node's client of the coordinator. `leases` is this process's own table; `on_table` is
    called when another table answers than before."""

    def __init__(self, host: Host, leases: Leases, on_table: Callable[[], None]) -> None:
        self._host = host
        self._leases = leases
        self._on_table = on_table
        self._table = ""
        self._unable: BoundedMap[tuple[Address, bool], float] = BoundedMap(UNABLE_MAX)
        """Until when a process is not asked as a tracker (True), or as a member."""
        self._silent: BoundedMap[Address, None] = BoundedMap(UNABLE_MAX)
        self._silent_seeds: BoundedMap[PeerId, float] = BoundedMap(LOST_MAX)
        self._older: list[Member] = []
        self._sorted_s = -math.inf

    @property
    def me(self) -> Peer:
        """This node, as its requests name it."""
        return self._host.me

    def mark(self) -> object:
        """A value that changes when a tracker is back or, without trackers, another member is the
        oldest."""
        if self._host.trackers() or not self._host.settings.mirror:
            return self._host.tracker_connections
        return list(map(age_of, self._older_members()[:1]))

    def on_silent(self, seed: PeerId) -> None:
        """Note that a node which has a content has not answered."""
        self._silent_seeds[seed] = self._host.now() + SILENT_S

    def silent_seeds(self) -> list[PeerId]:
        """The nodes that are not to be waited for again, as an image has many contents."""
        now = self._host.now()
        return [seed for seed, until_s in self._silent_seeds.items() if until_s > now]

    async def ask(self, request: ReadingRequest) -> CoordinatorAnswer:
        """Ask the possible coordinators, and return the first answer. If no other process answers,
        this one does."""
        answer = await self._first(request)
        if answer.report.table != self._table:
            self._table = answer.report.table
            self._on_table()
        return answer

    async def record(self, key: str) -> SourceRecord | None:
        """The last that the fleet knows of a content, however old. It starts no download."""
        state = (await self.ask(ReadingRequest(self.me, "have", key))).report.state
        return state.record if state is not None else None

    async def _first(self, request: ReadingRequest) -> CoordinatorAnswer:
        me = request.node.id
        question = structs.replace(request, of_tracker=True)
        for tracker in self._host.trackers():
            if self._host.is_plain_node(tracker.address):
                continue  # it is asked as a member, unless it has left
            report = await self._try(tracker, question)
            if report is not None:
                peers = (peer for peer in report.peers if is_dialable(peer.host) and peer.id != me)
                return CoordinatorAnswer(report, tuple(peers))
        failures = 0
        for member in self._older_members():
            address = Address(member.host, member.port)
            if self._is_unable(address, as_tracker=False):
                continue
            report = await self._try(self._host.client_at(address), request)
            if report is not None:
                return CoordinatorAnswer(report, await self._members_among(report.peers, me))
            failures += not self._is_unable(address, as_tracker=False)
            if failures == MEMBERS_ASKED_MAX:
                break
        report = await self._leases.ask(request)
        return CoordinatorAnswer(report, tuple(peer for peer in report.peers if peer.id != me))

    async def _members_among(self, peers: tuple[Peer, ...], me: str) -> tuple[Peer, ...]:
        """The peers that gossip knows, at the addresses that it knows: a member is not to make
        others connect elsewhere. The first one is waited for, as it has the content."""
        end_s = self._host.now() + KNOWN_WITHIN_S
        while peers and peers[0].id != me and self._host.member(peers[0].id) is None:
            if self._host.now() > end_s:
                break
            await asyncio.sleep(0.05)
        members = ((peer, self._host.member(peer.id)) for peer in peers if peer.id != me)
        return tuple(
            structs.replace(peer, host=member.host, port=member.port)
            for peer, member in members
            if member is not None
        )

    def _is_unable(self, address: Address, *, as_tracker: bool) -> bool:
        return self._unable.get((address, as_tracker), 0.0) > self._host.now()

    async def _try(self, client: NodeClient, request: ReadingRequest) -> ReadingReport | None:
        address, waits = client.address, request.act in ("open", "follow")
        if self._is_unable(address, as_tracker=request.of_tracker):
            return None
        try:
            if address in self._silent:
                async with asyncio.timeout(BACK_WITHIN_S):
                    await client.reading(ReadingRequest(request.node, "have"))
                self._silent.pop(address, None)
            async with asyncio.timeout(ANSWER_WITHIN_S + POLL_S * waits):
                return await client.reading(request)
        except NotFoundError:
            self._unable[address, request.of_tracker] = self._host.now() + UNABLE_S
        except TimeoutError:
            self._silent[address] = None
            for as_tracker in (True, False):
                self._unable[address, as_tracker] = self._host.now() + SILENT_S
        except StrewError as error:
            _log.debug("the coordinator does not answer", address=str(address), reason=str(error))
        return None

    def _older_members(self) -> list[Member]:
        """The members whose turn comes before that of this process, in their order."""
        now = self._host.now()
        if now - self._sorted_s > SORTED_S:
            self._older = self._host.older_members()
            self._sorted_s = now if self._older else -math.inf  # it may be about to join
        return self._older


async def answer_node(
    leases: Leases, member: Callable[[PeerId], Member | None], request: web.Request
) -> web.Response:
    """Answer a node's HTTP request to the table of leases. `member` looks a node up in gossip."""
    question = decoded(await body_of(request, CONTROL_BODY_BYTES_MAX), _decoder, "reading")
    host, reached = caller_of(request, question.node.id, question.node.host)
    node = structs.replace(question.node, host=host)
    report = await leases.ask(structs.replace(question, node=node))
    asker = source_of(request)
    peers = (
        structs.replace(peer, host=reachable_host(peer.host, asker=asker, reached=reached))
        for peer in report.peers
    )
    reachable = tuple(within_nat(peer, asker, member, node.zone) for peer in peers)
    return json_response(structs.replace(report, peers=reachable))


def caller_of(request: web.Request, node: str, hint: str) -> tuple[str, str]:
    """The address of the node that calls, which is that of its connection, and the one at which it
    reached this process. Raises DeniedError if its certificate is of another node."""
    if request.transport is None:
        raise ConnectionResetError("the client has disconnected")
    require_certified(request.transport, node)
    reached = (request.transport.get_extra_info("sockname") or ("",))[0]
    host = address_of(source_of(request), hint, reached)
    if not host:
        raise UsageError("the request does not come from an IP address")
    return host, reached


_decoder = msgspec.json.Decoder(ReadingRequest)
