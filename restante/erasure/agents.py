"""Erase a removed agent's data, as a bulk job that works in small transactions.

The job goes through `_STEPS` in order. Each transaction saves its position with its changes, so an
interrupted job continues where it stopped. No index leads from a producer to its events, so the job
reads the envelopes of all the tenant's events once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal, NamedTuple

import orjson
from sqlalchemy import ColumnElement, delete, or_, select, update
from sqlalchemy.orm import QueryableAttribute, Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import get_client
from restante.audit.entries import Action
from restante.bulk.jobs import insert_job
from restante.bulk.runner import ScanProgress
from restante.erasure.copies import load_orphaned_notices, measure_copies
from restante.erasure.events import erase
from restante.errors import ValidationFailed
from restante.ids import Prefix, PublicIdProperty, encode_id
from restante.inbox.events import lookup
from restante.inbox.state.cancel import cancel_for_removal
from restante.inbox.state.reports import SERVER_PRODUCER
from restante.models.a2a import A2ATask
from restante.models.accounts import Client, ClientStatus, PrincipalKind
from restante.models.auth import Credential, DeviceAuthorization, Login
from restante.models.bulk import BulkAction, BulkJob, JobState
from restante.models.callbacks import Callback, CallbackResponse, CallbackSecret
from restante.models.coordination import Assignment, MemoryEntry, Room, RoomPost
from restante.models.inbox import (
    AgentRefusal,
    ArchivedEvent,
    IdempotencyKey,
    Inbox,
    InboxEvent,
    InboxOutage,
    OrderingKey,
    ScheduledEvent,
    SupersedeKey,
)
from restante.models.outboxes import OutboxReport
from restante.models.schedules import Schedule
from restante.permissions.roles import Permission
from restante.schedules.template import load_template
from restante.storage.batches import fit_batch, fit_ids, fit_rows, row_bytes
from restante.storage.loading import count_rows

SCAN_SIZE = 500
"""The number of events that one transaction examines."""
ERASED_URL = "https://erased.invalid/"


def start_agent_erasure(session: Session, admin: AdminCaller, public_id: str, reason: str) -> bytes:
    """Start the job that erases a removed agent, or find the one that is running. Return its id.

    Raises:
        NotFound: The tenant has no such agent.
        ValidationFailed: The agent has not been removed.
    """
    admin.require(Permission.DATA_ERASE)
    tenant_id = admin.tenant_id
    agent = get_client(session, tenant_id, PrincipalKind.AGENT, public_id, locked=True)
    if agent.status is not ClientStatus.REMOVED:
        raise ValidationFailed.at(
            "agent_id",
            f"names an agent that is {agent.status}. Remove the agent first, then erase its data.",
        )
    job_id: bytes | None = session.scalar(
        select(BulkJob.job_id).where(
            BulkJob.tenant_id == tenant_id,
            BulkJob.agent_id == agent.id,
            BulkJob.action == BulkAction.ERASE,
            BulkJob.state == JobState.RUNNING,
        )
    )
    if job_id is None:
        total = sum(
            count_rows(session, select(model.recipient_id).filter_by(recipient_id=agent.id))
            for model in (ScheduledEvent, InboxEvent, ArchivedEvent)
        )
        job_id = insert_job(
            session, admin, BulkAction.ERASE, reason, agent_id=agent.id, matched=total, total=total
        )
    reason = f"{encode_id(Prefix.JOB, job_id)}: {reason}"
    admin.record(session, Action.AGENT_ERASE, agent.public_id, reason=reason)
    return job_id


@dataclass(slots=True)
class _Batch:
    """One transaction of the job. `erased` and `found` count events, for the job's progress."""

    session: Session
    tenant_id: bytes
    agent_id: bytes
    actor: str
    limit: int
    erased: int = 0
    found: int = 0

    public_id = PublicIdProperty(Prefix.AGENT, "agent_id")

    def next_keys(
        self, key: QueryableAttribute[Any], after: str, *where: ColumnElement[bool]
    ) -> Sequence[Any]:
        """Return the next values of a binary column, after the one whose hex digits are `after`."""
        query = select(key).where(key > bytes.fromhex(after), *where).order_by(key)
        return self.session.scalars(query.limit(self.limit)).all()

    def erase_first(
        self, kind: Literal["event_ids", "assignment_ids", "task_ids"], ids: Sequence[bytes]
    ) -> Sequence[bytes]:
        """Erase the leading records that fit into the transaction with their copies. Return them."""
        measure = partial(measure_copies, self.session, self.tenant_id)
        fitting = fit_batch(self.session, ids, lambda some: measure(**{kind: some}))
        erase(self.session, self.tenant_id, self.actor, **{kind: fitting})
        return fitting


_Step = Callable[[_Batch, str], str | None]
"""A function that continues after a position, and returns the next one or None at its end."""


def erase_agent_batch(session: Session, job: Any, limit: int) -> ScanProgress:
    """Erase up to `limit` of the records that follow the job's position."""
    batch = _Batch(session, job.tenant_id, job.agent_id, job.actor_id or job.actor_kind, limit)
    names = list(_STEPS)
    name, _, after = (job.position or names[0]).partition(" ")
    if (reached := _STEPS[name](batch, after)) is not None:
        position: str | None = f"{name} {reached}"
    else:
        position = next(iter(names[names.index(name) + 1 :]), None)
    return ScanProgress(position, batch.erased, batch.found)


