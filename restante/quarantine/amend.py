"""Replace a quarantined event with a corrected copy, in one transaction.

The copy has its own id, the next sequence number and a `corrects` field that names the original.
The original is discarded, and its timeline names the copy. If the original holds its ordering key,
the copy takes over its position. Otherwise the copy joins the end of the key.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.tenants import load_redacted_paths
from restante.audit.entries import Actor, ActorKind
from restante.errors import RestanteError
from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.inbox.events import failures, rows
from restante.inbox.events.envelope import EventOptions
from restante.inbox.events.lookup import LocatedEvent, StoredRow, iter_envelopes
from restante.inbox.events.publication import NewEvent, hash_key
from restante.inbox.events.retries import load_policy
from restante.inbox.publishing.provenance import check_payload_type
from restante.inbox.state import ordering, transitions
from restante.inbox.state.append import LockedInboxRow, append, lock_inboxes
from restante.inbox.state.locks import LockedEvents
from restante.lifecycle import Trigger, has_passed
from restante.models.accounts import Client
from restante.permissions.roles import PermissionDenied
from restante.quarantine import redrive
from restante.storage.clock import format_timestamp

RESENT_AS = "sent again as"
"""The start of the timeline's note about a quarantined event that was sent again."""
_REPLACED = re.compile(rf"(?:corrected by|{RESENT_AS}) (evt_[0-9a-f]{{32}})(?:: |$)")


class AssignmentNotAmendable(RestanteError):
    """The event belongs to an assignment, so it cannot be amended. Create a new assignment."""


def amend(
    session: Session,
    tenant_id: bytes,
    event_id: bytes,
    payload: bytes,
    *,
    by: Actor,
    reason: str,
    force: bool = False,
) -> bytes:
    """Publish a corrected copy of a quarantined event and discard the original.

    The copy keeps all other properties, except an expiry that has passed. It requests no delivery
    reports, because it has a different producer.

    Pass `force` to skip the checks in `redrive.check_safe_to_rerun`.

    Returns:
        The id of the copy.

    Raises:
        NotFound: The tenant has no such event.
        AssignmentNotAmendable: The event belongs to an assignment.
        RestanteError: Any error that `redrive.redrive` raises.
    """
    found = redrive.get_quarantined(session, tenant_id, event_id)
    # lock order: the inbox row, then the key, then the event
    inbox = lock_inboxes(session, [found.recipient_id])[found.recipient_id]
    locked = redrive.lock_quarantined(session, found)
    row = locked.rows[event_id]
    if failures.find_superseded_by(session, event_id) is not None:
        raise redrive.Superseded
    if row.is_assignment:
        raise AssignmentNotAmendable
    redrive.check_recipient_exists(session, found.recipient_id)
    if not force:
        redrive.check_safe_to_rerun(session, found, locked.keys)
    copy_id = new_id()
    note = f"corrected by {encode_id(Prefix.EVENT, copy_id)}: {reason}"
    position = discard_replaced(session, locked, note=note, by=by, hands_over=True)
    publish_correction(
        session,
        tenant_id,
        found,
        payload,
        event_id=copy_id,
        by=by,
        inbox=inbox,
        now=locked.now,
        position=position,
    )
    return copy_id


def discard_replaced(
    session: Session, locked: LockedEvents, *, note: str, by: Actor, hands_over: bool
) -> int | None:
    """Discard a locked event that a copy is about to replace.

    Returns:
        With `hands_over`, the event's position if it is the head of its ordering key. The caller
        must then append the copy at that position.
    """
    [row], position = locked.rows.values(), None
    key = locked.keys.get(ordering.key_id(row))
    if hands_over and key is not None and key.head_sequence == row.sequence_number:
        # The discard then promotes no other event, and the copy becomes the head.
        key.remove_head(row)
        ordering.save_keys(session, [key])
        position = row.ordering_sequence
    transitions.apply_trigger(session, locked, Trigger.DISCARD, note=note, actor=by.label)
    return position


