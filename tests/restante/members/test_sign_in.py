"""Test members, sign-in links and sessions."""

from __future__ import annotations

import hashlib
from datetime import timedelta

import pytest
from sqlalchemy import select

from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.audit.listing import list_entries
from restante.errors import NotFound, RateLimited, ValidationFailed
from restante.ids import new_id
from restante.members.accounts import (
    AmbiguousMember,
    create_member,
    deactivate_member,
    get_member_by_email,
)
from restante.members.links import (
    LinkRejected,
    LinkRejectionReason,
    MemberDisabled,
    consume_link,
    create_link,
    inspect_link,
    sign_in_by_link,
)
from restante.members.sessions import (
    begin_session,
    end_session,
    list_sessions,
    resume_session,
    revoke_session,
)
from restante.models.members import (
    LinkPurpose,
    LoginMethod,
    Member,
    MemberSession,
    Role,
    SignInLink,
)
from restante.permissions.roles import PermissionDenied
from tests.databases.races.players import Player
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import Tenant, make_tenant

pytestmark = pytest.mark.quick

EMAIL = "ops@example.com"
FROM = AuditContext(Actor(ActorKind.CLIENT), "192.0.2.7", "request-1")


@pytest.fixture
def operator(database: TestDatabase, tenant: Tenant) -> Member:
    return database.run(lambda s: create_member(s, tenant.id, email=EMAIL, role=Role.OPERATOR))


def link(
    database: TestDatabase, operator: Member, purpose: LinkPurpose = LinkPurpose.SIGN_IN
) -> str:
    return database.run(lambda s: create_link(s, operator, purpose))


def signed_in(database: TestDatabase, operator: Member) -> str:
    secret = link(database, operator)
    token = database.run(lambda s: sign_in_by_link(s, secret, audit=FROM))
    assert isinstance(token, str)
    return token


def is_live(database: TestDatabase, token: str) -> bool:
    return database.run(lambda s: resume_session(s, token)) is not None


def later(database: TestDatabase, **lengths: float) -> None:
    database.clock_offset += timedelta(**lengths)


def test_email_is_unique_within_a_tenant(database: TestDatabase, tenant: Tenant) -> None:
    created = database.run(
        lambda s: create_member(s, tenant.id, email="Ops@Example.com", role=Role.TENANT_ADMIN)
    )
    assert (created.email, created.role, created.status.value) == (EMAIL, "tenant_admin", "invited")
    for email in ("OPS@example.com", "no-email", "a@b c", "a@b\n", f"{'x' * 250}@b.de"):
        with pytest.raises(ValidationFailed):
            database.run(
                lambda s, e=email: create_member(s, tenant.id, email=e, role=Role.OPERATOR)
            )


def test_only_platform_operators_have_no_tenant(database: TestDatabase) -> None:
    with pytest.raises(ValidationFailed):
        database.run(lambda s: create_member(s, None, email=EMAIL, role=Role.TENANT_ADMIN))
    with pytest.raises(ValidationFailed):
        database.run(lambda s: create_member(s, new_id(), email=EMAIL, role=Role.PLATFORM_ADMIN))
    created = database.run(lambda s: create_member(s, None, email=EMAIL, role=Role.PLATFORM_ADMIN))
    assert created.tenant_id is None
    with pytest.raises(ValidationFailed):
        database.run(lambda s: create_member(s, None, email=EMAIL, role=Role.PLATFORM_ADMIN))


def test_email_in_two_tenants_is_ambiguous(
    database: TestDatabase, tenant: Tenant, operator: Member
) -> None:
    assert database.run(lambda s: get_member_by_email(s, EMAIL)).id == operator.id
    other = make_tenant(database, "other")
    there = database.run(lambda s: create_member(s, other.id, email=EMAIL, role=Role.OPERATOR))
    with pytest.raises(AmbiguousMember):
        database.run(lambda s: get_member_by_email(s, EMAIL))
    assert database.run(lambda s: get_member_by_email(s, EMAIL, other.id)).id == there.id
    with pytest.raises(NotFound):
        database.run(lambda s: get_member_by_email(s, "nobody@example.com"))


def test_secrets_are_stored_as_hashes(database: TestDatabase, operator: Member) -> None:
    secret = link(database, operator)
    token = signed_in(database, operator)
    hashes = database.run(
        lambda s: [
            *s.execute(select(SignInLink.link_hash)).scalars(),
            *s.execute(select(MemberSession.token_hash)).scalars(),
        ]
    )
    assert {hashlib.sha256(text.encode()).digest() for text in (secret, token)} <= set(hashes)


def test_link_is_single_use_and_inspection_does_not_consume_it(
    database: TestDatabase, operator: Member
) -> None:
    secret = link(database, operator, LinkPurpose.INVITE)
    for _ in range(2):
        seen = database.run(lambda s: inspect_link(s, secret))
        assert isinstance(seen, Member)
    assert isinstance(database.run(lambda s: consume_link(s, secret)), Member)
    again = database.run(lambda s: consume_link(s, secret))
    assert isinstance(again, LinkRejected)
    assert again.reason is LinkRejectionReason.SPENT
    assert database.run(lambda s: get_member_by_email(s, EMAIL)).status.value == "active"


