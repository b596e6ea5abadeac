"""Tests that validating similar events of a batch together does not change the outcome."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.events import publication
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller


@pytest.fixture
def settings() -> dict[str, object]:
    return {"payload_limit_bytes": 2048}


def numbered(alice: Caller, *numbers: int, **fields: Any) -> list[dict[str, Any]]:
    return [publication(alice, type="t", payload={"n": n}, **fields) for n in numbers]


def test_batch_preserves_order_and_fields(alice: Caller, bob: Caller) -> None:
    both = {"recipients": [alice.id, bob.id]}
    events = [
        *numbered(alice, 1, 2),
        *numbered(alice, 3, priority=5, correlation_id="c"),
        *numbered(alice, 4, 5, 6, **both),
    ]
    reported = alice.post("events", {"events": events}).json["events"]
    assert [event["sequence_number"] for event in reported] == [1, 2, 3, 4, 1, 5, 2, 6, 3]
    assert [event["recipient_id"] for event in reported[3:]] == [alice.id, bob.id] * 3
    read = alice.get("A/inbox").json["events"]
    assert [event["payload"]["n"] for event in read] == [1, 2, 3, 4, 5, 6]
    assert [event["priority"] for event in read] == [0, 0, 5, 0, 0, 0]
    assert [event["correlation_id"] for event in read] == [None, None, "c", None, None, None]
    assert [event["event_id"] for event in read] == [
        event["event_id"] for event in reported if event["recipient_id"] == alice.id
    ]
    assert [event["payload"]["n"] for event in bob.get("A/inbox").json["events"]] == [4, 5, 6]


def test_each_event_takes_its_type_from_its_own_payload(alice: Caller) -> None:
    events = [publication(alice, payload={"type": kind}) for kind in ("a", "b", "c")]
    assert alice.post("events", {"events": events}).status_code == 201
    assert [event["type"] for event in alice.get("A/inbox").json["events"]] == ["a", "b", "c"]
    events[1]["payload"] = {"type": ""}
    assert pointers(alice.post("events", {"events": [*numbered(alice, 1, 2), *events]})) == [
        "/events/3/type"
    ]


def test_errors_point_at_the_right_batch_index(alice: Caller) -> None:
    bad = numbered(alice, 1, 2, 3, priority=101)
    assert pointers(alice.post("events", {"events": [*numbered(alice, 0), *bad]})) == [
        f"/events/{index}/priority" for index in (1, 2, 3)
    ]
    late = {"available_at": "2031-01-02T00:00:00Z", "expires_at": "2031-01-01T00:00:00Z"}
    behind = [*numbered(alice, 1, 2), *numbered(alice, 3, **late)]
    assert pointers(alice.post("events", {"events": behind})) == ["/events/2/expires_at"]
    nowhere = [*numbered(alice, 1, 2), *numbered(alice, 3, recipients=[alice.id] * 2)]
    assert pointers(alice.post("events", {"events": nowhere})) == ["/events/2/recipients"]
    keyed = [*numbered(alice, 1, 2), *numbered(alice, 3, 4, idempotency_key="k")]
    assert pointers(alice.post("events", {"events": keyed})) == ["/events/3/idempotency_key"]
    large = [*numbered(alice, 1, 2), publication(alice, type="t", payload={"text": "x" * 2048})]
    response = alice.post("events", {"events": large})
    assert (response.status_code, response.json["pointer"]) == (413, "/events/2/payload")
    assert alice.get("A/inbox").json["events"] == []


def test_event_idempotency_key_works_across_requests(alice: Caller) -> None:
    keyed = numbered(alice, 3, idempotency_key="k")
    (created,) = alice.post("events", {"events": keyed}).json["events"]
    again = alice.post("events", {"events": [*numbered(alice, 1, 2), *keyed]}).json["events"]
    assert [event.get("existing", False) for event in again] == [False, False, True]
    assert again[2]["event_id"] == created["event_id"]


@pytest.mark.parametrize("stray", [None, 7, "text", True])
def test_stray_item_between_similar_events_returns_422(alice: Caller, stray: Any) -> None:
    first, last = numbered(alice, 1, 2)
    items = [first, stray, last]
    assert pointers(alice.post("events", {"events": items})) == ["/events/1"]
    turn = alice.post("A/inbox/turn", {"publish": items}, headers={"Idempotency-Key": "k"})
    assert pointers(turn) == ["/publish/1"]
    assert alice.get("A/inbox").json["events"] == []
