"""Serialise events as JSON.

The envelope is stored as finished JSON text: project, type, priority, correlation_id, causation_id,
hops, reply_to, ordering_key, producer, created_at, corrects and traceparent, and title and schedule
if the event has them. It never changes, except that a redrive resets hops. The event's row
supplies the other fields. The payload is inserted byte for byte.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from functools import lru_cache
from typing import Protocol

import orjson
from sqlalchemy import ColumnElement, SQLColumnExpression, func

from restante.ids import Prefix
from restante.lifecycle import STATUS_BY_STATE, State
from restante.storage.clock import format_timestamp


class SerializableEventRow(Protocol):
    """An event in any state. `not_before` is read only if the event is delayed."""

    @property
    def event_id(self) -> bytes: ...
    @property
    def sequence_number(self) -> int | None: ...
    @property
    def attempts(self) -> int: ...
    @property
    def max_attempts(self) -> int: ...
    @property
    def ordering_sequence(self) -> int | None: ...
    @property
    def available_at(self) -> datetime: ...
    @property
    def expires_at(self) -> datetime | None: ...
    @property
    def redriven(self) -> bool: ...
    @property
    def not_before(self) -> datetime | None: ...


@dataclass(frozen=True, slots=True)
class EventOptions:
    """An event's backoff (see `retries`) and delivery report options. Readers do not see them.

    `parent_id` is the event that a turn settled, if the hops come from it and not from the event
    that `causation_id` names. With `has_asker`, that event waits for this one (see `asks`).
    `facts` tells a repetition from a change (see `publishing.supersede`).

    Only `awaited` changes after publishing. It is set once a request has waited for the outcome.
    """

    backoff: tuple[float, float] | None = None
    report: frozenset[str] = frozenset()
    parent_id: bytes | None = None
    awaited: bool = False
    has_asker: bool = False
    facts: str | None = None

    def dump(self) -> bytes | None:
        """Serialise the options for storage, or return None if all are at their defaults."""
        if self == _DEFAULT_OPTIONS:
            return None
        return orjson.dumps(
            {
                "backoff": self.backoff,
                "report": sorted(self.report),
                **({} if self.parent_id is None else {"parent": self.parent_id.hex()}),
                **({"awaited": True} if self.awaited else {}),
                **({"has_asker": True} if self.has_asker else {}),
                **({"facts": self.facts} if self.facts else {}),
            }
        )

    @classmethod
    def load(cls, stored: bytes | None) -> EventOptions:
        """Parse the stored options. None gives the defaults."""
        if stored is None:
            return _DEFAULT_OPTIONS
        data = orjson.loads(stored)
        return cls(
            data["backoff"] and tuple(data["backoff"]),
            frozenset(data["report"]),
            bytes.fromhex(data["parent"]) if "parent" in data else None,
            "awaited" in data,
            "has_asker" in data,
            data.get("facts"),
        )


_DEFAULT_OPTIONS = EventOptions()


def reset_hops(envelope: bytes) -> bytes:
    """Return a stored envelope with `hops` set to 0."""
    return orjson.dumps(orjson.loads(envelope) | {"hops": 0})


def read_type_and_sender(envelope: bytes) -> tuple[str, str]:
    """Return the values of an event's `type` and `sender` columns."""
    fields = orjson.loads(envelope)
    producer = fields["producer"]
    return fields["type"], producer["name"] or producer["id"] or producer["kind"]


def has_field(envelope: SQLColumnExpression[bytes], name: str, value: str) -> ColumnElement[bool]:
    """Return the SQL condition that a stored envelope has a field with exactly this value.

    The field may be nested, like the producer's `name`. Quotes inside values are escaped, so no
    value can imitate a field.
    """
    return func.instr(envelope, orjson.dumps({name: value})[1:-1]) > 0


def serialize_event(
    row: SerializableEventRow,
    envelope: bytes,
    payload: bytes | None,
    *,
    status: State,
    attempts: int | None = None,
    extra_fields: bytes = b"",
) -> bytes:
    """Serialise an event as a JSON object.

    Args:
        row: The event's row.
        envelope: The stored envelope.
        payload: The stored payload, or None to send null.
        status: The event's effective state.
        attempts: Overrides the row's value.
        extra_fields: Further JSON fields, each preceded by a comma.
    """
    return _EVENT_TEMPLATE % (
        row.event_id.hex().encode(),
        _number_json(row.sequence_number),
        STATUS_BY_STATE[status].encode(),
        row.attempts if attempts is None else attempts,
        row.max_attempts,
        _number_json(row.ordering_sequence),
        timestamp_json(row.available_at),
        timestamp_json(row.not_before) if status is State.DELAYED else b"null",
        timestamp_json(row.expires_at),
        b"true" if row.redriven else b"false",
        extra_fields,
        envelope[1:-1],
        b"null" if payload is None else payload,
    )


def _number_json(value: int | None) -> bytes:
    return b"null" if value is None else b"%d" % value


@lru_cache(maxsize=256)
def timestamp_json(moment: datetime | None) -> bytes:
    """Format a time as a JSON string, or None as null."""
    return orjson.dumps(format_timestamp(moment))


# Filling in a template is three times as fast as orjson, and none of the values needs escaping.
_EVENT_TEMPLATE = (
    b'{"event_id":"'
    + Prefix.EVENT.encode()
    + b'_%b","sequence_number":%b,"status":"%b","attempts":%d,"max_attempts":%d,'
    b'"ordering_sequence":%b,"available_at":%b,"not_before":%b,"expires_at":%b,"redriven":%b%b,%b,'
    b'"payload":%b}'
)
