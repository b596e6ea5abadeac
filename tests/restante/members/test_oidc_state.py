"""Test OIDC login state, identity binding and sessions."""

from __future__ import annotations

from datetime import timedelta

import pytest
from sqlalchemy import select

from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.crypto import Encryptor
from restante.ids import Prefix, encode_id
from restante.members.accounts import create_member
from restante.members.oidc_claims import OidcIdentity
from restante.members.oidc_settings import GroupMapping, TenantRole
from restante.members.oidc_state import (
    InvalidState,
    LoginSecrets,
    LoginState,
    consume_login_state,
    create_login_state,
)
from restante.members.oidc_users import (
    LoginFailed,
    LoginSucceeded,
    UnknownUserReason,
    resolve_by_groups,
    resolve_by_invitation,
    sign_in_identity,
)
from restante.members.sessions import resume_session
from restante.models.members import Member, OidcTransaction, Role
from tests.databases.races.players import Player
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import Tenant
from tests.support.serving import SECRET_KEY

EMAIL = "ops@example.com"
FROM = AuditContext(Actor(ActorKind.CLIENT), "192.0.2.7", "request-1")
BROWSER = "a-visitors-cookie"
SEALER = Encryptor([SECRET_KEY], "sign-ins through a provider")
PERSON = OidcIdentity("https://id.example.com", "subject-1", EMAIL, email_verified=True)


def start_login(database: TestDatabase, session_id: bytes | None = None) -> LoginSecrets:
    return database.run(
        lambda s: create_login_state(
            s, SEALER, browser=BROWSER, return_path="/account", session_id=session_id
        )
    )


def finish_login(
    database: TestDatabase, state: str, browser: str | None = BROWSER
) -> LoginState | InvalidState:
    return database.run(lambda s: consume_login_state(s, SEALER, state=state, browser=browser))


def invited(database: TestDatabase, tenant: Tenant, role: Role = Role.OPERATOR) -> Member:
    return database.run(lambda s: create_member(s, tenant.id, email=EMAIL, role=role))


def test_login_state_is_single_use_browser_bound_and_expires(database: TestDatabase) -> None:
    ticket = start_login(database)
    assert finish_login(database, ticket.state, "another") is InvalidState.OTHER_BROWSER
    assert finish_login(database, ticket.state, None) is InvalidState.OTHER_BROWSER
    found = finish_login(database, ticket.state)
    assert isinstance(found, LoginState)
    assert (found.verifier, found.return_path) == (ticket.verifier, "/account")
    assert finish_login(database, ticket.state) is InvalidState.EXPIRED
    assert finish_login(database, "never given") is InvalidState.EXPIRED
    late = start_login(database)
    database.clock_offset += timedelta(minutes=10, seconds=1)
    assert finish_login(database, late.state) is InvalidState.EXPIRED


def test_stored_login_state_contains_no_usable_secret(database: TestDatabase) -> None:
    ticket = start_login(database)
    row = database.run(lambda s: s.execute(select(OidcTransaction.__table__)).one())
    stored = b"".join(value for value in row if isinstance(value, bytes))
    for secret in (ticket.state, ticket.nonce, ticket.verifier, BROWSER):
        assert secret.encode() not in stored
    other = Encryptor(["another-secret-key-that-is-long-enough"], "sign-ins through a provider")
    lost = database.run(
        lambda s: consume_login_state(s, other, state=ticket.state, browser=BROWSER)
    )
    assert lost is InvalidState.EXPIRED


@pytest.mark.servers_only
def test_concurrent_callbacks_consume_state_once(database: TestDatabase) -> None:
    ticket = start_login(database)

    def arrive(session: object) -> LoginState | InvalidState:
        return consume_login_state(session, SEALER, state=ticket.state, browser=BROWSER)

    first = Player(database, arrive, holding=True)
    second = Player(database, arrive)
    second.wait_until_blocked()
    assert isinstance(first.commit(), LoginState)
    assert second.answer() is InvalidState.EXPIRED


