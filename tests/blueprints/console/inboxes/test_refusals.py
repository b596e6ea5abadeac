"""What raises and ends the notice about a refused agent. `test_incidents.py` has real workers."""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from itertools import permutations
from uuid import uuid4

import pytest
from joserfc import jwt
from joserfc.jwk import ECKey
from sqlalchemy import update
from sqlalchemy.orm import Session

from restante.accounts.credentials import mark_revoked
from restante.accounts.enrollment import add_client_secret
from restante.audit.entries import IN_PROCESS
from restante.auth.credentials import add_client_key
from restante.auth.oauth.assertions import ASSERTION_TYPE
from restante.ids import Prefix, parse_id
from restante.member_notifications.items import list_alert_items
from restante.models.auth import CLIENT_SECRET, DEVICE, PUBLIC_JWK, Credential
from restante.models.inbox import RefusalCause
from restante.notifications.presence import Refusal, write_claims, write_refusals
from restante.operations.restore import end_logins, record_restore
from restante.permissions.scopes import TenantScope
from restante.storage.clock import database_now
from restante_server.jobs import passes
from tests.blueprints.console.support.browser import Browser, make_member, signed_in
from tests.blueprints.console.support.logins import add_login
from tests.blueprints.console.support.presence import save_presence
from tests.blueprints.support.signed_requests import CLAIM, create_signer, signed
from tests.support.databases.statements import collect_statements
from tests.support.jobs import make_job
from tests.support.world import Caller, World, verbs

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]
ALERT = "bob is refused by the server"


def read_notice(browser: Browser, agent: Caller) -> str:
    save_presence(browser.world)
    assert browser.get(f"/inboxes/{agent.id}").status_code == 200
    return browser.page.one("div", id="notices").text


def read_alerts(browser: Browser) -> str:
    browser.get("/overview")
    return browser.page.one("section", id="alerts").text


def revoke_credentials(world: World, agent: Caller) -> None:
    is_own = Credential.principal_id == parse_id(Prefix.AGENT, agent.id)
    world.state.database.run(lambda s: mark_revoked(s, is_own, database_now(s)))


def rotate_secret(world: World, client: Caller) -> Caller:
    """Give a client a new secret and token, and return a copy of it with the old ones."""
    old, kind = replace(client), Prefix.AGENT if client.id.startswith("agt") else Prefix.SERVICE
    client_id = parse_id(kind, client.id)

    def rotate(session: Session) -> str:
        mark_revoked(session, Credential.principal_id == client_id, database_now(session))
        return add_client_secret(session, client_id)[1]

    client.secret = world.state.database.run(rotate)
    client.token = client.signed_in().token
    save_presence(world)
    return old


def grant(world: World, client_path: str, scopes: list[str]) -> None:
    granter = world.service("acme", uuid4().hex, list(TenantScope))
    granter.call_json("PUT", f"admin/{client_path}/grants", grants=scopes)


def claim_elsewhere(agent: Caller) -> None:
    assert agent.post("A/inbox/claim", {"projects": ["unknown"]}).status_code == 403


def sign_claim(agent: Caller, authority: str | None = None, offset: int = 0) -> None:
    signer, created = create_signer(agent), int(time.time()) + offset
    headers = {"Host": authority or signer.authority}
    signed(agent, signer, "POST", "A/inbox/claim", CLAIM, created=created, fields=headers)


@pytest.mark.parametrize(
    ("refuse", "text"),
    [
        (claim_elsewhere, "agent:unknown:claim"),
        (lambda agent: agent.request_token("agent:unknown:claim"), "lacks a scope"),
        (partial(sign_claim, offset=3600), "Set the clock"),
        (partial(sign_claim, offset=-3600), "Set the clock"),
        (partial(sign_claim, authority="other.example.com"), "Host header does not match"),
    ],
)
def test_notice_lasts_until_the_next_claim(
    admin: Browser, ci: Caller, bob: Caller, refuse: Callable[[Caller], object], text: str
) -> None:
    bob.claim()
    save_presence(admin.world)
    refuse(bob)
    assert text in read_notice(admin, bob)
    assert ALERT in read_alerts(admin)

    ci.publish(bob)
    ci.publish(bob)
    bob.call_json("GET", "A/inbox/claims")
    bob.call_json("POST", "A/inbox/release", consumer="worker")
    assert text in read_notice(admin, bob)
    assert ALERT in read_alerts(admin)

    bob.claim(limit=1)
    assert read_notice(admin, bob) == ""
    assert ALERT not in read_alerts(admin)


@pytest.mark.parametrize("path", ["events", "A/inbox/stats", "/oauth/token"])
def test_notice_about_a_credential_ends_with_any_successful_request(
    admin: Browser, alice: Caller, bob: Caller, path: str
) -> None:
    old = rotate_secret(admin.world, bob)
    assert old.request_token().status_code == 401
    assert "client secret was rotated" in read_notice(admin, bob)
    assert ALERT in read_alerts(admin)
    requests = {"events": lambda: bob.publish(alice), "/oauth/token": bob.request_token}
    requests.get(path, lambda: bob.get(path))()
    assert read_notice(admin, bob) == ""
    assert ALERT not in read_alerts(admin)
    old.request_token()
    assert "client secret was rotated" in read_notice(admin, bob)


