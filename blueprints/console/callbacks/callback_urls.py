"""Shorten a callback's URL for display. Its path and query can hold a secret."""

from __future__ import annotations

import re
from urllib.parse import urlsplit

from restante.models.callbacks import Callback

_WORD = r"(?:[a-z]{1,15}[0-9]{0,2}|[0-9]{1,4})"
_READABLE_SEGMENT = re.compile(rf"(?:{_WORD}(?:[-_.]{_WORD}){{0,3}})?")


def callback_host(callback: Callback) -> str:
    """Return the host of the callback's URL, with the port unless it is 443."""
    return urlsplit(callback.url).netloc


def masked_path(callback: Callback) -> str:
    """Return the URL's path, with `…` for the query and for each segment that may be a token.

    Only segments that consist of a few short lowercase words or numbers are kept.
    """
    url = urlsplit(callback.url)
    segments = (part if _READABLE_SEGMENT.fullmatch(part) else "…" for part in url.path.split("/"))
    return "/".join(segments) + ("?…" if url.query else "")
