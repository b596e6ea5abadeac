"""Tests that `restante db restored` invalidates all single-use credentials."""

from __future__ import annotations

from typing import Any

from sqlalchemy import func, insert, select

from restante.audit.entries import IN_PROCESS
from restante.auth.oauth.device_flow import DevicePollError
from restante.auth.oauth.refresh_tokens import LoginGrant
from restante.ids import new_id
from restante.members.accounts import create_member
from restante.members.links import (
    LinkRejected,
    LinkRejectionReason,
    consume_link,
    create_link,
    sign_in_by_link,
)
from restante.members.sessions import resume_session
from restante.models.members import LinkPurpose, Member, OidcTransaction, Role
from restante.models.notifications import SubscribeTicket
from restante.operations.restore import EndedLogins, end_logins
from restante.storage.clock import database_now
from tests.blueprints.oauth.login_helpers import Login
from tests.blueprints.support.tokens import read_inbox


def test_restore_ends_logins_and_refresh_tokens(login: Login) -> None:
    begun = login.log_in()
    old, newest = begun.refresh_token, login.child(begun.refresh_token)
    assert end_logins(login.world.state.database).logins == 1
    for token in (newest, old):
        assert login.refresh(token) is None
    assert login.audited("refresh.reuse") == 0  # not reported as token theft
    assert end_logins(login.world.state.database) == EndedLogins(0, 0)
    assert isinstance(login.log_in(), LoginGrant)


def test_restore_keeps_client_secrets_valid(login: Login) -> None:
    token = login.bob.signed_in().token
    end_logins(login.world.state.database)
    assert read_inbox(login.world, token).status_code == 200
    assert login.bob.signed_in().token


def test_restore_invalidates_pending_and_approved_device_codes(login: Login) -> None:
    waits, approved = login.start(), login.start()
    assert login.approve(approved.user_code)
    end_logins(login.world.state.database)
    assert login.approve(waits.user_code) is None
    for started in (waits, approved):
        assert login.poll(started.device_code) is DevicePollError.INVALID


def test_restore_ends_member_sessions_and_sign_in_links(login: Login) -> None:
    who: Member = login.run(
        lambda s: create_member(
            s, login.member.tenant_id, email="ops@example.com", role=Role.TENANT_ADMIN
        )
    )
    used, link = (login.run(lambda s: create_link(s, who, LinkPurpose.SIGN_IN)) for _ in range(2))
    cookie = login.run(lambda s: sign_in_by_link(s, used, audit=IN_PROCESS))
    assert login.run(lambda s: resume_session(s, cookie))
    assert end_logins(login.world.state.database).sessions == 1
    assert login.run(lambda s: resume_session(s, cookie)) is None
    refused = login.run(lambda s: consume_link(s, link))
    assert isinstance(refused, LinkRejected)
    assert refused.reason is LinkRejectionReason.SPENT


def test_restore_deletes_stream_tickets_and_oidc_transactions(login: Login) -> None:
    def fill(session: Any) -> None:
        now = database_now(session)
        session.execute(
            insert(SubscribeTicket).values(
                ticket_hash=bytes(32),
                recipient_id=login.principal_id,
                credential_id=new_id(),
                token_id="t",
                kid="k",
                scopes="",
                issued_at=0,
                token_expires_at=0,
                expires_at=now,
            )
        )
        session.execute(
            insert(OidcTransaction).values(
                state_hash=bytes(32),
                browser_hash=bytes(32),
                nonce_hash=bytes(32),
                verifier_encrypted=b"",
                return_path="/account",
                created_at=now,
                expires_at=now,
            )
        )

    login.run(fill)
    end_logins(login.world.state.database)
    for table in (SubscribeTicket.__table__, OidcTransaction.__table__):
        counted = select(func.count()).select_from(table)
        assert login.run(lambda s, c=counted: s.execute(c).scalar()) == 0
