"""What a worker does for the clients in its handlers: causation, and slots during a wait."""

from __future__ import annotations

from contextvars import Context, copy_context
from pathlib import Path
from threading import Barrier, Event, Thread

import anyio
import pytest

from restante_agent import AsyncAgent, AsyncClient, Client, Delivery, Publication
from restante_agent._internal.handler_context import get_handler_context
from tests.sdk.python.agents import claim_requests, is_streaming, make_agent, running
from tests.sdk.python.fake_responses import AGENT, SECRET
from tests.sdk.python.fake_server import FakeServer
from tests.support.waiting import PATIENCE_SECONDS, wait_until


def make_reply(delivery: Delivery) -> Publication:
    payload = {"parent": delivery.event.event_id}
    return Publication(recipients=["a"], project="demo", type="reply", payload=payload)


def assert_replies_name_their_parents(server: FakeServer, count: int) -> None:
    bodies = [body for _, path, _, body in server.inbox.requests if path == "/api/v1/events"]
    assert [body["causation_id"] for body in bodies] == [b["payload"]["parent"] for b in bodies]
    assert len(bodies) == count
    assert get_handler_context().causation_id is None


def test_concurrent_threads_each_publish_with_their_own_cause(
    server: FakeServer, tmp_path: Path
) -> None:
    together = Barrier(3, timeout=PATIENCE_SECONDS)

    def handle(delivery: Delivery) -> None:
        if delivery.event.type != "reply":
            together.wait()
            other_client.publish(make_reply(delivery))

    for _ in range(3):
        server.inbox.publish()
    with Client(server.url, AGENT, SECRET) as other_client:
        make_agent(server, handle, tmp_path, concurrency=3).run(until_empty=True)
    assert_replies_name_their_parents(server, 3)


@pytest.mark.anyio
async def test_concurrent_tasks_each_publish_with_their_own_cause(
    server: FakeServer, tmp_path: Path
) -> None:
    started, together = [], anyio.Event()

    async def handle(delivery: Delivery) -> None:
        if delivery.event.type != "reply":
            started.append(delivery)
            if len(started) == 3:
                together.set()
            await together.wait()
            await client.publish(make_reply(delivery))

    for _ in range(3):
        server.inbox.publish()
    async with AsyncClient(server.url, AGENT, SECRET) as client:
        await AsyncAgent(client, handle, concurrency=3, state_dir=tmp_path).run(until_empty=True)
    assert_replies_name_their_parents(server, 3)


@pytest.mark.usefixtures("renewals_start_early")
@pytest.mark.parametrize("max_waiting", [0, 2])
def test_waiting_handlers_add_slots_up_to_the_bound_and_keep_their_leases(
    server: FakeServer, tmp_path: Path, max_waiting: int
) -> None:
    answered, started = Event(), []

    def handle(delivery: Delivery) -> None:
        started.append(server.inbox.rows[delivery.event.event_id])
        # Two waits of one handler add only one slot.
        with get_handler_context().waiting(), get_handler_context().waiting():
            answered.wait(PATIENCE_SECONDS)

    for _ in range(6):
        server.inbox.publish()
    with running(make_agent(server, handle, tmp_path, lease_seconds=30, max_waiting=max_waiting)):
        wait_until(lambda: len(started) > max_waiting, "all slots are in use")
        wait_until(lambda: all("renew" in row.effects for row in started), "leases are renewed")
        assert list(server.inbox.statuses().values()).count("claimed") == 1 + max_waiting
        answered.set()
        wait_until(server.inbox.all_completed, "all events are handled")


def test_wait_that_outlives_its_handler_adds_no_slot(server: FakeServer, tmp_path: Path) -> None:
    contexts: list[Context] = []
    agent = make_agent(server, lambda _: contexts.append(copy_context()), tmp_path, prefetch=False)
    server.inbox.publish()
    with running(agent):
        wait_until(server.inbox.all_completed, "the first event is handled")
        with contexts[0].run(get_handler_context).waiting():
            server.inbox.publish()
            wait_until(server.inbox.all_completed, "the second event is handled")
    assert {body["limit"] for body in claim_requests(server.inbox)} == {1}


@pytest.mark.anyio
async def test_async_handler_can_wait_in_a_thread(server: FakeServer, tmp_path: Path) -> None:
    answered = Event()

    def wait() -> bool:
        with get_handler_context().waiting():
            return answered.wait(PATIENCE_SECONDS)

    async def handle(delivery: Delivery) -> object:
        return await anyio.to_thread.run_sync(wait if delivery.event.type == "a" else answered.set)

    first, _ = server.inbox.publish(type="a"), server.inbox.publish(type="b")
    async with AsyncClient(server.url, AGENT, SECRET) as client:
        await AsyncAgent(client, handle, state_dir=tmp_path).run(until_empty=True)
    assert server.inbox.rows[first].result is True


@pytest.mark.anyio
async def test_async_handler_can_block_on_a_thread_that_waits(
    server: FakeServer, tmp_path: Path
) -> None:
    def wait() -> None:
        with get_handler_context().waiting():
            pass

    async def handle(_: Delivery) -> bool:
        thread = Thread(target=copy_context().run, args=(wait,))
        thread.start()
        thread.join(PATIENCE_SECONDS)
        return thread.is_alive()

    event_id = server.inbox.publish()
    async with AsyncClient(server.url, AGENT, SECRET) as client:
        await AsyncAgent(client, handle, state_dir=tmp_path).run(until_empty=True)
    assert server.inbox.rows[event_id].result is False


@pytest.mark.usefixtures("handlers_count_as_fast")
@pytest.mark.parametrize("concurrency", [1, 4])
@pytest.mark.usefixtures("polls_are_rare")
def test_lone_event_is_acknowledged_without_waiting_for_a_batch(
    server: FakeServer, tmp_path: Path, concurrency: int
) -> None:
    with running(make_agent(server, lambda _: "answer", tmp_path, concurrency=concurrency)):
        wait_until(lambda: is_streaming(server), "the stream is open")
        for _ in range(3):
            server.inbox.publish()
            wait_until(server.inbox.all_completed, "the event is acknowledged")
