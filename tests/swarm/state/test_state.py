"""The facts that push and pull share: availability, expected chunks, slow receivers."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from strew.content.bitfield import Bitfield
from strew.protocol.messages import PeerId, Role
from strew.swarm.state.neighbour import Neighbour
from strew.swarm.state.slots import Slot, UploadSlots
from strew.swarm.state.state import SwarmState
from strew.swarm.state.timing import SEND, TIMED_MIN, UNTIMED_S

CHUNKS = 40


def new_state(*, have: tuple[int, ...] = (), slots: int = 3) -> SwarmState:
    field = Bitfield(CHUNKS)
    field.update(have)
    return SwarmState(
        1,
        PeerId("m"),
        "",
        [1000] * CHUNKS,
        field,
        UploadSlots(slots),
        random.Random(1),
        origin=False,
    )


def meet(
    state: SwarmState,
    name: str,
    have: tuple[int, ...] = (),
    *,
    near: bool = True,
    origin: bool = False,
) -> Neighbour:
    field = Bitfield(CHUNKS)
    field.update(have)
    neighbour = Neighbour(PeerId(name), field, "", near, origin, True, 0.0)
    state.add_neighbour(neighbour)
    return neighbour


# --- who has what ---------------------------------------------------------------------------------

change_lists = st.lists(
    st.tuples(
        st.sampled_from("abcd"),
        st.sampled_from(("join", "leave", "have", "lack")),
        st.integers(0, CHUNKS - 1),
        st.booleans(),
        st.booleans(),
    ),
    max_size=60,
)


@given(change_lists)
def test_availability_is_the_sum_of_what_neighbours_have(
    changes: list[tuple[str, str, int, bool, bool]],
) -> None:
    state = new_state()
    for name, change, index, near, origin in changes:
        neighbour = state.neighbours.get(PeerId(name))
        if neighbour is None:
            meet(state, name, (index,), near=near, origin=origin)
        elif change == "leave":
            state.remove_neighbour(neighbour)
        elif change == "have":
            state.add_claims(neighbour, 1 << index)
        elif change == "lack":
            state.remove_claim(neighbour, index)
    for index in range(CHUNKS):
        assert state.availability[index] == sum(index in n.have for n in state.neighbours.values())
    counts = [
        neighbour.have.count for neighbour in state.neighbours.values() if not neighbour.origin
    ]
    assert state.most_held == max((count for count in counts if count < CHUNKS), default=0)
    held = near = 0
    for neighbour in state.neighbours.values():
        if not neighbour.origin:
            held |= neighbour.have.bits
            near |= neighbour.have.bits if neighbour.near else 0
    assert (state.held, state.held_near) == (held, near)


# --- what comes by push ---------------------------------------------------------------------------


# --- sending --------------------------------------------------------------------------------------


def test_a_connection_takes_one_slot_for_all_its_chunks() -> None:
    state = new_state()
    neighbour = meet(state, "a")
    state.send_chunk(neighbour, 1, 1.0, 0)
    state.send_chunk(neighbour, 2, 1.0, 0)
    assert state.slots.serving == 1 and neighbour.slot is Slot.SERVING
    state.end_send(neighbour, 1, 1.5, done=True)
    assert state.slots.serving == 1
    state.end_send(neighbour, 2, 2.0, done=True)
    assert state.slots.serving == 0 and neighbour.slot is Slot.NONE
    assert state.sent_bytes == 2000


def test_the_end_of_an_unknown_send_is_ignored() -> None:
    state = new_state()
    neighbour = meet(state, "a")
    state.end_send(neighbour, 1, 1.0, done=True)
    assert state.slots.serving == 0 and state.sent_bytes == 0


def test_the_timeout_of_a_send_grows_with_its_usual_time() -> None:
    quick, slow = new_state(), new_state()
    assert quick.send_timeout_s(1000) == UNTIMED_S
    used_to(quick, meet(quick, "a"), 1e-6)
    assert quick.send_timeout_s(1000) == pytest.approx(SEND.spare_s, abs=1e-4)
    used_to(slow, meet(slow, "a"), 1.0)
    assert slow.send_timeout_s(1000) == pytest.approx(SEND.seconds(1.0))


def test_before_sends_were_timed_the_timeout_is_long() -> None:
    state = new_state()
    for name in "abc":
        state.send_chunk(meet(state, name), 1, 1.0, Role.PROBE)
    assert state.send_timeout_s(1000) == UNTIMED_S


def used_to(state: SwarmState, neighbour: Neighbour, seconds: float) -> None:
    """So long took every send until now."""
    for turn in range(TIMED_MIN):
        state.send_chunk(neighbour, turn, 0.0, Role.SERVED)
        state.end_send(neighbour, turn, seconds, done=True)


def test_a_slow_send_goes_on_without_its_slot() -> None:
    state = new_state()
    neighbour = meet(state, "a")
    used_to(state, neighbour, 0.001)
    state.send_chunk(neighbour, 1, 1.0)
    state.detach_slow_receivers(2.0)
    assert neighbour.slot is Slot.DETACHED and not state.slots.serving
    state.end_send(neighbour, 1, 2.5, done=True)
    assert not state.slots.detached


def test_a_pause_of_this_process_does_not_count() -> None:
    state = new_state()
    neighbour = meet(state, "a")
    state.send_chunk(neighbour, 1, 1.0, 0)
    state.incoming.request(neighbour, 2, 1.0)
    state.shift_times(7.0)
    assert neighbour.sending[1] == state.incoming.requests(neighbour)[0].since_s == 8.0
