"""The base model and field types with which responses are documented and serialized."""

from __future__ import annotations

from datetime import datetime
from functools import partial
from typing import Annotated, Any, Self, TypeVar

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PlainSerializer,
    Strict,
    ValidationError,
    ValidatorFunctionWrapHandler,
    WithJsonSchema,
    field_validator,
)

from restante.ids import Prefix, encode_id
from restante.storage.clock import format_timestamp

Item = TypeVar("Item")


class ResponseModel(BaseModel):
    """The base of responses. Only the declared fields are sent, in the order of their declaration."""

    model_config = ConfigDict(from_attributes=True, validate_by_name=True, defer_build=True)

    @classmethod
    def of(cls, source: object, /, **attributes: Any) -> Self:
        """Build the response from an object of the engine.

        Each field reads the attribute with its name, or with its `validation_alias`. `attributes`
        add to those of `source`, or replace them.
        """
        return cls.model_validate(_Extended(source, attributes) if attributes else source)

    def to_dict(self) -> dict[str, Any]:
        """Return the fields as values that orjson can serialize."""
        return self.model_dump(warnings=False)

    @field_validator("*", mode="wrap")
    @classmethod
    def _keep_stored_value(cls, value: Any, convert: ValidatorFunctionWrapHandler) -> Any:
        """Send a value unchanged if it does not match its field, so that stored data stays readable.

        Another version of the server may have had other limits or choices. An attribute that cannot
        be read is a bug, and stays an error.
        """
        try:
            return convert(value)
        except ValidationError as error:
            if any(item["type"] in ("missing", "get_attribute_error") for item in error.errors()):
                raise
            return value


class _Extended:
    """A view of an object with additional attributes."""

    def __init__(self, source: object, attributes: dict[str, Any]) -> None:
        self._source = source
        vars(self).update(attributes)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._source, name)


UtcTimestamp = Annotated[
    datetime,
    Strict(),
    PlainSerializer(format_timestamp, return_type=str),
    WithJsonSchema(
        {
            "type": "string",
            "pattern": r"^\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z$",
            "description": "An RFC 3339 timestamp in UTC, with microseconds.",
        }
    ),
]

OptionalText = Annotated[str | None, Field(exclude_if=lambda text: not text)]
"""A string that is left out of the response if it is None or empty."""

PublicId = Annotated[str, Field(validation_alias="public_id")]
"""The id of the object itself."""

# These types encode an id that the object holds as bytes.
AgentId = Annotated[str, BeforeValidator(partial(encode_id, Prefix.AGENT))]
EventId = Annotated[str, BeforeValidator(partial(encode_id, Prefix.EVENT))]
RoomId = Annotated[str, BeforeValidator(partial(encode_id, Prefix.ROOM))]

# These types read the two attributes of a `Page`.
PageItems = Annotated[list[Item], Field(validation_alias="items")]
NextPageToken = Annotated[
    str | None,
    Field(validation_alias="next_token"),
    Field(description="The `page_token` for the next page, or null on the last page."),
]
