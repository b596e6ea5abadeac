"""Attacks on POST /oauth/token."""

from __future__ import annotations

from datetime import timedelta
from urllib.parse import urlencode

import pytest

from restante.auth.rate_limits import MAX_FAILURES
from tests.end_to_end.attacks.http_client import FORM, AttackResponse
from tests.end_to_end.attacks.target_server import Attacker, TargetTenant
from tests.support.http_client import basic
from tests.support.serving import LiveServer
from tests.support.world import unknown_id

pytestmark = pytest.mark.usefixtures("backend")

PLAIN = {"grant_type": "client_credentials"}
TOKEN = "/oauth/token"


def body(alice: Attacker, content: str, **fields: str) -> AttackResponse:
    """POST a raw form body."""
    given = [*alice.basic.items(), ("Content-Type", FORM), *fields.items()]
    return alice.client.send("POST", TOKEN, given, content.encode())


def test_secret_in_query_is_rejected(alice: Attacker, real_server: LiveServer) -> None:
    query = urlencode({"client_id": alice.id, "client_secret": alice.secret})
    response = alice.client.form(f"{TOKEN}?{query}", **PLAIN)
    assert response.error == "400 invalid_request"
    for more in (
        "grant_type=client_credentials",
        "scope=agent:a:read",
        "x",
        query,
        f"client_id={alice.id}",
    ):
        assert (
            alice.client.form(f"{TOKEN}?{more}", alice.basic, **PLAIN).error
            == "400 invalid_request"
        )
    assert alice.secret not in real_server.log.read_text()


@pytest.mark.parametrize("method", ["GET", "HEAD", "PUT", "DELETE", "PATCH", "OPTIONS"])
def test_methods_other_than_post_return_405(alice: Attacker, method: str) -> None:
    target = f"{TOKEN}?grant_type=client_credentials"
    response = alice.client.send(method, target, alice.basic)
    assert (response.status_code, response.headers["Allow"]) == (405, "POST")
    assert response.headers["Content-Type"] == "application/json"


@pytest.mark.usefixtures("real_server")
def test_two_authentication_methods_are_rejected(alice: Attacker, acme: TargetTenant) -> None:
    eve = acme.agent()
    for form in (
        {"client_secret": alice.secret},
        {"client_id": alice.id, "client_secret": alice.secret},
        {"client_id": eve.id, "client_secret": eve.secret},
        {"client_id": eve.id},
        {"client_assertion": "a.b.c"},
        {"client_assertion_type": "x"},
    ):
        response = alice.client.form(TOKEN, alice.basic, **PLAIN, **form)
        assert response.error == "400 invalid_request", form
    for pair in ((alice, eve), (eve, alice), (alice, alice)):
        fields = [field for one in pair for field in one.basic.items()]
        assert alice.client.form(TOKEN, fields, **PLAIN).error == "400 invalid_request"


def test_wrong_secret_and_unknown_client_look_the_same(alice: Attacker) -> None:
    responses = [
        alice.client.form(TOKEN, basic(*credentials), **PLAIN)
        for credentials in (
            (alice.id, "wrong"),
            (unknown_id("agt"), alice.secret),
            (alice.id.replace("agt_", "svc_"), alice.secret),
            ("nobody", "x"),
            (alice.id.upper(), alice.secret),
        )
    ]
    assert {response.error for response in responses} == {"401 invalid_client"}
    assert len({response.data for response in responses}) == 1
    assert all(a.headers["WWW-Authenticate"].startswith("Basic realm=") for a in responses)


def test_secret_guessing_is_rate_limited(alice: Attacker) -> None:
    """Guesses are limited per address and audited. The right secret still works."""
    assert (
        alice.client.form(TOKEN, client_id="x", **PLAIN).status_code == 401
    )  # This is not a guess.
    wrong, statuses = basic(alice.id, "wrong"), []
    for _ in range(30):
        response = alice.client.form(TOKEN, wrong, **PLAIN)
        statuses.append(response.status_code)
    assert statuses == [401] * MAX_FAILURES + [429] * (30 - MAX_FAILURES)
    entries = alice.target_server.audited("token.refuse", alice.id)
    assert len(entries) == 1
    assert {(e.actor_kind, e.actor_id, e.address) for e in entries} == {
        ("client", alice.id, alice.client.source_address)
    }
    assert all(entry.request_id for entry in entries)
    assert "wrong" not in str(entries)
    assert response.error == "429 temporarily_unavailable"
    assert 1 <= int(response.headers["Retry-After"]) <= 60
    assert alice.request_token().status_code == 200
    alice.target_server.database.clock_offset = timedelta(seconds=61)
    assert alice.client.form(TOKEN, wrong, **PLAIN).status_code == 401


