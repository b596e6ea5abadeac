"""Take an event's ordering key from a delivery's body, with a JSON Pointer (RFC 6901)."""

from __future__ import annotations

import hashlib
import json

from jsonpointer import JsonPointer, JsonPointerException

from restante.accounts.names import has_no_controls
from restante.errors import ValidationFailed

MAX_POINTER_LENGTH = 500
MAX_KEY_LENGTH = 200
"""The limit for the ordering key of any event."""


def check_pointer(pointer: str) -> str:
    """Return `pointer` if it can lead to a member of a JSON object, or raise ValidationFailed."""
    try:
        valid = bool(JsonPointer(pointer).parts)
    except JsonPointerException:
        valid = False
    if not valid or len(pointer) > MAX_POINTER_LENGTH or not pointer.isprintable():
        raise ValidationFailed.at(
            "/ordering_key_pointer",
            f"must be a JSON Pointer of at most {MAX_POINTER_LENGTH} printable characters, such "
            "as /repository/id. Write ~0 for ~ and ~1 for / in a name",
        )
    return pointer


def extract_ordering_key(body: bytes, pointer: str) -> str | None:
    """Return the string or number that `pointer` leads to in a JSON object, or None.

    An empty string is no key. A value that is too long for a key, or has control characters, is
    replaced by its SHA-256 hash in hex.
    """
    # Numbers stay as they were written, so that large ids keep all their digits.
    value = json.loads(body, parse_int=str, parse_float=str)
    path = JsonPointer(pointer)
    for part in path.parts:
        if not isinstance(value, dict | list):  # The library would index into a string.
            return None
        try:
            value = path.walk(value, part)
        except (JsonPointerException, ValueError):
            return None
    if not (value and isinstance(value, str)):
        return None
    if len(value) > MAX_KEY_LENGTH or not has_no_controls(value):
        return hashlib.sha256(value.encode()).hexdigest()
    return value
