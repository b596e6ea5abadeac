"""Amend: a corrected event in the place of a quarantined one, in one transaction.

The corrected one is new: its own id, the next sequence, `corrects` naming the old one, which is
discarded and says in its timeline what took its place.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy import insert, select
from sqlalchemy.orm import Session

from restante.audit.actions import ActorKind
from restante.audit.entries import Actor
from restante.errors import RestanteError
from restante.inbox import failures, locate, quarantine
from restante.inbox.envelope import Options, instant
from restante.inbox.place import lock_inboxes, place
from restante.inbox.publication import Arrival, hash_key
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, decode_id, encode_id, new_id
from restante.storage.tables.events import event_correlation
from restante.storage.tables.identity import principal


class IsAssigned(RestanteError):
    """A work assignment is not amended, since its assignment waits for this very event: assign anew."""


def amend(
    session: Session,
    tenant_id: bytes,
    event_id: bytes,
    payload: bytes | Callable[[bytes], bytes],
    *,
    by: Actor,
    reason: str,
    force: bool = False,
    corrected: int = 0,
) -> bytes:
    """Publish the event anew with this payload and discard the old one → the new one's id.

    `payload`: that of the new one, or what makes it of the old one's. `corrected`: how many were
    corrected with it before, which of its key are later and may be settled.

    All else is as it was (an expiry that has passed is not); nobody's report is kept, since it has
    another producer. Raises what `payload` does, NotFound, quarantine.NotQuarantined, quarantine.Superseded,
    quarantine.RecipientGone, IsAssigned and, but for `force`, quarantine.LaterSettled and
    quarantine.BeyondDedupHorizon.
    """
    found = quarantine.find_quarantined(session, tenant_id, event_id)
    # lock order: the inbox row, then the key, then the event
    head = lock_inboxes(session, [found.recipient_id])[found.recipient_id].head
    row, keys = quarantine.lock_quarantined(session, found)
    if failures.superseded_by(session, event_id) is not None:
        raise quarantine.Superseded
    if row.claim_only:
        raise IsAssigned
    quarantine.check_there(session, found.recipient_id)
    if not force:
        quarantine.check_in_time(session, found, keys, head, corrected=corrected)
    now, old, made = database_now(session), found.row, new_id()
    if callable(payload):
        payload = payload(old.payload or b"")
    because = f"corrected by {encode_id(Prefix.EVENT, made)}: {reason}"
    quarantine.give_up(session, row, keys, now, actor=by.id or by.kind, reason=because)
    publish_correction(session, tenant_id, found, payload, event_id=made, by=by, head=head, now=now)
    return made


def publish_correction(
    session: Session,
    tenant_id: bytes,
    found: locate.Located,
    payload: bytes,
    *,
    event_id: bytes,
    by: Actor,
    head: int,
    now: datetime,
) -> None:
    """Add a copy of an event to its inbox, with `corrects` naming the original.

    The copy requests no delivery reports, and keeps `expires_at` only if that is still ahead.

    Args:
        session: The open transaction, which holds the lock of the inbox row.
        tenant_id: The tenant of the inbox.
        found: The original, in the inbox or in the archive.
        payload: The JSON payload of the copy.
        event_id: The id of the copy.
        by: The producer of the copy.
        head: The inbox's head, read under its lock.
        now: The database's time.

    """
    old = found.row
    envelope = orjson.loads(old.envelope)
    ordering_key = envelope["ordering_key"]
    envelope |= {
        "producer": _producer(session, by),
        "created_at": instant(now),
        "corrects": encode_id(Prefix.EVENT, found.event_id),
    }
    arrival = Arrival(
        event_id=event_id,
        recipient_id=found.recipient_id,
        project_id=found.project_id,
        rank=-envelope["priority"],
        max_attempts=old.max_attempts,
        key_hash=None if ordering_key is None else hash_key(ordering_key),
        available_at=now,
        expires_at=old.expires_at if old.expires_at and old.expires_at > now else None,
        envelope=orjson.dumps(envelope),
        options=replace(Options.load(getattr(old, "options", None)), report=frozenset()).dump(),
        payload=payload,
    )
    if envelope["correlation_id"] is not None:
        session.connection().execute(
            insert(event_correlation),
            {
                "tenant_id": tenant_id,
                "correlation_hash": hash_key(envelope["correlation_id"]),
                "event_id": event_id,
            },
        )
    place(session, [arrival], {found.recipient_id: head}, now)


def _producer(session: Session, by: Actor) -> dict[str, Any]:
    """Who amends, as the envelope names him. An operator is no more than that to an agent."""
    name: str | None = "operator"
    if by.kind is ActorKind.SERVICE:
        named = select(principal.c.name).where(
            principal.c.principal_id == decode_id(Prefix.SERVICE, by.id or "")
        )
        name = session.connection().execute(named).scalar()
    return {"kind": by.kind, "id": by.id, "name": name or by.id, "signed": False}
