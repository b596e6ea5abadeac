"""Run every entry of the transition table on every kind of event, and check what follows from it.

A new feature adds its kind of event to `KINDS`. A new trigger needs a case in `cause_trigger`.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest
from sqlalchemy import select, update

from restante.accounts.clients import get_client
from restante.coordination.assignments import AssignmentRequest, assign
from restante.erasure.events import erase_event
from restante.errors import RestanteError
from restante.inbox.events import lookup
from restante.inbox.events.failures import Failure
from restante.inbox.events.lookup import RowWithPayload
from restante.inbox.leasing.cursor_commit import commit_through
from restante.inbox.leasing.member_release import release_leases
from restante.inbox.leasing.settle import Ack, Reject, Release
from restante.inbox.state import awaited_events, locks, transitions
from restante.lifecycle import FINAL_STATUSES, MAX_ASKS, STATUS_BY_STATE, State, Status, Trigger
from restante.models.accounts import PrincipalKind
from restante.models.coordination import Assignment
from restante.models.inbox import EventFailure, InboxEvent
from restante.models.notifications import Notification
from restante.storage.clock import database_now
from tests.databases.races.verbs import asking
from tests.restante.a2a.support import A2ATasks
from tests.restante.event_states import STATUS_CHANGES, create_event_in_every_state
from tests.restante.quarantine.factories import work_off
from tests.support.databases.entries import find_wrong_entries
from tests.support.factories import AgentInbox, Event, Tenant, pass_time

pytestmark = pytest.mark.quick

BOOM = Failure("boom", "it broke")
CLAIM_ID = "the-claim"
ENDED = FINAL_STATUSES | {Status.QUARANTINED}


class PlainEvent:
    """One event, in an inbox of its own. Subclasses add a feature and check its consequences."""

    def __init__(self, tenant: Tenant, source: Status, trigger: Trigger) -> None:
        self.inbox, self.producer = tenant.agent("p"), tenant.agent("p")
        self.expert = tenant.agent("p")
        self.tasks = A2ATasks(self.inbox)
        self.source, self.trigger = source, trigger
        self.id = self.publish()

    @staticmethod
    def supports(_source: Status, _trigger: Trigger) -> bool:
        return True

    @property
    def had_ended(self) -> bool:
        """Whether the source status has had its consequences. A resumption comes before them."""
        return self.source in ENDED and self.trigger is not Trigger.RESUME

    def publish(self, **fields: Any) -> bytes:
        delay = 50 if self.source is Status.SCHEDULED else None
        by = self.producer.agent
        return self.inbox.publish(
            producer=by, supersedes_key="s", delay_seconds=delay, **fields
        ).event_id

    def ask(self) -> None:
        self.inbox.run(asking(self.inbox, Event(self.id, 1, {}), self.expert))

    def read(self, query: Any) -> list[Any]:
        return self.inbox.run(lambda session: session.scalars(query).all())

    def set_columns(self, **columns: Any) -> None:
        statement = update(InboxEvent).filter_by(event_id=self.id).values(columns)
        self.inbox.run(lambda session: session.execute(statement))

    def check(self, target: Status) -> None:
        """Check the consequences of the feature."""


class KeyedEvent(PlainEvent):
    def publish(self) -> bytes:
        event_id = super().publish(ordering_key="k")
        pass_time(self.inbox.database, 20)
        self.next_id = self.inbox.publish(ordering_key="k").event_id
        return event_id

    def check(self, target: Status) -> None:
        holds_key = not (self.source is Status.SCHEDULED or self.had_ended or target in ENDED)
        expected = State.WAITING if holds_key else State.CLAIMABLE
        removed = self.trigger is Trigger.REMOVE
        assert self.inbox.state(self.next_id) is (State.CANCELLED if removed else expected)


class ReportedEvent(PlainEvent):
    def publish(self) -> bytes:
        return super().publish(report=frozenset(ENDED))

    def check(self, target: Status) -> None:
        reported = [report.json["payload"]["status"] for report in self.producer.take()]
        assert reported == [self.source] * self.had_ended + [target] * (target in ENDED)


class AwaitedEvent(PlainEvent):
    def publish(self) -> bytes:
        event_id = super().publish()
        self.inbox.run(
            lambda s: awaited_events.mark_awaited(s, lookup.get_event(s, event_id, RowWithPayload))
        )
        return event_id

    def check(self, target: Status) -> None:
        woken = self.read(select(Notification.recipient_id).filter_by(recipient_id=self.id))
        assert len(woken) == self.had_ended + (target in ENDED)


class QuestionEvent(PlainEvent):
    def publish(self) -> bytes:
        self.producer.publish()
        delay = 50 if self.source is Status.SCHEDULED else None
        fields = {"supersedes_key": "s", "delay_seconds": delay, "expires_in_seconds": 40 * 86400}
        return self.inbox.run(asking(self.producer, self.producer.take_one(), self.inbox, **fields))

    def check(self, target: Status) -> None:
        outcomes = [self.source] * self.had_ended + [target] * (target in ENDED)
        expected = [] if self.trigger is Trigger.REDRIVE else outcomes[-1:]
        assert [asker.json["answer"]["status"] for asker in self.producer.take()] == expected


class TaskEvent(PlainEvent):
    @staticmethod
    def supports(source: Status, trigger: Trigger) -> bool:
        return source is not Status.SCHEDULED and trigger is not Trigger.SUPERSEDE

    def publish(self) -> bytes:
        self.task = self.tasks.send()
        return self.tasks.list_open_events(self.task)[0]

    def check(self, target: Status) -> None:
        expected = {
            Status.PENDING: "SUBMITTED",
            Status.CLAIMED: "WORKING",
            Status.COMPLETED: "COMPLETED",
            Status.CANCELLED: "CANCELED",
            Status.EXPIRED: "FAILED",
            Status.QUARANTINED: "REJECTED" if self.trigger is Trigger.REJECT else "FAILED",
        }
        state = "REJECTED" if self.had_ended else expected[target]
        assert self.tasks.load(self.task).state == f"TASK_STATE_{state}"


class AssignmentEvent(PlainEvent):
    @staticmethod
    def supports(source: Status, trigger: Trigger) -> bool:
        return TaskEvent.supports(source, trigger) and trigger is not Trigger.COMMIT

    def publish(self) -> bytes:
        request = AssignmentRequest(project="p", payload=b"{}", candidates=(self.inbox.id,))
        self.assignment_id = self.inbox.run(lambda s: assign(s, self.producer.agent, request))
        return self.read(select(Assignment.event_id).filter_by(assignment_id=self.assignment_id))[0]

    def check(self, target: Status) -> None:
        expected = target if target in FINAL_STATUSES else "assigned"
        has_failed = (
            self.had_ended or target is Status.QUARANTINED
        ) and self.trigger is not Trigger.ERASE
        if has_failed or self.trigger is Trigger.REMOVE:
            expected = "unroutable"
        query = select(Assignment.state).filter_by(assignment_id=self.assignment_id)
        assert self.read(query) == [expected]


KINDS = (
    PlainEvent,
    KeyedEvent,
    ReportedEvent,
    AwaitedEvent,
    QuestionEvent,
    TaskEvent,
    AssignmentEvent,
)


def prepare(event: PlainEvent, target: Status) -> None:
    """Bring an event into its source status, in such a way that its trigger leads to `target`."""
    inbox, source, trigger = event.inbox, event.source, event.trigger
    was_claimed = trigger in (Trigger.RETRY, Trigger.ANSWER, Trigger.REOPEN, Trigger.EXPIRE)
    if source in (Status.SCHEDULED, Status.PENDING) and not was_claimed:
        return
    claimed = inbox.take_one(lease_seconds=60)
    if target is Status.EXPIRED:
        event.set_columns(expires_at=inbox.run(database_now) + timedelta(seconds=50 * was_claimed))
    if target is Status.QUARANTINED:
        event.set_columns(max_attempts=1, releases=100, asks=MAX_ASKS)
    if trigger in (Trigger.ANSWER, Trigger.REOPEN):
        event.ask()
    elif source is Status.PENDING:
        inbox.release(claimed, delay=50)
    elif source is Status.QUARANTINED:
        inbox.reject(claimed)
    elif trigger in (Trigger.CANCEL, Trigger.SUPERSEDE):
        pass_time(inbox.database, 60)
    elif target is Status.CANCELLED and trigger not in (Trigger.REMOVE, Trigger.ERASE):
        inbox.cancel(event.id)


def let_lease_lapse(event: PlainEvent, target: Status) -> None:
    """Do the work of `prepare` for a resumption."""
    inbox = event.inbox
    inbox.take_one(claim_id=CLAIM_ID, resumable=True)
    event.set_columns(max_attempts=1 if event.source is Status.QUARANTINED else 5)
    pass_time(inbox.database, 3600)
    inbox.run_due()
    expires_at = inbox.run(database_now) if target is Status.EXPIRED else None
    event.set_columns(superseded=target is Status.CANCELLED, expires_at=expires_at)


def cause_trigger(event: PlainEvent, target: Status) -> None:
    """Cause the event's trigger through the operation that users call."""
    inbox, admin = event.inbox, event.inbox.tenant.admin
    held = [] if target is Status.PENDING else [Event(event.id, 1, {})]

    def run_timers() -> None:
        pass_time(inbox.database, 60)
        inbox.run_due()

    def revoke(session: Any) -> None:
        agent = get_client(session, admin.tenant_id, PrincipalKind.AGENT, inbox.agent.public_id)
        release_leases(session, admin, agent, {event.id: 1})

    def redrive_question() -> None:
        event.expert.reject(question := event.expert.take_one())
        event.expert.redrive(question.id)

    def retain() -> None:
        age = inbox.run(database_now) - inbox.row(event.id).available_at
        pass_time(inbox.database, 1 - age.total_seconds(), days=30)
        inbox.retain()

    actions: dict[Trigger, Callable[[], object]] = {
        **dict.fromkeys(
            (Trigger.DUE, Trigger.RETRY, Trigger.LEASE_END, Trigger.EXPIRE), run_timers
        ),
        Trigger.CLAIM: inbox.take_one,
        Trigger.RESUME: lambda: inbox.resume(CLAIM_ID, *held),
        Trigger.ACK: lambda: inbox.order(Ack(event.id, 1)),
        Trigger.COMMIT: lambda: inbox.run(lambda s: commit_through(s, inbox.agent, 1, None)),
        Trigger.RELEASE: lambda: inbox.order(Release(event.id, 1)),
        Trigger.ASK: event.ask,
        Trigger.ANSWER: lambda: event.expert.ack(event.expert.take_one()),
        Trigger.REOPEN: redrive_question,
        Trigger.FAIL: lambda: inbox.order(Release(event.id, 1, error=BOOM)),
        Trigger.REVOKE: lambda: inbox.run(revoke),
        Trigger.REJECT: lambda: inbox.order(Reject(event.id, 1, "never")),
        Trigger.CANCEL: lambda: inbox.cancel(event.id),
        Trigger.SUPERSEDE: lambda: PlainEvent.publish(event),
        Trigger.REMOVE: lambda: (inbox.run(inbox.removing()), work_off(inbox)),
        Trigger.ERASE: lambda: inbox.run(lambda s: erase_event(s, admin, event.id, "asked")),
        Trigger.RETENTION: retain,
        Trigger.REDRIVE: lambda: inbox.redrive(event.id),
        Trigger.DISCARD: lambda: inbox.discard(event.id),
    }
    actions[event.trigger]()


