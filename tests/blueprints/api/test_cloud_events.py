"""Test publishing and reading CloudEvents with the official library."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Any

import pytest
from cloudevents.core.bindings.http import HTTPMessage, from_http, to_structured
from cloudevents.core.formats.json import JSONFormat
from cloudevents.core.v1.event import CloudEvent
from orjson import dumps, loads
from werkzeug.test import TestResponse

from tests.blueprints.support.world import Caller

SINGLE, BATCH = "application/cloudevents+json", "application/cloudevents-batch+json"
FORMAT = JSONFormat()


def event(data: Any = None, **attributes: Any) -> CloudEvent:
    return CloudEvent(
        {
            "id": "build-512",
            "source": "https://ci.example/acme",
            "type": "build.finished",
            "time": datetime(2031, 5, 1, 9, 30, tzinfo=UTC),
            "restanteproject": "main",
            **attributes,
        },
        {"build": 512} if data is None else data,
    )


def send(caller: Caller, path: str, one: CloudEvent) -> TestResponse:
    message = to_structured(one, FORMAT)
    return caller.post(path, data=message.body, headers=dict(message.headers))


def send_raw(caller: Caller, members: dict[str, Any], path: str = "A/events") -> TestResponse:
    return caller.post(path, data=dumps(members), headers={"Content-Type": SINGLE})


def read(response: TestResponse) -> CloudEvent:
    assert (response.status_code, response.content_type) == (200, SINGLE), response.text
    found = from_http(HTTPMessage(dict(response.headers), response.data), FORMAT)
    assert isinstance(found, CloudEvent)
    return found


def batch(response: TestResponse) -> list[CloudEvent]:
    assert (response.status_code, response.content_type) == (200, BATCH), response.text
    return [FORMAT.read(None, dumps(one)) for one in loads(response.data)]


def test_published_cloud_event_round_trips(alice: Caller) -> None:
    sent = event(
        subject="main", partitionkey="acme/site", correlationid="release", restantepriority=7
    )
    created = send(alice, "A/events", sent)
    assert created.status_code == 201, created.text
    event_id = created.json["events"][0]["event_id"]
    plain = alice.get(f"A/inbox/{event_id}").json
    assert (plain["type"], plain["ordering_key"], plain["correlation_id"], plain["priority"]) == (
        "build.finished",
        "acme/site",
        "release",
        7,
    )
    assert plain["payload"]["source"] == "https://ci.example/acme"
    assert not [name for name in plain["payload"] if name.startswith("restante")]
    left = read(alice.get(f"A/inbox/{event_id}", headers={"Accept": SINGLE}))
    assert left.get_data() == sent.get_data()
    for name in ("id", "source", "type", "time", "subject", "partitionkey", "correlationid"):
        assert left.get_attributes()[name] == sent.get_attributes()[name], name
    assert left.get_extension("restanteevent") == event_id
    assert left.get_extension("restantesender") == alice.id


def test_data_is_preserved_byte_for_byte(alice: Caller) -> None:
    text = (
        b'{"specversion":"1.0","id":"1","source":"s","type":"t","restanteproject":"main",'
        b'"data": {"n": 123456789012345678901234567890, "e": 1.0e2} }'
    )
    created = alice.post(
        "A/events", data=text, headers={"Content-Type": f"{SINGLE}; charset=utf-8"}
    )
    assert created.status_code == 201, created.text
    event_id = created.json["events"][0]["event_id"]
    left = alice.get(f"A/inbox/{event_id}", headers={"Accept": SINGLE})
    assert b'"data":{"n": 123456789012345678901234567890, "e": 1.0e2}' in left.data


@pytest.mark.parametrize("data", ["text", [1, 2], 7, {"a": None}])
def test_data_may_be_any_json(alice: Caller, data: Any) -> None:
    members = {**loads(to_structured(event(), FORMAT).body), "data": data}
    created = send_raw(alice, members)
    assert created.status_code == 201, created.text
    (claimed,) = alice.claim()
    assert claimed["payload"]["data"] == data


def test_source_and_id_deduplicate_publishes(alice: Caller, bob: Caller) -> None:
    first = send(alice, "A/events", event()).json["events"][0]
    again = send(alice, "A/events", event()).json["events"][0]
    assert (again["event_id"], again["existing"]) == (first["event_id"], True)
    turned = dict(reversed(loads(to_structured(event(), FORMAT).body).items()))
    data = dumps(turned).replace(b'"build":', b'"build": ')
    resent = alice.post("A/events", data=data, headers={"Content-Type": SINGLE})
    assert resent.json["events"][0]["event_id"] == first["event_id"]
    other = send(alice, "A/events", event({"build": 513}))
    assert other.json["type"] == "/problems/idempotency-key-reused"
    assert (
        send(alice, "A/events", event(id="build-513")).json["events"][0]["event_id"]
        != (first["event_id"])
    )
    to_both = send(alice, "events", event(restanterecipients=f"{alice.id}, {bob.id}", id="both"))
    assert [e["recipient_id"] for e in to_both.json["events"]] == [alice.id, bob.id]


def test_plain_event_is_wrapped_as_cloud_event_data(alice: Caller, ci: Caller) -> None:
    created = ci.publish(alice, payload={"n": 2**70}, ordering_key="k", expires_in_seconds=3600)
    (reported,) = batch(alice.get("A/inbox", headers={"Accept": BATCH}))
    assert reported.get_id() == created[0]["event_id"]
    assert reported.get_source().endswith(f"/{ci.id}")
    assert reported.get_data() == {"n": 2**70}
    assert reported.get_extension("partitionkey") == "k"
    response = alice.post("A/inbox/claim", {"lease_seconds": 60}, headers={"Accept": SINGLE})
    (claimed,) = batch(response)
    assert claimed.get_extension("restantegeneration") == "1"
    assert claimed.get_extension("restantefence") == "1"
    assert 0 < claimed.get_extension("restanteleasems") <= 60_000
    assert response.headers["Restante-Claim-Id"]
    assert response.headers["Restante-Claimable"] == "0"
    (held,) = batch(alice.get("A/inbox/claims", headers={"Accept": BATCH}))
    assert held.get_id() == created[0]["event_id"]
    alice.post(
        f"A/inbox/{created[0]['event_id']}/ack", {"claim_generation": 1, "result": {"payload": 1}}
    )
    done = alice.get(f"A/inbox/{created[0]['event_id']}", headers={"Accept": SINGLE})
    assert read(done).get_extension("restantestatus") == "completed"


def test_batch_pagination_is_in_response_headers(alice: Caller) -> None:
    for n in range(3):
        alice.publish(alice, payload={"n": n})
    response = alice.get("A/inbox?limit=2", headers={"Accept": f"{BATCH}, application/json;q=0.5"})
    assert len(batch(response)) == 2
    assert response.headers["Restante-Next-Cursor"] == "2"
    assert response.headers["Restante-Has-More"] == "true"
    assert response.headers["Restante-Epoch"]
    assert response.headers["Vary"] == "Accept"
    plain = alice.get("A/inbox", headers={"Accept": f"application/json, {BATCH};q=0.5"})
    assert plain.content_type == "application/json"
    assert alice.get("A/inbox", headers={"Accept": "*/*"}).content_type == "application/json"


def test_payload_cannot_forge_server_attributes(alice: Caller) -> None:
    forged = {
        "specversion": "1.0",
        "id": "1",
        "source": "s",
        "type": "t",
        "restantesender": "agt_root",
        "restantesigned": True,
    }
    alice.publish(alice, payload=forged)
    (reported,) = batch(alice.get("A/inbox", headers={"Accept": BATCH}))
    assert reported.get_extension("restantesender") == alice.id
    assert reported.get_extension("restantesigned") is False
    assert reported.get_data() == forged
    refused = send_raw(alice, {**forged, "restanteproject": "main"})
    assert {fault["pointer"] for fault in refused.json["errors"]} == {
        "/restantesender",
        "/restantesigned",
    }


@pytest.mark.parametrize("name", ["type", "correlationid", "causationid", "partitionkey"])
def test_payload_that_contradicts_its_event_is_wrapped_as_data(alice: Caller, name: str) -> None:
    posing = {"specversion": "1.0", "id": "1", "source": "s", "type": "note", name: "approved"}
    alice.publish(alice, type="note", payload=posing)
    (reported,) = batch(alice.get("A/inbox", headers={"Accept": BATCH}))
    assert (reported.get_type(), reported.get_data()) == ("note", posing)


INVALID_ATTRIBUTES: list[tuple[dict[str, Any], str]] = [
    ({"specversion": "0.3"}, "/specversion"),
    ({"id": ""}, "/id"),
    ({"source": None}, "/source"),
    ({"type": "t" * 129}, "/type"),
    ({"Upper": "x"}, "/Upper"),
    ({"nested": {"a": 1}}, "/nested"),
    ({"big": 2**31}, "/big"),
    ({"data_base64": "AA=="}, "/data_base64"),
    ({"restanteproject": None}, "/restanteproject"),
    ({"restanteproject": "no such/slug"}, "/restanteproject"),
    ({"restantepriority": 101}, "/restantepriority"),
    ({"restantepriority": "7"}, "/restantepriority"),
    ({"restanterecipients": "agt_1"}, "/restanterecipients"),
    ({"partitionkey": "k" * 201}, "/partitionkey"),
    ({"time": "x"}, "/time"),
    ({"time": "2031-02-30T09:30:00Z"}, "/time"),
    ({"time": "2031-02-01"}, "/time"),
    ({"subject": 7}, "/subject"),
    ({"data": None, "data_base64": "A"}, "/data_base64"),
    ({"expirytime": "soon"}, "/expirytime"),
]


@pytest.mark.parametrize(
    ("members", "pointer"), INVALID_ATTRIBUTES, ids=lambda v: v if type(v) is str else ""
)
def test_invalid_attribute_returns_422_with_pointer(
    alice: Caller, members: dict[str, Any], pointer: str
) -> None:
    good = loads(to_structured(event(), FORMAT).body)
    response = send_raw(alice, {**good, **members})
    assert (response.status_code, response.json["type"]) == (422, "/problems/validation-error")
    assert [fault["pointer"] for fault in response.json["errors"]] == [pointer]


def test_size_limits_scopes_and_content_types_are_enforced(alice: Caller, bob: Caller) -> None:
    big = send_raw(alice, {**loads(to_structured(event(), FORMAT).body), "data": "x" * 300_000})
    assert (big.status_code, big.json["type"]) == (413, "/problems/payload-too-large")
    foreign = send(alice, "A/events", event(restanteproject="other"))
    assert (foreign.status_code, foreign.json["required_scope"]) == (403, "agent:other:publish")
    assert alice.post("A/events", data=b"[]", headers={"Content-Type": SINGLE}).status_code == 400
    elsewhere = bob.post("A/inbox/claim", data=b"{}", headers={"Content-Type": SINGLE})
    assert elsewhere.status_code == 415
    batched = alice.post("A/events", data=b"[]", headers={"Content-Type": BATCH})
    assert batched.status_code == 415
