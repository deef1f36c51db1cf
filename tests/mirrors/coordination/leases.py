"""A table of leases for one content, whose nodes are numbers."""

from __future__ import annotations

from typing import Any

from msgspec import structs

from strew.api.formats.mirror_values import (
    CompleteContent,
    ContentState,
    ReadingReport,
    ReadingRequest,
    SourceRecord,
)
from strew.content.digest import ArtifactId
from strew.discovery.announce.protocol import Peer
from strew.mirrors.coordination.leases import Leases
from strew.protocol.messages import PeerId

KEY = "0" * 64
PROVISIONAL, FINAL = (ArtifactId("blake3:" + digit * 64) for digit in "12")
RECORD = SourceRecord("a", 20, part_of="org/model")
COMPLETE = structs.replace(RECORD, complete=True)
BEGUN, WHOLE = ContentState(RECORD, PROVISIONAL), ContentState(COMPLETE, final=FINAL)
HELD = (CompleteContent(KEY, COMPLETE, FINAL),)


def id_of(node: int) -> PeerId:
    return PeerId(f"{node:032x}")


def ports(report: ReadingReport) -> list[int]:
    return [peer.port for peer in report.peers]


class Table:
    """Nodes are numbers, and their ports."""

    def __init__(self) -> None:
        self.now = 0.0
        self.leases = Leases(lambda: self.now)

    async def ask(self, node: int, act: Any, key: str = KEY, **fields: Any) -> ReadingReport:
        peer = Peer(id_of(node), "10.0.0.1", node)
        return await self.leases.ask(ReadingRequest(peer, act, key, **fields))

    async def read(self, node: int, state: ContentState) -> None:
        assert (await self.ask(node, "open")).reads
        await self.ask(node, "read", state=state, held=HELD if state.final else ())