def test_notice_about_a_scope_ends_with_its_grant_and_no_other(
    world: World, admin: Browser
) -> None:
    agent = world.agent("acme", "reader", verbs("main", "read"))
    assert agent.post("A/inbox/claim").status_code == 403
    for action, is_refused in (("publish", True), ("claim", False)):
        assert "lacks a scope" in read_notice(admin, agent)
        grant(world, f"agents/{agent.id}", verbs("main", "read", action))
        assert ("lacks a scope" in read_notice(admin, agent)) == is_refused


def read_service(browser: Browser, service: Caller) -> list[bool]:
    """Return whether the service's page, the list and the overview say that it is refused."""
    save_presence(browser.world)
    texts = {
        f"/services/{service.id}": "The server refuses this service",
        "/services": "refused",
        "/overview": "The service crm is refused",
    }
    return [text in (browser.get(path) and browser.page.text) for path, text in texts.items()]


def test_service_with_an_old_secret_is_refused_until_its_next_success(
    world: World, admin: Browser, bob: Caller
) -> None:
    crm = world.service("acme", "crm", ["agent:main:publish"])
    for secret in ("rst_guess", bob.secret):
        assert replace(crm, secret=secret).request_token().status_code == 401
    assert read_service(admin, crm) == [False] * 3, "A stranger's guess proves nothing."
    assert rotate_secret(world, crm).request_token().status_code == 401
    assert read_service(admin, crm) == [True] * 3
    assert "RESTANTE_CLIENT_SECRET" in admin.get(f"/services/{crm.id}").text
    crm.publish(bob)
    assert read_service(admin, crm) == [False] * 3


def test_service_that_may_not_publish_is_refused_until_the_grant(
    world: World, admin: Browser, bob: Caller
) -> None:
    crm = world.service("acme", "crm", ["agent:other:publish"])
    assert crm.get("admin/agents").status_code == 403
    assert read_service(admin, crm) == [False] * 3, "Only a publish counts."
    event = {"recipients": [bob.id], "project": "main", "payload": {}}
    assert crm.post("events", event).status_code == 403
    assert read_service(admin, crm) == [True] * 3
    grant(world, f"services/{crm.id}", ["agent:main:publish"])
    assert read_service(admin, crm) == [False] * 3


def test_refused_service_notifies_only_when_a_restart_would_have_ended(
    world: World, bob: Caller
) -> None:
    crm, member = world.service("acme", "crm", ["agent:main:publish"]), make_member(world)
    crm.publish(bob)
    save_presence(world)
    old = rotate_secret(world, crm)
    for seconds, is_due in ((0, False), (300, True)):
        world.pass_time(seconds)
        old.request_token()
        save_presence(world)
        (item,) = world.state.database.run(partial(list_alert_items, member=member))
        assert (item.name, item.is_due) == ("crm", is_due)


def test_revoked_secret_is_named(world: World, admin: Browser, bob: Caller) -> None:
    revoke_credentials(world, bob)
    bob.request_token()
    assert "client secret was rotated or revoked" in read_notice(admin, bob)


@pytest.mark.parametrize(
    ("kind", "text"),
    [
        (CLIENT_SECRET, "its client secret was rotated or revoked"),
        (PUBLIC_JWK, "its key was revoked"),
        (DEVICE, "its login has ended"),
    ],
)
def test_old_token_names_its_revoked_credential(
    world: World, admin: Browser, bob: Caller, kind: str, text: str
) -> None:
    own_credentials = update(Credential).filter_by(principal_id=parse_id(Prefix.AGENT, bob.id))
    world.state.database.run(lambda s: s.execute(own_credentials.values(kind=kind)))
    revoke_credentials(world, bob)
    assert bob.post("A/inbox/claim").status_code == 401
    assert text in read_notice(admin, bob)


def test_refusal_of_a_login_names_the_restore_that_ended_it(world: World, bob: Caller) -> None:
    own_credentials = update(Credential).filter_by(principal_id=parse_id(Prefix.AGENT, bob.id))
    world.state.database.run(lambda s: s.execute(own_credentials.values(kind=DEVICE)))
    add_login(world, bob, 5, 0)
    world.state.database.run(partial(record_restore, after=b"", audit=IN_PROCESS))
    end_logins(world.state.database)
    assert bob.post("A/inbox/claim").status_code == 401
    notice = read_notice(signed_in(world, email="new@example.com"), bob)
    assert "its login has ended. It ended because the database was restored." in notice