@pytest.mark.parametrize(
    ("purpose", "minutes"), [(LinkPurpose.SIGN_IN, 15), (LinkPurpose.INVITE, 4320)]
)
def test_link_expires(
    database: TestDatabase, operator: Member, purpose: LinkPurpose, minutes: int
) -> None:
    first, second = link(database, operator, purpose), link(database, operator, purpose)
    later(database, minutes=minutes, seconds=-5)
    assert isinstance(database.run(lambda s: consume_link(s, first)), Member)
    later(database, seconds=10)
    late = database.run(lambda s: consume_link(s, second))
    assert isinstance(late, LinkRejected)
    assert late.reason is LinkRejectionReason.EXPIRED


@pytest.mark.servers_only
def test_concurrent_link_use_succeeds_once(database: TestDatabase, operator: Member) -> None:
    secret = link(database, operator)
    first = Player(database, lambda s: consume_link(s, secret), holding=True)
    second = Player(database, lambda s: consume_link(s, secret))
    second.wait_until_blocked()
    assert isinstance(first.commit(), Member)
    late = second.answer()
    assert isinstance(late, LinkRejected)
    assert late.reason is LinkRejectionReason.SPENT


def test_session_expires_after_30_idle_minutes(database: TestDatabase, operator: Member) -> None:
    token = signed_in(database, operator)
    for _ in range(3):
        later(database, minutes=29)
        assert is_live(database, token)
    later(database, minutes=30, seconds=1)
    assert not is_live(database, token)


def test_session_expires_after_12_hours_despite_use(
    database: TestDatabase, operator: Member
) -> None:
    token = signed_in(database, operator)
    for _ in range(35):
        later(database, minutes=20)
        assert is_live(database, token)
    later(database, minutes=20, seconds=1)
    assert not is_live(database, token)


def test_last_seen_is_written_once_a_minute(database: TestDatabase, operator: Member) -> None:
    token = signed_in(database, operator)

    def seen() -> object:
        return database.run(lambda s: s.execute(select(MemberSession.seen_at)).scalar_one())

    first = seen()
    later(database, seconds=50)
    assert is_live(database, token)
    assert seen() == first
    later(database, seconds=11)
    assert is_live(database, token)
    assert seen() != first


def test_signing_out_and_revoking_end_a_session_at_once(
    database: TestDatabase, tenant: Tenant, operator: Member
) -> None:
    one, two, three = (signed_in(database, operator) for _ in range(3))
    database.run(lambda s: end_session(s, one, audit=FROM))
    database.run(lambda s: end_session(s, one, audit=FROM))
    assert [is_live(database, t) for t in (one, two, three)] == [False, True, True]
    newest = database.run(lambda s: list_sessions(s, operator.id))[0]
    stranger = database.run(
        lambda s: create_member(s, tenant.id, email="b@b.de", role=Role.OPERATOR)
    )
    for named in (newest.public_id, "ses_nonsense", "opr_" + "0" * 32):
        with pytest.raises(NotFound):
            database.run(lambda s, n=named: revoke_session(s, stranger, n))
    database.run(lambda s: revoke_session(s, operator, newest.public_id))
    assert [is_live(database, t) for t in (one, two, three)] == [False, True, False]


def test_disabled_operator_is_signed_out_immediately(
    database: TestDatabase, tenant: Tenant, operator: Member
) -> None:
    token, secret = signed_in(database, operator), link(database, operator)
    other = make_tenant(database, "other")
    with pytest.raises(NotFound):
        database.run(lambda s: deactivate_member(s, other.id, operator.id))
    assert is_live(database, token)
    database.run(lambda s: deactivate_member(s, tenant.id, operator.id))
    assert not is_live(database, token)
    assert isinstance(database.run(lambda s: consume_link(s, secret)), LinkRejected)
    disabled = database.run(lambda s: get_member_by_email(s, EMAIL))
    with pytest.raises(MemberDisabled):
        link(database, disabled)
    begun = database.run(lambda s: begin_session(s, disabled, method=LoginMethod.LINK))
    assert not is_live(database, begun), "a session that was begun as he was disabled"


def test_address_is_rate_limited_after_20_wrong_links(
    database: TestDatabase, operator: Member
) -> None:
    for number in range(20):
        guess = database.run(lambda s, n=number: sign_in_by_link(s, f"rstl_{n}", audit=FROM))
        assert guess == LinkRejected(LinkRejectionReason.UNKNOWN)
    with pytest.raises(RateLimited):
        database.run(lambda s: sign_in_by_link(s, "rstl_guess", audit=FROM))
    signed_in(database, operator)


def test_sign_in_is_audited_without_secrets(
    database: TestDatabase, tenant: Tenant, operator: Member
) -> None:
    token = signed_in(database, operator)
    secret = link(database, operator)
    database.run(lambda s: consume_link(s, secret))
    database.run(lambda s: sign_in_by_link(s, secret, audit=FROM))
    database.run(lambda s: end_session(s, token, audit=FROM))
    entries = database.run(lambda s: list_entries(s, tenant.id, limit=50)).items
    audited = [(e.action, e.outcome, e.actor_kind) for e in reversed(entries)][-6:]
    assert audited == [
        ("member.invite", "done", "application"),
        ("link.create", "done", "application"),
        ("session.begin", "done", "member"),
        ("link.create", "done", "application"),
        ("signin.refuse", "refused", "client"),
        ("session.end", "done", "member"),
    ]
    assert not any(text in repr(entries) for text in (secret, token))


def test_passkey_cannot_start_a_session_with_an_identity_provider(
    database: TestDatabase, operator: Member, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database.context, "has_identity_provider", True)
    with pytest.raises(PermissionDenied, match="identity provider"):
        database.run(lambda s: begin_session(s, operator, method=LoginMethod.PASSKEY))
