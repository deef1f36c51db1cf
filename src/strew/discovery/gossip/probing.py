"""The failure detector: probes, suspicions, and the node's own health.

*Probes* (SWIM, section 3.1). Every second the next member is pinged. If it does not answer within
the timeout, it is pinged again, and three other members are asked to ping it, up to three times. If
there is still no answer, it becomes suspect. With 5 % packet loss, one probe in ten lacks its first
answer, and one in a hundred million fails for a living member; with 20 % loss, one in ten thousand.

*Calm.* Random probes spread rumours and confirm suspicions. While a node has neither, it watches
only its two neighbours in the ring of ids, and probes one that has been silent for some seconds.
That takes a third of the datagrams, and bounds the time until a dead member is first probed.

Each ping has its own number. So late answers, too, measure the round-trip time, like timestamps in
TCP (RFC 7323, section 4). Otherwise the timeout would never grow for overloaded machines, and
repeated pings would load them further.

*Health* (Lifeguard, section IV-A). The problem may also be the probing node. Its score rises when a
probe fails and the relays do not answer either, and when it has to refute a suspicion. It falls
with each answer. Intervals and timeouts are multiplied by the score. A node that runs late during a
probe may not have read the answer, so that probe is not repeated and makes nobody suspect.

*Suspicions* (Lifeguard, section IV-B) start with a long timeout. Each independent accuser shortens
it logarithmically, down to a minimum. A dead machine is soon accused by several members; a member
accused by a single slow node has time to refute that. After the timeout the suspect is pinged once
more, with the suspicion, because its refutation may have been lost. Without an answer it is
declared dead."""

import heapq
import math
import random

from msgspec import Struct

from strew.discovery.gossip.membership import Membership
from strew.discovery.gossip.outbox import Outbox
from strew.discovery.gossip.protocol import Ack, Member, Nack, PingRequest
from strew.discovery.round_trip import RoundTrip
from strew.protocol.messages import PeerId

PERIOD_S = 1.0
"""Interval between probes. Lower: faster detection, and proportionally more idle traffic."""

CALM_SILENCES_S = (3.0, 3.5)
"""The silences after which a calm node probes the next and the previous member of the ring. The
second is longer, so that only one of two neighbours pings."""

REPETITIONS = 3
"""How often a member that does not answer is pinged again, each time with other relays."""

TIMEOUT_MIN_S = PERIOD_S / (REPETITIONS + 1)
"""Minimum timeout of a ping, also on fast networks, because machines can be busy. All repetitions
fit into one interval."""

TIMEOUT_MAX_S = 1.0
"""Maximum timeout of a ping."""

LATE_S = TIMEOUT_MIN_S / 2
"""A node that misses a deadline by more than this is late itself."""

RELAYS = 3
"""Members asked to ping one that does not answer, each time (SWIM's k)."""

NACK_AFTER_RATIO = 0.8
"""Share of the timeout after which a relay reports that it got no answer (Lifeguard)."""

RELAYED_MAX = 64
"""Maximum number of simultaneous pings for others; further requests are ignored."""

NUMBER_MAX = 0xFFFF_FFFF


HEALTH_MAX = 8
"""Worst score, at which timeouts are nine times as long (memberlist uses eight)."""


TIMEOUT_MIN_MULTIPLE = 2.0
"""Minimum timeout of a suspicion in probe intervals, per log10 of the number of members: 6 s for
1000 members, in which a rumour and its refutation cross the fleet several times. Higher: deaths are
detected later; lower: members are declared dead because of lost datagrams."""

TIMEOUT_MIN_PERIODS = 4.0
"""Lower limit of that minimum, in probe intervals: a busy machine may not answer for seconds."""

TIMEOUT_MAX_RATIO = 6.0
"""Initial timeout of a suspicion as a multiple of the minimum (memberlist:
SuspicionMaxTimeoutMult)."""

CONFIRMATIONS = 2
"""Number of further accusers after which the minimum timeout applies; fewer in very small fleets
(memberlist then uses none)."""

LAST_PING_S = 1.0
"""Time that a suspect has to answer the last ping."""


