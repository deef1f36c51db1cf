"""What nodes report about themselves, asked one by one: those that do not announce it here."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Final

import msgspec

from strew.api.client.client import Clients
from strew.api.formats.values import NodeReport, NodeSnapshot
from strew.content.reference import Address
from strew.errors import StrewError
from strew.tasks import together
from strew.telemetry.site_map import SiteLinks

AT_ONCE: Final = 32
"""Nodes asked at the same time."""

WITHIN_S: Final = 2.0
"""A node that takes longer is reported without its own facts."""


async def snapshot_of(address: Address, clients: Clients) -> NodeSnapshot | None:
    """None if the node does not answer in time."""
    try:
        async with asyncio.timeout(WITHIN_S):
            return await clients.at(address).node()
    except (StrewError, TimeoutError):
        return None


async def with_snapshots(
    nodes: Iterable[NodeReport], clients: Clients
) -> list[tuple[NodeReport, SiteLinks | None]]:
    """The reports, with the active versions, the machine and the links of each node that
    answers."""
    turn = asyncio.Semaphore(AT_ONCE)

    async def ask(node: NodeReport) -> tuple[NodeReport, SiteLinks | None]:
        async with turn:
            snapshot = await snapshot_of(Address(node.host, node.port), clients)
        if snapshot is None:
            return node, None
        deployment, machine = snapshot.deployment, snapshot.machine
        node = msgspec.structs.replace(node, deployment=deployment, machine=machine)
        return node, snapshot.site_links

    return await together(map(ask, nodes))
