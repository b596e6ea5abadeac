"""Attacks on tenant isolation and on revoked access."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import update

from restante.members.accounts import create_member
from restante.members.sessions import begin_session
from restante.models.accounts import Client
from restante.models.members import LoginMethod, Member, Role
from tests.blueprints.oauth.forged_tokens import payload_of
from tests.end_to_end.attacks.target_server import (
    ON_EVERY_WORKER,
    Attacker,
    TargetTenant,
    wait_until_rejected,
)
from tests.support.cookies import get_cookie_name
from tests.support.http_client import bearer
from tests.support.waiting import wait_until
from tests.support.world import unknown_id

pytestmark = pytest.mark.usefixtures("backend")

ALL = ("agent:a:read", "agent:a:claim", "agent:a:publish")
SCOPES = " ".join(ALL)


@pytest.fixture
def rival(alice: Attacker) -> Attacker:
    """Return an agent of another tenant with one pending event."""
    one = alice.target_server.tenant().agent(*ALL).signed_in(SCOPES)
    assert one.try_publish(one).status_code == 201
    return one


@pytest.fixture
def bob(acme: TargetTenant) -> Attacker:
    """An agent of acme that may publish, too."""
    return acme.agent(*ALL).signed_in(SCOPES)


def test_inbox_of_another_tenant_looks_nonexistent(alice: Attacker, rival: Attacker) -> None:
    event = rival.call("GET", "A/inbox").json["events"][0]["event_id"]
    absent = unknown_id("agt")
    calls: list[tuple[str, str, Any]] = [
        ("GET", "inbox", None),
        ("HEAD", "inbox", None),
        ("GET", "inbox/stats", None),
        ("GET", "inbox/claims?consumer=x", None),
        ("GET", "subscribe", None),
        ("POST", "inbox/claim", {"limit": 1}),
        ("POST", "inbox/settle", {"ack": [{"event_id": event, "claim_generation": 1}]}),
        ("POST", "inbox/commit", {"through_cursor": 1}),
        ("GET", f"inbox/{event}", None),
        ("POST", f"inbox/{event}/ack", {"claim_generation": 1}),
        ("POST", f"inbox/{event}/renew", {"claim_generation": 1}),
        ("DELETE", "inbox", None),
        ("PUT", "inbox/stats", {}),
    ]
    for method, path, body in calls:
        foreign, nobody = (
            alice.call(method, f"/api/v1/agents/{one}/{path}", json=body)
            for one in (rival.id, absent)
        )
        assert foreign.status_code in (404, 405), (path, foreign.data)
        if method == "HEAD":
            assert foreign.status_code == nobody.status_code
            continue
        assert foreign.without(rival.id) == nobody.without(absent), path
        assert sorted(foreign.headers.keys()) == sorted(nobody.headers.keys())
    stats = rival.stats().json
    assert (stats["pending"], stats["claimed"], stats["head"]) == (1, 0, 1)


def test_event_of_another_inbox_returns_404(alice: Attacker, rival: Attacker) -> None:
    (event,) = rival.post("A/inbox/claim", {}).json["events"]
    body = {"claim_generation": 1}
    for verb, more in (("ack", {}), ("release", {}), ("reject", {"reason": "x"}), ("renew", {})):
        foreign, nobody = (
            alice.post(f"A/inbox/{one}/{verb}", {**body, **more})
            for one in (event["event_id"], unknown_id("evt"))
        )
        assert foreign.problem == nobody.problem == "404 not-found"
        assert foreign.json["detail"] == nobody.json["detail"]
    assert alice.call("GET", f"A/inbox/{event['event_id']}").problem == "404 not-found"
    path = f"A/inbox/{event['event_id']}/ack"
    assert rival.post(path, body).json["status"] == "completed"


def test_foreign_ids_in_a_body_look_nonexistent(bob: Attacker, rival: Attacker) -> None:
    absent = unknown_id("agt")
    for member in ("recipients", "reply_to"):
        responses = []
        for one in (rival.id, absent):
            given: dict[str, Any] = {member: [one] if member == "recipients" else one}
            responses.append(bob.try_publish(bob, **given))
        foreign, nobody = responses
        assert foreign.status_code in (404, 422)
        assert foreign.without(rival.id) == nobody.without(absent), member
    event = rival.call("GET", "A/inbox").json["events"][0]["event_id"]
    for member in ("corrects", "causation_id"):
        foreign, nobody = (
            bob.try_publish(bob, **{member: one}) for one in (event, unknown_id("evt"))
        )
        assert foreign.status_code == nobody.status_code, member
    listed = bob.call("GET", f"/api/v1/events?recipient={rival.id}")
    assert listed.json == bob.call("GET", f"/api/v1/events?recipient={absent}").json
    assert rival.stats().json["pending"] == 1


def test_lease_of_another_holder_cannot_be_settled(bob: Attacker, acme: TargetTenant) -> None:
    """The generation separates an agent's own processes. The URL separates agents."""
    assert bob.try_publish(bob).status_code == 201
    (first,) = bob.post("A/inbox/claim", {"consumer": "one"}).json["events"]
    path = f"/api/v1/agents/{bob.id}/inbox/{first['event_id']}"
    eve = acme.agent(*ALL).signed_in(SCOPES)
    assert eve.post(f"{path}/ack", {"claim_generation": 1}).problem == "404 not-found"
    assert bob.post(f"{path}/ack", {}).problem == "422 validation-error"
    for generation in (2, 99):
        stale = bob.post(f"{path}/ack", {"claim_generation": generation})
        assert stale.problem == "409 stale-claim"
    assert bob.post(f"{path}/release", {"claim_generation": 1}).status_code == 200
    (second,) = bob.post("A/inbox/claim", {"consumer": "two"}).json["events"]
    assert second["claim_generation"] == 2
    late = bob.post(f"{path}/ack", {"claim_generation": 1})
    assert (late.problem, late.json["reason"]) == ("409 stale-claim", "reclaimed")
    done = bob.post(f"{path}/ack", {"claim_generation": 2})
    assert done.json["status"] == "completed"


