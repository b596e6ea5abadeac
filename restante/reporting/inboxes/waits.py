"""Say why a scheduled or pending event waits: its `waiting_for`.

`decide_reason` is the only place that decides. It reads the event's state and the inbox's summary,
as a claim does.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from datetime import datetime
from itertools import chain
from typing import Any

from sqlalchemy import bindparam, func, select
from sqlalchemy.orm import Session

from restante.accounts.clients import load_agent
from restante.auth.access import load_claimable_projects
from restante.callbacks import callbacks
from restante.callbacks.access import list_callback_projects, load_active_agents
from restante.ids import Prefix, parse_id
from restante.inbox.events import indexes, lookup, rows
from restante.inbox.events.lookup import StoredRow
from restante.inbox.reading.receipts import Receipt, get_receipt
from restante.inbox.reading.summary import InboxSummary, SummaryQuery, refresh_summaries
from restante.inbox.state.outages import MAX_REPORT_GAP
from restante.inbox.state.timers import run_due
from restante.lifecycle import (
    PENDING_STATES,
    State,
    Status,
    awaits_answer,
    effective_state,
    find_wait_start,
)
from restante.models.accounts import Client, ClientStatus
from restante.models.callbacks import Callback, CallbackMode, CallbackStatus
from restante.models.inbox import Inbox, InboxEvent, InboxOutage, QueueEntry, ScheduledEvent
from restante.permissions.principal import Principal
from restante.questions.answerers import load_enabled_answerers
from restante.reporting.inboxes.overviews import INBOX_COUNT_CAP, InboxOverview
from restante.reporting.inboxes.reasons import Reason
from restante.storage.repeated_select import RepeatedSelect

WAITING_FOR = (
    Reason.SCHEDULE,
    Reason.ANSWER,
    Reason.RETRY,
    Reason.ORDERING_KEY,
    Reason.PERSON,
    Reason.ACCESS,
    Reason.PAUSED,
    Reason.THROTTLED,
    Reason.IN_FLIGHT,
    Reason.OUTAGE,
    Reason.CALLBACK,
    Reason.AGENT,
)
"""The values of `waiting_for`. docs/reference/event-statuses.md describes each."""


@dataclass(slots=True)
class InboxAccess:
    """The ways in which the events of an inbox can be handled.

    Attributes:
        has_answerer: It is a question inbox with a member who is not disabled.
        project_ids: The projects in which a credential or a callback of the agent may claim.
        callbacks: The callback that serves each project, by project id. A working one is preferred.
    """

    agent: Client
    has_answerer: bool
    project_ids: set[bytes]
    callbacks: dict[bytes, Callback] = field(default_factory=dict)

    def allows(self, project_id: bytes) -> bool:
        """Return whether anyone may claim or answer the events of a project."""
        if self.agent.status is not ClientStatus.ACTIVE:
            return False
        return (
            self.has_answerer if self.agent.answered_by_people else project_id in self.project_ids
        )


@dataclass(slots=True)
class InboxFacts:
    """What can hold back the claimable events of an inbox."""

    agent: Client
    summary: InboxSummary
    has_outage: bool
    access: InboxAccess


@dataclass(slots=True)
class Wait:
    """The events of an inbox that wait for one reason.

    Attributes:
        first: The row of the oldest of them, or of the scheduled event that is due next.
        count: Their number. It may be too low if the inbox has more than `INBOX_COUNT_CAP` events.
    """

    reason: Reason
    facts: InboxFacts
    first: StoredRow
    count: int = 1

    @property
    def since(self) -> datetime:
        """When the first event became available, or when its delay will end."""
        return self.first.not_before or self.first.available_at

    @property
    def waits_since(self) -> datetime | None:
        """When the first event began to wait for its agent, or None if its wait is a chosen one."""
        return find_wait_start(self.first, self.facts.summary.now)

    @property
    def is_chosen(self) -> bool:
        """Whether the events wait for an answer, or for a time that their sender or handler chose."""
        return self.waits_since is None


def decide_reason(event: StoredRow, facts: InboxFacts) -> Reason | None:
    """Return the first reason that applies to an event, or None if it does not wait."""
    agent, summary = facts.agent, facts.summary
    state, hook = effective_state(event, summary.now), facts.access.callbacks.get(event.project_id)
    if state not in (State.SCHEDULED, *PENDING_STATES):
        return None
    has_access = facts.access.allows(event.project_id)
    applies = {
        Reason.SCHEDULE: state is State.SCHEDULED,
        Reason.ANSWER: awaits_answer(event),
        Reason.RETRY: state is State.DELAYED,
        Reason.ORDERING_KEY: state is State.WAITING,
        Reason.PERSON: agent.answered_by_people and has_access,
        Reason.ACCESS: not has_access,
        Reason.PAUSED: summary.paused,
        Reason.THROTTLED: summary.throttled_until is not None,
        Reason.IN_FLIGHT: summary.allowance <= 0,
        Reason.OUTAGE: facts.has_outage,
        Reason.CALLBACK: hook is not None and not _is_working(hook),
    }
    return next((reason for reason in applies if applies[reason]), Reason.AGENT)


def get_receipt_with_reason(session: Session, producer: Principal, event_id: bytes) -> Receipt:
    """Return a receipt like `get_receipt`, with `waiting_for`. Due timers run first, as for a claim."""
    receipt, wait = get_receipt(session, producer, event_id), None
    if receipt["status"] in (Status.SCHEDULED, Status.PENDING):
        if run_due(session, parse_id(Prefix.AGENT, receipt["recipient_id"]), nowait=True):
            receipt = get_receipt(session, producer, event_id)
        if not (wait := find_wait(session, producer.tenant_id, event_id)):
            receipt = get_receipt(session, producer, event_id)  # It has just stopped waiting.
    return receipt | {"waiting_for": wait and wait.reason}


def find_wait(session: Session, tenant_id: bytes, event_id: bytes) -> Wait | None:
    """Return why one of a tenant's events waits, or None if it is not scheduled or pending."""
    event = lookup.get_event(session, event_id, StoredRow)
    agent = load_agent(session, tenant_id, event.recipient_id)
    (facts,) = _load_facts(session, tenant_id, [agent])
    reason = decide_reason(event.row, facts)
    return Wait(reason, facts, event.row) if reason else None


