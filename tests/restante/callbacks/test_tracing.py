"""Test that each delivery has a span that continues its event's trace."""

from __future__ import annotations

import pytest
from opentelemetry.sdk.trace import ReadableSpan, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind

from restante.callbacks.delivery.dispatcher import Dispatcher
from restante.callbacks.delivery.sender import untraced
from restante.egress.errors import FailureCause
from restante.ids import Prefix, encode_id
from restante.models.callbacks import CallbackMode
from restante_server.tracing import make_delivery_tracing
from tests.blueprints.support.callbacks import dispatch_once
from tests.restante.callbacks.fakes import Hooks, answer_deliveries_with
from tests.support.factories import AgentInbox, pass_time

TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
SENT = f"00-{TRACE}-{SPAN}-01"


@pytest.fixture
def exporter() -> InMemorySpanExporter:
    return InMemorySpanExporter()


@pytest.fixture
def dispatcher(hooks: Hooks, exporter: InMemorySpanExporter) -> Dispatcher:
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    instance = hooks.dispatcher()
    instance.sender.tracing = make_delivery_tracing(provider)
    return instance


def head(sent: bytes) -> dict[str, str]:
    lines = sent.partition(b"\r\n\r\n")[0].decode().split("\r\n")[1:]
    return {name.lower(): value for name, value in (line.split(": ", 1) for line in lines)}


def span_attributes(span: ReadableSpan) -> dict[str, object]:
    return {
        name.removeprefix("restante."): value
        for name, value in (span.attributes or {}).items()
        if name in ("restante.outcome", "restante.attempt", "http.response.status_code")
    }


def test_delivery_span_continues_and_propagates_event_trace(
    hooks: Hooks, inbox: AgentInbox, dispatcher: Dispatcher, exporter: InMemorySpanExporter
) -> None:
    event_id = inbox.publish(traceparent=SENT, payload=b'{"n":"planted"}').event_id
    callback = hooks.active(inbox)
    assert dispatch_once(dispatcher) == 1
    (span,) = exporter.get_finished_spans()
    assert (span.name, span.kind) == ("callback deliver", SpanKind.CLIENT)
    assert span.context.trace_id == int(TRACE, 16)
    assert span.parent is not None
    assert span.parent.span_id == int(SPAN, 16)
    attributes = span.attributes or {}
    assert attributes["messaging.message.id"] == encode_id(Prefix.EVENT, event_id)
    assert attributes["restante.callback"] == callback.public_id
    assert attributes["restante.agent"] == inbox.agent.public_id
    assert span_attributes(span) == {
        "attempt": 1,
        "outcome": "delivered",
        "http.response.status_code": 200,
    }
    fields = head(hooks.receiver.requests[0])
    assert fields["traceparent"] == f"00-{TRACE}-{span.context.span_id:016x}-01"
    assert "traceparent" not in fields["signature-input"]
    assert "planted" not in span.to_json()
    assert callback.url not in span.to_json()


def test_each_attempt_has_a_span_and_failures_are_errors(
    hooks: Hooks, inbox: AgentInbox, dispatcher: Dispatcher, exporter: InMemorySpanExporter
) -> None:
    inbox.publish(traceparent=SENT)
    hooks.active(inbox)
    hooks.receiver.failing = FailureCause.CONNECT
    dispatch_once(dispatcher)
    hooks.receiver.failing = None
    answer_deliveries_with(hooks, 503)
    pass_time(hooks.database, 10)
    dispatch_once(dispatcher)
    answer_deliveries_with(hooks, 202)
    pass_time(hooks.database, 10)
    dispatch_once(dispatcher)
    spans = exporter.get_finished_spans()
    assert [span_attributes(span)["outcome"] for span in spans] == ["failed", "failed", "accepted"]
    assert [span_attributes(span).get("http.response.status_code") for span in spans] == [
        None,
        503,
        202,
    ]
    assert [span.status.is_ok for span in spans] == [False, False, True]
    assert {span.context.trace_id for span in spans} == {int(TRACE, 16)}
    assert len({span.context.span_id for span in spans}) == 3


def test_notify_delivery_starts_a_new_trace(
    hooks: Hooks, inbox: AgentInbox, dispatcher: Dispatcher, exporter: InMemorySpanExporter
) -> None:
    inbox.publish(traceparent=SENT)
    hooks.active(inbox, mode=CallbackMode.NOTIFY)
    assert dispatch_once(dispatcher) == 1
    (span,) = exporter.get_finished_spans()
    assert (span.name, span.parent) == ("callback notify", None)
    assert head(hooks.receiver.requests[0])["traceparent"].split("-")[2] == (
        f"{span.context.span_id:016x}"
    )


def test_event_trace_is_forwarded_when_tracing_is_off(hooks: Hooks, inbox: AgentInbox) -> None:
    assert make_delivery_tracing(None) is untraced
    inbox.publish(traceparent=SENT)
    inbox.publish()
    hooks.active(inbox)
    assert hooks.pass_once() == 2
    fields = [head(sent).get("traceparent") for sent in hooks.receiver.requests]
    assert fields == [SENT, None]