def test_idempotency_keys_are_not_shared_between_tenants(bob: Attacker, rival: Attacker) -> None:
    key = {"Idempotency-Key": unknown_id("k")}
    created = []
    for one in (rival, bob):
        body = {"recipients": [one.id], "project": "a", "type": "t", "payload": {}}
        response = one.post("/api/v1/events", body, headers=key)
        assert response.status_code == 201
        assert "Idempotency-Replayed" not in response.headers
        created.append(response.json["events"][0]["event_id"])
    assert created[0] != created[1]


def test_page_token_of_another_tenant_is_rejected(bob: Attacker, rival: Attacker) -> None:
    tokens = []
    for one in (rival, bob):
        for _ in range(3):
            assert one.try_publish(one, correlation_id="c").status_code == 201
        page = one.call("GET", "/api/v1/events?correlation_id=c&limit=1").json
        tokens.append(page["next_page_token"])
    foreign, own = (
        bob.call("GET", f"/api/v1/events?correlation_id=c&limit=1&page_token={token}")
        for token in tokens
    )
    assert foreign.problem == "400 page-token-invalid"
    assert own.status_code == 200
    other = bob.call("GET", f"/api/v1/events?correlation_id=d&limit=1&page_token={tokens[1]}")
    assert other.problem == "400 page-token-invalid"


def status_of(target_server: Any, who: Attacker, status: str) -> None:
    mine = update(Client).where(Client.principal_id == who.raw)
    target_server.change(mine.values(status=status))


@pytest.mark.usefixtures("real_server")
def test_disabled_agent_loses_access_on_every_worker(alice: Attacker, acme: TargetTenant) -> None:
    service = acme.service("tenant:agents:read").signed_in()
    assert alice.stats().status_code == 200
    status_of(alice.target_server, alice, "disabled")
    wait_until_rejected(alice)
    assert alice.request_token().error == "401 invalid_client"
    introspection = service.client.form("/oauth/introspect", service.basic, token=alice.token)
    assert introspection.json == {"active": False}
    own = alice.client.form("/oauth/introspect", alice.basic, token=alice.token)
    assert own.error == "401 invalid_client"
    status_of(alice.target_server, alice, "active")
    wait_until(
        lambda: all(alice.stats().status_code == 200 for _ in range(ON_EVERY_WORKER)),
        "every worker to take it again",
    )


@pytest.mark.usefixtures("real_server")
def test_revoked_access_token_is_rejected(alice: Attacker) -> None:
    other = alice.signed_in()
    given_back = alice.client.form("/oauth/revoke", alice.basic, token=alice.token)
    assert given_back.status_code == 200
    wait_until_rejected(alice)
    assert other.stats().status_code == 200
    (entry,) = alice.target_server.audited("token.revoke", alice.id)
    assert (entry.actor_kind, entry.actor_id, entry.outcome) == ("agent", alice.id, "done")


def test_agent_cannot_impersonate_a_member(acme: TargetTenant, alice: Attacker) -> None:
    """IDs have a type prefix, so agent and member IDs never collide."""
    target_server = alice.target_server
    tenant_admin = target_server.run(
        lambda s: create_member(s, acme.id, email="admin@example.com", role=Role.TENANT_ADMIN)
    )
    mimic = acme.agent("agent:a:read", name="admin").signed_in()
    assert payload_of(mimic.token)["sub"].startswith("agt_")
    assert mimic.stats(mimic.with_claims(client_id=unknown_id("agt"))).is_invalid_token
    as_service = mimic.id.replace("agt", "svc")
    for sub in (tenant_admin.public_id, "admin", "admin@example.com", "", "agt_1", as_service):
        assert mimic.stats(mimic.with_claims(sub=sub, client_id=sub)).is_invalid_token
    target_server.change(
        update(Member).where(Member.member_id == tenant_admin.id).values(status="active")
    )
    session = target_server.run(lambda s: begin_session(s, tenant_admin, method=LoginMethod.LINK))
    cookie = {"Cookie": f"{get_cookie_name(target_server.issuer)}={session}"}
    page = mimic.client.send("GET", "/account", cookie)
    assert page.status_code == 200
    for token in (mimic.token, session):
        response = mimic.client.send("GET", "/account", bearer(token))
        assert response.status_code in (303, 401, 403)
        assert b"admin@example.com" not in response.data
    assert (
        mimic.client.get(mimic.address("A/inbox/stats"), headers=cookie).problem
        == "401 unauthenticated"
    )
    assert mimic.stats(session).is_invalid_token
