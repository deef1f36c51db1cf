"""Pull, the receiving side: chunks are requested from neighbours that offer.

This brings everything that push does not: chunks for machines without a plan, and after failures. A
neighbour with a free slot offers (`serving`), and this node answers with a *request* for the chunk
that it wants most. Shortly before a chunk ends it *renews*: it requests the next one from the same
sender, so that the uplink there does not idle.

What does not come in time is requested elsewhere. `watch` looks for that.
"""

from __future__ import annotations

from itertools import islice

from strew.content.bitfield import indexes_of, random_index
from strew.protocol.messages import Cancel, PeerId, Renew, Request
from strew.swarm.pull.readers import ReadPositions
from strew.swarm.pull.slow_holders import only_at_slow_holders
from strew.swarm.pull.zone_share import ZoneShare
from strew.swarm.state.incoming import Delivery
from strew.swarm.state.neighbour import Neighbour, by_joining
from strew.swarm.state.state import FEW_CHUNKS, SwarmState
from strew.swarm.state.timing import REQUEST, SECOND_REQUEST, TIMED_MIN
from strew.telemetry.protocol import Downlink

CREDIT_DEFAULT = 3
"""Chunks requested and not yet arriving. Lower: the downlink idles. Higher: requests wait at busy
senders."""

FAR_AHEAD_RATIO = 1.5
"""A neighbour with this many times the chunks of this node, and not all, is far ahead."""

FAR_AHEAD_MAX = 3
"""Neighbours far ahead that are asked at once. Machines like them need their uplinks."""

SAMPLES_MAX = 12
"""Random chunks of which the rarest is requested."""

ENDGAME_MAX = 16
"""With no more than this many chunks missing, a late one is requested from a second neighbour."""

RENEW_LEAD_S = 0.05
"""The next chunk is requested at the last tick that is this long before the one that is arriving
should end."""

STALL_DEFAULT_S = 5.0
"""An arriving chunk is late after this, whatever its expected time; over a slow link, when it is
time for a second request."""

STALLS_MAX, SHUNNED_S = 3, 60.0
"""After this many late chunks in a row a neighbour is *shunned* for this long: it is asked only for
chunks that no reliable one has. It is not banned, because a busy machine looks the same, and a new
link would give both ends more work."""

REFUSALS_MAX = 16
"""Refusals in a row after which a neighbour is unreliable. An honest one refuses when others were
quicker, and serves now and then."""

IDLE_AFTER_S = 1.0
"""Chunks are missing and nothing was under way for this long: neighbours do not send what they say
they have."""

UNRESTRICTED_S = 5.0
"""For this long after `IDLE_AFTER_S`, chunks are requested from any neighbour."""

ANSWERED_S = 0.01
"""A request that is older than this and two round trips waits for its sender, and not for the
network."""


