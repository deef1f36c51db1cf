"""The machines below this node: it connects to its children, gives each its part of a route, and
reports those that are gone or lag."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable

from msgspec import Struct, structs

from strew.limits.bounded import BoundedMap
from strew.protocol.gateways import Inlet
from strew.protocol.messages import DialFailed, Meet, PeerId, PlanMember
from strew.protocol.streams import (
    NO_PLAN,
    TREES,
    Finding,
    Route,
    Subscribe,
    Unroute,
    Unsubscribe,
    is_dialable,
)
from strew.swarm.push.lag import LagWatch
from strew.swarm.push.relay import Relay
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState
from strew.swarm.state.timing import STARTS_ROUND_TRIPS, Timeout

ABSENT_S, ABSENT_MAX_S, ABSENT_RATIO = 0.4, 8.0, 0.04
"""A child that does not subscribe is gone when this share of the file has passed, within these
times. So a handshake may take longer on a slow link."""

OPENING_RATIO = 0.1
"""Until this share has passed, a child may still be getting its manifest and opening its files."""

UNANSWERED_S = 4.0
"""A child that has its route must subscribe within this time. Lower: a busy machine loses its
place. Higher: frozen roots of the trees stop the whole push for longer."""

REPORTED_S = 5.0
"""A child that lags is reported for this long. The origin keeps one that delays nobody."""

ANSWER = Timeout(2.0, 0.05)
"""A far child that lags has this many round trips to leave the plan with its site."""

MISSED_MAX = 64
"""Absent children that are remembered, to be reported when they come."""

FILLED_MAX = 8
"""Subscribers beside the children: origins that this node fills."""

SERVED_RATIO = 0.1
"""While children wait, requests get this share of what the streams take."""

FEW_REQUESTERS, FEW_RATIO = 2, 0.005
"""So few machines get only this share, even if no child waits yet. The last machines of the trees
have room for them, and what children lose to the kernel's queues they never catch up."""


class _Child(Struct, eq=False):
    member: PlanMember
    route: Route
    chunks: int
    since_s: float
    since_bytes: int
    has_subscribed: bool = False
    is_gone: bool = False
    told_s: float = math.inf
    """When it first got a route. It had joined by then, so it has its manifest and its files."""


def branches(route: Route, me: str) -> list[tuple[PlanMember, Route]] | None:
    """The children that a route names, each with its own route. None unless they are at most two
    other machines; the sender has not checked that, and is not to blame."""
    found: list[tuple[PlanMember, Route]] = []
    below, sizes, start = route.below, route.sizes, 0
    while start < len(below) == len(sizes) and len(found) < TREES:
        member, end = below[start], start + sizes[start]
        if end <= start or member.id == me or not is_dialable(member):
            break
        own = structs.replace(route, below=below[start + 1 : end], sizes=sizes[start + 1 : end])
        found.append((member, own))
        start = end
    return found if start == len(below) else None


