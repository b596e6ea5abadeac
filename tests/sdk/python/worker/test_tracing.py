"""Trace context propagation, with and without OpenTelemetry."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

import anyio
import pytest
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from restante_agent import (
    AsyncAgent,
    AsyncClient,
    AttemptFailed,
    Client,
    Delivery,
    NotFound,
    Reject,
)
from restante_agent.protocol import tracing
from tests.sdk.python.agents import make_agent
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, SECRET
from tests.sdk.python.fake_server import FakeServer

TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
SENT = f"00-{TRACE}-{SPAN}-01"


@cache
def exporter() -> InMemorySpanExporter:
    """Return the exporter of this process. OpenTelemetry allows only one provider."""
    kept = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(kept))
    trace.set_tracer_provider(provider)
    return kept


@pytest.fixture
def spans() -> Iterator[InMemorySpanExporter]:
    exporter().clear()
    yield exporter()
    exporter().clear()


def sent_traceparents(inbox: FakeInbox, suffix: str) -> list[str | None]:
    """Return the traceparent of each request whose path has this suffix."""
    return [
        fields.get("traceparent") for _, path, fields, _ in inbox.requests if path.endswith(suffix)
    ]


def call_twice(server: FakeServer, tmp_path: Path) -> tuple[str, list[str | None]]:
    """Return a handler that makes a call in each attempt and fails the first."""
    event_id = server.inbox.publish(traceparent=SENT, correlation_id="c-1")
    seen: list[str | None] = []

    def handle(delivery: Delivery) -> None:
        seen.append(delivery.traceparent)
        with suppress(NotFound):  # Only the request matters.
            client.events.cancel("evt_other", reason="not needed", project="demo")
        if len(seen) == 1:
            raise AttemptFailed("later", delay_seconds=0)

    with Client(server.url, AGENT, SECRET) as client:
        make_agent(server, handle, tmp_path).run(until_empty=True)
    return event_id, seen


def test_first_attempt_continues_the_trace_and_a_retry_links_to_it(
    server: FakeServer, tmp_path: Path, spans: InMemorySpanExporter
) -> None:
    event_id, seen = call_twice(server, tmp_path)
    first, again = spans.get_finished_spans()
    contexts = [first.context, again.context]
    assert first.context.trace_id == int(TRACE, 16)
    assert first.parent is not None
    assert first.parent.span_id == int(SPAN, 16)
    assert first.kind is trace.SpanKind.CONSUMER
    assert not first.status.is_ok
    assert first.attributes is not None
    assert first.attributes["messaging.message.id"] == event_id
    assert first.attributes["messaging.message.conversation_id"] == "c-1"
    assert not first.links
    assert again.parent is None
    assert again.context.trace_id != first.context.trace_id
    assert [link.context.span_id for link in again.links] == [int(SPAN, 16)]
    assert [json.loads(s.to_json())["attributes"]["restante.attempt"] for s in (first, again)] == [
        1,
        2,
    ]
    named = [f"00-{c.trace_id:032x}-{c.span_id:016x}-{c.trace_flags:02x}" for c in contexts]
    assert seen == named
    assert sent_traceparents(server.inbox, "/cancel") == named
    assert set(sent_traceparents(server.inbox, "/claim")) == {None}


def test_call_outside_a_handler_sends_the_current_span(
    server: FakeServer, spans: InMemorySpanExporter
) -> None:
    with Client(server.url, AGENT, SECRET) as client:
        with trace.get_tracer("program").start_as_current_span("work") as span, suppress(NotFound):
            client.events.cancel("evt_other", reason="not needed", project="demo")
        with suppress(NotFound):
            client.events.cancel("evt_other", reason="not needed", project="demo")
    context = span.get_span_context()
    own = f"00-{context.trace_id:032x}-{context.span_id:016x}-{context.trace_flags:02x}"
    assert sent_traceparents(server.inbox, "/cancel") == [own, None]


def test_traceparent_is_propagated_without_opentelemetry(
    server: FakeServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tracing, "trace", None)
    _, seen = call_twice(server, tmp_path)
    assert seen == [SENT, SENT]
    assert sent_traceparents(server.inbox, "/cancel") == [SENT, SENT]
    assert tracing.get_traceparent() is None


def test_async_agent_propagates_the_trace(
    server: FakeServer, tmp_path: Path, spans: InMemorySpanExporter
) -> None:
    server.inbox.publish(traceparent=SENT)
    server.inbox.publish()  # This event has no trace.
    seen: list[str | None] = []

    async def handle(delivery: Delivery) -> None:
        await anyio.lowlevel.checkpoint()
        seen.append(tracing.get_traceparent())
        assert delivery.traceparent == tracing.get_traceparent()

    async def run() -> None:
        async with AsyncClient(server.url, AGENT, SECRET) as client:
            agent = AsyncAgent(client, handle, state_dir=tmp_path)
            await agent.run(until_empty=True)

    asyncio.run(run())
    by_trace = {
        span.context.trace_id == int(TRACE, 16): span for span in spans.get_finished_spans()
    }
    assert by_trace[True].parent is not None
    assert by_trace[False].parent is None
    assert len(set(seen)) == 2


def test_raised_outcome_is_not_an_error_of_the_span(
    server: FakeServer, tmp_path: Path, spans: InMemorySpanExporter
) -> None:
    def handle(_: Delivery) -> None:
        raise Reject("A private reason")

    server.inbox.publish()
    assert make_agent(server, handle, tmp_path).run(until_empty=True).rejected == 1
    assert [span.status.is_ok for span in spans.get_finished_spans()] == [True]


def test_span_has_the_class_of_an_error_but_not_its_message(
    server: FakeServer, tmp_path: Path, spans: InMemorySpanExporter
) -> None:
    call_twice(server, tmp_path)
    assert spans.get_finished_spans()[0].status.description == "AttemptFailed"
