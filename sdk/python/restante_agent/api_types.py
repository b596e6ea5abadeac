"""The API's request and response types, and their decoding from JSON.

All types are frozen dataclasses. Decoding ignores unknown fields, so a newer server is compatible.
The `raw` attribute of a response holds the JSON object as the server sent it.
"""

from __future__ import annotations

import dataclasses
import json
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from functools import cache
from typing import Any, TypeVar

from restante_agent import jsontext
from restante_agent.errors import ApiError, UnexpectedResponse
from restante_agent.jsontext import escape_controls

T = TypeVar("T")
Decoder = Callable[[Any], Any]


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

    `kind` is `agent`, `service`, `source` (an inbound webhook), `operator` or `server`.
    """

    kind: str = ""
    id: str = ""
    name: str = ""
    signed: bool | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class AnsweredBy:
    """The operator who answered a question in the console, as verified by the server."""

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
class Event:
    """An immutable message in an inbox. `payload` is None once the event is final or archived."""

    event_id: str
    project: str
    type: str
    status: str
    sequence_number: int | None = None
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
    traceparent: str | None = None
    schedule: ScheduleOccurrence | None = None
    """Set if a schedule published the event."""
    progress: Mapping[str, Any] | None = None
    """The last progress that a renewal reported. Set in claims and in `Client.event`."""
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)

    @property
    def delivery_report(self) -> DeliveryReport | None:
        """The payload of an unfinished ``delivery_report`` event, or None for any other event."""
        if self.type != "delivery_report" or self.payload is None:
            return None
        report = decode(DeliveryReport, self.payload)
        # An amended report has an operator or a service as its producer, so it proves nothing.
        is_proven = self.producer is not None and self.producer.kind == "server"
        return report if is_proven else dataclasses.replace(report, answered_by=None)

    def __str__(self) -> str:
        """Return one line for people, such as ``#2 greeting from builds: {"text": "Hello"}``."""
        sender = f" from {self.producer.name or self.producer.kind}" if self.producer else ""
        payload = json.dumps(self.payload, ensure_ascii=False)
        if len(payload) > _MAX_PAYLOAD_PREVIEW:
            payload = payload[:_MAX_PAYLOAD_PREVIEW] + "…"
        number = "" if self.sequence_number is None else f"#{self.sequence_number} "
        return escape_controls(f"{number}{self.type}{sender}: {payload}")


@dataclass(frozen=True, slots=True, kw_only=True)
class ClaimedEvent(Event):
    """An event under a lease (visibility timeout).

    Attributes:
        claim_generation: Increases with every claim of the event. Pass it to every settle call.
        fence: Increases with every claim of the event's ordering key, and is None without a key.
            Send it with writes to an external resource, which should reject lower numbers.

    """

    claim_generation: int
    fence: int | None = None
    claim_expires_at: datetime | None = None
    lease_remaining_ms: int = 0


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
class Page:
    """A page of events. Save `next_cursor` and `epoch` after you have processed the events."""

    events: tuple[Event, ...]
    next_cursor: int
    has_more: bool
    epoch: str
    claimable: int = 0
    next_poll_ms: int | None = None
    etag: str | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Claim:
    """The response to a claim.

    Attributes:
        results: One result for each of the request's settlements.
        claimable: How many more events can be claimed. With settlements, it is a lower bound.
        next_poll_ms: The minimum wait before the next poll.
        reason: Why the server returned no events, such as ``paused`` or ``throttled``.
        throttled_until: When a throttled agent can claim again.
        spent: This `claim_id` was used before, and all its leases have ended.
        sent_at: A `clock.elapsed_seconds` value that is no later than the start of the leases.

    """

    events: tuple[ClaimedEvent, ...]
    claim_id: str
    results: tuple[SettleResult, ...] = ()
    claimable: int = 0
    next_poll_ms: int | None = None
    throttled_until: datetime | None = None
    reason: str | None = None
    spent: bool = False
    sent_at: float = 0.0
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ActiveClaims:
    """A consumer's active leases."""

    events: tuple[ClaimedEvent, ...]
    sent_at: float = 0.0
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class CommitResult:
    """The number of events that a commit completed. If `has_more` is true, commit again."""

    completed: int
    has_more: bool = False
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Stats:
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
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class State:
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
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


