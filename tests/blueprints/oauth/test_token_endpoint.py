"""Tests for `POST /oauth/token`. The attacks are in tests/end_to_end/attacks."""

from __future__ import annotations

import pytest

from restante.errors import Overloaded
from restante.semaphore import ANONYMOUS
from restante_server.fairness.scheduler import current_ticket
from tests.blueprints.oauth.conftest import Server, public_id
from tests.support.world import Caller, World

FORM = {"grant_type": "client_credentials"}


def test_client_credentials_grant_returns_a_working_token(server: Server) -> None:
    tenant = server.tenant()
    tenant.project("p1")
    bob = tenant.agent("bob", "agent:p1:read", "agent:p1:claim", "agent:p1:publish")
    response = server.ask(bob)
    assert response.status_code == 200
    assert response.json.keys() == {"access_token", "token_type", "expires_in", "scope"}
    assert response.json["token_type"] == "Bearer"
    assert 0 < response.json["expires_in"] <= 600
    assert response.json["scope"] == "agent:p1:claim agent:p1:read"
    assert response.headers["Cache-Control"] == "no-store"
    assert server.call(response.json["access_token"]).json == {
        "id": public_id(bob),
        "scopes": ["agent:p1:claim", "agent:p1:read"],
    }


def test_granted_stands_for_the_clients_grants(server: Server) -> None:
    tenant = server.tenant()
    for slug in ("p1", "p2"):
        tenant.project(slug)
    bob = tenant.agent("bob", "agent:*:read", "agent:p1:publish")
    for scope, expected in {
        "granted": "agent:p1:publish agent:p1:read agent:p2:read",
        "granted:p2 granted:unknown": "agent:p2:read",
        "granted:p2 agent:p1:publish agent:p2:read": "agent:p1:publish agent:p2:read",
    }.items():
        assert sorted(server.ask(bob, scope).json["scope"].split()) == expected.split()
    for scope in ("granted:unknown", "granted:", "granted:*", "granted agent:p2:claim", "granted "):
        assert server.ask(bob, scope).json["error"] == "invalid_scope", scope


def test_service_gets_all_its_scopes_by_default(server: Server) -> None:
    tenant = server.tenant()
    tenant.project("p1")
    producer = tenant.service("producer", "tenant:events:publish", "agent:p1:publish")
    assert server.ask(producer).json["scope"] == "agent:p1:publish tenant:events:publish"


def test_wildcard_grant_expands_to_current_projects(server: Server) -> None:
    tenant = server.tenant()
    tenant.project("p1")
    bob = tenant.agent("bob", "agent:*:read")
    assert server.ask(bob).json["scope"] == "agent:p1:read"
    tenant.project("p2")
    assert server.ask(bob).json["scope"] == "agent:p1:read agent:p2:read"
    assert server.ask(bob, "agent:p2:read").json["scope"] == "agent:p2:read"


@pytest.mark.parametrize(
    ("scope", "ungranted"),
    [
        ("agent:p1:read agent:p1:admin", None),
        ("agent:p1:read agent:p1:publish", "agent:p1:publish"),
        ("agent:*:read", None),
        ("agent:theirs:read", "agent:theirs:read"),
        ("agent:nothing:read", "agent:nothing:read"),
        ("tenant:events:publish", "tenant:events:publish"),
        ("agent:p1:read  agent:p1:claim", None),
        ("AGENT:p1:read", None),
        ("\x00", None),
    ],
)
def test_scope_error_says_whether_the_scope_is_invalid_or_ungranted(
    server: Server, scope: str, ungranted: str | None
) -> None:
    tenant = server.tenant()
    tenant.project("p1")
    server.tenant("other").project("theirs")
    bob = tenant.agent("bob", "agent:*:read", "agent:p1:claim")
    response = server.ask(bob, scope)
    description = (
        "A requested scope is not granted to this client. Check its spelling, or ask an "
        "administrator to grant it."
        if ungranted
        else "The scope parameter contains an invalid scope. Use scopes without wildcards, such as "
        "agent:shop:read, separated by single spaces."
    )
    if ungranted == "agent:p1:publish":  # The agent already knows this project.
        description = (
            f"The scope {ungranted} is not granted to this client. Ask an administrator to run "
            f"`restante agent grant {bob.public_id} {ungranted}`."
        )
    assert (response.status_code, response.json) == (
        400,
        {"error": "invalid_scope", "error_description": description},
    )


