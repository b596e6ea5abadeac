"""Limits apply to input. Whatever was accepted can be read on every route."""

from __future__ import annotations

import json
from typing import Any

import pytest
from hypothesis import HealthCheck, given
from hypothesis import settings as hypothesis_settings

from restante.errors import ValidationFailed
from restante.ids import Prefix, decode_id
from restante.inbox import Publication, message, producer_of, publish
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.events import JSON, post_text
from tests.blueprints.support.problems import pointers
from tests.support.json_texts import OBJECTS, VALUES
from tests.support.world import Caller, World, open_world


def nested(levels: int) -> str:
    return '{"a":' * levels + "1" + "}" * levels


def publish_text(agent: Caller, payload: str) -> str:
    response = post_text(agent, "A/events", f'{{"project":"main","type":"t","payload":{payload}}}')
    assert response.status_code == 201, response.text
    return str(response.json["events"][0]["event_id"])


def read_payloads(agent: Caller, event_id: str) -> list[Any]:
    """Claim the event, and return its payload from each of the four routes that show it."""
    responses = [
        agent.post("A/inbox/claim", {}),
        agent.get("A/inbox?limit=1000&status=open"),
        agent.get("A/inbox/claims"),
        agent.get(f"A/inbox/{event_id}"),
    ]
    assert [response.status_code for response in responses] == [200] * 4, responses[1].text
    *pages, single = (json.loads(response.data) for response in responses)
    events = [single, *(event for page in pages for event in page["events"])]
    return [event["payload"] for event in events if event["event_id"] == event_id]


def test_cloud_event_is_a_valid_payload_but_not_a_request_format(alice: Caller) -> None:
    text = '{"specversion":"1.0","id":"1","source":"/s","type":"t","data":{"n":1}}'
    assert read_payloads(alice, publish_text(alice, text)) == [json.loads(text)] * 4
    response = alice.post("A/events", data=text, content_type="application/cloudevents+json")
    assert response.status_code == 415


def test_post_depth_is_that_of_the_stored_payload(alice: Caller, bob: Caller) -> None:
    room = bob.post("rooms", {"project": "main", "name": "r", "members": [alice.id]}).json
    path = f"rooms/{room['room_id']}/posts"
    assert pointers(post_text(bob, path, f'{{"content":{nested(64)}}}')) == ["/content"]
    assert post_text(bob, path, f'{{"content":{nested(63)}}}').json["number"] == 1


def test_in_process_message_has_the_depth_limit(alice: Caller) -> None:
    message([alice.id], project="main", type="t", payload=json.loads(nested(64)))
    with pytest.raises(ValidationFailed, match=r"/payload.* 64 levels"):
        message([alice.id], project="main", type="t", payload=json.loads(nested(65)))


def test_stored_payload_beyond_the_depth_limit_is_readable(world: World, alice: Caller) -> None:
    recipients = (decode_id(Prefix.AGENT, alice.id) or b"",)
    deep = Publication(
        recipients=recipients, project="main", type="t", payload=nested(200).encode()
    )
    (made,) = world.state.database.run(lambda s: publish(s, producer_of(s, alice.id), [deep]))
    assert read_payloads(alice, made.public_id) == [json.loads(nested(200))] * 4


@pytest.mark.long_simulation(reason="fuzzes the stored values")
@hypothesis_settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(payload=OBJECTS, progress=OBJECTS, result=VALUES)
def test_any_payload_progress_and_result_can_be_read(
    alice: Caller, payload: str, progress: str, result: str
) -> None:
    event_id = publish_text(alice, payload)
    path = f"A/inbox/{event_id}"
    assert read_payloads(alice, event_id) == [json.loads(payload)] * 4
    post_text(alice, f"{path}/renew", f'{{"claim_generation":1,"progress":{progress}}}')
    assert json.loads(alice.get(path).data)["progress"] == json.loads(progress)
    post_text(alice, f"{path}/ack", f'{{"claim_generation":1,"result":{result}}}')
    assert json.loads(alice.get(path).data)["result"] == json.loads(result)


AWKWARD = [
    nested(64),
    '{"n":' + "9" * 300 + ',"f":0.' + "1" * 5000 + ',"tiny":1e-999}',
    '{"\\u0000":"\\u0000","\\ud83d\\ude00":"\\uffff\u2028","a":1,"a":2}',
    '{"text":"' + "x" * 200_000 + '"}',
]


@pytest.mark.slow
@pytest.mark.parametrize("payload", AWKWARD, ids=range(len(AWKWARD)))
def test_awkward_values_stay_usable_after_the_limit_is_lowered(
    world: World, alice: Caller, payload: str
) -> None:
    """The second application serves the same database with the smallest payload limit."""
    root = world.service("acme", "root", ["tenant:quarantine:read", "tenant:quarantine:write"])
    done, failed = publish_text(alice, payload), publish_text(alice, payload)
    alice.claim(limit=1)
    post_text(alice, f"A/inbox/{done}/ack", f'{{"claim_generation":1,"result":{payload}}}')
    alice.call("PUT", "A/memory/main/k", data=f'{{"value":{payload}}}', content_type=JSON)

    lowered = {"payload_limit_bytes": 1024}
    with open_world(world.state.settings.database_url, lowered, populate=False) as later:
        alice.client = root.client = later.client
        assert read_payloads(alice, failed) == [json.loads(payload)] * 4
        alice.post(f"A/inbox/{failed}/reject", {"claim_generation": 1, "reason": "no"})
        for path in (f"events/{done}", f"A/inbox/{done}", "A/memory/main/k", "A/state"):
            assert payload in alice.get(path).text
        assert payload in root.get("admin/quarantine").text
        assert alice.call("PATCH", "A/memory/main/k", json={"merge": {"b": 1}}).status_code == 200

        later.tenants = world.tenants
        browser = signed_in(later)
        assert browser.get("/quarantine").status_code == 200
        for path in (f"{done}/payload", f"{failed}/payload", f"{failed}/amend"):
            browser.post(f"/events/{path}", {"csrf": browser.token()})
            assert browser.follow().status_code == 200


def test_huge_integer_in_the_amend_form_is_a_form_error(world: World, alice: Caller) -> None:
    event_id = publish_text(alice, "{}")
    alice.claim()
    alice.post(f"A/inbox/{event_id}/reject", {"claim_generation": 1, "reason": "no"})
    browser = signed_in(world)
    form = {"csrf": browser.token(), "step": "check", "payload": '{"n":' + "9" * 5000 + "}"}
    assert browser.post(f"/events/{event_id}/amend", form).status_code == 422