class _Segment(NamedTuple):
    """A part of an inbox's events, and the column that orders it."""

    key: QueryableAttribute[Any]
    where: tuple[ColumnElement[bool], ...] = ()


# In the order in which an event moves, so that one that moves meanwhile is not missed.
_SEGMENTS = (
    _Segment(ScheduledEvent.event_id),
    _Segment(InboxEvent.sequence_number),
    _Segment(ArchivedEvent.sequence_number),
    _Segment(ArchivedEvent.event_id, (ArchivedEvent.sequence_number.is_(None),)),
)


def _list_events(
    session: Session, recipient_id: bytes, after: str, limit: int
) -> list[tuple[str, bytes]]:
    """Return the position and id of an inbox's next events. An empty list means there are no more."""
    first, _, last_key = after.partition(" ")
    events: list[tuple[str, bytes]] = []
    for index in range(int(first or 0), len(_SEGMENTS)):
        key, where = _SEGMENTS[index]
        is_number = key.name == "sequence_number"
        query = select(key.label("position"), key.table.c.event_id).where(
            key.table.c.recipient_id == recipient_id,
            key > (int(last_key or 0) if is_number else bytes.fromhex(last_key)),
            *where,
        )
        events += [
            (f"{index} {row.position if is_number else row.position.hex()}", row.event_id)
            for row in session.execute(query.order_by(key).limit(limit - len(events)))
        ]
        if len(events) == limit:
            break
        last_key = ""
    return events


def _cancel_open_events(batch: _Batch, after: str) -> str | None:
    """Finish the removal first, because senders are waiting. The position counts the batches."""
    done = cancel_for_removal(batch.session, batch.agent_id, actor=batch.actor, limit=batch.limit)
    return None if done is None else str(int(after or 0) + 1)


def _erase_received_events(batch: _Batch, after: str) -> str | None:
    events = _list_events(batch.session, batch.agent_id, after, batch.limit)
    batch.erased = len(batch.erase_first("event_ids", [event_id for _, event_id in events]))
    return events[batch.erased - 1][0] if events else None


def _erase_published_events(batch: _Batch, after: str) -> str | None:
    """Search the other inboxes. The position is an inbox, and a position in it unless it is done."""
    inbox_hex, _, within = after.partition(" ")
    recipient_ids = batch.next_keys(
        Inbox.recipient_id,
        inbox_hex,
        Inbox.tenant_id == batch.tenant_id,
        Inbox.recipient_id != batch.agent_id,
        Inbox.head + Inbox.scheduled_total > 0,
    )
    for recipient_id in [bytes.fromhex(inbox_hex)] if within else recipient_ids:
        if events := _list_events(batch.session, recipient_id, within, SCAN_SIZE):
            return f"{recipient_id.hex()} {_erase_published_among(batch, events)}"
    return inbox_hex if within else _last_key(recipient_ids)


def _erase_published_among(batch: _Batch, events: Sequence[tuple[str, bytes]]) -> str:
    """Erase the first of these events that hold the agent's data, and return the position reached.

    These are the events that it published, and the notices that have outlived its own events.
    """
    producers = {
        row.event_id: orjson.loads(row.envelope)["producer"]["id"]
        for row in lookup.iter_envelopes(batch.session, [event_id for _, event_id in events])
    }
    targets = {id_: id_ for id_, producer in producers.items() if producer == batch.public_id}
    if notices := [id_ for id_, producer in producers.items() if producer == SERVER_PRODUCER["id"]]:
        targets |= load_orphaned_notices(batch.session, notices, batch.public_id)
    chosen = [event for event in events if event[1] in targets][: batch.limit]
    chosen = chosen[: len(batch.erase_first("event_ids", [targets[id_] for _, id_ in chosen]))]
    batch.erased = batch.found = len(chosen)
    return (chosen if len(chosen) < len(targets) else events)[-1][0]


def _erase_assignments(batch: _Batch, after: str) -> str | None:
    """Erase the agent's assignments, including those that have no event."""
    ids = batch.next_keys(
        Assignment.assignment_id,
        after,
        Assignment.tenant_id == batch.tenant_id,
        or_(Assignment.created_by == batch.public_id, Assignment.agent_id == batch.agent_id),
    )
    return _last_key(batch.erase_first("assignment_ids", ids))


def _erase_tasks(batch: _Batch, after: str) -> str | None:
    """Erase the agent's A2A tasks, including those that have outlived their events."""
    ids = batch.next_keys(
        A2ATask.task_id,
        after,
        A2ATask.tenant_id == batch.tenant_id,
        or_(A2ATask.caller_id == batch.agent_id, A2ATask.agent_id == batch.agent_id),
    )
    return _last_key(batch.erase_first("task_ids", ids))


