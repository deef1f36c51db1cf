"""This node's part in a plan: which plan it follows, and the way of reports."""

from __future__ import annotations

from strew.limits.bounded import BoundedMap
from strew.protocol.messages import PeerId
from strew.protocol.streams import TREES, Finding, Report, Route, Subscribe
from strew.swarm.push.children import Children, branches
from strew.swarm.push.parents import Parents
from strew.swarm.push.planner import Planner
from strew.swarm.push.relay import Relay
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

REPEAT_S = 0.3
"""A finding is reported this often while it holds, as its way up may be broken too."""

REPORTS_MAX = 1024
"""Reports that are remembered, so that none goes in circles while the trees change."""

PLANS_MAX = 16
"""Plans that this node has left, and whose routes may still be on their way."""


class Push:
    """Holds the parts of push together. `planner` is set while this node makes the plan."""

    def __init__(self, state: SwarmState) -> None:
        self._state = state
        self.relay = Relay(state)
        self.parents = Parents(state, self.relay, self.report)
        self.children = Children(state, self.relay, self.report)
        self.planner = Planner(state, self.relay, self.children) if state.origin else None
        self.origin = PeerId("")
        """The machine whose plan this node follows; empty if there is none."""
        self._reported_s: BoundedMap[Report, float] = BoundedMap(REPORTS_MAX)
        self._left: BoundedMap[int, None] = BoundedMap(PLANS_MAX)

    @property
    def is_active(self) -> bool:
        """Whether anything can become late."""
        is_due = self.planner is not None and self.planner.is_due
        return is_due or bool(self.relay.subscribers or self.children.awaited)

    def leave_plan(self, now: float, finding: int = Finding.GONE) -> None:
        """End all streams of the present plan. An origin begins a new one."""
        state = self._state
        if self.origin:
            self.report(finding, (state.me,), now)
            self._left[self.children.plan] = None
        self.parents.leave_plan(self.children.plan)
        self.children.dismiss_all()
        self.origin, state.withheld, self.planner = PeerId(""), 0, None
        if state.origin and not state.is_leaving:
            self.planner = Planner(state, self.relay, self.children)
            for neighbour in state.of_all_sites():
                self.planner.on_joined(neighbour)

    def on_route(self, sender: Neighbour, route: Route, now: float) -> None:
        """Follow a route, also one of a new plan. Raises ProtocolError for an invalid bitfield."""
        state = self._state
        chunks = state.from_wire(route.chunks)
        is_left = route.plan in self._left and self.parents.is_fed
        if state.origin or state.is_leaving or is_left or branches(route, state.me) is None:
            self.refuse(sender, route, Finding.GONE)
            return
        if route.plan != self.children.plan or not self.origin:
            self.leave_plan(now)
        self._left.pop(route.plan, None)
        self.origin = PeerId(route.origin)
        if self.parents.on_route(sender, route, chunks, now):
            self.children.follow(route, now)

    def refuse(self, sender: Neighbour, route: Route, finding: int) -> None:
        """Tell the origin of a route that this node takes no part."""
        state = self._state
        state.send(
            sender, Report(state.key, route.tree, route.plan, state.me, finding, (state.me,))
        )

    def on_subscribe(self, sender: Neighbour, message: Subscribe, now: float) -> None:
        """A neighbour subscribes. Raises ProtocolError if the message is invalid."""
        self.children.on_subscribe(sender, message, now)
        self.parents.on_subscribers_changed()

    def report(self, finding: int, peers: tuple[PeerId, ...], now: float) -> None:
        """Send a finding to the origin: directly if it is a neighbour, else up both trees."""
        state = self._state
        if not (state.origin or self.parents.carrying(state.all) or finding == Finding.BACK):
            return  # it has no place
        is_direct = state.origin or state.find(self.origin) is not None
        for tree in range(1 if is_direct else TREES):
            report = Report(state.key, tree, self.children.plan, state.me, finding, peers)
            self._pass_up(report, now, max(REPEAT_S, state.hop.seconds))

    def on_report(self, sender: Neighbour, report: Report, now: float) -> None:
        """A neighbour reports, or passes a report on."""
        if report.plan == self.children.plan:
            self._pass_up(report, now, REPEAT_S / 2)

    def _pass_up(self, report: Report, now: float, once_in_s: float) -> None:
        state = self._state
        if self.planner is not None:  # the copy from the other tree is no repetition
            report = Report(
                state.key, 0, report.plan, report.reporter, report.finding, report.peers
            )
        if now < self._reported_s.get(report, now - once_in_s - 1.0) + once_in_s:
            return
        self._reported_s[report] = now
        if self.planner is not None:
            self.planner.on_report(report, now)
        elif towards := state.find(self.origin) or self.parents.towards(report.tree):
            state.send(towards, report)

    def tick(self, now: float) -> None:
        """Look at the streams in both directions."""
        self.parents.tick(now)
        self.children.tick(now)
        self.relay.tick(now)
