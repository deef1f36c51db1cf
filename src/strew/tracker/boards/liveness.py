"""Finds out why a machine is silent: by gossip, or by a request to its port."""

from __future__ import annotations

import asyncio
import contextlib

from strew.content.reference import Address
from strew.discovery.announce.records import NodeRecord
from strew.discovery.gossip.protocol import MemberState
from strew.telemetry.stragglers import Probe

CONNECT_WITHIN_S = 2.0
"""The timeout of a probe's connection. Lower: one lost SYN, repeated after 1 s, makes a machine
look cut off."""

ANSWER_WITHIN_S = 2.0
"""The timeout for the first byte of the answer: a process that lives answers in milliseconds, a
busy one within a second."""


def has_ended(record: NodeRecord, state: MemberState) -> bool:
    """Whether the lease of a node without an open event stream can end early, by its state in
    gossip. A node that left said so itself, and only its last announce was lost. Blocked UDP makes
    a node seem dead, so it must also have lost a stream. During a download it keeps its lease, for
    the cause to be found and reported."""
    if state != MemberState.DEAD:
        return state == MemberState.LEFT
    complete = {artifact for artifact, own in record.holdings.items() if own.holding.complete}
    return bool(record.stream) and record.swarms <= complete


async def probe(host: str, port: int) -> Probe:
    """Send a request to an address, and return what happened. Any answer shows a running process,
    also a closed connection."""
    try:
        async with asyncio.timeout(CONNECT_WITHIN_S):
            reader, writer = await asyncio.open_connection(host, port)
    except ConnectionRefusedError:
        return "refused"
    except OSError:  # no route, unreachable, or no answer in time
        return "cut-off"
    try:
        head = f"GET /healthz HTTP/1.1\r\nHost: {Address(host, port)}\r\nConnection: close\r\n\r\n"
        writer.write(head.encode())
        async with asyncio.timeout(ANSWER_WITHIN_S):
            await reader.read(1)
    except TimeoutError:
        return "stalled"
    except OSError:
        return "answers"
    finally:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()
    return "answers"
