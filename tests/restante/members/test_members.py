"""Test how tenant administrators manage members."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action, Actor, ActorKind, AuditContext
from restante.audit.listing import list_entries
from restante.errors import NotFound, PageTokenInvalid, ValidationFailed
from restante.members.accounts import create_member, get_member
from restante.members.links import (
    LinkRejected,
    LinkRejectionReason,
    consume_link,
    create_link,
    inspect_link,
)
from restante.members.manage import (
    LastAdmin,
    disable_member,
    enable_member,
    end_member_session,
    end_member_sessions,
    invite_member,
    list_member_sessions,
    list_members,
    list_platform_admins,
    read_member,
    reinvite_member,
    set_member_role,
)
from restante.members.sessions import begin_session, resume_session
from restante.models.members import LinkPurpose, LoginMethod, Member, MemberStatus, Role
from restante.permissions.roles import PermissionDenied, SudoRequired
from restante.storage.transaction import Database
from tests.support.factories import make_tenant

pytestmark = pytest.mark.quick

CHANGES = (reinvite_member, disable_member, enable_member, end_member_sessions)


@pytest.fixture
def tenants(database: Database) -> tuple[bytes, bytes]:
    """Return the IDs of two tenants."""
    return make_tenant(database).id, make_tenant(database).id


def active(
    database: Database, tenant_id: bytes | None, email: str, role: Role = Role.TENANT_ADMIN
) -> Member:
    """Return a member who has signed in."""

    def make(session: Any) -> Member:
        created = create_member(session, tenant_id, email=email, role=role)
        if tenant_id is None:
            return created
        secret = create_link(session, created, LinkPurpose.INVITE)
        assert isinstance(consume_link(session, secret), Member)
        return get_member(session, created.id)

    return database.run(make)


def administrator(who: Member, *, role: Role = Role.TENANT_ADMIN, sudo: bool = True) -> Any:
    by = AuditContext(Actor(ActorKind.MEMBER, who.public_id))
    return AdminCaller(who.tenant_id or b"", by, role=role, sudo=sudo)


def audit_outcomes(database: Database, tenant_id: bytes) -> list[tuple[str, str]]:
    entries = database.run(lambda s: list_entries(s, tenant_id, limit=50)).items
    return [(item.action, item.outcome) for item in reversed(entries)]


def test_new_invitation_revokes_the_previous_one(
    database: Database, tenants: tuple[bytes, bytes]
) -> None:
    tenant_admin = active(database, tenants[0], "boss@example.com")
    admin = administrator(tenant_admin)
    created, first = database.run(
        lambda s: invite_member(s, admin, email=" New@example.com ", role="operator")
    )
    assert (created.email, created.role, created.tenant_id) == (
        "new@example.com",
        "operator",
        tenants[0],
    )
    _, second = database.run(lambda s: reinvite_member(s, admin, created.public_id))
    found = database.run(lambda s: inspect_link(s, first))
    assert isinstance(found, LinkRejected)
    assert found.reason is LinkRejectionReason.UNKNOWN
    assert isinstance(database.run(lambda s: consume_link(s, second)), Member)
    # the member has signed in, so a new link would allow impersonation
    with pytest.raises(NotFound):
        database.run(lambda s: reinvite_member(s, admin, created.public_id))
    for email, role in (("new@example.com", "operator"), ("a@example.com", "platform_admin")):
        with pytest.raises(ValidationFailed):
            database.run(lambda s, e=email, r=role: invite_member(s, admin, email=e, role=r))


def test_last_admin_cannot_be_demoted_or_disabled(
    database: Database, tenants: tuple[bytes, bytes]
) -> None:
    tenant_admin = active(database, tenants[0], "boss@example.com")
    database.run(
        lambda s: create_member(s, tenants[0], email="late@example.com", role=Role.TENANT_ADMIN)
    )
    active(database, tenants[1], "other@example.com")
    admin = administrator(tenant_admin)

    def refused(session: Any, verb: Any, *more: Any) -> None:
        with pytest.raises(LastAdmin):
            verb(session, admin, tenant_admin.public_id, *more)

    database.run(lambda s: refused(s, disable_member))
    database.run(lambda s: refused(s, set_member_role, "operator"))
    now = database.run(lambda s: get_member(s, tenant_admin.id))
    assert (now.role, now.status) == (Role.TENANT_ADMIN, MemberStatus.ACTIVE)
    assert audit_outcomes(database, tenants[0])[-2:] == [
        ("member.disable", "refused"),
        ("member.update", "refused"),
    ]
    active(database, tenants[0], "second@example.com")
    assert (
        database.run(lambda s: set_member_role(s, admin, tenant_admin.public_id, "operator")).role
        == "operator"
    )


def test_disabling_ends_sessions_and_is_reversible(
    database: Database, tenants: tuple[bytes, bytes]
) -> None:
    tenant_admin = active(database, tenants[0], "boss@example.com")
    staff = active(database, tenants[0], "staff@example.com", Role.OPERATOR)
    admin = administrator(tenant_admin)
    token = database.run(lambda s: begin_session(s, staff, method=LoginMethod.LINK))
    for verb, status in (
        (disable_member, MemberStatus.DISABLED),
        (disable_member, MemberStatus.DISABLED),
        (enable_member, MemberStatus.ACTIVE),
        (enable_member, MemberStatus.ACTIVE),
    ):
        after = database.run(lambda s, v=verb: v(s, admin, staff.public_id))
        assert after.status is status
        assert database.run(lambda s: get_member(s, staff.id)).status is status
    assert database.run(lambda s: resume_session(s, token)) is None
    # a no-op writes no audit entry
    assert audit_outcomes(database, tenants[0])[-2:] == [
        ("member.disable", "done"),
        ("member.enable", "done"),
    ]
    fresh, _ = database.run(
        lambda s: invite_member(s, admin, email="n@example.com", role="operator")
    )
    database.run(lambda s: disable_member(s, admin, fresh.public_id))
    again = database.run(lambda s: enable_member(s, admin, fresh.public_id))
    assert again.status is MemberStatus.INVITED


def test_admin_can_end_one_or_all_sessions_of_a_member(
    database: Database, tenants: tuple[bytes, bytes]
) -> None:
    tenant_admin = active(database, tenants[0], "boss@example.com")
    staff = active(database, tenants[0], "staff@example.com", Role.OPERATOR)
    admin = administrator(tenant_admin)

    def begin(who: Member) -> str:
        return database.run(
            lambda s: begin_session(s, who, method=LoginMethod.LINK, user_agent="x")
        )

    tokens, own = [begin(staff) for _ in range(3)], begin(tenant_admin)
    member = database.run(lambda s: read_member(s, admin, staff.public_id))
    page = database.run(lambda s: list_members(s, admin, limit=10))
    assert {found.id: sessions for found, sessions in page.items}[staff.id] == 3
    listed = database.run(lambda s: list_member_sessions(s, admin, member))
    newest = listed[0].public_id
    database.run(lambda s: end_member_session(s, admin, staff.public_id, newest))
    alive = [database.run(lambda s, t=t: resume_session(s, t)) is not None for t in (*tokens, own)]
    assert alive == [True, True, False, True]
    with pytest.raises(NotFound):  # the session belongs to another member
        database.run(
            lambda s: end_member_session(s, admin, tenant_admin.public_id, listed[1].public_id)
        )
    database.run(lambda s: end_member_sessions(s, admin, staff.public_id))
    alive = [database.run(lambda s, t=t: resume_session(s, t)) is not None for t in (*tokens, own)]
    assert alive == [False, False, False, True]
    assert audit_outcomes(database, tenants[0])[-3:] == [("session.revoke", "done")] * 3
    database.run(lambda s: set_member_role(s, admin, staff.public_id, "tenant_admin"))
    assert audit_outcomes(database, tenants[0])[-1] == ("member.update", "done")


def test_members_are_paged_by_email_within_the_tenant(
    database: Database, tenants: tuple[bytes, bytes]
) -> None:
    tenant_admin = active(database, tenants[0], "boss@example.com")
    foreign = active(database, tenants[1], "zed@example.com")
    platform = database.run(
        lambda s: create_member(s, None, email="p@example.com", role=Role.PLATFORM_ADMIN)
    )
    for name in "cab":
        active(database, tenants[0], f"{name}@example.com", Role.OPERATOR)
    admin = administrator(tenant_admin, sudo=False)
    first = database.run(lambda s: list_members(s, admin, limit=3))
    rest = database.run(lambda s: list_members(s, admin, limit=3, token=first.next_token))
    emails = [member.email for member, _ in (*first.items, *rest.items)]
    assert emails == ["a@example.com", "b@example.com", "boss@example.com", "c@example.com"]
    rival = administrator(foreign)
    with pytest.raises(PageTokenInvalid):
        database.run(lambda s: list_members(s, rival, limit=3, token=first.next_token))
    sure = administrator(tenant_admin)
    before = audit_outcomes(database, tenants[1])
    for who in (foreign.public_id, platform.public_id, "opr_" + "0" * 32, "x"):
        for verb in (read_member, *CHANGES):
            with pytest.raises(NotFound):
                database.run(lambda s, v=verb, w=who: v(s, sure, w))
    assert audit_outcomes(database, tenants[1]) == before


def test_changes_require_role_and_recent_authentication(
    database: Database, tenants: tuple[bytes, bytes]
) -> None:
    tenant_admin = active(database, tenants[0], "boss@example.com")
    stale, operator = (
        administrator(tenant_admin, sudo=False),
        administrator(tenant_admin, role=Role.OPERATOR),
    )
    for verb in CHANGES:
        with pytest.raises(PermissionDenied):
            database.run(lambda s, v=verb: v(s, operator, tenant_admin.public_id))
    for verb in (enable_member, reinvite_member, partial(set_member_role, role="operator")):
        with pytest.raises(SudoRequired):
            database.run(lambda s, v=verb: v(s, stale, tenant_admin.public_id))
    with pytest.raises(PermissionDenied):
        database.run(lambda s: list_members(s, operator, limit=1))
    assert Action.MEMBER_DISABLE not in dict(audit_outcomes(database, tenants[0]))


def test_platform_admins_are_listed_separately(
    database: Database, tenants: tuple[bytes, bytes]
) -> None:
    member = active(database, tenants[0], "ann@example.com")
    above = [
        active(database, None, f"{name}@example.com", Role.PLATFORM_ADMIN) for name in ("a", "b")
    ]
    first = database.run(lambda s: list_platform_admins(s, limit=1))
    assert [member.id for member, _ in first.items] == [above[0].id]
    token = first.next_token
    rest = database.run(lambda s: list_platform_admins(s, limit=1, token=token))
    assert [member.id for member, _ in rest.items] == [above[1].id]
    assert rest.next_token is None
    with pytest.raises(PageTokenInvalid):
        database.run(lambda s: list_members(s, administrator(member), limit=1, token=token))
