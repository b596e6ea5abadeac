"""Call an SDK agent through a real server with the official Python and JavaScript A2A clients."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.blueprints.support.a2a import build_message, get_state
from tests.end_to_end.acceptance.a2a_setup import (
    connect,
    serve_a2a,
    start_agent,
    submit,
    wait_for_output,
)
from tests.support.deployment import Deployment
from tests.support.processes import Process
from tests.support.programs.a2a_clients.clients import (
    CallFailed,
    JavaScriptClient,
    Json,
    OfficialClient,
    PythonClient,
)

pytestmark = pytest.mark.version_matrix(reason="repeats each call for each official A2A client")

INVALID_PARAMS = {PythonClient: "InvalidParamsError", JavaScriptClient: "RequestMalformedError"}


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    with serve_a2a(tmp_path_factory.mktemp("a2a-server")) as deployment:
        yield deployment


@pytest.fixture(scope="module", autouse=True)
def agent(server: Deployment, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Process]:
    # The agent learns of a cancellation when it renews the lease.
    process = start_agent(server, tmp_path_factory.mktemp("a2a-agent"), lease_seconds=15)
    yield process
    process.kill()


@pytest.fixture(params=[PythonClient, JavaScriptClient], ids=["python", "javascript"])
def client(request: pytest.FixtureRequest, server: Deployment, tmp_path: Path) -> OfficialClient:
    """A client for a new caller, which has no tasks yet."""
    return connect(request.param, server, server.add_agent(grants=["agent:p:publish"]), tmp_path)


def send(client: OfficialClient, text: str, **fields: str) -> Json:
    return client.call("SendMessage", message=build_message(text, **fields))


def get_data(task: Json) -> list[Json]:
    return [part["data"] for artifact in task["artifacts"] for part in artifact["parts"]]


def summarize(update: Json) -> object:
    """Return the state or the data in a stream's update."""
    if "artifactUpdate" in update:
        return update["artifactUpdate"]["artifact"]["parts"][0]["data"]
    return get_state(update["statusUpdate"])


def catch_error(client: OfficialClient, method: str, **params: object) -> CallFailed:
    with pytest.raises(CallFailed) as caught:
        list(client.stream(method, **params))
    return caught.value


def test_card_is_discovered_from_the_agent_url(client: OfficialClient) -> None:
    card = client.call("GetAgentCard")
    assert (card["name"], card["description"]) == ("a", "Shouts.")
    assert [skill["id"] for skill in card["skills"]] == ["shout"]
    assert card["capabilities"]["streaming"] is True
    assert card["supportedInterfaces"] == [
        {"url": client.url, "protocolBinding": "JSONRPC", "protocolVersion": version}
        for version in ("1.0", "0.3")
    ]


def test_blocking_send_returns_the_result_as_an_artifact(client: OfficialClient) -> None:
    task = send(client, "grüße 🙂", contextId="trip-1")
    assert (get_state(task), task["contextId"]) == ("COMPLETED", "trip-1")
    assert get_data(task) == [{"upper": "GRÜSSE 🙂"}]
    assert client.call("GetTask", id=task["id"]) == task


def test_send_can_return_immediately_and_subscribe_later(
    client: OfficialClient, agent: Process, tmp_path: Path
) -> None:
    file = tmp_path / "go"
    task = submit(client, build_message(f"wait {file}"))
    assert get_state(task) in ("SUBMITTED", "WORKING")
    wait_for_output(agent, f"Waiting for {file}")
    updates = client.stream("SubscribeToTask", id=task["id"])
    assert get_state(next(updates)["task"]) == "WORKING"
    file.touch()
    assert list(map(summarize, updates)) == [{"found": "go"}, "COMPLETED"]


def test_streaming_send_reports_each_step(client: OfficialClient, tmp_path: Path) -> None:
    file = tmp_path / "go"
    updates = client.stream("SendStreamingMessage", message=build_message(f"wait {file}"))
    if get_state(next(updates)["task"]) == "SUBMITTED":
        assert summarize(next(updates)) == "WORKING"
    file.touch()
    assert list(map(summarize, updates)) == [{"found": "go"}, "COMPLETED"]


