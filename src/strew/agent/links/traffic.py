"""Bytes moved by each link in the last seconds, and by all links since the process began; and
those that came from other sites."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping
from typing import Final

from strew.content.digest import ArtifactId
from strew.net.links.peer import PeerLink
from strew.protocol.messages import PeerId
from strew.telemetry.protocol import LINKS_MAX, LINKS_OVER_S, LinkTelemetry

NOTED_EVERY_S: Final = 1.0
"""How often the counters of all links are copied. Higher: the window of `recent` is less exact."""


class LinkBytes:
    """Counts the bytes that links move. `links` is a live view of the open links, and `on_close`
    must be called for each link that closes."""

    def __init__(self, links: Mapping[PeerId, PeerLink]) -> None:
        self._links = links
        self._gone_received_bytes = 0
        self._gone_sent_bytes = 0
        self._noted: deque[tuple[float, dict[PeerId, tuple[int, int]]]] = deque()

    def on_close(self, link: PeerLink) -> None:
        """Keep the bytes of a closed link in the totals."""
        self._gone_received_bytes += link.received_bytes
        self._gone_sent_bytes += link.sent_bytes

    def totals(self, now: float) -> tuple[int, int]:
        """The bytes received and sent since the process began. Call it regularly, because `recent`
        compares with the counts of earlier calls."""
        received, sent = self._gone_received_bytes, self._gone_sent_bytes
        for link in self._links.values():
            received += link.received_bytes
            sent += link.sent_bytes
        noted = self._noted
        if not noted or now - noted[-1][0] >= NOTED_EVERY_S:
            moved = {p: (link.received_bytes, link.sent_bytes) for p, link in self._links.items()}
            noted.append((now, moved))
            while len(noted) > 1 and noted[1][0] <= now - LINKS_OVER_S:
                noted.popleft()
        return received, sent

    def recent(self) -> tuple[LinkTelemetry, ...]:
        """Bytes of each link in the last LINKS_OVER_S, the busiest first."""
        before = self._noted[0][1] if self._noted else {}
        found = []
        for peer, link in self._links.items():
            received, sent = before.get(peer, (0, 0))
            # negative for a new link to the same peer
            received, sent = link.received_bytes - received, link.sent_bytes - sent
            if received > 0 or sent > 0:
                found.append(LinkTelemetry(peer, max(0, sent), max(0, received)))
        found.sort(key=lambda link: (-link.sent_bytes - link.received_bytes, link.peer))
        return tuple(found[:LINKS_MAX])


class EnteredBytes:
    """Counts what far links receive, also of chunks that are discarded or break off. The bytes of a
    link belong to the artifact whose chunk began last on it. `add` is told of them."""

    def __init__(self, add: Callable[[ArtifactId, int], None]) -> None:
        self._add = add
        self._counted: dict[PeerLink, tuple[ArtifactId, int]] = {}
        """The artifact of each far link, and up to where its bytes are counted."""
        self.total_bytes = 0

    def on_chunk(self, link: PeerLink, artifact: ArtifactId, received_bytes: int) -> None:
        """Note that a chunk began on a far link, which had received this many bytes by then."""
        self._counted[link] = (artifact, self._count(link, received_bytes))

    def update(self) -> None:
        """Count what has come since the last call."""
        for link, (artifact, _) in list(self._counted.items()):
            leaves_site = link.is_far or link.is_stretched
            if leaves_site:
                self._counted[link] = (artifact, self._count(link, link.received_bytes))
            if link.closed or not leaves_site:
                del self._counted[link]

    def _count(self, link: PeerLink, until_bytes: int) -> int:
        """Count the bytes of a link up to `until_bytes`. Returns up to where the link is counted,
        which may be further: a payload thread reports its chunks late."""
        if link not in self._counted:
            return until_bytes
        artifact, counted_bytes = self._counted[link]
        if until_bytes > counted_bytes:
            self.total_bytes += until_bytes - counted_bytes
            self._add(artifact, until_bytes - counted_bytes)
        return max(until_bytes, counted_bytes)
