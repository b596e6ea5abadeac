"""Attacks on scopes and on how bearer tokens are sent."""

from __future__ import annotations

from dataclasses import replace
from urllib.parse import urlencode

import pytest

from tests.end_to_end.attacks.http_client import FORM
from tests.end_to_end.attacks.target_server import Attacker, TargetTenant
from tests.support.http_client import bearer
from tests.support.serving import LiveServer
from tests.support.world import unknown_id


def test_missing_scope_returns_403(acme: TargetTenant) -> None:
    """The response does not depend on whether the resource exists."""
    alice = acme.agent("agent:a:read", "agent:a:claim").signed_in("agent:a:read")
    there = acme.agent()
    responses = [
        alice.post("A/inbox/claim", {}),
        alice.post(f"A/inbox/{unknown_id('evt')}/ack", {"claim_generation": 1}),
    ]
    for response in responses:
        assert response.problem == "403 insufficient-scope"
        challenge = response.headers["WWW-Authenticate"]
        assert 'error="insufficient_scope"' in challenge
        assert 'scope="agent:a:claim"' in challenge
    named = [alice.try_publish(there), alice.try_publish(there, project="nowhere")]
    assert {response.problem for response in named} == {"403 insufficient-scope"}
    assert [response.json["required_scope"] for response in named] == [
        "agent:a:publish",
        "agent:nowhere:publish",
    ]
    assert len({response.json["detail"].replace("nowhere", "a") for response in named}) == 1


@pytest.mark.parametrize(
    "scope",
    [
        "agent:a",
        "agent:a:*",
        "agent:*:read",
        "agent:ab:read",
        "Agent:A:Read",
        "agent:A:read",
        "agent:a:read:extra",
        "agent:a:read\t",
        "agent::read",
        "*",
        "agent:a:publish",
        "tenant:events:publish",
    ],
)
def test_similar_scopes_do_not_match(alice: Attacker, scope: str) -> None:
    """The token has a valid signature, and the agent has the correct grant."""
    forged = replace(alice, token=alice.with_claims(scope=scope))
    assert forged.stats().problem == forged.try_publish(alice).problem == "403 insufficient-scope"
    assert alice.stats().status_code == 200


def test_scope_of_another_project_returns_403(acme: TargetTenant) -> None:
    """The response does not depend on whether the project exists."""
    alice = acme.agent("agent:b:read", "agent:b:publish").signed_in("agent:b:read agent:b:publish")
    responses = [alice.try_publish(alice, project=slug) for slug in ("a", "nowhere")]
    responses += [
        alice.call("GET", f"A/inbox?projects={slug}") for slug in ("a", "nowhere", "b,nowhere")
    ]
    assert {response.problem for response in responses} == {"403 insufficient-scope"}
    bodies = [
        (response.json["detail"] + response.json["required_scope"]).replace("nowhere", "a")
        for response in responses
    ]
    assert len(set(bodies[:2])) == len(set(bodies[2:])) == 1


@pytest.mark.parametrize("scope", [["agent:a:read"], {"agent:a:read": 1}, 1, "", None])
def test_scope_of_wrong_type_is_rejected(alice: Attacker, scope: object) -> None:
    assert alice.stats(alice.with_claims(scope=scope)).is_invalid_token


def test_no_scope_implies_another(acme: TargetTenant) -> None:
    every = [f"agent:a:{verb}" for verb in ("read", "claim", "publish", "memory", "callback")]
    alice = acme.agent(*every)
    for scope in every:
        one = alice.signed_in(scope)
        assert (one.stats().status_code == 200) is (scope == "agent:a:read")
        claimed = one.post("A/inbox/claim", {})
        assert (claimed.status_code == 200) is (scope == "agent:a:claim")
        published = one.try_publish(alice)
        assert (published.status_code == 201) is (scope == "agent:a:publish")


def test_missing_credentials_return_401(alice: Attacker) -> None:
    for fields in ({}, *({"Authorization": value} for value in ("", "Basic YTpi", "Nothing x"))):
        response = alice.client.get(alice.address("A/inbox/stats"), headers=fields)
        assert response.problem == "401 unauthenticated"
        assert response.headers["WWW-Authenticate"] == 'Bearer realm="restante"'


def test_token_in_query_is_ignored_and_not_logged(alice: Attacker, real_server: LiveServer) -> None:
    path = f"A/inbox/stats?access_token={alice.token}"
    response = alice.client.get(alice.address(path), headers={})
    assert response.problem == "401 unauthenticated"
    assert response.headers["WWW-Authenticate"] == 'Bearer realm="restante"'
    assert alice.token not in f"{response.headers}{response.json}"
    for target in (f"/?access_token={alice.token}", f"/api/docs?access_token={alice.token}"):
        assert alice.token.encode() not in alice.client.get(target).data
    assert alice.token not in real_server.log.read_text()


def test_token_sent_in_two_ways_returns_400(alice: Attacker) -> None:
    form = urlencode({"access_token": alice.token}).encode()
    fields = [*bearer(alice.token).items(), ("Content-Type", FORM)]
    response = alice.client.send("POST", alice.address("A/inbox/claim"), fields, form)
    assert response.problem == "400 ambiguous-credentials"
    response = alice.call("GET", f"A/inbox/stats?access_token={alice.token}")
    assert response.problem == "400 ambiguous-credentials"


@pytest.mark.usefixtures("real_server")
def test_duplicate_authorization_header_returns_400(alice: Attacker, acme: TargetTenant) -> None:
    other = acme.agent().signed_in()
    for pair in (
        (alice.token, other.token),
        (other.token, alice.token),
        (alice.token, alice.token),
    ):
        fields = [("Authorization", f"Bearer {token}") for token in pair]
        for one in (alice, other):
            assert one.client.get(one.address("A/inbox/stats"), headers=fields).status_code == 400
    mixed = [*bearer(alice.token).items(), *alice.basic.items()]
    for fields in (mixed, mixed[::-1]):
        assert alice.client.get(alice.address("A/inbox/stats"), headers=fields).status_code == 400


def test_bearer_scheme_is_case_insensitive(alice: Attacker) -> None:
    for name, scheme in (
        ("authorization", "bEaReR"),
        ("AUTHORIZATION", "BEARER"),
        ("Authorization", "bearer"),
    ):
        response = alice.client.get(
            alice.address("A/inbox/stats"), headers={name: f"{scheme} {alice.token}"}
        )
        assert response.status_code == 200


def test_malformed_token_returns_401(alice: Attacker) -> None:
    for token in ("", "two words", "ümlaut", "a\tb", "=", "a=b"):
        assert alice.stats(token).status_code == 401, token


def test_client_secret_is_not_a_bearer_token(alice: Attacker) -> None:
    assert alice.stats(alice.secret).is_invalid_token
    assert alice.stats(alice.id).is_invalid_token
