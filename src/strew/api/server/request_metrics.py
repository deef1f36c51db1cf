"""The metrics of the HTTP API."""

from prometheus_client import CollectorRegistry, Counter, Histogram


class RequestMetrics:
    """strew_tracker_requests_total and strew_tracker_request_seconds."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._requests = Counter(
            "strew_tracker_requests",
            "Requests answered, by operation and status",
            ["op", "code"],
            registry=registry,
        )
        self._seconds = Histogram(
            "strew_tracker_request_seconds",
            "Time from receiving a request's headers to the end of the response",
            ["op"],
            registry=registry,
            buckets=(0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.5, 2.5),
        )

    def count(self, op: str, status: int, seconds: float | None) -> None:
        """Count one answer."""
        self._requests.labels(op, str(status)).inc()
        if seconds is not None:
            self._seconds.labels(op).observe(seconds)
