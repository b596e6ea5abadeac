"""Turn the result of an ack into a task's next status and artifacts."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

from pydantic import ConfigDict, Field, ValidationError, field_validator

from restante.a2a import models
from restante.inbox.events.json_text import compile_nested, parse_exactly

MAX_DATA_DEPTH = 32
"""The levels of nesting that clients can parse. Protobuf stops at 100, and needs three for each."""
MAX_ARTIFACTS = 100

_SHALLOW_DATA = compile_nested(MAX_DATA_DEPTH)
# The data of an artifact is at /a2a/artifacts/0/parts/0/data.
_SHALLOW_RESULT = compile_nested(MAX_DATA_DEPTH + 6)
_RESULT_STATES = (*models.TERMINAL_STATES, models.TaskState.INPUT_REQUIRED)


@dataclass(frozen=True, slots=True)
class Outcome:
    """The effect of an event's end on its task."""

    state: models.TaskState
    message: models.AgentMessage | None = None
    artifacts: Sequence[models.Artifact] = ()

    @classmethod
    def with_text(cls, state: models.TaskState, text: str) -> Outcome:
        """Return an outcome whose message is one text."""
        return cls(state, models.AgentMessage(parts=[models.Part(text=text)]))


class A2AResult(models.ProtoModel):
    """The `a2a` field of a result, with which an agent sets the outcome itself."""

    model_config = ConfigDict(extra="forbid")

    state: models.StateField = models.TaskState.COMPLETED
    message: models.AgentMessage | None = None
    artifacts: Annotated[
        list[models.Artifact], Field(max_length=MAX_ARTIFACTS, fail_fast=True)
    ] = []

    @field_validator("state", mode="wrap")
    @classmethod
    def _check_state(cls, value: Any, parse: Callable[[Any], models.TaskState]) -> models.TaskState:
        expected = f"Input should be one of {', '.join(_RESULT_STATES)}"
        try:
            state = parse(value)
        except ValidationError:
            raise ValueError(expected) from None
        if state not in _RESULT_STATES:
            raise ValueError(f"{expected}, but is {state}")
        return state

    @field_validator("message", mode="before")
    @classmethod
    def _accept_text(cls, message: Any) -> Any:
        return {"parts": [{"text": message}]} if type(message) is str else message


def read_result(result: bytes | None) -> Outcome:
    """Return the outcome for the JSON text of a result. An invalid `a2a` result fails the task."""
    text = (result or b"null").strip()
    value = parse_exactly(text)
    if value is None:
        return Outcome(models.TaskState.COMPLETED)
    if type(value) is dict and value.keys() == {"a2a"}:
        return _read_a2a_result(text, value["a2a"])
    if type(value) is str:
        part = models.Part(text=value)
    elif type(value) in (dict, list) and not _SHALLOW_DATA.match(text):
        part = models.Part(text=text.decode(), media_type="application/json")
    else:
        part = models.Part(data=value)
    return Outcome(
        models.TaskState.COMPLETED, artifacts=[models.Artifact(name="result", parts=[part])]
    )


def _read_a2a_result(text: bytes, fields: Any) -> Outcome:
    if not _SHALLOW_RESULT.match(text):
        return _fail(f"Its data is nested deeper than {MAX_DATA_DEPTH} levels.")
    try:
        result = A2AResult.model_validate(fields)
    except ValidationError as error:
        return _fail(models.describe_error(error, "a2a"))
    return Outcome(result.state, result.message, result.artifacts)


def _fail(problem: str) -> Outcome:
    return Outcome.with_text(
        models.TaskState.FAILED, f"The agent's a2a result is malformed. {problem}"
    )
