"""Keep a producer from posing as the server or as another producer.

Consumers rely on two things: only the server publishes its own event types, and an event corrects
only an event of the same producer. Triage may copy any event, but the copy keeps its type.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

import orjson
from sqlalchemy.orm import Session

from restante.errors import ValidationFailed
from restante.ids import Prefix, encode_id
from restante.inbox.events import lookup
from restante.inbox.events.json_text import iter_members
from restante.inbox.events.publication import NewEvent, Publication
from restante.permissions.principal import Principal

WORK_ASSIGNMENT = "work_assignment"
A2A_REQUEST = "a2a.request"

SERVER_TYPES = frozenset(
    {
        "meeting_room_post",
        "delivery_report",
        "memory_update",
        WORK_ASSIGNMENT,
        "callback_suspended",
        A2A_REQUEST,
        # A callback's receiver tells these control messages from events by their type.
        "callback_challenge",
        "callback_test",
        "inbox_updated",
    }
)
SERVER_TYPE_PREFIX = "restante."

# A payload is parsed only if it has a reserved type somewhere, or escapes a character of one.
_NAMES = "|".join(map(re.escape, [*sorted(SERVER_TYPES), SERVER_TYPE_PREFIX]))
_RESERVED_TYPE = re.compile(rf'"type"\s*+:\s*+"(?:{_NAMES})'.encode())
_ESCAPED_CHARACTER = re.compile(rb"\\u00(?:[67]|2[eE]|32|5[fF])")


def is_server_type(name: str) -> bool:
    """Return whether only the server may publish events of this type."""
    return name in SERVER_TYPES or name.startswith(SERVER_TYPE_PREFIX)


def _build_type_error(name: str, pointer: str) -> ValidationFailed:
    return ValidationFailed.at(
        pointer,
        f"is {name[:128]!r}, which is reserved for events that the server creates. "
        "Use a type of your own.",
    )


def may_have_server_type(payload: bytes) -> bool:
    """Return False if a search of the text shows that `find_server_type` would find nothing."""
    return bool(_RESERVED_TYPE.search(payload) or _ESCAPED_CHARACTER.search(payload))


def find_server_type(payload: bytes, *, allowed: str | None = None) -> str | None:
    """Parse a payload, and return its `type` if that is reserved and not `allowed`."""
    for name, value, _ in iter_members(payload):  # Parsers disagree about repeated names.
        if name == "type" and isinstance(value, str) and value != allowed and is_server_type(value):
            return value
    return None


def check_payload_type(payload: bytes, pointer: str, *, server_type: str | None) -> None:
    """Raise ValidationFailed if a payload's `type` is reserved. `pointer` leads to the publication."""
    if may_have_server_type(payload) and (name := find_server_type(payload, allowed=server_type)):
        raise _build_type_error(name, f"{pointer}/payload/type")


def check_types(publications: Sequence[Publication], *, server_type: str | None) -> None:
    """Raise ValidationFailed if a publication has a reserved `type` or `payload.type`."""
    for index, publication in enumerate(publications):
        if publication.type != server_type and is_server_type(publication.type):
            raise _build_type_error(publication.type, f"/events/{index}/type")
        if not publication.payload_type_checked:
            check_payload_type(publication.payload, f"/events/{index}", server_type=server_type)


def check_corrections(
    session: Session,
    producer: Principal,
    publications: Sequence[Publication],
    unwritten: Iterable[NewEvent],
) -> None:
    """Raise ValidationFailed unless every `corrects` names an event of this producer.

    Unknown and foreign ids get the same error. `unwritten` holds the events that this transaction
    has published but not written yet.
    """
    corrected_ids = {p.corrects for p in publications if p.corrects is not None}
    if not corrected_ids:
        return
    envelopes = {
        row.event_id: row.envelope for row in lookup.iter_envelopes(session, sorted(corrected_ids))
    }
    envelopes |= {
        event.event_id: event.envelope for event in unwritten if event.event_id in corrected_ids
    }
    own = {
        event_id
        for event_id, envelope in envelopes.items()
        if orjson.loads(envelope)["producer"]["id"] == producer.public_id
    }
    for index, publication in enumerate(publications):
        if publication.corrects is not None and publication.corrects not in own:
            raise ValidationFailed.at(
                f"/events/{index}/corrects",
                f"is {encode_id(Prefix.EVENT, publication.corrects)}, which is not an event that "
                "you published. Use one of your own events, or set causation_id instead.",
            )
