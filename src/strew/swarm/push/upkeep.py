"""Keeps the distribution trees working, on every node but the origin.

A node follows each new plan and watches the machines that it sends to (`targets`). Whatever it
finds goes up to the origin, to the peer that last sent it a chunk to pass on:

* a machine is gone (`Gone`); those behind it request its stripe until the next plan;
* a machine is too slow to pass chunks on, or what it sends is late or wrong (`Unfit`).

The origin decides (`planner`).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from strew.limits.bounded import BoundedMap
from strew.protocol.messages import Gone, PeerId, Plan, Unfit
from strew.swarm.push.push import Forwarding
from strew.swarm.push.routes import Routes
from strew.swarm.push.targets import Targets
from strew.swarm.state.neighbour import Neighbour, by_joining
from strew.swarm.state.state import SwarmState

UNFIT_MAX = 16
"""Machines named in one report."""

UNFIT_REPORTS = 3
"""Machines that must report another as too slow before a plan leaves it out. Lower: good machines
are left out by mistake. Higher: slow ones stay in."""

SLOW_PART_MAX = 0.5
"""A node that finds more than this share of its targets slow is slow itself, and reports none."""

REPORTS_KEPT_S = 1.0
"""Reports count for at most this long. Any machine is slow for a moment in a long transfer; one
that stays slow is reported again."""

FAILED_S = 2 * REPORTS_KEPT_S
"""A sender that failed is reported for this long, so that the reports of its receivers meet at the
origin. They may have banned it by then, and see no more of it."""

GONE_MAX = 128
"""Gone machines that a node remembers until the next plan. It sends to a dozen."""


class Upkeep:
    """Follows plans, and reports gone and slow machines."""

    def __init__(
        self, state: SwarmState, routes: Routes, targets: Targets, push: Forwarding
    ) -> None:
        self._state = state
        self._routes = routes
        self._targets = targets
        self._push = push
        self._forget_s = 0.0
        self._reports: Counter[str] = Counter()
        """By slow machine: how often it was reported upstream."""
        self._failed_until_s: dict[PeerId, float] = {}
        """Machines that sent a bad chunk or were late with a push, and until when they are
        reported."""
        self._gone: dict[PeerId, bool] = {}
        """Gone machines of the plan, and whether that was reported."""
        self._declined: BoundedMap[PeerId, None] = BoundedMap(GONE_MAX)
        """Machines that declined this node's invitation. They are gone without a wait."""
        self._planned_by = PeerId("")
        """The neighbour that sent the newest plan."""

    def on_plan(self, sender: Neighbour, plan: Plan) -> None:
        """A neighbour sends a plan."""
        if sender.id != plan.origin and self._routes.is_replaced(plan):
            return
        if self._routes.leave(plan):
            self._state.frontier.on_left_out()
        elif self._routes.adopt(plan):
            self._planned_by = sender.id
            self._reports.clear()
            self._gone.clear()
            self._targets.follow_newest(mutual=self._routes.newest.is_star)

    def on_left(self, neighbour: Neighbour, now: float) -> None:
        """A neighbour is gone."""
        if neighbour.id in self._routes.newest.branch and not self._state.have.complete:
            self._report_gone((neighbour.id,))

    def on_declined(self, peer: PeerId, now: float) -> None:
        """A machine that was invited does not take part."""
        self._declined[peer] = None

    def invite_again(self, now: float) -> None:
        """Forget which machines declined. The notice has changed, so they may take part now."""
        self._declined.clear()

    def on_failed_sender(self, peer: PeerId, now: float) -> None:
        """A machine sent a bad chunk or was late with a push. Those that send to it cannot see
        that, and all machines behind it lack its stripe."""
        self._failed_until_s[peer] = now + FAILED_S

    def tick(self, now: float) -> None:
        """Report the targets that are gone or slow, and the senders that failed. A star needs no
        upkeep."""
        state, routes = self._state, self._routes
        if routes.newest.is_star:
            return
        if now >= self._forget_s:
            self._forget_s = now + REPORTS_KEPT_S
            self._reports.clear()
        if self._failed_until_s:
            failed = self._failed_until_s.items()
            self._failed_until_s = {peer: until_s for peer, until_s in failed if until_s > now}
            self._report_slow(self._failed_until_s)
        for peer in [p for p, is_reported in self._gone.items() if not is_reported]:
            if peer in state.neighbours:  # it has come before there was a way to report it
                del self._gone[peer]
        gone = self._targets.find_gone(now)
        if self._declined:
            absent = routes.newest.absent(state.neighbours.__contains__)
            gone += [peer for peer in absent if peer in self._declined]
        self._report_gone(gone if not state.have.complete else ())
        targets = [
            state.neighbours[peer] for peer in routes.newest.branch if peer in state.neighbours
        ]
        slow = [n for n in targets if n.no_push_until_s > now or n.socket_full]
        if 0 < len(slow) <= max(1, SLOW_PART_MAX * len(targets)):
            self._report_slow([n.id for n in sorted(slow, key=by_joining)])

    # --- reports ---------------------------------------------------------------------------------

    def _report_gone(self, peers: Iterable[PeerId]) -> None:
        """Report machines that are gone, each once for a plan, as soon as there is a way."""
        for peer in peers:
            if len(self._gone) < GONE_MAX:
                self._gone.setdefault(peer, False)
        new = [peer for peer, reported in self._gone.items() if not reported][:UNFIT_MAX]
        upstream = self._state.neighbours.get(self._push.upstream)
        if upstream is None and self._state.invites:  # no chunk has come this far yet
            upstream = self._state.neighbours.get(self._planned_by)
        if new and upstream is not None:
            self._gone.update(dict.fromkeys(new, True))
            self._state.send(upstream, Gone(self._state.key, list(new)))

    def on_gone(self, reporter: Neighbour, message: Gone, now: float) -> None:
        """A neighbour reports machines that are gone."""
        self._report_gone(map(PeerId, message.peers[:UNFIT_MAX]))

    def _report_slow(self, peers: Iterable[str], reports: int = 1) -> None:
        """Report slow machines, each at most `reports` times."""
        new = [peer for peer in peers if self._reports[peer] < reports][:UNFIT_MAX]
        upstream = self._state.neighbours.get(self._push.upstream)
        if upstream is None or upstream.id in self._failed_until_s:
            upstream = self._state.neighbours.get(self._push.last_pusher)
        if not new or upstream is None:
            return
        self._reports.update(new)
        self._state.send(upstream, Unfit(self._state.key, new))

    def on_unfit(self, reporter: Neighbour, message: Unfit, now: float) -> None:
        """A neighbour reports slow machines. One that reports itself needs no other report."""
        itself = [reporter.id] * (UNFIT_REPORTS - 1) if reporter.id in message.peers else []
        self._report_slow([*itself, *message.peers[:UNFIT_MAX]], UNFIT_REPORTS)
