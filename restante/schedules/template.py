"""Store the publication that a schedule repeats, and load it again."""

from __future__ import annotations

from typing import Any

import orjson
from sqlalchemy import Row

from restante.inbox.events.publication import Publication
from restante.models.schedules import Schedule

_PLAIN_FIELDS = (
    "project",
    "priority",
    "correlation_id",
    "causation_id",
    "ordering_key",
    "expires_in_seconds",
    "max_attempts",
)
_EVENT_OVERHEAD_BYTES = 1024


def store_template(schedule: Schedule, publication: Publication) -> None:
    """Set the publication of a schedule.

    Its keys, its fixed times and its trace belong to a single publish, so they are not stored.
    """
    fields = {name: getattr(publication, name) for name in _PLAIN_FIELDS} | {
        "recipients": [recipient_id.hex() for recipient_id in publication.recipients],
        "reply_to": publication.reply_to and publication.reply_to.hex(),
        "corrects": publication.corrects and publication.corrects.hex(),
        "title": publication.title,
        "backoff": publication.backoff,
        "report": sorted(publication.report),
    }
    event_bytes = len(publication.payload) + _EVENT_OVERHEAD_BYTES
    schedule.event_type, schedule.payload = publication.type, publication.payload
    schedule.event_fields = orjson.dumps(fields)
    schedule.occurrence_bytes = len(publication.recipients) * event_bytes


def names_agent(event_fields: bytes, agent_id: bytes) -> bool:
    """Return whether an agent is a recipient or the `reply_to` of a stored publication."""
    fields = orjson.loads(event_fields)
    return agent_id.hex() in (*fields["recipients"], fields["reply_to"])


def load_template(row: Row[Any]) -> Publication:
    """Return the publication that `store_template` stored."""
    fields = orjson.loads(row.event_fields)
    return Publication(
        type=row.event_type,
        title=fields.get("title"),
        payload=row.payload,
        recipients=tuple(map(bytes.fromhex, fields["recipients"])),
        reply_to=fields["reply_to"] and bytes.fromhex(fields["reply_to"]),
        corrects=fields["corrects"] and bytes.fromhex(fields["corrects"]),
        backoff=fields["backoff"] and tuple(fields["backoff"]),
        report=frozenset(fields["report"]),
        **{name: fields[name] for name in _PLAIN_FIELDS},
    )
