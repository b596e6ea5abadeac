"""Race passkey sign-ins and registrations against replays and recoveries."""

from __future__ import annotations

from dataclasses import dataclass

import pytest
from sqlalchemy.orm import Session

from restante.audit.entries import IN_PROCESS
from restante.errors import NotFound
from restante.members.accounts import create_member
from restante.members.links import create_link, sign_in_by_link
from restante.members.passkeys import PasskeyFailure, PasskeyResponse, list_passkeys
from restante.members.relying_party import RelyingParty
from restante.members.sessions import SignedIn, resume_session
from restante.models.members import LinkPurpose, Member, Role
from tests.blueprints.console.support.passkeys import ORIGIN, Authenticator
from tests.databases.races.players import Player
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant

pytestmark = pytest.mark.servers_only
PARTY = RelyingParty(ORIGIN, ["a-secret-key"])


@dataclass
class PasskeyOwner:
    """A signed-in member with one authenticator."""

    database: TestDatabase
    login: SignedIn
    cookie: str
    key: Authenticator

    def register(self, session: Session, key: Authenticator) -> PasskeyFailure | None:
        options = PARTY.start_registration(session, self.login.member, self.cookie)
        response = PasskeyResponse(key.create(options), self.cookie)
        return PARTY.register(session, self.login, response, name="Laptop", audit=IN_PROCESS)

    def answer_sign_in(self) -> PasskeyResponse:
        options = self.database.run(lambda s: PARTY.start_authentication(s, None, "visitor"))
        return PasskeyResponse(self.key.get(options), "visitor")


def use_link(session: Session, member: Member, purpose: LinkPurpose) -> str:
    cookie = sign_in_by_link(session, create_link(session, member, purpose), audit=IN_PROCESS)
    assert isinstance(cookie, str)
    return cookie


@pytest.fixture
def account(database: TestDatabase) -> PasskeyOwner:
    tenant = make_tenant(database)
    member = database.run(
        lambda s: create_member(s, tenant.id, email="ops@example.com", role=Role.OPERATOR)
    )
    cookie = database.run(lambda s: use_link(s, member, LinkPurpose.SIGN_IN))
    login = database.run(lambda s: resume_session(s, cookie))
    assert login is not None
    account = PasskeyOwner(database, login, cookie, Authenticator())
    assert database.run(lambda s: account.register(s, account.key)) is None
    return account


def start_recovery(database: TestDatabase, account: PasskeyOwner) -> Player:
    member = account.login.member
    return Player(database, lambda s: use_link(s, member, LinkPurpose.RECOVERY), holding=True)


def test_concurrent_replay_signs_in_once(database: TestDatabase, account: PasskeyOwner) -> None:
    response = account.answer_sign_in()
    first = Player(database, lambda s: PARTY.sign_in(s, response, audit=IN_PROCESS), holding=True)
    second = Player(database, lambda s: PARTY.sign_in(s, response, audit=IN_PROCESS))
    second.wait_until_blocked()
    assert not isinstance(first.commit(), PasskeyFailure)
    assert second.answer() is PasskeyFailure.CHALLENGE


def test_sign_in_during_a_recovery_is_refused(
    database: TestDatabase, account: PasskeyOwner
) -> None:
    response = account.answer_sign_in()
    recovery = start_recovery(database, account)
    sign_in = Player(database, lambda s: PARTY.sign_in(s, response, audit=IN_PROCESS))
    sign_in.wait_until_blocked()
    recovery.commit()
    assert sign_in.answer() is PasskeyFailure.UNKNOWN


def test_registration_during_a_recovery_leaves_no_passkey(
    database: TestDatabase, account: PasskeyOwner
) -> None:
    recovery = start_recovery(database, account)
    registration = Player(database, lambda s: account.register(s, Authenticator()))
    registration.wait_until_blocked()
    recovery.commit()
    with pytest.raises(NotFound):
        registration.answer()
    assert database.run(lambda s: list_passkeys(s, account.login.member)) == []
