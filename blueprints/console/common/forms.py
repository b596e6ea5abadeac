"""Form helpers: field errors, reasons, filters and dates."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import TypeVar

from flask import request

from blueprints.api_common.fields import Paging
from blueprints.console.common.filters import full_stop
from blueprints.console.common.user import current_user
from restante.errors import RestanteError, ValidationFailed
from restante.times import YEARS, parse_time

CSRF_FIELD = "csrf"
FORM_KEY_FIELD = "form_key"
SAVED_FORM_FIELD = "saved_form"
MAX_REASON_LENGTH = 2_000
NO_REASON = "No reason given"
INVALID_CHOICE = "This value is not one of the available options"
INVALID_DATETIME = "Enter a date (2031-05-01) or a date and time in UTC (2031-05-01T09:30)"


_State = TypeVar("_State", bound=str)


class InvalidInput(RestanteError):
    """The request's parameters are invalid. The error page links to `back_url`."""

    def __init__(self, detail: str, *, title: str = "Invalid request", back_url: str = "") -> None:
        super().__init__(detail)
        self.title = title
        self.back_url = back_url


@dataclass(frozen=True, slots=True)
class FormError:
    """Why a form is shown again instead of being applied.

    Attributes:
        message: The text of the alert above the form. Templates read it as `error`.
        field: The name of the field that `message` is about.
        errors: The messages that appear next to their fields, by field name.
        status: The HTTP status code of the page.
    """

    message: str | None = None
    field: str | None = None
    errors: Mapping[str, str] | None = None
    status: int = 422


def join_errors(errors: Mapping[str, str]) -> str:
    """Join field errors into one text, each prefixed with its field's name."""
    sentences = (
        f"{name[:1].upper()}{name[1:]}: {full_stop(message)}" for name, message in errors.items()
    )
    return " ".join(sentences)


def field_errors(error: ValidationFailed) -> dict[str, str]:
    """Return the first error message for each top-level field."""
    errors: dict[str, str] = {}
    for item in error.members.get("errors", ()):
        field = str(item["pointer"]).strip("/").partition("/")[0]
        errors.setdefault(field, str(item["detail"]))
    return errors


def read_typed_reason() -> str:
    """Return the text of the reason field, which may be empty."""
    return request.form.get("audit_reason", "").strip()


def read_reason() -> str:
    """Return the reason for the audit log. A tenant's only member does not have to enter one."""
    return read_typed_reason() or (NO_REASON if current_user.is_only_member else "")


def check_reason(max_length: int = MAX_REASON_LENGTH) -> str | None:
    """Return an error message if the reason is empty or too long, and None otherwise."""
    if 0 < len(read_reason()) <= max_length:
        return None
    return f"Enter a reason of 1 to {max_length:,} characters."


def paging(limit: int) -> Paging:
    """Return the arguments that select the page which the query string names."""
    return Paging(limit=limit, token=request.args.get("page"))


def read_state_filter(states: Iterable[_State], name: str = "state") -> _State | None:
    """Return the state that the query string selects, if any. Raise InvalidInput if it is unknown."""
    text = request.args.get(name)
    selected = next((state for state in states if state == text), None)
    if text and selected is None:
        raise InvalidInput(join_errors({name: INVALID_CHOICE}), back_url=request.path)
    return selected


def parse_count(text: str, max_digits: int = 9) -> int | None:
    """Parse a count that may have thousands separators. Return None if it is invalid."""
    # A comma elsewhere may be a decimal point, and "1,5" must not become 15.
    plain = re.sub(r",(?=\d{3}\b)", "", text).replace("\N{NO-BREAK SPACE}", "").strip()
    return int(plain) if plain.isascii() and plain.isdigit() and len(plain) <= max_digits else None


def parse_times(
    fields: Mapping[str, str], *names: str
) -> tuple[dict[str, datetime], dict[str, str]]:
    """Parse those of a filter's time fields that are set, and return the times and the errors."""
    times, errors = {}, {}
    for name in filter(fields.get, names):
        if at := parse_datetime(fields[name]):
            times[name] = at
        else:
            errors[name] = INVALID_DATETIME
    return times, errors


def parse_datetime(text: str) -> datetime | None:
    """Parse a date or a time like `parse_time`. Return None if it is invalid."""
    try:
        at = parse_time(text)
    except ValueError:
        return None
    return at if at.year in YEARS else None
