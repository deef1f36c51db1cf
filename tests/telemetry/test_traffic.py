"""Each count of `Traffic` goes from an announce to all that show a machine."""

import msgspec
import pytest

from strew.discovery.announce.protocol import Holding
from strew.telemetry.traffic import Traffic, counts_of
from tests.discovery.announce.makers import announce, peer_id
from tests.tracker.served import manifest, served

pytestmark = pytest.mark.slow

COUNTS = {name: 10 + place for place, name in enumerate(Traffic.__struct_fields__)}


async def test_reports_have_the_highest_counts_that_a_node_announced() -> None:
    made = manifest("app.bin")
    holding = Holding(artifact=made.id, have_chunks=0, chunk_count=1, state="fetching", **COUNTS)
    async with served() as on:
        await on.client.put_manifest(made.id, made.raw)
        await on.client.announce(announce(1, holding))
        await on.client.swarm(made.id)
        await on.client.announce(announce(1, msgspec.structs.replace(holding, sent_bytes=1)))
        (node,) = (await on.client.swarm(made.id)).nodes
        (part,) = (await on.client.machine(peer_id(1))).swarms
    assert counts_of(node) == counts_of(part) == COUNTS
