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
from strew.swarm.state.timing import SEND, SILENT_HOPS, TIMED_MIN, UNTIMED_S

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


def test_chunks_behind_a_pushed_one_are_expected_while_push_lasts() -> None:
    state = new_state(have=(5,))
    state.on_push(range(1), 1.0)
    assert state.expected(1.0) >> 5 & 1 and not state.offerable(1.0)
    over_s = 1.0 + PUSHING_MAX_S
    assert not state.expected(over_s) and state.offerable(over_s) == 1 << 5


def test_push_lasts_for_some_of_its_usual_gaps() -> None:
    state = new_state()
    for turn in range(100):
        state.on_push(range(1), 1.0 + 0.001 * turn)
    assert lasts_s(state, 1.099) == pytest.approx(PUSHING_MIN_S)
    for turn in range(100):
        state.on_push(range(1), 2.0 + 0.5 * turn)
    assert lasts_s(state, 51.5) == pytest.approx(PUSHING_MAX_S)


def test_push_that_is_slow_from_its_start_lasts_for_some_hops() -> None:
    state = new_state()
    for turn in range(100):
        state.on_push(range(1), 2.0 + 0.5 * turn)
    assert lasts_s(state, 51.5) == pytest.approx(SILENT_HOPS * 0.5)


def test_over_a_thin_link_push_may_pause_for_longer() -> None:
    state = new_state()
    for turn in range(100):
        state.arrival_pace.add_sample(1000, 5.0)
        state.on_push(range(1), 6.0 + 5.0 * turn)
    assert lasts_s(state, 501.0) == pytest.approx(PUSHING_ARRIVALS * 5.0)


def lasts_s(state: SwarmState, since_s: float) -> float:
    """How long pushing is taken to go on after this, to the millisecond."""
    return next(ms / 1000 for ms in range(1_000_000) if not state.pushing(since_s + ms / 1000))


def test_an_origin_that_lacks_a_chunk_does_not_show_how_far_push_is() -> None:
    state = new_state()
    state.on_push(range(1), 1.0)
    state.remove_claim(meet(state, "o", tuple(range(CHUNKS)), origin=True), 5)  # it sent a bad one
    meet(state, "a", tuple(range(CHUNKS)))
    state.update_frontier(1.0)
    assert state.expected(1.0) == 0, "the other neighbour has everything"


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


def test_before_sends_were_timed_the_timeout_grows_with_their_number() -> None:
    state = new_state()
    for name in "abc":
        state.send_chunk(meet(state, name), 1, 1.0, Role.COPIED)
    assert state.send_timeout_s(1000) == 3 * UNTIMED_S


def used_to(state: SwarmState, neighbour: Neighbour, seconds: float) -> None:
    """So long took every send until now."""
    for turn in range(TIMED_MIN):
        state.send_chunk(neighbour, turn, 0.0, Role.SERVED)
        state.end_send(neighbour, turn, seconds, done=True)


def pushes(state: SwarmState, paces: dict[str, float], rounds: int, now: float = 1.0) -> float:
    """Push a chunk of 1000 bytes to each of them at once, so many times; when all has left."""
    for turn in range(rounds):
        for name in paces:
            state.send_chunk(state.neighbours[PeerId(name)], turn, now, Role.COPIED)
        ends = sorted((now + seconds, name) for name, seconds in paces.items())
        for at_s, name in ends:
            state.end_send(state.neighbours[PeerId(name)], turn, at_s, done=True)
        now = ends[-1][0]
    return now


def test_a_receiver_far_slower_than_its_share_gets_no_pushes() -> None:
    state = new_state(have=tuple(range(CHUNKS)))
    for name in "abcd":
        meet(state, name)
    now = 1.0
    for _ in range(2):  # before the first there was nothing to send
        now = pushes(state, dict.fromkeys("abc", 0.1), 3 * MEASURE_ROUNDS, now)
        state.pause_slow_receivers(now)
    now = pushes(state, {"d": 0.1}, 1, now)
    for name, seconds in (("c", 0.08 * SLOW_SHARES), ("d", 0.12 * SLOW_SHARES)):
        for _ in range(RECENT_SENDS):
            state.neighbours[PeerId(name)].count_sent(1000, seconds, pushed=True)
    state.pause_slow_receivers(now)
    assert [n.id for n in state.neighbours.values() if n.no_push_until_s > now] == ["d"]