class Suspicion:
    """A suspicion with its accusers and deadline."""

    __slots__ = ("accusers", "deadline_s", "incarnation", "pinged", "started_s")

    def __init__(self, incarnation: int, accuser: str, now: float, deadline_s: float) -> None:
        self.incarnation = incarnation
        self.accusers = {accuser}
        self.started_s = now
        self.deadline_s = deadline_s
        self.pinged = False
        """Whether the last ping was sent."""


def timeout_s(members: int, confirmations: int, period_s: float) -> float:
    """Timeout of a suspicion, by the number of members and of further accusers."""
    least_s = period_s * max(TIMEOUT_MIN_PERIODS, TIMEOUT_MIN_MULTIPLE * math.log10(members + 1))
    wanted = min(CONFIRMATIONS, members - 1)
    if confirmations >= wanted:
        return least_s
    share = math.log(confirmations + 1) / math.log(wanted + 1)
    return least_s * (TIMEOUT_MAX_RATIO - (TIMEOUT_MAX_RATIO - 1.0) * share)


class Suspicions:
    """All suspects known to a node."""

    def __init__(self, period_s: float) -> None:
        self._period_s = period_s
        self._by_id: dict[PeerId, Suspicion] = {}
        self._heap: list[tuple[float, PeerId]] = []
        """Deadlines, some outdated: only one that equals the suspicion's deadline is valid."""

    def __len__(self) -> int:
        return len(self._by_id)

    def accuse(
        self, peer: PeerId, incarnation: int, accuser: str, members: int, now: float
    ) -> bool:
        """Add an accuser. True if the accusation should be forwarded: it is the first one of this
        incarnation, or one of the few that shorten the timeout."""
        suspicion = self._by_id.get(peer)
        if suspicion is None or suspicion.incarnation != incarnation:
            deadline_s = now + timeout_s(members, 0, self._period_s)
            self._by_id[peer] = Suspicion(incarnation, accuser, now, deadline_s)
            heapq.heappush(self._heap, (deadline_s, peer))
            return True
        if accuser in suspicion.accusers or len(suspicion.accusers) > CONFIRMATIONS:
            return False
        suspicion.accusers.add(accuser)
        if not suspicion.pinged:
            limit_s = timeout_s(members, len(suspicion.accusers) - 1, self._period_s)
            self._move_deadline(peer, suspicion, max(now, suspicion.started_s + limit_s))
        return True

    def clear(self, peer: PeerId) -> None:
        """End a suspicion."""
        self._by_id.pop(peer, None)

    def due(self, now: float) -> list[tuple[PeerId, bool]]:
        """Suspects whose deadline has passed. False: send the last ping; True: it is dead."""
        ended: list[tuple[PeerId, bool]] = []
        while self.next_s() <= now:
            _, peer = heapq.heappop(self._heap)
            suspicion = self._by_id[peer]
            ended.append((peer, suspicion.pinged))
            if suspicion.pinged:
                del self._by_id[peer]
            else:
                suspicion.pinged = True
                self._move_deadline(peer, suspicion, now + LAST_PING_S)
        return ended

    def next_s(self) -> float:
        """When `due` has something to return; infinity without suspects."""
        heap = self._heap
        while heap:
            deadline_s, peer = heap[0]
            suspicion = self._by_id.get(peer)
            if suspicion is not None and suspicion.deadline_s == deadline_s:
                return deadline_s
            heapq.heappop(heap)
        return math.inf

    def pause(self, paused_s: float) -> None:
        """Extend all deadlines after the process was late: it may have missed refutations."""
        for suspicion in self._by_id.values():
            suspicion.started_s += paused_s
            suspicion.deadline_s += paused_s
        self._heap = [(s.deadline_s, peer) for peer, s in self._by_id.items()]
        heapq.heapify(self._heap)

    def restart(self, now: float) -> None:
        """Give all suspects their whole timeout again, after a time without rumours."""
        for peer, suspicion in self._by_id.items():
            self._move_deadline(peer, suspicion, now + suspicion.deadline_s - suspicion.started_s)
            suspicion.started_s, suspicion.pinged = now, False

    def _move_deadline(self, peer: PeerId, suspicion: Suspicion, deadline_s: float) -> None:
        suspicion.deadline_s = deadline_s
        heapq.heappush(self._heap, (deadline_s, peer))


