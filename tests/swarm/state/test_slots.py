"""Upload slots are counted over all swarms of a node."""

from __future__ import annotations

from strew.swarm.state.slots import DETACHED_MAX_RATIO, UploadSlots


def test_detached_sends_are_limited() -> None:
    slots = UploadSlots(1)
    for _ in range(DETACHED_MAX_RATIO):
        assert slots.detach(slots.take())
    assert not slots.detach(slots.take())
    assert (slots.free, slots.detached) == (0, DETACHED_MAX_RATIO)