class Children:
    """The children of this node in both trees. `report` takes a `Finding` and its machines."""

    def __init__(
        self,
        state: SwarmState,
        relay: Relay,
        report: Callable[[int, tuple[PeerId, ...], float], None],
    ) -> None:
        self._state = state
        self._relay = relay
        self._report = report
        self._children: dict[tuple[int, PeerId], _Child] = {}
        self._lag = LagWatch(state, relay)
        self._lagging: tuple[PeerId, ...] = ()
        self._told_s: dict[PeerId, float] = {}
        """Since when the children of `_lagging` are told so."""
        self._missed: BoundedMap[PeerId, None] = BoundedMap(MISSED_MAX)
        self._reports_until_s = 0.0
        self.plan = NO_PLAN

    @property
    def awaited(self) -> list[PeerId]:
        """The children that have not subscribed yet."""
        return [peer for (_, peer), child in self._children.items() if not child.has_subscribed]

    @property
    def are_complete(self) -> bool:
        """Whether all children have the whole file."""
        children = [self._state.find(peer) for _, peer in self._children]
        return all(child is not None and child.have.complete for child in children)

    def need_uplink(self, now: float) -> bool:
        """Whether chunks wait for children, and requests have had their share of the uplink."""
        state, relay = self._state, self._relay
        streams = sum([peer not in self._lagging for _, peer in self._children])
        if state.origin or not relay.sent_bytes:
            return False
        share = state.sent_bytes * streams / (relay.sent_bytes * TREES) - 1
        if share > FEW_RATIO and now < relay.moved_s + state.hop.silence_s:
            asking = [n for n in state.neighbours.values() if n.requested_s > -math.inf]
            if 0 < len(asking) <= FEW_REQUESTERS and relay.wanted:
                return True
        return share > SERVED_RATIO and any(
            each.wanted & state.have.bits and peer not in self._lagging
            for peer, each in relay.subscribers.items()
        )

    @property
    def _flowed_bytes(self) -> int:
        return max(self._state.streamed_bytes, self._relay.sent_bytes)

    # --- routes ----------------------------------------------------------------------------------

    def follow(self, route: Route, now: float) -> None:
        """Take the children of a tree from a valid route. Only those whose subtree has changed
        hear of it."""
        state, chunks = self._state, self._state.from_wire(route.chunks)
        if route.plan != self.plan:
            self.dismiss_all()
        self._lagging = ()  # what delayed nobody may do so now
        self.plan, self._relay.slice_bytes = route.plan, route.slice_bytes
        new = {(route.tree, PeerId(each[0].id)): each for each in branches(route, state.me) or ()}
        for key in [key for key in self._children if key[0] == route.tree and key not in new]:
            self._dismiss(*key)
        for key, (member, own) in new.items():
            child = self._children.get(key)
            if child is None or child.is_gone:
                child = self._children[key] = _Child(member, own, chunks, now, self._flowed_bytes)
                self._tell(child, now)
                continue
            before, child.route = child.route, own
            if (before.below, before.sizes) != (own.below, own.sizes):
                self._tell(child, now)

    def _tell(self, child: _Child, now: float) -> None:
        state = self._state
        neighbour = state.find(PeerId(child.member.id))
        if neighbour is None:
            state.actions.append(Meet(state.key, (child.member,)))
        elif neighbour.takes_streams and not (neighbour.is_far and child.route.is_gateway):
            state.send(neighbour, child.route)
            child.told_s = min(child.told_s, now)
        else:
            self.on_gone(neighbour.id, now)

    def dismiss_all(self) -> None:
        """End the streams to all children."""
        for key in list(self._children):
            self._dismiss(*key)

    def _dismiss(self, tree: int, peer: PeerId) -> None:
        state = self._state
        self._relay.unsubscribe(peer, self._children.pop((tree, peer)).chunks)
        neighbour = state.find(peer)
        if neighbour is not None:
            state.send(neighbour, Unroute(state.key, tree))

    def _places_of(self, peer: PeerId) -> list[_Child]:
        return [child for key, child in self._children.items() if key[1] == peer]

    # --- what children do ------------------------------------------------------------------------

    def on_joined(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour of any site came."""
        for child in self._places_of(neighbour.id):
            child.is_gone, child.told_s = False, math.inf
            self._tell(child, now)
        self._on_back(neighbour, now)

    def _on_back(self, neighbour: Neighbour, now: float) -> None:
        if neighbour.id in self._missed and neighbour.takes_streams:
            del self._missed[neighbour.id]
            if not neighbour.have.complete:
                self._report(Finding.BACK, (neighbour.id,), now)

    def on_left(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour is gone. One that was complete has done its part."""
        if neighbour.have.complete:
            self._children = {k: c for k, c in self._children.items() if k[1] != neighbour.id}
        self.on_gone(neighbour.id, now)

    def on_dial_failed(self, event: DialFailed, now: float) -> None:
        """Nothing has answered at an address."""
        for (_, peer), child in self._children.items():
            is_there = (child.member.host, child.member.port) == (event.host, event.port)
            if is_there and self._state.find(peer) is None:
                self.on_gone(peer, now)

    def on_gone(self, peer: PeerId, now: float) -> None:
        """Report a machine that takes no part, if it is a child."""
        for child in self._places_of(peer):
            if not child.is_gone:
                child.is_gone, child.has_subscribed, child.since_s = True, False, now
            self._missed[peer] = None
            self._report(Finding.GONE, (peer,), now)

    def on_subscribe(self, sender: Neighbour, message: Subscribe, now: float) -> None:
        """Start or extend a stream. Raises ProtocolError if a bitfield is invalid."""
        state, relay = self._state, self._relay
        chunks, first = state.from_wire(message.chunks), state.from_wire(message.first)
        has_room = sender.id in relay.subscribers or len(relay.subscribers) < FILLED_MAX
        allowed = state.all if has_room and (sender.publishes or not sender.fit) else 0
        for child in self._places_of(sender.id):
            child.has_subscribed, child.is_gone = True, False
            allowed |= child.chunks
        self._on_back(sender, now)
        if allowed:
            relay.subscribe(sender, chunks & allowed, first, now)

    def on_unsubscribe(self, sender: Neighbour, message: Unsubscribe, now: float) -> None:
        """A child has another parent, unless a later version has brought it back."""
        if message.plan == NO_PLAN and not self._places_of(sender.id):
            self._relay.unsubscribe(sender.id, self._state.all)
        child = self._children.get((message.tree, sender.id)) if message.plan == self.plan else None
        if child is not None and child.route.version > message.version:
            self._tell(child, now)
        elif child is not None:
            self._dismiss(message.tree, sender.id)

    def tick(self, now: float) -> None:
        """Report the children that are absent or lag. Give up on those that no version replaces."""
        state = self._state
        for key, child in list(self._children.items()):
            if child.is_gone and now > child.since_s + ABSENT_MAX_S:
                self._dismiss(*key)
            elif child.is_gone or (not child.has_subscribed and self._is_overdue(child, now)):
                self.on_gone(key[1], now)
        finding, lagging = self._lag.look(Counter([p for _, p in self._children]), now)
        if lagging != self._lagging:
            self._lagging, self._reports_until_s = lagging, now + REPORTED_S + state.hop.silence_s
        if lagging and now < self._reports_until_s:
            self._report_lagging(finding, now)

    def _report_lagging(self, finding: int, now: float) -> None:
        """A child in another site hears of it first. If its link is at fault, its whole site leaves
        the plan (strew.swarm.sites.inlet), and no machine is to blame."""
        state, told = self._state, self._told_s
        self._told_s = {peer: told.get(peer, now) for peer in self._lagging}
        is_due = True
        for peer in self._lagging:
            if (child := state.far.get(peer)) is not None:
                is_due &= now > self._told_s[peer] + ANSWER.seconds(child.rtt_s)
                state.send(child, Inlet(state.key, is_slow=True))
        if is_due:
            self._report(finding, self._lagging, now)

    def _is_overdue(self, child: _Child, now: float) -> bool:
        state, absent_s = self._state, now - child.since_s
        rtt_s = max([neighbour.rtt_s for neighbour in state.far.values()], default=0.0)
        if absent_s < ABSENT_S + state.hop.busy_s + STARTS_ROUND_TRIPS * rtt_s:
            return False
        passed_bytes = self._flowed_bytes - child.since_bytes
        size_bytes = state.average_bytes * len(state.lengths)
        held_bytes = 0.0 if state.origin else state.average_bytes * state.have.count
        if max(self._flowed_bytes, held_bytes) <= OPENING_RATIO * size_bytes:
            due_s = min(child.since_s + ABSENT_MAX_S, child.told_s + UNANSWERED_S)
            return now > due_s + state.hop.silence_s
        if not passed_bytes or now > state.hop.pushed_s + state.hop.silence_s:
            return absent_s > ABSENT_MAX_S / 4 + state.hop.silence_s
        return passed_bytes > ABSENT_RATIO * size_bytes or absent_s > ABSENT_MAX_S
