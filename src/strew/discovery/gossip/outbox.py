"""The queue of rumours, and the datagrams on which they are piggybacked.

Each node sends a rumour a limited number of times, proportional to the logarithm of the fleet's
size. By then it has reached almost all members (SWIM, section 4.1); exchanges reach the rest. A
newer rumour replaces an older one on the same subject.

Each datagram carries as many rumours as fit into `DATAGRAM_BYTES_MAX`: by priority, and within a
priority those sent least often first. A suspect or dead member first gets the claim about itself
(Lifeguard's buddy system), because only that member can refute it.

Copies to suspects and with repeated pings do not count as sent. When several members die at once,
these are most of the datagrams, and the rumour of a death would reach only dead members."""

import math
from enum import IntEnum

from msgspec import Struct

from strew.discovery.gossip.membership import Membership
from strew.discovery.gossip.protocol import (
    DATAGRAM_BYTES_MAX,
    HEAD_BYTES_MAX,
    RUMOUR_BYTES_MAX,
    Ack,
    Member,
    MemberState,
    Nack,
    Ping,
    PingRequest,
    Rumour,
    Rumours,
    Tidings,
    wire_bytes,
)
from strew.protocol.messages import Action, Datagram, PeerId, SendDatagram

RUMOURS_MAX = 2048
"""Maximum number of rumours: what 15 datagrams per second with 12 rumours each carry in ten
seconds. Exchanges carry the rest."""

SENT_MAX = 40
"""Maximum number of times a rumour is sent, regardless of the fleet's size."""


class SendOrder(IntEnum):
    """Order of sending."""

    NAMES = 0
    """Publications, for which nodes are waiting."""
    FIRST = 1
    """Suspicions, deaths and refutations."""
    SOON = 2
    """New members, and changes of strangers."""
    TOLD = 3
    """Publications and completions of which a tracker knows. They are piggybacked."""
    LAZY = 4
    """Holdings that are not urgent. They are only piggybacked on other datagrams."""


LAMBDAS = dict.fromkeys(SendOrder, 4.0) | {SendOrder.NAMES: 8.0, SendOrder.LAZY: 1.0}
"""Each node sends a rumour lambda * log10(n + 1) times (SWIM: lambda log n; memberlist:
RetransmitMult, 4). Lower: more members wait for an exchange; higher: more traffic. With 5 % packet
loss and 30 nodes, one node in 300 misses a rumour with lambda 4, and practically none with 8. A
tenth of the nodes may miss a holding."""


class _Waiting(Struct, eq=False):
    """A rumour in the queue. `sent`: how often it was sent."""

    subject: str
    rumour: Rumour
    priority: SendOrder
    size: int
    sent: int


def retransmits(members: int, priority: SendOrder) -> int:
    """How often each node sends a rumour of this priority."""
    return max(1, min(SENT_MAX, math.ceil(LAMBDAS[priority] * math.log10(members + 1))))


class RumourQueue:
    """Rumours by priority and by how often they were sent."""

    def __init__(self) -> None:
        self._by_subject: dict[str, _Waiting] = {}
        self._priorities: list[list[dict[str, _Waiting]]] = [
            [{} for _ in range(SENT_MAX)] for _ in SendOrder
        ]
        self._counts = [0 for _ in SendOrder]
        self.news: list[Rumour] = []
        """All that was pushed; the caller takes it out."""

    def clear(self) -> None:
        """Drop all waiting rumours."""
        for waiting in list(self._by_subject.values()):
            self._remove(waiting)

    def __len__(self) -> int:
        return len(self._by_subject)

    @property
    def has_urgent(self) -> bool:
        """Whether a rumour waits that must not wait for the next probe."""
        return any(self._counts[: SendOrder.TOLD])

    def push(self, subject: str, rumour: Rumour, priority: SendOrder, sent: int = 0) -> None:
        """Add a rumour, replacing an older one on `subject`. `sent`: how often it was sent already.
        Rumours that are too long for a datagram are ignored."""
        self.news.append(rumour)
        earlier = self._by_subject.get(subject)
        if earlier is not None:
            self._remove(earlier)
        size = wire_bytes(rumour)
        if size > RUMOUR_BYTES_MAX:
            return
        if len(self._by_subject) >= RUMOURS_MAX:
            self._drop_one()
        self._put(_Waiting(subject, rumour, priority, size, min(sent, SENT_MAX - 1)))

    def postpone(self, subject: str) -> None:
        """Let a waiting publication be piggybacked from now on."""
        waiting = self._by_subject.get(subject)
        if waiting is not None:
            self._remove(waiting)
            waiting.priority = SendOrder.TOLD
            self._put(waiting)

    def fill(self, free_bytes: int, members: int, copies: int = 1) -> Rumours:
        """Take rumours for a datagram with `free_bytes` left. `copies`: how often that counts as
        sent."""
        if not self._by_subject:
            return ()
        taken: list[_Waiting] = []
        for priority, tiers in enumerate(self._priorities):
            if self._counts[priority]:
                free_bytes = _take(tiers, free_bytes, taken)
        limits = [retransmits(members, priority) for priority in SendOrder]
        for waiting in taken:
            self._remove(waiting)
            waiting.sent += copies
            if waiting.sent < limits[waiting.priority]:
                self._put(waiting)
        return tuple([waiting.rumour for waiting in taken])

    def _put(self, waiting: _Waiting) -> None:
        self._by_subject[waiting.subject] = waiting
        self._priorities[waiting.priority][waiting.sent][waiting.subject] = waiting
        self._counts[waiting.priority] += 1

    def _remove(self, waiting: _Waiting) -> None:
        del self._by_subject[waiting.subject]
        del self._priorities[waiting.priority][waiting.sent][waiting.subject]
        self._counts[waiting.priority] -= 1

    def _drop_one(self) -> None:
        """Drop the most often sent rumour of the lowest priority."""
        priority = max(priority for priority in SendOrder if self._counts[priority])
        tier = next(tier for tier in reversed(self._priorities[priority]) if tier)
        self._remove(next(iter(tier.values())))