def _delete_schedules(batch: _Batch, after: str) -> str | None:
    """Delete the schedules that the agent created, or that publish to no other agent."""
    ids = batch.next_keys(Schedule.schedule_id, after, Schedule.tenant_id == batch.tenant_id)
    ids = fit_ids(batch.session, ids, Schedule.schedule_id)
    schedules = select(Schedule.__table__).where(Schedule.schedule_id.in_(ids))
    for row in batch.session.execute(schedules).all():
        is_own = row.created_by == batch.public_id
        if is_own or {*load_template(row).recipients} == {batch.agent_id}:
            batch.session.execute(delete(Schedule).where(Schedule.schedule_id == row.schedule_id))
    return _last_key(ids)


def _delete_posts(batch: _Batch, after: str) -> str | None:
    """Delete the agent's room posts. The position is a room, and a post number unless it is done."""
    room_hex, _, number = after.partition(" ")
    if not number:
        room_ids = batch.next_keys(Room.room_id, room_hex, Room.tenant_id == batch.tenant_id)
        if not room_ids:
            return None
        room_hex = room_ids[0].hex()
    posts = batch.session.execute(
        select(RoomPost.number, RoomPost.post_id, RoomPost.author)
        .where(RoomPost.room_id == bytes.fromhex(room_hex), RoomPost.number > int(number or 0))
        .order_by(RoomPost.number)
        .limit(SCAN_SIZE)
    ).all()
    numbers = {post.post_id: post.number for post in posts if post.author == batch.public_id}
    post_ids = fit_ids(batch.session, list(numbers)[: batch.limit], RoomPost.post_id)
    for post_id in post_ids:
        batch.session.execute(delete(RoomPost).where(RoomPost.post_id == post_id))
    if len(post_ids) < len(numbers):
        return f"{room_hex} {numbers[post_ids[-1]]}"
    return f"{room_hex} {posts[-1].number}" if len(posts) == SCAN_SIZE else room_hex


def _delete_rows(owner: QueryableAttribute[Any], batch: _Batch, after: str) -> str | None:
    """Delete some of the rows whose column `owner` is the agent. The position counts the batches."""
    table = owner.table
    query = select(*table.primary_key, row_bytes(table)).where(owner == batch.agent_id)
    keys = fit_rows(batch.session, batch.session.execute(query.limit(batch.limit)).all())
    for key in keys:
        is_row = (column == getattr(key, column.name) for column in table.primary_key)
        batch.session.execute(delete(table).where(*is_row))
    return str(int(after or 0) + 1) if keys else None


def _erase_saved_responses(batch: _Batch, after: str) -> str | None:
    """Erase the responses that were saved for the agent's retries. They can name memory keys."""
    is_own = IdempotencyKey.principal_id == batch.agent_id
    hashes = batch.next_keys(IdempotencyKey.key_hash, after, is_own)
    batch.session.execute(
        update(IdempotencyKey)
        .where(is_own, IdempotencyKey.key_hash.in_(hashes))
        .values(result_ids=b"null")
    )
    return _last_key(hashes)


def _erase_profile(batch: _Batch, _: str) -> None:
    """Erase the agent's description, its callback addresses and the details of its logins."""
    agent_id = batch.agent_id
    for table, names in (
        (Client, ("description", "capabilities")),
        (Credential, ("description",)),
        (Login, ("host", "user_agent", "address")),
        (DeviceAuthorization, ("host", "user_agent", "address")),
    ):
        statement = update(table).filter_by(principal_id=agent_id)
        batch.session.execute(statement.values(dict.fromkeys(names)))
    cleared = dict.fromkeys(
        ("status_reason", "challenge_certificate_names", "challenge_due_at", "due_at")
    )
    batch.session.execute(
        update(Callback)
        .where(Callback.agent_id == agent_id)
        .values(
            url=ERASED_URL, status="removed", header_names=(), headers_encrypted=None, **cleared
        )
    )
    callback_ids = batch.session.scalars(
        select(Callback.callback_id).where(Callback.agent_id == agent_id)
    )
    for callback_id in callback_ids.all():
        for model in (CallbackSecret, CallbackResponse):
            batch.session.execute(delete(model).filter_by(callback_id=callback_id))


def _last_key(keys: Sequence[bytes]) -> str | None:
    return keys[-1].hex() if keys else None


# Running jobs store these names. Schedules go first, because they publish new events.
_STEPS: dict[str, _Step] = {
    "schedules": _delete_schedules,
    "open": _cancel_open_events,
    "received": _erase_received_events,
    "published": _erase_published_events,
    "assignments": _erase_assignments,
    "tasks": _erase_tasks,
    "posts": _delete_posts,
    "memory": partial(_delete_rows, MemoryEntry.agent_id),
    "ordering_keys": partial(_delete_rows, OrderingKey.recipient_id),
    "supersede_keys": partial(_delete_rows, SupersedeKey.recipient_id),
    "refusal": partial(_delete_rows, AgentRefusal.recipient_id),
    "outage": partial(_delete_rows, InboxOutage.recipient_id),
    "outbox_reports": partial(_delete_rows, OutboxReport.principal_id),
    "responses": _erase_saved_responses,
    "profile": _erase_profile,
}
