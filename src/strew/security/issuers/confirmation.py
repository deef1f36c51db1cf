"""Holds back the tokens of a starting tracker until its fleet has confirmed them.

A tracker cannot tell a restored data folder or database from its own: a snapshot of a file system
keeps even the inodes and their times. So it asks the machines that it knew at its start for the
records that take access away (strew.security.issuers.revocations). Until one has answered, or none
is expected back any more, it takes

- no token but `admin.token`, and those that were made with it since the start;
- nothing that publishes with a certificate alone, unless it comes from this machine.

Certificates are renewed meanwhile, because a machine may need that to answer. Like a tracker that
is cut off (strew.tracker.sharing.isolation), it refuses with CutOffError, so that commands go to
the next tracker.
"""

from __future__ import annotations

import asyncio
import math
import random
from collections.abc import Awaitable, Callable, Container, Sequence
from typing import Final

from aiohttp import web

from strew import clocks
from strew.api.formats.values import ACCESS, NodeReport
from strew.api.server.gate import source_of
from strew.content.reference import Address
from strew.errors import CutOffError, StrewError
from strew.logs import Logger
from strew.protocol.addresses import is_same_machine
from strew.protocol.messages import PeerId
from strew.protocol_number import MismatchError
from strew.security.access.routes import PUBLISH, route_of
from strew.security.access.tokens import FLEET_KEY_TOKEN
from strew.security.members.issuers import RecordKeeper
from strew.security.vault import Vault

UNCONFIRMED: Final = (
    "since its start this tracker hears neither a machine nor another tracker, so it does not "
    "know what was revoked"
)

REMEDY: Final = (
    "start one of the machines that 'strew status' lists as away, or run this on the tracker's "
    "machine without a token; if all are gone for good, run 'strew forget HOST...' there"
)

ASKED_MAX: Final = 8
"""Machines that are asked at once."""

FRESH_S: Final = 0.5
"""For this long after the machines have not answered, requests do not have them asked again."""

_log = Logger(__name__)


class Confirmation:
    """Is to be made before the `tracker` hears of any machine. `ask` takes over the records of some
    addresses, and returns whether any has answered. `told_by` gives the members whose records have
    come by gossip, which is the only way from behind NAT. `apply` brings the `vault` in step with
    the records, or raises StrewError."""

    def __init__(
        self,
        tracker: RecordKeeper,
        vault: Vault,
        ask: Callable[[list[Address]], Awaitable[bool]],
        told_by: Callable[[], Container[PeerId]],
        apply: Callable[[], Awaitable[None]],
    ) -> None:
        self._tracker, self._vault = tracker, vault
        self._ask, self._told_by, self._apply = ask, told_by, apply
        self._known = {node.id for node in tracker.fleet.followers.away(returning=True)}
        """A machine that is new since the start may know no more than a backup."""
        self._old_tokens = {record.id for record in vault.records()}
        self._seeds: Sequence[Address] = ()
        self._asking = asyncio.Lock()
        self._asked_s = -math.inf
        self._has_answer = self.is_confirmed = False
        tracker.gate.knows_revocations.clear()
        tracker.gate.confirm = self._require

    async def begin(self, seeds: Sequence[Address]) -> None:
        """Ask for the first time, for which requests wait. `seeds` are further members to ask."""
        gate, self._seeds = self._tracker.gate, seeds
        if gate.knows_revocations.is_set():
            return
        try:
            await self.look(asks_all=True)
        finally:
            gate.knows_revocations.set()
        if not self.is_confirmed:
            _log.warning("taking no tokens until a machine answers", remedy=REMEDY)

    async def look(self, *, asks_all: bool = False) -> None:
        """Ask the machines that are connected, or with `asks_all` also those that are away."""
        async with self._asking:
            is_fresh = clocks.monotonic_s() - self._asked_s < FRESH_S
            if self.is_confirmed:
                return
            self._has_answer = self._has_answer or await self._is_answered(
                asks_all=asks_all and not is_fresh
            )
            if self._has_answer or not self._expected():
                await self._confirm()

    def _expected(self) -> list[NodeReport]:
        """The known machines that are connected, and then those that are expected back."""
        fleet, followers = self._tracker.fleet, self._tracker.fleet.followers
        fleet.update_followers()
        nodes = [*fleet.nodes(), *followers.away(returning=True)] if self._known else []
        nodes = [node for node in nodes if node.id in self._known and node.id != fleet.own]
        random.shuffle(nodes)
        return sorted(nodes, key=lambda node: node.away_s)

    async def _is_answered(self, *, asks_all: bool) -> bool:
        nodes, trackers = self._expected(), self._tracker.fleet.followers.trackers()
        told_by = self._told_by()
        if any(node.id in told_by and node.id not in trackers for node in nodes):
            return True
        connected = {node.id for node in self._tracker.fleet.nodes()} if nodes else set()
        addresses = [Address(n.host, n.port) for n in nodes if asks_all or n.id in connected]
        seeds = self._seeds[: ASKED_MAX // 2] if asks_all else ()
        has_answer = await self._ask(list(dict.fromkeys([*seeds, *addresses]))[:ASKED_MAX])
        if asks_all:
            self._asked_s = clocks.monotonic_s()
        return has_answer

    async def _confirm(self) -> None:
        try:
            await self._apply()
        except StrewError:
            return  # the next comparison of the tokens reports it
        gate = self._tracker.gate
        if gate.knows_revocations.is_set():
            _log.info("taking tokens again")
        self.is_confirmed, gate.confirm = True, None
        gate.tokens_changed()

    async def _require(self, request: web.Request, op: str, by: str) -> None:
        """As strew.api.server.gate.Gate.confirm."""
        if op == "gossip-names" and ACCESS in request.query:
            # Trackers that were all restored must not confirm each other, if a node can.
            trackers = self._tracker.fleet.followers.trackers()
            if any(node.id not in trackers for node in self._expected()):
                raise self._refusal()
        if self._is_held(request, op, by):
            await self.look(asks_all=True)
            if not self.is_confirmed:
                raise self._refusal()

    def _is_held(self, request: web.Request, op: str, by: str) -> bool:
        if op == "readers":  # nodes would take revoked read tokens again
            return True
        if (record := self._vault.record(by)) is None:
            reached = request.get_extra_info("sockname") or ("",)
            is_change = op == "certify" or route_of(op).admits is PUBLISH
            return is_change and not is_same_machine(source_of(request), reached[0])
        if record.id == FLEET_KEY_TOKEN and not record.joined:
            return False  # perhaps no machine has a certificate yet, with which it could answer
        if record.id not in self._old_tokens and not record.is_owners:
            record = self._vault.record(record.made_by)
        return not (record and record.is_owners and record.owner == self._vault.owner)

    def _refusal(self) -> CutOffError:
        if self._has_answer:
            return CutOffError("this tracker cannot save what was revoked", hint="see its log")
        for build in self._tracker.fleet.followers.refused().values():
            mismatch = MismatchError(build, UNCONFIRMED)
            return CutOffError(mismatch.message, hint=mismatch.hint)
        return CutOffError(UNCONFIRMED, hint=REMEDY)
