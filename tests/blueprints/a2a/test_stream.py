"""Test the streams of SendStreamingMessage and SubscribeToTask, and the wait of SendMessage."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from blueprints.a2a import stream as task_stream
from restante.errors import Overloaded
from restante.notifications.registry import MAX_STREAMS_PER_AGENT
from restante.notifications.tailer import Tailer
from restante_server.jobs.streams import AgentHeartbeatJob
from restante_server.streams import EndReason, Stream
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
from tests.blueprints.support.events import settle
from tests.blueprints.support.problems import problem
from tests.support.jobs import make_job
from tests.support.world import Caller, World, open_world


@pytest.fixture(autouse=True)
def _never_block(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Stream, "sleep", lambda *_: pytest.fail("No frame is due."))


def describe(frame: Json) -> str:
    """Return the state of a status update, or the text of an artifact update."""
    if "statusUpdate" in frame:
        return get_state(frame["statusUpdate"])
    return get_text(frame["artifactUpdate"]["artifact"])


def start_idle_stream(client: A2AClient, alice: Caller) -> Iterator[Json]:
    """Return a stream that has sent all its frames, and has read its task since it opened."""
    frames = client.stream("SendStreamingMessage", message=build_message())
    assert get_state(next(frames)["task"]) == "SUBMITTED"
    alice.claim(lease_seconds=3_600)
    assert describe(next(frames)) == "WORKING"
    return frames


def run_heartbeat(world: World, seconds: float = 60) -> None:
    """Run the heartbeat job as if some time had passed."""
    state = world.state
    later = state.streams.clock() + seconds
    state.streams.clock = lambda: later
    AgentHeartbeatJob(state.database, state.streams, state.presence).run_once()


def test_stream_sends_the_task_and_every_update_in_order(
    world: World, client: A2AClient, alice: Caller
) -> None:
    message = build_message()
    frames = client.stream("SendStreamingMessage", message=message)
    answer(alice, "One\ntwo\u2028three\x85")
    assert get_state(next(frames)["task"]) == "SUBMITTED"
    assert list(map(describe, frames)) == ["WORKING", "One\ntwo\u2028three\x85", "COMPLETED"]
    (repeat,) = client.stream("SendStreamingMessage", message=message)
    assert get_state(repeat["task"]) == "COMPLETED"
    assert client.fail("SubscribeToTask", id=repeat["task"]["id"]) == -32004
    assert (len(world.state.streams), world.state.hub.is_empty) == (0, True)


def test_only_a_subscription_continues_after_a_request_for_input(
    client: A2AClient, alice: Caller
) -> None:
    sent = client.stream("SendStreamingMessage", message=build_message())
    task = next(sent)["task"]
    subscribed = client.stream("SubscribeToTask", id=task["id"])
    assert next(subscribed) == {"task": task}
    answer(alice, ASK_FOR_INPUT)
    assert list(map(describe, sent)) == ["WORKING", "INPUT_REQUIRED"]
    assert [describe(next(subscribed)) for _ in range(2)] == ["WORKING", "INPUT_REQUIRED"]
    client.send(taskId=task["id"])
    client.call("CancelTask", id=task["id"])
    assert list(map(describe, subscribed)) == ["SUBMITTED", "CANCELED"]


def test_stream_is_woken_by_an_ack_on_another_server(
    world: World, client: A2AClient, alice: Caller
) -> None:
    with open_world(world.state.settings.database_url, {}, populate=False) as other:
        frames = start_idle_stream(
            replace(client, caller=replace(client.caller, client=other.client)), alice
        )
        tailer = Tailer()
        tailer.advance(other.state.database.run(tailer.read))
        (event,) = alice.get("A/inbox/claims").json["events"]
        settle(alice, event, result="Done.")
        other.state.hub.deliver(tailer.advance(other.state.database.run(tailer.read)))
        assert list(map(describe, frames)) == ["Done.", "COMPLETED"]


def test_heartbeat_sends_a_keep_alive_and_repairs_a_lost_notification(
    world: World, client: A2AClient, alice: Caller
) -> None:
    frames = start_idle_stream(client, alice)
    world.state.presence.take()
    run_heartbeat(world)
    assert (next(frames), world.state.presence.take()) == ({}, {})
    world.state.database.context.on_notify = None
    client.call("CancelTask", id=client.call("ListTasks")["tasks"][0]["id"])
    run_heartbeat(world)
    assert list(map(describe, frames)) == ["CANCELED"]


@pytest.mark.parametrize("cause", ["caller", "setting", "protocol", "token", "shutdown"])
def test_stream_and_blocking_send_end_with_an_error_when_they_may_not_continue(
    world: World, client: A2AClient, alice: Caller, cause: str
) -> None:
    def shut_down() -> None:
        for stream in world.state.streams.all():
            stream.end(EndReason.SHUTDOWN)

    frames, admin = start_idle_stream(client, alice), administrator(world)
    blocking = client.post("SendMessage", message=build_message())
    task_id = alice.claim()[0]["payload"]["task_id"]
    {
        "caller": lambda: admin.post(f"admin/services/{client.caller.id}/disable"),
        "setting": lambda: change(admin, alice, a2a=False),
        "protocol": lambda: admin.call("PATCH", "admin/tenant", json={"protocols": ["mcp"]}),
        "token": lambda: run_heartbeat(world, 600),
        "shutdown": shut_down,
    }[cause]()
    run_heartbeat(world)
    (last,) = frames
    assert "use SubscribeToTask" in last["error"]["message"]
    error = blocking.json["error"]
    assert (error["code"], error["data"][0]["metadata"]["taskId"]) == (-32603, task_id)
    assert task_id in error["message"]
    assert len(world.state.streams) == 0


def test_stream_survives_a_short_database_outage(
    world: World, client: A2AClient, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any) -> None:
        raise Overloaded

    frames = start_idle_stream(client, alice)
    monkeypatch.setattr(task_stream, "read_task", fail)
    for _ in range(task_stream.MAX_FAILED_READS - 1):
        run_heartbeat(world)
        assert next(frames) == {}
    run_heartbeat(world)
    (last,) = frames
    assert "database is unavailable" in last["error"]["message"]


def test_streams_count_against_the_limits(world: World, client: A2AClient, alice: Caller) -> None:
    task = client.send()
    streams = [
        client.stream("SubscribeToTask", id=task["id"]) for _ in range(MAX_STREAMS_PER_AGENT + 1)
    ]
    assert "too many streams" in list(streams[0])[-1]["error"]["message"]
    world.state.streams.limit = MAX_STREAMS_PER_AGENT
    assert problem(client.post("SubscribeToTask", id=task["id"])) == (503, "overloaded")
    assert problem(client.post("SendStreamingMessage", message=build_message())) == (
        503,
        "overloaded",
    )
    assert client.call("ListTasks")["totalSize"] == 1


def test_one_caller_cannot_take_all_streams(world: World, client: A2AClient) -> None:
    world.state.streams.limit = 100
    streams = [client.stream("SendStreamingMessage", message=build_message()) for _ in range(10)]
    task = next(streams[0])["task"]
    for response in (
        client.post("SubscribeToTask", id=task["id"]),
        client.post("SendStreamingMessage", message=build_message()),
        client.post("SendMessage", message=build_message()),
    ):
        assert response.status_code == 429
    assert client.call("ListTasks")["totalSize"] == len(streams)
    other = A2AClient(world.service("acme", "other", ["tenant:events:publish"]), client.agent_id)
    assert "task" in next(other.stream("SendStreamingMessage", message=build_message()))
    client.call("CancelTask", id=task["id"])
    list(streams[0])
    assert "task" in next(client.stream("SendStreamingMessage", message=build_message()))


def test_caller_sees_its_task_end_when_the_agent_is_removed(
    world: World, client: A2AClient, alice: Caller
) -> None:
    frames = start_idle_stream(client, alice)
    step(administrator(world), alice, "remove")
    make_job("bulk_jobs", world.state.database).run_once()
    assert list(map(describe, frames)) == ["CANCELED"]
    assert list(map(get_state, client.call("ListTasks")["tasks"])) == ["CANCELED"]
    assert client.post("SendMessage", message=build_message()).status_code == 404


def test_removal_cancels_only_that_agents_tasks_that_wait_for_input(
    world: World, client: A2AClient, alice: Caller, bob: Caller
) -> None:
    turn_on_a2a(world, bob)
    other = A2AClient(client.caller, bob.id)
    task, kept = client.send(), other.send()
    for agent in (alice, bob):
        answer(agent, ASK_FOR_INPUT)
    frames = client.stream("SubscribeToTask", id=task["id"])
    next(frames)
    step(administrator(world), alice, "remove")
    make_job("bulk_jobs", world.state.database).run_once()
    assert list(map(describe, frames)) == ["CANCELED"]
    assert "recipient_removed" in get_text(client.get(task)["status"]["message"])
    assert other.state(kept) == "INPUT_REQUIRED"


def test_blocking_send_waits_until_the_task_ends_or_needs_input(
    world: World, client: A2AClient, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_stream, "KEEP_ALIVE_SECONDS", 0)
    for result, state in (("Done.", "COMPLETED"), (ASK_FOR_INPUT, "INPUT_REQUIRED")):
        options = {"historyLength": 0}
        response = client.post("SendMessage", message=build_message(), configuration=options)
        (event,) = alice.claim()
        run_heartbeat(world, 500)
        chunks = response.iter_encoded()
        assert [next(chunks) for _ in range(3)] == [b" "] * 3
        settle(alice, event, result=result)
        task = response.json["result"]["task"]
        assert (get_state(task), "history" in task, len(world.state.streams)) == (state, False, 0)


def test_blocking_send_gives_up_after_ten_minutes_and_can_be_repeated(
    world: World, client: A2AClient, alice: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world.state.streams, "limit_to_token", lambda *_: None)
    message = build_message()
    response = client.post("SendMessage", message=message)
    run_heartbeat(world, 600)
    error = response.json["error"]
    assert "time limit" in error["message"]
    repeat = client.post("SendMessage", message=message)
    answer(alice, "Done.")
    assert repeat.json["result"]["task"]["id"] in error["message"]


def test_error_names_the_task_if_the_last_place_is_taken_during_the_send(
    world: World, client: A2AClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    room = [False, True]
    monkeypatch.setattr(world.state.streams, "has_room", lambda _: room.pop())
    error = client.post("SendMessage", message=build_message()).json["error"]
    assert client.call("ListTasks")["tasks"][0]["id"] in error["message"]


def test_stream_is_closed_if_its_first_frame_fails(
    world: World, client: A2AClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_stream.TaskFrames, "_encode", Mock(side_effect=Overloaded()))
    assert client.post("SendStreamingMessage", message=build_message()).status_code == 503
    assert len(world.state.streams) == 0
