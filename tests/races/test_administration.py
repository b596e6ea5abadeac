"""Administrative changes race with each other and with claims."""

from __future__ import annotations

from typing import Any

import pytest
from sqlalchemy import select

from restante.accounts.agents import pause_agent
from restante.accounts.clients import ClientStatus, find_client, set_status
from restante.accounts.grants import get_grants, replace_grants
from restante.accounts.operators import Administrator
from restante.audit.entries import IN_PROCESS
from restante.auth.credentials import add_secret
from restante.errors import NotFound, TooManyKeys
from restante.lifecycle import State
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Role
from restante.storage.tables.accounts import granted_scope
from testkit.factories import Mailbox, Tenant
from tests.races.players import Player, at_once
from tests.races.verbs import Work, claiming, ids

pytestmark = pytest.mark.servers_only
AGENT = PrincipalKind.AGENT
SIDES = (["agent:p:read", "agent:p:claim"], ["agent:q:publish", "agent:q:read"])


@pytest.fixture
def who(tenant: Tenant) -> Administrator:
    return Administrator(tenant.id, IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)


def replacing(who: Administrator, mail: Mailbox, grants: list[str]) -> Work:
    return lambda session: replace_grants(session, who, mail.agent.public_id, grants)


def setting(who: Administrator, mail: Mailbox, status: ClientStatus) -> Work:
    return lambda session: set_status(session, who, AGENT, mail.agent.public_id, status)


def granted(mail: Mailbox) -> list[str]:
    query = select(granted_scope.c.scope).where(granted_scope.c.principal_id == mail.id)
    return sorted(mail.run(lambda s: s.execute(query).scalars().all()))


def status(mail: Mailbox) -> ClientStatus:
    found = mail.run(lambda s: find_client(s, mail.tenant.id, AGENT, mail.agent.public_id))
    return found.status


@pytest.mark.parametrize("first", [0, 1])
def test_second_grant_replacement_waits_and_wins(
    mail: Mailbox, who: Administrator, first: int
) -> None:
    one = Player(mail.database, replacing(who, mail, SIDES[first]), holding=True)
    other = Player(mail.database, replacing(who, mail, SIDES[1 - first]))
    other.wait_until_blocked()
    assert one.commit() == sorted(SIDES[first])
    assert other.answer() == sorted(SIDES[1 - first])
    assert granted(mail) == sorted(SIDES[1 - first])


def test_concurrent_grant_replacements_never_mix(mail: Mailbox, who: Administrator) -> None:
    works: list[Any] = [replacing(who, mail, SIDES[n % 2]) for n in range(6)]
    assert at_once(mail.database, works) == [sorted(SIDES[n % 2]) for n in range(6)]
    assert granted(mail) in [sorted(side) for side in SIDES]


def test_granting_after_agent_removal_fails(mail: Mailbox, who: Administrator) -> None:
    remover = Player(mail.database, setting(who, mail, ClientStatus.REMOVED), holding=True)
    granter = Player(mail.database, replacing(who, mail, SIDES[0]))
    granter.wait_until_blocked()
    remover.commit()
    with pytest.raises(NotFound):
        granter.answer()
    assert granted(mail) == []


def test_agent_removal_deletes_concurrently_added_grants(mail: Mailbox, who: Administrator) -> None:
    granter = Player(mail.database, replacing(who, mail, SIDES[0]), holding=True)
    remover = Player(mail.database, setting(who, mail, ClientStatus.REMOVED))
    remover.wait_until_blocked()
    granter.commit()
    remover.answer()
    assert (granted(mail), status(mail)) == ([], ClientStatus.REMOVED)


@pytest.mark.parametrize("first", ["claim", "disable"])
def test_disabling_and_claiming_do_not_block_each_other(
    mail: Mailbox, who: Administrator, first: str
) -> None:
    event_id = mail.publish().event_id
    works: dict[str, Work] = {
        "claim": claiming(mail),
        "disable": setting(who, mail, ClientStatus.DISABLED),
    }
    holder = Player(mail.database, works.pop(first), holding=True)
    (second,) = works.values()
    answers = [Player(mail.database, second).answer(), holder.commit()]
    claimed = answers[first == "claim"]
    assert ids(claimed) == [event_id]
    assert (mail.state(event_id), status(mail)) == (State.CLAIMED, ClientStatus.DISABLED)


def test_pause_stops_claims_once_committed(mail: Mailbox, who: Administrator) -> None:
    mail.publish()
    pausing = Player(
        mail.database, lambda s: pause_agent(s, who, mail.agent.public_id), holding=True
    )
    assert len(mail.take(limit=1)) == 1
    mail.publish()
    pausing.commit()
    assert (mail.claim().reason, len(mail.claim().events)) == ("paused", 0)


def test_adding_a_secret_waits_for_a_grant_change(
    mail: Mailbox, tenant: Tenant, who: Administrator
) -> None:
    """The permission check for a new secret must see grants that are being added."""
    mail.run(replacing(who, mail, []))
    granter = Player(mail.database, replacing(who, mail, SIDES[0]), holding=True)
    seen: list[int] = []

    def making(session: Any) -> None:
        add_secret(session, who, AGENT, mail.agent.public_id)
        seen.append(len(get_grants(session, mail.id)))

    maker = Player(mail.database, making)
    maker.wait_until_blocked()
    granter.commit()
    maker.answer()
    assert seen == [2]


def test_concurrent_requests_cannot_exceed_two_secrets(mail: Mailbox, who: Administrator) -> None:
    works: list[Any] = [lambda s: add_secret(s, who, AGENT, mail.agent.public_id)] * 4
    outcomes = at_once(mail.database, works)
    assert sum(isinstance(outcome, TooManyKeys) for outcome in outcomes) == 2
