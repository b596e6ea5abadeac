"""Steps in a `Receiver`, which saves them through the API."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import httpx2
import pytest

from restante_agent import AsyncClient, Client, Delivery
from restante_agent._internal.clock import elapsed_seconds
from restante_agent.callbacks import deadline
from tests.sdk.python.callbacks.requests import Post, deliver, post_to_asgi, post_to_flask
from tests.sdk.python.fake_inbox import FakeInbox
from tests.sdk.python.fake_responses import AGENT, BASE, SECRET, problem
from tests.sdk.python.fake_server import transport_for
from tests.sdk.python.faults import lose_first

pytestmark = pytest.mark.quick


def handle(delivery: Delivery) -> list[int]:
    return [delivery.step(name, lambda: 1) for name in "ab"]


async def handle_async(delivery: Any) -> list[int]:
    return [await delivery.step(name, lambda: 1) for name in "ab"]


@pytest.fixture
def event(inbox: FakeInbox, client: Client) -> Any:
    inbox.publish()
    return client.claim()[0].raw


@pytest.mark.parametrize("post", [post_to_flask, post_to_asgi])
@pytest.mark.parametrize("handler", [handle, handle_async])
@pytest.mark.parametrize("is_async_client", [False, True])
def test_steps_are_saved_with_every_kind_of_server_handler_and_client(
    inbox: FakeInbox, client: Any, event: Any, post: Post, handler: Any, *, is_async_client: bool
) -> None:
    if is_async_client:
        http = httpx2.AsyncClient(transport=transport_for(inbox))
        client = AsyncClient(BASE, AGENT, SECRET, http_client=http)
    assert deliver(handler, post, event, client=client).json() == {"result": [1, 1]}
    assert inbox.rows[event["event_id"]].event["steps"] == {"a": 1, "b": 1}
    assert inbox.count("/renew") == 3, "the credentials are checked once"


def test_only_a_new_step_needs_credentials(
    event: Any, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv("RESTANTE_CLIENT_SECRET", raising=False)
    monkeypatch.setenv("RESTANTE_STATE_DIR", str(tmp_path))
    function = Mock()
    response = deliver(lambda delivery: delivery.step("a", function), event=event)
    assert (response.status_code, function.called) == (503, False)
    assert "Set RESTANTE_URL" in response.json()["outage"]["reason"]
    assert deliver(handle, event=event | {"steps": {"a": 2, "b": 3}}).json() == {"result": [2, 3]}


def test_save_survives_a_lost_response(inbox: FakeInbox, client: Client, event: Any) -> None:
    def handle(delivery: Delivery) -> None:
        delivery.step("a", lambda: lose_first(inbox, "/renew"))

    assert deliver(handle, event=event, client=client).status_code == 200


def test_unavailable_api_is_an_outage(inbox: FakeInbox, client: Client, event: Any) -> None:
    inbox.before = lambda _, __, body: problem(503, "overloaded") if "step" in body else None
    response = deliver(handle, event=event, client=client)
    assert response.status_code == 503
    assert "could not save the step" in response.json()["outage"]["reason"]


@pytest.mark.parametrize("cause", ["lost lease", "cancellation"])
def test_stop_prevents_the_next_step(
    inbox: FakeInbox, client: Client, event: Any, cause: str, caplog: pytest.LogCaptureFixture
) -> None:
    row, later = inbox.rows[event["event_id"]], Mock()

    def interfere() -> None:
        row.generation += cause == "lost lease"
        row.event["cancel_requested"] = True

    response = deliver(
        lambda d: [d.step("a", interfere), d.step("b", later)], event=event, client=client
    )
    assert (response.status_code, later.called) == (504 if cause == "lost lease" else 409, False)
    assert "timeout" not in caplog.text


def test_forgotten_await_fails_the_attempt(client: Client, event: Any) -> None:
    async def handle(delivery: Delivery) -> None:
        delivery.step("send", int)

    response = deliver(handle, event=event, client=client)
    assert "never awaited" in response.json()["error"]["message"]


def test_caught_rejection_replaces_a_failure(client: Client, event: Any) -> None:
    def handle(delivery: Delivery) -> None:
        try:
            delivery.step("a", set)
        finally:
            raise KeyError

    assert deliver(handle, event=event, client=client).json()["reason"].startswith("step_invalid")


@pytest.mark.parametrize("post", [post_to_flask, post_to_asgi])
def test_job_is_handed_back_after_a_step_and_half_of_its_time(
    inbox: FakeInbox, client: Client, event: Any, post: Post, monkeypatch: pytest.MonkeyPatch
) -> None:
    passed, started = [0], []
    monkeypatch.setattr(deadline, "elapsed_seconds", lambda: elapsed_seconds() + sum(passed))

    def handle_slowly(delivery: Delivery) -> str:
        passed.append(waited)
        for name in "abcd":
            with suppress(BaseException):
                delivery.step(name, lambda: passed.append(21) or started.append(name))  # noqa: B023
        return "done"

    for waited, expected in ((0, ["a", "b"]), (31, ["a", "b", "c"])):  # noqa: B007
        response = deliver(handle_slowly, post, event, client=client)
        assert (response.status_code, response.json()) == (409, {"delay_seconds": 0})
        assert started == expected
        event, passed[:] = event | {"steps": inbox.rows[event["event_id"]].event["steps"]}, [0]


def test_caught_outage_is_still_reported(event: Any) -> None:
    def catch_all(delivery: Delivery) -> str:
        with suppress(BaseException):
            handle(delivery)
        return "done"

    assert "needs the credentials" in deliver(catch_all, event=event).json()["outage"]["reason"]
