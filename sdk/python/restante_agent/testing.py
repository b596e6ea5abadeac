"""Unit test a handler without a server or credentials."""

from __future__ import annotations

import dataclasses
import inspect
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from datetime import UTC, datetime, timedelta
from typing import Any, TypeVar, cast
from uuid import uuid4

from restante_agent import _json, errors
from restante_agent._internal.handler_context import (
    get_handler_context,
    running_handlers,
    use_context,
)
from restante_agent._internal.past_events import read_past_event
from restante_agent.client import run_blocking
from restante_agent.job.delivery import Delivery, RunningDelivery
from restante_agent.job.failures import MAX_ROWS, PREFIX
from restante_agent.job.handler_run import HandlerRun
from restante_agent.job.save_queue import SaveQueue
from restante_agent.job.state import check_name
from restante_agent.job.step_results import MAX_BYTES, MAX_STEPS
from restante_agent.job.store import StepStore, Work, save_all
from restante_agent.types import ClaimedEvent, SavedAnswer, Step, StopReason, Waiting
from restante_agent.types.decoding import decode
from restante_agent.types.inbox import Producer
from restante_agent.types.publishing import build_publication

__all__ = ["get_questions", "get_saved_steps", "make_delivery", "run_handler"]

T = TypeVar("T")

_LEASE_SECONDS = 60
_GRACE_SECONDS = 5
_DECISIONS = ("accept", "edit", "respond", "decline")
_PERSON = {"id": f"opr_{'0' * 32}", "email": "person@example.com"}
_PRODUCER = {"kind": "service", "id": f"svc_{'0' * 32}", "name": "test-producer", "signed": False}


def make_delivery(
    payload: object = None,
    *,
    steps: Mapping[str, object] | None = None,
    answers: Mapping[str, str | Mapping[str, Any]] | None = None,
    from_step: str | None = None,
    stop_reason: StopReason | str | None = None,
    **fields: Any,
) -> Delivery:
    """Build the `Delivery` of a new event's first attempt.

    >>> assert handle(make_delivery({"order": 7}, answers={"refund": "accept"})) == "refunded"
    >>> delivery = make_delivery(Path("job.json"), from_step="draft")

    Args:
        payload: A JSON object, dataclass or Pydantic model. The handler gets a copy, as JSON.
            Or the output of ``restante event show ID --json``, parsed, as text or as a `Path`. That
            supplies the event with its payload, steps and answers, which other arguments override.
        steps: The results that earlier runs have saved with `Delivery.step`, by name.
        answers: The answers to `Delivery.ask`, by name. A person's is ``"accept"``, ``"decline"``,
            or a dict such as ``{"decision": "edit", "value": 5}``. An agent's is ``{"result": 42}``,
            and a question without a result has one such as ``{"status": "expired"}``.
        from_step: With a past event, drop this step and all later steps and answers.
        stop_reason: Why the handler should stop, such as ``"cancel_requested"``.
        **fields: Fields of the event, such as `type`, `attempts`, `progress` or `producer`.

    Raises:
        TypeError: A field is unknown or has the wrong type.
        ValueError: A decision or the stop reason is unknown, a step is invalid, or a past event
            has lost its payload or is redacted.

    """
    if (past := read_past_event(payload, from_step)) is not None:
        payload, fields = past.payload, past.fields | fields
        steps = past.steps | _check_steps(steps or {})
        answers = past.answers | _check_answers(answers or {})
    event = _build_event(payload, _check_fields(ClaimedEvent, fields, "event"))
    if steps:
        event["steps"] = _check_steps(steps)
    event.setdefault("claim_generation", event["attempts"])
    if event.get("ordering_key") is not None:
        event = {"ordering_sequence": 1, "fence": event["claim_generation"], **event}
    given = _check_answers(answers or {})
    if given:  # What was asked is known only once the handler asks.
        event["answers"] = {name: _fill_in_answer(item, "", {}, "") for name, item in given.items()}
    delivery = RunningDelivery(_decode(ClaimedEvent, event))
    delivery.step_store = _MemoryStore(event.get("steps", {}), given)
    delivery.must_read_answers = steps is not None
    if stop_reason is not None:
        _check_choice("stop_reason", stop_reason, tuple(StopReason))
        delivery.stop(StopReason(stop_reason))
    return delivery


def run_handler(handler: Callable[[Delivery], Any], delivery: Delivery) -> Any:
    """Return a handler's result, or None if it waits for an answer. Await this for an async handler.

    The run ends as in a worker. An error that would fail the attempt is raised, and so is any
    interruption but a wait.

    >>> assert run_handler(handle, delivery := make_delivery({"order": 7})) is None
    >>> assert list(get_questions(delivery)) == ["refund"]
    """
    own = _get_own(delivery)
    context = own.context = get_handler_context()._replace(delivery=own)
    called: Future[Any] = Future()
    running_handlers.add(own)  # `HandlerRun` removes it.
    with use_context(context):  # Only its result shows whether a handler is async.
        try:
            called.set_result(handler(own))
        except BaseException as error:  # noqa: BLE001 - the run gets it
            called.set_exception(error)
    is_async = called.exception() is None and inspect.isawaitable(called.result())

    async def finish() -> Any:
        run = HandlerRun(own, context, is_async=is_async)
        action = await run.execute(lambda _: called.result(), awaits=is_async)
        if isinstance(action, Waiting):
            return None
        error = run.error if isinstance(own.interruption, Waiting | None) else own.interruption
        if error is not None:
            raise error
        return run.result

    return finish() if is_async else run_blocking(finish())


