"""The rumours that a datagram carries."""

import random

from strew.discovery.gossip.membership import Membership
from strew.discovery.gossip.outbox import Outbox, RumourQueue, SendOrder, retransmits
from strew.discovery.gossip.protocol import (
    DATAGRAM_BYTES_MAX,
    Ack,
    Member,
    Message,
    Ping,
    PingRequest,
    encode,
)
from strew.protocol.messages import SendDatagram
from tests.discovery.gossip.makers import PORT, dead, host, member, peer_id, suspect

ME = member(0)


class Setup:
    """An outbox with its table and its queue."""

    def __init__(self, *known: Member) -> None:
        self.membership = Membership(ME, random.Random(1), known)
        self.queue = RumourQueue()
        self.outbox = Outbox(self.membership, self.queue)

    def send(self, count: int) -> None:
        for number in range(100, 100 + count):
            self.queue.push(str(number), member(number, 1_790_000_000_000), SendOrder.SOON)

    def sent(self) -> list[tuple[str, object]]:
        actions = self.outbox.take()
        assert self.outbox.take() == []
        sent: list[tuple[str, object]] = []
        for action in actions:
            assert isinstance(action, SendDatagram) and action.port == PORT
            sent.append((action.host, action.message))
        return sent


def test_a_ping_carries_as_many_rumours_as_fit() -> None:
    setup = Setup(member(1))
    setup.send(50)
    setup.outbox.ping(member(1), 5)
    [(receiver, message)] = setup.sent()
    assert receiver == host(1)
    assert isinstance(message, Ping) and message.sender is ME and message.number == 5
    size = len(encode(message))
    assert DATAGRAM_BYTES_MAX - 200 < size <= DATAGRAM_BYTES_MAX


def test_suspect_and_dead_members_first_get_the_claim_about_themselves() -> None:
    setup = Setup(member(1), member(2))
    for claim in (suspect(1, 9), dead(2)):
        setup.membership.apply(claim, 0.0)
    setup.send(50)
    setup.outbox.ping(member(1), 1)
    setup.outbox.request_ping(member(2), 2, peer_id(1))
    (_, ping), (_, request) = setup.sent()
    assert isinstance(ping, Ping) and ping.rumours[0] == suspect(1, 9)
    assert isinstance(request, PingRequest) and request.rumours[0] == dead(2)
    for message in (ping, request):
        assert len(message.rumours) > 5
        assert len(encode(message)) <= DATAGRAM_BYTES_MAX


def test_an_ack_to_a_source_that_may_be_forged_stays_small() -> None:
    setup = Setup(member(1))
    setup.send(50)
    ping: Message = Ping(member(1), 7)
    setup.outbox.ack("10.9.9.9", PORT, 7, member(1))
    setup.outbox.ack(host(1), PORT, 7, member(1))
    (_, stranger), (_, known) = setup.sent()
    assert stranger == Ack(ME, 7)
    assert isinstance(known, Ack) and len(known.rumours) > 5
    assert len(encode(Ack(ME, 7, "", (suspect(1, 2),)))) < 3 * len(encode(ping))


def test_a_dead_member_gets_its_claim_at_any_address() -> None:
    setup = Setup(member(1))
    setup.membership.apply(dead(1), 0.0)
    setup.outbox.ack("10.9.9.9", PORT, 7, member(1))
    assert setup.sent() == [("10.9.9.9", Ack(ME, 7, "", (dead(1),)))]


def test_only_copies_to_living_members_count_as_sent() -> None:
    setup = Setup(member(1), member(2), member(3))
    setup.membership.apply(suspect(1, 9), 0.0)
    setup.send(1)
    limit = retransmits(3, SendOrder.SOON)
    for _ in range(3 * limit):
        setup.outbox.ping(suspect(1, 9), 1)
        setup.outbox.ping(member(2), 1, repeated=True)
        setup.outbox.send_queued([suspect(1, 9)])
        setup.outbox.send_queued([])
    assert len(setup.queue) == 1
    for _ in range(limit - 1):
        setup.outbox.send_queued([suspect(1, 9), member(3)])
    assert len(setup.queue) == 1
    setup.outbox.ping(member(2), 1)
    assert len(setup.queue) == 0
    assert all(message.rumours[-1].id == peer_id(100) for _, message in setup.sent())


def test_a_longer_sender_leaves_less_room_for_rumours() -> None:
    setup = Setup(member(1))
    setup.membership.me = Member(ME.id, ME.host, PORT, "z" * 64, ("p" * 16,) * 8, 2000)
    setup.send(50)
    setup.outbox.ping(member(1), 5)
    [(_, message)] = setup.sent()
    assert isinstance(message, Ping)
    assert len(encode(message)) <= DATAGRAM_BYTES_MAX
