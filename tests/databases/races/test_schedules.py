"""An occurrence races with other processes, with changes to its schedule and with locked inboxes."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.errors import NotFound, ScheduleExists, Unauthenticated
from restante.inbox.state.append import lock_inboxes
from restante.models.accounts import ClientStatus
from restante.operations.offboarding import set_status
from restante.permissions.scopes import TenantScope
from restante.schedules import occurrences
from restante.schedules.manage import (
    create_schedule,
    delete_schedule,
    pause_schedule,
    resume_schedule,
    update_schedule,
)
from restante.schedules.occurrences import BatchResult, Occurrence, list_due, publish_occurrences
from restante.storage.transaction import RetryTransaction, is_retry
from tests.databases.races.players import Player, stop_after
from tests.restante.schedules.helpers import START, add_schedule, load_schedule, run_job, set_clock
from tests.support.factories import AgentInbox, Tenant, pass_time

pytestmark = pytest.mark.servers_only


@pytest.fixture
def due_occurrence(inbox: AgentInbox) -> Occurrence:
    set_clock(inbox.database, START)
    add_schedule(inbox)
    pass_time(inbox.database, 3600)
    ((occurrence,),) = inbox.run(partial(list_due, limit=10))
    return occurrence


def publishing(due_occurrence: Occurrence) -> Callable[[Session], int]:
    return lambda session: publish_occurrences(session, [due_occurrence], wait=True).published


def test_two_processes_publish_an_occurrence_once(
    inbox: AgentInbox, due_occurrence: Occurrence
) -> None:
    first = Player(inbox.database, publishing(due_occurrence), holding=True)
    second = Player(inbox.database, publishing(due_occurrence))
    second.wait_until_blocked()
    assert (first.commit(), second.answer(), inbox.inbox_row().head) == (1, 0, 1)


def test_occurrence_is_published_after_another_process_rolls_back(
    inbox: AgentInbox, due_occurrence: Occurrence
) -> None:
    first = Player(inbox.database, publishing(due_occurrence), holding=True)
    second = Player(inbox.database, publishing(due_occurrence))
    second.wait_until_blocked()
    first.roll_back()
    assert (second.answer(), inbox.inbox_row().head) == (1, 1)


@pytest.mark.parametrize(
    "changes",
    [
        [pause_schedule],
        [delete_schedule],
        [pause_schedule, resume_schedule],
        [partial(update_schedule, cron="0 1 * * *")],
    ],
)
def test_change_that_commits_first_stops_the_occurrence(
    inbox: AgentInbox,
    due_occurrence: Occurrence,
    changes: list[Callable[..., object]],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with stop_after(monkeypatch, occurrences, "write_events") as stop:
        publisher = Player(inbox.database, publishing(due_occurrence))
        stop.wait_until_reached()
        for change in changes:
            inbox.run(
                lambda s, f=change: f(
                    s, inbox.tenant.service, IN_PROCESS, due_occurrence.schedule_id
                )
            )
    assert (publisher.answer(), inbox.inbox_row().head) == (0, 0)


def test_pause_waits_for_an_occurrence_that_is_committing(
    inbox: AgentInbox, due_occurrence: Occurrence
) -> None:
    publisher = Player(inbox.database, publishing(due_occurrence), holding=True)
    pauser = Player(
        inbox.database,
        lambda s: pause_schedule(s, inbox.tenant.service, IN_PROCESS, due_occurrence.schedule_id),
    )
    pauser.wait_until_blocked()
    assert (publisher.commit(), pauser.answer().paused, inbox.inbox_row().head) == (1, True, 1)


def test_old_refusal_does_not_pause_a_resumed_schedule(
    inbox: AgentInbox, due_occurrence: Occurrence
) -> None:
    for change in (pause_schedule, resume_schedule):
        inbox.run(
            lambda s, f=change: f(s, inbox.tenant.service, IN_PROCESS, due_occurrence.schedule_id)
        )
    inbox.run(lambda s: occurrences.record_failure(s, due_occurrence, NotFound()))
    assert not load_schedule(inbox, due_occurrence.schedule_id).paused


def test_job_publishes_to_other_inboxes_before_it_waits_for_a_locked_one(
    tenant: Tenant, inbox: AgentInbox, due_occurrence: Occurrence, monkeypatch: pytest.MonkeyPatch
) -> None:
    other = tenant.agent()
    add_schedule(other)
    pass_time(inbox.database, 3600)
    holder = Player(inbox.database, lambda s: lock_inboxes(s, [inbox.id]), holding=True)

    def release_before_waiting(session: Session, ids: set[bytes], *, skip_locked: bool) -> object:
        if not skip_locked:
            assert other.inbox_row().head == 1
            holder.commit()
        return lock_inboxes(session, ids, skip_locked=skip_locked)

    monkeypatch.setattr(occurrences, "lock_inboxes", release_before_waiting)
    assert run_job(inbox.database) == {"published": 2, "failed": 0, "more": 1}


def test_retry_after_a_lock_timeout_skips_the_locked_inbox(
    inbox: AgentInbox, due_occurrence: Occurrence
) -> None:
    Player(inbox.database, lambda s: lock_inboxes(s, [inbox.id]), holding=True)

    def publish_on_retry(session: Session) -> BatchResult:
        if not is_retry(session):
            raise RetryTransaction
        return publish_occurrences(session, [due_occurrence], wait=True)

    assert inbox.run(publish_on_retry) == BatchResult(0, [due_occurrence])


def test_client_that_is_being_disabled_cannot_leave_a_running_schedule(inbox: AgentInbox) -> None:
    agent, admin = (
        inbox.agent,
        AdminCaller(inbox.tenant.id, IN_PROCESS, scopes=frozenset(TenantScope)),
    )
    disabling = Player(
        inbox.database,
        lambda s: set_status(s, admin, agent.kind, agent.public_id, ClientStatus.DISABLED),
        holding=True,
    )
    creating = Player(
        inbox.database,
        lambda s: create_schedule(
            s, agent, IN_PROCESS, inbox.publication(), name="a", cron="* * * * *"
        ),
    )
    creating.wait_until_blocked()
    disabling.commit()
    with pytest.raises(Unauthenticated):
        creating.answer()


def test_two_requests_cannot_create_the_same_name(inbox: AgentInbox) -> None:
    def create(session: Session) -> bytes:
        event = inbox.publication()
        return create_schedule(
            session, inbox.agent, IN_PROCESS, event, name="a", cron="* * * * *"
        ).id

    first = Player(inbox.database, create, holding=True)
    second = Player(inbox.database, create)
    second.wait_until_blocked()
    with pytest.raises(ScheduleExists, match=first.commit().hex()):
        second.answer()
