"""Read a conversation: its senders, outcomes and timing.

A conversation has the events with one correlation id, and their follow-ups (see `follow_ups`). An
event's public id also serves as a correlation id, for the conversation that this event starts.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy import func, select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.tenants import load_redacted_paths
from restante.audit.entries import Action
from restante.errors import NotFound
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import failures, lookup
from restante.inbox.events.answered_by import AnsweredBy, build_answered_by, load_answers
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, StoredRow
from restante.inbox.events.publication import hash_key
from restante.lifecycle import Status
from restante.models.inbox import EventCorrelation
from restante.permissions.roles import Permission
from restante.reporting.events import event_detail
from restante.reporting.events.event_timing import EventTiming, load_timings
from restante.storage.clock import database_now
from restante.times import parse_time

COUNT_CAP = 500
ACCESS_MINUTES = 60
"""How long one audit entry covers a conversation. An entry for each poll would flood the log."""
_EVENT_ID = EventCorrelation.event_id


@dataclass(frozen=True, slots=True, kw_only=True)
class Message:
    """One event of a conversation. Times are in UTC.

    Attributes:
        producer: The envelope's `producer`, with `kind`, `id` and `name`.
        timing: None unless the event has arrived in its inbox.
        ended_at: When it was completed, cancelled or quarantined, or when it expired. None if open.
        error: The last failure, as the API represents it.
        answered_by: The person who answered the event, if one did.
        content: None unless the reader has access to the contents.
    """

    event: event_detail.EventSummary
    producer: Mapping[str, Any]
    project: str
    attempts: int
    available_at: datetime
    timing: EventTiming | None
    ended_at: datetime | None
    archived: bool
    error: Mapping[str, Any] | None
    answered_by: AnsweredBy | None
    content: event_detail.VisibleContent | None


@dataclass(frozen=True, slots=True, kw_only=True)
class Conversation:
    """One page of a conversation, oldest first.

    Attributes:
        count: The number of events on all pages. Counting stops at COUNT_CAP + 1.
        ended_at: The latest end among this page's events and the conversation's first and last
            event. None if one of them is still open.
        older: The public id of the event that starts the previous page. `newer` and `newest` start
            the next and the last page. Each is None if there is no such page.
    """

    messages: list[Message]
    count: int
    started_at: datetime
    ended_at: datetime | None
    shows_contents: bool
    older: str | None
    newer: str | None
    newest: str | None


def read_conversation(
    session: Session,
    admin: AdminCaller,
    correlation_id: str,
    *,
    limit: int,
    start: bytes | None = None,
    shows_contents: bool = False,
) -> Conversation | None:
    """Return up to `limit` events from the id `start` on, or None if no event has the correlation id.

    Archived events are included. If there are no events from `start` on, the last page is returned.
    `shows_contents` adds the redacted contents. Pass it only within ACCESS_MINUTES of the
    administrator's call to `open_conversation`, which audits the read.
    """
    admin.require(Permission.EVENTS_READ)
    all_ids = ConversationIds(session, admin.tenant_id, correlation_id)
    last_ids = all_ids.last(limit)
    if not last_ids:
        return None
    first_id = (all_ids.first(1) or last_ids)[0]
    start = last_ids[-1] if start and start > last_ids[0] else start or first_id
    ids, older_ids = all_ids.first(limit + 1, start=start), all_ids.last(limit, before=start)
    rules = load_redacted_paths(session, admin) if shows_contents else None
    now = database_now(session)
    messages = _load_messages(session, ids[:limit], now, rules)
    outer_ids = sorted({first_id, last_ids[0]} - set(ids[:limit]))
    timed = [*messages, *_load_messages(session, outer_ids, now, None)]
    if not messages:
        return None
    ends = [message.ended_at for message in timed if message.ended_at]
    has_newer = len(ids) > limit
    return Conversation(
        messages=messages,
        count=all_ids.count(COUNT_CAP + 1),
        started_at=min(message.event.created_at for message in timed),
        ended_at=max(ends) if len(ends) == len(timed) else None,
        shows_contents=shows_contents,
        older=encode_id(Prefix.EVENT, older_ids[-1]) if older_ids else None,
        newer=encode_id(Prefix.EVENT, ids[limit]) if has_newer else None,
        newest=encode_id(Prefix.EVENT, last_ids[-1]) if has_newer else None,
    )


def open_conversation(session: Session, admin: AdminCaller, correlation_id: str) -> None:
    """Audit that the administrator reads a conversation's contents.

    The entry names the first event, because a correlation id can be erased and the log cannot.

    Raises:
        NotFound: No event of the tenant has this correlation id.
    """
    admin.require(Permission.EVENTS_READ)
    first_ids = ConversationIds(session, admin.tenant_id, correlation_id).first(1)
    if not first_ids:
        raise NotFound
    target = encode_id(Prefix.EVENT, first_ids[0])
    reason = f"all events in this event's conversation, for up to {ACCESS_MINUTES} minutes"
    admin.record(session, Action.PAYLOAD_READ, target, reason=reason)


MAX_THREAD_DEPTH = 6
"""The maximum indentation depth in a thread."""


@dataclass(frozen=True, slots=True)
class ThreadEntry:
    """An event in a thread. `depth` is the number of its ancestors in the list."""

    event: event_detail.EventSummary
    depth: int

    @property
    def recipient_id(self) -> str:
        """The public id of the event's recipient."""
        return self.event.recipient_id


