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


def status_and_slug(response: Any) -> tuple[int, str]:
    return response.status_code, response.json["type"].rpartition("/")[2]


def get_oauth_error(response: TestResponse) -> tuple[int, str]:
    return response.status_code, response.json.get("error")
