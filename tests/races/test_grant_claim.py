"""Removing a grant or revoking a credential races with a request."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest
from sqlalchemy import delete, insert, update

from restante.auth.access_tokens import Claims
from restante.auth.authenticator import Authenticator
from restante.auth.server_keys import TokenKeys
from restante.auth.signatures.signing_keys import SigningKeys
from restante.errors import InsufficientScope, NotFound, Unauthenticated
from restante.lifecycle import State
from restante.permissions.principal import Principal, PrincipalKind
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now
from restante.storage.ids import new_id
from restante.storage.tables.accounts import credential, granted_scope
from testkit.factories import Event, Mailbox, pass_time
from tests.races.players import Player
from tests.races.verbs import Work, claiming, ids

pytestmark = pytest.mark.servers_only


@dataclass
class Bearer:
    """An agent that is authenticated again for each request."""

    mail: Mailbox
    credential_id: bytes = field(default_factory=new_id)

    def __post_init__(self) -> None:
        now = self.mail.run(database_now)
        row = {
            "credential_id": self.credential_id,
            "principal_id": self.mail.id,
            "kind": "client_secret",
            "created_at": now,
        }
        self.mail.run(lambda s: s.execute(insert(credential), row))
        keys = TokenKeys("http://localhost", ["k" * 43])
        self.authority = Authenticator(self.mail.database, keys, SigningKeys(["k" * 43]))

    def now(self) -> Principal:
        return self.authority.load_caller(
            Claims(
                token_id="t",
                kid="",
                principal_id=self.mail.id,
                kind=PrincipalKind.AGENT,
                credential_id=self.credential_id,
                scopes=self.mail.agent.scopes,
                issued_at=0,
                expires_at=2**40,
            )
        ).principal

    def inbox(self) -> Mailbox:
        return replace(self.mail, agent=self.now())


def withdrawing(mail: Mailbox, verb: ScopeAction = ScopeAction.CLAIM) -> Work:
    gone = delete(granted_scope).where(
        granted_scope.c.principal_id == mail.id, granted_scope.c.scope.like(f"%:{verb}")
    )
    return lambda session: session.execute(gone)


@pytest.fixture
def bearer(mail: Mailbox) -> Bearer:
    return Bearer(mail)


def test_committed_grant_removal_applies_at_once(mail: Mailbox, bearer: Bearer) -> None:
    mail.publish()
    remover = Player(mail.database, withdrawing(mail), holding=True)
    assert bearer.now().allowed_projects(ScopeAction.CLAIM)
    remover.commit()
    with pytest.raises(InsufficientScope):
        bearer.inbox().claim()
    assert bearer.now().allowed_projects(ScopeAction.READ)
    assert mail.row(Event.of(mail.page().events[0]).id).claim_generation == 0


def test_rolled_back_grant_removal_has_no_effect(mail: Mailbox, bearer: Bearer) -> None:
    mail.publish()
    remover = Player(mail.database, withdrawing(mail), holding=True)
    remover.roll_back()
    assert len(bearer.inbox().take()) == 1


def test_lease_outlives_grant_removal_but_cannot_be_acked(mail: Mailbox, bearer: Bearer) -> None:
    event_id = mail.publish(backoff=(0.0, 0.0)).event_id
    inbox = bearer.inbox()
    claimer = Player(mail.database, claiming(inbox, lease_seconds=10), holding=True)
    mail.run(withdrawing(inbox))
    assert ids(claimer.commit()) == [event_id]
    with pytest.raises(InsufficientScope):
        bearer.inbox().ack(Event(event_id, 1, {}))
    narrowed = mail.only("q")
    with pytest.raises(NotFound):
        narrowed.ack(Event(event_id, 1, {}))
    assert mail.state(event_id) is State.CLAIMED
    pass_time(mail.database, 10)
    mail.run_due()
    assert mail.state(event_id) is State.CLAIMABLE


@pytest.mark.parametrize("end", ["commits", "rolls back"])
def test_revocation_affects_only_requests_after_its_commit(
    mail: Mailbox, bearer: Bearer, end: str
) -> None:
    mail.publish()
    now = mail.run(database_now)
    revoke = update(credential).values(revoked_at=now)
    assert bearer.now()
    revoker = Player(mail.database, lambda s: s.execute(revoke), holding=True)
    assert bearer.now()
    if end == "rolls back":
        revoker.roll_back()
        assert len(bearer.inbox().take()) == 1
        return
    claimer = Player(mail.database, claiming(bearer.inbox()), holding=True)
    revoker.commit()
    with pytest.raises(Unauthenticated):
        bearer.now()
    # A request that was authenticated before the revocation still completes.
    assert len(claimer.commit().events) == 1