def test_task_that_requires_input_continues_with_the_next_message(client: OfficialClient) -> None:
    asked = send(client, "ask Where to?")
    assert get_state(asked) == "INPUT_REQUIRED"
    assert asked["status"]["message"]["parts"] == [{"text": "Where to?"}]
    done = send(client, "oslo", taskId=asked["id"])
    assert (done["id"], done["contextId"]) == (asked["id"], asked["contextId"])
    assert (get_state(done), get_data(done)) == ("COMPLETED", [{"upper": "OSLO"}])
    assert [(message["role"], message["parts"][0]["text"]) for message in done["history"]] == [
        ("ROLE_USER", "ask Where to?"),
        ("ROLE_AGENT", "Where to?"),
        ("ROLE_USER", "oslo"),
    ]
    assert client.call("GetTask", id=done["id"], historyLength=1)["history"] == done["history"][-1:]


def test_cancel_ends_the_stream_and_stops_the_handler(
    client: OfficialClient, agent: Process, tmp_path: Path
) -> None:
    file = tmp_path / "never"
    task = submit(client, build_message(f"wait {file}"))
    wait_for_output(agent, f"Waiting for {file}")
    updates = client.stream("SubscribeToTask", id=task["id"])
    next(updates)
    assert get_state(client.call("CancelTask", id=task["id"])) == "CANCELED"
    assert list(map(summarize, updates)) == ["CANCELED"]
    wait_for_output(agent, f"Stopped waiting for {file}: cancel_requested")
    assert get_state(client.call("GetTask", id=task["id"])) == "CANCELED"


def test_list_pages_and_filters_the_callers_tasks(client: OfficialClient) -> None:
    done, rejected, failed = (send(client, text) for text in ("hi", "reject No.", "malformed"))
    assert list(map(get_state, (done, rejected, failed))) == ["COMPLETED", "REJECTED", "FAILED"]
    first = client.call("ListTasks", pageSize=2)
    second = client.call("ListTasks", pageSize=2, pageToken=first["nextPageToken"])
    assert [task["id"] for task in first["tasks"]] == [failed["id"], rejected["id"]]
    assert [task["id"] for task in second["tasks"]] == [done["id"]]
    assert (first["totalSize"], second.get("nextPageToken", "")) == (3, "")
    completed = client.call("ListTasks", status="TASK_STATE_COMPLETED", includeArtifacts=True)
    assert list(map(get_data, completed["tasks"])) == [[{"upper": "HI"}]]


def test_message_id_is_the_idempotency_key(client: OfficialClient) -> None:
    task = send(client, "once", messageId="m-1")
    assert send(client, "once", messageId="m-1") == task
    error = catch_error(client, "SendMessage", message=build_message("twice", messageId="m-1"))
    assert INVALID_PARAMS[type(client)] in error.types
    assert "messageId" in error.message


def test_errors_become_the_clients_exception_types(client: OfficialClient) -> None:
    task_id = send(client, "hi")["id"]
    late = build_message("more", taskId=task_id)
    push = {"taskPushNotificationConfig": {"url": "https://example.com/hook"}}
    cases: list[tuple[str, Json, str]] = [
        ("GetTask", {"id": "unknown"}, "TaskNotFoundError"),
        ("SubscribeToTask", {"id": "unknown"}, "TaskNotFoundError"),
        ("CancelTask", {"id": task_id}, "TaskNotCancelableError"),
        ("SubscribeToTask", {"id": task_id}, "UnsupportedOperationError"),
        ("SendStreamingMessage", {"message": late}, "UnsupportedOperationError"),
        (
            "SendMessage",
            {"message": build_message("hi"), "configuration": push},
            "PushNotificationNotSupportedError",
        ),
    ]
    for method, params, expected in cases:
        assert expected in catch_error(client, method, **params).types, method


def test_other_callers_cannot_see_or_send(
    client: OfficialClient, server: Deployment, tmp_path: Path
) -> None:
    task = send(client, "private")
    other = connect(type(client), server, server.add_agent(grants=["agent:p:publish"]), tmp_path)
    assert "TaskNotFoundError" in catch_error(other, "GetTask", id=task["id"]).types
    reader = connect(type(client), server, server.add_agent(grants=["agent:p:read"]), tmp_path)
    assert "403" in catch_error(reader, "SendMessage", message=build_message("hi")).message


def test_agent_without_a2a_has_no_card(client: OfficialClient, server: Deployment) -> None:
    url = client.url.replace(server.agent.id, client.client_id)
    assert "404" in catch_error(replace(client, url=url), "GetAgentCard").message
