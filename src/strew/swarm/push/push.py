"""Push, on every node: chunks from the origin are passed on along the trees of its plan.

Receivers cannot have such chunks yet, so they are sent without being requested. With equal
machines this is the optimum of Kumar and Ross (HotWeb 2006): each machine passes on a share of the
file in proportion to its uplink.

The origin sends each chunk to the entry of its stripe (`assignment`). Every inner node of the
stripe passes it on, however it got it: a chunk that was requested instead goes down from there as
if it had been pushed. A receiver whose connection is full gets no pushes for a while and requests
its chunks, and so do the machines behind one that is gone. A failure here costs a request and never
a chunk.
"""

from __future__ import annotations

from strew.protocol.messages import Passed, PeerId, Role
from strew.swarm.push.assignment import CREDIT_IN_ALL
from strew.swarm.push.backlog import Backlog
from strew.swarm.push.routes import Routes
from strew.swarm.push.runs import split_for
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState

EARLY_SENDERS_MAX = 8
"""Peers whose chunk arrived before their Join, and to which credit is owed. Usually one origin."""

BUSY_MIN = 4
"""With more chunks than this to pass on, a node sends nothing else. Equal machines have 1 or 2."""


class Forwarding:
    """Decides which chunks this node passes on, and to which machines."""

    def __init__(self, state: SwarmState, routes: Routes) -> None:
        self._state = state
        self.backlog = Backlog(state, self._on_passed)
        self._routes = routes
        self._rotation = 0
        self.upstream = PeerId("")
        """The peer that sent the last chunk to pass on. Reports to the origin go there."""
        self.last_pusher = PeerId("")
        """The peer that pushed the last good chunk. Reports go there if the upstream failed."""
        self._credit_due: dict[PeerId, list[int]] = {}
        """Chunks whose credit is to be returned."""
        self._missed: dict[PeerId, list[tuple[int, Role]]] = {}
        """The first chunks for each target of `_missed_in` that is not connected yet."""
        self._missed_in = routes.newest

    # --- what is to be passed on -----------------------------------------------------------------

    def obeys(self, sender: Neighbour) -> bool:
        """Whether this node passes on what a neighbour pushes. An origin follows only its own
        plan, and in a star only origins are obeyed: else any machine could make this one send to
        all others what they already have."""
        return not self._state.origin and (sender.origin or not self._routes.newest.is_star)

    def on_received(self, upstream: PeerId, run: range) -> None:
        """Chunks that are here are to be passed on: as one run to the machines that take it, and
        one by one to the others."""
        self.upstream = upstream
        whole: dict[PeerId, Role] = {}
        route = self._routes.newest
        if len(run) > 1 and len(route.plan.groups) == 1:
            split, targets = split_for(self._state, route, run), self._targets(upstream, run.start)
            whole = {peer: role for peer, role in targets.items() if peer not in split}
            if whole or not split:
                self._pass_on(upstream, run, whole.copy())
            if not split:
                return
        for index in run:
            targets = self._targets(upstream, index)
            for peer in whole:
                targets.pop(peer, None)
            self._pass_on(PeerId("") if whole else upstream, range(index, index + 1), targets)

    def on_received_again(self, upstream: PeerId, index: int) -> None:
        """A chunk that was here already is to be passed on. An inner node of its stripe has done
        that."""
        chunk = range(index, index + 1)
        if self._routes.newest.is_inner(index):
            self._on_passed(upstream, chunk)
        else:
            self.on_received(upstream, chunk)

    def on_fetched(self, index: int, now: float) -> None:
        """A chunk came by request. An inner node of its stripe passes it on. In a star no
        machine is behind this node, and with runs it is not known which tree the chunk took: others
        request it themselves, as all do once push has ended."""
        route = self._routes.newest
        has_branch = not (route.is_star or self._routes.left_out or self._state.frontier.has_runs)
        if has_branch and route.is_inner(index) and self._state.expected(now):
            self._pass_on(PeerId(""), range(index, index + 1), self._targets(PeerId(""), index))

    def _pass_on(self, upstream: PeerId, run: range, targets: dict[PeerId, Role]) -> None:
        if targets:
            self.backlog.add(run, targets, upstream)
        else:
            self._on_passed(upstream, run)

    def _targets(self, upstream: PeerId, index: int) -> dict[PeerId, Role]:
        neighbours, route = self._state.neighbours, self._routes.newest
        targets: dict[PeerId, Role] = {}
        self._rotation += 1
        for peer, passes_on in route.receivers(index, neighbours.__contains__):
            if peer != upstream and self._lacks(peer, index):
                targets[peer] = Role.OWNED if passes_on else Role.COPIED
        if not route.is_star:
            self._keep_for_absent(index)
        else:
            others = [
                n.id
                for n in neighbours.values()
                if n.id != upstream
                and not n.origin
                and n.id not in route.branch
                and self._lacks(n.id, index)
            ]
            start = self._rotation % max(1, len(others))
            targets.update((peer, Role.COPIED) for peer in others[start:] + others[:start])
        return targets

    def _keep_for_absent(self, index: int) -> None:
        """Remember a chunk for the targets that are not connected yet. A link may take longer than
        the first chunks, which all machines behind it would lack."""
        neighbours, route = self._state.neighbours, self._routes.newest
        if route is not self._missed_in:
            self._missed, self._missed_in = {}, route
        if route.branch <= neighbours.keys():
            return
        for peer, passes_on in route.receivers(index, route.branch.__contains__):
            if peer in route.branch and peer not in neighbours:
                missed = self._missed.setdefault(peer, [])
                if len(missed) < BUSY_MIN:
                    missed.append((index, Role.OWNED if passes_on else Role.COPIED))

    def on_joined(self, peer: PeerId) -> None:
        """Push to a new neighbour what it has just missed."""
        self.backlog.look_again()
        for index, role in self._missed.pop(peer, []):
            if (
                self._missed_in is self._routes.newest
                and self._state.frontier.expected >> index & 1
            ):
                self.backlog.add(range(index, index + 1), {peer: role}, PeerId(""))

    def _lacks(self, peer: PeerId, index: int) -> bool:
        neighbour = self._state.neighbours.get(peer)
        return neighbour is not None and index not in neighbour.have

    # --- credit ----------------------------------------------------------------------------------

    def _on_passed(self, upstream: PeerId, run: range) -> None:
        """Return the credit for a run that was sent to enough of its receivers, or had none."""
        if not upstream:
            return
        self._credit_due.setdefault(upstream, []).extend(run)
        self._return_credit()

    def _return_credit(self) -> None:
        """Report to origins which chunks were passed on. One whose Join has not arrived gets the
        report later."""
        early: dict[PeerId, list[int]] = {}
        for upstream, indexes in self._credit_due.items():
            neighbour = self._state.neighbours.get(upstream)
            if neighbour is None:
                early[upstream] = indexes[-CREDIT_IN_ALL:]
            elif neighbour.origin:
                self._state.send(neighbour, Passed(self._state.key, indexes))
        self._credit_due = early if len(early) <= EARLY_SENDERS_MAX else {}

    # --- sending ---------------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Find receivers that need no push any more, and return credit."""
        self.backlog.drop_needless(now)
        self._return_credit()

    def on_left(self, peer: PeerId) -> None:
        """A neighbour is gone."""
        self._credit_due.pop(peer, None)

    @property
    def is_busy(self) -> bool:
        """Whether so much is to be passed on that anything else would be late as well."""
        return len(self.backlog) > BUSY_MIN
