"""Test sending messages, and reading, listing and canceling tasks."""

from __future__ import annotations

from typing import Any

import pytest

from restante.inbox.events import page_size
from tests.blueprints.support.a2a import (
    ASK_FOR_INPUT,
    A2AClient,
    Json,
    answer,
    build_message,
    get_state,
    get_text,
    turn_on_a2a,
)
from tests.blueprints.support.administration import administrator, change, step
from tests.blueprints.support.problems import problem
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]

AT_ONCE = {"returnImmediately": True}


def test_message_becomes_an_event(client: A2AClient, alice: Caller) -> None:
    message = build_message(metadata={"trace": "t"}, referenceTaskIds=["other"])
    task = client.call("SendMessage", message=message, configuration=AT_ONCE)["task"]
    assert get_state(task) == "SUBMITTED"
    assert task["history"] == [{**message, "taskId": task["id"], "contextId": task["contextId"]}]
    (event,) = alice.claim()
    assert event["payload"] == {
        "task_id": task["id"],
        "context_id": task["contextId"],
        "message": message,
    }
    assert (event["type"], event["producer"]["id"]) == ("a2a.request", client.caller.id)
    assert (event["ordering_key"], event["correlation_id"]) == (task["id"], task["contextId"])
    assert client.state(task) == "WORKING"


def test_message_is_not_prefetched(client: A2AClient, alice: Caller) -> None:
    alice.publish(alice)
    alice.publish(alice)
    task = client.call("SendMessage", message=build_message(), configuration=AT_ONCE)["task"]
    assert len(alice.claim(limit=1, prefetch=5)) == 2
    assert client.state(task) == "SUBMITTED"


def test_other_protojson_forms_reach_the_agent_in_the_usual_form(
    client: A2AClient, alice: Caller
) -> None:
    part = {"text": "Hi", "media_type": "text/plain", "data": None, "kind": "text"}
    message = {"message_id": "m", "role": 1, "parts": [part], "taskId": None}
    configuration = {"return_immediately": True, "history_length": "0"}
    assert (
        "history"
        not in client.call("SendMessage", message=message, configuration=configuration)["task"]
    )
    parts = [{"text": "Hi", "mediaType": "text/plain"}]
    assert alice.claim()[0]["payload"]["message"] == {
        "messageId": "m",
        "role": "ROLE_USER",
        "parts": parts,
    }


def test_invalid_message_is_refused_and_names_the_field(client: A2AClient, alice: Caller) -> None:
    deep: Any = 1
    for _ in range(61):
        deep = [deep]
    for fields, text in (
        ({"messageId": ""}, "message.messageId"),
        ({"messageId": "x" * 4_097}, "message.messageId"),
        ({"role": "ROLE_AGENT"}, "message.role"),
        ({"parts": []}, "message.parts"),
        ({"parts": [{}]}, "message.parts.0"),
        ({"parts": [{"text": 1}]}, "message.parts.0.text"),
        ({"contextId": 7}, "message.contextId"),
        ({"metadata": []}, "message.metadata"),
        ({"metadata": {"project": 1}}, "metadata.project"),
        ({"parts": [{"data": deep}]}, "nested deeper"),
    ):
        response = client.post(
            "SendMessage", message=build_message(**fields), configuration=AT_ONCE
        )
        assert response.json["error"]["code"] == -32602, fields
        assert text in response.json["error"]["message"]
    assert client.fail("SendMessage") == -32602
    assert (alice.claim(), client.call("ListTasks")["totalSize"]) == ([], 0)


