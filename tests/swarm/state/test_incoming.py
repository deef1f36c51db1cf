"""The record of chunks on their way."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from strew.content.bitfield import Bitfield
from strew.protocol.messages import PeerId
from strew.swarm.state.incoming import Incoming
from strew.swarm.state.neighbour import Neighbour

CHUNKS = 3

SENDERS = [
    Neighbour(PeerId(name), Bitfield(CHUNKS), "", True, False, True, 0.0, join_number=number)
    for number, name in enumerate("abc")
]
A, B = SENDERS[:2]

CHANGES = ("request", "cancel", "begin", "fail", "complete", "leave")


@given(
    st.lists(
        st.tuples(st.sampled_from(CHANGES), st.sampled_from(SENDERS), st.integers(0, CHUNKS - 1))
    )
)
def test_counts_and_senders_follow_any_changes(changes: list[tuple[str, Neighbour, int]]) -> None:
    incoming = Incoming()
    requested: set[tuple[Neighbour, int]] = set()
    arriving: set[tuple[Neighbour, int]] = set()
    for change, sender, index in changes:
        if change == "request":
            incoming.request(sender, index, 1.0)
            requested.add((sender, index))
        elif change == "cancel":
            assert incoming.cancel(sender, index) == ((sender, index) in requested)
            requested.discard((sender, index))
        elif change == "begin":
            incoming.begin(sender, index, 1.0, pushed=False)
            requested.discard((sender, index))
            arriving.add((sender, index))
        elif change == "fail":
            incoming.fail(sender, index)
            arriving.discard((sender, index))
        elif change == "complete":
            incoming.complete(sender, index)
            arriving.discard((sender, index))
        else:
            incoming.remove_sender(sender)
            requested = {pair for pair in requested if pair[0] is not sender}
            arriving = {pair for pair in arriving if pair[0] is not sender}
    assert {(n, d.index) for n in SENDERS for d in incoming.requests(n)} == requested
    assert {(n, d.index) for n in SENDERS for d in incoming.arrivals(n)} == arriving
    assert incoming.request_count == len(requested)
    assert incoming.arrival_count == len({index for _, index in arriving})
    under_way = requested | arriving
    assert set(incoming.senders()) == {sender for sender, _ in under_way}
    assert not incoming.in_flight & ~sum({1 << index for _, index in under_way})


def test_a_chunk_stays_in_flight_until_its_last_sender_fails() -> None:
    incoming = Incoming()
    incoming.begin(A, 0, 1.0, pushed=True)
    incoming.request(B, 0, 2.0)
    incoming.fail(A, 0)
    assert incoming.in_flight == 1
    incoming.cancel(B, 0)
    assert (incoming.in_flight, incoming.urgent) == (0, 1)


def test_a_pause_of_this_process_does_not_count() -> None:
    incoming = Incoming()
    incoming.request(A, 0, 1.0)
    incoming.begin(B, 1, 2.0, pushed=True)
    incoming.shift_times(7.0)
    assert incoming.begin(A, 0, 9.0, pushed=False) == 8.0
    assert incoming.complete(B, 1) == 9.0