def load_thread(
    session: Session, admin: AdminCaller, correlation_id: str, *, limit: int
) -> tuple[list[ThreadEntry], bool]:
    """Return the first events of a conversation with each below its cause, and whether there are more."""
    admin.require(Permission.EVENTS_READ)
    ids, now = (
        ConversationIds(session, admin.tenant_id, correlation_id).first(limit + 1),
        database_now(session),
    )
    events = [
        event_detail.summarize_event(found, now)
        for found in lookup.load_events(session, ids[:limit], StoredRow).values()
    ]
    listed_ids = {event.event_id for event in events}
    children: dict[str | None, list[event_detail.EventSummary]] = {}
    for event in events:
        # An event whose cause is itself, or is not in the list, is a root.
        cause = event.causation_id if event.causation_id in listed_ids - {event.event_id} else None
        children.setdefault(cause, []).append(event)
    ordered: list[ThreadEntry] = []
    stack = [(event, 0) for event in reversed(children.pop(None, []))]
    while stack:
        event, depth = stack.pop()
        ordered.append(ThreadEntry(event, min(depth, MAX_THREAD_DEPTH)))
        stack += [(child, depth + 1) for child in reversed(children.pop(event.event_id, []))]
    # Events in a causation cycle have no root.
    ordered += [ThreadEntry(event, 0) for rest in children.values() for event in rest]
    return ordered, len(ids) > limit


class ConversationIds:
    """The ids of a conversation's events. The event that a conversation is named after has no row."""

    def __init__(self, session: Session, tenant_id: bytes, correlation_id: str) -> None:
        self._connection = session.connection()
        self._indexed = select(_EVENT_ID).where(
            EventCorrelation.tenant_id == tenant_id,
            EventCorrelation.correlation_hash == hash_key(correlation_id),
        )
        self._named: list[bytes] = []
        if (named_id := decode_id(Prefix.EVENT, correlation_id)) is not None:
            with suppress(NotFound):
                lookup.get_tenant_event(session, tenant_id, named_id, StoredRow)
                self._named = [named_id]

    def first(self, limit: int, *, start: bytes | None = None) -> list[bytes]:
        """Return up to `limit` ids from `start` on, oldest first."""
        query = self._indexed if start is None else self._indexed.where(start <= _EVENT_ID)
        found = self._connection.scalars(query.order_by(_EVENT_ID).limit(limit))
        named = [event_id for event_id in self._named if start is None or event_id >= start]
        return sorted([*found, *named])[:limit]

    def last(self, limit: int, *, before: bytes | None = None) -> list[bytes]:
        """Return up to `limit` ids before `before`, newest first."""
        query = self._indexed if before is None else self._indexed.where(before > _EVENT_ID)
        found = self._connection.scalars(query.order_by(_EVENT_ID.desc()).limit(limit))
        named = [event_id for event_id in self._named if before is None or event_id < before]
        return sorted([*found, *named], reverse=True)[:limit]

    def count(self, cap: int) -> int:
        """Count the events, up to `cap`."""
        query = select(func.count()).select_from(self._indexed.limit(cap).subquery())
        return min(cap, self._connection.execute(query).scalar_one() + len(self._named))


def _load_messages(
    session: Session, event_ids: list[bytes], now: datetime, rules: tuple[str, ...] | None
) -> list[Message]:
    """Load the events that still exist. Their contents are left out if `rules` is None."""
    if not event_ids:
        return []
    events: Sequence[LocatedEvent[StoredRow]]
    if rules is None:
        events, contents = list(lookup.load_events(session, event_ids, StoredRow).values()), {}
    else:
        events = loaded = list(lookup.load_events(session, event_ids, RowWithPayload).values())
        contents = event_detail.load_contents(session, loaded, rules)
    failed = failures.load_last_failures(session, event_ids)
    errors = {event_id: failure.error for event_id, failure in failed.items()}
    timings = load_timings(session, [found.row for found in events], now)
    answers, messages = load_answers(session, event_ids), []
    for found in events:
        row, event = found.row, event_detail.summarize_event(found, now)
        envelope = orjson.loads(row.envelope)
        error, answer = errors.get(found.event_id), answers.get(found.event_id)
        ended_at = row.finished_at
        if event.status is Status.QUARANTINED:
            ended_at = parse_time(error["at"]) if error else now
        elif event.status is Status.EXPIRED:
            ended_at = ended_at or row.expires_at
        messages.append(
            Message(
                event=event,
                producer=envelope["producer"],
                project=envelope["project"],
                attempts=row.attempts,
                available_at=row.available_at,
                timing=timings.get(found.event_id),
                ended_at=ended_at,
                archived=found.table == "archived_event",
                error=error,
                answered_by=build_answered_by(answer.member_id, answer.email) if answer else None,
                content=contents.get(found.event_id),
            )
        )
    return messages