def find_replacement(timeline: Iterable[Mapping[str, Any]]) -> str | None:
    """Return the public id of the copy for which an event was discarded, or None."""
    notes = (entry["reason"] or "" for entry in timeline if entry["kind"] == "discarded")
    return next((match[1] for note in notes if (match := _REPLACED.match(note))), None)


def publish_correction(
    session: Session,
    tenant_id: bytes,
    found: LocatedEvent[StoredRow],
    payload: bytes,
    *,
    event_id: bytes,
    by: Actor,
    inbox: LockedInboxRow,
    now: datetime,
    position: int | None = None,
) -> None:
    """Add a copy of an event to its inbox, with `corrects` naming the original.

    Args:
        session: The open transaction, which holds the lock of the inbox row.
        tenant_id: The tenant of the inbox.
        found: The original, in the inbox or in the archive.
        payload: The JSON payload of the copy.
        event_id: The id of the copy.
        by: The producer of the copy.
        inbox: The locked inbox.
        now: The database's time.
        position: The copy's `ordering_sequence`. By default, it joins the end of its key.
    """
    changes = {
        "producer": _build_producer(session, by),
        "corrects": encode_id(Prefix.EVENT, found.event_id),
    }
    copy = build_copy(session, found, payload, event_id, now, changes)
    copy = replace(copy, original_id=found.event_id, ordering_sequence=position)
    if (correlation_id := orjson.loads(copy.envelope)["correlation_id"]) is not None:
        rows.add_correlation(session, tenant_id, event_id, hash_key(correlation_id))
    append(session, [copy], {found.recipient_id: inbox}, now)


def build_copy(
    session: Session,
    found: LocatedEvent[StoredRow],
    payload: bytes,
    event_id: bytes,
    now: datetime,
    changes: Mapping[str, Any],
) -> NewEvent:
    """Return a new event with the properties of another, apart from `changes` to its envelope.

    The copy has 0 hops, requests no delivery reports, and keeps `expires_at` only if that is still
    ahead.
    """
    original = found.row
    envelope = orjson.loads(original.envelope)
    envelope |= {**changes, "hops": 0, "created_at": format_timestamp(now)}
    if envelope.get("title") is None:
        envelope.pop("title", None)
    ordering_key = envelope["ordering_key"]
    backoff = EventOptions.load(original.options).backoff
    return NewEvent(
        event_id=event_id,
        recipient_id=found.recipient_id,
        project_id=found.project_id,
        rank=-envelope["priority"],
        max_attempts=original.max_attempts,
        key_hash=None if ordering_key is None else hash_key(ordering_key),
        available_at=now,
        expires_at=None if has_passed(original.expires_at, now) else original.expires_at,
        envelope=orjson.dumps(envelope),
        options=EventOptions(backoff or load_policy(session, found.project_id).backoff).dump(),
        payload=payload,
    )


def _build_producer(session: Session, by: Actor) -> dict[str, Any]:
    """Return the envelope's `producer` field. Agents never see a member's name."""
    name: str | None = "member"
    if by.kind is ActorKind.SERVICE:
        query = select(Client.name).where(
            Client.principal_id == decode_id(Prefix.SERVICE, by.id or "")
        )
        name = session.scalar(query)
    return {"kind": by.kind, "id": by.id, "name": name or by.id, "signed": False}


def check_may_amend(session: Session, admin: AdminCaller) -> None:
    """Raise PermissionDenied if a new payload could replace values that the caller cannot see."""
    if load_redacted_paths(session, admin):
        raise PermissionDenied(
            "Amending replaces the whole payload, and some payload fields are redacted for your "
            "role. Ask a tenant admin to amend the event, or redrive or discard it."
        )


def check_amended_payload(session: Session, event_ids: Sequence[bytes], payload: bytes) -> None:
    """Raise ValidationFailed if a new payload has a reserved `type` other than its event's own."""
    for row in iter_envelopes(session, event_ids):
        check_payload_type(payload, "/amend", server_type=orjson.loads(row.envelope)["type"])
