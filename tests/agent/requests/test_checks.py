"""What a process answers who asks whether something may be pushed to it, before it is read."""

from pathlib import Path

import pytest

from strew.agent.process import Process
from strew.api.client.client import NodeClient
from strew.api.client.negotiating import Negotiator
from strew.api.formats.values import CheckRequest
from strew.content.reference import Address, Name
from strew.errors import DeniedError
from strew.security.trust.anchors import Anchor
from strew.security.trust.keys import SigningKey
from tests.agent.gossiping_fleet import member, serving, write
from tests.support.keyrings import keyring_of

NAME = Name("app", "1")


def client_of(agent: Process) -> NodeClient:
    assert agent.clients.session is not None
    return NodeClient(agent.clients.session, Address(*agent.address), tls=Negotiator(keyring_of()))


@pytest.mark.parametrize("process", [serving, member])
async def test_a_push_is_refused_by_the_key_that_is_to_sign(tmp_path: Path, process: type) -> None:
    async with process(tmp_path / "process") as agent:
        client, stranger = client_of(agent), SigningKey(bytes(32)).public
        stored = agent.store.ingest(write(tmp_path / "file", b"content"))
        asked = CheckRequest(digests=(bytes(32), stored.digest(0)))
        assert (await client.check(NAME, asked)).has == (False, True)
        with pytest.raises(DeniedError, match="app:1"):
            await client.check(NAME, CheckRequest(keys=(stranger.id,)))
        agent.trusting.trust.change([Anchor(stranger, "app:*")], ())
        await client.check(NAME, CheckRequest(keys=(stranger.id,)))
        with pytest.raises(DeniedError, match="tool:1"):
            await client.check(Name("tool", "1"), CheckRequest(keys=(stranger.id,)))
