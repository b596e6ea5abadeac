"""A handler can be imported and tested without a server or credentials."""

from __future__ import annotations

import copy
from collections.abc import Callable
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
    Ask,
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
from restante_agent.testing import make_delivery
from restante_agent.types import RunReport
from tests.sdk.python.real_server import PROJECT, SdkServer

QUESTION = Ask("approvals", {"text": "Refund?", "proposal": 80})


@pytest.mark.slow
def test_delivery_matches_a_real_one_before_and_after_a_question(real_server: SdkServer) -> None:
    with real_server.agent().client() as client, real_server.agent().client() as other:
        client.publish(client.agent_id, {"order": 7}, ordering_key="k")
        (first,) = client.claim().events
        client.release(first.event_id, 1, ask={"to": other.agent_id, "payload": {"text": "Sum?"}})
        (question,) = other.claim().events
        other.ack(question.event_id, 1, result=42)
        (second,) = client.claim(wait_seconds=20).events

    make = partial(make_delivery, {"order": 7}, ordering_key="k", project=PROJECT)
    answered = make(answer={"result": 42, "event_id": question.event_id}, question={"text": "Sum?"})
    for real, made in ((first, make().event), (second, answered.event)):
        for name in (field.name for field in fields(real)):
            assert type(getattr(made, name)) is type(getattr(real, name)), name
            if not name.endswith(("_at", "_ms", "event_id", "producer", "raw")):
                assert getattr(made, name) == getattr(real, name), name


@pytest.mark.parametrize(
    ("given", "result", "is_from_person"),
    [
        ("accept", {"decision": "accept", "value": 80}, True),
        ("decline", {"decision": "decline", "value": None}, True),
        ({"decision": "edit", "value": 5}, {"decision": "edit", "value": 5}, True),
        ({"decision": "accept", "answered_by": None}, {"decision": "accept", "value": 80}, False),
        ({"status": "expired"}, None, False),
    ],
)
def test_answer_has_the_shape_of_a_real_one(
    given: Any, result: Any, *, is_from_person: bool
) -> None:
    answer = make_delivery(answer=given, question=QUESTION).answer
    assert answer is not None
    assert (answer.result, answer.answered_by is not None) == (result, is_from_person)
    assert make_delivery(answer=answer).answer == answer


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
        ({"payload": "Hello"}, "Pass a JSON object"),
        ({"attempt": 2}, "no field 'attempt'.*attempts"),
        ({"attempts": "2"}, "Pass an integer"),
        ({"priority": "high"}, "priority: expected a number"),
        ({"producer": "shop"}, "Pass a dict"),
        ({"answer": "approve"}, "accept, edit"),
        ({"answer": {"total": 3}}, "no field 'total'.*result"),
        ({"question": QUESTION}, "needs an answer"),
        ({"answer": "accept", "question": Reject()}, "the handler's Ask"),
        ({"stop_reason": "cancel"}, "cancel_requested"),
    ],
)
def test_mistake_gets_advice(arguments: dict[str, Any], advice: str) -> None:
    with pytest.raises((TypeError, ValueError), match=advice):
        make_delivery(**arguments)


def test_hint_for_delivery_ask_names_the_outcome() -> None:
    delivery: Any = make_delivery()
    with pytest.raises(AttributeError, match=r"return Ask\(to, payload\)"):
        delivery.ask("approvals", {})


@pytest.mark.parametrize(
    "build",
    [
        Ack,
        AttemptFailed,
        Outage,
        Reject,
        lambda text: Release(len(text)),
        lambda text: Ask(text, {}),
        lambda text: Ask("approvals", {}, title=text),
        lambda text: Turn(release=Ask("approvals", {"text": text})),
    ],
)
def test_outcomes_compare_by_value(build: Callable[[str], object]) -> None:
    assert build("same") == build("same") != build("other")


def test_ask_can_still_be_hashed_and_copied() -> None:
    assert {QUESTION} == {copy.deepcopy(QUESTION)}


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
