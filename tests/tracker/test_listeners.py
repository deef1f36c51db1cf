"""Nodes that listen to events announce rarely, and are forgotten soon after they left."""

import contextlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from strew.discovery.announce.protocol import IDLE_INTERVAL_S, UNHEARD_LEASE_S
from strew.discovery.announce.registry import IDLE_INTERVAL_MAX_S, LISTENING_INTERVAL_MAX_S
from tests.agent.gossiping_fleet import until
from tests.discovery.announce.makers import announce, peer_id
from tests.tracker.served import Served, served, stream

FLEET = 3000


class Clock:
    """Time stands still unless a test moves it."""

    now = 1e9

    def __call__(self) -> float:
        return self.now


@asynccontextmanager
async def large_fleet(clock: Clock) -> AsyncIterator[Served]:
    async with served(clock) as on:
        for number in range(10, FLEET):
            await on.tracker.announce(announce(number), "127.0.0.1", "127.0.0.1")
        yield on


@pytest.mark.slow
async def test_a_node_that_listens_announces_rarely_and_is_forgotten_soon_after_it_left() -> None:
    clock = Clock()
    async with large_fleet(clock) as on:
        state = on.state
        async with stream(on) as opened:
            listening = await on.client.announce(announce(1, stream=opened))
            silent = await on.client.announce(announce(2))
            assert silent.interval_s == IDLE_INTERVAL_MAX_S
            assert listening.interval_s > 3 * silent.interval_s
            assert listening.interval_s <= LISTENING_INTERVAL_MAX_S
        await until(lambda: state.node(peer_id(1)).lease_until_s == clock.now + UNHEARD_LEASE_S)
        clock.now += UNHEARD_LEASE_S + 1.0
        assert peer_id(1) in state.expired(clock.now)


@pytest.mark.slow
async def test_a_node_that_returns_keeps_its_lease() -> None:
    clock = Clock()
    async with large_fleet(clock) as on:
        async with stream(on) as opened:
            await on.client.announce(announce(1, stream=opened))
        await until(lambda: on.state.node(peer_id(1)).lease_until_s < clock.now + 100.0)
        clock.now += 10.0
        async with stream(on) as opened:
            handout = await on.client.announce(announce(1, stream=opened))
            assert handout.lease_s > 1000.0
            clock.now += UNHEARD_LEASE_S
            assert peer_id(1) not in on.state.expired(clock.now)


async def test_in_a_small_fleet_listeners_announce_as_often_as_others() -> None:
    async with served() as on, stream(on) as opened:
        handout = await on.client.announce(announce(1, stream=opened))
        assert handout.interval_s == IDLE_INTERVAL_S


@pytest.mark.slow
async def test_the_late_end_of_an_earlier_stream_does_not_shorten_the_lease() -> None:
    """As when a connection was lost, which a node may notice long before its tracker."""
    clock = Clock()
    async with large_fleet(clock) as on, contextlib.AsyncExitStack() as later:
        async with stream(on) as earlier:
            await on.client.announce(announce(1, stream=earlier))
            opened = await later.enter_async_context(stream(on))
            clock.now += 10.0
            handout = await on.client.announce(announce(1, stream=opened))
        await until(lambda: len(on.tracker.feed) == 1)
        assert on.state.node(peer_id(1)).lease_until_s == clock.now + handout.lease_s
