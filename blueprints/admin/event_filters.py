"""Declare the engine's event filters as the fields of a request."""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel, Field, create_model
from sqlalchemy.orm import Session

from restante.inbox.reading.event_filter import (
    MAX_VALUE_LENGTH,
    EventFilter,
    FilterSet,
    parse_filter,
)


def declare_filters(allowed: FilterSet) -> Any:
    """Return a base model that has an optional text field for each filter. It rejects a null."""
    fields: dict[str, Any] = {
        name: (str, Field(None, min_length=1, max_length=MAX_VALUE_LENGTH, description=text))
        for name, text in allowed.descriptions.items()
    }
    return create_model("FilterFields", **fields)


def read_filter(
    session: Session, tenant_id: bytes, allowed: FilterSet, fields: BaseModel
) -> EventFilter:
    """Parse the filters that a request has sent, or raise InvalidFilter."""
    values = fields.model_dump(include=set(allowed.descriptions), exclude_unset=True)
    return parse_filter(session, tenant_id, allowed, values)
