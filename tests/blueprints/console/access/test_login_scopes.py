"""Test which logins follow their agent's grants, and what the console says about them."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import update
from sqlalchemy.orm import Session

from restante.accounts.projects import load_projects
from restante.auth.access import load_claimable_projects
from restante.auth.authenticator import reauthorize_streams
from restante.auth.oauth.refresh_tokens import FAMILY_LIFETIME
from restante.auth.tickets import find_ticket, issue_ticket
from restante.ids import Prefix, parse_id
from restante.models.auth import Credential
from restante.models.members import Role
from restante_server.jobs.streams import AgentHeartbeatJob
from tests.blueprints.console.support.browser import signed_in
from tests.blueprints.console.support.logins import submit_code
from tests.blueprints.console.support.members import APPLY, PREVIEW, ScopeSetup
from tests.support.world import Caller, World, verbs

pytestmark = pytest.mark.quick

DEVICE_CODE = "urn:ietf:params:oauth:grant-type:device_code"
CLAIM = "agent:main:claim"


@pytest.fixture
def setup(world: World) -> ScopeSetup:
    agent = world.agent("acme", "laptop", verbs("main", "read", "claim"))
    return ScopeSetup(world, agent, signed_in(world, role=Role.TENANT_ADMIN))


def call_oauth(setup: ScopeSetup, path: str, **form: str) -> Any:
    return setup.world.client.post(
        f"/oauth/{path}", data={"client_id": setup.agent.id, **form}
    ).json


def log_in(setup: ScopeSetup, host: str, requested: str = "", **selection: Any) -> Any:
    codes = call_oauth(setup, "device_authorization", host=host, scope=requested)
    submit_code(setup.admin, codes["user_code"])
    assert ("This login will follow" in setup.admin.page.text) == (not requested)
    setup.admin.send("/device/approve", same="yes", **selection)
    return call_oauth(setup, "token", grant_type=DEVICE_CODE, device_code=codes["device_code"])


def refresh(setup: ScopeSetup, tokens: Any, **form: str) -> Any:
    form |= {"grant_type": "refresh_token", "refresh_token": tokens["refresh_token"]}
    return call_oauth(setup, "token", **form)


def claim(setup: ScopeSetup, tokens: Any, project: str) -> int:
    headers = {"Authorization": f"Bearer {tokens['access_token']}"}
    path = "/api/v1/agents/me/inbox/claim"
    return setup.world.client.post(path, json={"projects": [project]}, headers=headers).status_code


@pytest.mark.parametrize("project", ["other", "*"])
def test_issued_token_follows_the_grants(setup: ScopeSetup, bob: Caller, project: str) -> None:
    tokens, state = log_in(setup, "desk"), setup.world.state
    assert claim(setup, tokens, "other") == 403
    setup.sends(APPLY, f"+agent:{project}:claim", f"+agent:{project}:read")
    assert claim(setup, tokens, "other") == 200
    own, foreign = (
        state.authenticator.identify(t).claims for t in (tokens["access_token"], bob.token)
    )
    assert state.database.run(lambda s: find_ticket(s, None, issue_ticket(s, own))) == own
    readable = state.database.run(lambda s: reauthorize_streams(s, [own, foreign]))
    assert (len(readable[own]), len(readable[foreign])) == (2, 1)
    setup.sends(APPLY, f"-agent:{project}:claim")
    assert claim(setup, tokens, "other") == 403


def test_open_stream_gains_a_project_before_its_next_heartbeat(setup: ScopeSetup) -> None:
    state, tenant_id = setup.world.state, setup.world.tenants["acme"]
    claims = state.authenticator.identify(log_in(setup, "desk")["access_token"]).claims
    stream = state.streams.open(claims.principal_id, [], tenant_id=tenant_id, subscriber=claims)
    assert stream is not None
    stream.heartbeat_at = stream.sweep_at = float("inf")
    setup.sends(APPLY, "+agent:other:read")
    AgentHeartbeatJob(state.database, state.streams, state.presence).run_once()
    state.streams.close(stream)
    assert (len(stream.project_ids), stream.sweep_at) == (2, float("-inf"))


def test_login_outlasts_a_time_without_grants(setup: ScopeSetup) -> None:
    tokens = log_in(setup, "desk")
    setup.sends(APPLY, "-agent:main:read", f"-{CLAIM}")
    tokens = refresh(setup, tokens)
    assert (tokens["scope"], claim(setup, tokens, "main")) == ("", 403)
    setup.sends(APPLY, f"+{CLAIM}")
    assert claim(setup, tokens, "main") == 200


def test_narrowed_logins_and_tokens_gain_nothing(setup: ScopeSetup) -> None:
    logins = [log_in(setup, "a", f"agent:main:read {CLAIM}"), log_in(setup, "b", scope=CLAIM)]
    narrowed_token = refresh(setup, log_in(setup, "c"), scope=CLAIM)
    setup.sends(APPLY, "+agent:other:claim")
    assert refresh(setup, logins[0], scope="granted")["error"] == "invalid_scope"
    for tokens in (narrowed_token, *logins, *(refresh(setup, login) for login in logins)):
        assert (claim(setup, tokens, "main"), claim(setup, tokens, "other")) == (200, 403)


def test_console_names_affected_logins_and_events(setup: ScopeSetup, bob: Caller) -> None:
    log_in(setup, "desk")
    log_in(setup, "kiosk", CLAIM)
    bob.publish(setup.agent)
    bob.publish(setup.agent, delay_seconds=60)
    setup.sends(PREVIEW, f"-{CLAIM}", "+agent:other:claim")
    for text in ("2 events in main can no longer", "on desk gains", "on kiosk has fixed scopes"):
        assert text in setup.admin.page.text
    setup.sends(PREVIEW, f"-{CLAIM}", "+agent:*:claim")
    assert "can no longer" not in setup.admin.page.text
    setup.admin.get(f"/inboxes/{setup.agent.id}/credentials")
    for text in ("on desk Follows", f"on kiosk Limited to {CLAIM}"):
        assert text in setup.admin.page.text


def test_claimable_projects_need_a_grant_and_a_live_credential(setup: ScopeSetup) -> None:
    tenant_id, agent_id = setup.world.tenants["acme"], parse_id(Prefix.AGENT, setup.agent.id)
    run = setup.world.state.database.run

    def find(session: Session) -> set[str]:
        ids = load_claimable_projects(session, tenant_id, (agent_id,))[agent_id]
        return {slug for slug, each in load_projects(session, tenant_id).items() if each.id in ids}

    assert run(find) == {"main"}
    revoke = update(Credential).filter_by(principal_id=agent_id)
    run(lambda s: s.execute(revoke.values(revoked_at=Credential.created_at)))
    assert run(find) == set()
    log_in(setup, "kiosk", CLAIM)
    setup.sends(APPLY, "+agent:*:claim")
    assert run(find) == {"main"}
    log_in(setup, "desk")
    assert run(find) == {"main", "other"}
    setup.world.state.database.clock_offset += FAMILY_LIFETIME
    assert run(find) == set()
