"""Store delivery attempts, which `restante.callbacks.monitoring` reads."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy.orm import Session

from restante.callbacks.delivery.excerpts import store_excerpt
from restante.callbacks.delivery.reply import Reply
from restante.callbacks.delivery.requests import Request
from restante.ids import new_id
from restante.inbox.events.timeline import is_erased
from restante.instrumentation import EngineMetric, MetricSource, record_metric
from restante.models.callbacks import Callback, CallbackAttempt, DeliveryOutcome
from restante.storage.statements import BulkInsert

_STORED_HEADERS = frozenset(
    {"Content-Type", "Restante-Timeout", "Signature-Input", "webhook-id", "webhook-timestamp"}
)
"""The other headers are signatures or credentials, or derive from content that can be erased."""
_COLUMNS = [column.name for column in CallbackAttempt.__table__.c if column.name != "is_test"]
_INSERT = BulkInsert(CallbackAttempt, *_COLUMNS)


def record_attempts(
    session: Session,
    hook: Callback,
    requests: Sequence[Request],
    settled_ids: Collection[bytes],
    now: datetime,
) -> None:
    """Store and count the finished deliveries. `settled_ids` has the events that they have settled."""
    rows = []
    for request in requests:
        if request.is_challenge and request.challenge and request.challenge.reason:
            # A paused callback gets no deliveries, but an alert on this metric must stay on.
            record_metric(
                session, EngineMetric.CALLBACK_TRIED, DeliveryOutcome.USES_NO_ATTEMPT.value
            )
        if request.ending is None:
            continue
        reply, outcome, event = request.ending.reply, request.ending.decision.outcome, request.event
        has_error = outcome is DeliveryOutcome.USES_ATTEMPT and reply.reported is not None
        attempt_id, source = new_id(), None
        rows.append(
            {
                **build_attempt(attempt_id, hook.id, reply, outcome, now),
                "event_id": event and event.event_id,
                "attempt": event.attempt if event else 1,
                "error_generation": event.generation if event and has_error else None,
                "next_at": None if outcome.is_success else hook.next_try_at,
            }
        )
        if not outcome.is_success and event is None:
            store_excerpt(session, attempt_id, hook.id, reply.body)
        elif not outcome.is_success and event is not None:
            source = MetricSource(hook.agent_id, event.project_id, now)
            # An event that was erased during the request must not come back in the response.
            if event.event_id in settled_ids and not is_erased(session, event.event_id):
                store_excerpt(session, attempt_id, hook.id, reply.body, event_id=event.event_id)
        record_metric(session, EngineMetric.CALLBACK_TRIED, outcome.value, source=source)
    _INSERT.defer(session, [tuple(row[name] for name in _COLUMNS) for row in rows])


def build_attempt(
    attempt_id: bytes, callback_id: bytes, reply: Reply, outcome: DeliveryOutcome, now: datetime
) -> dict[str, Any]:
    """Return the columns of a `CallbackAttempt` that do not depend on an event."""
    headers = {
        name: value if name in _STORED_HEADERS else None
        for name, value in reply.request_headers.items()
    }
    return {
        "attempt_id": attempt_id,
        "callback_id": callback_id,
        "at": now,
        "outcome": outcome.value,
        "status": reply.status,
        "duration_ms": round(reply.seconds * 1000),
        "cause": reply.cause,
        "request_headers": orjson.dumps(headers).decode(),
    }
