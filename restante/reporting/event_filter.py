"""The filters of the event search, and their SQL conditions."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import ColumnElement, Table, case, select

from restante.inbox.events.envelope import has_field
from restante.inbox.events.indexes import is_event_of
from restante.inbox.events.publication import hash_key
from restante.lifecycle import PENDING_STATES, STATUS_BY_STATE, State, Status
from restante.models.inbox import EventContent, EventFailure, InboxEvent, ScheduledEvent

HAS_FAILED = InboxEvent.attempts > 0
"""A pending event that meets this condition is waiting for a retry."""


class EventKey(NamedTuple):
    """An event's place in the order of a search. Only a search in one inbox needs the number."""

    available_at: datetime
    event_id: bytes
    sequence_number: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class EventFilter:
    """Conditions that events must all match.

    Attributes:
        status: Scheduled events match only if this is `scheduled`.
        only_retries: Narrows the pending events to those that have had a failed attempt.
        sender: The sender's name when it published the event.
        cause: A failure signature, which selects quarantined events.
        since: The earliest `available_at`, in UTC.
        until: The exclusive end of the range, in UTC.
    """

    recipient_id: bytes | None = None
    project_id: bytes | None = None
    status: Status | None = None
    only_retries: bool = False
    type: str | None = None
    sender: str | None = None
    correlation_id: str | None = None
    ordering_key: str | None = None
    cause: str | None = None
    since: datetime | None = None
    until: datetime | None = None

    @property
    def table(self) -> Table:
        """The table that holds the matching events."""
        return ScheduledEvent.__table__ if self.status is Status.SCHEDULED else InboxEvent.__table__

    def conditions(self, now: datetime) -> list[ColumnElement[bool]]:
        """Return the conditions on `table`, except for the inbox and the time range."""
        table = self.table
        equal = (
            (table.c.project_id, self.project_id),
            (table.c.type, self.type),
            (table.c.sender, self.sender),
            (table.c.key_hash, self.ordering_key and hash_key(self.ordering_key)),
        )
        conditions = [column == value for column, value in equal if value]
        if self.status is not None and table is InboxEvent.__table__:
            states = [s.value for s, status in STATUS_BY_STATE.items() if status is self.status]
            conditions.append(select_effective_state(now).in_(states))
        if self.only_retries:
            conditions.append(HAS_FAILED)
        if self.cause is not None:
            signature = select(EventFailure.failure_signature).where(
                EventFailure.event_id == table.c.event_id,
                EventFailure.quarantined_at.is_not(None),
            )
            conditions.append(signature.correlate(table).scalar_subquery() == self.cause)
        if self.correlation_id:
            envelope = _ENVELOPE if table is InboxEvent.__table__ else table.c.envelope
            conditions.append(has_field(envelope, "correlation_id", self.correlation_id))
        return conditions


_ENVELOPE = (
    select(EventContent.envelope)
    .where(is_event_of(EventContent.__table__))
    .correlate(InboxEvent)
    .scalar_subquery()
)


def select_effective_state(now: datetime) -> ColumnElement[int]:
    """Return `lifecycle.effective_state` as SQL, without telling the pending states apart."""
    event = InboxEvent
    is_pending = event.state.in_([state.value for state in PENDING_STATES])
    return case(
        (event.claim_expires_at <= now, State.CLAIMABLE.value),
        (is_pending & (event.expires_at <= now), State.EXPIRED.value),
        else_=event.state,
    )
