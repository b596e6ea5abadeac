"""Validate and read the places of a delivery's values: headers, JSON Pointers and templates."""

from __future__ import annotations

import re
from collections.abc import Mapping

from jsonpointer import JsonPointer, JsonPointerException

from restante.errors import ValidationFailed
from restante.sources.body import DeliveryBody

MAX_POINTER_LENGTH = 500
Headers = Mapping[str, bytes]
"""A request's headers as they were received, by lowercase name."""


def check_pointer(field: str, pointer: str) -> str:
    """Return `pointer` if it can lead to a member of a JSON object, or raise ValidationFailed."""
    try:
        valid = bool(JsonPointer(pointer).parts)
    except JsonPointerException:
        valid = False
    if not valid or len(pointer) > MAX_POINTER_LENGTH or not pointer.isprintable():
        raise ValidationFailed.at(
            f"/{field}",
            f"must be a JSON Pointer of at most {MAX_POINTER_LENGTH} printable characters, such "
            "as /repository/id. Write ~0 for ~ and ~1 for / in a name",
        )
    return pointer


def check_header(field: str, name: str, alternative: str = "") -> str | None:
    """Return a header's name, or None for empty text. Raises ValidationFailed."""
    if not re.fullmatch(r"[A-Za-z0-9-]{0,100}", name):  # Servers drop names with underscores.
        problem = f"must be a header's name of at most 100 letters, digits and hyphens{alternative}"
        raise ValidationFailed.at(f"/{field}", problem)
    return name or None


def check_place(field: str, place: str) -> str | None:
    """Return a header's name or a JSON Pointer, or None for empty text. Raises ValidationFailed."""
    if place.startswith("/"):
        return check_pointer(field, place)
    return check_header(field, place, ", or a JSON Pointer such as /event/id")


def list_pointers(place: str) -> list[str]:
    """Return the JSON Pointers that a place can read."""
    return [place] if place.startswith("/") else re.findall(r"[{|](/[^|}]*)", place)


def read_first(
    headers: Headers, body: DeliveryBody, *places: str | None, or_number: bool = True
) -> str | None:
    """Return the text at the first place that has any. See `providers` for templates."""
    for place in filter(None, places):
        if place.startswith("/"):
            value = body.find_text(place, or_number=or_number)
        elif "{" in place:
            parts = re.split(r"[{}]", place)
            parts[1::2] = [read_first(headers, body, *p.split("|")) or "" for p in parts[1::2]]
            value = "".join(parts) if all(parts[1::2]) else None
        else:
            value = headers.get(place.lower(), b"").decode(errors="replace")
        if value:
            return value
    return None
