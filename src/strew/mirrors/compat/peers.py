"""Answers nodes of release 49a1eb0, which copy contents from each other by HTTP.

Such a node is sent to a newer one that has the content or is getting it, else to the node of its
own release that asked before it, else it reads the source. Newer nodes never use this table.
"""

from __future__ import annotations

import asyncio
import math
import random
import secrets
from collections.abc import Callable
from dataclasses import dataclass, field

import msgspec
from aiohttp import web
from msgspec import structs

from strew.api.formats.mirror_values import (
    FRESH_S,
    CopyRequest,
    LeaseReport,
    LeaseRequest,
    SourceRecord,
)
from strew.api.server.bodies import body_of
from strew.api.server.gate import source_of
from strew.api.server.responses import json_response
from strew.discovery.announce.address import reachable_host
from strew.discovery.announce.protocol import CONTROL_BODY_BYTES_MAX, decoded
from strew.limits.bounded import BoundedMap
from strew.mirrors.coordination.coordinator import caller_of
from strew.mirrors.coordination.leases import POLL_S, REFUSED_S, Leases

LEASE_S = 15.0
"""The length of a lease. The released nodes report every 5 s."""

CONTENTS_MAX, NODES_MAX = 2000, 100
"""Contents remembered, and the nodes that asked last for each."""

CHECK_S = 0.05
"""How often a waiting request looks at both tables."""

Source = tuple[str, int]


@dataclass(slots=True, eq=False)
class _Node:
    at: Source
    is_whole: bool = False
    is_counted: bool = False


@dataclass(slots=True, eq=False)
class _Entry:
    """The state of one content. Its `nodes` are a chain: each copies from the one before it."""

    record: SourceRecord | None = None
    checked_s: float = -math.inf
    reader: str = ""
    until_s: float = -math.inf
    nodes: BoundedMap[str, _Node] = field(default_factory=lambda: BoundedMap(NODES_MAX))


class ReleasedLeases:
    """The table of leases for nodes of release 49a1eb0. `leases` is the table for newer nodes."""

    def __init__(
        self,
        now: Callable[[], float],
        leases: Leases,
        *,
        is_strict: Callable[[], bool],
    ) -> None:
        self._now = now
        self._leases = leases
        self._is_strict = is_strict
        self._entries: BoundedMap[str, _Entry] = BoundedMap(CONTENTS_MAX)
        self._name = secrets.token_hex(8)

    async def answer(self, request: web.Request) -> web.Response:
        """Answer a node's HTTP request for a lease."""
        question = decoded(await body_of(request, CONTROL_BODY_BYTES_MAX), _lease_decoder, "lease")
        host, reached = caller_of(request, question.node, question.host)
        asker = source_of(request)

        def for_asker(at: Source) -> Source:
            return reachable_host(at[0], asker=asker, reached=reached), at[1]

        report = await self.ask(question, host, for_asker)
        return json_response(structs.replace(report, table=self._name))

    async def ask(
        self, request: LeaseRequest, host: str, for_asker: Callable[[Source], Source]
    ) -> LeaseReport:
        """Answer a node at `host`; `for_asker` gives the address at which it reaches another."""
        if request.of_tracker:
            self._leases.admit_tracker_question()
        entry = self._entries[request.key] = self._entries.get(request.key) or _Entry()
        is_reader = request.act in ("read", "leave") and entry.reader == request.node
        if is_reader:
            self._on_report(entry, request)
        elif entry.record is None and request.is_whole and not self._is_strict():
            entry.record = request.record if request.record and request.record.complete else None
        for gone in [
            peer for peer, node in entry.nodes.items() if for_asker(node.at) in request.avoid
        ]:
            del entry.nodes[gone]
        if is_reader or request.act not in ("read", "leave"):
            self._note(entry, request, (host, request.port))
        if request.act not in ("open", "follow"):
            return LeaseReport(reads=is_reader and bool(entry.reader), record=entry.record)
        end_s = self._now() + POLL_S
        while (report := self._decide(entry, request, for_asker)) is None and self._now() < end_s:
            await asyncio.sleep(CHECK_S)
        return report or LeaseReport()

    def _on_report(self, entry: _Entry, request: LeaseRequest) -> None:
        now, record = self._now(), request.record or entry.record
        if record is not None and (entry.record is None or entry.record.version != record.version):
            for node in entry.nodes.values():
                node.is_whole = False
        entry.record, entry.until_s = record, now + LEASE_S
        is_over = record is not None and (record.complete or record.status != 200)
        if is_over and request.record is not None:
            entry.checked_s = now
        if is_over or request.act == "leave":
            entry.reader, entry.until_s = "", -math.inf
        self._leases.downloads.read(record, request.read_bytes)

    def _note(self, entry: _Entry, request: LeaseRequest, at: Source) -> None:
        if request.node not in entry.nodes:
            entry.nodes[request.node] = _Node(at)
        node, record = entry.nodes[request.node], request.record
        node.at = at
        if record is not None and entry.record is not None:
            node.is_whole = request.is_whole and record.version == entry.record.version
        if record is not None and request.is_whole and not node.is_counted:
            node.is_counted = self._leases.downloads.wanted(request.key, record, request.node)
            self._leases.downloads.has(record, request.node)

    def _decide(
        self, entry: _Entry, request: LeaseRequest, for_asker: Callable[[Source], Source]
    ) -> LeaseReport | None:
        """The answer; None if the request is to wait."""
        now, record, is_open = self._now(), entry.record, request.act == "open"
        is_read = now < entry.until_s and entry.reader != request.node
        others = [node for peer, node in entry.nodes.items() if peer != request.node]
        seeds = [node.at for node in others if node.is_whole]
        if record is not None and record.status != 200:
            if now - entry.checked_s <= REFUSED_S:
                return LeaseReport(record=record)
        elif record is not None and not record.complete:
            chain = list(entry.nodes)
            place = chain.index(request.node) if request.node in chain else 0
            if is_read and place:
                return _send_to([for_asker(entry.nodes[chain[place - 1]].at)], record, request)
        elif record is not None and not (is_open and now - entry.checked_s > FRESH_S):
            report = _send_to(list(map(for_asker, seeds)), record, request)
            if report is not None:
                return report
        offer = self._leases.offer(request.key, is_current=is_open)
        if offer is not None:
            if offer[0] is None:
                return None
            sources = [for_asker((peer.host, peer.port)) for peer in offer[1]]
            sources = [at for at in sources if at not in request.avoid]
            if sources:
                return _send_to(sources, offer[0], request)
        if is_read:
            return None
        entry.reader, entry.until_s = request.node, now + LEASE_S
        if request.node in entry.nodes:
            entry.nodes.move_to_end(request.node, last=False)
        return LeaseReport(reads=True, record=record or request.record, is_held=bool(seeds))


def _send_to(
    sources: list[Source], record: SourceRecord, request: LeaseRequest
) -> LeaseReport | None:
    """The answer that sends a node to one of `sources`. None if the node has all bytes and waits
    for their digest, or if nobody can send them."""
    if request.is_whole and request.record is not None and request.record.version == record.version:
        return LeaseReport(record=record) if record.complete else None
    return LeaseReport(record=record, source=random.choice(sources)) if sources else None


async def copy_request_in(request: web.Request) -> CopyRequest:
    """The body of a request for a copy. Raises StrewError if it is not valid."""
    return decoded(await body_of(request, CONTROL_BODY_BYTES_MAX), _copy_decoder, "copy")


_lease_decoder = msgspec.json.Decoder(LeaseRequest)
_copy_decoder = msgspec.json.Decoder(CopyRequest)
