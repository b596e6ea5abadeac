"""The base of the pydantic models that validate JSON from agents."""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel, BeforeValidator, ConfigDict


class StrictModel(BaseModel):
    """A model that rejects unknown fields and does not coerce types."""

    model_config = ConfigDict(
        extra="forbid", strict=True, frozen=True, hide_input_in_errors=True, defer_build=True
    )


def coerce_whole_float(value: Any) -> Any:
    """Convert a whole float such as 7.0 to an int, because JSON has only one number type."""
    return int(value) if type(value) is float and value.is_integer() else value


JSON_INT = BeforeValidator(coerce_whole_float)