@pytest.mark.slow
@pytest.mark.parametrize(("source", "trigger", "target"), sorted(STATUS_CHANGES))
def test_transition_has_all_its_consequences(
    tenant: Tenant, source: Status, trigger: Trigger, target: Status
) -> None:
    for kind in (kind for kind in KINDS if kind.supports(source, trigger)):
        event = kind(tenant, source, trigger)
        (let_lease_lapse if trigger is Trigger.RESUME else prepare)(event, target)
        assert STATUS_BY_STATE[event.inbox.state(event.id)] is source
        cause_trigger(event, target)
        check_derived_rows(event, target)
        event.check(target)


def check_derived_rows(event: PlainEvent, target: Status) -> None:
    stored = event.inbox.run(lambda session: lookup.get_event(session, event.id, RowWithPayload))
    assert STATUS_BY_STATE[stored.state] is target
    assert event.inbox.run(lambda session: find_wrong_entries(session.connection())) == []
    since = event.read(select(EventFailure.quarantined_at).filter_by(event_id=event.id))
    assert any(since) is (target is Status.QUARANTINED)


def test_change_outside_the_table_is_refused(inbox: AgentInbox) -> None:
    event_id = inbox.publish().event_id

    def ack_without_claim(session: Any) -> None:
        locked = locks.lock_by_id(session, [event_id])
        change = transitions.Change(locked.rows[event_id], Trigger.ACK, State.COMPLETED)
        transitions.change_states(session, [change], locked.keys, locked.now)

    with pytest.raises(ValueError, match="cannot change CLAIMABLE to COMPLETED"):
        inbox.run(ack_without_claim)


