"""At an origin that lacks chunks: requests them from its sources, in the order of the file. That
is for what the stream of a source does not bring.

The whole fleet waits for this one link, so it must never idle. Requests need no offer, and many are
open at once: they travel behind the chunks that the origin sends out, and a publisher may be far
away. `pull` watches for what is late, as with any request.
"""

from __future__ import annotations

from strew.protocol.messages import PeerId, Request
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import SOURCE_PIPELINE_MAX
from strew.swarm.state.state import SwarmState


class Filling:
    """Decides which chunks the origin requests from which source."""

    def __init__(self, state: SwarmState) -> None:
        self._state = state
        self._busy: set[PeerId] = set()
        """Sources that refused a request, and have neither made an offer nor sent since."""

    def request(self, now: float) -> None:
        """Request the first missing chunks, from sources that were never late first."""
        state, incoming = self._state, self._state.incoming
        for source in sorted(state.sources.values(), key=lambda source: source.stalls):
            room = self._requests_allowed(source)
            if room <= 0:
                continue
            excluded = state.have.bits | incoming.in_flight | state.expected
            for delivery in incoming.from_sender(source):
                excluded |= 1 << delivery.index  # if it is late, then not from the same source
            wanted = source.have.bits ^ (source.have.bits & excluded)
            while wanted and room > 0:
                index = (wanted & -wanted).bit_length() - 1
                wanted &= wanted - 1
                room -= 1
                incoming.request(source, index, now)
                state.send(source, Request(state.key, index))

    def _requests_allowed(self, source: Neighbour) -> int:
        """The number of requests that a source may get now."""
        incoming = self._state.incoming
        if source.id in self._busy:
            return 0
        if source.stalls:
            return 1 - len(incoming.from_sender(source))
        return SOURCE_PIPELINE_MAX - 1 - len(incoming.requests(source))

    def on_offer(self, source: Neighbour) -> None:
        """The source has a free slot."""
        self._busy.discard(source.id)

    def on_refusal(self, source: Neighbour) -> None:
        """The source has refused a request, which is no longer open."""
        self._busy.add(source.id)

    def on_arriving(self, source: Neighbour, now: float) -> None:
        """The source begins to send a chunk: the requests that wait behind it are not late."""
        self._busy.discard(source.id)
        self._state.incoming.restart_requests(source, now)

    def on_left(self, peer: PeerId) -> None:
        """A neighbour is gone."""
        self._busy.discard(peer)
