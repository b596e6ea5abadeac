"""Publish an event on behalf of a member, such as a test event from the console."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.projects import load_projects
from restante.audit.entries import Action, ActorKind
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events.publication import Published
from restante.inbox.publishing.library import message
from restante.inbox.publishing.prepare import EventBatch
from restante.inbox.publishing.publish import prepare_batch, write_batches
from restante.inbox.state.append import lock_inboxes
from restante.models.accounts import PrincipalKind
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.permissions.scopes import TenantScope

COMMAND_ID = encode_id(Prefix.MEMBER, bytes(16))
"""The producer's id in an event that a command has sent, because a command has no member."""


def publish_as_member(
    session: Session,
    admin: AdminCaller,
    recipient_id: bytes,
    *,
    project: str,
    payload: bytes,
    **fields: Any,
) -> Published:
    """Publish one event, and record it in the audit log without its contents.

    The event's producer has the kind and the name `member`, and the member's id. Agents never
    see a member's name or email address. Nothing is written if an error is raised.

    Args:
        payload: The text of a valid JSON object within the size limit. It is stored byte for byte.
        fields: The other fields of the event, as `message` takes them.

    Raises:
        ValidationFailed: A field is invalid, the project is unknown, or the type is reserved.
        RecipientRefused: The agent is unknown or removed, or has no access to the project.
        InboxFull: The inbox or the tenant has reached its `max_pending`.
    """
    batch = prepare_as_member(
        session, admin, recipient_id, project=project, payload=payload, **fields
    )
    write_batches(session, [batch], lock_inboxes(session, [recipient_id]))
    [event], reason = batch.published, f"to {encode_id(Prefix.AGENT, recipient_id)} in {project}"
    admin.record(session, Action.EVENT_SEND, event.public_id, reason=reason)
    return event


def prepare_as_member(
    session: Session,
    admin: AdminCaller,
    recipient_id: bytes,
    *,
    project: str,
    payload: bytes,
    **fields: Any,
) -> EventBatch:
    """Run the checks of `publish_as_member` that need no lock, and build the event."""
    admin.require(Permission.EVENTS_SEND)
    recipient = encode_id(Prefix.AGENT, recipient_id)
    checked = message([recipient], project=project, payload={}, **fields)
    publication = replace(checked.publication, recipients=(recipient_id,), payload=payload)
    actor = admin.audit.actor
    member_id = COMMAND_ID if actor.kind is ActorKind.COMMAND else actor.id
    producer = build_producer(session, admin.tenant_id, member_id or "")
    return prepare_batch(session, producer, [publication])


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