def list_waits(
    session: Session, tenant_id: bytes, inboxes: Sequence[InboxOverview]
) -> dict[bytes, list[Wait]]:
    """Group the waiting events of a tenant's inboxes by reason, by agent id.

    The main reason comes first. That is the most common one, but an ordering key only passes on the
    reason of its head, and a chosen wait holds nothing up.
    """
    waits: dict[bytes, list[Wait]] = {item.agent.id: [] for item in inboxes}
    busy = [i for i in inboxes if i.counts[Status.PENDING] or i.counts[Status.SCHEDULED]]
    groups = _load_groups(session, busy)
    for facts in _load_facts(session, tenant_id, [item.agent for item in busy]):
        merged = dict[tuple[Reason, bool], Wait]()
        for row, count in groups[facts.agent.id]:
            if reason := decide_reason(row, facts):
                wait = Wait(reason, facts, row, 0)
                merged.setdefault((reason, wait.is_chosen), wait).count += count
        waits[facts.agent.id] = sorted(merged.values(), key=_rank)
    return waits


def _load_groups(
    session: Session, inboxes: Sequence[InboxOverview]
) -> dict[bytes, list[tuple[StoredRow, int]]]:
    """Return the first event and the size of each group by agent id, oldest first and scheduled last.

    The first event stands for all others with the same project, state and kind of delay.
    """
    groups = defaultdict[bytes, list[tuple[StoredRow, int]]](list)
    pending = [*_load_undelayed(session, inboxes), *_load_delayed(session, inboxes)]
    pending.sort(key=lambda group: group[0].sequence_number)
    for first, count in (*pending, *_load_scheduled(session, inboxes)):
        groups[first.recipient_id].append((first, count))
    return groups


def _load_undelayed(
    session: Session, inboxes: Sequence[InboxOverview]
) -> Iterator[tuple[StoredRow, int]]:
    groups = {
        group.first_id: group
        for item in inboxes
        for group in item.pending_groups
        if group.state != State.DELAYED
    }
    if not groups:
        return
    for first in session.execute(_EVENTS_BY_ID, {"ids": list(groups)}):
        group = groups[first.event_id]
        # A worker may have claimed the event since the count, while the rest of its group waits.
        yield replace(_build_row(first), state=group.state), group.events


def _load_delayed(
    session: Session, inboxes: Sequence[InboxOverview]
) -> Iterator[tuple[StoredRow, int]]:
    """Group delayed events by their rows, because the queue does not tell a retry from a question."""
    values = [
        {"recipient": item.agent.id}
        for item in inboxes
        if any(group.state == State.DELAYED for group in item.pending_groups)
    ]
    for row in chain.from_iterable(_DELAYED_GROUPS.rows_for_each(session, values)):
        yield _build_row(row), row.events


def _load_scheduled(
    session: Session, inboxes: Sequence[InboxOverview]
) -> Iterator[tuple[StoredRow, int]]:
    counts = {item.agent.id: item.counts[Status.SCHEDULED] for item in inboxes}
    values = [{"recipient": agent_id} for agent_id, count in counts.items() if count]
    for row in chain.from_iterable(_NEXT_SCHEDULED.rows_for_each(session, values)):
        yield _build_row(row), counts[row.recipient_id]