def get_saved_steps(delivery: Delivery) -> dict[str, Any]:
    """Return the `steps` for a test's next run: all results by name, and any saved failures."""
    saved: dict[str, Any] = _json.copy(_get_store(delivery).saved)
    return saved


def get_questions(delivery: Delivery) -> dict[str, dict[str, Any]]:
    """Return the ``to`` and the ``payload`` of each question that a handler has asked, by name."""
    questions: dict[str, dict[str, Any]] = _json.copy(_get_store(delivery).questions)
    return questions


class _MemoryStore(StepStore):
    """Keeps the steps and questions of a delivery that has no server, within the server's limit."""

    is_test = True

    def __init__(self, saved: Mapping[str, Any], answers: Mapping[str, dict[str, Any]]) -> None:
        self.saved, self._answers = dict(saved), answers
        self.questions: dict[str, dict[str, Any]] = {}
        self._size = sum(len(_json.dumps(result)) for result in saved.values())

    def is_ready(self, delivery: Delivery) -> bool:
        return True

    async def prepare(self, delivery: Delivery) -> None:
        pass

    def start_saving(self, queue: SaveQueue) -> None:
        run_blocking(save_all(queue, self._save))

    async def _save(self, _: Delivery, steps: list[Step]) -> None:
        texts = {step["name"]: _json.dumps(step["result"]) for step in steps}
        size = sum(map(len, texts.values()))
        if self._size + size > MAX_BYTES or f"{PREFIX}{MAX_ROWS + 1}" in texts:
            raise errors.build_api_error({"pointer": "/step/result"}, status=413)
        self.saved |= {name: _json.loads(text) for name, text in texts.items()}
        self._size += size

    def find_answer(self, delivery: Delivery, asked: Waiting) -> SavedAnswer | None:
        name, question = asked.name or "", asked.question
        to, payload = question.recipients[0], question.payload
        self.questions[name] = {"to": to, "payload": payload}
        if name not in self._answers:
            return None
        kind = question.type or payload["type"]
        return _decode(SavedAnswer, _fill_in_answer(self._answers[name], to, payload, kind))

    def stop_if_shutting_down(self, delivery: Delivery) -> None:
        pass

    def get_grace_seconds(self, delivery: Delivery) -> float:
        return _GRACE_SECONDS

    def start(self, work: Work) -> None:
        run_blocking(work())


def _get_own(delivery: Delivery) -> RunningDelivery:
    if not (
        isinstance(delivery, RunningDelivery) and isinstance(delivery.step_store, _MemoryStore)
    ):
        raise TypeError("Pass a delivery from make_delivery.")
    return delivery


def _get_store(delivery: Delivery) -> _MemoryStore:
    return cast("_MemoryStore", _get_own(delivery).step_store)


def _decode(kind: type[T], fields: Mapping[str, Any]) -> T:
    try:
        return decode(kind, _json.copy(fields))
    except errors.UnexpectedResponse as error:
        raise TypeError(str(error)) from None


def _check_steps(steps: object) -> dict[str, Any]:
    if not isinstance(steps, Mapping):
        raise TypeError(f"steps is {steps!r:.80}. Pass a dict of results by name.")
    if (count := sum(not str(name).startswith(PREFIX) for name in steps)) > MAX_STEPS:
        raise ValueError(f"steps has {count} names, but an event can have only {MAX_STEPS}.")
    for name in steps:
        check_name("step", name)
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


def _check_answers(answers: object) -> dict[str, dict[str, Any]]:
    if not isinstance(answers, Mapping):
        raise TypeError(f'answers is {answers!r:.80}. Pass a dict such as {{"review": "accept"}}.')
    checked = {}
    for name, answer in answers.items():
        check_name("question", name)
        given = {"decision": answer} if isinstance(answer, str) else answer
        checked[name] = _json.to_json_value(given, f"answers.{name}")
        _check_fields(SavedAnswer, _expand_decision(checked[name], None), "answer")
    return checked


def _fill_in_answer(given: Any, to: str, payload: Any, kind: str) -> dict[str, Any]:
    """Return a test's answer with the fields that a server would have saved for this question."""
    defaults = {"event_id": f"evt_{uuid4().hex}", "status": "completed", "type": kind}
    fields = _expand_decision(given, payload.get("proposal"))
    return {**defaults, "to": to, "question": payload, **fields}


def _expand_decision(answer: Any, proposal: object) -> Any:
    """Return an answer with the fields that the console sets for a person's decision, if it has one."""
    if not isinstance(answer, Mapping) or "decision" not in answer:
        return answer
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
