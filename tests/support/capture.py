"""What a stranger on the virtual network can read."""

import pytest

from tests.virtual.network import Endpoint
from tests.virtual.world import World


@pytest.fixture
def captured(virtual: World, monkeypatch: pytest.MonkeyPatch) -> bytearray:
    """All that TCP and UDP carry."""
    seen, receive, send = bytearray(), Endpoint._receive, virtual.network.send_datagram
    monkeypatch.setattr(Endpoint, "_receive", lambda e, data: (seen.extend(data), receive(e, data)))
    virtual.network.send_datagram = lambda e, data, to: (seen.extend(data), send(e, data, to))
    return seen