def _build_row(columns: Sequence[Any]) -> StoredRow:
    """Build a row from the leading columns. On MySQL, `RepeatedSelect` adds a column of its own."""
    return StoredRow(*columns[: len(fields(StoredRow))])


def _rank(wait: Wait) -> tuple[bool, bool, bool, int]:
    is_scheduled, is_behind = wait.reason is Reason.SCHEDULE, wait.reason is Reason.ORDERING_KEY
    return is_scheduled, is_behind, wait.is_chosen, -wait.count


def _load_facts(session: Session, tenant_id: bytes, agents: Sequence[Client]) -> list[InboxFacts]:
    if not (ids := [agent.id for agent in agents]):
        return []
    queries = [SummaryQuery(agent_id, (), count_in_flight=True) for agent_id in ids]
    summaries = refresh_summaries(session, queries, run_timers=False)
    outages = select(InboxOutage.recipient_id).where(
        InboxOutage.recipient_id.in_(ids),
        InboxOutage.started_at.is_not(None),
        InboxOutage.reported_at > summaries[ids[0]].now - MAX_REPORT_GAP,
    )
    in_outage = set(session.scalars(outages))
    access = load_access(session, tenant_id, agents)
    return [InboxFacts(a, summaries[a.id], a.id in in_outage, access[a.id]) for a in agents]


def load_access(
    session: Session, tenant_id: bytes, agents: Sequence[Client]
) -> dict[bytes, InboxAccess]:
    """Return the access to each agent's inbox by its id, with a fixed number of statements."""
    projects = load_claimable_projects(session, tenant_id, tuple(agent.id for agent in agents))
    answerers = load_enabled_answerers(session, agents)
    access = {a.id: InboxAccess(a, bool(answerers.get(a.id)), {*projects[a.id]}) for a in agents}
    _add_callbacks(session, access)
    return access


def _add_callbacks(session: Session, access: Mapping[bytes, InboxAccess]) -> None:
    hooks = sorted(session.scalars(_CALLBACKS, {"ids": list(access)}), key=_is_working)
    agents = load_active_agents(session, {hook.agent_id for hook in hooks})
    for hook in hooks:
        for project in list_callback_projects(agents.get(hook.agent_id), hook):
            access[hook.agent_id].callbacks[project.id] = hook
            if hook.mode is CallbackMode.DELIVER:  # The server claims for it.
                access[hook.agent_id].project_ids.add(project.id)


def _is_working(hook: Callback) -> bool:
    return hook.status is CallbackStatus.ACTIVE and not hook.failures


_CALLBACKS = callbacks.select_callbacks().where(
    Callback.agent_id.in_(bindparam("ids", expanding=True)),
    Callback.status.not_in(("rejected", "removed")),
)
_EVENT = InboxEvent
_COLUMNS = lookup.stored_columns(StoredRow, *rows.INBOX_TABLES)
_EVENTS_BY_ID = rows.join_content(rows.select_by_event_id(*_COLUMNS)).where(
    _EVENT.event_id.in_(bindparam("ids", expanding=True))
)
_CLAIM_END = rows.select_by_pk(_EVENT.claim_ended_by).where(
    indexes.is_event_of(QueueEntry.__table__)
)
_ENTRIES = (
    indexes.select_in_states(State.DELAYED)
    .add_columns(QueueEntry.project_id, _CLAIM_END.label("ended"))
    .where(Inbox.recipient_id == bindparam("recipient"))
    .limit(INBOX_COUNT_CAP + 1)
    .subquery()
)
_GROUPS = (
    select(func.min(_ENTRIES.c.sequence_number).label("number"), func.count().label("events"))
    .group_by(*_ENTRIES.c["project_id", "ended"])
    .subquery()
)
_DELAYED_GROUPS = RepeatedSelect(
    rows.join_content(
        rows.select_by_pk(*_COLUMNS, _GROUPS.c.events)
        .prefix_with("STRAIGHT_JOIN", dialect="mysql")
        .join_from(_GROUPS, InboxEvent, _EVENT.sequence_number == _GROUPS.c.number)
    ).where(_EVENT.recipient_id == bindparam("recipient"))
)
_NEXT_SCHEDULED = RepeatedSelect(
    select(*lookup.stored_columns(StoredRow, ScheduledEvent.__table__))
    .where(ScheduledEvent.recipient_id == bindparam("recipient"))
    .where(ScheduledEvent.due_at.is_not(None))
    .order_by(ScheduledEvent.due_at)
    .limit(1)
)
