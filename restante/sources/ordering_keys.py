"""Take an event's ordering key from a delivery's body, with a JSON Pointer (RFC 6901)."""

from __future__ import annotations

from jsonpointer import JsonPointer, JsonPointerException

from restante.errors import ValidationFailed

MAX_POINTER_LENGTH = 500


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
