"""Publish the occurrences of schedules that are due.

An occurrence's events and the change of its schedule's `next_at` commit together. The change
applies only if the row is still as it was read. If another process has published the occurrence,
or the schedule was updated, paused or deleted, the transaction rolls back. Each occurrence is therefore
published exactly once. The new `next_at` is computed from the current time, so one occurrence
stands for all that were missed.

Lock order: inbox rows, the rows that publishing locks, then the schedules in ascending order.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import cache, partial
from typing import Any, NamedTuple

from sqlalchemy import Row, bindparam, select, update
from sqlalchemy.orm import Session

from restante import errors
from restante.accounts.names import display_names
from restante.audit.chain import record
from restante.audit.entries import MAX_REASON_CHARACTERS, SERVER, Action
from restante.ids import Prefix, encode_id
from restante.inbox.events.publication import Publication
from restante.inbox.events.titles import make_title
from restante.inbox.publishing.publish import publish, write_events
from restante.inbox.state.append import lock_inboxes
from restante.instrumentation import EngineMetric, record_metric
from restante.models.schedules import Schedule
from restante.schedules.cron import Recurrence
from restante.schedules.manage import load_creator
from restante.schedules.offboarding import CREATOR_INACTIVE
from restante.schedules.template import load_template
from restante.storage.clock import CLOCK_TOLERANCE, database_now
from restante.storage.loading import change_rows
from restante.storage.tenant_status import not_suspended
from restante.storage.transaction import RetryTransaction, is_retry

MAX_BATCH_SCHEDULES = 50
MAX_SHARED_OCCURRENCES = 5
"""The most due occurrences with which a tenant shares batches with other tenants."""
MAX_BATCH_BYTES = 1024 * 1024
MIN_RETRY_DELAY = timedelta(seconds=1)
MAX_RETRY_DELAY = timedelta(seconds=15)
CORRECTION_DELAY = timedelta(seconds=30)
"""The least time for which a corrected schedule waits, in case the clock is only briefly behind."""

_PAUSING_ERRORS = (
    errors.NotFound,
    errors.InsufficientScope,
    errors.RecipientRefused,
    errors.ValidationFailed,
)
EXPECTED_ERRORS = (errors.InboxFull, *_PAUSING_ERRORS)
"""The errors with which publishing refuses an event. Any other error is a fault of the server."""

_NO_MORE_OCCURRENCES = "The cron expression has no further occurrence. Delete the schedule."
_MAX_LISTED_AGENTS = 5
_MAX_NAME_LENGTH = 48


class Occurrence(NamedTuple):
    """An occurrence that is due, with its schedule's times as they were read."""

    schedule_id: bytes
    tenant_id: bytes
    next_at: datetime
    due_at: datetime


@dataclass(frozen=True, slots=True)
class BatchResult:
    """The number of published occurrences, and those that were left because an inbox is locked."""

    published: int = 0
    skipped: Sequence[Occurrence] = ()


def list_due(
    session: Session, *, limit: int, skip_tenants: Sequence[bytes] = ()
) -> list[list[Occurrence]]:
    """Return up to `limit` due occurrences that have not failed, in batches for one transaction.

    A tenant with many of them gets batches of its own, so that the others do not wait for it.
    """
    values = {"now": database_now(session), "max_rows": limit}
    batches: list[list[Occurrence]] = []
    room = 0
    query = _FIRST_ATTEMPTS
    if skip_tenants:
        query = query.where(Schedule.tenant_id.not_in(skip_tenants))
    rows = session.execute(query, values).all()
    counts = Counter(row.tenant_id for row in rows)
    owners = {t: t if count > MAX_SHARED_OCCURRENCES else b"" for t, count in counts.items()}
    owner = None
    for row in sorted(rows, key=lambda row: owners[row.tenant_id]):
        *fields, size = row
        previous, owner = owner, owners[row.tenant_id]
        if owner != previous or size > room or len(batches[-1]) == MAX_BATCH_SCHEDULES:
            batches.append([])
            room = MAX_BATCH_BYTES
        batches[-1].append(Occurrence(*fields))
        room -= size
    return batches


def list_delayed(session: Session, *, limit: int) -> list[Occurrence]:
    """Return up to `limit` occurrences that have failed and are due for another attempt."""
    values = {"now": database_now(session), "max_rows": limit}
    return [Occurrence(*fields) for *fields, _ in session.execute(_RETRIES, values)]


