"""Test how members review, approve and deny device logins."""

from __future__ import annotations

from datetime import timedelta

import pytest
from sqlalchemy import update

from restante.accounts.agents import create_agent
from restante.accounts.projects import create_project
from restante.audit.entries import IN_PROCESS, Actor, ActorKind, AuditContext
from restante.audit.listing import list_entries
from restante.auth.oauth.device_approval import (
    Decision,
    UserCodes,
    approve,
    deny,
    find_device_request,
    list_agent_choices,
    require_agent,
    review_device,
)
from restante.auth.oauth.device_flow import (
    ANY_AGENT,
    DeviceAuthorization,
    poll_device_login,
    start_device_login,
)
from restante.auth.oauth.refresh_tokens import LoginGrant
from restante.errors import NotFound, RateLimited
from restante.ids import Prefix, encode_id, new_id
from restante.members.accounts import create_member
from restante.members.links import create_link, sign_in_by_link
from restante.members.sessions import resume_session, revoke_all_sessions
from restante.models.accounts import Client
from restante.models.members import LinkPurpose, Member, Role
from tests.databases.races.players import Player
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import Tenant, make_tenant

pytestmark = pytest.mark.quick

GRANTS = ("agent:p1:read", "agent:p1:claim", "agent:p1:memory")
FROM = AuditContext(Actor(ActorKind.MEMBER, "opr_x"), "192.0.2.7", "request-1")


@pytest.fixture
def tenant(database: TestDatabase) -> Tenant:
    database.context.user_codes = UserCodes(["k" * 40])
    created = make_tenant(database)
    database.run(lambda s: create_project(s, created.id, "p1"))
    return created


@pytest.fixture
def operator(database: TestDatabase, tenant: Tenant) -> Member:
    return database.run(
        lambda s: create_member(s, tenant.id, email="ops@example.com", role=Role.TENANT_ADMIN)
    )


def agent(database: TestDatabase, tenant: Tenant, name: str) -> bytes:
    return database.run(lambda s: create_agent(s, tenant.id, name=name, grants=GRANTS)).id


def waiting(database: TestDatabase, agent_id: bytes | None = None) -> DeviceAuthorization:
    client = ANY_AGENT if agent_id is None else encode_id(Prefix.AGENT, agent_id)
    found = database.run(lambda s: start_device_login(s, client, requested_scope=None, host="shed"))
    assert found is not None
    return found


def test_decision_is_final_and_idempotent(
    database: TestDatabase, tenant: Tenant, operator: Member
) -> None:
    dock = agent(database, tenant, "dock")
    code = waiting(database, dock).user_code
    colleague = database.run(
        lambda s: create_member(s, tenant.id, email="b@example.com", role=Role.TENANT_ADMIN)
    )
    for verb in (approve, approve, deny):
        found = database.run(lambda s, v=verb: v(s, operator, user_code=code, audit=FROM))
        assert found is not None
        assert (found.decided, found.agent_name) == (Decision.APPROVED, "dock")
        assert found.authorization.granted_scopes == "granted"
    assert database.run(lambda s: deny(s, colleague, user_code=code, audit=FROM)) is None
    entries = database.run(lambda s: list_entries(s, tenant.id, limit=50)).items
    audited = [(e.action, e.outcome) for e in entries if e.action.startswith("device")]
    assert audited == [("device.refuse", "refused"), ("device.approve", "done")]


@pytest.mark.servers_only
def test_only_one_of_two_concurrent_decisions_wins(
    database: TestDatabase, tenant: Tenant, operator: Member
) -> None:
    code = waiting(database, agent(database, tenant, "dock")).user_code
    first = Player(database, lambda s: deny(s, operator, user_code=code), holding=True)
    second = Player(database, lambda s: approve(s, operator, user_code=code))
    second.wait_until_blocked()
    denied, late = first.commit(), second.answer()
    assert denied is not None
    assert late is not None
    assert (denied.decided, late.decided) == (Decision.DENIED, Decision.DENIED)


