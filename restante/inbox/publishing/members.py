"""Publish an event on behalf of a member, such as a test event from the console."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from sqlalchemy import insert
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.projects import load_projects
from restante.audit.entries import Action, ActorKind
from restante.errors import ValidationFailed
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import lookup, timeline
from restante.inbox.events.lookup import StoredRow
from restante.inbox.events.publication import Published
from restante.inbox.publishing.library import message
from restante.inbox.publishing.publish import publish, write_events
from restante.inbox.state.append import lock_inboxes
from restante.models.accounts import PrincipalKind
from restante.models.inbox import EventCopy
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.permissions.scopes import TenantScope

COPIED_FIELDS = ("project", "type", "title", "correlation_id", "ordering_key")
"""The fields of the envelope that an event has again if a member resends it."""
COMMAND_ID = encode_id(Prefix.MEMBER, bytes(16))
"""The producer's id in an event that a command has sent, because a command has no member."""


def publish_as_member(
    session: Session,
    admin: AdminCaller,
    recipient_id: bytes,
    *,
    project: str,
    payload: bytes,
    copy_of: str | None = None,
    audit_note: str | None = None,
    **fields: Any,
) -> Published:
    """Publish one event, and record it in the audit log without its contents.

    The event's producer has the kind and the name `member`, and the member's id. Agents never
    see a member's name or email address. Nothing is written if an error is raised.

    Args:
        payload: The text of a valid JSON object within the size limit. It is stored byte for byte.
        copy_of: The public id of the event that the member started from. Both are erased together.
        audit_note: A sentence to add to the audit entry.
        fields: The other fields of the event, as `message` takes them.

    Raises:
        NotFound: The tenant has no event `copy_of`.
        ValidationFailed: A field is invalid, the project is unknown, the type is reserved, or the
            original was erased.
        RecipientRefused: The agent is unknown or removed, or has no access to the project.
        InboxFull: The inbox or the tenant has reached its `max_pending`.
    """
    admin.require(Permission.EVENTS_SEND)
    recipient = encode_id(Prefix.AGENT, recipient_id)
    checked = message([recipient], project=project, payload={}, **fields)
    publication = replace(checked.publication, recipients=(recipient_id,), payload=payload)
    actor = admin.audit.actor
    member_id = COMMAND_ID if actor.kind is ActorKind.COMMAND else actor.id
    producer = build_producer(session, admin.tenant_id, member_id or "")
    original_id = _lock_original(session, admin, copy_of, recipient_id) if copy_of else None
    [event] = publish(session, producer, [publication])
    write_events(session)  # A full inbox must fail here and not at the commit.
    if original_id:
        session.execute(insert(EventCopy).values(event_id=event.event_id, original_id=original_id))
    reason = f"to {recipient} in {project}" + (f", based on {copy_of}" if copy_of else "")
    reason += f". {audit_note}" if audit_note else ""
    admin.record(session, Action.EVENT_SEND, event.public_id, reason=reason)
    return event


def _lock_original(
    session: Session, admin: AdminCaller, public_id: str, recipient_id: bytes
) -> bytes:
    """Keep an event from being erased until its copy is committed, and return its id."""
    original = lookup.get_tenant_event(
        session, admin.tenant_id, decode_id(Prefix.EVENT, public_id), StoredRow
    )
    # Erasure locks the original's inbox. One call takes both locks in ascending order.
    lock_inboxes(session, {original.recipient_id, recipient_id})
    if timeline.is_erased(session, original.event_id):
        raise ValidationFailed.at("/copy_of", "was erased, so you cannot send it again.")
    return original.event_id


def build_producer(session: Session, tenant_id: bytes, member_id: str) -> Principal:
    """Return the producer of a member's events. It may publish in every project of the tenant."""
    return Principal(
        tenant_id,
        PrincipalKind.MEMBER,
        decode_id(Prefix.MEMBER, member_id) or b"",
        "member",
        frozenset({TenantScope.EVENTS_PUBLISH}),
        load_projects(session, tenant_id),
    )
