"""What is installed where, in a fleet without a tracker: each node is asked."""

import asyncio
import socket
from pathlib import Path

import pytest

from strew.api.client.client import Clients
from strew.api.client.negotiating import Negotiator
from strew.content.reference import Address
from strew.discovery.announce.protocol import MachineFacts
from tests.agent.gossiping_fleet import KEY, WITHIN_S, member, publish, write
from tests.support.keyrings import keyring_of

pytestmark = pytest.mark.slow


async def test_a_node_knows_the_active_versions_and_machines_of_the_others(tmp_path: Path) -> None:
    async with (
        member(tmp_path / "origin") as origin,
        member(tmp_path / "node", origin, into=tmp_path / "into", layout="releases") as node,
    ):
        path = write(tmp_path / "app", b"version 1.3")
        for reference in ("app:1.3", "app:current"):
            publish(origin, path, reference)
        clients = Clients(Negotiator(keyring_of(of=KEY)))
        clients.open()
        client = clients.at(Address(*origin.address))
        async with asyncio.timeout(WITHIN_S):
            while not (found := await client.releases()) or not found[0].waves[0].done:
                await asyncio.sleep(0.05)
        [wave] = found[0].waves
        assert (wave.version, wave.machines, wave.done) == ("1.3", 1, 1)
        nodes = {report.id: report for report in await client.nodes(deployments=True)}
        assert len(nodes) == 2
        assert [report.machine and report.machine.name for report in nodes.values()] == 2 * [
            socket.gethostname()
        ]
        deployment = nodes[node.identity.node].deployment
        assert deployment is not None and deployment.releases[0].tag == "1.3"
        await node.stop()
        async with asyncio.timeout(WITHIN_S):
            while not (away := await client.away()):
                await asyncio.sleep(0.05)
        assert [machine.machine for machine in away] == [MachineFacts(name=socket.gethostname())]
        await clients.close()
