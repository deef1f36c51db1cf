"""The names that a process knows."""

import asyncio
from pathlib import Path

from strew.node import Remembered
from tests.agent.gossiping_fleet import member
from tests.discovery.announce.makers import publication


async def test_names_are_joined_as_they_arrive_and_not_all_at_the_next_query(
    tmp_path: Path,
) -> None:
    async with member(tmp_path) as node:
        joined = node.names.index()
        for count in (1, 2):
            name = node.trusting.signatory.sign(publication(f"app{count}", count), 2e9)
            node.driver.tell(Remembered(name, ()))
            await asyncio.sleep(0)
            assert len(joined) == count
