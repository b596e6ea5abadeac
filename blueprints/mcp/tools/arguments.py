"""The types of the arguments that several tools share. The model sees their descriptions."""

from __future__ import annotations

from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field, WithJsonSchema

from blueprints.api.fields import MAX_INT64, RawObject, RawValue
from restante.coordination.memory import MAX_KEY_LENGTH

RAW_ARGUMENTS = frozenset({"payload", "result", "progress", "value", "content"})
"""The arguments, at any level, that a tool gets as `RawJson`, byte for byte. Null stays None."""

DEFAULT_WAIT_SECONDS = 3


class Arguments(BaseModel):
    """The base of argument models. A misspelled argument is an error, and is never ignored."""

    model_config = ConfigDict(extra="forbid", allow_inf_nan=False)


# The types are spelled out because clients pass an untyped argument as a string.
JsonValue = Annotated[
    RawValue,
    WithJsonSchema(
        {
            "anyOf": [
                {"type": "object", "additionalProperties": True},
                {"type": "array", "items": {}},
                *({"type": name} for name in ("string", "number", "boolean", "null")),
            ]
        }
    ),
]
JsonObject = Annotated[RawObject, WithJsonSchema({"type": "object", "additionalProperties": True})]

Id = Annotated[str, Field(min_length=1, max_length=64)]
LeaseHandle = Annotated[str, Field(description="The `lease` that claim returned.")]
CauseLease = Annotated[
    str | None, Field(description="If an event that you hold is the reason for this, its lease.")
]
Seconds = Annotated[
    int,
    Field(
        ge=0, le=55, description="Maximum seconds to wait. Stay below your timeout for tool calls."
    ),
]
Delay = Annotated[float | None, Field(ge=0, description="Seconds before the event can be claimed.")]
Payload = Annotated[JsonObject, Field(description="The message: any JSON object.")]
EventType = Annotated[
    str | None, Field(max_length=128, description="The event type. Default: payload.type.")
]
Priority = Annotated[
    int | None,
    Field(ge=-100, le=100, description="Events with a higher priority are claimed first."),
]
Project = Annotated[
    Annotated[str, Field(pattern=r"^[A-Za-z0-9_-]{1,64}$")] | None,
    Field(description="Default: the project of the lease's event, or else your only project."),
]
IdempotencyKey = Annotated[
    Annotated[str, Field(pattern=r"^[!-~]{1,128}$")] | None,
    Field(
        description="A unique name for this message, without spaces. If you repeat the call with "
        "the same key, for example after a timeout, the message is sent only once."
    ),
]
Capability = Annotated[str, Field(min_length=1, max_length=128)]
PageToken = Annotated[
    Annotated[str, Field(min_length=1, max_length=2048)] | None,
    Field(description="The `next_page_token` of the previous page."),
]
MemoryKey = Annotated[str, Field(min_length=1, max_length=MAX_KEY_LENGTH)]
Version = Annotated[
    int | None,
    Field(
        ge=0,
        le=MAX_INT64,
        description="Write only if the key has this version. Use 0 to write only if the key does "
        "not exist.",
    ),
]
