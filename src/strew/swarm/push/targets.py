"""The machines that the newest plan has this node send to: it connects to them, forwards the plan,
and notices those that stay absent. The origin does the same for its entries."""

from __future__ import annotations

from strew.protocol.messages import Meet, PeerId, Plan
from strew.swarm.push.routes import Routes
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

ABSENT_S = 1.0
"""A machine that is to be connected and is not for this long is gone, until it is seen again."""

ABSENT_AT_ONCE = 3
"""If more targets than this are absent, and they are the majority, the fleet is busy."""

BUSY_S = 8.0
"""The longest wait for a machine where links are slow to come. A plan that leaves out machines
which are only busy makes them all dial anew, and so makes the fleet busier."""


class Targets:
    """Puts each new plan into effect on this node."""

    def __init__(self, state: SwarmState, routes: Routes) -> None:
        self._state = state
        self._routes = routes
        self._to_forward: dict[PeerId, Plan] = {}
        """The newest plan for each machine that gets it from here."""
        self._absent_s: dict[PeerId, float] = {}
        """Targets that are not connected, and since when."""
        self._longest_s = 0.0
        """The longest time that a target took to come."""

    @property
    def patience_s(self) -> float:
        """How long a machine may be absent. Its handshakes wait in the same queues as chunks."""
        return max(ABSENT_S, min(BUSY_S, 2 * self._longest_s), self._state.hop.silence_s)

    def follow_newest(self, *, mutual: bool) -> None:
        """Connect to the targets of the newest plan, and forward the plan. `mutual`: they connect
        to this node as well."""
        state, route = self._state, self._routes.newest
        state.frontier.on_plan(*route.course())
        if route.targets:
            state.actions.append(Meet(state.key, route.targets, mutual))
        self._to_forward = dict(self._routes.forwards())
        for neighbour in state.neighbours.values():
            self.forward_plan(neighbour)

    def forward_plan(self, neighbour: Neighbour) -> None:
        """Send the newest plan to a neighbour, if it expects it from this node."""
        plan = self._to_forward.get(neighbour.id)
        if plan is not None and plan.origin == self._routes.newest.plan.origin:
            self._state.send(neighbour, plan)

    def find_gone(self, now: float) -> list[PeerId]:
        """Targets that have not been connected for too long, by whichever plan."""
        route, neighbours = self._routes.newest, self._state.neighbours
        for peer, since_s in self._absent_s.items():
            if peer in neighbours:
                self._longest_s = max(self._longest_s, neighbours[peer].joined_s - since_s)
        absent = route.absent(neighbours.__contains__)
        self._absent_s = {peer: self._absent_s.get(peer, now) for peer in absent}
        is_busy = len(absent) > max(ABSENT_AT_ONCE, len(route.target_ids) / 2)
        before_s = now - max(BUSY_S if is_busy else 0.0, self.patience_s)
        return [peer for peer, since_s in self._absent_s.items() if since_s <= before_s]
