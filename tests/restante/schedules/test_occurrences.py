"""Test how the job publishes occurrences, and what it does when it cannot."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import orjson
import pytest
from sqlalchemy import delete, select, update

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.errors import NotFound, ValidationFailed
from restante.inbox.events.steps import Step
from restante.inbox.publishing.library import message
from restante.instrumentation import EngineMetric, Measurement
from restante.models.accounts import GrantedScope
from restante.models.audit import AuditEntry
from restante.models.inbox import InboxEvent
from restante.models.members import Role
from restante.models.schedules import Schedule
from restante.permissions.roles import PermissionDenied
from restante.schedules import manage, occurrences
from restante.schedules.cron import Recurrence
from restante_server.jobs import occurrences as job
from tests.restante.schedules.helpers import (
    START,
    add_schedule,
    list_origins,
    load_schedule,
    run_job,
    set_clock,
)
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import PAYLOAD, AgentInbox, Tenant, make_tenant, pass_time

pytestmark = pytest.mark.quick

HOUR = 3600
IDLE = {"published": 0, "failed": 0, "more": 0}


@pytest.fixture(autouse=True)
def _start_at_half_past(database: TestDatabase) -> None:
    set_clock(database, START)


def tick(inbox: AgentInbox, hours: float = 1) -> int:
    """Advance the clock, run the job, and return the number of published occurrences."""
    pass_time(inbox.database, hours * HOUR)
    return run_job(inbox.database)["published"]


def list_statuses(inbox: AgentInbox) -> list[str]:
    query = select(InboxEvent.event_id).where(InboxEvent.recipient_id == inbox.id)
    ids = inbox.run(lambda s: s.execute(query).scalars().all())
    return [inbox.read(event_id)["status"] for event_id in sorted(ids)]


def execute(inbox: AgentInbox, statement: Any) -> None:
    inbox.run(lambda s: s.execute(statement))


def as_admin(tenant: Tenant, role: Role = Role.TENANT_ADMIN) -> AdminCaller:
    return AdminCaller(tenant.id, IN_PROCESS, role=role)


def test_each_occurrence_is_published_once_with_the_creator_as_producer(inbox: AgentInbox) -> None:
    creator = inbox.tenant.service
    schedule_id = add_schedule(inbox, creator=creator.as_signer())
    assert run_job(inbox.database) == IDLE
    assert [tick(inbox), tick(inbox, 0), tick(inbox)] == [1, 0, 1]
    found = load_schedule(inbox, schedule_id)
    assert found.next_at == datetime(2031, 1, 1, 3)
    assert list_origins(inbox) == [(found.public_id, f"2031-01-01T0{hour}:00") for hour in (1, 2)]
    text = inbox.page().events[0]
    assert text.endswith(b'"payload":' + PAYLOAD + b"}")
    producer = {"kind": "service", "id": creator.public_id, "name": creator.name, "signed": False}
    assert orjson.loads(text)["producer"] == producer


def test_downtime_gives_one_occurrence_with_one_search(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    schedule_id = add_schedule(inbox)
    searches, find_next = [], Recurrence.find_next
    monkeypatch.setattr(Recurrence, "find_next", lambda *a: searches.append(a) or find_next(*a))
    assert [tick(inbox, 365 * 24), tick(inbox, 0), len(searches)] == [1, 0, 1]
    assert [at for _, at in list_origins(inbox)] == ["2031-01-01T01:00"]
    assert load_schedule(inbox, schedule_id).next_at == datetime(2032, 1, 1, 1)


def test_clock_that_steps_back_repeats_no_occurrence(inbox: AgentInbox) -> None:
    schedule_id, by = add_schedule(inbox), inbox.tenant.service
    pass_time(inbox.database, HOUR)
    (batch,) = inbox.run(lambda s: occurrences.list_due(s, limit=10))
    set_clock(inbox.database, START)
    inbox.run(lambda s: occurrences.publish_occurrences(s, batch))
    assert load_schedule(inbox, schedule_id).next_at == datetime(2031, 1, 1, 2)

    inbox.run(lambda s: manage.pause_schedule(s, by, IN_PROCESS, schedule_id))
    resumed = inbox.run(lambda s: manage.resume_schedule(s, by, IN_PROCESS, schedule_id))
    assert resumed.next_at == datetime(2031, 1, 1, 2)


def test_resume_skips_the_paused_period(inbox: AgentInbox) -> None:
    schedule_id, by = add_schedule(inbox), inbox.tenant.service
    inbox.run(lambda s: manage.pause_schedule(s, by, IN_PROCESS, schedule_id))
    assert tick(inbox, 5) == 0
    inbox.run(lambda s: manage.resume_schedule(s, by, IN_PROCESS, schedule_id))
    assert tick(inbox, 0) == 0
    pass_time(inbox.database, HOUR)
    # Resuming a running schedule must not drop the occurrence that is due.
    inbox.run(lambda s: manage.resume_schedule(s, by, IN_PROCESS, schedule_id))
    assert tick(inbox, 0) == 1
    assert [at for _, at in list_origins(inbox)] == ["2031-01-01T06:00"]


def test_coalesce_supersedes_only_its_own_unclaimed_events(inbox: AgentInbox) -> None:
    schedule_id = add_schedule(inbox, coalesce=True)
    tick(inbox)
    inbox.take_one(lease_seconds=12 * HOUR)
    inbox.publish(supersedes_key=load_schedule(inbox, schedule_id).public_id)
    tick(inbox)
    add_schedule(inbox, coalesce=True)
    tick(inbox)
    assert list_statuses(inbox) == ["claimed", "pending", "cancelled", "pending", "pending"]


def test_coalesce_keeps_an_event_that_has_saved_a_step(inbox: AgentInbox) -> None:
    add_schedule(inbox, coalesce=True)
    tick(inbox)
    event = inbox.take_one()
    inbox.renew(event, step=Step("first", b"1"))
    inbox.release(event)
    tick(inbox)
    assert list_statuses(inbox) == ["pending", "pending"]


def test_producer_cannot_use_the_key_of_a_schedule(inbox: AgentInbox) -> None:
    add_schedule(inbox, coalesce=True)
    row = inbox.run(lambda s: s.execute(select(Schedule.__table__)).one())
    key = occurrences._build_publication(row).supersedes_key
    with pytest.raises(ValidationFailed, match="supersedes_key"):
        message(["agent"], project="p", type="t", payload={}, supersedes_key=key)


def test_coalesce_replaces_the_event_that_fills_the_inbox(inbox: AgentInbox) -> None:
    inbox.set_limits(max_pending=1)
    add_schedule(inbox, coalesce=True, ordering_key="k")
    assert [tick(inbox), tick(inbox)] == [1, 1]
    assert list_statuses(inbox) == ["cancelled", "pending"]
    assert inbox.take_one().json["schedule"]["occurrence_at"].startswith("2031-01-01T02:00")


def test_full_inbox_delays_only_its_own_schedule(tenant: Tenant, inbox: AgentInbox) -> None:
    other = tenant.agent()
    inbox.set_limits(max_pending=1)
    inbox.publish()
    delayed_id, _ = add_schedule(inbox), add_schedule(other)
    assert tick(inbox) == 1
    found = load_schedule(inbox, delayed_id)
    assert (found.paused, found.next_at) == (False, datetime(2031, 1, 1, 1))
    assert f"inbox is full: {inbox.agent.name}" in str(found.delayed_reason)
    set_clock(inbox.database, datetime(2031, 1, 1, 1, 29))
    assert run_job(inbox.database) == IDLE  # The next attempt is not due yet.
    inbox.ack(inbox.take_one())
    assert tick(inbox, 0.1) == 1
    assert load_schedule(inbox, delayed_id).delayed_reason is None
    assert (inbox.inbox_row().head, other.inbox_row().head) == (2, 1)


def test_delayed_schedules_get_few_attempts_per_pass(
    tenant: Tenant, inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    inbox.set_limits(max_pending=1)
    inbox.publish()
    for _ in range(5):
        add_schedule(inbox)
    pass_time(inbox.database, HOUR)
    assert run_job(inbox.database) == {**IDLE, "failed": 5}
    add_schedule(tenant.agent())
    monkeypatch.setattr(job, "MAX_OCCURRENCES_PER_PASS", 1)
    monkeypatch.setattr(job, "MAX_RETRIES_PER_PASS", 2)
    pass_time(inbox.database, HOUR)
    assert run_job(inbox.database) == {"published": 1, "failed": 2, "more": 1}


def test_unexpected_error_is_logged_and_delays_only_its_own_schedule(
    inbox: AgentInbox, caplog: pytest.LogCaptureFixture
) -> None:
    measured: list[Measurement] = []
    inbox.database.context.on_metrics = measured.extend
    broken_id, _ = add_schedule(inbox), add_schedule(inbox)
    # This fails after the event was written, so the event must be rolled back.
    execute(inbox, update(Schedule).where(Schedule.schedule_id == broken_id).values(cron="x"))
    assert tick(inbox) == 1
    assert inbox.inbox_row().head == 1
    assert "server error" in str(load_schedule(inbox, broken_id).delayed_reason)
    assert [r.exc_info is not None for r in caplog.records if "occurrence" in r.message] == [True]
    outcomes = [m.labels for m in measured if m.metric is EngineMetric.SCHEDULE_TRIED]
    assert sorted(outcomes) == [("delayed",), ("published",)]
    (lag,) = (m.durations for m in measured if m.metric is EngineMetric.SCHEDULE_LAG_SECONDS)
    assert lag[0] >= HOUR / 2


@pytest.mark.parametrize(
    ("who", "change", "reason"),
    [
        ("creator", "revoked", "may no longer publish in the project (agent:p:publish)"),
        ("creator", "disabled", "creator was disabled or removed"),
        ("creator", "removed", "creator was disabled or removed"),
        ("recipient", "revoked", "is removed or has no access to the project: agent-"),
        ("recipient", "removed", "is removed or has no access to the project: agent-"),
        ("reply_to", "removed", "is removed or has no access to the project: agent-"),
    ],
)
def test_refused_occurrence_pauses_the_schedule(
    tenant: Tenant, inbox: AgentInbox, who: str, change: str, reason: str
) -> None:
    agents = {"creator": tenant.agent(), "recipient": inbox, "reply_to": tenant.agent()}
    schedule_id = add_schedule(
        inbox, creator=agents["creator"].agent, reply_to=agents["reply_to"].id
    )
    if change == "revoked":
        execute(inbox, delete(GrantedScope).where(GrantedScope.principal_id == agents[who].id))
    else:
        agents[who].set_limits(status=change)
    assert [tick(inbox), inbox.inbox_row().head] == [0, 0]
    admin = as_admin(tenant)
    (paused,) = inbox.run(lambda s: manage.list_self_paused(s, admin, limit=10))
    assert (paused.id, paused.paused) == (schedule_id, True)
    assert reason in str(paused.paused_reason)
    query = select(AuditEntry.actor_kind, AuditEntry.target, AuditEntry.reason).where(
        AuditEntry.action == "schedule.pause"
    )
    entries = inbox.run(lambda s: s.execute(query).all())
    assert entries == [("server", paused.public_id, paused.paused_reason)]
    resumed = inbox.run(lambda s: manage.resume_schedule(s, admin, IN_PROCESS, schedule_id))
    assert (resumed.paused_reason, resumed.next_at) == (None, datetime(2031, 1, 1, 2))


def test_corrected_event_that_no_longer_exists_pauses_the_schedule(inbox: AgentInbox) -> None:
    original = inbox.publish()
    schedule_id = add_schedule(inbox, corrects=original.event_id)
    execute(inbox, delete(InboxEvent))
    assert tick(inbox) == 0
    assert f"corrects is {original.public_id}" in str(
        load_schedule(inbox, schedule_id).paused_reason
    )


def test_schedule_without_a_further_occurrence_pauses(inbox: AgentInbox) -> None:
    schedule_id = add_schedule(inbox)
    execute(inbox, update(Schedule).values(cron="0 0 */30 * 1#2"))
    assert tick(inbox) == 1
    assert "no further occurrence" in str(load_schedule(inbox, schedule_id).paused_reason)


def test_due_schedules_are_batched_by_count_and_size(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(occurrences, "MAX_BATCH_SCHEDULES", 3)
    monkeypatch.setattr(occurrences, "MAX_BATCH_BYTES", 10_000)
    for _ in range(4):
        add_schedule(inbox)
    for _ in range(2):
        add_schedule(inbox, "1 * * * *", payload=orjson.dumps({"text": "x" * 9_000}))
    pass_time(inbox.database, HOUR)
    batches = inbox.run(lambda s: occurrences.list_due(s, limit=100))
    assert list(map(len, batches)) == [3, 1, 1, 1]
    assert tick(inbox, 0) == len(set(list_origins(inbox))) == 6


def test_only_an_admin_of_the_tenant_manages_the_schedules_of_others(inbox: AgentInbox) -> None:
    schedule_id = add_schedule(inbox)
    member, stranger = (
        as_admin(inbox.tenant, Role.OPERATOR),
        as_admin(make_tenant(inbox.database)),
    )
    with pytest.raises(PermissionDenied):
        inbox.run(lambda s: manage.delete_schedule(s, member, IN_PROCESS, schedule_id))
    with pytest.raises(NotFound):
        inbox.run(lambda s: manage.delete_schedule(s, stranger, IN_PROCESS, schedule_id))
    deleted = inbox.run(
        lambda s: manage.delete_schedule(s, as_admin(inbox.tenant), IN_PROCESS, schedule_id)
    )
    assert deleted.id == schedule_id
    assert tick(inbox) == 0


def test_stored_schedule_with_a_reserved_type_is_paused_with_the_reason(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as older_version:
        older_version.setattr("restante.inbox.publishing.provenance.SERVER_TYPES", ())
        schedule_id = add_schedule(inbox, type="inbox_updated")
    assert tick(inbox) == 0
    reason = str(load_schedule(inbox, schedule_id).paused_reason)
    assert "'inbox_updated', which is reserved" in reason
    with pytest.raises(ValidationFailed, match="reserved"):
        add_schedule(inbox, type="inbox_updated")