class Health:
    """How well this node itself works (Lifeguard, section IV-A: local health multiplier).

    The score is 0 if all is well."""

    __slots__ = ("score",)

    def __init__(self) -> None:
        self.score = 0

    def worsen(self) -> None:
        """Raise the score, because this node may be slow or badly connected."""
        self.score = min(HEALTH_MAX, self.score + 1)

    def improve(self) -> None:
        """Lower the score, because a probe was answered."""
        if self.score:
            self.score -= 1

    @property
    def multiplier(self) -> int:
        """Factor for intervals and timeouts."""
        return 1 + self.score


class _Probe:
    """The probe in progress."""

    def __init__(
        self, target: Member, number: int, now: float, timeout_s: float, ends_s: float
    ) -> None:
        self.target = target
        self.sent_s = {number: now}
        """The time of each ping, by its number."""
        self.timeout_s = timeout_s
        self.next_s = now + timeout_s
        self.ends_s = ends_s
        self.repeated = 0
        self.requests = 0
        """Number of pings requested from relays."""
        self.nacks = 0
        self.was_late = False
        """Whether this node has missed one of its deadlines."""


class _Relayed(Struct, eq=False):
    """A ping on behalf of another member, which is at `host` and `port` and used `number`."""

    host: str
    port: int
    number: int
    target: PeerId
    due_s: float


