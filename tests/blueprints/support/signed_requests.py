"""Helpers for sending signed requests."""

from __future__ import annotations

from typing import Any

from werkzeug.test import TestResponse

from tests.support.signer import Signer
from tests.support.world import Caller

CLAIM = b'{"limit": 1}'
JSON = {"Content-Type": "application/json"}
AUTHORITY = "inbox.example.com"


def create_signer(caller: Caller) -> Signer:
    return Signer(*caller.signing_key, AUTHORITY)


def signed(
    caller: Caller,
    signer: Signer,
    method: str,
    path: str,
    body: bytes = b"",
    *,
    sent: dict[str, Any] | None = None,
    fields: dict[str, str] | None = None,
    **how: Any,
) -> TestResponse:
    """Send a signed request. `sent` and `fields` override the request and headers after signing."""
    created = signer.fields(method, caller.address(path), body, **how)
    given = {"method": method, "path": path, "data": body, **(sent or {})}
    headers = {"Host": AUTHORITY, **(JSON if body else {}), **created, **(fields or {})}
    return caller.call(
        given["method"],
        given["path"],
        data=given["data"],
        headers={name: value for name, value in headers.items() if value},
    )
