"""Escalate events that stay unread for too long, to an agent of the project or to the operators.

An event is unread if it is pending, was never claimed and has no read mark (see `read_marks`). A
checkpoint for each inbox and project (table `unread_mark`) records how far the scan has come. Each
event is therefore examined once and needs no timer of its own.

Events are read without locks, so claims are not affected. Lock order: the inbox row of the agent
that receives the escalations, then the checkpoint.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any, Protocol

import orjson
from sqlalchemy import Select, bindparam, func, insert, select, update

from restante.accounts.projects import EscalationPolicy, can_receive
from restante.inbox.publishing.append import append, lock_inboxes
from restante.inbox.publishing.publication import NewEvent
from restante.inbox.read_marks import BUFFERED_FOR, may_have_buffered_marks, read_times
from restante.inbox.reports import build_server_event, server_envelope
from restante.lifecycle import PENDING_STATES, effective_state
from restante.session import Session
from restante.storage.clock import CLOCK_TOLERANCE, database_now, format_timestamp
from restante.storage.ids import Prefix, encode_id, new_ids
from restante.storage.tables.inbox import (
    agent_inbox,
    event_content,
    inbox,
    unread_escalation,
    unread_mark,
)
from restante.storage.transaction import retry_on_duplicate

EVENT_TYPE = "unread_escalation"
SCAN_LIMIT = 500
"""The number of events examined in one transaction."""


class UnreadEventRow(Protocol):
    """An event that its recipient has not read in time."""

    recipient_id: bytes
    sequence_number: int
    event_id: bytes
    available_at: datetime


@dataclass(frozen=True, slots=True)
class EscalationResult:
    """How many events were escalated, and whether more may need to be examined."""

    events: int
    has_more: bool


def inboxes_due_for_escalation(
    session: Session, policy: EscalationPolicy, *, limit: int, after: bytes = b""
) -> list[bytes]:
    """Return the ids of inboxes with unexamined events that are old enough, after `after`."""
    rows = session.execute(
        _DUE_INBOXES,
        {
            "tenant": policy.tenant_id,
            "project": policy.project_id,
            "after": after,
            "cutoff": (now := database_now(session)) - policy.after,
            "horizon": now + CLOCK_TOLERANCE,
            "max_rows": limit,
        },
    )
    return list(rows.scalars())


def escalate(session: Session, policy: EscalationPolicy, recipient_id: bytes) -> EscalationResult:
    """Escalate an inbox's overdue unread events, and advance its checkpoint past them.

    Escalations go to the policy's agent. They go to the operators instead if the events are in that
    agent's own inbox, or if the agent was removed or has lost access to the project.
    """
    target_id = policy.agent_id
    if target_id == recipient_id or (
        target_id is not None and not can_receive(session, policy.tenant_id, target_id, policy.slug)
    ):
        target_id = None
    head = None if target_id is None else lock_inboxes(session, [target_id])[target_id].head
    checkpoint = _lock_checkpoint(session, policy, recipient_id)
    now = database_now(session)
    # Read the head first. If no event follows the checkpoint, there is then none up to the head.
    examined = session.scalar(select(inbox.c.head).where(inbox.c.recipient_id == recipient_id))
    rows = session.execute(_NEXT_EVENTS, {"recipient": recipient_id, "mark": checkpoint}).all()
    cutoff = now - policy.after
    if may_have_buffered_marks(session, recipient_id, now):
        # Wait for the marks of reads that happened before an event's deadline.
        cutoff -= BUFFERED_FOR
    overdue = []
    for row in rows:
        # An event from a clock that was ahead counts as overdue, or it would hold up all later ones.
        if cutoff < row.available_at <= now + CLOCK_TOLERANCE:
            examined = row.sequence_number - 1
            break
        examined = row.sequence_number
        overdue.append(row)
    session.execute(
        update(unread_mark)
        .filter_by(recipient_id=recipient_id, project_id=policy.project_id)
        .values(sequence_number=examined)
    )
    if not overdue:
        return EscalationResult(0, has_more=False)
    unclaimed = [
        row
        for row in overdue
        if row.project_id == policy.project_id
        and effective_state(row, now) in PENDING_STATES
        and row.first_claimed_at is None
    ]
    read = read_times(session, unclaimed)
    unread = [row for row in unclaimed if row.sequence_number not in read]
    if unread:
        ids = new_ids(len(unread)) if target_id is not None else [None] * len(unread)
        _record_escalations(session, policy, unread, target_id, ids, now)
        if target_id is not None and head is not None:
            events = _build_events(session, policy, unread, target_id, ids, now)
            append(session, events, {target_id: head}, now)
    return EscalationResult(len(unread), has_more=len(overdue) == SCAN_LIMIT)


def _lock_checkpoint(session: Session, policy: EscalationPolicy, recipient_id: bytes) -> int:
    """Lock the checkpoint, creating it if needed, and return the last sequence number examined."""
    where = (
        unread_mark.c.recipient_id == recipient_id,
        unread_mark.c.project_id == policy.project_id,
    )
    stored = session.execute(
        select(unread_mark.c.sequence_number).where(*where).with_for_update()
    ).scalar()
    if stored is None:
        with retry_on_duplicate():
            session.execute(
                insert(unread_mark),
                {
                    "recipient_id": recipient_id,
                    "project_id": policy.project_id,
                    "sequence_number": 0,
                },
            )
    return stored or 0


def _record_escalations(
    session: Session,
    policy: EscalationPolicy,
    unread: Sequence[UnreadEventRow],
    target_id: bytes | None,
    ids: Sequence[bytes | None],
    now: datetime,
) -> None:
    session.execute(
        insert(unread_escalation),
        [
            {
                "event_id": row.event_id,
                "tenant_id": policy.tenant_id,
                "project_id": policy.project_id,
                "recipient_id": row.recipient_id,
                "created_at": now,
                "escalated_to": target_id,
                "escalation_event_id": event_id,
            }
            for row, event_id in zip(unread, ids, strict=True)
        ],
    )


def _build_events(
    session: Session,
    policy: EscalationPolicy,
    unread: Sequence[UnreadEventRow],
    target_id: bytes,
    ids: Sequence[bytes | None],
    now: datetime,
) -> list[NewEvent]:
    contents = session.execute(
        select(event_content.c.sequence_number, event_content.c.envelope).where(
            event_content.c.recipient_id == unread[0].recipient_id,
            event_content.c.sequence_number.in_([row.sequence_number for row in unread]),
        )
    )
    envelopes = {row.sequence_number: orjson.loads(row.envelope) for row in contents}
    events = []
    for row, event_id in zip(unread, ids, strict=True):
        original = envelopes[row.sequence_number]
        envelope = server_envelope(original, row.event_id, now, type=EVENT_TYPE)
        payload = _build_payload(row, original, now)
        event = build_server_event(session, target_id, policy.project_id, envelope, payload, now)
        events.append(replace(event, event_id=event_id or b"", original_id=row.event_id))
    return events


def _build_payload(row: UnreadEventRow, envelope: dict[str, Any], now: datetime) -> bytes:
    """Describe an unread event. Its own payload is left out, because only its recipient may see it."""
    return orjson.dumps(
        {
            "type": EVENT_TYPE,
            "event_id": encode_id(Prefix.EVENT, row.event_id),
            "recipient_id": encode_id(Prefix.AGENT, row.recipient_id),
            "event_type": envelope["type"],
            "priority": envelope["priority"],
            "available_at": format_timestamp(row.available_at),
            "unread_seconds": max(0, int((now - row.available_at).total_seconds())),
        }
    )


_CHECKPOINT = func.coalesce(unread_mark.c.sequence_number, 0)
# With `>`, this correlated subquery would read the inbox from its start. If retention or a restore
# has left a gap here, the inbox counts as due, and `escalate` moves the checkpoint across the gap.
_FIRST_AVAILABLE_AT = (
    select(agent_inbox.c.available_at)
    .where(
        agent_inbox.c.recipient_id == inbox.c.recipient_id,
        agent_inbox.c.sequence_number == _CHECKPOINT + 1,
    )
    .correlate(inbox, unread_mark)
    .scalar_subquery()
)
_DUE_INBOXES: Select[Any] = (
    select(inbox.c.recipient_id)
    .outerjoin(
        unread_mark,
        (unread_mark.c.recipient_id == inbox.c.recipient_id)
        & (unread_mark.c.project_id == bindparam("project")),
    )
    .where(
        inbox.c.tenant_id == bindparam("tenant"),
        inbox.c.recipient_id > bindparam("after"),
        inbox.c.head > _CHECKPOINT,
        _FIRST_AVAILABLE_AT.between(bindparam("cutoff"), bindparam("horizon")).is_not(True),
    )
    .order_by(inbox.c.recipient_id)
    .limit(bindparam("max_rows"))
)
_NEXT_EVENTS = (
    select(
        agent_inbox.c.recipient_id,
        agent_inbox.c.sequence_number,
        agent_inbox.c.event_id,
        agent_inbox.c.project_id,
        agent_inbox.c.state,
        agent_inbox.c.available_at,
        agent_inbox.c.expires_at,
        agent_inbox.c.finished_at,
        agent_inbox.c.first_claimed_at,
        agent_inbox.c.due_at,
    )
    .with_hint(agent_inbox, "FORCE INDEX (PRIMARY)", "mysql")
    .where(
        agent_inbox.c.recipient_id == bindparam("recipient"),
        agent_inbox.c.sequence_number > bindparam("mark"),
    )
    .order_by(agent_inbox.c.sequence_number)
    .limit(SCAN_LIMIT)
)
