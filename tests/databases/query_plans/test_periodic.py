"""Background jobs and polled routes read no more rows as the history grows.

The jobs come from `Runtime`, so a new job is covered without a change here, as long as it sends a
statement. If it needs something to work on, provide that in `give_jobs_work`.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from functools import partial
from pathlib import Path

import pytest
from sqlalchemy import delete, insert
from sqlalchemy.orm import Session

from restante.audit.entries import SERVER, Action, NewAuditEntry
from restante.auth.access_tokens import Claims
from restante.ids import new_id
from restante.member_notifications import notifier
from restante.models.callbacks import Callback
from restante.models.coordination import AgentMemory
from restante.models.inbox import LeaseEntry
from restante.models.members import Member, MemberChannel
from restante.models.sources import Outcome
from restante.notifications import tailer
from restante.reporting.stats.samples import SLOT_SECONDS
from restante.sources.refusals import _Unsaved
from restante.storage.clock import database_now
from restante.storage.due import DueQuery
from restante_server.extensions import AppState
from restante_server.jobs import clock, streams
from restante_server.jobs.base import Job
from restante_server.jobs.runtime import Runtime
from restante_server.jobs.stats import record_arrivals
from tests.databases.query_plans.history import add_history
from tests.support.databases.large_inbox import Amounts, fill
from tests.support.databases.per_worker import TestDatabase
from tests.support.databases.plans import Cost, cost_of, cost_of_transactions
from tests.support.factories import AgentInbox, make_tenant, pass_time
from tests.support.world import World, open_world

pytestmark = [pytest.mark.slow, pytest.mark.servers_only]

POLLED_ROUTES = ("/health/ready", "/metrics")
SHORT_HISTORY, LONG_HISTORY = range(1, 11), range(11, 1_001)
ALLOWED_GROWTH = 100
"""Rows. A scan of any one table would add nearly 1,000."""


def test_periodic_work_does_not_grow_with_history(
    database: TestDatabase, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(clock, "STEADY_SECONDS", 0)
    monkeypatch.setattr(tailer, "MAX_GAPS", 10)  # The first poll reads this many recent rows.
    monkeypatch.setattr(streams, "LIVENESS_UPDATE_PASSES", 1)
    # The overview's alerts are loaded once a minute. Their cost grows with the number of live logins,
    # and with failure signatures up to a cap. This test measures the more frequent check.
    monkeypatch.setattr(notifier, "list_alert_items", lambda *_: [])
    inbox = make_tenant(database).agent()
    memory = {"agent_id": inbox.id, "tenant_id": inbox.tenant.id, "memory_revision": 10**6}
    inbox.run(lambda s: s.execute(insert(AgentMemory), memory))
    costs = []
    for numbers in (SHORT_HISTORY, LONG_HISTORY):
        pass_time(database, SLOT_SECONDS)
        grow_history(inbox, numbers)
        with open_world(database.url, {"instance": tmp_path}, populate=False) as world:
            costs.append(measure_periodic_work(world, inbox, tmp_path))
    short, long = costs
    # The metrics read memory, and the check for lost commits runs before the measured work.
    # Any other name here is a job that had nothing to work on.
    idle = [name for name, cost in long.items() if not cost.statements]
    assert idle == ["lost_commit_check", "/metrics"]
    grown = [
        f"{name} read {short[name].rows} rows, then {cost.rows}"
        for name, cost in long.items()
        if cost.rows > short[name].rows + ALLOWED_GROWTH
    ]
    assert grown == []


def test_poll_for_due_work_does_not_read_every_lease(database: TestDatabase) -> None:
    inbox = make_tenant(database).agent()
    lease = {"recipient_id": inbox.id, "project_id": new_id(), "rank": 0}
    now = inbox.run(database_now)
    rows = [
        lease | {"sequence_number": n, "due_at": now + timedelta(seconds=n)} for n in range(2_000)
    ]
    with database.engine.begin() as connection:
        connection.execute(insert(LeaseEntry), rows)
        connection.exec_driver_sql(f"ANALYZE TABLE {LeaseEntry.__tablename__}")
    query = DueQuery(LeaseEntry.due_at)
    try:
        assert inbox.run(query.load_ages)[LeaseEntry.due_at] >= timedelta(0)
        assert cost_of(database, query.load_ages).rows < 20
    finally:
        inbox.run(lambda session: session.execute(delete(LeaseEntry)))


def grow_history(inbox: AgentInbox, numbers: range) -> None:
    """Add recent rows to every table that grows, and one row that is old enough to be deleted."""
    inbox.publish()
    inbox.ack(inbox.take_one())
    now, project_id = inbox.run(database_now), inbox.tenant.projects["p"].id
    with inbox.database.engine.connect() as connection:
        amounts = Amounts(len(numbers), 0, 0, 0, 0, 0)
        fill(connection, inbox.id, amounts, project_id=project_id, elsewhere_id=project_id)
        add_history(connection, inbox, numbers, now - timedelta(minutes=1))
        old = -numbers.start
        add_history(connection, inbox, range(old, old + 1), now - timedelta(days=400))
        connection.invalidate()  # Drop the temporary tables of `fill`.


def measure_periodic_work(world: World, inbox: AgentInbox, folder: Path) -> dict[str, Cost]:
    """Return the cost of two passes of each job, and of one request to each polled route."""
    state: AppState = world.app.extensions["restante"]
    state.database.clock_offset = inbox.database.clock_offset
    runtime = Runtime(state, folder)
    assert runtime.maintenance is not None
    give_jobs_work(state, inbox.on(state.database))
    jobs = [*runtime.jobs.jobs, *runtime.maintenance.jobs.jobs]
    for job in jobs:
        if job.name == "sample":
            record_arrivals(job)  # It reads each new event once.
    actions: dict[str, Callable[[], object]] = {job.name: partial(run_twice, job) for job in jobs}
    assert len(actions) == len(jobs)
    actions |= {path: partial(world.client.get, path) for path in POLLED_ROUTES}
    try:
        return {name: cost_of_transactions(action) for name, action in actions.items()}
    finally:
        for job in jobs:
            job.finish()
        runtime.stop()
        runtime.database.engine.dispose()


def run_twice(job: Job) -> None:
    """Run a job's first pass, which may only set things up, and a regular one."""
    for _ in range(2):
        assert not job.run_once().get("failed")


