"""The names of the console's cookies."""

from __future__ import annotations

from urllib.parse import urlsplit


def get_cookie_name(url: str, kind: str = "session") -> str:
    """Return the name of a cookie of the server at an http URL, which may have a port."""
    port = urlsplit(url).port
    return f"restante-{kind}" if port is None else f"restante-{kind}-{port}"
