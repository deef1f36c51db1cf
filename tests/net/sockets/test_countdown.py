"""A timeout that leaves out the lateness of its own process."""

import asyncio
import time

import pytest

from strew.net.sockets.countdown import Countdown

pytestmark = pytest.mark.virtual


@pytest.mark.parametrize(("turn_s", "least_s", "most_s"), [(0, 5, 5.1), (2, 19, 35), (9, 30, 70)])
async def test_a_countdown_is_longer_in_a_late_process_but_ends(turn_s, least_s, most_s):
    ended = asyncio.Event()
    countdown = Countdown(5.0, ended.set)
    while turn_s and not ended.is_set():
        time.sleep(turn_s)  # noqa: ASYNC251
        await asyncio.sleep(0)
    await ended.wait()
    assert least_s <= round(countdown.elapsed_s, 3) <= most_s


async def test_a_countdown_can_be_lengthened_and_cancelled():
    ended = []
    longer = Countdown(1.0, lambda: ended.append(round(longer.elapsed_s)))
    cancelled = Countdown(1.0, lambda: ended.append("cancelled"))
    await asyncio.sleep(0.7)
    longer.seconds = 3.0
    cancelled.cancel()
    await asyncio.sleep(10.0)
    assert ended == [3]