def add_notified_member(session: Session, tenant_id: bytes) -> None:
    """Insert the rows directly, because the made-up history has no valid audit chain."""
    now, key = database_now(session), {"member_id": new_id()}
    member = {"tenant_id": tenant_id, "email": f"{new_id().hex()}@example.com", "created_at": now}
    session.execute(insert(Member).values(role="tenant_admin", **key, **member))
    channel = {"format": "ntfy", "destination_encrypted": b"", "history": b"{}", "failures": 0}
    session.execute(delete(MemberChannel))
    session.execute(insert(MemberChannel).values(saved_at=now, due_at=now, **key, **channel))


def give_jobs_work(state: AppState, inbox: AgentInbox) -> None:
    """Open streams, fill the buffers, and add a webhook and a member."""
    inbox.run(partial(add_notified_member, tenant_id=inbox.tenant.id))
    now = inbox.run(database_now)
    inbox.publish()
    inbox.ack(inbox.take_one())
    agent, project_id = inbox.agent, inbox.tenant.projects["p"].id
    claims = Claims("token", "kid", inbox.id, agent.kind, new_id(), agent.scopes, 0, 2**40)
    checked = state.streams.open(inbox.id, [project_id], tenant_id=b"tenant", subscriber=claims)
    swept = state.streams.open(inbox.id, [project_id], tenant_id=b"tenant", subscriber=claims)
    assert checked is not None
    assert swept is not None
    checked.heartbeat_at = swept.sweep_at = 0
    swept.heartbeat_at = float("inf")
    state.presence.record(inbox.id)
    state.audit_repeats._unsaved.append(NewAuditEntry(None, SERVER, Action.SCHEDULE_PAUSE))
    state.source_refusals._keep({(new_id(), Outcome.BAD_SIGNATURE): _Unsaved(1, "")})
    hook = {
        "callback_id": new_id(),
        "tenant_id": inbox.tenant.id,
        "agent_id": inbox.id,
        "url": "https://receiver.example/",
        "mode": "deliver",
        "max_in_flight": 1,
        "status": "active",
        "challenge_due_at": now + timedelta(days=1),
    }
    with inbox.database.engine.begin() as connection:
        connection.execute(
            insert(Callback), hook | dict.fromkeys(("created_at", "changed_at", "due_at"), now)
        )
