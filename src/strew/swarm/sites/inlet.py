"""Notices that chunks reach this node's zone or site through something slow.

What is behind a slow link must not be in one plan with others, which would wait for it. A site
leaves the origin's plan when a machine at which a stream enters finds that, and this machine
becomes its gateway.

A zone with a short round trip becomes a site of its own (protocol.sites). As that cuts it off from
its neighbours too, and one machine cannot tell a slow link from a slow sender, the machines of the
zone tell each other what they see, and the majority decides.

A slow gateway holds up its whole site, and is replaced.
"""

from __future__ import annotations

from statistics import median_high

from strew.protocol.gateways import Inlet, InletIsSlow
from strew.protocol.messages import PeerId
from strew.protocol.zones import shared_levels
from strew.swarm.push.parents import Parents
from strew.swarm.sites.election import Election
from strew.swarm.sites.importing import SMALL_BYTES
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

LOOK_EVERY_S = 0.25

SLOW_RATIO, SLOW_MIN_S = 8.0, 0.02
"""Senders are slow if they take this many times as long for a chunk as others, and this long at
least: a busy processor is no slow link."""

LAGGING_RATIO = 2.0
"""If a stream lags, its link is at fault when chunks take this many times as long on it as within
the site."""

BEHIND_RATIO = 0.15
"""A site that lacks this share of the file when its parent is done has not kept up."""

UNPATCHED_RATIO = 0.05
"""A site that lacks this share leaves a stream that brings no patches any more. One that has kept
up lacks less when its parent replaces the base."""

CHUNKS_MIN = 3
"""The chunks that must have come from senders before a node judges their speed."""


def is_gateway_better(state: SwarmState, parent: Neighbour) -> bool:
    """Whether this site should do without a far parent. That is so if the gateway of a closer site
    fetches across the same boundary, or if the parent is done while this site lacks much: a gateway
    then delays nobody, and can use all complete machines."""
    levels = shared_levels(state.zone, parent.zone)
    if any(n.is_apart and shared_levels(state.zone, n.zone) > levels for n in state.far.values()):
        return True
    if not parent.have.complete or parent.publishes:
        return False
    lacked_bytes = state.lacked_by_site.bit_count() * state.average_bytes
    return lacked_bytes > max(SMALL_BYTES, BEHIND_RATIO * state.average_bytes * len(state.lengths))


class InletWatch:
    """Compares the senders of one swarm, to find a slow gateway or a slow link into the zone."""

    def __init__(self, state: SwarmState, election: Election, parents: Parents) -> None:
        self._state = state
        self._election = election
        self._parents = parents
        self._look_s = 0.0
        self._is_slow: bool | None = None
        self._opinions: dict[PeerId, bool] = {}

    def on_opinion(self, neighbour: Neighbour, message: Inlet, now: float) -> None:
        """Record whether a neighbour of this zone finds the link into the zone slow, or take a far
        parent's word that this node lags."""
        if neighbour.is_far:
            if neighbour in self._parents.carrying(self._state.all):
                self._judge_site(now, is_lagging=True)
        elif neighbour.near:
            self._opinions[neighbour.id] = message.is_slow

    def on_news(self, far: Neighbour, now: float) -> None:
        """A far neighbour has more chunks, or names a gateway."""
        if far.have.complete or far.is_apart:
            self._judge_site(now, is_lagging=False)

    def on_bases(self, peer: PeerId, now: float) -> None:
        """A neighbour says whether it sends patches."""
        state, parent = self._state, self._state.far.get(peer)
        if (
            parent is not None
            and parent in self._parents.carrying(state.missing)
            and self._election.bases.would_lose_patches(parent)
            and state.missing.bit_count() > UNPATCHED_RATIO * len(state.lengths)
        ):
            self._election.leave_origin(now)

    def on_left(self, peer: PeerId) -> None:
        """A neighbour is gone."""
        self._opinions.pop(peer, None)

    def tick(self, now: float) -> None:
        """Compare the senders."""
        state = self._state
        if now < self._look_s or not (state.zone or state.far):
            return
        self._look_s = now + LOOK_EVERY_S
        senders = [n for n in state.neighbours.values() if n.received_pace > 0.0]
        gateway = [n for n in senders if n.origin and not n.publishes]
        others = [n for n in senders if not n.origin]
        others = others or [n for n in state.far.values() if n.received_pace > 0.0]
        if state.far and self._are_slow(gateway, others):
            self._election.replace_slow(now)
        self._judge_site(now, is_lagging=False)
        if state.zone:
            outside = [n for n in senders if not n.near and n not in gateway]
            self._judge_zone(self._are_slow(outside, [n for n in senders if n.near]))

    def _judge_site(self, now: float, *, is_lagging: bool) -> None:
        """Leave the origin's plan if its streams enter this site slowly. If the machines of the
        site send no faster to this one, it is slow itself, and loses its place as others do."""
        state, parents = self._state, self._parents.carrying(self._state.all)
        if not (far := [parent for parent in parents if parent.is_far]):
            return
        timed = [parent for parent in far if parent.received_pace > 0.0]
        near = [n for n in state.neighbours.values() if n.received_pace > 0.0]
        if timed and self._are_slow(timed, near):
            if self._election.leave_origin(now):
                state.actions.append(InletIsSlow(is_of_zone=False))
        elif is_lagging or any(is_gateway_better(state, parent) for parent in far):
            near_pace = min([n.received_pace for n in near], default=0.0)
            if all(parent.received_pace > LAGGING_RATIO * near_pace for parent in timed):
                self._election.leave_origin(now)

    def _are_slow(self, senders: list[Neighbour], others: list[Neighbour]) -> bool | None:
        """Whether even the quickest of these senders is slow beside others; None if too few chunks
        have come."""
        average_bytes = self._state.average_bytes
        if not others or sum(n.received_bytes for n in senders) < CHUNKS_MIN * average_bytes:
            return None
        usual_pace = median_high(n.received_pace for n in others)
        pace = min(n.received_pace for n in senders)
        return pace > max(SLOW_RATIO * usual_pace, SLOW_MIN_S / average_bytes)

    def _judge_zone(self, is_slow: bool | None) -> None:
        state = self._state
        if is_slow is None:
            return
        if is_slow != self._is_slow:
            self._is_slow = is_slow
            for neighbour in state.neighbours.values():
                if neighbour.near:
                    state.send(neighbour, Inlet(state.key, is_slow))
        if is_slow and 2 * sum(self._opinions.values()) > len(self._opinions):
            state.actions.append(InletIsSlow(is_of_zone=True))