def status(inbox: AgentInbox, event: bytes) -> Status:
    return Status(inbox.read(event)["status"])


@pytest.mark.slow
def test_triggers_outside_the_table_change_no_status(tenant: Tenant) -> None:
    starts = {verb: {s for s, v, _ in STATUS_CHANGES if v is verb} for verb in Trigger}
    inbox = tenant.agent()
    events = create_event_in_every_state(inbox)
    acts: dict[Trigger, Callable[[bytes], Any]] = {
        Trigger.ACK: lambda e: inbox.settle(Ack(e, 1)),
        Trigger.RELEASE: lambda e: inbox.settle(Release(e, 1)),
        Trigger.REJECT: lambda e: inbox.settle(Reject(e, 1, "never")),
        Trigger.CANCEL: inbox.cancel,
        Trigger.REDRIVE: inbox.redrive,
        Trigger.DISCARD: inbox.discard,
        Trigger.DUE: lambda _: inbox.run_due(),
        Trigger.RETENTION: lambda _: inbox.retain(),
    }
    wrong = []
    for name, event in events.items():
        for verb, act in acts.items():
            before = status(inbox, event)
            if before in starts[verb]:
                continue
            with suppress(RestanteError):
                act(event)
            if status(inbox, event) != before:
                wrong.append((name, verb))
    assert not wrong
