"""Test how the result of an ack becomes a task's status and artifacts."""

from __future__ import annotations

import json
from typing import Any

import pytest
from a2a.types import a2a_pb2

from restante.a2a.models import TaskState
from restante.a2a.results import MAX_DATA_DEPTH
from tests.blueprints.support.a2a import (
    A2AClient,
    answer,
    build_message,
    build_request,
    get_state,
    get_text,
)
from tests.blueprints.support.mcp_model import ToolCaller
from tests.support.world import Caller

NUMBERS = "[42,1.0,9007199254740993,123456789012345678901234567890,0.10000000000000000001,1E+2,-0]"


def nest(levels: int) -> Any:
    return {"a": nest(levels - 1)} if levels else 1


def test_states_have_the_numbers_of_the_official_sdk() -> None:
    assert {state.value: n for n, state in enumerate(TaskState)} == dict(a2a_pb2.TaskState.items())


def test_plain_result_becomes_one_artifact(client: A2AClient, alice: Caller) -> None:
    data = [{"ok": True, "none": None}, {}, [], 0, False, {"a2a": 1, "b": 2}, nest(MAX_DATA_DEPTH)]
    deep = nest(MAX_DATA_DEPTH + 1)
    for result, part in (
        *((value, {"data": value}) for value in data),
        *((text, {"text": text}) for text in ("", "Done \0 ✓", "x" * 260_000)),
        (deep, {"text": json.dumps(deep), "mediaType": "application/json"}),
    ):
        task = client.send()
        answer(alice, result)
        task = client.get(task)
        (artifact,) = task["artifacts"]
        assert (get_state(task), artifact["parts"]) == ("COMPLETED", [part])
        assert artifact["artifactId"]


def test_null_result_completes_the_task_without_an_artifact(
    client: A2AClient, alice: Caller
) -> None:
    task = client.send()
    answer(alice, None)
    assert (client.state(task), "artifacts" in client.get(task)) == ("COMPLETED", False)


@pytest.mark.parametrize(
    "result", [NUMBERS, f'{{"a2a":{{"artifacts":[{{"parts":[{{"data":{NUMBERS}}}]}}]}}}}']
)
def test_numbers_are_unchanged(client: A2AClient, alice: Caller, result: str) -> None:
    message = build_message(parts=[{"data": "N"}], metadata={"n": "N"})
    request = build_request(
        "SendMessage", message=message, configuration={"returnImmediately": True}
    )
    task = client.post_body(json.dumps(request).replace('"N"', NUMBERS)).json["result"]["task"]
    claim = alice.post("A/inbox/claim", {})
    assert claim.text.count(NUMBERS) == 2
    path = f"A/inbox/{claim.json['events'][0]['event_id']}/ack"
    alice.post(
        path, data=f'{{"claim_generation":1,"result":{result}}}', content_type="application/json"
    )
    assert client.post("GetTask", id=task["id"]).text.count(NUMBERS) == 3


def test_a2a_result_sets_state_message_and_artifacts(client: A2AClient, alice: Caller) -> None:
    task = client.send()
    draft = {"artifactId": "report", "parts": [{"text": "Draft"}]}
    file = {
        "name": "log",
        "parts": [{"raw": "eA==", "filename": "x.txt", "mediaType": "text/plain"}],
    }
    answer(alice, {"a2a": {"state": "TASK_STATE_INPUT_REQUIRED", "artifacts": [draft, file]}})
    client.send(taskId=task["id"])
    final = {**draft, "parts": [{"url": "https://example.com/report"}, {"data": None}]}
    message = {"messageId": "mine", "taskId": "forged", "parts": [{"text": "Done"}]}
    answer(alice, {"a2a": {"message": message, "artifacts": [final]}})
    task = client.get(task)
    assert get_state(task) == "COMPLETED"
    assert task["artifacts"] == [final, {**file, "artifactId": task["artifacts"][1]["artifactId"]}]
    ids = {"taskId": task["id"], "contextId": task["contextId"]}
    assert task["status"]["message"] == {**message, **ids, "role": "ROLE_AGENT"}
    for state in ("FAILED", "REJECTED", "CANCELED"):
        task = client.send()
        answer(alice, {"a2a": {"state": f"TASK_STATE_{state}", "message": "Sorry."}})
        task = client.get(task)
        assert (get_state(task), get_text(task["status"]["message"])) == (state, "Sorry.")


def test_malformed_a2a_result_fails_the_task_and_says_why(client: A2AClient, alice: Caller) -> None:
    for fields, problem in (
        (None, "a2a is invalid: Input should be an object"),
        ({"state": "TASK_STATE_WORKING"}, "but is TASK_STATE_WORKING"),
        ({"state": "TASK_STATE_AUTH_REQUIRED"}, "but is TASK_STATE_AUTH_REQUIRED"),
        ({"state": "done"}, "a2a.state"),
        ({"state": 1.5}, "a2a.state"),
        ({"artifact": []}, "a2a.artifact "),
        ({"message": 5}, "a2a.message"),
        ({"message": {"role": "ROLE_USER", "parts": [{"text": ""}]}}, "a2a.message.role"),
        ({"artifacts": [{"parts": []}]}, "a2a.artifacts.0.parts"),
        ({"artifacts": [{"parts": [{"text": "a", "url": "b"}]}]}, "exactly one of"),
        ({"artifacts": [{"parts": [{"raw": "no!"}]}]}, "base64"),
        ({"artifacts": [{"parts": [{"data": nest(MAX_DATA_DEPTH + 1)}]}]}, "nested deeper"),
    ):
        task = client.send()
        answer(alice, {"a2a": fields})
        task = client.get(task)
        assert (get_state(task), "artifacts" in task) == ("FAILED", False)
        assert problem in get_text(task["status"]["message"])


def test_every_form_of_ack_delivers_its_result(client: A2AClient, alice: Caller) -> None:
    for path in ("settle", "claim", "turn"):
        task = client.send()
        ack = {"event_id": alice.claim()[0]["event_id"], "claim_generation": 1, "result": path}
        alice.post(f"A/inbox/{path}", {"ack": [ack]}, headers={"Idempotency-Key": path})
        assert get_text(client.get(task)["artifacts"][0]) == path
    task, model = client.send(), ToolCaller(alice)
    model.ok("ack", lease=model.claim()["lease"], result={"by": "mcp"})
    assert client.get(task)["artifacts"][0]["parts"] == [{"data": {"by": "mcp"}}]


@pytest.mark.parametrize("state", ["done", "TASK_STATE_WORKING", 2, []])
def test_error_for_a_wrong_state_offers_only_the_allowed_ones(
    client: A2AClient, alice: Caller, state: object
) -> None:
    task = client.send()
    answer(alice, {"a2a": {"state": state}})
    text = get_text(client.get(task)["status"]["message"])
    assert "TASK_STATE_INPUT_REQUIRED" in text
    assert "TASK_STATE_SUBMITTED" not in text
