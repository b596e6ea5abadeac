"""Make a form grant or destroy only what its page showed.

The form carries the labels and texts of the values that decide what it does. If one of them has
changed by the time it is submitted, nothing happens, and the member sees the difference.

Pass `shows` to `permission_required`, and put `shown_field` into the form. A form that suspends,
rejects, disables, revokes or pauses has neither, because it must always act.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Mapping
from typing import NamedTuple

import orjson
from flask import request
from pydantic import TypeAdapter, ValidationError
from sqlalchemy.orm import Session

from restante.errors import RestanteError

ShownValues = Mapping[str, str]
Shows = Callable[[Session, Mapping[str, str]], ShownValues]
"""A function that returns a form's current values, given the variables of its URL."""

SHOWN_FIELD = "shown_values"
_MAX_CARRIED_LENGTH = 500
"""A form carries only the start of a longer text, and a hash of all of it."""
_VALUES = TypeAdapter(dict[str, str])


class Difference(NamedTuple):
    """A value that has changed. A text is empty if there was or is no such value."""

    label: str
    before: str
    now: str


class DetailsChanged(RestanteError):
    """The submitted form's page showed other values than the `current` ones."""

    def __init__(self, current: ShownValues) -> None:
        super().__init__()
        self.current = current


def encode_shown(values: ShownValues) -> str:
    """Return the content of the field that carries these values."""
    return orjson.dumps({label: _shorten(text) for label, text in values.items()}).decode()


def list_differences(current: ShownValues) -> list[Difference]:
    """Compare the submitted form with the current values. A form without the field showed none."""
    try:
        shown = _VALUES.validate_json(request.form.get(SHOWN_FIELD, ""))
    except ValidationError:
        shown = {}
    return [
        Difference(label, shown.get(label, ""), current.get(label, ""))
        for label in {**current, **shown}
        if shown.get(label, "") != _shorten(current.get(label, ""))
    ]


def require_unchanged(current: ShownValues) -> None:
    """Raise DetailsChanged unless the submitted form's page showed these values."""
    if list_differences(current):
        raise DetailsChanged(current)


def _shorten(text: str) -> str:
    if len(text) <= _MAX_CARRIED_LENGTH:
        return text
    return f"{text[:_MAX_CARRIED_LENGTH]}… (SHA-256 {hashlib.sha256(text.encode()).hexdigest()})"
