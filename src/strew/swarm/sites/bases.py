"""What a swarm knows of bases: who has an earlier version, and who sends patches against it.

A patch crosses a site's link only if the gateway has a base and asks a machine that can patch
against it. So a machine with a base outbids a gateway without one (`election`), and a gateway asks
only such senders (`sourcing`). Its first requests alone can cost more than the whole patch, so it
holds them back for a moment if a better gateway or sender may be about to come.
"""

from __future__ import annotations

from strew.protocol.gateways import OriginWanted, Prospect
from strew.protocol.messages import PeerId
from strew.protocol.packing import BasesKnown, Patching
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.state import SwarmState
from strew.swarm.state.timing import Timeout

ANSWER = Timeout(6.0, 1.0)
"""A gateway waits this many round trips for the origin's answer, or for a machine with a base.
Lower: whole chunks cross the link first. Higher: an update without patches begins later."""

PREPARING_S = 10.0
"""A gateway waits this long for a machine of its site that has named a base, and is still copying
the unchanged chunks from it."""

STALLS_MAX = 2
"""A sender of patches that was late this often in a row is not relied on any more."""


class Bases:
    """Tracks which peers of one swarm have a base, and which send patches. It also hears of linked
    peers that are no neighbours yet."""

    def __init__(self, state: SwarmState) -> None:
        self._state = state
        self._has_base = False
        self._is_update = self._has_seen_base = False
        self._has_company = False
        """Whether this site has other machines, in the swarm or not."""
        self._answers: dict[PeerId, int] = {}
        """The `Patching` of far peers."""
        self._preparing: set[PeerId] = set()
        """The peers of this site that have a base."""
        self._asked_s: float | None = None
        """When this gateway first wanted to request chunks."""
        self._has_begun = False

    def on_known(self, event: BasesKnown) -> None:
        """There is news of this node's bases, or of those of a peer."""
        self._has_base = event.has_base
        self._is_update |= event.is_update or event.has_base or event.peer_has_base
        self._has_seen_base |= event.peer_has_base
        self._has_company |= not event.is_far
        self._answers.pop(event.peer, None)
        self._preparing.discard(event.peer)
        if event.patching != Patching.UNKNOWN:
            self._answers[event.peer] = event.patching
        if event.peer_has_base and not event.is_far:
            self._preparing.add(event.peer)

    def on_leave(self, peer: PeerId) -> None:
        """A peer has left the swarm, or takes no part in it."""
        self._preparing.discard(peer)

    def senders(self) -> list[Neighbour]:
        """The far neighbours that send this node patches, or whose links need none. It is empty
        unless one that sends patches can be relied on for all chunks."""
        if not self._has_base:
            return []
        far, answers = self._state.far.values(), self._answers
        ready = [n for n in far if answers.get(n.id) == Patching.READY]
        is_whole = any((n.publishes or n.have.complete) and n.stalls < STALLS_MAX for n in ready)
        if not is_whole:
            return []
        return ready + [n for n in far if answers.get(n.id) == Patching.NEEDLESS]

    def would_lose_patches(self, parent: Neighbour) -> bool:
        """Whether the stream of a far neighbour may bring whole chunks, where a gateway could fetch
        patches."""
        if self._has_base:
            return self._answers.get(parent.id) == Patching.NO_BASE
        return self._has_seen_base and self._has_company

    @property
    def prospect(self) -> int:
        """The `Prospect` of this node as a gateway."""
        if not self._has_base:
            return Prospect.NO_BASE
        is_denied = Patching.NO_BASE in self._answers_of_origins() and not self.senders()
        return Prospect.NO_SENDER if is_denied else Prospect.PATCHES

    def is_better_than(self, prospect: int) -> bool:
        """Whether this node should replace a gateway. If the gateway has found no sender, only a
        machine that has found one does, or all would try in turn."""
        if prospect == Prospect.NO_BASE:
            return self.prospect == Prospect.PATCHES
        return prospect == Prospect.NO_SENDER and bool(self.senders())

    @property
    def is_waiting(self) -> bool:
        """Whether this gateway holds back its first requests."""
        return self._asked_s is not None and not self._has_begun

    def may_begin(self, now: float) -> bool:
        """Whether this gateway may request chunks. Once it may, that holds for good."""
        state = self._state
        if self._has_begun:
            return True
        if self._asked_s is None:
            self._asked_s = now
            knows_origin = any(neighbour.publishes for neighbour in state.far.values())
            if self._has_base and not (knows_origin or self.senders()):
                state.actions.append(OriginWanted(state.key))
        self._has_begun = now >= self._asked_s + self._wait_s(self._asked_s)
        return self._has_begun

    def _wait_s(self, asked_s: float) -> float:
        state = self._state
        if not self._is_update or self.senders():
            return 0.0
        answer_s = ANSWER.seconds(max((n.rtt_s for n in state.far.values()), default=0.0))
        if self.prospect == Prospect.PATCHES:
            return 0.0 if self._answers_of_origins() else answer_s
        if not self._preparing <= state.neighbours.keys():
            return PREPARING_S
        joined_s = max((state.neighbours[peer].joined_s for peer in self._preparing), default=0.0)
        late_s = min(max(0.0, joined_s - asked_s), PREPARING_S)
        return late_s + answer_s if self._has_company else 0.0

    def _answers_of_origins(self) -> set[int]:
        answers = self._answers
        return {answers[n.id] for n in self._state.far.values() if n.publishes and n.id in answers}
