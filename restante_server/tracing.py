"""Export OpenTelemetry spans, and create a span for each webhook delivery.

Tracing is on only if the standard `OTEL_*` variables name a collector and the `otel` extra is
installed. A delivery's span belongs to the trace of the event that is delivered.
"""

from __future__ import annotations

import importlib.util
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TYPE_CHECKING

from restante.callbacks.delivery.requests import Request
from restante.callbacks.delivery.sender import Tracing, untraced
from restante.ids import Prefix, encode_id
from restante.models.callbacks import Callback

if TYPE_CHECKING:
    from opentelemetry.sdk.trace import TracerProvider


ENDPOINT_VARIABLES = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_EXPORTER_OTLP_ENDPOINT")
FLUSH_TIMEOUT_SECONDS = 2.0
"""How long a process waits at exit for its remaining spans to be exported."""


def is_tracing_configured(environ: Mapping[str, str]) -> bool:
    """Return whether the environment names a collector and does not disable tracing."""
    is_disabled = (
        environ.get("OTEL_SDK_DISABLED", "").strip().lower() == "true"
        or environ.get("OTEL_TRACES_EXPORTER", "").strip().lower() == "none"
    )
    return not is_disabled and any(environ.get(name) for name in ENDPOINT_VARIABLES)


def is_exporter_installed() -> bool:
    """Return whether the exporter from the `otel` extra is installed."""
    try:
        return importlib.util.find_spec("opentelemetry.exporter.otlp.proto.http") is not None
    except ModuleNotFoundError:
        return False


def make_tracer_provider(environ: Mapping[str, str]) -> TracerProvider | None:
    """Return a tracer provider, or None if tracing is off. It starts a thread, so fork first."""
    if not is_tracing_configured(environ) or not is_exporter_installed():
        return None
    from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter  # noqa: PLC0415 - Optional.
    from opentelemetry.sdk.resources import Resource  # noqa: PLC0415 - Optional.
    from opentelemetry.sdk.trace import TracerProvider  # noqa: PLC0415 - Optional.
    from opentelemetry.sdk.trace.export import BatchSpanProcessor  # noqa: PLC0415 - Optional.

    has_service_name = "OTEL_SERVICE_NAME" in environ or "service.name=" in environ.get(
        "OTEL_RESOURCE_ATTRIBUTES", ""
    )
    resource = Resource.create({} if has_service_name else {"service.name": "restante"})
    provider = TracerProvider(resource=resource, shutdown_on_exit=False)
    provider.add_span_processor(BatchSpanProcessor(OTLPSpanExporter()))
    return provider


def flush_spans(provider: TracerProvider) -> None:
    """Export the remaining spans, in a thread because `force_flush` can ignore its timeout."""
    sending = threading.Thread(target=provider.force_flush, daemon=True, name="restante-spans")
    sending.start()
    sending.join(FLUSH_TIMEOUT_SECONDS)


def make_delivery_tracing(provider: TracerProvider | None) -> Tracing:
    """Return the callbacks' tracing hook. Without a provider, OpenTelemetry is not imported."""
    if provider is None:
        return untraced
    from opentelemetry.context import Context  # noqa: PLC0415 - Optional.
    from opentelemetry.trace import SpanKind, StatusCode, set_span_in_context  # noqa: PLC0415 - Optional.
    from opentelemetry.trace.propagation.tracecontext import (  # noqa: PLC0415 - Optional.
        TraceContextTextMapPropagator,
    )

    tracer = provider.get_tracer("restante")
    propagator = TraceContextTextMapPropagator()

    @contextmanager
    def traced(callback: Callback, request: Request) -> Iterator[str | None]:
        traceparent = request.event.traceparent if request.event else None
        span = tracer.start_span(
            f"callback {callback.mode.value}",
            context=propagator.extract({"traceparent": traceparent or ""}, Context()),
            kind=SpanKind.CLIENT,
            attributes={
                "http.request.method": "POST",
                "messaging.system": "restante",
                "messaging.message.id": request.message.message_id,
                "restante.tenant": encode_id(Prefix.TENANT, callback.tenant_id),
                "restante.agent": request.agent.public_id,
                "restante.callback": callback.public_id,
                "restante.attempt": request.event.attempt if request.event else 1,
            },
        )
        headers: dict[str, str] = {}
        propagator.inject(headers, set_span_in_context(span, Context()))
        try:
            yield headers.get("traceparent", traceparent)
        finally:
            if ending := request.ending:
                span.set_attribute("restante.outcome", ending.decision.outcome.value)
                if ending.reply.status is not None:
                    span.set_attribute("http.response.status_code", ending.reply.status)
                if not ending.decision.outcome.is_success:
                    span.set_status(StatusCode.ERROR)
            span.end()

    return traced
