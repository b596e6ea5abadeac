"""Turn a function into an MCP tool: its definition, and the validation of its arguments."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import suppress
from enum import Enum
from typing import Any, get_type_hints

from pydantic import ValidationError, create_model
from pydantic.json_schema import GenerateJsonSchema, NoDefault

from blueprints.api_common.fields import MAX_INT64
from blueprints.api_common.parsing import parse_json_object
from blueprints.api_common.raw_json import RawJson
from blueprints.mcp.tools.arguments import RAW_ARGUMENTS, Arguments
from blueprints.mcp.tools.context import ToolContext
from blueprints.mcp.tools.errors import FIX_ARGUMENTS_STEP, ToolFailure, describe_invalid_arguments
from blueprints.mcp.tools.results import Result
from restante.errors import RestanteError

_HINTS = ("readOnlyHint", "destructiveHint", "idempotentHint")
_UNLISTED_LIMITS = ("minLength", "maxLength", "pattern")
"""A model rarely breaks these, and the error then names them. Listing them would cost it tokens."""


class Effect(Enum):
    """What a tool does, as the values of `_HINTS`. Clients use them to decide when to ask a user."""

    READS = (True, False, True)
    ADDS = (False, False, False)
    OVERWRITES = (False, True, False)
    ENDS = (False, True, True)


class _CompactSchema(GenerateJsonSchema):
    """Saves the model's context by leaving out titles, and that optional arguments accept null."""

    def field_title_should_be_set(self, schema: Any) -> bool:
        return False

    def model_schema(self, schema: Any) -> dict[str, Any]:
        generated = super().model_schema(schema)
        return {key: generated[key] for key in generated if key not in ("title", "description")}

    def nullable_schema(self, schema: Any) -> dict[str, Any]:
        return self.generate_inner(schema["schema"])

    def get_default_value(self, schema: Any) -> Any:
        return NoDefault if schema["default"] is None else schema["default"]


def _make_plain(schema: dict[str, Any], definitions: dict[str, Any]) -> dict[str, Any]:
    """Replace references and exclusive bounds, which some model providers reject."""
    plain = {key: value for key, value in schema.items() if key not in _UNLISTED_LIMITS}
    if plain.get("maximum") == MAX_INT64:
        del plain["maximum"]
    if reference := plain.pop("$ref", None):
        plain |= definitions[reference.rpartition("/")[2]]
    if "exclusiveMinimum" in plain:
        plain["minimum"] = plain.pop("exclusiveMinimum")
    if items := plain.get("items"):
        plain["items"] = _make_plain(items, definitions)
    if fields := plain.get("properties"):
        plain["properties"] = {name: _make_plain(fields[name], definitions) for name in fields}
    return plain


class Tool:
    """A function that takes a `ToolContext` and then the tool's arguments.

    The model sees the function's name, its docstring and the descriptions of its arguments.
    """

    def __init__(self, function: Callable[..., Result], effect: Effect) -> None:
        hints = get_type_hints(function, include_extras=True)
        _, *parameters = inspect.signature(function).parameters.values()
        fields: dict[str, Any] = {
            p.name: (hints[p.name], ... if p.default is p.empty else p.default) for p in parameters
        }
        self.name, self._function = function.__name__, function
        self._arguments = create_model(self.name, __base__=Arguments, **fields)
        self._effect = effect

    def define(self) -> dict[str, Any]:
        """Return the MCP `Tool` object."""
        schema = self._arguments.model_json_schema(schema_generator=_CompactSchema)
        definitions = schema.pop("$defs", {})
        return {
            "name": self.name,
            "description": " ".join((self._function.__doc__ or "").split()),
            "inputSchema": _make_plain(schema, definitions),
            "annotations": dict(zip(_HINTS, self._effect.value, strict=True)),
        }

    def run(self, context: ToolContext, arguments: dict[str, Any]) -> Result:
        """Validate the arguments and call the function. Raises ToolFailure and RestanteError."""
        try:
            validated = self._validate(arguments)
        except ValidationError as error:
            problems = [(".".join(map(str, item["loc"])), item["msg"]) for item in error.errors()]
            raise ToolFailure(describe_invalid_arguments(problems), FIX_ARGUMENTS_STEP) from None
        return self._function(context, **dict(validated))

    def _validate(self, arguments: dict[str, Any]) -> Arguments:
        """Validate arguments. Some clients send an object or a list as a string of JSON.

        Such a string is parsed only where a string is invalid, so the result "null" stays a string.
        """
        try:
            return self._arguments.model_validate(arguments)
        except ValidationError as error:
            parsed = dict(arguments)
            invalid = {str(problem["loc"][0]) for problem in error.errors() if problem["loc"]}
            for name in invalid & self._arguments.model_fields.keys() & arguments.keys():
                value = arguments[name]
                text = value.value if isinstance(value, RawJson) else value
                if isinstance(text, str) and text.lstrip().startswith(("{", "[")):
                    with suppress(RestanteError):
                        wrapped = f'{{"{name}":{text}}}'.encode()
                        parsed[name] = parse_json_object(wrapped, RAW_ARGUMENTS)[name]
            return self._arguments.model_validate(parsed)