def test_review_offers_all_grants_by_default(
    database: TestDatabase, tenant: Tenant, operator: Member
) -> None:
    dock = agent(database, tenant, "dock")
    for logins in (0, 1):
        started = waiting(database, dock)
        found = database.run(
            lambda s, c=started.user_code: find_device_request(s, c, member=operator)
        )
        assert found is not None
        seen = database.run(lambda s, f=found: review_device(s, tenant.id, f, principal_id=dock))
        assert (seen.agent_name, seen.blocked_reason, seen.logins) == ("dock", None, logins)
        assert (seen.last_login_seen_at is None) == (logins == 0)
        granted = ["agent:p1:claim", "agent:p1:memory", "agent:p1:read"]
        assert (list(map(str, seen.granted_scopes)), seen.omitted_scopes) == (granted, [])
        database.run(lambda s, c=started.user_code: approve(s, operator, user_code=c))
        logged_in = database.run(
            lambda s, d=started.device_code: poll_device_login(
                s, d, client=encode_id(Prefix.AGENT, dock), audit=IN_PROCESS
            )
        )
        assert isinstance(logged_in, LoginGrant)
    other = make_tenant(database, "other")
    for tenant_id, agent_id in ((other.id, dock), (tenant.id, new_id())):
        with pytest.raises(NotFound):
            database.run(
                lambda s, t=tenant_id, a=agent_id: review_device(s, t, found, principal_id=a)
            )


def test_agent_picker_searches_own_tenant_by_name(database: TestDatabase, tenant: Tenant) -> None:
    other = make_tenant(database, "other")
    database.run(lambda s: create_agent(s, other.id, name="dock of others"))
    for name in ("Dock-B", "dock-a", "50%_off", "zed"):
        agent(database, tenant, name)

    def named(text: str, after: str = "", limit: int = 12) -> tuple[list[str], bool]:
        found = database.run(
            lambda s: list_agent_choices(s, tenant.id, search=text, after=after, limit=limit)
        )
        return [item.name for item in found.agents], found.more

    assert named("") == (["50%_off", "Dock-B", "dock-a", "zed"], False)
    assert named("", limit=2) == (["50%_off", "Dock-B"], True)
    assert named("", after="Dock-B", limit=2) == (["dock-a", "zed"], False)
    assert named("DOCK") == (["Dock-B", "dock-a"], False)
    assert named("%") == named("_") == (["50%_off"], False)
    assert named("\\") == named("nobody") == ([], False)


def test_wrong_codes_are_also_rate_limited_by_address(
    database: TestDatabase, tenant: Tenant, operator: Member
) -> None:
    colleague = database.run(
        lambda s: create_member(s, tenant.id, email="b@example.com", role=Role.TENANT_ADMIN)
    )
    for _ in range(10):
        assert (
            database.run(lambda s: find_device_request(s, "BCDFG", member=operator, audit=FROM))
            is None
        )
    with pytest.raises(RateLimited):
        database.run(lambda s: find_device_request(s, "BCDFG", member=colleague, audit=FROM))
    assert database.run(lambda s: find_device_request(s, "BCDFG", member=colleague)) is None
    database.clock_offset += timedelta(seconds=61)
    assert (
        database.run(lambda s: find_device_request(s, "BCDFG", member=operator, audit=FROM)) is None
    )


def test_ending_other_sessions_takes_effect_immediately(
    database: TestDatabase, tenant: Tenant, operator: Member
) -> None:
    colleague = database.run(
        lambda s: create_member(s, tenant.id, email="b@example.com", role=Role.TENANT_ADMIN)
    )

    def begin(one: Member) -> str:
        secret = database.run(lambda s: create_link(s, one, LinkPurpose.SIGN_IN))
        token = database.run(lambda s: sign_in_by_link(s, secret, audit=FROM))
        assert isinstance(token, str)
        return token

    mine, lost, stolen, other = begin(operator), begin(operator), begin(operator), begin(colleague)
    here = database.run(lambda s: resume_session(s, mine))
    assert here is not None
    for ended in (2, 0):
        assert (
            database.run(
                lambda s: revoke_all_sessions(s, here.member, except_id=here.session_id, audit=FROM)
            )
            == ended
        )
    alive = [database.run(lambda s, t=t: resume_session(s, t)) for t in (mine, lost, stolen, other)]
    assert [found is not None for found in alive] == [True, False, False, True]
    entries = database.run(lambda s: list_entries(s, tenant.id, limit=50)).items
    assert [e.reason for e in entries if e.action == "session.revoke"] == [operator.email] * 2


def test_disabled_agent_cannot_be_chosen_for_a_device(
    database: TestDatabase, tenant: Tenant, operator: Member
) -> None:
    dock, code = agent(database, tenant, "dock"), waiting(database).user_code
    device = database.run(lambda s: find_device_request(s, code, member=operator))
    assert device is not None
    database.run(lambda s: s.execute(update(Client).values(status="disabled")))
    review = database.run(lambda s: review_device(s, tenant.id, device, principal_id=dock))
    assert review.blocked_reason == "This agent is disabled."
    with pytest.raises(NotFound):
        database.run(lambda s: require_agent(s, tenant.id, dock))