class FailureOutcome(StrEnum):
    """A failed attempt's side effects: there were none, they are unknown, or they failed."""

    NONE = "none"
    UNKNOWN = "unknown"
    FAILED = "failed"


@dataclass(frozen=True, slots=True)
class Failure:
    """The cause of a failed attempt. It becomes the event's `last_error`."""

    code: str
    message: str
    outcome: FailureOutcome = FailureOutcome.FAILED


@dataclass(frozen=True, slots=True)
class Ack:
    """Complete the event. `result` is any JSON value up to the payload limit, or None."""

    result: Any = None


@dataclass(frozen=True, slots=True)
class Release:
    """Return the event to the inbox (nack). The attempt counts only if `error` is set."""

    delay_seconds: float | None = None
    error: Failure | None = None


@dataclass(frozen=True, slots=True)
class Reject:
    """Move the event to quarantine (the dead-letter queue) without further attempts."""

    reason: str


@dataclass(frozen=True, slots=True)
class Renew:
    """Extend the lease. `progress` is a JSON object of at most 4 KiB."""

    lease_seconds: int | None = None
    progress: Mapping[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class Settlement:
    """One item of `Client.settle` or `Client.turn`: a claimed event and what to do with it."""

    event_id: str
    claim_generation: int
    action: Ack | Release | Reject | Renew


@dataclass(frozen=True, slots=True, kw_only=True)
class AckResult:
    """The response to an ack."""

    event_id: str
    status: str = "completed"
    completed_at: datetime | None = None
    cancel_requested: bool = False
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseResult:
    """The response to a release. `status` is pending, quarantined or cancelled."""

    status: str
    not_before: datetime | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class RejectResult:
    """The response to a reject."""

    status: str = "quarantined"
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class RenewResult:
    """The response to a renewal. If `cancel_requested` is true, stop; an ack is still accepted."""

    lease_remaining_ms: int
    claim_expires_at: datetime | None = None
    cancel_requested: bool = False
    deadline_passed: bool = False
    sent_at: float = 0.0
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReleaseAllResult:
    """The response to `Client.release_all`. `released` is None if the server did not count."""

    released: int | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class SettleResult:
    """The result of one settlement. It has `status` on success and `error` on failure."""

    event_id: str
    status: str | None = None
    error: ApiError | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Publication:
    """A message to publish.

    Attributes:
        payload: A JSON object.
        project: The default is the only project in which the client may publish. In a `Turn` that a
            handler returns, the default is the project of the event.
        recipients: The names or IDs of agents. A single string is one recipient.
        type: The event type. It may be omitted if the payload has a string field ``type``.
        causation_id: The default is the event that is being handled.
        available_at: When the event becomes claimable. Give either this or `delay_seconds`.
        expires_at: When the event expires. Give either this or `expires_in_seconds`.
        backoff_base_seconds: With `backoff_max_seconds`, overrides the server's retry backoff.
        supersedes_key: Cancels this producer's older unclaimed events that have the same key,
            recipient and project.
        report: The statuses that send the publishing agent a ``delivery_report`` event: completed,
            quarantined, expired or cancelled.

    """

    payload: Mapping[str, Any]
    project: str | None = None
    recipients: Sequence[str] = ()
    type: str | None = None
    priority: int | None = None
    correlation_id: str | None = None
    causation_id: str | None = None
    reply_to: str | None = None
    ordering_key: str | None = None
    available_at: datetime | None = None
    delay_seconds: float | None = None
    expires_at: datetime | None = None
    expires_in_seconds: float | None = None
    max_attempts: int | None = None
    backoff_base_seconds: float | None = None
    backoff_max_seconds: float | None = None
    corrects: str | None = None
    idempotency_key: str | None = None
    supersedes_key: str | None = None
    report: Sequence[str] = ()

    def as_json(self) -> dict[str, Any]:
        """Return the request body, without the fields that are not set."""
        fields: dict[str, Any] = {"project": self.project, "payload": self.payload}
        if self.recipients:
            recipients = self.recipients
            fields["recipients"] = [recipients] if isinstance(recipients, str) else list(recipients)
        if self.report:
            # Sorted, because a set has a different order in each process.
            report = self.report
            fields["report"] = [report] if isinstance(report, str) else sorted(report)
        for name in _OPTIONAL_FIELDS:
            value = getattr(self, name)
            if value is not None:
                fields[name] = value
        for name in ("available_at", "expires_at"):
            value = getattr(self, name)
            if value is not None:
                fields[name] = jsontext.format_timestamp(value)
        backoff = {
            "base_seconds": self.backoff_base_seconds,
            "max_seconds": self.backoff_max_seconds,
        }
        if any(v is not None for v in backoff.values()):
            fields["backoff"] = {k: v for k, v in backoff.items() if v is not None}
        return fields


_OPTIONAL_FIELDS = (
    "type",
    "priority",
    "correlation_id",
    "causation_id",
    "reply_to",
    "ordering_key",
    "delay_seconds",
    "expires_in_seconds",
    "max_attempts",
    "corrects",
    "idempotency_key",
    "supersedes_key",
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Reachability:
    """How and when the recipient was last seen. `mode` is stream, poll, callback or away."""

    mode: str
    last_seen_at: datetime | None = None
    pending: int | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishedEvent:
    """A published event.

    Attributes:
        status: It is ``quarantined`` if the event exceeds its project's hop limit.
        existing: Its idempotency key matched an earlier event.

    """

    event_id: str
    recipient_id: str
    status: str
    sequence_number: int | None = None
    reachability: Reachability | None = None
    existing: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class PublishResult:
    """The events of one publish call, in order. `replayed` is true if the call was a repeat."""

    events: tuple[PublishedEvent, ...]
    idempotency_key: str = ""
    replayed: bool = False
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Receipt:
    """The producer's view of an event. Timestamps are in `raw`."""

    event_id: str
    status: str
    recipient_id: str | None = None
    type: str | None = None
    correlation_id: str | None = None
    hops: int = 0
    cancel_reason: str | None = None
    expiry_reason: str | None = None
    result: Any = None
    answered_by: AnsweredBy | None = None
    """The person who answered, or None if no person did."""
    progress: Mapping[str, Any] | None = None
    attempts: int = 0
    last_error: Mapping[str, Any] | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class ReceiptPage:
    """A page of receipts. `next_page_token` is None on the last page."""

    events: tuple[Receipt, ...]
    next_page_token: str | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class CancelResult:
    """The response to a cancel. `status` is cancelled, or cancel_requested during a lease."""

    status: str
    event_id: str | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectoryEntry:
    """An agent that the client may publish to. `projects` lists the projects that allow it."""

    agent_id: str
    name: str
    description: str | None = None
    capabilities: tuple[str, ...] = ()
    projects: tuple[str, ...] = ()
    reachability: Reachability | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class RoutingDecision:
    """The choice of an agent for an assignment. `chosen` is None if no agent was eligible."""

    reason: str
    chosen: str | None = None
    at: datetime | None = None
    candidates: tuple[Mapping[str, Any], ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment:
    """A task that the server routes to one of several agents.

    Attributes:
        state: One of assigned, completed, unroutable, cancelled and expired.
        agent_id: The current or most recent agent.
        event_id: That agent's ``work_assignment`` event.
        reason: Why the assignment ended without being completed.
        routing: The routing decisions, oldest first.

    """

    assignment_id: str
    state: str
    project: str | None = None
    agent_id: str | None = None
    event_id: str | None = None
    policy: str | None = None
    capability: str | None = None
    result: Any = None
    reason: str | None = None
    routing: tuple[RoutingDecision, ...] = ()
    created_by: str | None = None
    created_at: datetime | None = None
    deadline_at: datetime | None = None
    ended_at: datetime | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class RoomMember:
    """A member of a room, and the number of the last post that it has read."""

    agent_id: str
    read_number: int = 0
    joined_at: datetime | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Room:
    """A group of agents that all receive each post. `Client.rooms` omits `members` and `read`."""

    room_id: str
    project: str
    name: str
    members: tuple[str, ...] = ()
    read: tuple[RoomMember, ...] = ()
    last_number: int = 0
    created_by: str | None = None
    created_at: datetime | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Post:
    """A message in a room. `number` starts at 1, and `content` is a string or a JSON object."""

    post_id: str
    number: int
    author: str
    content: Any = None
    created_at: datetime | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class PostPage:
    """A page of posts, oldest first. If `has_more` is true, read on after the last `number`."""

    posts: tuple[Post, ...]
    has_more: bool = False
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class CreatedSchedule:
    """A new schedule, and the time of its first occurrence."""

    schedule_id: str
    next_at: datetime
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class DeletedSchedule:
    """A schedule that no longer exists."""

    schedule_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class Schedule:
    """A cron expression and the event that it publishes.

    Attributes:
        next_at: The next occurrence. It is None while paused, and in the past while delayed.
        paused_reason: Why the schedule paused itself. It is None if a caller paused it.
        delayed_reason: Why the occurrence at `next_at` is not published yet, such as a full inbox.
        event: The publication as JSON. `Client.schedules` omits it.

    """

    schedule_id: str
    name: str
    cron: str
    timezone: str
    coalesce: bool
    project: str
    type: str
    paused: bool
    paused_reason: str | None = None
    next_at: datetime | None = None
    delayed_reason: str | None = None
    last_published_at: datetime | None = None
    created_by: str | None = None
    created_at: datetime | None = None
    event: Mapping[str, Any] | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Webhook:
    """A URL to which the server posts an agent's events. The API calls it a callback.

    Attributes:
        projects: The projects that it covers. None means all in which the agent may register one.
        status: Only an `active` webhook receives deliveries. A new one is `pending_approval`.

    """

    callback_id: str
    url: str
    mode: str
    status: str
    status_reason: str | None = None
    projects: tuple[str, ...] | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class RemovedWebhook:
    """A webhook that no longer exists."""

    callback_id: str


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryEntry:
    """A memory key and its value. If `deleted` is true, this version deleted the key.

    Versions are unique within an agent's memory, and a higher version is always newer.
    """

    project: str
    key: str
    version: int
    value: Any = None
    deleted: bool = False
    updated_at: datetime | None = None
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class MemoryChanges:
    """Changed keys, oldest write first. Request the next page after `memory_revision`."""

    entries: tuple[MemoryEntry, ...]
    memory_revision: int
    has_more: bool = False
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True)
class MemoryWrite:
    """A memory write in a turn. A `value` of None deletes the key.

    With `if_version`, the key must be at that version. 0 means that the key must not exist.
    """

    project: str
    key: str
    value: Any
    if_version: int | None = None

    def as_json(self) -> dict[str, Any]:
        """Return the write as it appears in the request body."""
        fields = {"project": self.project, "key": self.key, "value": self.value}
        return fields if self.if_version is None else {**fields, "if_version": self.if_version}


@dataclass(frozen=True, slots=True)
class Turn:
    """A handler result that settles the event, publishes and writes memory in one transaction.

    Attributes:
        ack: The result, or an `Ack`. Give at most one of `ack`, `release` and `reject`.
        memory: Values by key in the event's project (None deletes a key), or `MemoryWrite`s.

    """

    ack: Any = None
    release: Release | None = None
    reject: Reject | None = None
    publish: Sequence[Publication] = ()
    memory: Mapping[str, Any] | Sequence[MemoryWrite] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class TurnResult:
    """The response to a turn, by part. `replayed` is true if the call was a repeat."""

    ack: tuple[AckResult, ...] = ()
    release: tuple[ReleaseResult, ...] = ()
    reject: tuple[ReleaseResult, ...] = ()
    memory: tuple[MemoryEntry, ...] = ()
    publish: tuple[PublishedEvent, ...] = ()
    replayed: bool = False
    raw: Mapping[str, Any] = field(default_factory=dict, repr=False, compare=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class Ready:
    """The stream's first frame. Treat 2.5 times `heartbeat_seconds` of silence as a dead stream."""

    epoch: str = ""
    head: int = 0
    claimable: int = 0
    heartbeat_seconds: float = 30.0


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxUpdated:
    """The ``inbox_updated`` frame: the inbox may have new events."""

    cursor_hint: int = 0


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """A frame that shows that the stream is alive."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reconnect:
    """The last frame of a stream. `reason` is shutdown, token_expired, replaced or lifetime."""

    reason: str = ""
    retry_after_ms: int = 0


@dataclass(frozen=True, slots=True)
class Revoked:
    """A frame that reports that the credential, the grants or the agent are no longer valid."""


@dataclass(frozen=True, slots=True)
class UnknownFrame:
    """A frame that this version does not know. Ignore it."""

    name: str


Frame = Ready | InboxUpdated | Heartbeat | Reconnect | Revoked | UnknownFrame

_FRAME_TYPES: dict[str, type[Any]] = {
    "ready": Ready,
    "inbox_updated": InboxUpdated,
    "heartbeat": Heartbeat,
    "reconnect": Reconnect,
    "revoked": Revoked,
}


def parse_frame(name: str, data: str) -> Frame:
    """Return the frame for a server-sent event. Raises UnexpectedResponse for invalid data."""
    kind = _FRAME_TYPES.get(name)
    if kind is None:
        return UnknownFrame(name)
    try:
        fields = jsontext.loads(data) if data else {}
    except ValueError:
        fields = None
    frame: Frame = decode(kind, fields)
    return frame


def decode(kind: type[T], fields: Any, extra: Mapping[str, Any] | None = None) -> T:
    """Build a dataclass with slots from a JSON object. Values in `extra` take precedence.

    Raises:
        UnexpectedResponse: A required field is missing, or a field has the wrong type.

    """
    if type(fields) is not dict and not isinstance(fields, Mapping):
        raise UnexpectedResponse(f"{kind.__name__} must be an object, not {_type_name(fields)}.")
    # A worker decodes every event. Filling the slots is much faster than a frozen `__init__`.
    instance = object.__new__(kind)
    target: Any = kind
    for name, store, default, plain_types, convert in _get_field_decoders(target):
        value = fields.get(name, dataclasses.MISSING)
        if extra and name in extra:
            value = extra[name]
        elif type(value) in plain_types:
            pass
        elif name == "raw":
            value = fields
        elif value is not dataclasses.MISSING:
            try:
                value = convert(value)
            except (TypeError, ValueError) as error:
                raise UnexpectedResponse(f"{kind.__name__}.{name}: {error}") from error
        elif (value := default) is dataclasses.MISSING:
            raise UnexpectedResponse(f"The response has no field {name!r} in {kind.__name__}.")
        store(instance, value)
    return instance


@cache
def _get_field_decoders(kind: Any) -> list[tuple[str, Any, Any, set[type], Decoder]]:
    """Return each field's name, setter, default, types that need no conversion, and converter."""
    hints = typing.get_type_hints(kind)
    return [
        (
            field.name,
            getattr(kind, field.name).__set__,
            field.default,
            _get_plain_types(hints[field.name]),
            _build_decoder(hints[field.name]),
        )
        for field in dataclasses.fields(kind)
    ]


def _get_plain_types(hint: Any) -> set[type]:
    is_union = typing.get_origin(hint) in (types.UnionType, typing.Union)
    allowed = typing.get_args(hint) if is_union else (hint,)
    return {kind for kind in (str, int, bool, type(None)) if kind in allowed}


def _build_decoder(hint: Any) -> Decoder:
    origin, arguments = typing.get_origin(hint), typing.get_args(hint)
    if hint is Any:
        return lambda value: value
    if origin in (types.UnionType, typing.Union):
        inner = _build_decoder(next(a for a in arguments if a is not type(None)))
        return lambda value: None if value is None else inner(value)
    if origin is tuple:
        item = _build_decoder(arguments[0])
        return lambda value: tuple(item(v) for v in _expect(list, value))
    if dataclasses.is_dataclass(hint) and isinstance(hint, type):
        return lambda value: decode(hint, value)
    if hint is datetime:
        return lambda value: jsontext.parse_timestamp(_expect(str, value))
    if hint is float:
        return lambda value: float(_number(value))
    if hint is int:
        return _integer
    if origin is not None and issubclass(origin, Mapping):
        return lambda value: _expect(dict, value)
    return lambda value: _expect(hint, value)


def _expect(kind: type[T], value: Any) -> T:
    if not isinstance(value, kind):
        raise TypeError(f"expected {kind.__name__}, got {_type_name(value)}")
    return value


def _number(value: Any) -> int | float:
    if isinstance(value, bool) or not isinstance(value, int | float):
        raise TypeError(f"expected a number, got {_type_name(value)}")
    return value


def _integer(value: Any) -> int:
    number = _number(value)
    if number != int(number):
        raise TypeError("expected an integer, got a fraction")
    return int(number)


def _type_name(value: Any) -> str:
    return "null" if value is None else type(value).__name__
