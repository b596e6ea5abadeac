"""Test sign-in when the identity provider is down, slow or misconfigured."""

from __future__ import annotations

import json
import logging
from typing import Any

import pytest

from restante.members import oidc_client as calls
from tests.blueprints.console.support.oidc_visitor import Visitor, invited
from tests.blueprints.console.support.rogue_provider import RogueProvider
from tests.support.world import World


def assert_unavailable(visitor: Visitor) -> None:
    visitor.get("/sign-in")
    response = visitor.post("/sign-in/oidc")
    assert (response.status_code, response.headers["Retry-After"]) == (502, "10"), response.text
    assert "provider is unavailable" in response.text
    assert "127.0.0.1:" not in response.text.replace(visitor.provider.issuer.partition("//")[2], "")


@pytest.mark.parametrize(
    ("discovery", "cause"),
    [
        ({"issuer": "https://evil.example"}, "issuer"),
        ({"issuer": None}, "issuer"),
        ({"authorization_endpoint": None}, "unfit"),
        ({"token_endpoint": None}, "unfit"),
        ({"jwks_uri": None}, "unfit"),
        ({"jwks_uri": 1}, "unfit"),
        ({"token_endpoint": "ftp://evil.example/token"}, "unfit"),
        ({"authorization_endpoint": "javascript:alert(1)"}, "unfit"),
        ({"authorization_endpoint": "https://evil.example/#x"}, "unfit"),
        ({"code_challenge_methods_supported": ["plain"]}, "unfit"),
        ({"token_endpoint_auth_methods_supported": ["private_key_jwt"]}, "unfit"),
    ],
    ids=str,
)
def test_unusable_discovery_document_returns_502(
    visitor: Visitor,
    provider: RogueProvider,
    discovery: dict[str, Any],
    cause: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    provider.discovery = discovery
    with caplog.at_level(logging.ERROR, "restante.oidc"):
        assert_unavailable(visitor)
    assert f"cause={cause}" in caplog.text


@pytest.mark.parametrize(
    ("answer", "cause"),
    [
        ((200, b"<html>"), "unreadable"),
        ((200, b"[]"), "unreadable"),
        ((200, b"[" * 100_000), "unreadable"),
        ((200, b'{"x": "' + b"x" * 600_000 + b'"}'), "too_large"),
        ((404, b"{}"), "status"),
        ((500, b"{}"), "status"),
        ((302, b"{}"), "status"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_invalid_discovery_response_returns_502(
    visitor: Visitor,
    provider: RogueProvider,
    answer: tuple[int, bytes],
    cause: str,
    caplog: pytest.LogCaptureFixture,
) -> None:
    provider.answers["/.well-known/openid-configuration"] = answer
    with caplog.at_level(logging.ERROR, "restante.oidc"):
        assert_unavailable(visitor)
    assert f"cause={cause}" in caplog.text


def test_unreachable_provider_returns_502(visitor: Visitor, provider: RogueProvider) -> None:
    provider.close()
    assert_unavailable(visitor)
    assert_unavailable(visitor)  # The failure is cached briefly.


def test_slow_provider_returns_502(
    visitor: Visitor, provider: RogueProvider, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(calls, "TIMEOUT_SECONDS", 0.2)
    provider.hang.clear()
    assert_unavailable(visitor)


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/token", "/jwks", "/userinfo"])
@pytest.mark.parametrize("answer", [(500, b"x"), (200, b"x"), (200, b"{" * 70_000)], ids=str)
def test_provider_failure_during_callback_signs_nobody_in(
    visitor: Visitor,
    world: World,
    provider: RogueProvider,
    path: str,
    answer: tuple[int, bytes],
) -> None:
    invited(world)
    provider.answers[path] = answer
    back = visitor.sign_in(email=None)
    assert back.status_code == 502
    assert not visitor.is_in()


def test_invalid_client_error_is_logged_without_the_secret(
    visitor: Visitor, provider: RogueProvider, caplog: pytest.LogCaptureFixture
) -> None:
    fields = {"error": "invalid_client", "error_description": "s3cret/with:signs"}
    provider.answers["/token"] = (401, json.dumps(fields).encode())
    assert visitor.sign_in().status_code == 502
    assert "cause=client" in caplog.text
    assert "s3cret" not in caplog.text


def test_provider_is_called_outside_a_transaction(
    visitor: Visitor, world: World, provider: RogueProvider
) -> None:
    """Run a transaction during each provider call. On SQLite it would block if another were open."""
    invited(world)
    seen: list[str] = []
    original_answer = provider.answer

    def writing(asked: Any, body: bytes) -> tuple[int, bytes]:
        world.state.database.run(lambda _: seen.append(asked.path))
        return original_answer(asked, body)

    provider.answer = writing  # type: ignore[method-assign]  # the test's own
    assert visitor.sign_in(email=None, userinfo={}).status_code == 403
    assert len(seen) == 4
