"""Test validation of request bodies, query parameters and headers."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.events import JSON, publication
from tests.blueprints.support.problems import pointers
from tests.support.world import Caller


@pytest.mark.parametrize(
    "body",
    [
        b" ",
        b"[]",
        b"null",
        b'"text"',
        b"{",
        b'{"limit":1}x',
        b'{"limit":NaN}',
        b'{"limit":1,"limit":2}',
        b'{"claim_id":"\\ud800"}',
        b'{"claim_id":"\xff"}',
        b'{"limit":' + b"[" * 30_000 + b"]" * 30_000 + b"}",
    ],
    ids=lambda body: repr(body[:24]),
)
def test_body_that_is_not_a_json_object_returns_400(alice: Caller, body: bytes) -> None:
    response = alice.post("A/inbox/claim", data=body, content_type=JSON)
    assert (response.status_code, response.json["type"]) == (400, "/problems/malformed-json"), (
        response.text
    )


@pytest.mark.parametrize(
    "kind",
    [
        "text/plain",
        "application/x-www-form-urlencoded",
        "application/json; charset=latin-1",
        "json",
    ],
)
def test_other_content_types_are_415(alice: Caller, kind: str) -> None:
    response = alice.post("A/inbox/claim", data=b"{}", content_type=kind)
    assert (response.status_code, response.json["type"]) == (
        415,
        "/problems/unsupported-media-type",
    )


@pytest.mark.parametrize(
    "kind", ["application/json", "application/json; charset=utf-8", "Application/JSON"]
)
def test_json_in_utf_8_is_read(alice: Caller, kind: str) -> None:
    assert alice.post("A/inbox/claim", data=b"{}", content_type=kind).status_code == 200


def test_a_body_without_a_content_type_is_415(alice: Caller) -> None:
    assert alice.post("A/inbox/claim", data=b"{}").status_code == 415


def test_all_validation_errors_are_reported_together(alice: Caller) -> None:
    response = alice.post(
        "A/inbox/claim",
        {
            "limit": 0,
            "lease_seconds": 43_201,
            "wait_seconds": True,
            "consumer": "",
            "nope": 1,
            "a/b~c": 2,
        },
    )
    assert sorted(pointers(response)) == [
        *("/a~1b~0c", "/consumer", "/lease_seconds", "/limit", "/nope", "/wait_seconds"),
    ]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "body", "pointer"),
    [
        ("claim", {"limit": 1001}, "/limit"),
        ("claim", {"limit": 1.5}, "/limit"),
        ("claim", {"limit": "10"}, "/limit"),
        ("claim", {"lease_seconds": 0}, "/lease_seconds"),
        ("claim", {"wait_seconds": 31}, "/wait_seconds"),
        ("claim", {"claim_id": "short"}, "/claim_id"),
        ("claim", {"claim_id": "x" * 65}, "/claim_id"),
        ("claim", {"consumer": "tab\there"}, "/consumer"),
        ("claim", {"projects": []}, "/projects"),
        ("claim", {"projects": ["no slug"]}, "/projects/0"),
        ("claim", {"after_cursor": -1}, "/after_cursor"),
        ("claim", {"after_cursor": 2**63}, "/after_cursor"),
        ("release", {}, "/consumer"),
        ("commit", {}, "/through_cursor"),
        ("commit", {"through_cursor": -1}, "/through_cursor"),
        ("settle", {"ack": [{"claim_generation": 1}]}, "/ack/0/event_id"),
        ("settle", {"ack": [{"event_id": "evt_x"}]}, "/ack/0/claim_generation"),
        ("settle", {"acks": []}, "/acks"),
        (
            "settle",
            {"renew": [{"event_id": "e", "claim_generation": 1, "result": {}}]},
            "/renew/0/result",
        ),
        ("evt_x/ack", {"claim_generation": -1}, "/claim_generation"),
        ("evt_x/renew", {"claim_generation": 1, "progress": []}, "/progress"),
        ("evt_x/renew", {"claim_generation": 1, "progress": {"x": "y" * 4096}}, "/progress"),
        ("evt_x/release", {"claim_generation": 1, "delay_seconds": -1}, "/delay_seconds"),
        ("evt_x/release", {"claim_generation": 1, "error": {"code": ""}}, "/error/code"),
        (
            "evt_x/release",
            {"claim_generation": 1, "error": {"code": "c", "message": "m", "outcome": "maybe"}},
            "/error/outcome",
        ),
        ("evt_x/reject", {"claim_generation": 1, "reason": ""}, "/reason"),
    ],
)
def test_invalid_inbox_field_returns_422_with_pointer(
    alice: Caller, path: str, body: dict[str, Any], pointer: str
) -> None:
    assert pointers(alice.post(f"A/inbox/{path}", body)) == [pointer]


def test_empty_batch_returns_422(alice: Caller) -> None:
    assert pointers(alice.post("events", {"events": []})) == ["/events"]


def test_unknown_publish_field_returns_422_with_pointer(alice: Caller) -> None:
    body = publication(alice, sequence_number=7)
    assert pointers(alice.post("events", body)) == ["/sequence_number"]
    in_batch = alice.post("events", {"events": [publication(alice), body]})
    assert pointers(in_batch) == ["/events/1/sequence_number"]
    assert alice.get("A/inbox/stats").json["head"] == 0


@pytest.mark.parametrize(
    ("verb", "body"),
    [
        ("renew", {"lease_seconds": None, "progress": None}),
        ("release", {"delay_seconds": None, "error": None}),
        ("ack", {"result": None}),
    ],
)
def test_optional_field_may_be_null(alice: Caller, verb: str, body: dict[str, Any]) -> None:
    response = alice.post(f"A/inbox/evt_{'0' * 32}/{verb}", {"claim_generation": 1, **body})
    assert response.status_code == 404, (
        response.text
    )  # the body is valid, but the event does not exist


def test_names_and_keys_with_control_characters_are_422(alice: Caller) -> None:
    event = {"recipients": [alice.id], "project": "main", "type": "t", "payload": {}}
    room = {"project": "main", "name": "n", "members": []}
    work = {"project": "main", "payload": {}}
    keys = ("correlation_id", "causation_id", "ordering_key", "supersedes_key", "idempotency_key")
    for path, body, member in (
        *(("events", event, key) for key in (*keys, "type")),
        ("rooms", room, "name"),
        ("assignments", work, "capability"),
        ("assignments", work | {"policy": "sticky"}, "sticky_key"),
        ("A/inbox/claim", {}, "consumer"),
        ("A/inbox/claim", {}, "claim_id"),
    ):
        response = alice.post(path, body | {member: "0123456789abcdef\x00"})
        assert response.status_code == 422, (path, member)
        (fault,) = response.json["errors"]
        assert fault["pointer"] == f"/{member}"
        assert fault["detail"].startswith("must not contain control characters")
    untyped = {**event, "type": None, "payload": {"type": "a\x9f"}}
    assert pointers(alice.post("events", untyped)) == ["/payload/type"]
    assert alice.claim() == []


def test_validation_message_is_rewritten(alice: Caller) -> None:
    (fault,) = alice.post("A/inbox/claim", {"projects": []}).json["errors"]
    assert fault["detail"] == "must have at least 1 item"


def test_oversized_number_reports_the_maximum(alice: Caller) -> None:
    for path in ("A/inbox?after_cursor=", "A/memory?after_revision="):
        for digits in ("9223372036854775808", "1" + "0" * 25, "9" * 2000):
            (fault,) = alice.get(path + digits).json["errors"]
            assert fault["detail"] == "must be less than or equal to 9223372036854775807"


def test_publish_to_agent_path_rejects_recipients(alice: Caller) -> None:
    assert pointers(alice.post("A/events", publication(alice))) == ["/recipients"]


def test_a_recipient_named_twice_is_422(alice: Caller) -> None:
    response = alice.post("events", publication(alice, recipients=[alice.id, alice.id]))
    assert pointers(response) == ["/recipients"]


def test_settling_an_event_twice_in_one_request_returns_422(alice: Caller) -> None:
    (event,) = alice.publish(alice)
    alice.claim()
    named = {"event_id": event["event_id"], "claim_generation": 1}
    assert pointers(alice.post("A/inbox/settle", {"ack": [named], "release": [named]})) == [
        "/release/0/event_id"
    ]
    assert alice.get("A/inbox/stats").json["claimed"] == 1


@pytest.mark.parametrize(
    ("query", "name"),
    [
        ("limit=0", "limit"),
        ("limit=1001", "limit"),
        ("limit=ten", "limit"),
        ("limit=1_0", "limit"),
        ("limit=%2B5", "limit"),
        ("limit=", "limit"),
        ("after_cursor=-1", "after_cursor"),
        ("after_cursor=1.0", "after_cursor"),
        ("after_cursor=99999999999999999999", "after_cursor"),
        ("wait_seconds=31", "wait_seconds"),
        ("status=closed", "status"),
        ("projects=", "projects"),
        ("projects=a,,b", "projects"),
        ("projects=no+slug", "projects"),
        ("after_curser=1", "after_curser"),
        ("limit=1&limit=2", "limit"),
        ("limit=%FF", ""),
    ],
)
def test_invalid_query_parameter_returns_422(alice: Caller, query: str, name: str) -> None:
    assert pointers(alice.get(f"A/inbox?{query}")) == [name]


def test_unknown_query_parameter_returns_422(alice: Caller) -> None:
    assert pointers(alice.get("A/inbox/stats?verbose=1")) == ["verbose"]
    assert pointers(alice.post("A/inbox/claim?limit=1", {})) == ["limit"]


def test_receipt_list_requires_exactly_one_filter(alice: Caller) -> None:
    assert pointers(alice.get("events")) == [""]
    assert pointers(alice.get(f"events?correlation_id=c&recipient={alice.id}")) == [""]
    assert alice.get("events?recipient=nonsense").json == {"events": [], "next_page_token": None}
    altered = alice.get("events?correlation_id=c&page_token=made-up")
    assert (altered.status_code, altered.json["type"]) == (400, "/problems/page-token-invalid")