def test_agent_without_default_scopes_gets_invalid_scope(server: Server) -> None:
    """A request without `scope` gets the documented defaults or fails."""
    tenant = server.tenant()
    tenant.project("p1")
    assert server.ask(tenant.agent("mute", "agent:p1:publish")).json["error"] == "invalid_scope"
    assert server.ask(tenant.agent("new")).json["error"] == "invalid_scope"


def test_token_is_limited_to_fifty_scopes(server: Server) -> None:
    tenant = server.tenant()
    for number in range(26):
        tenant.project(f"p{number}")
    bob = tenant.agent("bob", "agent:*:read", "agent:*:claim")
    refused = server.ask(bob)
    assert refused.json["error"] == "invalid_scope"
    assert "fewer" in refused.json["error_description"]
    fifty = " ".join(f"agent:p{n}:{verb}" for n in range(25) for verb in ("read", "claim"))
    assert server.ask(bob, fifty).status_code == 200


@pytest.mark.parametrize(
    "authorization",
    [
        "",
        "Basic",
        "Basic ",
        "Basic !!!!",
        "Basic YQ",
        "Basic //79",  # not UTF-8
        "Basic Og==",  # a colon alone
        "Basic YTo=",  # no secret
        "Basic JWZmOiVmZg==",  # %ff:%ff
        "Basic AAAA",
        "Bearer abc",
        "Digest username=x",
        "Basic " + "A" * 8000,
        "\xff\xfe",
    ],
)
def test_malformed_authorization_returns_invalid_client(server: Server, authorization: str) -> None:
    headers = {"Authorization": authorization} if authorization else {}
    response = server.client.post("/oauth/token", data=FORM, headers=headers)
    assert (response.status_code, response.json["error"]) == (401, "invalid_client")


def test_secret_in_the_body_authenticates_at_every_endpoint(server: Server) -> None:
    tenant = server.tenant()
    tenant.project("p1")
    bob = tenant.agent("bob", "agent:p1:read")
    form = {"client_id": public_id(bob), "client_secret": bob.client_secret}
    form["token"] = server.client.post("/oauth/token", data=FORM | form).json["access_token"]
    assert server.client.post("/oauth/introspect", data=form).json["active"]
    assert server.client.post("/oauth/revoke", data=form).status_code == 200
    assert not server.client.post("/oauth/introspect", data=form).json["active"]


def test_wrong_credentials_in_the_body_return_invalid_client(server: Server) -> None:
    tenant = server.tenant()
    bob, eve = tenant.agent("bob"), tenant.agent("eve")
    for client_id in (public_id(bob), "", "é", "https://example.com/" + "x" * 100):
        form = {"client_id": client_id, "client_secret": eve.client_secret, "token": "x"}
        for path in ("/oauth/token", "/oauth/revoke"):
            response = server.client.post(path, data=FORM | form)
            assert (response.status_code, response.json["error"]) == (401, "invalid_client")


def test_secret_in_the_body_does_not_admit_strangers_to_the_tenants_share(
    world: World, bob: Caller
) -> None:
    form = {**FORM, "client_id": bob.id, "client_secret": bob.secret}
    assert world.client.post("/oauth/token", data=form).status_code == 200
    with world.app.test_request_context("/oauth/token", method="POST", data=FORM):
        world.app.preprocess_request()
        assert current_ticket.get().owner.tenant == ANONYMOUS


def test_oversized_body_returns_413_as_json(server: Server) -> None:
    response = server.ask(server.tenant().agent("bob"), "x" * 40_000)
    assert response.status_code == 413
    assert response.json["error"] == "invalid_request"


def test_overloaded_database_returns_503_as_json(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    bob = server.tenant().agent("bob")

    def no_slot(work: object) -> None:
        raise Overloaded

    monkeypatch.setattr(server.state.database, "run", no_slot)
    response = server.ask(bob)
    assert (response.status_code, response.json["error"]) == (503, "temporarily_unavailable")
    assert response.headers["Retry-After"]


def test_internal_error_leaks_no_details(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    bob = server.tenant().agent("bob")

    def broken(work: object) -> None:
        raise RuntimeError("secret detail")

    monkeypatch.setattr(server.state.database, "run", broken)
    response = server.ask(bob)
    assert response.status_code == 500
    assert "secret detail" not in response.text
