"""Whether this node makes the plan of its site, or follows it.

The origin makes it, and in a site that is apart the gateway (`election`). Within its site a gateway
*is* a filling origin, so the rest of the swarm knows no difference. A node can become either, and a
gateway can lose its part again.
"""

from __future__ import annotations

import math

from strew.protocol.messages import MembersNamed, PeerId
from strew.protocol.streams import Finding, Route
from strew.swarm.push.parents import BEGINS_RATIO, BEGINS_S
from strew.swarm.push.push import Push
from strew.swarm.sites.election import Election, Members
from strew.swarm.sites.inlet import is_gateway_better
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState


class Planning:
    """Switches this node between making plans and following them."""

    def __init__(self, state: SwarmState, push: Push) -> None:
        self._state = state
        self._push = push
        self.election = Election(state, self._on_elected, self._on_enrolled)
        self._awaits_until_s = math.inf
        self.left_s = -math.inf
        """When this node has last ended a stream from another site, to become the gateway."""

    @property
    def has_plan(self) -> bool:
        """Whether this node has, or had, a place in the plan of its site."""
        return bool(self._push.origin)

    @property
    def knows_origin(self) -> bool:
        """Whether this site has an origin. The plan of a gateway that is gone is no sign of one."""
        is_planned = self.has_plan and not self.election.has_lost(self._push.origin)
        return is_planned or any(n.origin for n in self._state.neighbours.values())

    def tick(self, now: float) -> None:
        """Ask for a place if this node has none."""
        state = self._state
        wants_place = not (self.has_plan or state.origin or state.have.complete)
        self.election.enrol(now, wants_place=wants_place)

    def on_joined(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour came."""
        if neighbour.id == self.election.gateway.node and not neighbour.is_far:
            self._state.set_origin(neighbour, True)
        self.election.on_joined(neighbour, now)
        self.review(neighbour)

    def has_place_for(self, neighbour: Neighbour) -> bool:
        """Whether this node's own plan covers a neighbour."""
        return self._push.planner is not None and self._push.planner.has_place_for(neighbour.id)

    def review(self, neighbour: Neighbour) -> None:
        """Give a neighbour a place in this node's plan, or take it out."""
        if self._push.planner is not None:
            self._push.planner.on_joined(neighbour)

    def on_left(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour is gone."""
        self._push.children.on_left(neighbour, now)
        if not neighbour.have.complete:  # or its link was only idle
            self.remove(neighbour.id)
        if not neighbour.is_far:
            self.election.on_left(neighbour, now)

    def remove(self, peer: PeerId) -> None:
        """Take a machine out of this node's plan, if it makes one."""
        if self._push.planner is not None:
            self._push.planner.remove(peer)

    def become_origin(self, now: float) -> None:
        """Make this node the origin of the artifact."""
        state = self._state
        state.publishes = state.origin = True
        self._push.leave_plan(now)
        if self.election.gateway.node or state.far:
            self.election.announce_origin(now)

    def _on_elected(self, gateway: PeerId, now: float) -> None:
        """Each term of a gateway has a plan of its own. Without a gateway the streams go on, as
        they still have chunks to bring."""
        state = self._state
        for neighbour in state.neighbours.values():
            state.set_origin(neighbour, neighbour.publishes or neighbour.id == gateway)
        if state.publishes:
            return
        is_replaced = gateway not in ("", self._push.origin) and self.has_plan
        if any(parent.is_far for parent in self._push.parents.carrying(state.all)):
            self.left_s = now if gateway == state.me else self.left_s
        was_gateway, state.origin = state.origin, gateway == state.me
        if was_gateway or state.origin or is_replaced:
            self._push.leave_plan(now, Finding.APART)

    def _on_enrolled(self, members: Members, now: float) -> None:
        if self._push.planner is not None:
            self._push.planner.add_members(members, seen=True)

    def on_members(self, event: MembersNamed, now: float) -> None:
        """Machines take part, according to a source of peers."""
        if self._push.planner is not None:
            self._push.planner.on_named(event)

    def on_route(self, sender: Neighbour, route: Route, now: float) -> None:
        """A neighbour sends a route. That of a gateway holds only while it is the gateway, and that
        of the origin only while this site has no gateway."""
        election = self.election
        is_offered = sender.is_far and not (route.is_gateway or self._state.origin)
        if is_offered and (
            election.bases.would_lose_patches(sender)
            or (not self.has_plan and is_gateway_better(self._state, sender))
        ):
            election.leave_origin(now)
        if route.is_gateway:
            if route.origin == election.gateway.node and not sender.is_far:
                self._push.on_route(sender, route, now)
        elif sender.is_apart or (election.has_own and (sender.is_far or not sender.publishes)):
            self._push.refuse(sender, route, Finding.APART)
        else:
            if is_offered:
                election.follow_origin(sender, route.origin, now)
            self._push.on_route(sender, route, now)

    def awaits_origin(self, now: float) -> bool:
        """Whether the origin's plan may be about to reach this site."""
        state = self._state
        self._awaits_until_s = min(self._awaits_until_s, now + BEGINS_S)
        if now > self._awaits_until_s or self.election.gateway.node:
            return False
        ahead = state.have.count + BEGINS_RATIO * (len(state.lengths) - state.have.count)
        are_all_apart = all(far.is_apart for far in state.far.values())
        for far in state.far.values():
            if far.offers if far.publishes else far.fit and far.have.count > ahead:
                self._awaits_until_s = -math.inf
            if far.is_apart and (far.is_with_origin or are_all_apart):
                self._awaits_until_s = -math.inf
        return now <= self._awaits_until_s
