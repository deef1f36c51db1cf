"""Sends the chunks of a small upload in HTTP requests, which spares it the start of a node.

Requests are not packed, keep no rate limit, and cost the origin more processor time than a stream.
So they end as soon as the rest would take longer than that start. Sending them beside the start of
a node, for larger uploads, gained 5 % on idle cores and lost 15 % on full ones."""

import asyncio

from strew.api.client.client import NodeClient
from strew.api.formats.values import TransferReport
from strew.client.push.local_input import LocalInput
from strew.content.reference import Name
from strew.tasks import in_thread

FIRST_BYTES, GROWTH = 128 << 10, 4
"""The length of the first request, and by how much each is longer than the one before."""

NODE_START_S = 0.6


async def post(
    client: NodeClient, source: LocalInput, name: Name, report: TransferReport
) -> TransferReport:
    """Send what the reports of an origin ask for, beginning with `report`. Returns the last one.
    Raises StrewError."""
    manifest, now, bytes_max = source.manifest, asyncio.get_running_loop().time, FIRST_BYTES
    while (first := report.wanted[0]) < min(report.wanted[1], manifest.chunk_count):
        began_s, offset_bytes = now(), manifest.offset(first)
        end = min(report.wanted[1], manifest.chunks_of(offset_bytes, bytes_max).stop)
        length_bytes = manifest.offset(end) - offset_bytes
        data = await in_thread(source.store.read_range, manifest.id, offset_bytes, length_bytes)
        report = await client.post_chunks(manifest.id, name, first, data)
        left_bytes = manifest.size_bytes * (1 - report.have_chunks / manifest.chunk_count)
        is_slow = left_bytes * (now() - began_s) > NODE_START_S * length_bytes
        if is_slow or report.wanted[0] <= first:
            break
        bytes_max *= GROWTH
    return report