def test_claim_with_a_token_that_was_refused_before_raises_the_notice(
    world: World, admin: Browser, bob: Caller
) -> None:
    """The server remembers an invalid token, and then refuses it without reading the database."""
    revoke_credentials(world, bob)
    assert bob.post("events", {"recipients": [bob.id], "payload": {}}).status_code == 401
    assert read_notice(admin, bob) == ""
    assert bob.post("A/inbox/claim").status_code == 401
    assert "client secret was rotated or revoked" in read_notice(admin, bob)


def test_revoked_token_of_a_valid_secret_is_named(
    world: World, admin: Browser, bob: Caller
) -> None:
    world.client.post("/oauth/revoke", data={"token": bob.token}, auth=(bob.id, bob.secret))
    assert bob.post("A/inbox/claim").status_code == 401
    assert "its access token was revoked" in read_notice(admin, bob)


def test_assertion_counts_only_with_the_agents_key(
    world: World, admin: Browser, bob: Caller
) -> None:
    def present_expired(key: ECKey) -> str:
        audience = world.state.settings.public_url
        claims = {"iss": bob.id, "sub": bob.id, "aud": audience, "jti": uuid4().hex, "exp": 1}
        form = {
            "grant_type": "client_credentials",
            "client_assertion_type": ASSERTION_TYPE,
            "client_assertion": jwt.encode({"alg": "ES256"}, claims, key),
        }
        assert world.client.post("/oauth/token", data=form).status_code == 401
        return read_notice(admin, bob)

    own, agent_id = ECKey.generate_key("P-256"), parse_id(Prefix.AGENT, bob.id)
    world.state.database.run(lambda s: add_client_key(s, agent_id, own.as_dict(private=False)))
    assert present_expired(ECKey.generate_key("P-256")) == ""
    assert "Check the clock" in present_expired(own)
    revoke_credentials(world, bob)
    assert "its key was revoked" in present_expired(own)


def test_stranger_raises_no_notice(
    world: World, admin: Browser, alice: Caller, bob: Caller
) -> None:
    alice.publish(bob)
    alice.post(f"/api/v1/agents/{bob.id}/inbox/claim")
    revoke_credentials(world, alice)
    for secret in ("rst_guess", alice.secret):
        stranger = replace(bob, secret=secret, token=bob.token[:-8] + "A" * 8)
        stranger.request_token("agent:unknown:claim")
        stranger.request_token(grant_type="refresh_token", refresh_token=secret)
        stranger.post("A/inbox/claim")
    assert read_notice(admin, bob) == ""
    assert "with a wrong secret or key" in admin.page.text, "It may be a typo of the agent's owner."
    assert ALERT not in read_alerts(admin)


def test_expired_token_and_denied_publish_raise_no_notice(world: World, bob: Caller) -> None:
    old = replace(bob)
    world.pass_time(3600)
    assert old.post("A/inbox/claim").status_code == 401
    event = {"recipients": [bob.id], "project": "unknown", "payload": {}}
    assert bob.post("events", event).status_code == 403
    assert read_notice(signed_in(world), bob) == ""


def test_expired_login_is_shown_without_any_request(
    world: World, admin: Browser, alice: Caller, bob: Caller
) -> None:
    add_login(world, bob, age_days=91, idle_days=2)
    assert "A login of this agent ended" in admin.get(f"/inboxes/{bob.id}").text
    assert "A login of this agent ended" not in admin.get(f"/inboxes/{alice.id}").text


def test_old_refusal_is_shown_only_while_events_wait(world: World, ci: Caller, bob: Caller) -> None:
    claim_elsewhere(bob)
    save_presence(world)
    world.pass_time(2 * 86_400)
    browser = signed_in(world)
    assert read_notice(browser, bob) == ""
    ci.publish(bob)
    assert "lacks a scope" in read_notice(browser, bob)


@pytest.mark.parametrize(("claim_age", "is_refused"), [(100, False), (300, True)])
def test_processes_can_write_in_any_order(
    world: World, admin: Browser, claim_age: int, *, is_refused: bool
) -> None:
    for order in permutations(range(3)):
        agent, now = world.agent("acme", uuid4().hex, ["agent:main:claim"]), time.monotonic()
        agent_id = parse_id(Prefix.AGENT, agent.id)
        writes = [
            partial(write_claims, times={agent_id: now - claim_age}),
            partial(write_refusals, times={Refusal(agent_id, RefusalCause.CLOCK): now - 200}),
            partial(write_refusals, times={Refusal(agent_id, RefusalCause.UNSIGNED): now - 400}),
        ]
        for index in order:
            world.state.database.run(writes[index])
        assert ("Set the clock" in read_notice(admin, agent)) == is_refused


def test_flood_of_refused_claims_writes_the_refusal_once(
    world: World, bob: Caller, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(world.state.presence, "_clock", lambda: 0.0)
    job = make_job("cleanup", world.state.database)
    with collect_statements(world.state.database.engine) as statements:
        for _ in range(50):
            claim_elsewhere(bob)
            passes.save_presence(job, world.state.presence)
    writes = [text for text in statements if text.startswith(("INSERT", "UPDATE"))]
    assert sum("restante_agent_refusal" in text for text in writes) == 1
    assert len(writes) < 10
