"""Check the headers that a callback sends to its endpoint's gateway, and hide their values.

The values are credentials. `CallbackSecrets` stores them encrypted, and no error repeats them.
"""

from __future__ import annotations

import html
import json
import re
from collections.abc import Mapping
from urllib.parse import quote

from restante.egress.client import RESERVED_HEADERS
from restante.errors import ValidationFailed

MAX_HEADERS = 5
MAX_VALUE_LENGTH = 4_096
MIN_HIDDEN_LENGTH = 4
"""A shorter value is no credential, and hiding it would make an error message unreadable."""

_SCHEMES = ("basic", "bearer", "token")
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]{0,63}")
_VALUE = re.compile(r"[!-~](?:[ -~]*[!-~])?")
_REFUSED_NAME = re.compile(
    r"""
    # Headers that describe or sign the request:
    content-.* | (repr-)?digest | signature(-input)? | webhook-.* | restante-.*
    | traceparent | tracestate | user-agent
    # Headers that make a proxy change the destination, the method or the client's address:
    | proxy(-.*)? | (x-)?forwarded(-.*)? | via | max-forwards | http2-settings | x-envoy-.*
    | x-host | x-original-.* | x-rewrite-url | x-http-method | .*-(method|host)-override
    | x-real-ip | .*-client-ip | cf-connecting-ip
    # Headers with which cloud metadata services protect themselves from SSRF:
    | metadata(-flavor|-token.*)? | x-google-metadata-request | x-.*-metadata-token.*
    """,
    re.VERBOSE,
)


def check_headers(headers: Mapping[str, str]) -> None:
    """Raise ValidationFailed if there are too many headers, or one is invalid or not allowed."""
    if len(headers) > MAX_HEADERS:
        problem = f"has {len(headers)} headers, but the maximum is {MAX_HEADERS}. Remove some."
        raise ValidationFailed.at("/headers", problem)
    seen: set[str] = set()
    for name, value in headers.items():
        if not _NAME.fullmatch(name):  # It may be a whole header line, so do not repeat it.
            problem = "has an invalid name. Use 1 to 64 letters, digits, hyphens and underscores."
            raise ValidationFailed.at("/headers", problem)
        pointer = f"/headers/{name}"
        normalized = name.lower().replace("_", "-")  # CGI and WSGI treat both alike.
        if normalized in RESERVED_HEADERS or _REFUSED_NAME.fullmatch(normalized):
            raise ValidationFailed.at(
                pointer,
                "is reserved for framing, routing or signing the request. Use another header, "
                "such as Authorization.",
            )
        if normalized in seen:
            raise ValidationFailed.at(pointer, "appears twice. Send each header once.")
        if len(value) > MAX_VALUE_LENGTH or not _VALUE.fullmatch(value):
            raise ValidationFailed.at(
                pointer,
                f"must have 1 to {MAX_VALUE_LENGTH} printable ASCII characters, without a line "
                "break and without a space at either end.",
            )
        seen.add(normalized)


def hide_values(text: str, headers: Mapping[str, str], *, is_cut_off: bool = False) -> str:
    """Return an endpoint's text without the headers' values, which an error page may repeat.

    This also finds a credential without its scheme, and one escaped for JSON, HTML or a URL.
    Only whole values match, because a sender could otherwise guess one character at a time. A text
    that `is_cut_off` may end inside a value, so its end is dropped whatever it contains.
    """
    forms: set[str] = set()
    for name, value in headers.items():
        scheme, _, credential = value.partition(" ")
        has_scheme = name.lower().endswith("authorization") or scheme.lower() in _SCHEMES
        for secret in (value, credential if has_scheme else ""):
            if len(secret) >= MIN_HIDDEN_LENGTH:
                in_json = json.dumps(secret)[1:-1]
                forms |= {secret, in_json, in_json.replace("/", r"\/")}
                forms |= {html.escape(secret), quote(secret), quote(secret, safe="")}
    for form in sorted(forms, key=len, reverse=True):
        text = text.replace(form, "****")  # The text never grows, so it still fits its column.
    return text[: -max(map(len, forms))] if is_cut_off and forms else text
