"""Test the sweep that finds which inboxes have work."""

from __future__ import annotations

import pytest

from restante.ids import new_id
from restante.notifications.tailer import SWEEP_BATCH_SIZE, SweepResult, sweep_inboxes
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.statements import collect_statements
from tests.support.factories import AgentInbox, Tenant, pass_time

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]


def sweep_result(inbox: AgentInbox, slug: str = "p") -> SweepResult | None:
    pair = (inbox.id, inbox.tenant.projects[slug].id)
    return inbox.run(lambda session: sweep_inboxes(session, {pair})).get(pair)


def test_empty_inbox_has_no_work(inbox: AgentInbox) -> None:
    assert sweep_result(inbox) == SweepResult(0, has_work=False)


def test_claimable_event_is_work_in_its_project_until_claimed(inbox: AgentInbox) -> None:
    inbox.publish()
    assert sweep_result(inbox) == SweepResult(1, has_work=True)
    assert sweep_result(inbox, "q") == SweepResult(1, has_work=False)
    event = inbox.take_one(lease_seconds=60)
    assert sweep_result(inbox) == SweepResult(1, has_work=False)
    inbox.release(event)
    assert sweep_result(inbox) == SweepResult(1, has_work=True)


def test_overdue_timer_counts_as_work(inbox: AgentInbox) -> None:
    inbox.publish()
    inbox.take_one(lease_seconds=10)
    pass_time(inbox.database, 9)
    assert sweep_result(inbox) == SweepResult(1, has_work=False)
    pass_time(inbox.database, 2)
    assert sweep_result(inbox) == SweepResult(1, has_work=True)


def test_scheduled_event_counts_as_work_once_due(inbox: AgentInbox) -> None:
    inbox.publish(delay_seconds=60.0)
    assert sweep_result(inbox) == SweepResult(0, has_work=False)
    pass_time(inbox.database, 61)
    assert sweep_result(inbox) == SweepResult(0, has_work=True)
    assert sweep_result(inbox, "q") == SweepResult(0, has_work=False)


def test_key_blocked_and_expiring_events_are_not_work(inbox: AgentInbox) -> None:
    inbox.publish_many([inbox.publication(ordering_key="k") for _ in range(2)])
    inbox.take_one(lease_seconds=600)
    assert sweep_result(inbox) == SweepResult(2, has_work=False)


@pytest.mark.parametrize(
    "count", [1, 9, SWEEP_BATCH_SIZE, SWEEP_BATCH_SIZE + 1, 2 * SWEEP_BATCH_SIZE + 50]
)
def test_inboxes_are_swept_in_batches(
    tenant: Tenant, inbox: AgentInbox, database: TestDatabase, count: int
) -> None:
    p, q = tenant.projects["p"].id, tenant.projects["q"].id
    other = tenant.agent()
    other.publish(project="q")
    pairs = {(new_id(), p) for _ in range(count)} | {(inbox.id, p), (other.id, q), (other.id, p)}
    with collect_statements(database.engine) as sent:
        found = database.run(lambda session: sweep_inboxes(session, pairs))
    statements = [statement for statement in sent if "restante_agent_inbox" in statement]
    assert found == {
        (inbox.id, p): SweepResult(0, has_work=False),
        (other.id, q): SweepResult(1, has_work=True),
        (other.id, p): SweepResult(1, has_work=False),
    }
    assert len(statements) == -(-len(pairs) // SWEEP_BATCH_SIZE)
