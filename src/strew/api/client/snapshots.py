"""What nodes report about themselves, asked one by one: those that do not announce it here."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable, MutableMapping
from typing import Final

import msgspec

from strew.api.client.client import Clients
from strew.api.client.connection import ANSWER_WITHIN_S
from strew.api.formats.rows import troubles_of
from strew.api.formats.values import NodeReport, NodeSnapshot
from strew.content.reference import Address
from strew.errors import StrewError
from strew.node.participation import REASON_CHARS_MAX
from strew.protocol.messages import PeerId
from strew.tasks import together
from strew.telemetry.site_map import SiteLinks

AT_ONCE: Final = 32
"""Nodes asked at the same time."""

WITHIN_S: Final = 2.0
"""The timeout for one node. A node that takes longer is reported without its own facts."""

SILENT_FOR_S: Final = ANSWER_WITHIN_S / 2
"""After this time, each node that does not answer lowers the number that are asked at once by one.
Otherwise a few hundred nodes behind a firewall would outlast the command that waits."""


async def snapshot_of(address: Address, clients: Clients) -> NodeSnapshot | None:
    """Request a node's snapshot; None if the node does not answer in time."""
    try:
        async with asyncio.timeout(WITHIN_S):
            return await clients.at(address).node()
    except (StrewError, TimeoutError):
        return None


def _completed(node: NodeReport, snapshot: NodeSnapshot) -> NodeReport:
    """A report with what gossip does not carry."""
    troubles = troubles_of(
        (artifact, str(own.get("state")), str(own.get("reason", ""))[:REASON_CHARS_MAX])
        for artifact, own in (snapshot.inactive | snapshot.swarms).items()
    )
    return msgspec.structs.replace(
        node,
        deployment=snapshot.deployment,
        machine=snapshot.machine,
        trouble=next(iter(troubles.values()), ""),
        troubles=troubles,
        is_silent=False,
    )


async def with_snapshots(
    nodes: Iterable[NodeReport], clients: Clients, silent_s: MutableMapping[PeerId, float]
) -> list[tuple[NodeReport, SiteLinks | None]]:
    """The reports, completed by each node that answers, and with its links.

    This updates `silent_s`, which says when each node last gave no answer. Those that have answered
    are asked first, then new ones, so that silent ones do not keep the others from their turn."""
    answers: list[tuple[NodeReport, SiteLinks | None]] = [(node, None) for node in nodes]
    answers.sort(key=lambda answer: silent_s.get(answer[0].id, 0.0))
    unasked, now = enumerate(answers), asyncio.get_running_loop().time
    began_s = now()

    async def ask_in_turn() -> None:
        for place, (node, _) in unasked:
            snapshot = await snapshot_of(Address(node.host, node.port), clients)
            silent_s[node.id] = now() if snapshot is None else -math.inf
            if snapshot is not None:
                answers[place] = _completed(node, snapshot), snapshot.site_links
            elif now() - began_s >= SILENT_FOR_S:
                return

    await together(ask_in_turn() for _ in answers[:AT_ONCE])
    return answers
