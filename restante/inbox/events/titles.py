"""The rule for an event's `title`: one line of a sender's text, which is stored in the envelope."""

from __future__ import annotations

import re

MAX_TITLE_LENGTH = 200
_FORBIDDEN = r"\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069"
TITLE_PATTERN = rf"^[^{_FORBIDDEN}]*[^ {_FORBIDDEN}][^{_FORBIDDEN}]*$"
TITLE_MESSAGE = "must be one line that is not blank, without control or text direction characters"


def make_title(text: str) -> str | None:
    """Turn any text into a valid title, or return None if it is blank."""
    line = " ".join(re.sub(rf"[{_FORBIDDEN}\ud800-\udfff]", " ", text).split())
    return line[: MAX_TITLE_LENGTH - 1] + "…" if len(line) > MAX_TITLE_LENGTH else line or None


def name_event(title: str | None, event_type: str, sequence_number: int | None) -> str:
    """Return the name that people see: the title, or else the number and type, as in "#7 invoice".

    A scheduled event has no number yet.
    """
    if title:
        return title
    return f"#{sequence_number:,} {event_type}" if sequence_number else event_type
