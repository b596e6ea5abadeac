"""Test that RESTANTE_LOG_REQUESTS logs every response."""

from __future__ import annotations

import logging

import pytest

from tests.support.world import World

PREFLIGHT = {"Origin": "https://app.example", "Access-Control-Request-Method": "POST"}


@pytest.fixture
def settings() -> dict[str, object]:
    return {"log_requests": "on"}


@pytest.mark.parametrize(
    ("method", "path", "headers", "status"),
    [
        ("OPTIONS", "/api/v1/events", PREFLIGHT, 204),
        ("GET", "/sign-in", {"Host": "elsewhere.example"}, 421),
        ("GET", "/nothing", {}, 404),
    ],
)
def test_response_sent_before_any_view_is_logged(
    world: World,
    caplog: pytest.LogCaptureFixture,
    method: str,
    path: str,
    headers: dict[str, str],
    status: int,
) -> None:
    with caplog.at_level(logging.INFO, "restante.requests"):
        assert world.client.open(path, method=method, headers=headers).status_code == status
    assert f"status={status} " in caplog.text
