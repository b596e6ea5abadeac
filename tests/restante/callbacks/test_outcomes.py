"""Test the outcomes that an endpoint reports in its response."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import select

from restante.models.inbox import EventContent, EventFailure, EventRun, InboxOutage
from restante.reporting.stats.counters import CounterBuffer
from tests.blueprints.support.callbacks import http
from tests.restante.callbacks.fakes import VERBS, Hooks
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant

ERROR = b'{"error": {"code": "KeyError", "message": "currency", "trace": "in handle"}}'


class Exchange:
    """One event, whose delivery gets the given response."""

    def __init__(self, database: TestDatabase, status: int, outcome: str, body: bytes) -> None:
        self.database, hooks = database, Hooks(database)
        inbox = make_tenant(database).agent(verbs=VERBS)
        callback, event_id = hooks.active(inbox), inbox.publish().event_id
        fields = f"Restante-Outcome: {outcome}\r\n" if outcome else ""
        hooks.receiver.answering = lambda _: http(body, status=status, fields=fields)
        assert hooks.pass_once() == 1
        self.event, self.callback = inbox.read(event_id), hooks.row(callback)
        ((self.outcome, _),) = hooks.attempts(callback)

    def read(self, column: Any) -> Any:
        return self.database.run(lambda s: s.scalar(select(column)))


@pytest.mark.parametrize(
    ("status", "outcome", "body", "expected"),
    [
        (200, "ack", b"", ("delivered", "completed", 1)),
        (200, "", ERROR, ("delivered", "completed", 1)),
        (409, "release", b'{"delay_seconds": 5}', ("released", "pending", 0)),
        (409, "release", b'\xef\xbb\xbf{"delay_seconds": 5}', ("released", "pending", 0)),
        (422, "release", ERROR, ("refused", "pending", 1)),
        (500, "release", ERROR, ("refused", "pending", 1)),
        (422, "reject", b'{"reason": "Spam."}', ("refused", "quarantined", 1)),
        (422, "reject", b"{}", ("refused", "quarantined", 1)),
        (503, "outage", b"<html>", ("failed", "pending", 0)),
        (500, "ack", b"{}", ("failed", "pending", 0)),
        (202, "ack", b"{}", ("accepted", "claimed", 1)),
    ],
)
def test_response_settles_the_event(
    database: TestDatabase, status: int, outcome: str, body: bytes, expected: tuple[str, str, int]
) -> None:
    sent = Exchange(database, status, outcome, body)
    assert (sent.outcome, sent.event["status"], sent.event["attempts"]) == expected
    assert sent.callback.failures == (sent.outcome == "failed")


@pytest.mark.all_databases
def test_result_is_stored_byte_for_byte_with_the_run(database: TestDatabase) -> None:
    result = b'[123456789012345678901234567890, 1.10, "%b"]' % (b"a" * 200_000)
    body = b'{"result": %b, "run": {"turns": 3}, "progress": {"step": 1}}' % result
    sent = Exchange(database, 200, "ack", body)
    assert sent.read(EventContent.result) == result
    assert '"turns":3' in str(sent.read(EventRun.report))


def test_error_and_progress_reach_the_event(database: TestDatabase) -> None:
    sent = Exchange(database, 422, "release", ERROR[:-1] + b', "progress": {"step": 2}}')
    assert (sent.event["last_error"]["code"], sent.event["progress"]) == ("KeyError", {"step": 2})
    assert "in handle" in str(sent.read(EventFailure.trace))


def test_reason_of_an_outage_reaches_the_inbox(database: TestDatabase) -> None:
    sent = Exchange(database, 503, "outage", b'{"outage": {"reason": "The bank is down."}}')
    assert (sent.read(InboxOutage.reason), sent.event["attempts"]) == ("The bank is down.", 0)


@pytest.mark.parametrize("size", [270_000, 1_000_000])
def test_result_that_is_too_large_rejects_the_event(database: TestDatabase, size: int) -> None:
    event = Exchange(database, 200, "ack", b'{"result": "%b"}' % (b"a" * size)).event
    assert event["status"] == "quarantined"
    assert event["last_error"]["message"].startswith("result_too_large")


@pytest.mark.parametrize(
    ("status", "outcome", "fields"),
    [
        (200, "ack", b'"result": 1'),
        (200, "ack", b'"result": "%b"' % (b"a" * 270_000)),
        (409, "release", b'"delay_seconds": 5'),
        (409, "release", b'"delay_seconds": 1e300'),
        (422, "reject", b'"reason": "Spam."'),
        (503, "outage", b'"outage": {}'),
    ],
    ids=["ack", "large result", "release", "invalid delay", "reject", "outage"],
)
def test_reported_cost_is_counted(
    database: TestDatabase, status: int, outcome: str, fields: bytes
) -> None:
    counters = CounterBuffer()
    database.context.on_metrics = counters.observe
    Exchange(database, status, outcome, b'{%b, "run": {"cost_usd": 0.5}}' % fields)
    assert sum(counts.cost_usd for counts in counters.drain().values()) == 0.5


INVALID = {
    "must be one of": ("done", b"{}"),
    "not valid JSON": ("ack", b'{"result": NaN}'),
    "the body": ("ack", b"[]"),
    "too large": ("release", b" " * 1_000_000),
    "ask": ("release", b'{"ask": {}}'),
    "nested deeper": ("ack", b'{"result": %b}' % (b"[" * 65 + b"]" * 65)),
    "progress": ("ack", b'{"progress": {"a": "%b"}}' % (b"a" * 5000)),
    "delay_seconds": ("release", b'{"delay_seconds": 1e300}'),
}


@pytest.mark.parametrize("problem", INVALID)
def test_invalid_outcome_fails_the_attempt_and_says_why(
    database: TestDatabase, problem: str
) -> None:
    event = Exchange(database, 200, *INVALID[problem]).event
    assert (event["status"], event["attempts"]) == ("pending", 1)
    assert problem in event["last_error"]["message"]
