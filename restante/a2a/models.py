"""The objects of A2A 1.0 that callers and agents send: messages, parts and artifacts.

The wire format is ProtoJSON. A field has a camelCase and a snake_case name, null means that it is
absent, and an enum is a name or a number. Restante writes only camelCase and enum names.
"""

from __future__ import annotations

import re
from enum import StrEnum
from typing import Annotated, Any, Literal, Self

import orjson
from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationError,
    field_validator,
    model_validator,
)
from pydantic.alias_generators import to_camel

MAX_ID_LENGTH = 4_096
_BASE64 = re.compile(r"(?>[\w+/-]{4})*+(?:[\w+/-]{2}(?:==)?|[\w+/-]{3}=?)?", re.ASCII)


class TaskState(StrEnum):
    """The state of a task. The members are in the order of their protobuf numbers."""

    UNSPECIFIED = "TASK_STATE_UNSPECIFIED"
    SUBMITTED = "TASK_STATE_SUBMITTED"
    WORKING = "TASK_STATE_WORKING"
    COMPLETED = "TASK_STATE_COMPLETED"
    FAILED = "TASK_STATE_FAILED"
    CANCELED = "TASK_STATE_CANCELED"
    INPUT_REQUIRED = "TASK_STATE_INPUT_REQUIRED"
    REJECTED = "TASK_STATE_REJECTED"
    AUTH_REQUIRED = "TASK_STATE_AUTH_REQUIRED"


ACTIVE_STATES = (TaskState.SUBMITTED, TaskState.WORKING)
"""The states in which a task waits for its agent."""
TERMINAL_STATES = (TaskState.COMPLETED, TaskState.FAILED, TaskState.CANCELED, TaskState.REJECTED)


def accept_numbers(*names: str) -> BeforeValidator:
    """Return a validator that replaces the number of an enum's member with its name."""
    by_number = {str(number): name for number, name in enumerate(names)}

    def convert(value: Any) -> Any:
        is_number = type(value) in (int, orjson.Fragment)
        return by_number.get(orjson.dumps(value).decode(), value) if is_number else value

    return BeforeValidator(convert)


Identifier = Annotated[str, Field(max_length=MAX_ID_LENGTH)]
StateField = Annotated[TaskState, Field(strict=False), accept_numbers(*TaskState)]
_ROLES = accept_numbers("ROLE_UNSPECIFIED", "ROLE_USER", "ROLE_AGENT")


class ProtoModel(BaseModel):
    """A ProtoJSON object. Unknown fields are ignored, so that later versions can add some."""

    model_config = ConfigDict(
        strict=True, alias_generator=to_camel, validate_by_name=True, defer_build=True
    )

    @model_validator(mode="before")
    @classmethod
    def _drop_nulls(cls, value: Any) -> Any:
        if type(value) is not dict:
            return value
        return {name: item for name, item in value.items() if item is not None}

    def serialize(self) -> dict[str, Any]:
        """Return the fields that were sent, under their camelCase names."""
        # `model_dump` would visit each of up to 100,000 values in a part's data.
        fields = {
            field.alias or name: getattr(self, name)
            for name, field in type(self).model_fields.items()
            if name in self.model_fields_set
        }
        if "parts" in fields:
            fields["parts"] = [part.serialize() for part in fields["parts"]]
        return fields


class Part(ProtoModel):
    """A piece of content: text, a file's bytes, a file's URL or any JSON value."""

    text: str | None = None
    raw: str | None = None
    url: str | None = None
    data: Any = None
    metadata: dict[str, Any] | None = None
    filename: str | None = None
    media_type: str | None = None

    @model_validator(mode="before")
    @classmethod
    def _drop_nulls(cls, value: Any) -> Any:
        if type(value) is not dict:
            return value
        fields = {name: item for name, item in value.items() if item is not None}
        # Null is a valid value of `data`, unless the part has other content.
        if "data" in value and fields.keys().isdisjoint(("text", "raw", "url")):
            fields["data"] = value["data"]
        return fields

    @field_validator("raw")
    @classmethod
    def _check_base64(cls, value: str) -> str:
        if not _BASE64.fullmatch(value):
            raise ValueError("Input should be base64")
        return value

    @model_validator(mode="after")
    def _check_content(self) -> Self:
        if len(self.model_fields_set & {"text", "raw", "url", "data"}) != 1:
            raise ValueError("Input should have exactly one of text, raw, url and data")
        return self


class _Content(ProtoModel):
    parts: Annotated[list[Part], Field(min_length=1, fail_fast=True)]
    metadata: dict[str, Any] | None = None
    extensions: Annotated[list[str], Field(fail_fast=True)] | None = None


class _Message(_Content):
    reference_task_ids: Annotated[list[str], Field(fail_fast=True)] | None = None


class CallerMessage(_Message):
    """A message from a caller. An empty `task_id` starts a new task."""

    message_id: Annotated[Identifier, Field(min_length=1)]
    role: Annotated[Literal["ROLE_USER"], _ROLES]
    context_id: Identifier = ""
    task_id: Identifier = ""


class AgentMessage(_Message):
    """A message in an agent's result. The server fills in the ids and the role."""

    message_id: Identifier = ""
    role: Annotated[Literal["ROLE_AGENT"], _ROLES] = "ROLE_AGENT"


class Artifact(_Content):
    """An output of a task. The server generates a missing `artifact_id`."""

    artifact_id: Identifier = ""
    name: str | None = None
    description: str | None = None


def describe_error(error: ValidationError, root: str) -> str:
    """Return a sentence about the first invalid field of the object at the path `root`."""
    first = error.errors(include_url=False, include_input=False)[0]
    field = ".".join(map(str, (root, *first["loc"])))[:200]
    problem = first["msg"].removeprefix("Value error, ")
    if first["type"] in ("model_type", "dict_type"):
        problem = "Input should be an object"
    return f"The field {field} is invalid: {problem}."
