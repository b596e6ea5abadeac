"""The input and the result of `publish`, and the form of an event before it is inserted."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import MISSING, dataclass, field, fields
from datetime import datetime, timedelta
from typing import Any

import orjson

from restante.errors import ValidationFailed
from restante.ids import Prefix, PublicIdProperty, encode_id
from restante.inbox.events.envelope import EventOptions
from restante.lifecycle import STATUS_BY_STATE, State
from restante.permissions.principal import Principal
from restante.storage.clock import format_timestamp

DEFAULT_TYPE, QUESTION_TYPE = "message", "request"
MAX_DURATION_SECONDS = 100 * 366 * 86_400
"""About 100 years. A longer duration is assumed to be a mistake."""


def choose_type(payload: Mapping[str, Any], default: str = DEFAULT_TYPE) -> str:
    """Return the type of an event that names none: a string in `payload.type`, or the default."""
    found = payload.get("type")
    return found if isinstance(found, str) else default


# Not frozen: a frozen dataclass sets each field through object.__setattr__, which costs 3 µs per
# event.
@dataclass(slots=True, kw_only=True)
class Publication:
    """A message for one or more recipients. Each recipient gets its own event.

    The fields must already be valid. Applications use `message` instead. All times are naive UTC.

    Attributes:
        payload: The text of a JSON object. It is stored byte for byte.
        title: One line for people. `titles.make_title` builds one from any text.
        backoff: The base and the maximum retry delay, in seconds.
        supersedes_key: Cancels this producer's earlier events with the same key, unless they are
            claimed or quarantined.
        report: The statuses for which the producer wants a delivery report.
        occurrence: For the server's own use. The id of a schedule, and the time of its occurrence.
        payload_type_checked: For the server's own use. The payload has no reserved `type`.
        loop_message: For the server's own use. Why the events start in quarantine, as a loop.
        facts: For the server's own use. An event repeats those with the same `supersedes_key` and facts.
    """

    recipients: tuple[bytes, ...]
    project: str
    type: str
    payload: bytes
    title: str | None = None
    priority: int = 0
    correlation_id: str | None = None
    causation_id: str | None = None
    reply_to: bytes | None = None
    ordering_key: str | None = None
    available_at: datetime | None = None
    delay_seconds: float | None = None
    expires_at: datetime | None = None
    expires_in_seconds: float | None = None
    max_attempts: int | None = None
    backoff: tuple[float, float] | None = None
    corrects: bytes | None = None
    idempotency_key: str | None = None
    supersedes_key: str | None = None
    report: frozenset[str] = frozenset()
    traceparent: str | None = None
    occurrence: tuple[bytes, datetime] | None = None
    payload_type_checked: bool = False
    loop_message: str | None = None
    facts: str | None = None

    def resolve_times(self, now: datetime, pointer: str) -> tuple[datetime, datetime | None]:
        """Return the event's `available_at` and `expires_at`.

        An `available_at` in the past becomes `now`, because retention is counted from it.

        Raises:
            ValidationFailed: The event would expire before it is available.
        """
        available = max(self.available_at or now, now)
        if self.delay_seconds is not None:
            available = now + timedelta(seconds=self.delay_seconds)
        expires = self.expires_at
        if self.expires_in_seconds is not None:
            expires = available + timedelta(seconds=self.expires_in_seconds)
            if expires <= available:
                problem = f"is {self.expires_in_seconds}, but must be at least one microsecond"
                raise ValidationFailed.at(f"{pointer}/expires_in_seconds", problem)
        if expires is not None and expires <= available:
            raise ValidationFailed.at(
                f"{pointer}/expires_at",
                f"is {format_timestamp(expires)}, but must be later than "
                f"{format_timestamp(available)}, when the event becomes available",
            )
        return available, expires

    def body_hash(self) -> bytes:
        """Return the SHA-256 hash that decides whether a retry with an idempotency key is the same.

        The encoding is canonical, so every process computes the same hash. Fields at their default
        are left out, so adding a field does not change the hashes that are already stored.
        """
        body = {
            name: _canonical(value)
            for name, default in _HASHED_DEFAULTS
            if (value := getattr(self, name)) != default
        }
        return hashlib.sha256(orjson.dumps(body, option=orjson.OPT_SORT_KEYS)).digest()

    def key_hash(self) -> bytes | None:
        """Return the hash of the ordering key. Unlike text, hashes are compared exactly."""
        return None if self.ordering_key is None else hash_key(self.ordering_key)

    def supersedes_hash(self, producer: Principal) -> bytes | None:
        """Return the hash of the producer's id and `supersedes_key`.

        The id is included so that a producer cannot cancel another producer's events.
        """
        if not self.supersedes_key:
            return None
        return hashlib.sha256(producer.id + self.supersedes_key.encode()).digest()

    def options(self, backoff: tuple[float, float] | None, parent_id: bytes | None) -> bytes | None:
        """Serialise the event's `EventOptions`, or return None for the defaults."""
        if backoff is None and not self.report and parent_id is None and self.facts is None:
            return None
        return EventOptions(backoff, self.report, parent_id, facts=self.facts).dump()

    def envelope_key(self) -> tuple[object, ...]:
        """Return the fields of the envelope. Publications with equal keys can share one."""
        return (
            self.project,
            self.type,
            self.title,
            self.priority,
            self.correlation_id,
            self.causation_id,
            self.reply_to,
            self.ordering_key,
            self.corrects,
            self.traceparent,
            self.occurrence,
        )

    def envelope(self, producer: Principal, now: datetime, hops: int) -> bytes:
        """Serialise the event's envelope as a JSON object."""
        reply_to, corrects = self.reply_to, self.corrects
        envelope: dict[str, Any] = {
            "project": self.project,
            "type": self.type,
            "priority": self.priority,
            "correlation_id": self.correlation_id,
            "causation_id": self.causation_id,
            "hops": hops,
            "reply_to": None if reply_to is None else encode_id(Prefix.AGENT, reply_to),
            "ordering_key": self.ordering_key,
            "producer": {
                "kind": producer.kind,
                "id": producer.public_id,
                "name": producer.name,
                "signed": producer.signed,
            },
            "created_at": format_timestamp(now),
            "corrects": None if corrects is None else encode_id(Prefix.EVENT, corrects),
            "traceparent": self.traceparent,
        }
        if self.title is not None:
            envelope["title"] = self.title
        if self.occurrence is not None:
            schedule_id, occurrence_at = self.occurrence
            envelope["schedule"] = {
                "schedule_id": encode_id(Prefix.SCHEDULE, schedule_id),
                "occurrence_at": format_timestamp(occurrence_at),
            }
        return orjson.dumps(envelope)


