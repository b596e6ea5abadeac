"""What a new user is likely to type either works, or gets an error that names the remedy."""

from __future__ import annotations

import asyncio
import inspect
import pickle
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

from restante_agent import (
    Ack,
    AsyncAgent,
    AsyncClient,
    AttemptFailed,
    Client,
    ConfigurationError,
    Outage,
    Publication,
    Reject,
    Release,
    Turn,
)
from restante_agent.job.outcomes import (
    action_for_error,
    action_for_result,
    find_raised_outcome,
    remove_trace,
)
from restante_agent.resources import Calls
from restante_agent.types import PublishedEvent, PublishResult, Settlement
from tests.sdk.python.agents import make_agent, make_delivery
from tests.sdk.python.callbacks.requests import deliver
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, SECRET
from tests.sdk.python.fake_server import FakeServer

Guess = Callable[[Any], Any]

PAYLOAD = {"text": "Hello"}
MESSAGE: dict[str, Any] = {"project": "demo", "type": "message", "payload": PAYLOAD}
EVENT: dict[str, Any] = {**MESSAGE, "recipients": [AGENT]}
PUBLISHED = PublishedEvent(event_id="evt_1", recipient_id=AGENT, status="pending")
ACK_CLASS: Any = Ack


@pytest.mark.parametrize(
    "publish",
    [
        lambda client: client.publish(EVENT),
        lambda client: client.publish(**EVENT),
        lambda client: client.publish({**MESSAGE, "to": AGENT}),
        lambda client: client.publish(AGENT, PAYLOAD, project="demo"),
        lambda client: client.publish([AGENT], PAYLOAD, project="demo"),
        lambda client: client.publish(to=AGENT, **MESSAGE),
        lambda client: client.publish(AGENT, Publication(**MESSAGE)),
        lambda client: client.publish(Publication(**MESSAGE), recipients=AGENT),
    ],
)
def test_every_form_of_publish_sends_the_same_request(
    client: Client, inbox: FakeInbox, publish: Guess
) -> None:
    assert publish(client).event_id in inbox.rows
    assert inbox.requests[-1][3] == EVENT


def test_dict_works_wherever_a_publication_does(client: Client) -> None:
    event = EVENT | {"expires_at": "2031-05-01T00:00:00.000000Z", "backoff": {"base_seconds": 2}}
    calls = Calls(client.session)
    assert calls.publish_many([event]).request.body == {"events": [event]}
    assert calls.leases.turn(publish=[event]).request.body == {"publish": [event]}
    assert calls.schedules.update("sch_1", event=event).request.body == {"event": event}
    assert (calls.schedules.create("a", "@daily", event).request.body or {})["event"] == event
    assert action_for_result(make_delivery(), Turn(publish=[EVENT])) == Turn(
        ack=Ack(), publish=(Publication(**EVENT, causation_id="evt_1"),)
    )


@pytest.mark.parametrize(
    ("guess", "remedy"),
    [
        (lambda client: client.publish(AGENT), "payload="),
        (lambda client: client.publish(AGENT, "Hello"), "payload="),
        (lambda client: client.publish(PAYLOAD), "'text'.*in payload"),
        (lambda client: client.publish(AGENT, PAYLOAD, delay=5), "delay_seconds"),
        (lambda client: client.publish(AGENT, **EVENT), "only one"),
        (lambda client: client.publish([EVENT]), "publish_many"),
        (lambda client: client.publish(PAYLOAD, to=AGENT), r"as client.publish\(to, payload"),
        (lambda client: client.ack(), r"as client.ack\(event_id, claim_generation, \*"),
        (lambda client: client.memory.put("p", "k", 1), r"as client.memory.put\(key, value"),
        (lambda client: client.ask(AGENT, PAYLOAD, 5), r"as client.ask\(to, payload, \*"),
        (lambda client: client.receipts.get(PUBLISHED), "its event_id"),
        (lambda client: client.wait_for_result(PUBLISHED), "its event_id"),
        (lambda client: client.leases.settle([Settlement("evt_1", 1, ACK_CLASS)]), r"Ack\(\)"),
        (lambda _: PublishResult(events=(PUBLISHED, PUBLISHED)).event_id, r"events\[0\].event_id"),
    ],
)
def test_client_error_names_the_remedy(client: Client, guess: Guess, remedy: str) -> None:
    expected = (TypeError, AttributeError, ConfigurationError)
    with pytest.raises(expected, match=remedy):
        guess(client)
    with pytest.raises(expected, match=remedy):
        asyncio.run(guess(AsyncClient(client.session.base_url, AGENT, SECRET)))


@pytest.mark.parametrize("kind", [Release, Reject, Outage, AttemptFailed])
def test_outcome_can_be_returned_or_raised_with_or_without_parentheses(kind: Any) -> None:
    delivery = make_delivery()
    outcome = find_raised_outcome(kind())
    raised = action_for_result(delivery, outcome) if outcome else action_for_error(delivery, kind())
    assert raised is not None
    for returned in (kind, kind(), pickle.loads(pickle.dumps(kind()))):  # noqa: S301 - our own data
        action = action_for_result(delivery, returned)
        assert action is not None
        assert remove_trace(action) == remove_trace(raised)


