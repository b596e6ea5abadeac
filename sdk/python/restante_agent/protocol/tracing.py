"""W3C Trace Context propagation, with spans if OpenTelemetry is installed.

An event's first attempt continues the publisher's trace. A later attempt may run hours afterwards,
so it starts a new trace that links to the publisher's.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar

from restante_agent.errors import HandlerExit
from restante_agent.types import Event

try:
    from opentelemetry import trace
    from opentelemetry.context import Context
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator
except ImportError:  # It is installed with the `otel` extra.
    trace = None  # type: ignore[assignment]  # optional dependency

TRACEPARENT = "traceparent"
_current: ContextVar[str | None] = ContextVar("restante_traceparent", default=None)


def trace_handler(event: Event) -> AbstractContextManager[str | None]:
    """Run the block in the event's trace, and yield the traceparent that its requests will send."""
    has_spans = _records_spans()
    if not has_spans and event.traceparent == _current.get():
        return nullcontext(event.traceparent)
    return _enter_trace(event, has_spans=has_spans)


@contextmanager
def _enter_trace(event: Event, *, has_spans: bool) -> Iterator[str | None]:
    token = _current.set(event.traceparent)
    try:
        if not has_spans:
            yield event.traceparent
            return
        with _start_span(event):
            try:
                yield get_traceparent()
            except (Exception, HandlerExit, BaseExceptionGroup) as error:
                trace.get_current_span().set_status(trace.StatusCode.ERROR, type(error).__name__)
                raise
    finally:
        _current.reset(token)


def get_traceparent() -> str | None:
    """Return the `traceparent` header for an outgoing request, or None outside a trace."""
    carrier: dict[str, str] = {}
    if trace is not None:
        TraceContextTextMapPropagator().inject(carrier)
    return carrier.get(TRACEPARENT) or _current.get()


def _records_spans() -> bool:
    """Return whether the application has set up OpenTelemetry. Even an unused span is slow."""
    if trace is None:
        return False
    return not isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider)


def _start_span(event: Event) -> AbstractContextManager[object]:
    publisher = TraceContextTextMapPropagator().extract(
        {TRACEPARENT: event.traceparent or ""}, Context()
    )
    is_retry = event.attempts > 1 or bool(event.redriven)
    parent = trace.get_current_span(publisher).get_span_context()
    return trace.get_tracer("restante_agent").start_as_current_span(
        f"handle {event.type}",
        context=Context() if is_retry else publisher,
        links=[trace.Link(parent)] if is_retry and parent.is_valid else None,
        kind=trace.SpanKind.CONSUMER,
        # An exception's message may quote the payload, so it goes only to the log.
        record_exception=False,
        set_status_on_exception=False,
        attributes={
            "messaging.system": "restante",
            "messaging.operation.type": "process",
            "messaging.destination.name": event.project,
            "messaging.message.id": event.event_id,
            "restante.attempt": event.attempts,
            **({"messaging.message.conversation_id": c} if (c := event.correlation_id) else {}),
        },
    )
