"""Creates the same spans as etcd for traced gRPC calls (--enable-distributed-tracing).

    a call with `traceparent` ──▶ edge (C) ──its end──▶ Tracer.end ──▶ OpenTelemetry's library ──batches──▶ collector
                                  samples and times                    a queue and an export thread

The edge reports only traced calls, so other calls cost nothing here. If the collector is unreachable or too slow, spans
are dropped with a log message; no call waits for it. This module is imported only when tracing is enabled.

The *edge* is the gateway's C code that does all I/O with clients, and speaks gRPC (native/edge.py).
"""

from __future__ import annotations

import logging
import threading

from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter
from opentelemetry.sdk.trace.sampling import ALWAYS_ON
from opentelemetry.trace import SpanKind, StatusCode
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from cluster import version
from cluster.config.tracing import Tracing
from cluster.gateway.methods import methods
from cluster.runtime.log import RateLimited
from kvorum.errors import Code
from native.edge import SPAN

FAILURES = {Code.UNKNOWN, Code.DEADLINE_EXCEEDED, Code.UNIMPLEMENTED, Code.INTERNAL, Code.UNAVAILABLE, Code.DATA_LOSS}
"""The codes that OpenTelemetry's conventions count as server errors. All others are client errors."""
CLOSING_SECONDS = 1.0


class Tracer:
    def __init__(self, settings: Tracing, exporter: SpanExporter | None = None) -> None:
        """Set up the export of spans. `exporter` replaces the default one, which sends to `settings.address`."""
        _log_to(RateLimited(60))
        names = {"service.name": settings.service, "service.version": version.KVORUM}
        if settings.instance:
            names["service.instance.id"] = settings.instance
        self._provider = TracerProvider(ALWAYS_ON, Resource.create(names), shutdown_on_exit=False)
        span_exporter = exporter or OTLPSpanExporter(endpoint=settings.address, insecure=True)
        self._provider.add_span_processor(BatchSpanProcessor(span_exporter))
        self._tracer = self._provider.get_tracer("kvorum", version.KVORUM)
        self._context = TraceContextTextMapPropagator()
        self._names = {method.number: method.path.lstrip("/") for method in methods()}

    def end(self, method: int, status: int, payload: bytes) -> None:
        """Record the span of a finished call. The arguments are the fields of the edge's TRACED event."""
        begun, ended, parent = SPAN.unpack(payload)
        name = self._names[method]
        service, _, short = name.rpartition("/")
        span = self._tracer.start_span(
            name,
            self._context.extract({"traceparent": parent.rstrip(b"\0").decode()}),
            SpanKind.SERVER,
            {"rpc.system": "grpc", "rpc.service": service, "rpc.method": short, "rpc.grpc.status_code": status},
            start_time=begun,
        )
        if status in FAILURES:
            span.set_status(StatusCode.ERROR)
        span.end(ended)

    def close(self) -> None:
        """Flush the remaining spans, waiting at most CLOSING_SECONDS for the collector."""
        closing = threading.Thread(target=self._provider.shutdown, daemon=True)
        closing.start()
        closing.join(CLOSING_SECONDS)


def _log_to(log: RateLimited) -> None:
    """Forward OpenTelemetry's warnings to the node's log."""

    class LogAdapter(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            log.warn(f"tracing: {record.getMessage()}")

    logger = logging.getLogger("opentelemetry")
    logger.handlers = [LogAdapter(logging.WARNING)]
    logger.propagate = False
