"""Test `report: ["completed"]`, which sends an event's result to its producer's inbox."""

from __future__ import annotations

import pytest

from restante.inbox.events.json_text import MAX_DEPTH
from tests.blueprints.support.events import JSON, settle_next
from tests.support.world import Caller, World

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]


@pytest.fixture
def settings() -> dict[str, object]:
    return {"payload_limit_bytes": 1024}


@pytest.mark.parametrize(
    "result",
    [
        b'{ "n": 1.10, "big": 123456789012345678901234567890, "s": "\\u00e9" }',
        b'"%b"' % (b"x" * 1022),
        b"[" * (MAX_DEPTH - 1) + b"]" * (MAX_DEPTH - 1),
        b"false",
    ],
    ids=["exact", "largest", "deepest", "false"],
)
def test_report_has_the_exact_result_once(alice: Caller, bob: Caller, result: bytes) -> None:
    event_id = bob.publish(alice, report=["completed"], correlation_id="c")[0]["event_id"]
    alice.claim()
    body = b'{"claim_generation":1,"result":%b}' % result
    for _ in range(2):
        response = alice.post(f"A/inbox/{event_id}/ack", data=body, content_type=JSON)
        assert response.status_code == 200, response.text
    assert result in bob.get("A/inbox").data
    claimed = bob.post("A/inbox/claim", {})
    (report,) = claimed.json["events"]
    assert b'"result":%b}' % result in claimed.data
    assert (report["type"], report["correlation_id"]) == ("delivery_report", "c")
    assert (report["payload"]["status"], report["payload"]["event_id"]) == ("completed", event_id)


def test_every_way_to_complete_reports_to_a_full_inbox(
    world: World, alice: Caller, bob: Caller
) -> None:
    admin = world.service("acme", "admin", ["tenant:agents:write"])
    admin.call("PATCH", f"admin/agents/{bob.id}", json={"max_pending": 1})
    alice.publish(bob)
    ids = [bob.publish(alice, report=["completed"])[0]["event_id"] for _ in range(5)]
    alice.claim(limit=4)
    acks = [{"event_id": ids[n], "claim_generation": 1, "result": n} for n in range(4)]
    renew = {"event_id": ids[1], "claim_generation": 1}
    alice.post("A/inbox/settle", {"ack": acks[:1], "renew": [renew]})
    alice.post("A/inbox/turn", {"ack": [acks[1], {**acks[2], "claim_generation": 2}]})
    alice.post("A/inbox/turn", {"ack": acks[1:2]})
    alice.post("A/inbox/commit", {"through_cursor": 5})
    alice.claim(ack=acks[2:])
    reports = [event["payload"] for event in bob.claim()[1:]]
    assert [(ids.index(r["event_id"]), r["result"]) for r in reports] == [
        (0, 0),
        (1, 1),
        (4, None),
        (2, 2),
        (3, 3),
    ]


def test_other_outcomes_and_services_get_no_report(alice: Caller, bob: Caller, ci: Caller) -> None:
    bob.publish(alice, report=["quarantined", "expired", "cancelled"])
    settle_next(alice, "ack")
    bob.publish(alice, report=["completed"])
    settle_next(alice, "reject", reason="no")
    ci.publish(alice, report=["completed", "quarantined", "expired", "cancelled"])
    settle_next(alice, "ack")
    assert bob.claim() == []
