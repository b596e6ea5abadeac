"""Read the error responses of the API and of the OAuth endpoints."""

from __future__ import annotations

from typing import Any

from werkzeug.test import TestResponse


def pointers(response: Any) -> list[str]:
    assert (response.status_code, response.json["type"]) == (422, "/problems/validation-error"), (
        response.text
    )
    assert all(fault["detail"] for fault in response.json["errors"])
    return [fault["pointer"] for fault in response.json["errors"]]


def get_oauth_error(response: TestResponse) -> tuple[int, str]:
    return response.status_code, response.json.get("error")


def problem(response: Any) -> tuple[int, str]:
    """Return the status and problem slug of an error response."""
    return response.status_code, response.json["type"].removeprefix("/problems/")
