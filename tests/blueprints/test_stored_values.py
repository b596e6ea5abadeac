"""Limits apply to input. Whatever was accepted can be read in every format."""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import unquote

import pytest
from hypothesis import HealthCheck, given
from hypothesis import settings as hypothesis_settings

from restante.errors import ValidationFailed
from restante.inbox import Publication, message, producer_of, publish
from restante.storage.ids import Prefix, decode_id
from tests.blueprints.api.test_validation import JSON, pointers
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.support.world import Caller, World, open_world
from tests.support.json_texts import OBJECTS, VALUES

ONE, BATCH = "application/cloudevents+json", "application/cloudevents-batch+json"
ATTRIBUTES = '"specversion":"1.0","id":"1","source":"/s","type":"t"'


def nested(levels: int) -> str:
    return '{"a":' * levels + "1" + "}" * levels


def post_text(caller: Caller, path: str, text: str, kind: str = JSON) -> Any:
    return caller.post(path, data=text, content_type=kind)


def publish_text(agent: Caller, payload: str) -> str:
    response = post_text(agent, "A/events", f'{{"project":"main","type":"t","payload":{payload}}}')
    assert response.status_code == 201, response.text
    return str(response.json["events"][0]["event_id"])


def read_as_cloud_events(agent: Caller, event_id: str) -> list[dict[str, Any]]:
    """Claim the event, and return it from each route that can answer with CloudEvents."""
    responses = [
        agent.post("A/inbox/claim", {}, headers={"Accept": BATCH}),
        agent.get("A/inbox?limit=1000&status=open", headers={"Accept": BATCH}),
        agent.get("A/inbox/claims", headers={"Accept": BATCH}),
        agent.get(f"A/inbox/{event_id}", headers={"Accept": ONE}),
    ]
    assert [response.status_code for response in responses] == [200] * 4, responses[1].text
    *batches, single = (json.loads(response.data) for response in responses)
    return [single, *(e for batch in batches for e in batch if e["restanteevent"] == event_id)]


def test_cloud_event_depth_is_that_of_the_stored_payload(alice: Caller) -> None:
    template = f'{{{ATTRIBUTES},"restanteproject":"main","data":%s}}'
    assert pointers(post_text(alice, "A/events", template % nested(64), ONE)) == ["/data"]
    (event,) = post_text(alice, "A/events", template % nested(63), ONE).json["events"]
    for read in read_as_cloud_events(alice, event["event_id"]):
        assert read["data"] == json.loads(nested(63))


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
    for read in read_as_cloud_events(alice, f"evt_{made.event_id.hex()}"):
        assert read["data"] == json.loads(nested(200))


@hypothesis_settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(payload=OBJECTS, progress=OBJECTS, result=VALUES)
@pytest.mark.slow
def test_any_payload_progress_and_result_can_be_read_as_cloud_events(
    alice: Caller, payload: str, progress: str, result: str
) -> None:
    event_id = publish_text(alice, payload)
    path = f"A/inbox/{event_id}"
    assert [e["data"] for e in read_as_cloud_events(alice, event_id)] == [json.loads(payload)] * 4
    post_text(alice, f"{path}/renew", f'{{"claim_generation":1,"progress":{progress}}}')
    read = json.loads(alice.get(path, headers={"Accept": ONE}).data)
    assert json.loads(read["restanteprogress"]) == json.loads(progress)
    post_text(alice, f"{path}/ack", f'{{"claim_generation":1,"result":{result}}}')
    assert alice.get(path, headers={"Accept": ONE}).json["restantestatus"] == "completed"


AWKWARD = [
    nested(64),
    '{"n":' + "9" * 300 + ',"f":0.' + "1" * 5000 + ',"tiny":1e-999}',
    '{"\\u0000":"\\u0000","\\ud83d\\ude00":"\\uffff\u2028","a":1,"a":2}',
    '{"specversion":"1.0","id":[],"source":{},"type":"t","time":"\u0661","data_base64":"ä"}',
    f'{{{ATTRIBUTES},"time":"0000-00-00T99:99:99+99:00","x":1e30,"":null}}',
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
        for read in read_as_cloud_events(alice, failed):
            assert read["data"] == json.loads(payload)
        alice.post(f"A/inbox/{failed}/reject", {"claim_generation": 1, "reason": "no"})
        for path in (f"events/{done}", f"A/inbox/{done}", "A/memory/main/k", "A/state"):
            assert payload in alice.get(path).text
        assert payload in root.get("admin/quarantine").text
        assert alice.call("PATCH", "A/memory/main/k", json={"merge": {"b": 1}}).status_code == 200
        patch = {"event_ids": [failed], "merge_patch": {"b": 1}, "dry_run": True}
        assert root.post("admin/quarantine/redrive", patch).status_code == 200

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


def test_claim_id_is_percent_encoded_in_its_header(alice: Caller) -> None:
    alice.publish(alice)
    claim_id = "请求-100%-of-this-claim"
    response = alice.post("A/inbox/claim", {"claim_id": claim_id}, headers={"Accept": BATCH})
    assert response.headers["Restante-Claim-Id"].isascii()
    assert unquote(response.headers["Restante-Claim-Id"]) == claim_id
