"""A handler can be imported and tested without a server or credentials."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import fields
from datetime import date
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import anyio
import pytest

from restante_agent import (
    Ack,
    Agent,
    AskFailed,
    AsyncAgent,
    AsyncClient,
    AttemptFailed,
    Client,
    ConfigurationError,
    Outage,
    Reject,
    Release,
    Turn,
    render_untrusted,
)
from restante_agent.errors import Stopped
from restante_agent.testing import get_questions, get_saved_steps, make_delivery, run_handler
from restante_agent.types import RunReport
from tests.sdk.python.real_server import PROJECT, SdkServer

QUESTION = {"text": "Refund?", "proposal": 80}


@pytest.mark.slow
def test_delivery_matches_a_real_one(real_server: SdkServer) -> None:
    with real_server.agent().client() as client:
        client.publish(client.agent_id, {"order": 7}, ordering_key="k")
        (real,) = client.claim().events
    made = make_delivery({"order": 7}, ordering_key="k", project=PROJECT).event
    for name in (field.name for field in fields(real)):
        assert type(getattr(made, name)) is type(getattr(real, name)), name
        if not name.endswith(("_at", "_ms", "event_id", "producer", "raw")):
            assert getattr(made, name) == getattr(real, name), name


@pytest.mark.parametrize(
    ("given", "decision", "value"),
    [
        ("accept", "accept", 80),
        ("decline", "decline", None),
        ({"decision": "edit", "value": 5}, "edit", 5),
        ({"result": {"decision": "accept"}}, None, {"decision": "accept"}),
        ({"result": None}, None, None),
    ],
)
def test_only_a_person_has_a_decision(given: Any, decision: str | None, value: Any) -> None:
    answer = make_delivery(answers={"refund": given}).ask("refund", "approvals", QUESTION)
    assert (answer.decision, answer.value) == (decision, value)
    assert (answer.answered_by is None) == (decision is None)
    with pytest.raises(TypeError, match="decision"):
        bool(answer)


def test_question_without_a_result_raises() -> None:
    delivery = make_delivery(answers={"refund": {"status": "expired"}})
    with pytest.raises(AskFailed) as raised:
        delivery.ask("refund", "approvals", QUESTION)
    assert (raised.value.name, raised.value.status) == ("refund", "expired")


@pytest.mark.parametrize("is_async", [False, True])
def test_handler_that_waits_shows_its_questions_whatever_it_catches(*, is_async: bool) -> None:
    def handle(delivery):
        for name in ("first", "second", "third"):
            with suppress(BaseException):
                delivery.ask(name, "approvals", {"text": name})
                delivery.step(name, int)
        return "done"

    async def handle_async(delivery):
        return await anyio.to_thread.run_sync(handle, delivery)

    def run(*accepted):
        delivery = make_delivery(answers=dict.fromkeys(accepted, "accept"))
        if is_async:
            return anyio.run(run_handler, handle_async, delivery), delivery
        return run_handler(handle, delivery), delivery

    result, waiting = run("first")
    assert (result, get_saved_steps(waiting)) == (None, {"first": 0})
    assert get_questions(waiting) == {
        name: {"to": "approvals", "payload": {"text": name}} for name in ("first", "second")
    }
    assert run("first", "second", "third")[0] == "done"


def test_caught_refusal_is_raised() -> None:
    def handle(delivery):
        with suppress(Reject):
            delivery.step("a", set)

    with pytest.raises(Reject):
        run_handler(handle, make_delivery())


def test_every_method_works_without_a_server() -> None:
    delivery = make_delivery({"day": date(2027, 1, 2)}, producer={"name": "shop"})
    delivery.raise_if_stopped()
    delivery.report({"done": 1})
    delivery.run = RunReport(step="Reading")
    assert (delivery.progress, delivery.run) == ({"done": 1}, RunReport(step="Reading"))
    assert not delivery.wait_stopped(0)
    assert str(delivery) == '#1 message from shop: {"day": "2027-01-02"}'
    assert "unknown" not in render_untrusted(delivery.event)

    cancelled = make_delivery(stop_reason="cancel_requested")
    assert cancelled.wait_stopped()
    with pytest.raises(Stopped):
        cancelled.raise_if_stopped()


@pytest.mark.parametrize(
    ("arguments", "advice"),
    [
        ({"payload": "Hello"}, "Pass a payload as a dict"),
        ({"attempt": 2}, "no field 'attempt'.*attempts"),
        ({"attempts": "2"}, "Pass an integer"),
        ({"priority": "high"}, "priority: expected a number"),
        ({"producer": "shop"}, "Pass a dict"),
        ({"answers": {"a": "approve"}}, "accept, edit"),
        ({"answers": {"a": {"total": 3}}}, "no field 'total'.*result"),
        ({"answers": "accept"}, "Pass a dict"),
        ({"stop_reason": "cancel"}, "cancel_requested"),
    ],
)
def test_mistake_gets_advice(arguments: dict[str, Any], advice: str) -> None:
    with pytest.raises((TypeError, ValueError), match=advice):
        make_delivery(**arguments)


def test_latest_answer_is_not_available() -> None:
    delivery: Any = make_delivery()
    with pytest.raises(AttributeError):
        _ = delivery.answer


@pytest.mark.parametrize(
    "build",
    [
        Ack,
        AttemptFailed,
        Outage,
        Reject,
        lambda text: Release(len(text)),
        lambda text: Turn(release=Outage(text)),
    ],
)
def test_outcomes_compare_by_value(build: Callable[[str], object]) -> None:
    assert build("same") == build("same") != build("other")


def test_missing_credentials_fail_on_first_use(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def handle(_delivery: object) -> None:
        pass

    monkeypatch.setenv("RESTANTE_STATE_DIR", str(tmp_path / "state"))
    client = Client().with_options(timeout=5)
    with patch.object(client.inbox, "stats") as stats:
        assert client.inbox.stats() is stats.return_value
    uses: list[Callable[[], object]] = [
        Agent(client, lambda _: None).run,
        partial(anyio.run, AsyncAgent(AsyncClient(), handle).run),
        partial(client.publish, "reviewer", {}),
        partial(client.ask, "reviewer", {}),
        client.inbox.stats,
        client.schedules.list,
    ]
    for use in uses:
        with pytest.raises(ConfigurationError, match="No credentials were found"):
            use()
    client.close()
    assert not (tmp_path / "state").exists()
