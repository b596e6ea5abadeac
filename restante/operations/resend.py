"""Send a completed, quarantined or cancelled event again, as a copy with a new id.

The copy runs under the original's rules, like an amended event. It can start with the work that the
original has saved (see `kept_work`). A quarantined original is discarded in the same transaction,
and cannot be sent a second time, so its job never runs twice.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.redaction import TOKEN
from restante.audit.entries import Action
from restante.bulk.remaining import close_resolved_jobs
from restante.errors import Overloaded, ValidationFailed
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import failures, lookup, steps, timeline
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload
from restante.inbox.events.publication import NewEvent, Published
from restante.inbox.publishing import kept_work
from restante.inbox.publishing.kept_work import KeptWork, Start, StepChoices, refuse_step
from restante.inbox.publishing.members import prepare_as_member
from restante.inbox.publishing.provenance import is_server_type
from restante.inbox.publishing.publish import write_batches
from restante.inbox.state import ordering, saved_questions, transitions
from restante.inbox.state.append import link_copy, lock_inboxes
from restante.lifecycle import STATUS_BY_STATE, State, Status
from restante.permissions.roles import Permission
from restante.quarantine import amend, redrive
from restante.reporting.events.event_detail import EventDetail, load_payload
from restante.storage.clock import format_timestamp

EDITABLE_FIELDS = ("project", "type", "title", "correlation_id", "ordering_key")
"""The fields of the envelope that the caller gives. The copy takes the others from the original."""
_STATUSES = (Status.COMPLETED, Status.QUARANTINED, Status.CANCELLED)
_HAS_CHANGED = (
    "The status of the original event has changed in the meantime, so nothing was sent. "
    "Check on its page whether the work is still needed."
)

Original = LocatedEvent[RowWithPayload]


def can_resend(event: EventDetail) -> bool:
    """Return whether an event can be sent again, by a member who has the permission."""
    replaced_by = event.superseded_by or amend.find_replacement(event.timeline)
    obstacle = _find_obstacle(event.status, event.type, replaced_by)
    return obstacle is None and event.payload_bytes is not None


def list_step_choices(session: Session, admin: AdminCaller, event_id: str) -> StepChoices:
    """Return the choices for `resend`, or raise NotFound. The caller audits the read."""
    original = _get_original(session, admin, event_id)
    if load_payload(session, original) is None:
        return StepChoices()
    saved = steps.load_rows(session, [original.event_id])[original.event_id]
    return kept_work.list_choices(session, saved)


def resend(
    session: Session,
    admin: AdminCaller,
    recipient_id: bytes,
    *,
    copy_of: str,
    from_step: str | Start | None,
    payload: bytes,
    shown_status: str | None = None,
    **fields: Any,
) -> tuple[Published, KeptWork]:
    """Publish a copy of an event, with the work that came before `from_step`.

    Args:
        copy_of: The public id of the original. Both events are erased together.
        from_step: Without it, the copy keeps no work, and may differ from the original in any way.
        shown_status: The original's status when the member chose to send it again.
        fields: The `EDITABLE_FIELDS` and `delay_seconds`.

    Raises:
        NotFound: The tenant has no event `copy_of`.
        ValidationFailed: The original cannot be sent again, or the copy cannot keep its steps.
        RestanteError: Any error of `publish_as_member`. Nothing was written, except that the caller
            must roll back after Overloaded.
    """
    # Redrives, erasures and other copies lock the original's inbox too, so read it again afterwards.
    home_id = _get_original(session, admin, copy_of).recipient_id
    inboxes = lock_inboxes(session, {home_id, recipient_id})
    original = _get_original(session, admin, copy_of)
    _check_original(session, original, shown_status)
    kept = KeptWork()
    if from_step is not None:
        saved = steps.load_rows(session, [original.event_id])[original.event_id]
        _check_same_work(session, original, recipient_id, fields["project"], payload)
        if fields.get("delay_seconds"):
            raise refuse_step(
                "cannot be combined with a delay. Remove the delay, or run all steps."
            )
        kept = kept_work.cut(session, saved, from_step)
    batch = prepare_as_member(session, admin, recipient_id, payload=payload, **fields)
    [draft], [copy] = batch.events, batch.published
    event = batch.events[0] = _apply_rules(session, original, draft, batch.now)
    is_replacement = original.state is State.QUARANTINED
    if is_replacement:
        event.ordering_sequence = _discard(session, admin, original, event, batch.now)
    # Like a redrive, a replacement needs no room. The inbox may be full of events that wait for it.
    write_batches(session, [batch], inboxes, checks_capacity=not is_replacement)
    link_copy(session, copy.event_id, original.event_id)
    if kept.rows:
        if copy.sequence_number is None:  # It was scheduled behind a backlog of its ordering key.
            raise Overloaded
        saved_questions.lock_unchanged(session, original.event_id, kept.rows)
        key = (recipient_id, copy.sequence_number)
        transitions.record_kept_steps(session, key, copy.event_id, kept.rows)
    recipient = encode_id(Prefix.AGENT, recipient_id)
    reason = f"to {recipient} in {fields['project']}, based on {copy_of}"
    reason += "" if from_step is None else f". {kept.summary}"
    admin.record(session, Action.EVENT_SEND, copy.public_id, reason=reason)
    if is_replacement:
        close_resolved_jobs(session, admin.tenant_id)
        admin.record(
            session, Action.EVENT_DISCARD, copy_of, reason=f"Sent again as {copy.public_id}"
        )
    return copy, kept


def _get_original(session: Session, admin: AdminCaller, public_id: str) -> Original:
    admin.require(Permission.EVENTS_SEND)
    event_id = decode_id(Prefix.EVENT, public_id)
    return lookup.get_tenant_event(session, admin.tenant_id, event_id, RowWithPayload)


def _check_original(session: Session, original: Original, shown_status: str | None) -> None:
    if timeline.is_erased(session, original.event_id):
        raise ValidationFailed("The original event was erased, so you cannot send it again.")
    status = STATUS_BY_STATE[original.state]
    replaced_by = failures.load_last_failure(session, original.event_id).superseded_by
    replaced_by = replaced_by or amend.find_replacement(
        timeline.load_timeline(session, original.event_id)
    )
    if obstacle := _find_obstacle(status, orjson.loads(original.row.envelope)["type"], replaced_by):
        raise ValidationFailed(obstacle)
    if shown_status not in (None, status):
        raise ValidationFailed(_HAS_CHANGED)


def _find_obstacle(status: Status, event_type: str, replaced_by: str | None) -> str | None:
    """Return why an event cannot be sent again, or None."""
    if status not in _STATUSES:
        return (
            f"The original event is {status}. "
            "Only a completed, quarantined or cancelled event can be sent again."
        )
    if is_server_type(event_type):
        return f"Only the server can send events of the type {event_type}."
    if replaced_by and status is not Status.COMPLETED:
        return (
            f"The original event was replaced by {replaced_by}, so a copy would repeat its work. "
            "Send that event again instead."
        )
    return None


def _check_same_work(
    session: Session, original: Original, recipient_id: bytes, project: str, payload: bytes
) -> None:
    # Archiving deletes the payload and the steps' results, so read the steps before this.
    event = lookup.get_event(session, original.event_id, RowWithPayload)
    if (stored := load_payload(session, event)) is None:
        raise refuse_step("needs an event whose payload and steps are still kept.")
    is_same = {
        "recipient": recipient_id == original.recipient_id,
        "project": project == orjson.loads(original.row.envelope)["project"],
        # A browser changes the white space of a form's text.
        "payload": payload == stored
        or TOKEN.findall(payload.decode()) == TOKEN.findall(stored.decode()),
    }
    if changed := " and ".join(name for name, is_equal in is_same.items() if not is_equal):
        raise refuse_step(f"needs the original {changed}. Undo that change, or run all steps.")


def _apply_rules(session: Session, original: Original, draft: NewEvent, now: datetime) -> NewEvent:
    """Return the event that the member has drafted, with all that a correction keeps."""
    given = orjson.loads(draft.envelope)
    changes = {name: given.get(name) for name in (*EDITABLE_FIELDS, "producer", "corrects")}
    copy = amend.build_copy(session, original, draft.payload, draft.event_id, now, changes)
    if copy.expires_at is not None and copy.expires_at <= draft.available_at:
        deadline = format_timestamp(copy.expires_at)
        problem = f"ends after the original's deadline, {deadline}. Enter a shorter delay."
        raise ValidationFailed.at("/delay_seconds", problem)
    return replace(
        copy,
        recipient_id=draft.recipient_id,
        project_id=draft.project_id,
        available_at=draft.available_at,
        published=draft.published,
    )


def _discard(
    session: Session, admin: AdminCaller, original: Original, copy: NewEvent, now: datetime
) -> int | None:
    """Discard a quarantined original. Return the position in its key that the copy takes over."""
    admin.require(Permission.EVENTS_DISCARD)
    try:
        locked = redrive.lock_quarantined(session, original)
    except redrive.NotQuarantined:
        raise ValidationFailed(_HAS_CHANGED) from None
    has_same_key = ordering.key_id(copy) == ordering.key_id(original.row)
    return amend.discard_replaced(
        session,
        locked,
        note=f"{amend.RESENT_AS} {encode_id(Prefix.EVENT, copy.event_id)}",
        by=admin.audit.actor,
        hands_over=has_same_key and copy.available_at <= now,
    )
