"""More chunks are under way than a node allows connections."""

import asyncio
from unittest import mock

import pytest

from strew.client.chunks.requests import CONNECTIONS_MAX, ChunkRequests
from strew.errors import UnavailableError

pytestmark = pytest.mark.virtual

COUNT = 8 * CONNECTIONS_MAX


class FarNode:
    """Answers after a second, with at most `most` chunks and up to the first that it lacks."""

    def __init__(self, most: int = COUNT, lacks: int = -1) -> None:
        self.most, self.lacks, self.connections = most, lacks, 0

    async def chunks(self, _manifest, indexes, _unpacking):
        self.connections += 1
        try:
            assert self.connections <= CONNECTIONS_MAX
            await asyncio.sleep(1.0)
        finally:
            self.connections -= 1
        if indexes[0] == self.lacks:
            raise UnavailableError("not here yet")
        given = indexes[: indexes.index(self.lacks)] if self.lacks in indexes else indexes
        return {index: b"%d" % index for index in given[: self.most]}


def requests_to(node: FarNode) -> list[asyncio.Task[bytes]]:
    requests = ChunkRequests(mock.Mock())
    return [asyncio.create_task(requests.chunk(node, index)) for index in range(COUNT)]


@pytest.mark.parametrize(("most", "round_trips"), [(COUNT, 3), (1, 16)], ids=["new", "released"])
async def test_each_gets_its_own_chunk(most: int, round_trips: int) -> None:
    async with asyncio.timeout(round_trips + 0.5):
        chunks = await asyncio.gather(*requests_to(FarNode(most)))
    assert chunks == [b"%d" % index for index in range(COUNT)]


@pytest.mark.parametrize("troubled", [0, CONNECTIONS_MAX, CONNECTIONS_MAX + 1, COUNT - 1])
@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_a_chunk_that_fails_or_is_cancelled_takes_no_other_with_it(
    troubled: int, is_cancelled: bool
) -> None:
    tasks = requests_to(FarNode(lacks=troubled))
    await asyncio.sleep(1.5)
    if is_cancelled:
        tasks[troubled].cancel()
    results = await asyncio.gather(*tasks, return_exceptions=True)
    assert isinstance(results.pop(troubled), UnavailableError | asyncio.CancelledError)
    assert results == [b"%d" % index for index in range(COUNT) if index != troubled]
