"""Where spans of requests go: to the collector that OpenTelemetry's own variables name, else nowhere."""

from __future__ import annotations

import importlib.util
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING

from restante.storage.ids import Prefix, encode_id
from restante.webhooks.delivery import Outcome, Parcel, Result
from restante.webhooks.relay import Attempt, Tracing, untraced
from restante.webhooks.scheduler import Turn

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider
if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider
    from opentelemetry.trace import Span

# MERGED workers/spans

ENDPOINTS = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT")
LAST_SECONDS = 2.0
"""So long the end of a process waits for its last spans to be taken."""


def wanted(environ: Mapping[str, str]) -> bool:
    """Whether a collector is named."""
    off = environ.get("OTEL_SDK_DISABLED", "").lower() == "true"
    return not off and any(environ.get(name) for name in ENDPOINTS)


def can_be_had() -> bool:
    """Whether what sends them is installed: restante[otel]."""
    try:
        return importlib.util.find_spec("opentelemetry.exporter.otlp.proto.http") is not None
    except ModuleNotFoundError:
        return False


def make_spans(environ: Mapping[str, str]) -> TracerProvider | None:
    """Where spans go, or None. It starts a thread, so it is made after the fork."""
    if not wanted(environ) or not can_be_had():
        return None
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter  # noqa: PLC0415 - an extra
    from opentelemetry.sdk.resources import Resource  # noqa: PLC0415 - likewise
    from opentelemetry.sdk.trace import TracerProvider  # noqa: PLC0415 - likewise
    from opentelemetry.sdk.trace.export import BatchSpanProcessor  # noqa: PLC0415 - likewise

    named = "OTEL_SERVICE_NAME" in environ or "service.name=" in environ.get(
        "OTEL_RESOURCE_ATTRIBUTES", ""
    )
    resource = Resource.create({} if named else {"service.name": "restante"})
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    return provider


def send_the_last(provider: TracerProvider) -> None:
    """Have what waits sent, but not at any price: its own time-out is not kept where a collector is away."""
    sending = threading.Thread(target=provider.force_flush, daemon=True, name="restante-spans")
    sending.start()
    sending.join(LAST_SECONDS)


# MERGED workers/delivery_spans
# A span for each delivery to a callback, in the trace of the event that is delivered.

TAKEN = (Outcome.DELIVERED, Outcome.ACCEPTED)


def delivery_spans(provider: TracerProvider | None) -> Tracing:
    """How a relay's deliveries are traced; without a provider nothing is loaded."""
    if provider is None:
        return untraced
    from opentelemetry.context import Context  # noqa: PLC0415 - an extra
    from opentelemetry.trace import SpanKind, set_span_in_context  # noqa: PLC0415 - likewise
    from opentelemetry.trace.propagation.tracecontext import (  # noqa: PLC0415 - likewise
        TraceContextTextMapPropagator,
    )

    tracer = provider.get_tracer("restante")
    w3c = TraceContextTextMapPropagator()

    @contextmanager
    def traced(turn: Turn, parcel: Parcel) -> Iterator[Attempt]:
        one = turn.callback
        span = tracer.start_span(
            f"callback {one.mode.value}",
            context=w3c.extract({"traceparent": parcel.traceparent or ""}, Context()),
            kind=SpanKind.CLIENT,
            attributes={
                "http.request.method": "POST",
                "messaging.system": "restante",
                "messaging.message.id": parcel.message_id,
                "restante.tenant": encode_id(Prefix.TENANT, one.tenant_id),
                "restante.agent": parcel.agent.public_id,
                "restante.callback": one.public_id,
                "restante.attempt": parcel.attempt,
            },
        )
        own: dict[str, str] = {}
        w3c.inject(own, set_span_in_context(span, Context()))
        try:
            yield _Traced(span, own.get("traceparent", parcel.traceparent))
        finally:
            span.end()

    return traced


class _Traced:
    """`traceparent`: the span's, so that what its receiver does follows from it."""

    def __init__(self, span: Span, traceparent: str | None) -> None:
        self._span = span
        self.traceparent = traceparent

    def ended(self, result: Result) -> None:
        from opentelemetry.trace import StatusCode  # noqa: PLC0415 - an extra

        self._span.set_attribute("restante.outcome", result.outcome.value)
        if result.status is not None:
            self._span.set_attribute("http.response.status_code", result.status)
        if result.outcome not in TAKEN:
            self._span.set_status(StatusCode.ERROR)