def test_conversation_keeps_its_history(client: A2AClient, alice: Caller) -> None:
    task = client.send("Build it.", contextId="release")
    answer(alice, ASK_FOR_INPUT)
    waiting = client.get(task)
    assert (get_state(waiting), get_text(waiting["status"]["message"])) == (
        "INPUT_REQUIRED",
        "Which branch?",
    )
    assert (
        client.fail("SendMessage", message=build_message(taskId=task["id"], contextId="x"))
        == -32602
    )
    assert client.fail("SendMessage", message=build_message(taskId="unknown")) == -32001
    continued = client.send("main", taskId=task["id"])
    assert (continued["id"], get_state(continued)) == (task["id"], "SUBMITTED")
    event = answer(alice, "Built.")
    assert (event["ordering_key"], event["correlation_id"]) == (task["id"], "release")
    texts = ["Build it.", "Which branch?", "main"]
    for length, expected in ((None, texts), (9, texts), (2, texts[1:]), (0, [])):
        assert (
            list(map(get_text, client.get(task, historyLength=length).get("history", [])))
            == expected
        )
    assert client.fail("GetTask", id=task["id"], historyLength=-1) == -32602
    assert client.fail("SendMessage", message=build_message(taskId=task["id"])) == -32004
    assert client.fail("CancelTask", id=task["id"]) == -32002


@pytest.mark.parametrize("context_id", ["é" * 201, "a\0\n"])
def test_unusual_context_id_is_hashed_only_in_the_correlation_id(
    client: A2AClient, alice: Caller, context_id: str
) -> None:
    task = client.send(contextId=context_id, messageId=context_id)
    (event,) = alice.claim()
    assert task["contextId"] == event["payload"]["context_id"] == context_id
    assert event["correlation_id"].startswith("sha256:")
    assert client.call("ListTasks", contextId=context_id)["totalSize"] == 1


def test_message_id_is_an_idempotency_key_per_caller_and_agent(
    world: World, client: A2AClient, alice: Caller, bob: Caller
) -> None:
    task = client.send(messageId="m", metadata={"a": 1, "b": 2})
    answer(alice, "Done.")
    repeat = build_message(messageId="m", metadata={"b": 2, "a": 1})
    assert client.call("SendMessage", message=repeat)["task"] == client.get(task)
    assert client.fail("SendMessage", message=build_message("Other", messageId="m")) == -32602
    assert alice.claim() == []
    turn_on_a2a(world, bob)
    for other in (A2AClient(bob, alice.id), A2AClient(client.caller, bob.id)):
        assert other.send("Other", messageId="m")["id"] != task["id"]
        assert other.call("ListTasks")["totalSize"] == 1
        for method in ("GetTask", "CancelTask", "SubscribeToTask"):
            assert other.fail(method, id=task["id"]) == -32001
        assert other.fail("SendMessage", message=build_message(taskId=task["id"])) == -32001


def test_ordinary_publish_cannot_create_or_complete_a_task(
    client: A2AClient, alice: Caller
) -> None:
    task = client.send()
    (event,) = alice.claim()
    body = {"recipients": [alice.id], "project": "main", "type": "a2a.request", "payload": {}}
    assert client.caller.post("events", body).status_code == 422
    client.caller.publish(alice, payload=event["payload"], correlation_id=task["contextId"])
    answer(alice, "Forged.")
    assert (client.state(task), client.call("ListTasks")["totalSize"]) == ("WORKING", 1)


def test_project_is_the_named_one_or_the_default_or_one_that_both_can_use(
    world: World, ci: Caller
) -> None:
    admin = administrator(world)
    admin.post("admin/projects", {"slug": "a-first"})
    agent = world.agent("acme", "agent", ["agent:a-first:read", *verbs("main"), *verbs("other")])
    turn_on_a2a(world, agent)
    client = A2AClient(ci, agent.id)
    limited = A2AClient(world.agent("acme", "limited", verbs("other")), agent.id)
    in_main, in_other = client.send(), client.send(metadata={"project": "other"})
    limited.send()
    assert [event["project"] for event in agent.claim()] == ["main", "other", "other"]
    for caller, slug in ((limited, "main"), (client, "a-first"), (client, "unknown")):
        response = caller.post("SendMessage", message=build_message(metadata={"project": slug}))
        assert problem(response) == (403, "insufficient-scope")
    moved = build_message(taskId=in_main["id"], metadata={"project": "other"})
    assert client.fail("SendMessage", message=moved) == -32602
    client.send(taskId=in_other["id"])
    assert agent.get("A/inbox").json["events"][-1]["project"] == "other"
    admin.call("PUT", f"admin/agents/{agent.id}/grants", json={"grants": ["agent:*:claim"]})
    assert client.get(client.send())["id"]
    admin.call("PUT", f"admin/agents/{agent.id}/grants", json={"grants": ["agent:main:claim"]})
    assert problem(limited.post("ListTasks")) == (403, "insufficient-scope")
    assert client.fail("GetTask", id=in_other["id"]) == -32001
    assert client.call("ListTasks")["totalSize"] == 2  # The grant for * did not change the default.


