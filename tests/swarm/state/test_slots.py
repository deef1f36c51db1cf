"""Upload slots are counted over all swarms of a node, for push and pull separately."""

from __future__ import annotations

import pytest

from strew.swarm.state.slots import DETACHED_MAX_RATIO, Slot, UploadSlots

USED = (Slot.PUSHING, Slot.SERVING)


def test_push_and_pull_are_counted_separately() -> None:
    slots = UploadSlots(2)
    for _ in range(PUSH_SLOTS_MIN):
        slots.take(Slot.PUSHING)
    assert (slots.free_to_push, slots.free) == (0, 2), "requests do not wait for pushes"
    slots.take(Slot.SERVING)
    slots.give_back(Slot.PUSHING)
    assert (slots.free_to_push, slots.free) == (1, 1)


def test_a_higher_limit_applies_to_pushes_too() -> None:
    assert UploadSlots(1).free_to_push == PUSH_SLOTS_MIN
    assert UploadSlots(2 * PUSH_SLOTS_MIN).free_to_push == 2 * PUSH_SLOTS_MIN


@pytest.mark.parametrize("slot", USED)
def test_detached_sends_are_limited(slot: Slot) -> None:
    slots = UploadSlots(1)
    before = slots.free + slots.free_to_push
    for _ in range(DETACHED_MAX_RATIO):
        slots.take(slot)
        assert slots.detach(slot)
    slots.take(slot)
    assert not slots.detach(slot)
    assert (slots.free + slots.free_to_push, slots.detached) == (before - 1, DETACHED_MAX_RATIO)