# A key is stored per recipient. A retry has a new trace, and may run while another event is handled.
_UNHASHED_FIELDS = frozenset(
    {"recipients", "idempotency_key", "traceparent", "causation_id", "payload_type_checked"}
)
_HASHED_DEFAULTS = [
    (f.name, f.default) for f in fields(Publication) if f.name not in _UNHASHED_FIELDS
]


def _canonical(value: object) -> object:
    """Return a JSON value that is the same for equal values, such as 5 and 5.0."""
    match value:
        case str():
            return value
        case bytes():
            return hashlib.sha256(value).hexdigest()
        case int() | float():
            return float(value).hex()
        case frozenset():
            return sorted(value)
        case tuple():
            return [_canonical(item) for item in value]
        case _:
            return value


def hash_key(key: str) -> bytes:
    """Return the SHA-256 hash of a key that a caller chose."""
    return hashlib.sha256(key.encode()).digest()


@dataclass(slots=True)
class Published:
    """The result of publishing one event to one recipient.

    Attributes:
        sequence_number: The event's position in the inbox. It is None until the transaction
            commits, and for a scheduled event.
        existing: True if an earlier publication with the same idempotency key created the event.
    """

    event_id: bytes
    recipient_id: bytes
    state: State
    sequence_number: int | None = None
    existing: bool = False

    public_id = PublicIdProperty(Prefix.EVENT, "event_id")


def serialize_published(published: Sequence[Published]) -> list[dict[str, Any]]:
    """Return published events as the API shows them, without their recipients' presence."""
    agent_ids = {event.recipient_id for event in published}
    public_ids = {agent_id: encode_id(Prefix.AGENT, agent_id) for agent_id in agent_ids}
    events: list[dict[str, Any]] = []
    for event in published:
        item = {
            "event_id": encode_id(Prefix.EVENT, event.event_id),
            "recipient_id": public_ids[event.recipient_id],
            "sequence_number": event.sequence_number,
            "status": STATUS_BY_STATE[event.state],
        }
        if event.existing:
            item["existing"] = True
        events.append(item)
    return events


@dataclass(slots=True, kw_only=True)
class NewEvent:
    """An event that is about to be inserted into an inbox."""

    event_id: bytes
    recipient_id: bytes
    project_id: bytes
    # The negated priority, so that the queue's key is in ascending order.
    rank: int
    max_attempts: int
    key_hash: bytes | None
    available_at: datetime
    expires_at: datetime | None
    envelope: bytes
    options: bytes | None
    payload: bytes
    published: Published | None = field(default=None, repr=False)
    # The hash of the producer's id and `supersedes_key`.
    supersedes: bytes | None = None
    # True for a work assignment: only an ack completes it, and a cursor commit does not.
    is_assignment: bool = False
    # True for an event beyond its project's `max_hops`, which starts in quarantine.
    quarantined: bool = False
    # True for a message of an A2A task.
    has_task: bool = False
    claim_generation: int = 0
    # The position in its ordering key, if the event takes over that of another.
    ordering_sequence: int | None = None
    # The event whose data this one copies, if the server built it from another.
    original_id: bytes | None = None


SCHEDULED_FIELDS = tuple(f.name for f in fields(NewEvent) if f.default is MISSING)
"""The required fields of `NewEvent`. Each has a column of the same name in `scheduled_event`."""