def _take(tiers: list[dict[str, _Waiting]], free_bytes: int, taken: list[_Waiting]) -> int:
    """Add the least sent rumours until one does not fit; returns the remaining space."""
    for tier in tiers:
        for waiting in tier.values():
            if waiting.size > free_bytes:
                return free_bytes
            free_bytes -= waiting.size
            taken.append(waiting)
    return free_bytes


class Outbox:
    """Collects the actions of one call of `Gossip.handle`, mostly datagrams."""

    def __init__(self, membership: Membership, queue: RumourQueue) -> None:
        self._membership = membership
        self._queue = queue
        self.actions: list[Action] = []
        self._measured = membership.me
        self._capacity_bytes = _capacity(membership.me)

    def take(self) -> list[Action]:
        """Remove and return all actions."""
        actions, self.actions = self.actions, []
        return actions

    def ping(self, member: Member, number: int, *, repeated: bool = False) -> None:
        """Ping a member; `repeated`: it did not answer an earlier ping."""
        rumours = self._piggybacked(member, counts=not repeated)
        self._send_to(member, Ping(self._membership.me, number, rumours))

    def ping_address(self, host: str, port: int, number: int) -> None:
        """Ping an address at which no member is known."""
        self._send(host, port, Ping(self._membership.me, number))

    def request_ping(self, relay: Member, number: int, target: PeerId) -> None:
        """Ask a member to ping another one."""
        message = PingRequest(self._membership.me, number, target, self._piggybacked(relay))
        self._send_to(relay, message)

    def ack(self, host: str, port: int, number: int, sender: Member) -> None:
        """Answer a ping. If it did not come from the sender's address, its source may be forged.
        The answer then carries no rumours, so that it cannot be used to amplify traffic."""
        if (sender.host, sender.port) == (host, port):
            rumours = self._piggybacked(sender)
        else:
            rumours = self._claim_about(sender.id)
        self._send(host, port, Ack(self._membership.me, number, "", rumours))

    def relay_ack(self, host: str, port: int, number: int, target: Member) -> None:
        """Report that a member answered, with its own entry."""
        self._send(host, port, Ack(self._membership.me, number, target.id, (target,)))

    def nack(self, host: str, port: int, number: int) -> None:
        """Report that a member did not answer."""
        self._send(host, port, Nack(self._membership.me, number))

    def send(self, members: list[Member], rumours: Rumours) -> None:
        message = Tidings(self._membership.me, rumours)
        for member in members:
            self._send_to(member, message)

    def send_queued(self, members: list[Member]) -> None:
        """Send waiting rumours to some members."""
        if members:
            alive = sum(1 for member in members if member.state == MemberState.ALIVE)
            self.send(members, self._queue.fill(self._capacity(), self._membership.living, alive))

    def _piggybacked(self, receiver: Member, *, counts: bool = True) -> Rumours:
        """Rumours for a datagram to a member. The claim about that member comes first, if it is not
        considered alive."""
        first = self._claim_about(receiver.id)
        free_bytes = self._capacity()
        if first:
            free_bytes -= wire_bytes(first[0])
        copies = 1 if counts and not first else 0
        return first + self._queue.fill(free_bytes, self._membership.living, copies)

    def _claim_about(self, peer: PeerId) -> Rumours:
        """The claim about a member that is not considered alive."""
        known = self._membership.table.get(peer)
        return () if known is None or known.state == MemberState.ALIVE else (known,)

    def _capacity(self) -> int:
        if self._measured is not self._membership.me:
            self._measured = self._membership.me
            self._capacity_bytes = _capacity(self._measured)
        return self._capacity_bytes

    def _send_to(self, member: Member, message: Datagram) -> None:
        if not self._membership.me.sponsor and self._membership.reaches(member):
            self._send(member.host, member.port, message)

    def _send(self, host: str, port: int, message: Datagram) -> None:
        self.actions.append(SendDatagram(host, port, message))


def _capacity(me: Member) -> int:
    """Bytes for rumours in a datagram."""
    return DATAGRAM_BYTES_MAX - HEAD_BYTES_MAX - wire_bytes(me)
