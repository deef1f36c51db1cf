"""This node's part in the plan of its site: it makes the plans, or it follows them.

The origin makes them, and in every other site the gateway (`sites`). Within its site a gateway
*is* a filling origin, so the rest of the swarm knows no difference. A node can become either, and a
gateway can lose its part again.
"""

from __future__ import annotations

from collections.abc import Iterable

from strew.protocol.gateways import MemberIsFar
from strew.protocol.messages import Gone, MembersNamed, PeerId, Plan, Scope, Unfit
from strew.swarm.push.assignment import ANNOUNCED_S, Assignment
from strew.swarm.push.planner import Planner
from strew.swarm.push.push import Forwarding
from strew.swarm.push.routes import NO_ROUTE, Routes
from strew.swarm.push.targets import Targets
from strew.swarm.push.upkeep import Upkeep
from strew.swarm.sites.election import Election, Members
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState


class Planning:
    """Switches this node between making plans and following them. `assignment` and `upkeep` are
    replaced when the part changes."""

    def __init__(self, state: SwarmState, routes: Routes, push: Forwarding) -> None:
        self._state = state
        self._routes = routes
        self._push = push
        self._targets = Targets(state, routes)
        self.assignment = Assignment(state, routes)
        self.upkeep: Planner | Upkeep = self._new_upkeep()
        self.election = Election(state, self._on_elected, self._on_enrolled)

    def _new_upkeep(self) -> Planner | Upkeep:
        if self._state.origin:
            return Planner(self._state, self._routes, self._targets, self.assignment)
        return Upkeep(self._state, self._routes, self._targets, self._push)

    @property
    def is_due(self) -> bool:
        """Whether a plan is to be made, or enrolments are to be passed on."""
        return (isinstance(self.upkeep, Planner) and self.upkeep.is_due) or self.election.is_busy

    @property
    def has_plan(self) -> bool:
        """Whether this node has, or had, a place in a plan of its site."""
        return self._routes.newest is not NO_ROUTE

    def tick(self, now: float) -> None:
        """Look at the plan's machines, and ask for a place if this node has none."""
        state = self._state
        self.upkeep.tick(now)
        wants_place = not (self.has_plan or state.origin or state.have.complete)
        self.election.enrol(now, wants_place=wants_place)

    # --- neighbours ------------------------------------------------------------------------------

    def on_joined(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour of this site came."""
        if neighbour.id == self.election.gateway.node:
            self._state.set_origin(neighbour, True)
        self.election.on_joined(neighbour, now)
        if self._state.is_gateway:
            self._give_places((neighbour,), now)
        self.assignment.look_again()
        self._targets.forward_plan(neighbour)

    def on_left(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour is no longer in this site's swarm."""
        if neighbour.id == self._routes.newest.plan.origin:
            self._routes.forget()
        self.upkeep.on_left(neighbour, now)
        self.election.on_left(neighbour, now)

    def _give_places(self, neighbours: Iterable[Neighbour], now: float) -> None:
        assert isinstance(self.upkeep, Planner)
        fetching = (n for n in neighbours if n.fit and n.member.port and not n.have.complete)
        self.upkeep.add_members(
            [(n.member, n.zone) for n in fetching], now, seen=True, is_near=True
        )

    # --- changes of the part ---------------------------------------------------------------------

    def become_origin(self, now: float, *, takes_offers: bool) -> None:
        """Make this node the origin of the artifact. Chunks that this node was still passing on are
        assigned like new ones, because its uplink is now the one that all machines wait for."""
        state = self._state
        state.publishes = True
        is_known = any(not neighbour.have.complete for neighbour in state.neighbours.values())
        unpassed = self._push.backlog.give_up()
        received = state.have if is_known and takes_offers and state.missing else ()
        spreading = [index for index in received if index not in unpassed]
        self._begin_to_assign(now + ANNOUNCED_S if is_known else now, spreading)
        if self.election.gateway.node or state.far:
            self.election.announce_origin(now)

    def _begin_to_assign(self, begins_s: float, spreading: Iterable[int]) -> None:
        self._change_part(origin=True)
        self.assignment.begin_at(begins_s, spreading)

    def _change_part(self, *, origin: bool) -> None:
        state = self._state
        state.origin, state.withheld = False, 0
        self.assignment = Assignment(state, self._routes)
        state.origin = origin
        self._routes.forget()
        state.frontier.on_left_out()
        self.upkeep = self._new_upkeep()

    def _on_elected(self, gateway: PeerId, now: float) -> None:
        state, plan = self._state, self._routes.newest.plan
        for neighbour in state.neighbours.values():
            state.set_origin(neighbour, neighbour.publishes or neighbour.id == gateway)
        if gateway == state.me and not state.origin:
            spreading = (index for index in state.have if state.availability[index])
            self._begin_to_assign(now + ANNOUNCED_S, spreading)
            self._give_places(state.neighbours.values(), now)
        elif gateway == state.me and isinstance(self.upkeep, Planner):
            self.upkeep.plan_again(now)  # machines that followed another claim have none
        elif state.is_gateway:
            self._change_part(origin=False)
        elif not state.origin and (gateway != plan.origin or plan.scope == Scope.GATEWAY):
            self._routes.forget()  # with a new term a gateway may count its versions anew

    def _on_enrolled(self, members: Members, now: float) -> None:
        if isinstance(self.upkeep, Planner):
            self.upkeep.add_members(members, now, seen=False, is_near=True)

    # --- plans and reports -----------------------------------------------------------------------

    def on_members(self, event: MembersNamed, now: float) -> None:
        """Machines take part, according to a source of peers."""
        if isinstance(self.upkeep, Planner):
            self.upkeep.add_members(event.members, now, seen=event.seen, is_near=event.seen)

    def on_far(self, event: MemberIsFar, now: float) -> None:
        """A machine that may have a place is in another site."""
        if isinstance(self.upkeep, Planner):
            self.upkeep.on_far(event.peer, event.zone, now)

    def on_plan(self, sender: Neighbour, plan: Plan, now: float) -> None:
        """A neighbour sends a plan. An origin follows no other one, and that of a gateway holds
        only while it is the gateway."""
        gateway = self.election.gateway
        if plan.scope == Scope.GATEWAY and plan.origin != gateway.node:
            return
        if plan.scope == Scope.FLEET and self._state.is_gateway and plan.origin != gateway.node:
            self.election.give_up(now)  # an origin of an earlier release outbids no claim
        if isinstance(self.upkeep, Upkeep):
            self.upkeep.on_plan(sender, plan)

    def on_gone(self, reporter: Neighbour, message: Gone, now: float) -> None:
        """A neighbour reports machines that are gone."""
        if not self._routes.newest.is_star:
            self.upkeep.on_gone(reporter, message, now)

    def on_unfit(self, reporter: Neighbour, message: Unfit, now: float) -> None:
        """A neighbour reports slow machines."""
        if self._routes.newest.is_star:
            return
        if reporter.id in message.peers:
            reporter.pause_pushes(now)
        self.upkeep.on_unfit(reporter, message, now)

    def report_sender(self, peer: PeerId, now: float) -> None:
        """Report a neighbour that sent a bad chunk, or was late with a push."""
        if isinstance(self.upkeep, Upkeep) and not self._routes.newest.is_star:
            self.upkeep.on_failed_sender(peer, now)
