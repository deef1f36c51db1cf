"""Links follow a route that changes, and stay if the new one does not work."""

import asyncio
import itertools

import pytest

from strew.net.links.rerouting import LOOK_EVERY_S, RETRY
from strew.net.sockets import paths
from tests.net.ends import two_linked

pytestmark = pytest.mark.virtual

OTHER = "192.0.2.1"


@pytest.mark.parametrize(("sources", "moves"), [([OTHER], True), ([OTHER, "127.0.0.1"], False)])
async def test_a_link_moves_unless_a_next_hop_still_has_its_address(monkeypatch, sources, moves):
    low, high = await two_linked()
    first, answers = low.link, itertools.cycle(sources)
    monkeypatch.setattr(paths, "_source_towards", lambda *_: next(answers))
    await asyncio.sleep(LOOK_EVERY_S + 2)
    assert first.closed is moves and not low.link.closed
    await low.port.close()
    await high.port.close()


async def test_a_link_stays_until_the_new_route_works(monkeypatch):
    async def fail(*_, **__):
        raise TimeoutError("no answer")

    low, high = await two_linked()
    first = low.link
    monkeypatch.setattr(paths, "_source_towards", lambda *_: OTHER)
    with monkeypatch.context() as patch:
        patch.setattr("strew.net.ports.port.connected", fail)
        low.port.lose_dead_addresses()
        await asyncio.sleep(2 * LOOK_EVERY_S)
    assert not first.closed
    await asyncio.sleep(RETRY.pause_s(3))
    assert first.closed and not low.link.closed
    await low.port.close()
    await high.port.close()
