"""How often an origin sent the same artifact lately. About once is enough: machines pass it on. An
alert is for fleets in which they cannot.

Only what several followers took from it counts: one `strew get` after the other has nobody else to
ask."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Container
from typing import Final

from strew.content.digest import ArtifactId
from strew.discovery.announce.records import ArtifactFacts, NodeRecord
from strew.protocol.messages import PeerId

WINDOW_S: Final = 900.0
"""The time over which copies are counted. Longer: an alert lasts longer after its cause. Shorter: a
slow transfer looks well."""

SENT_BYTES_MIN: Final = 10_000_000
"""An origin that has sent fewer bytes than this is not counted."""


TAKERS_MIN: Final = 3
"""Followers that took most of an artifact from its origin."""


class OriginCopies:
    """Counts the copies of each artifact that its origin has sent lately. `facts` returns the size
    of an artifact."""

    def __init__(
        self, facts: Callable[[ArtifactId], ArtifactFacts | None], clock: Callable[[], float]
    ) -> None:
        self._facts = facts
        self._clock = clock
        self._sent: dict[tuple[PeerId, ArtifactId], deque[tuple[float, int]]] = {}
        """By origin: when it had sent how many bytes. The first entry is the state at the start of
        the window."""
        self._takers: dict[ArtifactId, set[PeerId]] = {}
        """The first TAKERS_MIN followers that took most of each artifact from an origin."""

    def on_announce(self, record: NodeRecord, changed: Container[ArtifactId] | None = None) -> None:
        """A node announced what it has sent and received so far; perhaps few have `changed`."""
        for artifact, tracked in record.holdings.items():
            if changed is not None and artifact not in changed:
                continue
            if not tracked.holding.origin:
                if record.follows and tracked.holding.received_origin_bytes:
                    self._took(record.peer.id, artifact, tracked.holding.received_origin_bytes)
                continue
            sent_bytes = tracked.holding.sent_bytes
            samples = self._sent.setdefault((record.peer.id, artifact), deque())
            if samples and sent_bytes < samples[-1][1]:
                samples.clear()  # its process was restarted
            if not samples or sent_bytes > samples[-1][1]:
                samples.append((record.heard_s, sent_bytes))

    def _took(self, peer: PeerId, artifact: ArtifactId, received_bytes: int) -> None:
        takers = self._takers.get(artifact, set())
        if len(takers) < TAKERS_MIN and peer not in takers:
            facts = self._facts(artifact)
            if facts is not None and 2 * received_bytes > facts.size_bytes:
                self._takers[artifact] = takers | {peer}

    def forget_old(self) -> None:
        """Drop what is before the window, and the artifacts that are gone."""
        begin_s = self._clock() - WINDOW_S
        for artifact in [artifact for artifact in self._takers if self._facts(artifact) is None]:
            del self._takers[artifact]
        for (peer, artifact), samples in list(self._sent.items()):
            while len(samples) > 1 and samples[1][0] <= begin_s:
                samples.popleft()
            if self._facts(artifact) is None:
                del self._sent[peer, artifact]

    def most(self) -> float:
        """The most copies that one origin sent of one artifact within the window."""
        self.forget_old()
        most = 0.0
        for (_, artifact), samples in self._sent.items():
            facts = self._facts(artifact)
            sent_bytes = samples[-1][1] - samples[0][1]
            has_takers = len(self._takers.get(artifact, ())) >= TAKERS_MIN
            if facts is not None and sent_bytes >= SENT_BYTES_MIN and has_takers:
                most = max(most, sent_bytes / facts.size_bytes)
        return most
