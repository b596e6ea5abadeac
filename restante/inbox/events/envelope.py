"""Serialise events as JSON.

The envelope is stored as finished JSON text: project, type, priority, correlation_id, causation_id,
hops, reply_to, ordering_key, producer, created_at, corrects and traceparent, and title and schedule
if the event has them. It never changes, except that a redrive resets hops. The event's row
supplies the other fields. The payload is inserted byte for byte.
"""

from __future__ import annotations

from dataclasses import dataclass

import orjson
from sqlalchemy import ColumnElement, SQLColumnExpression, func

from restante.ids import Prefix, encode_id
from restante.inbox.events.json_text import embed_json
from restante.lifecycle import STATUS_BY_STATE, EventRow, State, awaits_answer
from restante.storage.clock import format_timestamp


@dataclass(frozen=True, slots=True)
class EventOptions:
    """An event's backoff (see `retries`) and delivery report options. Readers do not see them.

    `parent_id` is the event that a turn settled, if the hops come from it and not from the event
    that `causation_id` names. With `has_asker`, that event waits for this one (see `saved_questions`).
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


def build_event_fields(row: EventRow, envelope: bytes, state: State) -> dict[str, object]:
    """Return the fields that an event has in every response, except for its payload.

    Args:
        row: The event's row.
        envelope: The stored envelope.
        state: The event's effective state.
    """
    fields = {
        "event_id": encode_id(Prefix.EVENT, row.event_id),
        "sequence_number": row.sequence_number or None,
        "status": STATUS_BY_STATE[state],
        "attempts": row.attempts,
        "max_attempts": row.attempt_limit,
        "ordering_sequence": row.ordering_sequence,
        "available_at": format_timestamp(row.available_at),
        "not_before": format_timestamp(row.not_before) if state is State.DELAYED else None,
        "expires_at": format_timestamp(row.expires_at),
        "redriven": bool(row.redriven),
        **orjson.loads(envelope),
    }
    if state is State.DELAYED and row.question_id and awaits_answer(row):
        fields["question_id"] = encode_id(Prefix.EVENT, row.question_id)
    return fields


def serialize_event(fields: dict[str, object], payload: bytes | None) -> bytes:
    """Serialise an event's fields as a JSON object, followed by its stored payload or by null."""
    return orjson.dumps(fields | {"payload": embed_json(payload)})
