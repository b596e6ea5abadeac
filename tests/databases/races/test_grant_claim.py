"""Removing a grant or revoking a credential races with a request."""

from __future__ import annotations

from dataclasses import dataclass, field, replace

import pytest
from sqlalchemy import delete, insert, update

from restante.auth.access_tokens import Claims
from restante.auth.authenticator import Authenticator
from restante.auth.server_keys import TokenKeys
from restante.errors import InsufficientScope, NotFound, Unauthenticated
from restante.ids import new_id
from restante.lifecycle import State
from restante.models.accounts import GrantedScope, PrincipalKind
from restante.models.auth import Credential
from restante.permissions.principal import Principal
from restante.permissions.scopes import ScopeAction
from restante.storage.clock import database_now
from tests.databases.races.players import Player
from tests.databases.races.verbs import Work, claiming, ids
from tests.support.factories import AgentInbox, Event, pass_time

pytestmark = pytest.mark.servers_only


@dataclass
class Bearer:
    """An agent that is authenticated again for each request."""

    inbox: AgentInbox
    credential_id: bytes = field(default_factory=new_id)

    def __post_init__(self) -> None:
        now = self.inbox.run(database_now)
        row = {
            "credential_id": self.credential_id,
            "principal_id": self.inbox.id,
            "kind": "client_secret",
            "created_at": now,
        }
        self.inbox.run(lambda s: s.execute(insert(Credential), row))
        keys = TokenKeys("http://localhost", ["k" * 43])
        self.kid, _ = self.inbox.run(lambda s: keys.keys.get_active_key(s, now))
        self.authority = Authenticator(self.inbox.database, keys)

    def now(self) -> Principal:
        return self.authority.load_caller(
            Claims(
                token_id="t",
                kid=self.kid,
                principal_id=self.inbox.id,
                kind=PrincipalKind.AGENT,
                credential_id=self.credential_id,
                scopes=self.inbox.agent.scopes,
                issued_at=0,
                expires_at=2**40,
            )
        ).principal

    def authenticate(self) -> AgentInbox:
        return replace(self.inbox, agent=self.now())


def withdrawing(inbox: AgentInbox, verb: ScopeAction = ScopeAction.CLAIM) -> Work:
    gone = delete(GrantedScope).where(
        GrantedScope.principal_id == inbox.id, GrantedScope.scope.like(f"%:{verb}")
    )
    return lambda session: session.execute(gone)


@pytest.fixture
def bearer(inbox: AgentInbox) -> Bearer:
    return Bearer(inbox)


def test_committed_grant_removal_applies_at_once(inbox: AgentInbox, bearer: Bearer) -> None:
    inbox.publish()
    remover = Player(inbox.database, withdrawing(inbox), holding=True)
    assert bearer.now().allowed_projects(ScopeAction.CLAIM)
    remover.commit()
    with pytest.raises(InsufficientScope):
        bearer.authenticate().claim()
    assert bearer.now().allowed_projects(ScopeAction.READ)
    assert inbox.row(Event.of(inbox.page().events[0]).id).claim_generation == 0


def test_rolled_back_grant_removal_has_no_effect(inbox: AgentInbox, bearer: Bearer) -> None:
    inbox.publish()
    remover = Player(inbox.database, withdrawing(inbox), holding=True)
    remover.roll_back()
    assert len(bearer.authenticate().take()) == 1


def test_lease_outlives_grant_removal_but_cannot_be_acked(
    inbox: AgentInbox, bearer: Bearer
) -> None:
    event_id = inbox.publish(backoff=(0.0, 0.0)).event_id
    recipient = bearer.authenticate()
    claimer = Player(inbox.database, claiming(recipient, lease_seconds=10), holding=True)
    inbox.run(withdrawing(recipient))
    assert ids(claimer.commit()) == [event_id]
    with pytest.raises(InsufficientScope):
        bearer.authenticate().ack(Event(event_id, 1, {}))
    narrowed = inbox.only("q")
    with pytest.raises(NotFound):
        narrowed.ack(Event(event_id, 1, {}))
    assert inbox.state(event_id) is State.CLAIMED
    pass_time(inbox.database, 10)
    inbox.run_due()
    assert inbox.state(event_id) is State.CLAIMABLE


@pytest.mark.parametrize("end", ["commits", "rolls back"])
def test_revocation_affects_only_requests_after_its_commit(
    inbox: AgentInbox, bearer: Bearer, end: str
) -> None:
    inbox.publish()
    now = inbox.run(database_now)
    revoke = update(Credential).values(revoked_at=now)
    assert bearer.now()
    revoker = Player(inbox.database, lambda s: s.execute(revoke), holding=True)
    assert bearer.now()
    if end == "rolls back":
        revoker.roll_back()
        assert len(bearer.authenticate().take()) == 1
        return
    claimer = Player(inbox.database, claiming(bearer.authenticate()), holding=True)
    revoker.commit()
    with pytest.raises(Unauthenticated):
        bearer.now()
    # A request that was authenticated before the revocation still completes.
    assert len(claimer.commit().events) == 1
