"""Tests for device logins, refresh tokens and token revocation, below the HTTP layer."""

from __future__ import annotations

from datetime import timedelta

import pytest
from sqlalchemy import delete, insert, select, update

from restante.accounts.enrollment import AuthenticatedClient
from restante.auth.authenticator import reauthorize_streams
from restante.auth.oauth.device_approval import find_device_request
from restante.auth.oauth.device_flow import ANY_AGENT, DevicePollError, start_device_login
from restante.auth.oauth.refresh_tokens import FAMILY_LIFETIME, AgentDisabled, LoginGrant
from restante.errors import RateLimited
from restante.models.accounts import Client, GrantedScope, PrincipalKind
from restante.models.auth import RefreshToken, RevokedToken
from restante.permissions.token_scopes import InvalidScope
from restante.storage.clock import database_now
from tests.blueprints.oauth.login_helpers import Login, make_approver
from tests.blueprints.support.tokens import read_inbox

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]


def test_approved_device_gets_its_tokens_once(login: Login) -> None:
    issued_before = login.audited("token.issue")
    started = login.start()
    assert login.poll(started.device_code) is DevicePollError.PENDING
    assert login.approve(started.user_code.lower().replace("-", " "))
    login.pass_time(6)
    assert login.poll(started.device_code, client=ANY_AGENT) is DevicePollError.INVALID
    found = login.poll(started.device_code)
    assert isinstance(found, LoginGrant)
    assert sorted(map(str, found.scopes)) == [
        "agent:main:claim",
        "agent:main:publish",
        "agent:main:read",
    ]
    assert login.poll(started.device_code) is DevicePollError.INVALID
    assert login.poll("rstd_nothing") is DevicePollError.INVALID
    assert login.audited("device.approve") == login.audited("token.issue") - issued_before == 1


def test_user_code_is_tenant_scoped_and_guesses_are_limited(login: Login) -> None:
    started = login.start()
    stranger = make_approver(login.world.tenant("rival"))
    assert login.approve(started.user_code, member=stranger) is None
    for _ in range(9):
        assert login.run(lambda s: find_device_request(s, "BCDFG-HJKLM", member=stranger)) is None
    with pytest.raises(RateLimited):
        login.run(lambda s: find_device_request(s, "BCDFG-HJKLM", member=stranger))
    assert login.run(lambda s: find_device_request(s, started.user_code, member=login.member))


def test_member_chooses_the_agent_for_the_generic_client(login: Login) -> None:
    started = login.start(ANY_AGENT)
    assert login.approve(started.user_code, principal_id=login.principal_id)
    found = login.poll(started.device_code, client=ANY_AGENT)
    assert isinstance(found, LoginGrant)
    assert found.principal_id == login.principal_id
    assert (
        login.run(lambda s: start_device_login(s, "agt_" + "0" * 32, requested_scope=None)) is None
    )


@pytest.mark.parametrize("asked", ["agent:*:read", "tenant:audit:read", "x", "agent:main:read  x"])
def test_device_cannot_request_wildcard_or_service_scopes(login: Login, asked: str) -> None:
    with pytest.raises(InvalidScope):
        login.start(asked=asked)


def test_approval_rejects_ungranted_scopes(login: Login) -> None:
    started = login.start(asked="agent:main:memory")
    with pytest.raises(InvalidScope):
        login.approve(started.user_code)
    assert login.poll(started.device_code) is DevicePollError.PENDING


def test_used_refresh_token_returns_the_same_child_for_ten_seconds(login: Login) -> None:
    first = login.log_in().refresh_token
    second = login.child(first)
    assert second != first
    login.pass_time(9)
    assert login.child(first) == second
    third = login.child(second)
    assert third not in (first, second)
    assert login.child(second) == third


@pytest.mark.parametrize("seconds", [11, 0])
def test_refresh_token_reuse_revokes_the_family(login: Login, seconds: int) -> None:
    """A token is reused after the grace period, or after the child token was used."""
    found = login.log_in()
    second = login.child(found.refresh_token)
    last = second if seconds else login.child(second)
    login.pass_time(seconds)
    client = AuthenticatedClient(
        login.principal_id, login.member.tenant_id, PrincipalKind.AGENT, found.family_id
    )
    access = login.run(lambda s: login.world.state.token_keys.issue(s, client, found.scopes))
    assert read_inbox(login.world, access.access_token).status_code == 200
    assert login.refresh(found.refresh_token) is None
    assert login.audited("refresh.reuse") == 1
    assert login.refresh(last) is None
    assert read_inbox(login.world, access.access_token).status_code == 401


def test_refresh_returns_only_scopes_that_are_still_granted(login: Login) -> None:
    first = login.log_in("agent:main:read agent:main:claim agent:main:publish").refresh_token
    mine = GrantedScope.principal_id == login.principal_id
    one = delete(GrantedScope).where(mine, GrantedScope.scope == "agent:main:claim")
    login.run(lambda s: s.execute(one))
    with pytest.raises(InvalidScope):  # this does not consume the token
        login.refresh(first, "agent:main:claim")
    left = login.refresh(first)
    assert left
    assert set(map(str, left.scopes)) == {"agent:main:publish", "agent:main:read"}
    login.run(lambda s: s.execute(delete(GrantedScope).where(mine)))
    assert login.refresh(left.refresh_token) is None
    assert login.audited("token.refuse") == 1


def test_refresh_fails_for_a_disabled_agent_or_expired_family(login: Login) -> None:
    first = login.log_in().refresh_token
    kept = login.run(lambda s: s.execute(select(RefreshToken.__table__)).all())
    assert first not in str(kept)
    disabled = update(Client).where(Client.principal_id == login.principal_id)
    login.run(lambda s: s.execute(disabled.values(status="disabled")))
    with pytest.raises(AgentDisabled):
        login.refresh(first)
    login.run(lambda s: s.execute(disabled.values(status="active")))
    token = login.child(first)
    for _ in range(4):
        login.pass_time(20 * 86_400)
        token = login.child(token)
    login.pass_time(FAMILY_LIFETIME.total_seconds() - 80 * 86_400)
    assert login.refresh(token) is None
    assert login.audited("refresh.reuse") == 0


def test_revoking_an_access_token_leaves_others_valid(login: Login) -> None:
    """The revocation applies to requests and to open streams."""
    world = login.world
    one, other = login.bob.signed_in().token, login.bob.signed_in().token
    claims = [world.state.authenticator.identify(token).claims for token in (one, other)]
    row = insert(RevokedToken).values(
        principal_id=login.principal_id,
        token_id=claims[0].token_id,
        expires_at=login.run(database_now) + timedelta(seconds=600),
    )
    login.run(lambda s: s.execute(row))
    assert [read_inbox(world, token).status_code for token in (one, other)] == [401, 200]
    readable = login.run(lambda s: reauthorize_streams(s, claims))
    assert [bool(readable[c]) for c in claims] == [False, True]
