"""Spans of transfers for OpenTelemetry (https://opentelemetry.io/docs/specs/otlp/), if asked for.

When a transfer has ended, the machine sends a span for it, with a child span for each stage. The
trace id is derived from artifact and version, so that the spans of all machines are in one trace.
The packages are an extra, imported only if an endpoint is set.
"""

from __future__ import annotations

import hashlib
import logging
from typing import TYPE_CHECKING, Any, Final

from strew import __version__, clocks
from strew.content.digest import ArtifactId
from strew.errors import ConfigurationError
from strew.logs import Logger

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider

    from strew.agent.artifacts.running.transfer import Transfer
    from strew.protocol.messages import PeerId
    from strew.settings.settings import Settings

TRACES_PATH: Final = "/v1/traces"
"""Where a collector takes spans, below its address (OTLP/HTTP, "Request")."""

EXPORT_WITHIN_S: Final = 3.0
"""Timeout of one request to the collector, retries included; a process that ends waits as long.
Lower: a busy collector misses spans."""

EXPORT_EVERY_S: Final = 1.0
"""Spans are sent in batches, this often."""

TRACE_ID_BYTES: Final = 16
"""The length of a trace id (W3C Trace Context, section 3.2.2.3)."""

NS_PER_S: Final = 1_000_000_000

_log = Logger(__name__)


def trace_id_of(artifact: ArtifactId, version: int) -> int:
    """The trace id of a transfer, equal on all machines. The version is 0 if the artifact was not
    fetched by name."""
    text = f"strew trace\0{artifact}\0{version}".encode()
    return int.from_bytes(hashlib.sha256(text).digest()[:TRACE_ID_BYTES], "big")


def tracing_of(settings: Settings, node: PeerId) -> Tracing | None:
    """Set up tracing, or return None if no endpoint is set. Raises ConfigurationError if tracing
    cannot be set up."""
    if settings.otlp_endpoint is None:
        return None
    return Tracing(settings.otlp_endpoint, node, settings.zone)


class Tracing:
    """Exports the spans of transfers. Raises ConfigurationError if the extra for tracing is not
    installed."""

    def __init__(self, endpoint: str, node: str, zone: str) -> None:
        try:
            from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
            from opentelemetry.sdk.resources import Resource
            from opentelemetry.sdk.trace import TracerProvider
            from opentelemetry.sdk.trace.export import BatchSpanProcessor
            from opentelemetry.sdk.trace.id_generator import RandomIdGenerator
        except ImportError as error:
            raise ConfigurationError(
                f"otlp-endpoint needs packages that are not installed: {error}",
                hint="pip install 'strew[otel]', or leave --otlp-endpoint out",
            ) from None

        class Ids(RandomIdGenerator):
            """Random span ids; the trace id is set before each transfer."""

            trace_id = 0

            def generate_trace_id(self) -> int:
                return self.trace_id

        about = {
            "service.name": "strew",
            "service.version": __version__,
            "service.instance.id": node,
            "strew.zone": zone,
        }
        _quieten()
        self._ids = Ids()
        self._provider: TracerProvider = TracerProvider(
            resource=Resource.create(about), id_generator=self._ids
        )
        exporter = OTLPSpanExporter(endpoint.rstrip("/") + TRACES_PATH, timeout=EXPORT_WITHIN_S)
        self._provider.add_span_processor(
            BatchSpanProcessor(exporter, schedule_delay_millis=EXPORT_EVERY_S * 1000)
        )
        self._tracer = self._provider.get_tracer("strew", __version__)

    def transfer_ended(self, transfer: Transfer, now: float) -> None:
        """Queue the spans of an ended transfer. `now` is by the clock of its times."""
        from opentelemetry.trace import Status, StatusCode, set_span_in_context

        offset_ns = clocks.unix_ns() - int(now * NS_PER_S)

        def unix_ns(clock_s: float) -> int:
            return offset_ns + int(clock_s * NS_PER_S)

        ended_s = transfer.ended_s or now
        self._ids.trace_id = trace_id_of(transfer.artifact, transfer.version)
        span = self._tracer.start_span(
            "transfer", start_time=unix_ns(transfer.started_s), attributes=_attributes(transfer)
        )
        if transfer.outcome == "failed":
            span.set_status(Status(StatusCode.ERROR, transfer.reason))
        within = set_span_in_context(span)
        ends_s = [begun_s for _, begun_s in transfer.stages[1:]] + [ended_s]
        for (stage, begun_s), end_s in zip(transfer.stages, ends_s, strict=True):
            child = self._tracer.start_span(stage, context=within, start_time=unix_ns(begun_s))
            child.end(unix_ns(end_s))
        span.end(unix_ns(ended_s))

    def close(self) -> None:
        """Send the queued spans; blocks for about EXPORT_WITHIN_S at most."""
        self._provider.shutdown()


def _attributes(transfer: Transfer) -> dict[str, Any]:
    size_bytes = transfer.manifest.size_bytes if transfer.manifest is not None else 0
    return {
        "strew.artifact": transfer.artifact,
        "strew.reference": transfer.reference,
        "strew.version": transfer.version,
        "strew.result": transfer.outcome or "",
        "strew.size_bytes": size_bytes,
        **{f"strew.{source}_bytes": count for source, count in transfer.bytes_by_source.items()},
        "strew.local_bytes": transfer.reused_bytes,
        "strew.saved_bytes": transfer.saved_bytes,
    }


class _OneLine(logging.Handler):
    """Turns messages of the exporter into single lines of our log."""

    def emit(self, record: logging.LogRecord) -> None:
        _log.warning("spans not sent", reason=record.getMessage().splitlines()[0])


def _quieten() -> None:
    """Shorten the messages of the exporter's packages, which log tracebacks through the standard
    library."""
    theirs = logging.getLogger("opentelemetry")
    if not any(isinstance(handler, _OneLine) for handler in theirs.handlers):
        theirs.addHandler(_OneLine())
        theirs.setLevel(logging.WARNING)
        theirs.propagate = False