def test_repeated_parameter_is_rejected(alice: Attacker) -> None:
    for content in (
        "grant_type=client_credentials&grant_type=refresh_token",
        "grant_type=client_credentials&grant_type=client_credentials",
        "grant_type=client_credentials&scope=agent:a:read&scope=agent:a:claim",
        "grant_type=client_credentials&x=1&x=2",
    ):
        assert body(alice, content).error == "400 invalid_request"


@pytest.mark.parametrize(
    "grant",
    ["password", "implicit", "refresh", "\x00\xe9", "Client_Credentials", '\u00e9\n"', "x" * 99],
)
def test_unsupported_grant_is_rejected(alice: Attacker, grant: str) -> None:
    form = {"username": "x", "password": "y", "code": "z"}
    assert (
        alice.request_token(**{**form, "grant_type": grant}).error == "400 unsupported_grant_type"
    )
    for content in ("", "grant_type=", "scope=agent:a:read"):
        assert body(alice, content).error == "400 invalid_request"
    metadata = alice.client.get("/.well-known/oauth-authorization-server").json
    assert grant not in metadata["grant_types_supported"]


def test_body_that_is_not_a_form_is_rejected(alice: Attacker) -> None:
    for kind, content in (
        ("application/json", b'{"grant_type": "client_credentials"}'),
        (
            "multipart/form-data; boundary=x",
            b'--x\r\nContent-Disposition: form-data; name="grant_type"',
        ),
        ("text/plain", b"grant_type=client_credentials"),
        ("", b"grant_type=client_credentials"),
    ):
        fields = [*alice.basic.items(), ("Content-Type", kind)]
        response = alice.client.send("POST", TOKEN, fields, content)
        assert response.error == "400 invalid_request", kind


def test_public_client_cannot_use_client_credentials(alice: Attacker) -> None:
    for named in (alice.id, "restante-agent", unknown_id("agt"), ""):
        response = alice.client.form(TOKEN, client_id=named, **PLAIN)
        assert response.error == "401 invalid_client"


def test_ungranted_scope_is_rejected(alice: Attacker) -> None:
    for scope in (
        *("agent:a:read agent:a:admin", "agent:a:read agent:a:publish", "agent:b:read"),
        *("agent:*:read", "agent:a:*", "tenant:events:publish", "agent:a:read  agent:a:claim"),
        *("openid", "\x00", "agent:a:read,agent:a:claim", "a" * 5000),
    ):
        response = alice.request_token(scope)
        assert response.error == "400 invalid_scope", scope
        assert "access_token" not in response.json


def test_project_of_another_tenant_looks_nonexistent(alice: Attacker) -> None:
    """A grant for all projects covers only the client's own tenant."""
    alice.target_server.tenant("theirs")
    greedy = alice.tenant.agent("agent:*:read")
    foreign, nobody = (
        greedy.request_token("agent:theirs:read"),
        greedy.request_token("agent:nowhere:read"),
    )
    assert foreign.error == nobody.error == "400 invalid_scope"
    assert foreign.data == nobody.data


def test_default_scope_is_exactly_the_grants(acme: TargetTenant) -> None:
    every = [f"agent:a:{verb}" for verb in ("read", "claim", "publish", "memory", "callback")]
    response = acme.agent(*every, "agent:b:read").request_token()
    assert response.json["scope"].split() == sorted([*every, "agent:b:read"])
    assert acme.agent("agent:a:publish").request_token().json["scope"] == "agent:a:publish"


def test_response_has_expected_headers_and_fields(alice: Attacker) -> None:
    good = alice.request_token()
    assert good.json.keys() == {
        "access_token",
        "token_type",
        "expires_in",
        "scope",
        "signing_key_id",
        "signing_key",
    }
    bad = [
        alice.request_token("agent:b:read"),
        alice.client.form(TOKEN, basic(alice.id, "wrong"), **PLAIN),
        alice.client.form(TOKEN, alice.basic),
        alice.client.form("/oauth/revoke", alice.basic),
        alice.client.form("/oauth/introspect", token="x"),
        alice.client.form("/oauth/device_authorization", client_id="nobody"),
    ]
    for response in (good, *bad):
        assert response.headers["Cache-Control"] == "no-store"
        assert response.headers["Content-Type"].startswith("application/json")
    for response in bad:
        assert response.json.keys() == {"error", "error_description"}
        described = response.json["error_description"]
        assert described.isascii()
        assert not set(described) & {'"', "\\"}
