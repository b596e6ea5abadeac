"""Publish an event again after it expired at the end of the retention period.

Lock order: the inbox row, the ordering key, then the archived event.
"""

from __future__ import annotations

from dataclasses import dataclass

import orjson
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.projects import can_receive
from restante.audit.entries import Action
from restante.errors import RepublishRefused
from restante.ids import Prefix, encode_id, new_id
from restante.inbox.events import lookup, rows, timeline
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, StoredRow
from restante.inbox.publishing.provenance import WORK_ASSIGNMENT
from restante.inbox.state import retention
from restante.inbox.state.append import lock_inboxes
from restante.lifecycle import STATUS_BY_STATE, Status, effective_state
from restante.models.types import not_null
from restante.permissions.roles import Permission
from restante.quarantine.amend import publish_correction
from restante.quarantine.redrive import is_removed
from restante.storage.clock import database_now

_ASK_PRODUCER = "If the work is needed, ask the sender to publish a new event."
REMEDIES = {
    Status.SCHEDULED: "This event is scheduled. Its agent can claim it when it is due.",
    Status.PENDING: "This event is pending, so its agent can still claim it.",
    Status.CLAIMED: "This event is claimed. Wait for its agent to finish or for the lease to expire.",
    Status.QUARANTINED: "This event is quarantined. Redrive it instead.",
    Status.COMPLETED: f"This event is already completed. {_ASK_PRODUCER}",
    Status.CANCELLED: f"This event was cancelled. {_ASK_PRODUCER}",
    Status.EXPIRED: f"This event expired because its expires_at time passed. {_ASK_PRODUCER}",
}
"""What to do instead of republishing, by the status of an event that retention did not expire."""


@dataclass(frozen=True, slots=True)
class Republished:
    """The public ids of the new event, its recipient and the expired event."""

    event_id: str
    recipient_id: str
    corrects: str


def republish(
    session: Session, admin: AdminCaller, event_id: bytes | None, *, reason: str
) -> Republished:
    """Publish a copy of an event that expired at the end of the retention period, at most once.

    Args:
        session: The open transaction.
        admin: The member or service, who becomes the producer of the copy.
        event_id: The expired event, which stays expired. None stands for a malformed id.
        reason: Text for the audit log and the expired event's timeline.

    Raises:
        NotFound: The tenant has no such event.
        RepublishRefused: The event is not eligible. The error's `reason` says why.

    """
    admin.require(Permission.EVENTS_REDRIVE)
    tenant_id, actor = admin.tenant_id, admin.audit.actor
    recipient_id = lookup.get_tenant_event(session, tenant_id, event_id, StoredRow).recipient_id
    inbox = lock_inboxes(session, [recipient_id])[recipient_id]
    # Read it again under the lock, which a concurrent republish holds until it commits.
    found = lookup.get_tenant_event(session, tenant_id, event_id, RowWithPayload)
    _check_eligible(session, tenant_id, found)
    copy_id, now = new_id(), database_now(session)
    payload = not_null(found.row.payload)
    publish_correction(
        session, tenant_id, found, payload, event_id=copy_id, by=actor, inbox=inbox, now=now
    )
    rows.mark_republished(session, found.event_id, copy_id)
    old_id = encode_id(Prefix.EVENT, found.event_id)
    new_public_id = encode_id(Prefix.EVENT, copy_id)
    kind, generation = timeline.TimelineKind.REPUBLISHED, found.row.claim_generation
    entry = timeline.TimelineEntry(
        found.event_id, kind, generation, reason=reason, actor=actor.label
    )
    timeline.add_entries(session, [entry], now)
    action = Action.EVENT_REPUBLISH
    admin.record(session, action, old_id, reason=f"as {new_public_id}: {reason}")
    return Republished(new_public_id, encode_id(Prefix.AGENT, recipient_id), old_id)


def _check_eligible(session: Session, tenant_id: bytes, found: LocatedEvent[StoredRow]) -> None:
    row = found.row
    if timeline.is_erased(session, found.event_id):
        raise RepublishRefused(f"The event was erased. {_ASK_PRODUCER}", reason="erased")
    if row.reason != retention.REASON:
        status = STATUS_BY_STATE[effective_state(row, database_now(session))]
        raise RepublishRefused(
            "Only events that expired at the end of the retention period can be "
            f"republished. {REMEDIES[status]}",
            reason="not_expired_by_retention",
            event_status=status,
        )
    if row.republished_as is not None:
        copy = encode_id(Prefix.EVENT, row.republished_as)
        raise RepublishRefused(
            f"The event was already republished as {copy}. Use that event instead.",
            reason="already_republished",
            republished_as=copy,
        )
    envelope = orjson.loads(row.envelope)
    if envelope["type"] == WORK_ASSIGNMENT:
        raise RepublishRefused(
            "The event belongs to an assignment and cannot be republished. Create a new assignment.",
            reason="assignment",
        )
    if not can_receive(session, tenant_id, found.recipient_id, envelope["project"]):
        if is_removed(session, found.recipient_id):
            raise RepublishRefused(
                "The recipient was removed. Publish the payload to another agent.",
                reason="recipient_gone",
            )
        raise RepublishRefused(
            f"The recipient no longer has access to the project {envelope['project']}. Grant the "
            "recipient the read or claim scope for that project and retry, or publish the payload "
            "to another agent.",
            reason="recipient_gone",
        )