class Prober:
    """Probes members in turn."""

    def __init__(
        self,
        membership: Membership,
        outbox: Outbox,
        health: Health,
        rng: random.Random,
        now: float,
    ) -> None:
        self._membership = membership
        self._outbox = outbox
        self._health = health
        self._round_trip = RoundTrip()
        self._number = int(rng.random() * NUMBER_MAX)
        self._probe: _Probe | None = None
        self._failed: _Probe | None = None
        """The last failed probe. A late answer still measures the round-trip time."""
        self._starts_s = now + rng.random() * PERIOD_S
        self._relayed: dict[int, _Relayed] = {}
        """Pings for other members by number, oldest first."""
        self._watched: dict[PeerId, float] = {}
        """When each neighbour in the ring was last heard or probed. Empty unless calm."""

    def set_calm(self, now: float, *, is_calm: bool) -> None:
        """Watch only the neighbours in the ring, or probe all members in turn."""
        ring = self._membership.ring() if is_calm else ()
        if self._watched and tuple(self._watched) != tuple(dict.fromkeys(ring)):
            self._starts_s = max(self._starts_s, now)  # a time long past would look like a pause
        self._watched = {peer: self._watched.get(peer, -math.inf) for peer in ring}

    def hear(self, peer: PeerId, now: float) -> None:
        """Record that a member has sent a datagram."""
        if peer in self._watched:
            self._watched[peer] = now

    def _next_probe(self) -> tuple[float, PeerId | None]:
        """When the next probe starts, and its target if that is a neighbour in the ring."""
        if not self._watched:
            return self._starts_s, None
        watched = zip(self._watched.items(), CALM_SILENCES_S, strict=False)
        due_s, peer = min((heard_s + silence_s, peer) for (peer, heard_s), silence_s in watched)
        return max(due_s, self._starts_s), peer

    @property
    def timeout_s(self) -> float:
        """Timeout of a ping without the health factor."""
        return self._round_trip.timeout_s(TIMEOUT_MIN_S, TIMEOUT_MAX_S)

    @property
    def rtt_s(self) -> float:
        """Average round-trip time."""
        return self._round_trip.mean_s

    def next_s(self) -> float:
        """When `advance` must be called."""
        probe = self._probe
        due_s = self._next_probe()[0] if probe is None else probe.next_s
        if self._relayed:
            due_s = min(due_s, next(iter(self._relayed.values())).due_s)
        return due_s

    def number(self) -> int:
        """A new number for a ping."""
        self._number = (self._number + 1) & NUMBER_MAX
        return self._number

    def advance(self, now: float) -> Member | None:
        """Run timers. Returns the member whose probe has failed now, if any."""
        if self._relayed:
            self._give_up_relayed(now)
        failed: Member | None = None
        probe = self._probe
        if probe is not None and now >= probe.next_s:
            probe.was_late |= now - probe.next_s > LATE_S
            if now < probe.ends_s and probe.was_late:
                probe.next_s = probe.ends_s
            elif now < probe.ends_s:
                self._repeat(probe, now)
            else:
                failed = self._fail(probe)
                probe = None
        if probe is None and now >= self._next_probe()[0]:
            self._start(now)
        return failed

    def _start(self, now: float) -> None:
        timeout_s = self.timeout_s * self._health.multiplier
        self._starts_s = now + max(
            PERIOD_S * self._health.multiplier, timeout_s * (REPETITIONS + 1)
        )
        _, peer = self._next_probe()
        target = self._membership.table.get(peer) if peer else self._membership.next_to_probe()
        if target is not None:
            self.hear(target.id, now)
            number = self.number()
            self._probe = _Probe(target, number, now, timeout_s, self._starts_s)
            self._outbox.ping(target, number)

    def _repeat(self, probe: _Probe, now: float) -> None:
        probe.repeated += 1
        probe.next_s = now + probe.timeout_s if probe.repeated < REPETITIONS else probe.ends_s
        target = self._membership.table.get(probe.target.id, probe.target)
        number = self.number()
        probe.sent_s[number] = now
        self._outbox.ping(target, number, repeated=True)
        for relay in self._membership.pick(RELAYS, target.id, met=True):
            probe.requests += 1
            self._outbox.request_ping(relay, number, target.id)

    def _fail(self, probe: _Probe) -> Member | None:
        self._probe, self._failed = None, probe
        if probe.was_late or 2 * probe.nacks <= probe.requests:  # or the relays are silent too
            self._health.worsen()
        return None if probe.was_late else probe.target

    # --- answers --------------------------------------------------------------------------------

    def on_ack(self, ack: Ack, now: float) -> None:
        """An answer to a probe, or to a ping for another member."""
        probe = self._probe
        if probe is not None and ack.number in probe.sent_s:
            if (ack.target or ack.sender.id) == probe.target.id:
                if not ack.target:
                    self._round_trip.add(now - probe.sent_s[ack.number])
                self._health.improve()
                self._probe = None
            return
        failed = self._failed
        if failed is not None and ack.number in failed.sent_s:
            if ack.sender.id == failed.target.id:
                self._round_trip.add(now - failed.sent_s[ack.number])
            return
        relayed = self._relayed.get(ack.number)
        if relayed is not None and relayed.target == ack.sender.id and not ack.target:
            del self._relayed[ack.number]
            self._outbox.relay_ack(relayed.host, relayed.port, relayed.number, ack.sender)

    def on_nack(self, nack: Nack) -> None:
        """A relay got no answer from the target."""
        probe = self._probe
        if probe is not None and nack.number in probe.sent_s:
            probe.nacks += 1

    def ping_for(self, host: str, port: int, request: PingRequest, now: float) -> None:
        """Ping a member for another one, which is at `host` and `port`."""
        target = self._membership.table.get(request.target)
        if target is None:
            self._outbox.nack(host, port, request.number)
            return
        if len(self._relayed) >= RELAYED_MAX:
            return
        number = self.number()
        due_s = now + NACK_AFTER_RATIO * self.timeout_s
        self._relayed[number] = _Relayed(host, port, request.number, target.id, due_s)
        self._outbox.ping(target, number)

    def pause(self, now: float) -> None:
        """Reset after the process was suspended: it may have missed answers."""
        self._probe = self._failed = None
        self._relayed.clear()
        self._starts_s = now + PERIOD_S

    def _give_up_relayed(self, now: float) -> None:
        while self._relayed:
            number, relayed = next(iter(self._relayed.items()))
            if now < relayed.due_s:
                return
            del self._relayed[number]
            self._outbox.nack(relayed.host, relayed.port, relayed.number)