def test_invitation_binds_once_to_one_identity(database: TestDatabase, tenant: Tenant) -> None:
    who = invited(database, tenant)
    found = database.run(lambda s: resolve_by_invitation(s, PERSON, FROM))
    assert isinstance(found, list)
    assert [item.id for item in found] == [who.id]
    heir = OidcIdentity(PERSON.issuer, "subject-2", EMAIL, email_verified=True)
    assert database.run(lambda s: resolve_by_invitation(s, heir, FROM)) is UnknownUserReason.TAKEN
    elsewhere = OidcIdentity("https://other.example.com", "subject-1", EMAIL, email_verified=True)
    assert (
        database.run(lambda s: resolve_by_invitation(s, elsewhere, FROM)) is UnknownUserReason.TAKEN
    )
    later = OidcIdentity(PERSON.issuer, PERSON.subject)
    assert isinstance(database.run(lambda s: resolve_by_invitation(s, later, FROM)), list)


def test_bound_identity_cannot_take_second_invitation(
    database: TestDatabase, tenant: Tenant
) -> None:
    """The user's email at the provider has changed to that of another invitation."""
    who = invited(database, tenant)
    database.run(lambda s: resolve_by_invitation(s, PERSON, FROM))
    database.run(
        lambda s: create_member(s, tenant.id, email="new@example.com", role=Role.TENANT_ADMIN)
    )
    moved = OidcIdentity(PERSON.issuer, PERSON.subject, "new@example.com", email_verified=True)
    found = database.run(lambda s: resolve_by_invitation(s, moved, FROM))
    assert isinstance(found, list)
    assert [item.id for item in found] == [who.id]


@pytest.mark.servers_only
def test_concurrent_identities_with_same_email_bind_once(
    database: TestDatabase, tenant: Tenant
) -> None:
    invited(database, tenant)
    heir = OidcIdentity(PERSON.issuer, "subject-2", EMAIL, email_verified=True)
    first = Player(database, lambda s: resolve_by_invitation(s, PERSON, FROM), holding=True)
    second = Player(database, lambda s: resolve_by_invitation(s, heir, FROM))
    second.wait_until_blocked()
    assert isinstance(first.commit(), list)
    assert second.answer() is UnknownUserReason.TAKEN


def test_login_replaces_the_previous_session(database: TestDatabase, tenant: Tenant) -> None:
    who = invited(database, tenant)

    def enter(session: object, before: str | None) -> LoginSucceeded | LoginFailed:
        return sign_in_identity(
            session,
            PERSON,
            groups=None,
            return_path="/account",
            audit=FROM,
            replaces=before,
            authenticated_ago=timedelta(0),
        )

    first = database.run(lambda s: enter(s, None))
    assert isinstance(first, LoginSucceeded)
    second = database.run(lambda s: enter(s, first.token))
    assert isinstance(second, LoginSucceeded)
    assert database.run(lambda s: resume_session(s, first.token)) is None
    found = database.run(lambda s: resume_session(s, second.token))
    assert found is not None
    assert (found.member.id, found.method.value, found.in_sudo_mode) == (who.id, "oidc", True)
    database.clock_offset += timedelta(minutes=10, seconds=1)
    found = database.run(lambda s: resume_session(s, second.token))
    assert found is not None
    assert not found.in_sudo_mode


def test_groups_create_update_and_lock_out_members(database: TestDatabase, tenant: Tenant) -> None:
    named = encode_id(Prefix.TENANT, tenant.id)
    groups = GroupMapping(
        "groups",
        {
            "ops": (TenantRole(named, Role.OPERATOR),),
            "owners": (TenantRole(named, Role.TENANT_ADMIN),),
        },
    )

    def come(*names: str) -> list[Member] | UnknownUserReason:
        person = OidcIdentity(
            PERSON.issuer, "s", EMAIL, email_verified=True, groups=frozenset(names)
        )
        return database.run(lambda s: resolve_by_groups(s, person, groups, FROM))

    created = come("ops")
    assert isinstance(created, list)
    assert [item.role for item in created] == [Role.OPERATOR]
    changed = come("ops", "owners")
    assert isinstance(changed, list)
    assert [(item.id, item.role) for item in changed] == [(created[0].id, Role.TENANT_ADMIN)]
    assert come("others") is UnknownUserReason.NO_GROUP
    count = database.run(lambda s: len(s.execute(select(Member.__table__)).all()))
    assert count == 1
