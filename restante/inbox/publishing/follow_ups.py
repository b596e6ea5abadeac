"""Keep an event in the conversation of its parent (see `hops`), even without a correlation id.

A conversation's id is a correlation id, or else the public id of its first event. A follow-up has a
parent, and no correlation id that its publisher chose. It gets a row in `event_correlation` for its
parent's conversation. Only the console reads these rows, and the envelope does not change.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.errors import NotFound
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import lookup
from restante.inbox.events.lookup import StoredRow
from restante.inbox.events.publication import hash_key
from restante.models.inbox import EventCorrelation

ASK_PREFIX = "ask_"
"""The start of the correlation id of an event that the MCP tool `ask` has published."""
_GENERATED_PREFIXES = (ASK_PREFIX, f"{Prefix.ASSIGNMENT}_", f"{Prefix.EVENT}_")


class ConversationKey(NamedTuple):
    """The hash of a conversation's id, and the event that the id comes from."""

    correlation_hash: bytes
    root_id: bytes


def can_follow_up(correlation_id: str | None) -> bool:
    """Return whether a correlation id is missing, or is one that Restante generates."""
    return correlation_id is None or correlation_id.startswith(_GENERATED_PREFIXES)


def _get_subject_id(event_id: bytes, envelope: Mapping[str, Any]) -> bytes:
    """Return the id of the event that a delivery report is about, and otherwise `event_id`."""
    if envelope["producer"]["kind"] != "server":
        return event_id
    return decode_id(Prefix.EVENT, envelope["causation_id"] or "") or event_id


def _get_own_conversation_id(event_id: bytes, envelope: Mapping[str, Any]) -> str:
    """Return the id of an event's conversation, assuming that the event is not a follow-up."""
    return envelope["correlation_id"] or encode_id(
        Prefix.EVENT, _get_subject_id(event_id, envelope)
    )


def _load_followed(session: Session, event_ids: list[bytes]) -> dict[bytes, ConversationKey]:
    """Return the conversation of each of these events that is a follow-up, by event id."""
    if not event_ids:
        return {}
    found = session.execute(
        select(EventCorrelation.__table__).where(EventCorrelation.event_id.in_(event_ids))
    )
    return {
        row.event_id: ConversationKey(row.correlation_hash, row.root_id)
        for row in found
        if row.root_id is not None
    }


def load_conversations(
    session: Session, envelopes: Mapping[bytes, Mapping[str, Any]]
) -> dict[bytes, ConversationKey]:
    """Return each event's conversation, by event id. It takes at most one query."""
    own, possible_follow_ups = {}, []
    for event_id, envelope in envelopes.items():
        subject_id = _get_subject_id(event_id, envelope)
        own_hash = hash_key(_get_own_conversation_id(event_id, envelope))
        own[event_id] = ConversationKey(own_hash, subject_id)
        if envelope["hops"] and can_follow_up(envelope["correlation_id"]):
            possible_follow_ups.append(subject_id)
    followed = _load_followed(session, possible_follow_ups)
    return {event_id: followed.get(key.root_id, key) for event_id, key in own.items()}


def get_conversation_id(session: Session, event_id: bytes, envelope: Mapping[str, Any]) -> str:
    """Return the id of an event's conversation.

    A follow-up gets its own id instead if the conversation's root has been deleted or erased.
    """
    own_id = _get_own_conversation_id(event_id, envelope)
    key = load_conversations(session, {event_id: envelope})[event_id]
    if key.correlation_hash == hash_key(own_id):
        return own_id
    if key.correlation_hash == hash_key(public_id := encode_id(Prefix.EVENT, key.root_id)):
        return public_id
    try:
        root = lookup.get_event(session, key.root_id, StoredRow)
    except NotFound:
        return own_id
    return orjson.loads(root.row.envelope)["correlation_id"] or own_id