def publish_occurrences(
    session: Session, occurrences: Sequence[Occurrence], *, wait: bool = False
) -> BatchResult:
    """Publish those of the occurrences that are still due, and advance their schedules.

    If this raises an error for a single occurrence, pass the error to `record_failure`.

    Args:
        session: The open transaction.
        occurrences: A batch from `list_due`, or an occurrence from `list_delayed`.
        wait: Whether to wait for locked inboxes instead of skipping their occurrences. A retry of
            the transaction never waits, so an inbox that stays locked costs one lock timeout.
    """
    rows = _load_unchanged(session, occurrences)
    if not rows or _undo_corrections(session, rows):
        return BatchResult()
    publications = {occurrence: _build_publication(row) for occurrence, row in rows.items()}
    recipient_ids = {r for publication in publications.values() for r in publication.recipients}
    locked = lock_inboxes(session, recipient_ids, skip_locked=not wait or is_retry(session))
    skipped = [o for o, p in publications.items() if not locked.keys() >= set(p.recipients)]
    ready = {occurrence: row for occurrence, row in rows.items() if occurrence not in skipped}
    if ready:
        load_sender = cache(partial(load_creator, session))
        for occurrence, row in ready.items():
            publish(session, load_sender(row.created_by), [publications[occurrence]])
        write_events(session)
        _advance(session, ready)
    return BatchResult(len(ready), skipped)


def record_failure(session: Session, occurrence: Occurrence, error: Exception) -> None:
    """Pause the schedule if its creator may no longer publish the event, and delay it otherwise.

    The delay grows with the time that the occurrence is overdue.
    """
    reason = _explain(session, occurrence.tenant_id, error)[:MAX_REASON_CHARACTERS]
    if isinstance(error, _PAUSING_ERRORS):
        statement = _UPDATE_UNCHANGED.values(
            next_at=None, due_at=None, paused_reason=reason, delayed_reason=None
        )
        if change_rows(session, statement, _identify(occurrence)):
            _record_pause(session, occurrence, reason)
        return
    now = database_now(session)
    delay = min(max((now - occurrence.next_at) / 4, MIN_RETRY_DELAY), MAX_RETRY_DELAY)
    statement = _UPDATE_UNCHANGED.values(due_at=now + delay, delayed_reason=reason)
    if change_rows(session, statement, _identify(occurrence)):
        record_metric(session, EngineMetric.SCHEDULE_TRIED, "delayed")


def correct_schedules(session: Session, after: bytes, limit: int) -> tuple[int, bytes]:
    """Check up to `limit` schedules, and correct those that are due later than their expression allows.

    Returns:
        The number of corrected schedules, and the next `after`, which is empty after the last one.
    """
    query = select(*_OCCURRENCE, Schedule.cron, Schedule.timezone, Schedule.last_published_at)
    query = query.where(Schedule.schedule_id > after).order_by(Schedule.schedule_id)
    rows = session.execute(query.limit(limit)).all()
    now, corrected = database_now(session), 0
    for row in [row for row in rows if row.due_at and row.due_at > now + CLOCK_TOLERANCE]:
        expected = Recurrence(row.cron, row.timezone).find_unpublished(now, row.last_published_at)
        next_at = min(row.next_at, expected or row.next_at)
        if row.due_at > next_at + MAX_RETRY_DELAY:
            due_at = max(next_at, now + CORRECTION_DELAY)
            statement = _UPDATE_UNCHANGED.values(next_at=next_at, due_at=due_at)
            corrected += change_rows(session, statement, _identify(Occurrence(*row[:4])))
    return corrected, rows[-1].schedule_id if len(rows) == limit else b""


def _undo_corrections(session: Session, rows: Mapping[Occurrence, Row[Any]]) -> bool:
    """Skip the published occurrences of schedules that were set back while the clock was behind.

    If this returns True, schedules are locked, so the rest of the batch must wait for the next pass.
    """
    found = False
    for occurrence, row in rows.items():
        last = row.last_published_at
        if last and row.next_at <= last <= database_now(session) + CLOCK_TOLERANCE:
            next_at = Recurrence(row.cron, row.timezone).find_next(last)
            values = {"next_at": next_at, "due_at": next_at, "delayed_reason": None}
            session.execute(_UPDATE_UNCHANGED, _identify(occurrence) | values)
            found = True
    return found


def _load_unchanged(
    session: Session, occurrences: Sequence[Occurrence]
) -> dict[Occurrence, Row[Any]]:
    """Return the schedule of each occurrence that nothing has changed, in ascending order."""
    query = select(Schedule.__table__).where(
        Schedule.schedule_id.in_([o.schedule_id for o in occurrences])
    )
    current = {
        Occurrence(row.schedule_id, row.tenant_id, row.next_at, row.due_at): row
        for row in session.execute(query)
    }
    return {o: current[o] for o in sorted(occurrences) if o in current}


def _build_publication(row: Row[Any]) -> Publication:
    # A producer's own keys cannot contain control characters, so they never equal this one.
    key = f"\0schedule {row.schedule_id.hex()}" if row.coalesces else None
    occurrence = (row.schedule_id, row.next_at)
    template = load_template(row)
    title = template.title or make_title(row.name)
    facts = "schedule" if row.coalesces else None  # Every occurrence is a repetition.
    return replace(template, title=title, supersedes_key=key, facts=facts, occurrence=occurrence)


