"""Tests of failed client authentication and foreign tokens on every OAuth endpoint."""

from __future__ import annotations

from typing import Any

import pytest

from tests.blueprints.support.administration import administrator
from tests.blueprints.support.side_effects import ChangeWatcher
from tests.support.world import Caller, World, unknown_id, verbs

FORMS: dict[str, dict[str, str]] = {
    "/oauth/token": {"grant_type": "client_credentials"},
    "/oauth/device_authorization": {"scope": "agent:main:read"},
    "/oauth/revoke": {"token": "rubbish"},
    "/oauth/introspect": {"token": "rubbish"},
}
COUNTED = frozenset({"restante_failed_attempt"})


@pytest.fixture
def rival(world: World) -> Caller:
    world.tenant("rival", "main")
    return world.agent("rival", "rita", verbs("main"))


def send(world: World, path: str, form: dict[str, str], auth: Any = None, number: int = 1) -> Any:
    """Post a form from the IP address that `number` selects."""
    there = {"REMOTE_ADDR": f"192.0.2.{number}"}
    return world.client.post(path, data=form, auth=auth, environ_base=there)


def test_every_endpoint_is_covered_and_allows_only_post(world: World) -> None:
    there = {r.rule for r in world.app.url_map.iter_rules() if r.rule.startswith("/oauth/")}
    without_form = {"/oauth/jwks.json", "/oauth/authorize", "/oauth/register"}
    assert there - FORMS.keys() == without_form, "add these to FORMS"
    for path in (*FORMS, "/oauth/register"):
        for method in ("GET", "PUT", "PATCH", "DELETE"):
            response = world.client.open(path, method=method)
            assert (response.status_code, response.headers["Allow"]) == (405, "POST"), (
                method,
                path,
            )


def test_failed_authentication_changes_nothing(
    world: World, alice: Caller, bob: Caller, rival: Caller
) -> None:
    admin = administrator(world)
    assert admin.post(f"admin/agents/{bob.id}/disable").status_code == 200
    spent = admin.post(f"admin/agents/{alice.id}/credentials", {"type": "client_secret"}).json
    key = f"admin/agents/{alice.id}/credentials/{spent['credential_id']}"
    assert admin.call("DELETE", key).status_code == 200
    wrong = {
        "another's secret": (alice.id, rival.secret),
        "nobody": (unknown_id("agt"), alice.secret),
        "no id": ("nobody", "x"),
        "of another kind": (alice.id.replace("agt_", "svc_"), alice.secret),
        "disabled": (bob.id, bob.secret),
        "revoked": (alice.id, spent["client_secret"]),
        "a token": (alice.id, alice.token),
    }
    watch, number = ChangeWatcher(world), 0
    for path, form in FORMS.items():
        reported = set()
        for name, auth in wrong.items():
            number += 1
            with (
                watch.nothing_changes((path, name), but=COUNTED),
                watch.audits(1, (path, name)),
            ):
                response = send(world, path, form, auth, number)
            assert response.headers["WWW-Authenticate"].startswith("Basic"), (path, name)
            reported.add((response.status_code, response.json["error"], response.text))
        assert len(reported) == 1, path
        assert reported.pop()[:2] == (401, "invalid_client"), path
        number += 1
        with watch.nothing_changes(path, but=COUNTED):
            assert send(world, path, form, number=number).status_code in (400, 401), path
        if path != "/oauth/device_authorization":
            assert send(world, path, form, (alice.id, alice.secret), 250).status_code == 200, path


def test_other_clients_tokens_are_treated_as_invalid(
    world: World, alice: Caller, bob: Caller, rival: Caller
) -> None:
    watch, own = ChangeWatcher(world), (alice.id, alice.secret)
    for path in ("/oauth/revoke", "/oauth/introspect"):
        reported = set()
        for token in (rival.token, bob.token, "rubbish", alice.token[:-4]):
            with watch.nothing_changes(path, but=COUNTED):
                response = send(world, path, {"token": token}, own)
            reported.add((response.status_code, response.text))
        assert len(reported) == 1, (path, reported)
    for who in (rival, bob, alice):
        assert who.get("A/inbox").status_code == 200
