"""Events that wait for answers give the background jobs nothing to do."""

from __future__ import annotations

import math
import re

import pytest

from restante.inbox.leasing.settle import Ack
from restante.notifications import tailer
from tests.databases.races.verbs import asking
from tests.support.databases.statements import collect_statements
from tests.support.factories import AgentInbox, Tenant, pass_time
from tests.support.jobs import make_job

JOBS = ("timers", "retention", "cleanup")
EVENT_WRITE = re.compile(r"(UPDATE|INTO|DELETE .*?FROM) restante_(agent_inbox|event_|\w+_entry)")


def start_waits(inbox: AgentInbox, expert: AgentInbox, count: int) -> None:
    inbox.publish_many([inbox.publication() for _ in range(count)])
    for event in inbox.take(limit=count, lease_seconds=3600):
        inbox.run(asking(inbox, event, expert))


@pytest.mark.long_simulation(reason="simulates 1,000 waits for a week")
def test_thousand_waits_cost_no_more_statements_than_one_for_a_week(
    inbox: AgentInbox, tenant: Tenant, monkeypatch: pytest.MonkeyPatch
) -> None:
    # The setup's notifications expire by the real clock. On a slow machine, a pass would delete them.
    monkeypatch.setattr(tailer, "RETENTION_SECONDS", math.inf)
    expert, jobs = tenant.agent(), [make_job(name, inbox.database) for name in JOBS]

    def idle(hours: int) -> list[str]:
        pass_time(inbox.database, hours * 3600)
        with collect_statements(inbox.database.engine) as statements:
            for job in jobs:
                job.run_once()
        return statements

    def wait_for_a_week(count: int) -> int:
        """Let `count` questions expire, and return the most statements that a pass ran before."""
        start_waits(inbox, expert, count)
        passes = [idle(3) for _ in range(55)]
        assert not any(EVENT_WRITE.search(sql) for statements in passes for sql in statements)
        assert inbox.take() == []
        assert any(map(EVENT_WRITE.search, idle(4)))
        idle(0)  # One pass runs at most 600 timers of an inbox.
        # One response cannot hold that many answers.
        events = [event for _ in range(2) for event in inbox.take(limit=count, lease_seconds=3600)]
        assert [event.json["answer"]["status"] for event in events] == ["expired"] * count
        inbox.settle(*(Ack(event.id, event.generation) for event in events))
        return max(map(len, passes))

    baseline = wait_for_a_week(1)
    assert 0 < wait_for_a_week(1000) <= baseline
