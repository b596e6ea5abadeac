"""Events that wait for answers give the background jobs nothing to do."""

from __future__ import annotations

import re

import pytest

from tests.databases.races.verbs import asking
from tests.support.databases.statements import collect_statements
from tests.support.factories import AgentInbox, Tenant, pass_time
from tests.support.jobs import make_job

JOBS = ("timers", "retention", "cleanup")
EVENT_WRITE = re.compile(r"(UPDATE|INTO|DELETE FROM) restante_(agent_inbox|event_|\w+_entry)")


def start_waits(inbox: AgentInbox, expert: AgentInbox, count: int) -> None:
    inbox.publish_many([inbox.publication() for _ in range(count)])
    for event in inbox.take(limit=count, lease_seconds=3600):
        inbox.run(asking(inbox, event, expert))


@pytest.mark.long_simulation(reason="simulates 1,000 waits for a week")
def test_thousand_waits_cost_no_more_statements_than_one_for_a_week(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    expert, jobs = tenant.agent(), [make_job(name, inbox.database) for name in JOBS]

    def idle(hours: int) -> list[str]:
        pass_time(inbox.database, hours * 3600)
        with collect_statements(inbox.database.engine) as statements:
            for job in jobs:
                job.run_once()
        return statements

    start_waits(inbox, expert, 1)
    baseline = len(idle(1))
    start_waits(inbox, expert, 999)
    for _ in range(55):
        statements = idle(3)
        assert 0 < len(statements) <= baseline
        assert not any(map(EVENT_WRITE.search, statements))
    assert inbox.take() == []
    assert any(map(EVENT_WRITE.search, idle(4)))
    idle(0)  # One pass runs at most 600 timers of an inbox.
    assert [e.json["answer"]["status"] for e in inbox.take(limit=1000)] == ["expired"] * 1000