def test_raised_reject_quarantines_at_once(
    server: FakeServer, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    def handle(event: Any) -> None:
        raise Reject(event.payload["text"])

    async def handle_in_group(event: Any) -> None:
        async with asyncio.TaskGroup():
            handle(event)

    server.inbox.publish(PAYLOAD)
    assert make_agent(server, handle, tmp_path).run(until_empty=True).rejected == 1
    server.inbox.publish(PAYLOAD)
    agent = AsyncAgent(AsyncClient(server.url, AGENT, SECRET), handle_in_group, state_dir=tmp_path)
    assert asyncio.run(agent.run(until_empty=True)).rejected == 1
    assert "Handler failed" not in caplog.text


@pytest.mark.parametrize("kind", [Ack, Turn])
def test_success_must_be_returned_because_raising_rolls_back_the_work(
    server: FakeServer, tmp_path: Path, caplog: pytest.LogCaptureFixture, kind: Any
) -> None:
    def handle(_: object) -> None:
        raise kind

    server.inbox.publish(PAYLOAD)
    summary = make_agent(server, handle, tmp_path).run(until_empty=True)
    assert summary.failed
    assert not summary.acked
    assert "must derive from BaseException" in caplog.text
    caplog.clear()
    assert deliver(handle).status_code == 422
    assert "must derive from BaseException" in caplog.text
    assert action_for_result(make_delivery(), kind) == action_for_result(make_delivery(), kind())


def test_raised_outcome_does_not_hide_another_tasks_error() -> None:
    assert find_raised_outcome(BaseExceptionGroup("tasks", [Release(), OSError()])) is None


def handle_first_delivery(server: FakeServer, folder: Path, work: Callable[[], Any]) -> Any:
    """Run a function or a coroutine function for one event, and return the run's summary."""

    def handle(_: object) -> Any:
        agent.stop()
        return work()

    async def handle_async(delivery: object) -> Any:
        return await handle(delivery)

    server.inbox.publish(PAYLOAD)
    agent: Any
    if inspect.iscoroutinefunction(work):
        agent = AsyncAgent(AsyncClient(server.url, AGENT, SECRET), handle_async, state_dir=folder)
        return asyncio.run(agent.run(until_empty=True))
    agent = make_agent(server, handle, folder)
    return agent.run(until_empty=True)


@pytest.mark.parametrize("runs_in", ["thread", "tasks"])
@pytest.mark.parametrize(
    ("kind", "count"),
    [(Reject, "rejected"), (Release, "released"), (Outage, "released"), (AttemptFailed, "failed")],
)
def test_outcome_passes_through_code_that_catches_errors(
    server: FakeServer, tmp_path: Path, kind: Any, count: str, runs_in: str
) -> None:
    def call_tool() -> None:
        with suppress(Exception):
            raise kind

    async def call_async_tool() -> None:
        call_tool()

    def in_thread() -> None:
        with ThreadPoolExecutor() as threads:
            threads.submit(call_tool).result()

    async def in_tasks() -> None:
        async with asyncio.TaskGroup() as group:
            group.create_task(call_async_tool())
            group.create_task(call_async_tool())

    summary = handle_first_delivery(server, tmp_path, in_tasks if runs_in == "tasks" else in_thread)
    assert (getattr(summary, count), summary.acked) == (1, 0)


def test_outcome_beside_an_error_fails_the_attempt(server: FakeServer, tmp_path: Path) -> None:
    def work() -> None:
        raise BaseExceptionGroup("tasks", [Reject(), OSError()])

    assert handle_first_delivery(server, tmp_path, work).failed == 1
    assert deliver(lambda _: work()).status_code == 422


@pytest.mark.parametrize("is_raised", [True, False])
def test_caught_outcome_is_logged(
    server: FakeServer, tmp_path: Path, caplog: pytest.LogCaptureFixture, *, is_raised: bool
) -> None:
    def call_tool() -> None:
        outcome = Reject()
        if is_raised:
            raise outcome

    async def work() -> None:
        await asyncio.gather(asyncio.to_thread(call_tool), return_exceptions=True)

    assert handle_first_delivery(server, tmp_path, work).acked == 1
    assert deliver(lambda _: work()).status_code == 200
    assert sum("outcome=Reject" in message for message in caplog.messages) == (
        2 if is_raised else 0
    )


@pytest.mark.parametrize(
    ("guess", "remedy"),
    [
        (lambda delivery: delivery["text"], r"event.payload\['text'\]"),
        (lambda delivery: delivery.event["payload"], r"event.payload\.$"),
        (lambda delivery: delivery.data, "delivery.event.payload"),
        (lambda delivery: delivery.attempt, "delivery.event.attempts"),
        (lambda delivery: delivery.ack(), "return a result"),
    ],
)
def test_delivery_error_names_the_remedy(guess: Guess, remedy: str) -> None:
    with pytest.raises((TypeError, AttributeError), match=remedy):
        guess(make_delivery())


@pytest.mark.parametrize(
    ("module", "name", "remedy"),
    [
        ("restante", "Agent", "from restante_agent import Agent"),
        ("restante", "outbox", "from restante_agent import outbox"),
        ("restante_agent", "Settlement", "restante_agent.types"),
        ("restante_agent", "Forbidden", "restante_agent.errors"),
        ("restante_agent", "Retry", "Release"),
        ("restante_agent", "enqueue", "restante_agent.outbox"),
    ],
)
def test_import_error_names_the_remedy(module: str, name: str, remedy: str) -> None:
    with pytest.raises(ImportError, match=remedy):
        getattr(import_module(module), name)