def test_a_slow_receiver_that_is_being_sent_to_is_detached() -> None:
    """Its patience need not end first: it has shown often enough how it takes chunks."""
    state = new_state(have=tuple(range(CHUNKS)))
    for name in "abcd":
        meet(state, name)
    now = 1.0
    for _ in range(2):
        now = pushes(state, dict.fromkeys("abc", 0.1), 3 * MEASURE_ROUNDS, now)
        state.pause_slow_receivers(now)
    slow, quick = state.neighbours[PeerId("d")], state.neighbours[PeerId("a")]
    for _ in range(RECENT_SENDS):
        slow.count_sent(1000, 0.12 * SLOW_SHARES, pushed=True)
    state.send_chunk(slow, 39, now, Role.COPIED)
    state.send_chunk(quick, 39, now, Role.COPIED)
    state.pause_slow_receivers(now)
    assert (slow.slot, quick.slot) == (Slot.DETACHED, Slot.PUSHING)
    state.end_send(slow, 39, now + 0.1, done=True)
    assert slow.no_push_until_s == now + PUSH_PAUSE_S, "it is no quicker than before"


def test_a_thinner_uplink_does_not_make_receivers_slow_forever() -> None:
    state = new_state(have=tuple(range(CHUNKS)))
    for name in "abc":
        meet(state, name)
    now, skipped = 1.0, []
    for seconds, periods in ((0.1, 3), (1.0, 80)):
        for _ in range(periods):
            now = pushes(state, dict.fromkeys("abc", seconds), MEASURE_ROUNDS, now)
            state.pause_slow_receivers(now)
            skipped.append(any(n.no_push_until_s > now for n in state.neighbours.values()))
    assert not any(skipped[:3]) and any(skipped) and not any(skipped[-10:])


def test_equal_receivers_are_never_slow() -> None:
    state = new_state(have=tuple(range(CHUNKS)))
    paces = dict.fromkeys("abcdefgh", 3.0)
    for name in paces:
        meet(state, name)
    now = pushes(state, paces, 2 * RECENT_SENDS)
    state.pause_slow_receivers(now)
    assert all(n.no_push_until_s == 0.0 for n in state.neighbours.values())


def test_requested_chunks_do_not_make_a_receiver_slow() -> None:
    """Few are served at once, each with more of the uplink than it would be pushed with."""
    state = new_state(have=tuple(range(CHUNKS)))
    neighbour = meet(state, "a")
    for role, push_pace in ((Role.SERVED, 0.0), (Role.COPIED, 0.001)):
        for turn in range(RECENT_SENDS):
            state.send_chunk(neighbour, turn, 1.0, role)
            state.end_send(neighbour, turn, 2.0, done=True)
        assert neighbour.push_pace == pytest.approx(push_pace)


def test_a_receiver_with_room_again_gets_pushes() -> None:
    state = new_state()
    neighbour = meet(state, "a")
    used_to(state, neighbour, 0.001)
    state.send_chunk(neighbour, 1, 1.0, 0)
    state.pause_slow_receivers(2.0)
    assert neighbour.no_push_until_s == 2.0 + PUSH_PAUSE_S
    state.end_send(neighbour, 1, 2.5, done=True)
    assert neighbour.no_push_until_s <= 2.5


def test_a_pause_of_this_process_does_not_count() -> None:
    state = new_state()
    neighbour = meet(state, "a")
    state.send_chunk(neighbour, 1, 1.0, 0)
    state.incoming.request(neighbour, 2, 1.0)
    state.shift_times(7.0)
    assert neighbour.sending[1] == state.incoming.requests(neighbour)[0].since_s == 8.0
