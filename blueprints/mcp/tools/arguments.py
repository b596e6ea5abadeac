"""The types of the arguments that several tools share. The model sees their descriptions."""

from __future__ import annotations

from typing import Annotated

from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, WithJsonSchema

from blueprints.api_common.fields import MAX_INT64, RawObject, RawValue
from restante.coordination.memory import MAX_KEY_LENGTH

RAW_ARGUMENTS = frozenset({"payload", "result", "progress", "value"})
"""The arguments, at any level, that a tool gets as `RawJson`, byte for byte. Null stays None."""

DEFAULT_WAIT_SECONDS = 3
MAX_LEASES = 10
"""The number of leases in one result, and in one `ack`."""
MAX_RECIPIENTS = 50
"""The number of published events that fit into one result."""


class Arguments(BaseModel):
    """The base of argument models. A misspelled argument is an error, and is never ignored."""

    model_config = ConfigDict(extra="forbid", allow_inf_nan=False)


_OBJECT = WithJsonSchema({"type": "object", "additionalProperties": True})
JsonObject = Annotated[RawObject, _OBJECT]
JsonValue = Annotated[RawValue, _OBJECT]
"""Accepts any value but declares an object, because some model providers require a single type."""

Id = Annotated[str, Field(min_length=1, max_length=64)]
Room = Annotated[str, Field(min_length=1, max_length=190, description="Its name or ID.")]
CauseLease = Annotated[str | None, Field(description="The lease of the event that this is for.")]
Seconds = Annotated[int, Field(ge=0, le=55, description="How long to wait.")]
Delay = Annotated[float | None, Field(ge=0, description="Time until the event can be claimed.")]
Payload = Annotated[JsonObject, Field(description="The message: any JSON object.")]
EventType = Annotated[str | None, Field(max_length=128, description="Default: payload.type.")]
Priority = Annotated[int | None, Field(ge=-100, le=100, description="Higher is claimed first.")]
Title = Annotated[str | None, Field(description="One line for people.")]
ProjectName = Annotated[str, Field(pattern=r"^[A-Za-z0-9_-]{1,64}$")] | None
Project = Annotated[ProjectName, Field(description="Default: the lease's, or else yours.")]
IdempotencyKey = Annotated[
    Annotated[str, Field(pattern=r"^[!-~]{1,128}$")] | None,
    Field(description="Calls with the same key send only once."),
]
Capability = Annotated[str | None, Field(min_length=1, max_length=128)]
PageToken = Annotated[
    str | None, Field(min_length=1, max_length=2048, description="A result's `next_page_token`.")
]
After = Annotated[int, Field(ge=0, le=MAX_INT64, description="Where the previous page ended.")]
Limit = Annotated[int, Field(ge=1, le=100)]
MemoryKey = Annotated[str, Field(min_length=1, max_length=MAX_KEY_LENGTH)]
MemoryValue = Annotated[JsonValue | None, Field(description="Omit it to delete the key.")]
Version = Annotated[
    int | None,
    Field(ge=0, le=MAX_INT64, description="Write only if the key has this version (0: unset)."),
]


def _wrap_name(value: object) -> object:
    """Turn one name into a list. A list that was sent as a JSON string is left for `Tool`."""
    return [value] if isinstance(value, str) and not value.startswith("[") else value


To = Annotated[
    list[str],
    Field(min_length=1, max_length=MAX_RECIPIENTS),
    BeforeValidator(_wrap_name),
    Field(description="The names or IDs of agents."),
]
