"""Whether the mirror of images is of any use. Runtimes fall back to the registry silently, so a
mirror that does nothing looks like one that works."""

from __future__ import annotations

from collections import deque
from typing import Literal, get_args

from prometheus_client import CollectorRegistry, Counter

PullResult = Literal["shared", "private", "failed"]
"""A manifest or a layer came through the fleet, or was left to the registry because it needs a
login, or because the fleet could not bring it."""

RECENT_MAX = 100
"""The state is judged by this many requests."""

MISSED_RATIO = 0.25
"""From this share of requests on, the mirror counts as sharing too little. The manifests alone can
be more than half of the requests for a small image."""


class ImagePulls:
    """Counts the requests of container runtimes by their results."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._counter = Counter(
            "strew_image_requests",
            "Requests of container runtimes for manifests and layers, by result",
            ["result"],
            registry=registry,
        )
        for result in get_args(PullResult):
            self._counter.labels(result)
        self._recent: deque[PullResult] = deque(maxlen=RECENT_MAX)

    def count(self, result: PullResult) -> None:
        """Count one request."""
        self._counter.labels(result).inc()
        self._recent.append(result)

    def state(self) -> Literal["unused"] | PullResult:
        """`unused` before the first request, `shared` if the mirror works, or else the most
        frequent reason why it does not."""
        if not self._recent:
            return "unused"
        private, failed = self._recent.count("private"), self._recent.count("failed")
        if private + failed < MISSED_RATIO * len(self._recent):
            return "shared"
        return "private" if private > failed else "failed"
