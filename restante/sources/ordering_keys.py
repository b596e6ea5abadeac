"""Take an event's ordering key from a delivery's body, with a JSON Pointer (RFC 6901)."""

from __future__ import annotations

import hashlib

from jsonpointer import JsonPointer, JsonPointerException

from restante.accounts.names import has_no_controls
from restante.errors import ValidationFailed
from restante.sources.body import DeliveryBody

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


def extract_ordering_key(body: DeliveryBody, pointer: str | None) -> str | None:
    """Return the string or number that `pointer` leads to in a JSON object, or None.

    An empty string is no key. A value that is too long for a key, or has control characters, is
    replaced by its SHA-256 hash in hex.
    """
    if pointer is None or (value := body.find_text(pointer, or_number=True)) is None:
        return None
    if len(value) > MAX_KEY_LENGTH or not has_no_controls(value):
        return hashlib.sha256(value.encode()).hexdigest()
    return value
