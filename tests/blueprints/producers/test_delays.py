"""RESTANTE_MAX_DELAY_DAYS bounds every way to postpone an event."""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from typing import Any

import pytest
from werkzeug.test import TestResponse

from tests.support.world import Caller

LIMIT = 2 * 86_400


@pytest.fixture
def settings() -> dict[str, object]:
    return {"max_delay_days": 2}


def in_days(days: float) -> str:
    return (datetime.now(UTC) + timedelta(days=days)).isoformat()


def refused_field(response: TestResponse) -> str:
    assert response.status_code == 422, response.text
    (fault,) = response.json["errors"]
    assert "at most 2 days" in fault["detail"]
    assert "RESTANTE_MAX_DELAY_DAYS" in fault["detail"]
    return str(fault["pointer"])


@pytest.mark.parametrize(
    ("fields", "pointer"),
    [
        ({"delay_seconds": LIMIT + 1}, "/delay_seconds"),
        ({"available_at": "8000-01-01T00:00:00Z"}, "/available_at"),
        ({"backoff": {"base_seconds": 1, "max_seconds": LIMIT + 1}}, "/backoff/max_seconds"),
    ],
)
def test_publishing_beyond_the_limit_returns_422(
    alice: Caller, fields: dict[str, Any], pointer: str
) -> None:
    plain = {"project": "main", "type": "t", "payload": {}}
    addressed = {"recipients": [alice.id], **plain}
    batch = [addressed, addressed | fields]
    key = {"Idempotency-Key": "k" * 16}
    assert refused_field(alice.post("A/events", plain | fields)) == pointer
    assert refused_field(alice.post("events", addressed | fields, headers=key)) == pointer
    assert refused_field(alice.post("events", {"events": batch})) == f"/events/1{pointer}"
    turn = alice.post("A/inbox/turn", {"publish": batch}, headers=key)
    assert refused_field(turn) == f"/publish/1{pointer}"
    assert alice.get("A/inbox/stats").json["head"] == 0


def test_publishing_up_to_the_limit_succeeds(alice: Caller) -> None:
    alice.publish(alice, delay_seconds=LIMIT, backoff={"base_seconds": 1, "max_seconds": LIMIT})
    alice.publish(alice, available_at=in_days(1.99))
    assert alice.get("A/inbox/stats").json["scheduled"] == 2


def test_release_beyond_the_limit_returns_422_and_keeps_the_lease(alice: Caller) -> None:
    event = alice.publish(alice)[0]["event_id"]
    alice.claim()
    order = {"claim_generation": 1, "delay_seconds": LIMIT + 1}
    named = {"release": [{"event_id": event, **order}]}
    assert refused_field(alice.post(f"A/inbox/{event}/release", order)) == "/delay_seconds"
    turn = alice.post("A/inbox/turn", named, headers={"Idempotency-Key": "k" * 16})
    assert refused_field(turn) == "/release/0/delay_seconds"
    (outcome,) = alice.post("A/inbox/settle", named).json["results"]
    assert outcome["problem"]["status"] == 422
    allowed = alice.post(f"A/inbox/{event}/release", order | {"delay_seconds": LIMIT})
    assert allowed.json["status"] == "pending"