def test_full_inbox_is_retryable_and_a_disabled_agent_still_receives(
    world: World, client: A2AClient, alice: Caller
) -> None:
    admin = administrator(world)
    change(admin, alice, max_pending=1)
    step(admin, alice, "disable")
    first = client.send(messageId="1")
    response = client.post("SendMessage", message=build_message(messageId="2"))
    assert (problem(response), "Retry-After" in response.headers) == ((429, "inbox-full"), True)
    assert client.send(messageId="1") == first
    assert client.call("ListTasks")["totalSize"] == 1
    change(admin, alice, max_pending=2)
    assert get_state(client.send(messageId="2")) == "SUBMITTED"


def test_list_filters_and_pages(
    world: World, client: A2AClient, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    def list_ids(**params: Any) -> list[str]:
        page: Json = client.call("ListTasks", **params)
        if not page["nextPageToken"]:
            return [task["id"] for task in page["tasks"]]
        assert (page["totalSize"], len(page["tasks"]) < 4) == (4, True)
        assert client.fail("ListTasks", pageToken=page["nextPageToken"], contextId="a") == -32602
        return [task["id"] for task in page["tasks"]] + list_ids(
            **params | {"pageToken": page["nextPageToken"]}
        )

    ids = [client.send(contextId=context)["id"] for context in "abab"]
    world.pass_time(1)
    events = alice.claim(limit=3)  # These three tasks get the same timestamp.
    world.pass_time(1)
    alice.post(f"A/inbox/{events[0]['event_id']}/ack", {"claim_generation": 1, "result": 1})
    newest_first = [ids[0], ids[2], ids[1], ids[3]]
    assert list_ids() == list_ids(pageSize=1) == list_ids(pageSize=3) == newest_first
    assert list_ids(contextId="a") == [ids[0], ids[2]]
    assert list_ids(contextId="b", status="TASK_STATE_WORKING") == [ids[1]]
    (done,) = client.call("ListTasks", status=3, includeArtifacts=True, historyLength=0)["tasks"]
    assert ("artifacts" in done, "history" in done) == (True, False)
    assert list_ids(statusTimestampAfter=done["status"]["timestamp"]) == [ids[0]]
    page = client.call("ListTasks")
    assert (page["pageSize"], page["totalSize"], page["nextPageToken"]) == (50, 4, "")
    assert ("artifacts" in page["tasks"][0], "history" in page["tasks"][0]) == (False, True)
    monkeypatch.setattr(page_size, "PAGE_BYTES", 1)
    assert (len(client.call("ListTasks")["tasks"]), list_ids()) == (1, newest_first)
    for params in (
        {"pageSize": 0},
        {"pageSize": 101},
        {"status": "x"},
        {"statusTimestampAfter": "x"},
    ):
        assert client.fail("ListTasks", **params) == -32602


def test_causation_id_of_another_system_stays_in_the_metadata(
    client: A2AClient, alice: Caller
) -> None:
    for value in ("order-17", {"span": 1}):
        client.send(metadata={"causation_id": value})
        event = answer(alice, None)
        assert event["causation_id"] is None
        assert event["payload"]["message"]["metadata"] == {"causation_id": value}
