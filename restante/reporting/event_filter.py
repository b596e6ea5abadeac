"""The filters of the event search, and their SQL conditions."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import JSON, ColumnElement, String, Table, and_, case, cast, select, type_coerce

from restante.inbox.envelope import has_field
from restante.lifecycle import PENDING_STATES, STATUS_BY_STATE, State, Status
from restante.storage.tables.inbox import agent_inbox, event_content, scheduled_event
from restante.storage.tables.quarantine import event_failure
from restante.storage.text import contains_text


class EventKey(NamedTuple):
    """An event's place in the order of a search."""

    available_at: datetime
    event_id: bytes


@dataclass(frozen=True, slots=True, kw_only=True)
class EventFilter:
    """Conditions that events must all match.

    Attributes:
        status: Scheduled events match only if this is `scheduled`.
        sender: The sender's name when it published the event.
        cause: A failure signature, which selects quarantined events.
        since: The earliest `available_at`, in UTC.
        until: The exclusive end of the range, in UTC.
        partial: The fields that match any part of a value, in any case. All others match exactly.
            Only `correlation_id` and `ordering_key` can be listed.
    """

    recipient_id: bytes | None = None
    project_id: bytes | None = None
    status: Status | None = None
    type: str | None = None
    sender: str | None = None
    correlation_id: str | None = None
    ordering_key: str | None = None
    cause: str | None = None
    since: datetime | None = None
    until: datetime | None = None
    partial: tuple[str, ...] = ()

    def in_range(self, table: Table, after: EventKey | None) -> list[ColumnElement[bool]]:
        """Return the conditions for the time range, and for the events that follow `after`.

        Scheduled events are listed soonest first, and all others newest first.
        """
        is_scheduled = table is scheduled_event
        at, event_id = table.c["due_at" if is_scheduled else "available_at"], table.c.event_id
        conditions = []
        if self.since is not None:
            conditions.append(at >= self.since)
        if self.until is not None:
            conditions.append(at < self.until)
        if after is not None:
            last_at, last_id = after
            conditions += (
                [at >= last_at, (at > last_at) | (event_id > last_id)]
                if is_scheduled
                else [at <= last_at, (at < last_at) | (event_id < last_id)]
            )
        return conditions

    def conditions(self, table: Table, now: datetime) -> list[ColumnElement[bool]]:
        """Return the other conditions, for `agent_inbox` or `scheduled_event`."""
        ids = ((table.c.recipient_id, self.recipient_id), (table.c.project_id, self.project_id))
        conditions = [column == value for column, value in ids if value is not None]
        if self.status is not None and table is agent_inbox:
            states = [s.value for s, status in STATUS_BY_STATE.items() if status is self.status]
            conditions.append(_effective_state(now).in_(states))
        if self.cause is not None:
            signature = select(event_failure.c.failure_signature).where(
                event_failure.c.event_id == table.c.event_id,
                event_failure.c.quarantined_at.is_not(None),
            )
            conditions.append(signature.correlate(table).scalar_subquery() == self.cause)
        envelope = event_content.c.envelope if table is agent_inbox else table.c.envelope
        fields = {
            "type": self.type,
            "name": self.sender,
            "correlation_id": self.correlation_id,
            "ordering_key": self.ordering_key,
        }
        wanted = [
            (envelope_contains if name in self.partial else has_field)(envelope, name, value)
            for name, value in fields.items()
            if value
        ]
        if wanted and table is agent_inbox:
            content = select(and_(*wanted)).where(
                event_content.c.recipient_id == table.c.recipient_id,
                event_content.c.sequence_number == table.c.sequence_number,
            )
            return [*conditions, content.correlate(table).scalar_subquery()]
        return [*conditions, *wanted]


def envelope_contains(envelope: ColumnElement[bytes], name: str, value: str) -> ColumnElement[bool]:
    """Return the condition that a field of a stored envelope contains `value`, ignoring case."""
    return contains_text(type_coerce(cast(envelope, String), JSON)[name].as_string(), value)


def _effective_state(now: datetime) -> ColumnElement[int]:
    """Return `lifecycle.effective_state` as SQL, without telling the pending states apart."""
    event = agent_inbox.c
    is_pending = event.state.in_([state.value for state in PENDING_STATES])
    return case(
        (event.claim_expires_at <= now, State.CLAIMABLE.value),
        (is_pending & (event.expires_at <= now), State.EXPIRED.value),
        else_=event.state,
    )
