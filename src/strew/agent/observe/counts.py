"""The events that every process counts. The receiver of a ticket serves no metrics, so it counts
only what it needs itself, and starts without their library (strew.agent.observe.metrics)."""

from __future__ import annotations

from typing import TYPE_CHECKING

from strew.logs import Logger

if TYPE_CHECKING:
    from strew.agent.artifacts.running.transfer import Transfer
    from strew.protocol.messages import Banned
    from strew.telemetry.protocol import ChunkSource

_log = Logger(__name__)


class Counts:
    """Takes the events of a process."""

    refused_chunks = 0
    """Chunks whose digest did not match, so far."""

    def chunk_refused(self) -> None:
        """Count a chunk with a wrong digest, received or on disk."""
        self.refused_chunks += 1

    def chunk_received(self, source: ChunkSource, length_bytes: int, saved_bytes: int) -> None:
        """Count one stored chunk, which took `length_bytes` on its link."""

    def chunk_sent(self, length_bytes: int) -> None:
        """Count a chunk that has left."""

    def gossip_received(self, kind: str) -> None:
        """Count a message of gossip."""

    def ban_begins(self, banned: Banned) -> None:
        """Count and log a peer that was banned."""
        _log.warning(
            "peer banned",
            host=banned.host,
            peer=banned.peer,
            ban=banned.ban.value,
            reason=banned.reason,
            for_s=round(banned.for_s),
        )

    def name_refused(self, kind: str) -> None:
        """Count a publication that was refused; `kind` is that of
        strew.security.trust.policy.Refusal."""

    def transfer_ended(self, transfer: Transfer) -> None:
        """Count a fetch that ended."""
