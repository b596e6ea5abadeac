"""Events, and the responses that read an inbox."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from enum import StrEnum
from typing import TYPE_CHECKING, Any, NoReturn

from restante_agent._json import escape_controls
from restante_agent.types.decoding import ApiObject, ListResult, decode
from restante_agent.types.memory import MemoryEntry

_MAX_PAYLOAD_PREVIEW = 200


class EventStatus(StrEnum):
    """The states of an event. A newer server may add states, so allow for unknown values."""

    SCHEDULED = "scheduled"
    PENDING = "pending"
    CLAIMED = "claimed"
    COMPLETED = "completed"
    QUARANTINED = "quarantined"
    CANCELLED = "cancelled"
    EXPIRED = "expired"


@dataclass(frozen=True, slots=True)
class Producer:
    """The publisher of an event, as verified by the server.

    `kind` is `agent`, `service`, `source`, `member` or `server`.
    """

    kind: str = ""
    id: str = ""
    name: str = ""
    signed: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AnsweredBy:
    """The member who answered a question in the console, as verified by the server."""

    id: str
    email: str


@dataclass(frozen=True, slots=True, kw_only=True)
class DeliveryReport:
    """How an event or assignment of this agent has ended. Only the server can send a report.

    Attributes:
        event_id: The event that the report is about.
        status: One of completed, quarantined, expired, cancelled and unroutable.
        assignment_id: Set if the report is about an assignment.
        result: The recipient's result, if the status is completed.
        answered_by: The person who answered, or None if no person did.
        reason: Why the event ended without a result.

    """

    event_id: str
    status: str
    recipient_id: str | None = None
    assignment_id: str | None = None
    result: Any = None
    answered_by: AnsweredBy | None = None
    reason: str | None = None
    at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ScheduleOccurrence:
    """The schedule that published an event, and the time that its cron expression gave.

    If the event stands for several missed occurrences, `occurrence_at` is the earliest.
    """

    schedule_id: str
    occurrence_at: datetime


@dataclass(frozen=True, slots=True, kw_only=True)
class Event(ApiObject):
    """An immutable message in an inbox. Times are UTC datetimes.

    `Publication` describes the fields that the publisher chose.

    Attributes:
        event_id: The ID, which starts with ``evt_``.
        status: One of scheduled, pending, claimed, completed, quarantined, cancelled and expired.
        sequence_number: The event's position in the inbox.
        payload: A JSON object. It is None once the event is final or archived.
        producer: The `kind`, `id` and `name` of the publisher, as verified by the server.
        attempts: The number of attempts so far, including a running one.
        not_before: The earliest time of the next attempt.
        raw: The JSON object as the server sent it.

    """

    event_id: str
    project: str
    type: str
    status: str
    sequence_number: int | None = None
    title: str | None = None
    priority: int = 0
    payload: Any = None
    correlation_id: str | None = None
    causation_id: str | None = None
    hops: int = 0
    """The length of the chain of events that caused this one."""
    reply_to: str | None = None
    ordering_key: str | None = None
    ordering_sequence: int | None = None
    producer: Producer | None = None
    attempts: int = 0
    max_attempts: int | None = None
    created_at: datetime | None = None
    available_at: datetime | None = None
    not_before: datetime | None = None
    expires_at: datetime | None = None
    corrects: str | None = None
    redriven: bool | None = None
    question_id: str | None = None
    """Set while the event waits for the answer to this question."""
    traceparent: str | None = None
    schedule: ScheduleOccurrence | None = None
    """Set if a schedule published the event."""
    progress: Mapping[str, Any] | None = None
    """The last progress that a renewal reported. Set in claims and in `Client.events.get`."""

    @property
    def delivery_report(self) -> DeliveryReport | None:
        """The payload of an unfinished ``delivery_report`` event, or None for any other event."""
        if self.type != "delivery_report" or self.payload is None:
            return None
        report = decode(DeliveryReport, self.payload)
        # An amended report has a member or a service as its producer, so it proves nothing.
        is_proven = self.producer is not None and self.producer.kind == "server"
        return report if is_proven else dataclasses.replace(report, answered_by=None)

    def __str__(self) -> str:
        """Return one line for people, such as ``#2 greeting from builds: {"text": "Hello"}``."""
        sender = f" from {self.producer.name or self.producer.kind}" if self.producer else ""
        payload = json.dumps(self.payload, ensure_ascii=False)
        if len(payload) > _MAX_PAYLOAD_PREVIEW:
            payload = payload[:_MAX_PAYLOAD_PREVIEW] + "…"
        number = "" if self.sequence_number is None else f"#{self.sequence_number} "
        title = f" {json.dumps(self.title, ensure_ascii=False)}" if self.title else ""
        return escape_controls(f"{number}{self.type}{title}{sender}: {payload}")

    if not TYPE_CHECKING:

        def __getitem__(self, key: object) -> NoReturn:
            path = key if hasattr(self, str(key)) else f"payload[{key!r}]"
            raise TypeError(f"An event is not a dict. Write event.{path}.")


@dataclass(frozen=True, slots=True, kw_only=True)
class TimelineEntry:
    """A step in an event's history, such as a lease expiry, release, quarantine or redrive."""

    kind: str
    at: datetime | None = None
    generation: int | None = None
    consumer: str | None = None
    reason: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class EventDetail(Event):
    """An event with its result, last error and history."""

    result: Any = None
    last_error: Mapping[str, Any] | None = None
    timeline: tuple[TimelineEntry, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Page(ListResult[Event]):
    """A page of events. Save `next_cursor` and `epoch` after you have processed the events."""

    events: tuple[Event, ...]
    next_cursor: int
    has_more: bool
    epoch: str
    claimable: int = 0
    next_poll_ms: int | None = None
    etag: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitResult(ApiObject):
    """The number of events that a commit completed. If `has_more` is true, commit again."""

    completed: int
    has_more: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class Stats(ApiObject):
    """An inbox's counts. Each count is exact up to 10,000."""

    pending: int
    claimable: int
    head: int
    oldest_cursor: int
    epoch: str
    scheduled: int = 0
    claimed: int = 0
    quarantined: int = 0
    oldest_pending_age_seconds: float | None = None
    streams: int = 0
    throttled_until: datetime | None = None
    last_seen_at: datetime | None = None
    last_claimed_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class State(ApiObject):
    """A snapshot to resume from, at first start or after `CursorGone`.

    Read events after `cursor`, and memory changes after `memory_revision`. `memory` holds only the
    entries of this page. `catch_up` fetches all pages and the later changes.
    """

    cursor: int
    epoch: str
    memory: tuple[MemoryEntry, ...] = ()
    assignments: tuple[Mapping[str, Any], ...] | None = ()
    memory_revision: int | None = None
    claimable: int | None = None
    next_page_token: str | None = None
