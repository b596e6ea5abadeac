"""Escape text for logs and for the output of commands."""

from __future__ import annotations

import json


def escape_unprintable(text: str, *, keep: str = "") -> str:
    """Replace control and invisible characters with JSON escapes, so that they cannot alter a terminal."""
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() or c in keep else json.dumps(c)[1:-1] for c in text)
