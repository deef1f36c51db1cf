"""Packs the chunks that a command or a program reads over HTTP, by the rules for peers."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence

from strew.agent.packs.making import RecordMaker
from strew.agent.packs.speed import effort_at
from strew.content.digest import ArtifactId
from strew.content.manifest import Manifest
from strew.net.sockets.limits import ByteRate
from strew.protocol.messages import swarm_key_of
from strew.store.cache.records import KeptRecord

MAKING_S = 4.0
"""How long an answer waits for its records. With the wait for a chunk that is still arriving, this
is less than strew.api.client.client.CHUNK_SILENCE_S, after which a reader asks another machine."""


class PackedAnswers:
    """Gives the records for an answer. The reader measures the link, which carries several of its
    connections at once."""

    def __init__(self, maker: RecordMaker, uplink: ByteRate) -> None:
        self._maker = maker
        self._uplink = uplink

    async def records(
        self, manifest: Manifest, indexes: Sequence[int], rate: int, base: ArtifactId | None
    ) -> list[KeptRecord | None]:
        """For each chunk its record, or None if it is to travel as it is. `rate` is that of the
        reader in bytes/s, or 0 if it is not known."""
        maker, swarm = self._maker, swarm_key_of(manifest.id)
        slowest = min(filter(None, (rate, self._uplink.rate_bytes_per_s)), default=math.inf)
        effort = effort_at(0.0 if maker.is_always(swarm) else slowest, maker.cores)
        if effort is None or maker.is_never(swarm):
            return [None] * len(indexes)
        bases = await maker.bases_with_id(manifest, base) if base is not None else []
        unsettled = (index for index in indexes if not maker.is_settled(swarm, index, bases))
        if making := [maker.making_of(manifest, index, bases, effort) for index in unsettled]:
            await asyncio.wait(making, timeout=MAKING_S)
        return [maker.kept(swarm, index, bases) for index in indexes]
