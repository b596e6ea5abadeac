"""Test that logs and traces contain IDs but no request content."""

from __future__ import annotations

import json
import socket
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from sqlalchemy.engine import make_url

from tests.support.deployment import Deployment
from tests.support.http_client import bearer
from tests.support.serving import SECRET_KEY, Serve
from tests.support.waiting import wait_until
from tests.support.world import ALL_VERBS, verbs

TRACE, SPAN = "4bf92f3577b34da6a3ce929d0e0e4736", "00f067aa0ba902b7"
MARK = "pl4nted"
"""A marker included in all request content."""


@dataclass
class Collector:
    """A minimal OpenTelemetry collector."""

    texts: list[bytes] = field(default_factory=list)

    def __post_init__(self) -> None:
        texts = self.texts

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                texts.append(self.rfile.read(int(self.headers["Content-Length"])))
                self.send_response(200)
                self.send_header("Content-Length", "0")
                self.end_headers()

            def log_message(self, *args: object) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=self.server.serve_forever, daemon=True).start()
        self.url = f"http://127.0.0.1:{self.server.server_port}"

    def spans(self) -> list[Any]:
        """Return the received spans in order."""
        return [
            span
            for text in self.texts
            for resource in ExportTraceServiceRequest.FromString(text).resource_spans
            for scope in resource.scope_spans
            for span in scope.spans
        ]


@pytest.fixture
def collector() -> Iterator[Collector]:
    one = Collector()
    yield one
    one.server.shutdown()
    one.server.server_close()


@contextmanager
def renamed(database_url: str, table: str) -> Iterator[None]:
    """Rename a table temporarily, so that queries on it fail."""
    file = make_url(database_url).database or ""
    for old, new in ((table, "away"), ("away", table)):
        connection = sqlite3.connect(file)
        connection.execute(f"ALTER TABLE {old} RENAME TO {new}")
        connection.close()
        if new == "away":
            yield


def send_malformed_request(port: int) -> None:
    """Send a malformed request that gunicorn rejects before the application sees it."""
    sent = f"GET /{MARK}?ticket={MARK} HTTP/1.1\r\nHost: x\r\nAuthorization {MARK}: {MARK}\r\n\r\n"
    with socket.create_connection(("127.0.0.1", port), 10) as line:
        line.sendall(sent.encode())
        assert line.recv(12) == b"HTTP/1.1 400"


def send_marked_requests(deployment: Deployment) -> list[str]:
    """Send valid and invalid requests with marked content, and return the secrets used."""
    agent, producer, anonymous = deployment.agent, deployment.producer, deployment.served.client
    fields = {"payload": {"type": MARK, "text": MARK}, "correlation_id": MARK, "ordering_key": MARK}
    for _ in range(3):
        deployment.publish(**fields)
    (event,) = agent.claim()
    at = f"A/inbox/{event['event_id']}"
    failure = {"code": MARK, "message": MARK, "outcome": "failed"}
    generation = {"claim_generation": event["claim_generation"]}
    agent.post(f"{at}/renew", {**generation, "progress": {"text": MARK}})
    agent.post(f"{at}/release", {**generation, "error": failure, "delay_seconds": 0})
    (event,) = agent.claim()
    at = f"A/inbox/{event['event_id']}"
    agent.post(f"{at}/reject", {"claim_generation": event["claim_generation"], "reason": MARK})
    agent.post(f"{at}/ack", {"claim_generation": 99, "result": {"text": MARK}})
    agent.call("PUT", f"A/memory/p/{MARK}", json={"value": MARK})
    agent.get(f"events?{MARK}={MARK}")
    producer.post("events", {MARK: MARK})
    agent.post("events", data=f'{{"payload": {MARK}', content_type="application/json")
    agent.post("events", {}, headers=bearer(MARK))
    agent.post(
        "events", {}, headers={"Idempotency-Key": f"{MARK} \u00e4".encode().decode("latin-1")}
    )
    assert replace(agent, secret=f"{MARK}-secret").request_token().status_code == 401
    secret = f"whsec_{MARK}{'x' * 32}"
    hook = {"url": f"https://{MARK}.example.com/?k={MARK}", "secret": secret, "mode": "notify"}
    agent.post("A/callbacks", hook)
    anonymous.post(f"/sign-in/{MARK}", data={"csrf": ""})
    anonymous.post(f"/{MARK}?ticket={MARK}")
    send_malformed_request(deployment.served.port)
    return [SECRET_KEY, agent.secret, agent.token, producer.secret, producer.token]


def test_logs_and_spans_contain_ids_but_no_payloads_or_secrets(
    migrated_on: Callable[[str], str], serve: Serve, collector: Collector, tmp_path: Path
) -> None:
    url = migrated_on("sqlite")
    settings = {
        "RESTANTE_INSTANCE": str(tmp_path / "instance"),
        "RESTANTE_LOG_FORMAT": "json",
        "RESTANTE_LOG_REQUESTS": "on",
        "OTEL_EXPORTER_OTLP_ENDPOINT": collector.url,
        "OTEL_BSP_SCHEDULE_DELAY": "100",
    }
    one = Deployment(serve(url, settings=settings), grants=verbs("p", *ALL_VERBS, "callback"))
    secrets = send_marked_requests(one)
    first = one.publish()
    # Cause a server error. Its traceback must not contain bound values.
    with renamed(url, "restante_event_content"):
        problem = one.producer.post("events", one.build_event(payload={"text": MARK}))
        assert problem.status_code == 500
    wait_until(lambda: len(collector.spans()) > 10, "spans at the collector")
    assert one.served.stop() == 0

    text = one.served.log.read_text()
    serving = text.partition("Restante is running at")[2].splitlines()[1:]
    lines = [json.loads(line) for line in serving]
    assert [line for line in lines if line["logger"] == "gunicorn.error"]
    requests = [line for line in lines if line["tag"] == "request"]
    published = next(line for line in requests if line.get("events") == first["event_id"])
    assert published["service"] == one.producer.id
    assert published["tenant"].startswith("ten_")
    assert len(published["request_id"]) == 32
    assert any(line.get("agent") == one.agent.id for line in requests)
    (failed,) = [line for line in lines if line["tag"] == "request_failed"]
    assert failed["request_id"] == problem.json["request_id"]
    assert "no such table" in failed["error"]
    spans = collector.spans()
    assert "POST /api/v1/events" in {span.name for span in spans}
    sent = b"".join(collector.texts).decode("latin-1")
    for secret in (MARK, *secrets):
        assert secret not in text, f"{secret} is in the log"
        assert secret not in sent, f"{secret} is in a span"
