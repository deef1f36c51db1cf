"""Whether this node makes the plan of its site, or follows it.

The origin makes it, and in every other site the gateway (`election`). Within its site a gateway
*is* a filling origin, so the rest of the swarm knows no difference. A node can become either, and a
gateway can lose its part again.
"""

from __future__ import annotations

from strew.protocol.gateways import MemberIsFar
from strew.protocol.messages import MembersNamed, PeerId
from strew.protocol.streams import Route
from strew.swarm.push.push import Push
from strew.swarm.sites.election import Election, Members
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState


class Planning:
    """Switches this node between making plans and following them."""

    def __init__(self, state: SwarmState, push: Push) -> None:
        self._state = state
        self._push = push
        self.election = Election(state, self._on_elected, self._on_enrolled)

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
        """A neighbour of this site came."""
        if neighbour.id == self.election.gateway.node:
            self._state.set_origin(neighbour, True)
        self.election.on_joined(neighbour, now)
        if self._push.planner is not None:
            self._push.planner.on_joined(neighbour)

    def on_left(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour is no longer in this site's swarm."""
        self._push.children.on_left(neighbour, now)
        if not neighbour.have.complete:  # or its link was only idle
            self.remove(neighbour.id)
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
        was_gateway, state.origin = state.origin, gateway == state.me
        if was_gateway or state.origin or is_replaced:
            self._push.leave_plan(now)

    def _on_enrolled(self, members: Members, now: float) -> None:
        if self._push.planner is not None:
            self._push.planner.add_members(members, seen=True)

    def on_members(self, event: MembersNamed, now: float) -> None:
        """Machines take part, according to a source of peers."""
        if self._push.planner is not None:
            self._push.planner.add_members(event.members, seen=False)

    def on_far(self, event: MemberIsFar, now: float) -> None:
        """A machine that may have a place is in another site."""
        if self._push.planner is not None:
            self._push.planner.on_far(event.peer, event.zone)

    def on_route(self, sender: Neighbour, route: Route, now: float) -> None:
        """A neighbour sends a route. That of a gateway holds only while it is the gateway."""
        if not route.is_gateway or route.origin == self.election.gateway.node:
            self._push.on_route(sender, route, now)
