"""Administrative changes race with each other and with claims."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import select

from restante.accounts import caps
from restante.accounts.admin import AdminCaller
from restante.accounts.agents import pause_agent
from restante.accounts.clients import get_client
from restante.accounts.grants import get_grants, replace_grants
from restante.accounts.projects import change_project
from restante.audit.entries import IN_PROCESS
from restante.auth.credentials import add_secret
from restante.coordination.rooms import create_room
from restante.errors import NotFound, TooManyKeys
from restante.lifecycle import State
from restante.models.accounts import ClientStatus, GrantedScope, PrincipalKind
from restante.models.members import Role
from restante.operations.offboarding import set_status
from tests.databases.races.players import Player, at_once, stop_after
from tests.databases.races.verbs import Work, claiming, ids
from tests.support.factories import AgentInbox, Tenant

pytestmark = pytest.mark.servers_only
AGENT = PrincipalKind.AGENT
SIDES = (["agent:p:read", "agent:p:claim"], ["agent:q:publish", "agent:q:read"])


@pytest.fixture
def administrator(tenant: Tenant) -> AdminCaller:
    return AdminCaller(tenant.id, IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)


def replacing(administrator: AdminCaller, inbox: AgentInbox, grants: list[str]) -> Work:
    return lambda session: replace_grants(session, administrator, inbox.agent.public_id, grants)


def setting(administrator: AdminCaller, inbox: AgentInbox, status: ClientStatus) -> Work:
    return lambda session: set_status(session, administrator, AGENT, inbox.agent.public_id, status)


def granted(inbox: AgentInbox) -> list[str]:
    query = select(GrantedScope.scope).where(GrantedScope.principal_id == inbox.id)
    return sorted(inbox.run(lambda s: s.execute(query).scalars().all()))


def status(inbox: AgentInbox) -> ClientStatus:
    found = inbox.run(lambda s: get_client(s, inbox.tenant.id, AGENT, inbox.agent.public_id))
    return found.status


@pytest.mark.parametrize("first", [0, 1])
def test_second_grant_replacement_waits_and_wins(
    inbox: AgentInbox, administrator: AdminCaller, first: int
) -> None:
    one = Player(inbox.database, replacing(administrator, inbox, SIDES[first]), holding=True)
    other = Player(inbox.database, replacing(administrator, inbox, SIDES[1 - first]))
    other.wait_until_blocked()
    assert one.commit() == sorted(SIDES[first])
    assert other.answer() == sorted(SIDES[1 - first])
    assert granted(inbox) == sorted(SIDES[1 - first])


def test_concurrent_grant_replacements_never_mix(
    inbox: AgentInbox, administrator: AdminCaller
) -> None:
    works: list[Any] = [replacing(administrator, inbox, SIDES[n % 2]) for n in range(6)]
    assert at_once(inbox.database, works) == [sorted(SIDES[n % 2]) for n in range(6)]
    assert granted(inbox) in [sorted(side) for side in SIDES]


def test_granting_after_agent_removal_fails(inbox: AgentInbox, administrator: AdminCaller) -> None:
    remover = Player(
        inbox.database, setting(administrator, inbox, ClientStatus.REMOVED), holding=True
    )
    granter = Player(inbox.database, replacing(administrator, inbox, SIDES[0]))
    granter.wait_until_blocked()
    remover.commit()
    with pytest.raises(NotFound):
        granter.answer()
    assert granted(inbox) == []


def test_agent_removal_deletes_concurrently_added_grants(
    inbox: AgentInbox, administrator: AdminCaller
) -> None:
    granter = Player(inbox.database, replacing(administrator, inbox, SIDES[0]), holding=True)
    remover = Player(inbox.database, setting(administrator, inbox, ClientStatus.REMOVED))
    remover.wait_until_blocked()
    granter.commit()
    remover.answer()
    assert (granted(inbox), status(inbox)) == ([], ClientStatus.REMOVED)


@pytest.mark.parametrize("first", ["claim", "disable"])
def test_disabling_and_claiming_do_not_block_each_other(
    inbox: AgentInbox, administrator: AdminCaller, first: str
) -> None:
    event_id = inbox.publish().event_id
    works: dict[str, Work] = {
        "claim": claiming(inbox),
        "disable": setting(administrator, inbox, ClientStatus.DISABLED),
    }
    holder = Player(inbox.database, works.pop(first), holding=True)
    (second,) = works.values()
    answers = [Player(inbox.database, second).answer(), holder.commit()]
    claimed = answers[first == "claim"]
    assert ids(claimed) == [event_id]
    assert (inbox.state(event_id), status(inbox)) == (State.CLAIMED, ClientStatus.DISABLED)


def test_pause_stops_claims_once_committed(inbox: AgentInbox, administrator: AdminCaller) -> None:
    inbox.publish()
    pausing = Player(
        inbox.database, lambda s: pause_agent(s, administrator, inbox.agent.public_id), holding=True
    )
    assert len(inbox.take(limit=1)) == 1
    inbox.publish()
    pausing.commit()
    assert (inbox.claim().reason, len(inbox.claim().events)) == ("paused", 0)


def test_adding_a_secret_waits_for_a_grant_change(
    inbox: AgentInbox, tenant: Tenant, administrator: AdminCaller
) -> None:
    """The permission check for a new secret must see grants that are being added."""
    inbox.run(replacing(administrator, inbox, []))
    granter = Player(inbox.database, replacing(administrator, inbox, SIDES[0]), holding=True)
    seen: list[int] = []

    def making(session: Any) -> None:
        add_secret(session, administrator, AGENT, inbox.agent.public_id)
        seen.append(len(get_grants(session, inbox.id)))

    maker = Player(inbox.database, making)
    maker.wait_until_blocked()
    granter.commit()
    maker.answer()
    assert seen == [2]


def test_concurrent_requests_cannot_exceed_two_secrets(
    inbox: AgentInbox, administrator: AdminCaller
) -> None:
    works: list[Any] = [lambda s: add_secret(s, administrator, AGENT, inbox.agent.public_id)] * 4
    outcomes = at_once(inbox.database, works)
    assert sum(isinstance(outcome, TooManyKeys) for outcome in outcomes) == 3  # It had one.


def test_project_change_does_not_deadlock_with_a_new_room(
    tenant: Tenant, administrator: AdminCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    with stop_after(monkeypatch, caps, "lock_tenant_row") as stop:
        creator = Player(
            tenant.database,
            lambda s: create_room(s, tenant.service, project="p", name="r", members=[]),
        )
        stop.wait_until_reached()
        changer = Player(
            tenant.database, lambda s: change_project(s, administrator, "p", {"max_hops": 7})
        )
        changer.wait_until_blocked()
    creator.answer()
    assert (changer.answer().max_hops, changer.tries, creator.tries) == (7, 1, 1)
