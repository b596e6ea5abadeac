"""Tests for `POST /oauth/token`. JO-nnn numbers identify attack cases."""

from __future__ import annotations

from datetime import timedelta
from functools import partial

import pytest

from restante.auth.rate_limits import MAX_FAILURES
from restante.errors import Overloaded
from restante_server.fairness.scheduler import current_ticket
from restante_server.fairness.semaphore import ANONYMOUS
from tests.blueprints.oauth.conftest import Server, basic, public_id
from tests.blueprints.support.world import Caller, World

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
def test_ungranted_scope_is_rejected_not_narrowed(
    server: Server, scope: str, ungranted: str | None
) -> None:
    """JO-061, JO-062."""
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
    assert (response.status_code, response.json) == (
        400,
        {"error": "invalid_scope", "error_description": description},
    )


def test_agent_without_default_scopes_gets_invalid_scope(server: Server) -> None:
    """JO-063: a request without `scope` gets the documented defaults or fails."""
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


def test_unknown_client_and_wrong_secret_get_the_same_response(server: Server) -> None:
    """JO-055, JO-064."""
    bob = server.tenant().agent("bob")
    unknown = f"agt_{'0' * 32}"
    responses = [
        server.client.post(
            "/oauth/token", data=FORM, headers={"Authorization": basic(*credentials)}
        )
        for credentials in (
            (public_id(bob), "wrong"),
            (unknown, bob.client_secret),
            ("no-id-at-all", "x"),
            (public_id(bob).replace("agt_", "svc_"), bob.client_secret),
        )
    ]
    assert {response.status_code for response in responses} == {401}
    assert len({response.data for response in responses}) == 1
    assert responses[0].json["error"] == "invalid_client"
    for response in responses:
        assert response.headers["WWW-Authenticate"].startswith("Basic realm=")
        assert response.headers["Cache-Control"] == "no-store"
        assert response.mimetype == "application/json"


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


def test_two_authentication_methods_return_400(server: Server) -> None:
    """JO-054, JO-092."""
    tenant = server.tenant()
    bob, eve = tenant.agent("bob"), tenant.agent("eve")
    for form in (
        {"client_secret": bob.client_secret},
        {"client_id": public_id(eve), "client_secret": eve.client_secret},
        {"client_assertion": "a.b.c"},
        {"client_id": public_id(eve)},
    ):
        response = server.ask(bob, **form)
        assert (response.status_code, response.json["error"]) == (400, "invalid_request")
    twice = ", ".join(basic(public_id(a), a.client_secret) for a in (bob, eve))
    response = server.client.post("/oauth/token", data=FORM, headers={"Authorization": twice})
    assert (response.status_code, response.json["error"]) == (400, "invalid_request")


def test_query_parameters_return_400(server: Server) -> None:
    """JO-052."""
    tenant = server.tenant()
    tenant.project("p1")
    bob = tenant.agent("bob", "agent:p1:read")
    authorization = {"Authorization": basic(public_id(bob), bob.client_secret)}
    for query in (
        f"client_id={public_id(bob)}&client_secret={bob.client_secret}",
        "scope=agent:p1:read",
        "grant_type=client_credentials",
    ):
        response = server.client.post(f"/oauth/token?{query}", data=FORM, headers=authorization)
        assert (response.status_code, response.json["error"]) == (400, "invalid_request")


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "PATCH", "DELETE", "OPTIONS"])
def test_methods_other_than_post_return_405(server: Server, method: str) -> None:
    """JO-053."""
    response = server.client.open("/oauth/token?grant_type=client_credentials", method=method)
    assert response.status_code == 405
    assert response.headers["Allow"] == "POST"
    assert response.mimetype == "application/json"


def test_repeated_parameter_returns_400(server: Server) -> None:
    """JO-057."""
    bob = server.tenant().agent("bob")
    headers = {"Authorization": basic(public_id(bob), bob.client_secret)}
    for form in (
        {"grant_type": ["client_credentials", "refresh_token"]},
        {"grant_type": "client_credentials", "scope": ["agent:p1:read", "agent:p1:read"]},
        {"grant_type": "client_credentials", "anything": ["1", "2"]},
    ):
        response = server.client.post("/oauth/token", data=form, headers=headers)
        assert (response.status_code, response.json["error"]) == (400, "invalid_request")


@pytest.mark.parametrize(
    "grant_type",
    ["password", "implicit", "refresh", "CLIENT_CREDENTIALS", "\x00\xe9"],
)
def test_unsupported_grant_type_returns_400(server: Server, grant_type: str) -> None:
    """JO-058."""
    response = server.ask(server.tenant().agent("bob"), grant_type=grant_type)
    assert (response.status_code, response.json["error"]) == (400, "unsupported_grant_type")


def test_missing_or_empty_grant_type_returns_400(server: Server) -> None:
    """JO-058."""
    bob = server.tenant().agent("bob")
    headers = {"Authorization": basic(public_id(bob), bob.client_secret)}
    for form in ({}, {"grant_type": ""}):
        response = server.client.post(
            "/oauth/token",
            data=form,
            headers=headers,
            content_type="application/x-www-form-urlencoded",
        )
        assert (response.status_code, response.json["error"]) == (400, "invalid_request")


def test_json_body_returns_400(server: Server) -> None:
    """JO-059."""
    bob = server.tenant().agent("bob")
    headers = {"Authorization": basic(public_id(bob), bob.client_secret)}
    response = server.client.post("/oauth/token", json=FORM, headers=headers)
    assert (response.status_code, response.json["error"]) == (400, "invalid_request")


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


def test_failure_limit_applies_only_to_wrong_secrets_and_expires(server: Server) -> None:
    """JO-056."""
    tenant = server.tenant()
    tenant.project("p1")
    bob = tenant.agent("bob", "agent:p1:read")
    wrong = {"Authorization": basic(public_id(bob), "wrong")}
    guess = partial(server.client.post, "/oauth/token", data=FORM, headers=wrong)
    assert guess(data=FORM | {"client_id": "x"}, headers={}).status_code == 401
    for _ in range(MAX_FAILURES):
        assert guess().status_code == 401
    response = guess()
    assert response.status_code == 429
    assert 1 <= int(response.headers["Retry-After"]) <= 60
    assert response.mimetype == "application/json"
    assert server.ask(bob).status_code == 200
    server.state.database.clock_offset = timedelta(seconds=61)
    assert guess().status_code == 401
