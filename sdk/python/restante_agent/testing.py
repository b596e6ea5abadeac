"""Unit test a handler without a server or credentials."""

from __future__ import annotations

import copy
import dataclasses
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, Literal
from uuid import uuid4

from restante_agent import _json
from restante_agent.errors import UnexpectedResponse
from restante_agent.types import Answer, ClaimedEvent, StopReason
from restante_agent.types.decoding import decode
from restante_agent.types.inbox import Producer
from restante_agent.types.outcomes import Ask
from restante_agent.types.publishing import QUESTION_TYPE, build_publication
from restante_agent.worker.delivery import Delivery, WorkerDelivery
from restante_agent.worker.steps import MAX_STEPS, MemoryStepStore, check_name

__all__ = ["get_saved_steps", "make_delivery"]

_LEASE_SECONDS = 60
_DECISIONS = ("accept", "edit", "respond", "decline")
_PERSON = {"id": f"opr_{'0' * 32}", "email": "person@example.com"}
_PRODUCER = {"kind": "service", "id": f"svc_{'0' * 32}", "name": "test-producer", "signed": False}


def make_delivery(
    payload: object = None,
    *,
    answer: Literal["accept", "decline"] | Mapping[str, Any] | Answer | None = None,
    question: object = None,
    steps: Mapping[str, object] | None = None,
    stop_reason: StopReason | str | None = None,
    **fields: Any,
) -> Delivery:
    """Build the `Delivery` of a new event's first attempt.

    >>> asked = handle(make_delivery({"order": 7}))
    >>> assert asked == Ask("approvals", {"text": "Refund order 7?"})
    >>> assert handle(make_delivery({"order": 7}, answer="accept", question=asked)) == "refunded"

    Args:
        payload: A JSON object, dataclass or Pydantic model. The handler gets a copy, as JSON.
        answer: A person's decision: ``"accept"``, ``"decline"``, or a dict such as
            ``{"decision": "edit", "value": 5}``. For any other ending, pass fields of an `Answer`,
            such as ``{"status": "expired"}``, or ``{"result": 42}`` for an agent's result.
        question: The `Ask` that was answered, or its payload. Accepting it gives its ``proposal``.
        steps: The results that earlier runs have saved with `Delivery.step`, by name.
        stop_reason: Why the handler should stop, such as ``"cancel_requested"``.
        **fields: Fields of the event, such as `type`, `attempts`, `progress` or `producer`.

    Raises:
        TypeError: A field is unknown or has the wrong type.
        ValueError: The decision or the stop reason is unknown, or a step is invalid.

    """
    event = _build_event(payload, _check_fields(ClaimedEvent, fields, "event"))
    if steps:
        event["steps"] = _check_steps(steps)
    if answer is not None:
        event["answer"] = _build_answer(answer, question)
    elif question is not None:
        raise TypeError('question needs an answer, such as answer="accept".')
    # Asking ends a lease without using an attempt.
    event.setdefault("claim_generation", event["attempts"] + (0 if answer is None else 1))
    if event.get("ordering_key") is not None:
        event = {"ordering_sequence": 1, "fence": event["claim_generation"], **event}
    try:
        delivery = WorkerDelivery(decode(ClaimedEvent, _json.loads(_json.dumps(event))))
    except UnexpectedResponse as error:
        raise TypeError(str(error)) from None
    if stop_reason is not None:
        _check_choice("stop_reason", stop_reason, tuple(StopReason))
        delivery.stop(StopReason(stop_reason))
    return delivery


def get_saved_steps(delivery: Delivery) -> dict[str, Any]:
    """Return the results of a test delivery's steps by name, including those of earlier runs.

    >>> handle(first := make_delivery({"order": 7}))
    >>> handle(make_delivery({"order": 7}, steps=get_saved_steps(first), answer="accept"))
    """
    store = delivery.step_store if isinstance(delivery, WorkerDelivery) else None
    saved = store.saved if isinstance(store, MemoryStepStore) else delivery.event.steps or {}
    return copy.deepcopy(dict(saved))


def _check_steps(steps: object) -> dict[str, Any]:
    if not isinstance(steps, Mapping):
        raise TypeError(f"steps is {steps!r:.80}. Pass a dict of results by name.")
    if len(steps) > MAX_STEPS:
        raise ValueError(f"steps has {len(steps)} names, but an event can have only {MAX_STEPS}.")
    for name in steps:
        check_name(name)
    return {name: _json.to_json_value(result, f"steps.{name}") for name, result in steps.items()}


def _build_event(payload: object, fields: Mapping[str, Any]) -> dict[str, Any]:
    published = build_publication(None, {} if payload is None else payload, {})
    now = datetime.now(UTC)
    if not isinstance(fields.get("attempts", 1), int):
        raise TypeError(f"attempts is {fields['attempts']!r}. Pass an integer.")
    return {
        "event_id": f"evt_{uuid4().hex}",
        "sequence_number": 1,
        "project": "main",
        "type": published.type or published.payload["type"],
        "payload": published.payload,
        "status": "claimed",
        "attempts": 1,
        "max_attempts": 5,
        "redriven": False,
        "created_at": _json.format_timestamp(now),
        "available_at": _json.format_timestamp(now),
        "claim_expires_at": _json.format_timestamp(now + timedelta(seconds=_LEASE_SECONDS)),
        "lease_remaining_ms": _LEASE_SECONDS * 1000,
        **fields,
        "producer": _PRODUCER | _check_fields(Producer, fields.get("producer", {}), "producer"),
    }


def _build_answer(answer: object, question: object) -> dict[str, Any]:
    if isinstance(question, Ask):
        asked = question.question
    elif question is None or isinstance(question, Mapping):
        asked = build_publication(None, question or {}, {}, QUESTION_TYPE)
    else:
        raise TypeError(f"question is {question!r:.80}. Pass the handler's Ask, or its payload.")
    if isinstance(answer, str):
        answer = {"decision": answer}
    if isinstance(answer, Mapping) and "decision" in answer:
        answer = _expand_decision(answer, asked.payload.get("proposal"))
    return {
        "event_id": f"evt_{uuid4().hex}",
        "type": asked.type or asked.payload["type"],
        "status": "completed",
        "question": asked.payload,
        **_check_fields(Answer, answer, "answer"),
    }


def _expand_decision(answer: Mapping[str, Any], proposal: object) -> dict[str, Any]:
    """Return the fields of an `Answer` that the console sets for a person's decision."""
    fields = dict(answer)
    decision = fields.pop("decision")
    _check_choice("The answer's decision", decision, _DECISIONS)
    value = fields.pop("value", proposal if decision == "accept" else None)
    return {"result": {"decision": decision, "value": value}, "answered_by": _PERSON, **fields}


def _check_fields(kind: type, given: object, name: str) -> dict[str, Any]:
    """Return `given` as a JSON object. Raises TypeError if it has a field that `kind` lacks."""
    fields = _json.to_json_value(given, name)
    known = [field.name for field in dataclasses.fields(kind)]
    if not isinstance(fields, dict):
        raise TypeError(
            f"The {name} is {given!r:.80}. Pass a dict with any of: {', '.join(known)}."
        )
    if unknown := [key for key in fields if key not in known]:
        raise TypeError(f"The {name} has no field {unknown[0]!r}. Use any of: {', '.join(known)}.")
    return fields


def _check_choice(name: str, value: object, choices: tuple[str, ...]) -> None:
    if value not in choices:
        raise ValueError(f"{name} is {value!r}. Use one of: {', '.join(choices)}.")
