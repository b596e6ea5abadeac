"""Test A2A 0.3. The official SDK's `compat.v0_3.types` is the `types` module of its version 0.3.26."""

from __future__ import annotations

import json
from typing import Any

from a2a.client.card_resolver import parse_agent_card
from a2a.compat.v0_3 import types
from werkzeug.test import TestResponse

from tests.blueprints.support.a2a import (
    ASK_FOR_INPUT,
    HEADERS,
    A2AClient,
    Json,
    answer,
    build_message,
    build_request,
)
from tests.support.world import Caller, World

AT_ONCE = {"blocking": False}
LOOKALIKE = {"role": "ROLE_USER", "state": "x", "parts": [1], "big": 10**30}
PARTS = [
    ({"kind": "text", "text": "Hi", "metadata": LOOKALIKE}, {"text": "Hi", "metadata": LOOKALIKE}),
    ({"kind": "data", "data": LOOKALIKE}, {"data": LOOKALIKE}),
    (
        {"kind": "data", "data": {"value": [1]}, "metadata": {"data_part_compat": True}},
        {"data": [1]},
    ),
    ({"kind": "file", "file": {"bytes": "eA==", "name": "x"}}, {"raw": "eA==", "filename": "x"}),
    (
        {"kind": "file", "file": {"uri": "https://example.com/", "mimeType": "text/html"}},
        {"url": "https://example.com/", "mediaType": "text/html"},
    ),
]


def build_old_message(**fields: Any) -> Json:
    return build_message(kind="message", role="user", parts=[PARTS[0][0]]) | fields


def post(client: A2AClient, method: str, **params: Any) -> TestResponse:
    return client.post_body(json.dumps(build_request(method, **params)), **{"A2A-Version": ""})


def read(response: TestResponse) -> list[Json]:
    """Return the results and errors in a body, none of whose fields may be unknown or missing."""
    bodies = [json.loads(line.removeprefix("data:")) for line in response.text.split("\n") if line]
    for body in bodies:
        parsed = types.SendStreamingMessageResponse.model_validate(body)
        assert parsed.model_dump(mode="json", exclude_none=True) == body
    return [body.get("result") or body["error"] for body in bodies]


def test_card_is_valid_for_both_versions_at_every_path(world: World, client: A2AClient) -> None:
    url = f"{world.state.settings.public_url}/a2a/{client.agent_id}"
    for path in ("/.well-known/agent-card.json", "/.well-known/agent.json", "/", ""):
        response = world.client.get(url + path)
        old = types.AgentCard.model_validate(response.json)
        assert (old.url, old.protocol_version) == (url, "0.3.0")
        assert old.security == [{"clientCredentials": []}, {"authorizationCode": []}]
        assert "A2A-Version" in response.vary
        only_new = world.client.get(url + path, headers=HEADERS).json
        assert parse_agent_card(response.json) == parse_agent_card(only_new)


def test_send_waits_by_default_and_translates_every_kind_of_part(
    client: A2AClient, alice: Caller
) -> None:
    old, new = map(list, zip(*PARTS, strict=True))
    response = post(client, "message/send", message=build_old_message(parts=old), configuration={})
    result = {"message": "Done.", "artifacts": [{"parts": [*new, {"raw": "-_8"}]}]}
    (event,) = json.loads(alice.post("A/inbox/claim", {}).text)["events"]
    alice.post(
        f"A/inbox/{event['event_id']}/ack",
        data=json.dumps({"claim_generation": 1, "result": {"a2a": result}}),
        headers={"Content-Type": "application/json"},
    )
    message = event["payload"]["message"]
    assert (message["role"], message["parts"]) == ("ROLE_USER", new)
    (task,) = read(response)
    assert (task["status"]["state"], task["status"]["message"]["role"]) == ("completed", "agent")
    assert task["history"][0]["parts"] == old
    assert task["artifacts"][0]["parts"] == [*old, {"kind": "file", "file": {"bytes": "+/8="}}]
    assert read(post(client, "tasks/get", id=task["id"])) == [task]
    assert client.state(task) == "COMPLETED"


def test_only_the_last_update_of_a_stream_is_final(client: A2AClient, alice: Caller) -> None:
    (task,) = read(post(client, "message/send", message=build_old_message(), configuration=AT_ONCE))
    response = post(client, "tasks/resubscribe", id=task["id"])
    answer(alice, ASK_FOR_INPUT)
    states = [(item["status"]["state"], item.get("final")) for item in read(response)]
    assert states == [("submitted", None), ("working", False), ("input-required", True)]
    response = post(client, "message/stream", message=build_old_message(taskId=task["id"]))
    answer(alice, 7)
    assert [(item["kind"], item.get("final")) for item in read(response)] == [
        ("task", None),
        ("status-update", False),
        ("artifact-update", None),
        ("status-update", True),
    ]


def test_errors_use_the_names_of_0_3(client: A2AClient) -> None:
    task, message = {"id": client.send()["id"]}, build_old_message()
    assert read(post(client, "tasks/cancel", **task))[0]["status"]["state"] == "canceled"
    cases: list[tuple[str, Json, int, str]] = [
        ("tasks/get", {"id": "unknown"}, -32001, "unknown"),
        ("tasks/cancel", task, -32002, "in canceled"),
        ("tasks/resubscribe", task, -32004, "tasks/get"),
        ("agent/getAuthenticatedExtendedCard", {}, -32007, "public card"),
        ("tasks/send", {}, -32601, "message/send"),
    ]
    for action in ("set", "get", "list", "delete"):
        cases += [(f"tasks/pushNotificationConfig/{action}", task, -32003, "tasks/resubscribe")]
    for params, code, text in (
        (
            {"configuration": {"pushNotificationConfig": {"url": "https://example.com/"}}},
            -32003,
            "push",
        ),
        ({"configuration": {"blocking": "no"}}, -32602, "configuration.blocking"),
        ({"message": 1}, -32602, "params.message"),
        ({"message": message | {"role": "agent"}}, -32602, "'user'"),
        ({"message": message | {"parts": [1]}}, -32602, "parts.0"),
        ({"message": message | {"parts": [{"kind": [], "text": ""}]}}, -32602, "parts.0.kind"),
        ({"message": message | {"parts": [{"file": {"bytes": "!"}}]}}, -32602, "0.file.bytes"),
    ):
        cases += [("message/send", {"message": message, **params}, code, text)]
    for method, fields, code, text in cases:
        (error,) = read(post(client, method, **fields))
        assert (error["code"], text in error["message"]) == (code, True), error


def test_client_that_accepts_only_a_stream_gets_its_error_as_an_event(client: A2AClient) -> None:
    body = json.dumps(build_request("tasks/resubscribe", id="unknown"))
    response = client.post_body(body, **{"A2A-Version": "0.3.0", "Accept": "text/event-stream"})
    assert (response.mimetype, read(response)[0]["code"]) == ("text/event-stream", -32001)
