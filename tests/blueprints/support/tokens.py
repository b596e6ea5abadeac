"""Use an access token, to see whether the server accepts it and with which scopes."""

from __future__ import annotations

from typing import Any

from flask import request
from werkzeug.test import TestResponse

from blueprints.api_common.auth import confirm_now, identify
from tests.support.http_client import bearer
from tests.support.world import Caller, World


def read_inbox(world: World, token: str) -> TestResponse:
    """Use an agent's token for an ordinary request."""
    return Caller(world.client, "me", "", token).get("A/inbox")


def identify_token(world: World, token: str) -> dict[str, Any]:
    """Return the `id` and the `scopes` that an endpoint sees for a valid token."""
    with world.app.test_request_context(headers=bearer(token)):
        caller = identify(request)
        confirm_now(caller)
        principal = caller.principal
        return {"id": principal.public_id, "scopes": sorted(map(str, principal.scopes))}