def _advance(session: Session, rows: Mapping[Occurrence, Row[Any]]) -> None:
    """Move each schedule to its next occurrence. Raises RetryTransaction if one has changed."""
    # If the clock has stepped back, the occurrence that is being published must not come again.
    now = max(database_now(session), *(occurrence.next_at for occurrence in rows))
    find_next = cache(lambda cron, timezone: Recurrence(cron, timezone).find_next(now))
    changes = []
    for occurrence, row in rows.items():
        next_at = find_next(row.cron, row.timezone)
        if next_at is None:
            _record_pause(session, occurrence, _NO_MORE_OCCURRENCES)
        values = {
            "next_at": next_at,
            "due_at": next_at,
            "last_published_at": now,
            "paused_reason": None if next_at else _NO_MORE_OCCURRENCES,
            "delayed_reason": None,
        }
        changes.append(_identify(occurrence) | values)
    if change_rows(session, _UPDATE_UNCHANGED, changes) != len(changes):
        raise RetryTransaction
    record_metric(session, EngineMetric.SCHEDULE_TRIED, "published", count=len(rows))
    lags = [(now - occurrence.next_at).total_seconds() for occurrence in rows]
    record_metric(session, EngineMetric.SCHEDULE_LAG_SECONDS, durations=lags)


def _record_pause(session: Session, occurrence: Occurrence, reason: str) -> None:
    target = encode_id(Prefix.SCHEDULE, occurrence.schedule_id)
    record(session, occurrence.tenant_id, SERVER, Action.SCHEDULE_PAUSE, target, reason=reason)
    record_metric(session, EngineMetric.SCHEDULE_TRIED, "paused")


def _explain(session: Session, tenant_id: bytes, error: Exception) -> str:
    """Return why an occurrence was not published, and what to do about it."""
    match error:
        case errors.NotFound():
            return CREATOR_INACTIVE
        case errors.InsufficientScope():
            return (
                f"The schedule's creator may no longer publish in the project ({error.scopes[0]}). "
                "Grant the scope again, then resume the schedule."
            )
        case errors.RecipientRefused():
            return (
                "A recipient or the reply_to agent is removed or has no access to the project: "
                f"{_list_agents(session, tenant_id, error)}. If it still exists, restore its access "
                "and resume the schedule. Otherwise, delete the schedule and create a new one."
            )
        case errors.ValidationFailed():
            problem = error.members["errors"][0]
            field = problem["pointer"].removeprefix("/events/0/")
            return (
                f"The event is no longer valid, so update the schedule. {field} {problem['detail']}"
            )
        case errors.InboxFull() if error.members["recipients"]:
            return (
                f"A recipient's inbox is full: {_list_agents(session, tenant_id, error)}. The "
                "occurrence is published when the inbox has room."
            )
        case errors.InboxFull():
            return (
                "The tenant's inboxes are full (max_pending). The occurrence is published when "
                "they have room."
            )
    return "A server error prevented publishing. The server has logged it and keeps trying."


def _list_agents(
    session: Session, tenant_id: bytes, error: errors.InboxFull | errors.RecipientRefused
) -> str:
    agent_ids = error.members["recipients"]
    more = len(agent_ids) - _MAX_LISTED_AGENTS
    listed = agent_ids[:_MAX_LISTED_AGENTS]
    names = display_names(session, tenant_id, listed)
    return ", ".join(names.get(id_, id_)[:_MAX_NAME_LENGTH] for id_ in listed) + (
        f" and {more} more" if more > 0 else ""
    )


def _identify(occurrence: Occurrence) -> dict[str, Any]:
    """Return the parameters for `_UPDATE_UNCHANGED`."""
    return {
        "id": occurrence.schedule_id,
        "seen_next_at": occurrence.next_at,
        "seen_due_at": occurrence.due_at,
    }


_OCCURRENCE: tuple[Any, ...] = (
    Schedule.schedule_id,
    Schedule.tenant_id,
    Schedule.next_at,
    Schedule.due_at,
)
_DUE = (
    select(*_OCCURRENCE, Schedule.occurrence_bytes)
    .where(Schedule.due_at <= bindparam("now"), not_suspended(Schedule))
    .order_by(Schedule.due_at)
    .limit(bindparam("max_rows"))
)
_FIRST_ATTEMPTS = _DUE.where(Schedule.delayed_reason.is_(None))
_RETRIES = _DUE.where(Schedule.delayed_reason.is_not(None))
_UPDATE_UNCHANGED = update(Schedule).where(
    Schedule.schedule_id == bindparam("id"),
    Schedule.next_at == bindparam("seen_next_at"),
    Schedule.due_at == bindparam("seen_due_at"),
)