class Pull:
    """Chooses which chunk to request from which neighbour."""

    def __init__(
        self,
        state: SwarmState,
        credit: int = CREDIT_DEFAULT,
        stall_s: float = STALL_DEFAULT_S,
    ) -> None:
        self._state = state
        self._incoming = state.incoming
        self.readers = ReadPositions(state)
        self._zone_share = ZoneShare(state)
        self._at_slow_holders = 0
        self._stall_max_s = stall_s
        self._credit = credit
        self._extra_credit = 0
        """Open requests, at the last tick, to neighbours that were late before."""
        self._offers: dict[PeerId, Neighbour] = {}
        self._useful: dict[PeerId, Neighbour] = {}
        """Offers that may have a wanted chunk; the others were of no use at the last look."""
        self._guessed: set[PeerId] = set()
        """Neighbours that were asked for a chunk which they had not announced."""
        self._excluded_before = (0, 0, 0)
        self._any_far_ahead = False
        self._busy_s: float | None = None
        """When something was last under way."""
        self._stored_s = 0.0
        self._unrestricted_until_s = 0.0

    # --- offers ----------------------------------------------------------------------------------

    def on_offer(self, neighbour: Neighbour) -> None:
        """Record a neighbour's offer, which stands until it is used or withdrawn."""
        neighbour.offers = True
        self._offers[neighbour.id] = self._useful[neighbour.id] = neighbour

    def end_offer(self, neighbour: Neighbour) -> None:
        """Forget the neighbour's offer, if there is one: it was used or withdrawn."""
        neighbour.offers = False
        if self._offers.pop(neighbour.id, None) is not None:
            self._useful.pop(neighbour.id, None)

    def on_have(self, neighbour: Neighbour) -> None:
        """The neighbour has more chunks than before."""
        if neighbour.offers:
            self._useful[neighbour.id] = neighbour

    def downlink(self, awaiting: bool, now: float) -> Downlink:
        """What the downlink does, for reports. `awaiting`: no missing chunk can be requested."""
        state = self._state
        if self._incoming.arrival_count or state.imports.arrival_count:
            return Downlink.RECEIVING
        if not (state.neighbours or state.far):
            return Downlink.STARTING
        for sender in self._incoming.senders():  # a limited sender lets whole chunks go at once
            asked_s = min([each.since_s for each in self._incoming.requests(sender)], default=now)
            if sender.received_bytes and now - asked_s > 2 * sender.rtt_s + ANSWERED_S:
                return Downlink.RECEIVING
        if self._incoming.request_count or state.imports.request_count:
            return Downlink.ASKED
        return Downlink.NOWHERE if awaiting else Downlink.UNOFFERED

    # --- requests --------------------------------------------------------------------------------

    def answer_offers(self, now: float) -> None:
        """Answer offers with requests, as far as the limits allow."""
        state, incoming = self._state, self._incoming
        if not self._offers or state.have.complete:
            return
        ahead = self._senders_far_ahead()
        ahead_room = FAR_AHEAD_MAX - len(ahead) if self._any_far_ahead else 0
        room = self._credit + self._extra_credit - incoming.request_count
        room += sum(len(incoming.requests(n)) for n in ahead)
        if room <= 0 and ahead_room <= 0:
            return
        excluded = self._excluded(now)
        before = self._excluded_before
        if excluded != before:
            self._excluded_before = excluded
            if any(was | now_is != now_is for was, now_is in zip(before, excluded, strict=True)):
                self._useful.update(self._offers)
        if not self._useful:
            return
        useful = [
            n
            for n in self._useful.values()
            if n.have.bits | excluded[_kind(n)] != excluded[_kind(n)]
        ]
        self._useful = {n.id: n for n in useful}
        useful = [n for n in useful if (ahead_room if n.far_ahead else room) > 0]
        useful.sort(key=self._preference)
        for neighbour in useful:
            if (ahead_room if neighbour.far_ahead else room) <= 0:
                continue
            if neighbour.stalls and incoming.from_sender(neighbour):
                continue  # it was late: one chunk at a time
            index = self._choose(neighbour, now)
            if index is None:
                continue
            if neighbour.far_ahead:
                ahead_room -= 1
            else:
                room -= 1
            self._request(neighbour, index, now)

    def _request(self, neighbour: Neighbour, index: int, now: float) -> None:
        self.end_offer(neighbour)
        neighbour.renewed = False
        self._incoming.request(neighbour, index, now)
        self._state.send(neighbour, Request(self._state.key, index))

    def _request_overdue(self, now: float) -> None:
        """Request the chunks that readers wait for in vain. No offer comes for a chunk that its
        holders take to be on its way."""
        state, incoming = self._state, self._incoming
        overdue = self.readers.overdue
        overdue ^= overdue & incoming.in_flight
        room = self._credit + self._extra_credit - incoming.request_count
        for index in islice(indexes_of(overdue), max(0, room)):
            holders = [
                n
                for n in state.neighbours.values()
                if index in n.have and not (n.origin or n.stalls or incoming.requests(n))
            ]
            if holders:
                best = min(holders, key=lambda n: (n.refusals, self._preference(n)))
                self._request(best, index, now)

    def _request_unannounced(self, now: float) -> None:
        """When the streams have stopped, ask each neighbour once for one of their next chunks. It
        probably has them, but sends few Haves to a node that requests nothing (`haves`)."""
        state, incoming = self._state, self._incoming
        if state.expected or state.origin or not state.streamed_bytes:
            return
        wanted = state.missing & ~incoming.in_flight
        silent = [
            n
            for n in self._offers.values()
            if n.near and not (n.origin or n.have.bits & state.missing)
            if n.id not in self._guessed
        ]
        room = max(0, self._credit - incoming.request_count)
        for neighbour, index in zip(silent[:room], indexes_of(wanted), strict=False):
            self._guessed.add(neighbour.id)
            self._request(neighbour, index, now)

    def _senders_far_ahead(self) -> list[Neighbour]:
        """Neighbours far ahead that are asked or are sending."""
        if not self._any_far_ahead:
            return []
        return [n for n in self._incoming.senders() if n.far_ahead]

    def _find_far_ahead(self) -> None:
        all_chunks = len(self._state.lengths)
        count = self._state.have.count
        from_count = max(FAR_AHEAD_RATIO * count, count + FEW_CHUNKS)
        if not self._any_far_ahead and self._state.most_held <= from_count:
            return
        self._any_far_ahead = False
        for neighbour in self._state.neighbours.values():
            ahead = from_count < neighbour.have.count < all_chunks
            neighbour.far_ahead = ahead and not neighbour.origin
            self._any_far_ahead |= neighbour.far_ahead

    def _preference(self, neighbour: Neighbour) -> tuple[bool, bool, int, float, int]:
        """A sort key: this zone first, the origin last; then idle neighbours, then quick ones."""
        sending = len(self._incoming.arrivals(neighbour))
        takes_s = self._takes_s(neighbour)
        return not neighbour.near, neighbour.origin, sending, takes_s, neighbour.join_number

    def _takes_s(self, neighbour: Neighbour) -> float:
        """The usual time of an average chunk, from its request to its end. A neighbour that has
        sent none is taken to answer at once and to send as others do."""
        average_bytes = self._state.average_bytes
        chunk_s = neighbour.received_pace * average_bytes
        return neighbour.answer_s + (chunk_s or self._state.arrival_pace.seconds(average_bytes))

    def renew(self, neighbour: Neighbour, now: float) -> None:
        """Request the next chunk from a neighbour whose current chunk is about to end."""
        state = self._state
        deliveries = self._incoming.from_sender(neighbour)
        if neighbour.renewed or len(deliveries) != 1 or neighbour.id in state.sources:
            return
        last = deliveries[0]
        if not (last.arriving and last.requested):
            return
        if neighbour.stalls:
            return  # it was late: one chunk at a time
        length_bytes = state.lengths[last.index]
        expected_s = neighbour.received_pace * length_bytes
        expected_s = expected_s or state.arrival_pace.seconds(length_bytes)
        if last.since_s + expected_s - now > RENEW_LEAD_S + state.tick_s:
            return
        if neighbour.answer_s > expected_s and self._offers:
            return  # it answers so slowly that another offer is quicker
        if neighbour.far_ahead and len(self._senders_far_ahead()) > FAR_AHEAD_MAX:
            return  # some were asked before they were far ahead, or push
        successor = self._choose(neighbour, now)
        if successor is None:
            return
        neighbour.renewed = True
        self._incoming.request(neighbour, successor, now)
        state.send(neighbour, Renew(state.key, successor))

    def _excluded(self, now: float) -> tuple[int, int, int]:
        """The chunks not to be requested from a neighbour in this zone, from one in another, and
        from an origin.

        Another zone is asked only for what no neighbour in this one has or fetches. An origin is
        asked only for what no other neighbour has, or only a slow one. What a source has, `filling`
        requests there.
        """
        state, urgent = self._state, self._incoming.urgent
        expected = state.expected
        if expected and self.readers.positions:
            expected ^= expected & self.readers.overdue
        near = state.have.bits | self._incoming.in_flight | state.imports.in_flight | expected
        if state.sources:
            near |= state.at_sources
        if now < self._unrestricted_until_s:
            return near, near, near
        in_zone = state.held_near | self._zone_share.left_to_others
        far = near | (in_zone ^ (in_zone & urgent))
        origin = far if self._zone_share.is_origin_outside else near
        origin |= state.held ^ (state.held & urgent)
        if self._at_slow_holders:
            origin &= ~self._at_slow_holders | state.have.bits | self._incoming.in_flight
        return near, far, origin

    def _choose(self, neighbour: Neighbour, now: float) -> int | None:
        """The rarest of a few random chunks that this neighbour has and this node wants,
        unless readers need one."""
        excluded = self._excluded(now)[_kind(neighbour)]
        for delivery in self._incoming.from_sender(neighbour):
            excluded |= 1 << delivery.index  # if it is late, then not from the same neighbour
        if _is_shunned(neighbour, now):
            for other in self._state.neighbours.values():
                excluded |= 0 if other.unreliable else other.have.bits
        wanted = neighbour.have.bits ^ (neighbour.have.bits & excluded)
        if not wanted:
            return None
        if (
            self.readers.positions
            and (next_read := self.readers.choose(neighbour, wanted)) is not None
        ):
            return next_read
        rng, chunks = self._state.rng, len(self._state.lengths)
        sampled = [random_index(wanted, rng, chunks) for _ in range(SAMPLES_MAX)]
        among = 0
        for index in sampled:
            among |= 1 << index
        rarest = self._state.availability.rarest(among)
        return next(index for index in sampled if rarest >> index & 1)

    def on_refusal(self, neighbour: Neighbour, index: int, *, late: bool = False) -> None:
        """The neighbour will not send this chunk. Its offer, if there is one, is used up."""
        self.end_offer(neighbour)
        neighbour.renewed = False
        if self._incoming.cancel(neighbour, index, late=late):
            neighbour.refusals += 1
            if neighbour.refusals >= REFUSALS_MAX:
                self._state.set_unreliable((neighbour,), True)

    def _cancel_requests(self, index: int) -> None:
        """Cancel all open requests for a chunk."""
        for neighbour in self._incoming.cancel_all(index):
            self._state.send(neighbour, Cancel(self._state.key, index))

    # --- arriving chunks -------------------------------------------------------------------------

    def on_arriving(self, sender: Neighbour, index: int, now: float, pushed: bool) -> None:
        """A chunk's header came."""
        requested_s = self._incoming.begin(sender, index, now, pushed=pushed)
        if requested_s is not None:
            sender.count_answer(requested_s, now)
        sender.renewed = False
        if pushed:
            self._cancel_requests(index)
        else:
            self.renew(sender, now)

    def on_stored(self, sender: Neighbour | None, index: int, now: float) -> None:
        """End the deliveries of a chunk that is verified and stored, and time its sender."""
        state, at_once = self._state, self._incoming.arrival_count
        started_s = self._incoming.complete(sender, index)
        self._cancel_requests(index)
        if sender is None:
            return
        self._stored_s = sender.stored_s = now
        if started_s is not None:
            length_bytes, seconds = state.lengths[index], max(now - started_s, 1e-6)
            sender.count_received(length_bytes, seconds)
            if sender.unreliable:
                state.set_unreliable((sender,), False)
            state.arrival_pace.add_sample(length_bytes, seconds, at_once)

    def on_failed(self, sender: Neighbour, index: int) -> None:
        """Forget the arrival of a chunk that is not kept."""
        sender.renewed = False
        self._incoming.fail(sender, index)

    def on_left(self, neighbour: Neighbour) -> None:
        """Forget a neighbour that has left, so that its chunks may be requested elsewhere."""
        self._incoming.remove_sender(neighbour)
        self._guessed.discard(neighbour.id)
        self.end_offer(neighbour)

    # --- what is late ----------------------------------------------------------------------------

    def watch(self, now: float) -> None:
        """Request elsewhere what does not come, renew what is about to end, and see to the
        endgame."""
        incoming = self._incoming
        self._detect_idle_download(now)
        self._find_far_ahead()
        self._zone_share.update(now)
        self._at_slow_holders = only_at_slow_holders(self._state)
        senders = sorted(incoming.senders(), key=by_joining)
        self._extra_credit = sum(len(incoming.requests(n)) for n in senders if n.stalls)
        for sender in senders:
            arrivals = incoming.arrivals(sender)
            for request in incoming.requests(sender):
                self._watch_request(request, len(arrivals), now)
            for arrival in arrivals:
                if now - arrival.since_s > self._arrival_timeout_s(arrival.index):
                    since_s = max(arrival.since_s, now - self._stall_max_s)
                    incoming.mark_late(arrival, now)
                    self._count_stall(sender, since_s, now)
                    break
            self.renew(sender, now)
        self._request_twice(now)
        self._request_unannounced(now)
        if self.readers.positions and not self._state.origin:
            self.readers.tick(now)
            self._request_overdue(now)

    def _watch_request(self, request: Delivery, arriving: int, now: float) -> None:
        """Cancel a request that is late, given that `arriving` chunks of its sender come first."""
        sender, index = request.sender, request.index
        behind_s = self._expected_s(sender, index) * (1 + arriving)
        if now - request.since_s <= REQUEST.seconds(behind_s):
            return
        self._state.send(sender, Cancel(self._state.key, index))
        self.on_refusal(sender, index, late=True)
        if arriving:
            sender.renewed = True  # it waited for that one to end
        else:
            self._count_stall(sender, request.since_s, now)

    def _detect_idle_download(self, now: float) -> None:
        """If nothing is under way for a while, ask any neighbour. None is at fault while the
        missing chunks have not reached any."""
        state = self._state
        obtainable = state.missing & ~(state.unavailable | state.expected)
        if self._incoming.in_flight or self._busy_s is None or not obtainable:
            self._busy_s = now
        elif now - self._busy_s > max(IDLE_AFTER_S, state.hop.silence_s):
            self._busy_s = now
            self._unrestricted_until_s = now + UNRESTRICTED_S
            state.set_unreliable(state.neighbours.values(), True)  # until they send something

    def _expected_s(self, neighbour: Neighbour, index: int) -> float:
        """How long this neighbour should take to send a chunk: no longer than any may take."""
        state, length_bytes = self._state, self._state.lengths[index]
        own_s = min(neighbour.received_pace * length_bytes, self._arrival_timeout_s(index))
        return max(own_s or state.arrival_pace.seconds(length_bytes), state.hop.seconds)

    def _arrival_timeout_s(self, index: int) -> float:
        """The time after which an arriving chunk is late. Chunks of streams are not timed one by
        one, so the time of a hop stands in for enough of them."""
        pace, at_once = self._state.arrival_pace, self._incoming.arrival_count
        has_streamed = self._state.streamed_bytes >= TIMED_MIN * self._state.average_bytes
        if not (pace.known or has_streamed):
            return max(self._stall_max_s * max(1, at_once), self._state.hop.silence_s)
        expected_s = max(pace.seconds(self._state.lengths[index], at_once), self._state.hop.seconds)
        longest_s = max(self._stall_max_s, SECOND_REQUEST.seconds(expected_s))
        return min(REQUEST.seconds(expected_s), longest_s)

    def _count_stall(self, neighbour: Neighbour, since_s: float, now: float) -> None:
        """Count a stall for a neighbour that did not send in time. If chunks are arriving from
        others and none of them came either, this node's own link may be slow, and nothing is
        counted."""
        state, incoming = self._state, self._incoming
        if incoming.arrival_count > 1 and not state.arrival_pace.known:
            return
        if self._stored_s < since_s and any(
            incoming.arrivals(n) for n in incoming.senders() if n is not neighbour
        ):
            return
        neighbour.stalls += 1
        neighbour.stalled_s = now
        state.set_unreliable((neighbour,), True)

    def _request_twice(self, now: float) -> None:
        """The endgame: request a late chunk from a second neighbour."""
        state = self._state
        if not 0 < len(state.lengths) - state.have.count <= ENDGAME_MAX:
            return
        missing = state.missing
        if missing & ~self._incoming.in_flight:
            return
        offers = sorted(self._offers.values(), key=by_joining)
        while missing and offers:
            index = (missing & -missing).bit_length() - 1
            missing &= missing - 1
            deliveries = self._incoming.in_time(index)
            if len(deliveries) != 1:
                continue
            first = deliveries[0]
            if now - first.since_s < SECOND_REQUEST.seconds(self._expected_s(first.sender, index)):
                continue
            senders = [delivery.sender for delivery in self._incoming.for_chunk(index)]
            for other in offers:
                if index in other.have and other not in senders and not _is_shunned(other, now):
                    offers.remove(other)
                    self.end_offer(other)
                    self._incoming.request(other, index, now)
                    state.send(other, Request(state.key, index))
                    break


def _is_shunned(neighbour: Neighbour, now: float) -> bool:
    return neighbour.stalls >= STALLS_MAX and now < neighbour.stalled_s + SHUNNED_S


def _kind(neighbour: Neighbour) -> int:
    """Which part of `_excluded` applies to the neighbour."""
    if neighbour.origin:
        return 2
    return 0 if neighbour.near else 1
