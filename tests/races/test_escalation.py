"""Escalation of unread events races with itself and with claims."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta

import pytest
from sqlalchemy import func, select

from restante.accounts.projects import EscalationPolicy
from restante.inbox.escalation import EscalationResult, escalate
from restante.session import Session
from restante.storage.tables.inbox import unread_escalation
from testkit.factories import AgentInbox, Tenant, pass_time
from tests.races.players import Player, at_once
from tests.races.verbs import claiming, ids

pytestmark = pytest.mark.servers_only


@pytest.mark.parametrize("to", ["agent", "operators"])
def test_concurrent_runs_escalate_each_event_once(tenant: Tenant, to: str) -> None:
    supervisor = tenant.agent()
    boxes = [tenant.agent() for _ in range(3)]
    project = tenant.projects["p"]
    recipient_id = supervisor.id if to == "agent" else None
    policy = EscalationPolicy(tenant.id, project.id, "p", timedelta(seconds=60), recipient_id)
    for inbox in boxes:
        inbox.publish_many([inbox.publication() for _ in range(5)])
    pass_time(tenant.database, 61)

    def work(inbox: AgentInbox) -> Callable[[Session], EscalationResult]:
        def tell(session: Session) -> EscalationResult:
            return escalate(session, policy, inbox.id)

        return tell

    outcomes = at_once(tenant.database, [work(inbox) for inbox in (*boxes, *boxes)])
    assert sum(outcome.events for outcome in outcomes) == 15
    counted = select(func.count()).select_from(unread_escalation)
    assert tenant.database.run(lambda s: s.execute(counted).scalar()) == 15
    assert supervisor.inbox_row().head == (15 if to == "agent" else 0)


def test_escalation_and_claims_do_not_block_each_other(tenant: Tenant, inbox: AgentInbox) -> None:
    policy = EscalationPolicy(tenant.id, tenant.projects["p"].id, "p", timedelta(seconds=60), None)
    events = [inbox.publish().event_id for _ in range(2)]
    pass_time(tenant.database, 61)
    claimer = Player(inbox.database, claiming(inbox, limit=1), holding=True)
    teller = Player(inbox.database, lambda s: escalate(s, policy, inbox.id), holding=True)
    second = Player(inbox.database, claiming(inbox, limit=1))
    assert ids(second.answer()) == [events[1]]
    assert teller.commit().events == 2
    assert ids(claimer.commit()) == [events[0]]
