"""The rules that every response must follow, whatever the request was."""

from __future__ import annotations

import json
import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass

from tests.simulations.fuzz import payloads

LEAKS = (
    *("Traceback", "sqlalchemy", "SQLAlchemy", "pymysql", "sqlite3", "werkzeug", "jinja2"),
    *("SQL syntax", "OperationalError", "IntegrityError", "DataError"),
    payloads.TEMPLATE_RESULT,
)
MAX_ERROR_BYTES = 4 * 1024 * 1024
PROBLEM_FIELDS = {"type", "title", "detail", "instance", "request_id"}


@dataclass(frozen=True, slots=True)
class Response:
    """An HTTP response with lowercase header names. Status 0 means that the server disconnected."""

    status: int
    headers: Mapping[str, str]
    body: bytes


def check_response(response: Response, documented: Collection[int] | None = None) -> Iterator[str]:
    """Yield a message for each violated rule. `documented` holds the allowed statuses, if known."""
    status, headers = response.status, response.headers
    is_busy = status == 503 and "retry-after" in headers
    if status >= 500 and not is_busy:
        yield f"server error {status}"
    elif documented is not None and status not in (0, *documented):
        yield f"undocumented status {status}"
    if payloads.INJECTED_HEADER.lower() in headers:
        yield "header injection"
    location = headers.get("location", "/")
    if payloads.MARKER in location and not re.match(r"/(?![/\\])", location):
        yield f"open redirect to {location}"
    if status >= 400 and len(response.body) > MAX_ERROR_BYTES:
        yield f"error response of {len(response.body)} bytes"
    text = response.body.decode("utf-8", "replace")
    media_type = headers.get("content-type", "").partition(";")[0]
    if media_type == "text/html":
        if payloads.TEMPLATE_RESULT in text:
            yield "template injection"
        if payloads.INJECTED_ELEMENT in text:
            yield "unescaped HTML"
    else:
        yield from (f"response leaks {word}" for word in LEAKS if word in text)
    if media_type.endswith("json"):
        yield from _check_json(text, media_type, status)


def _check_json(text: str, media_type: str, status: int) -> Iterator[str]:
    try:
        body = json.loads(text)
    except ValueError:
        yield "invalid JSON"
        return
    if media_type == "application/problem+json":
        if body.get("status") != status:
            yield f"the error body has status {body.get('status')}, but the HTTP status is {status}"
        if missing := PROBLEM_FIELDS - body.keys():
            yield f"the error response lacks the fields {sorted(missing)}"
