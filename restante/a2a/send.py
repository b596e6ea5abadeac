"""Publish a caller's message as an event of the type `a2a.request`, in a new or existing task."""

from __future__ import annotations

import hashlib
from typing import Any

import orjson
from sqlalchemy import insert, select
from sqlalchemy.orm import Session

from restante.a2a import tasks
from restante.a2a.agents import Channel
from restante.a2a.errors import InvalidParams, UnsupportedOperation
from restante.a2a.models import CallerMessage, TaskState
from restante.a2a.progress import describe_quarantine, end_message
from restante.accounts.names import has_no_controls
from restante.context import context
from restante.errors import NotFound, PayloadTooLarge
from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.inbox.events.json_text import MAX_DEPTH, find_end
from restante.inbox.events.publication import Publication, Published, hash_key
from restante.inbox.publishing.provenance import A2A_REQUEST
from restante.inbox.publishing.publish import publish, write_events
from restante.inbox.state.append import lock_inboxes
from restante.lifecycle import State
from restante.models.a2a import A2AMessage
from restante.storage.clock import database_now

MAX_CORRELATION_ID_LENGTH = 200


def send_message(
    session: Session, channel: Channel, message: CallerMessage, *, traceparent: str | None = None
) -> tasks.Task:
    """Add a message to its task, or start a task with it, and return the task.

    A repeat of an earlier message changes nothing, and returns that message's task.

    Raises:
        InvalidParams: The `messageId` was used for another message, or the message names another
            context or project than its task has.
        TaskNotFound: The caller has no such task with this agent.
        UnsupportedOperation: The task has ended or is full.
        InsufficientScope: The message names a project that the caller or the agent cannot use.
        PayloadTooLarge: The message does not fit into a payload.
        InboxFull: The inbox or the tenant has no room.
        NotFound: The agent was removed.
    """
    if channel.is_closed:
        raise NotFound("The agent was removed, so it accepts no messages. Use another agent.")
    canonical = orjson.dumps(message.serialize(), option=orjson.OPT_SORT_KEYS)
    hashes = {
        "key_hash": hashlib.sha256(
            channel.caller.id + channel.agent_id + message.message_id.encode()
        ).digest(),
        "body_hash": hashlib.sha256(canonical).digest(),
    }
    # With this lock, a concurrent repeat waits here and then finds the first request's message.
    lock_inboxes(session, [channel.agent_id])
    if (earlier := _find_earlier_task(session, message, **hashes)) is not None:
        return tasks.get_task(session, channel, earlier)
    task = (_continue_task if message.task_id else _build_task)(session, channel, message)
    event = _publish(session, channel, task, message, traceparent)
    open_events: set[bytes] = set()
    if event.state is State.QUARANTINED:
        # This ends the task and cancels its other events, which must be locked before the task.
        open_events.update(tasks.load_open_events(session, [task.task_id]))
        tasks.lock_events(session, open_events)
    writer = (
        tasks.lock_task(session, task.task_id)
        if message.task_id
        else tasks.create_task(session, task)
    )
    session.execute(
        insert(A2AMessage).values(
            event_id=event.event_id, task_id=task.task_id, is_open=True, **hashes
        )
    )
    writer.add_message(message)
    if not writer.task.is_active:
        writer.set_status(TaskState.SUBMITTED)
    if event.state is State.QUARANTINED:
        outcome = describe_quarantine(session, event.event_id)
        end_message(session, writer, event.event_id, outcome, open_events)
    writer.save()
    return writer.task


def _find_earlier_task(
    session: Session, message: CallerMessage, *, key_hash: bytes, body_hash: bytes
) -> str | None:
    """Return the public id of the task that already has this message, or None."""
    query = select(A2AMessage.__table__).where(A2AMessage.key_hash == key_hash)
    row = session.execute(query).first()
    if row is None:
        return None
    if row.body_hash != body_hash:
        raise InvalidParams(
            f"The messageId {message.message_id[:100]!r} was already used for a different message. "
            "Use a new messageId for each message."
        )
    return encode_id(Prefix.TASK, row.task_id)


def _build_task(session: Session, channel: Channel, message: CallerMessage) -> tasks.Task:
    context_id = message.context_id or encode_id(Prefix.CONTEXT, new_id())
    return tasks.Task(
        task_id=new_id(),
        tenant_id=channel.caller.tenant_id,
        agent_id=channel.agent_id,
        caller_id=channel.caller.id,
        project_id=channel.choose_project(_find_project_slug(message)).id,
        context_id=context_id.encode(),
        context_hash=hash_key(context_id),
        status_at=database_now(session),
    )


def _continue_task(session: Session, channel: Channel, message: CallerMessage) -> tasks.Task:
    """Lock the ordering key of a message's task, and return the task if it accepts the message."""
    task = tasks.get_task(session, channel, message.task_id)
    if message.context_id and message.context_id.encode() != task.context_id:
        raise InvalidParams("The contextId is not that of the task. Leave it out, or correct it.")
    slug = _find_project_slug(message)
    if slug is not None and channel.choose_project(slug).id != task.project_id:
        raise InvalidParams(
            f"The task is not in the project {slug}. Leave out metadata.project, or start a new task."
        )
    tasks.lock_ordering_key(session, task)
    task = tasks.get_task(session, channel, message.task_id)  # It may have ended before the lock.
    if task.is_terminal:
        raise UnsupportedOperation(
            f"The task has ended in {task.state}. Leave out taskId to start a new task."
        )
    if task.message_count >= tasks.MAX_MESSAGES or task.stored_bytes >= tasks.MAX_TASK_BYTES:
        raise UnsupportedOperation(
            f"The task has reached its limit of {tasks.MAX_MESSAGES} messages or {tasks.MAX_TASK_BYTES:,} "
            "bytes. Leave out taskId to start a new task in the same context."
        )
    return task


def _publish(
    session: Session,
    channel: Channel,
    task: tasks.Task,
    message: CallerMessage,
    traceparent: str | None,
) -> Published:
    context_id = task.context_id.decode()
    payload = {"task_id": task.public_id, "context_id": context_id, "message": message.serialize()}
    publication = Publication(
        recipients=(channel.agent_id,),
        project=next(p.slug for p in channel.projects if p.id == task.project_id),
        type=A2A_REQUEST,
        payload=_serialize_payload(session, payload),
        correlation_id=_derive_correlation_id(context_id),
        causation_id=_find_causation_id(message),
        ordering_key=task.public_id,
        traceparent=traceparent,
    )
    (event,) = publish(session, channel.caller, [publication], server_type=A2A_REQUEST)
    write_events(session)
    return event


def _serialize_payload(session: Session, payload: dict[str, Any]) -> bytes:
    text, limit = orjson.dumps(payload), context(session).limits.max_payload_bytes
    if len(text) > limit:
        raise PayloadTooLarge(
            f"The message makes a payload of {len(text)} bytes, and the limit is {limit}. Send a "
            "smaller message, or store its content elsewhere and send a part with a url.",
            pointer="/params/message",
            limit_bytes=limit,
        )
    if find_end(text) is None:
        raise InvalidParams(
            f"The message is nested deeper than {MAX_DEPTH - 1} levels. Reduce the nesting, or "
            "encode the deeper part as a string."
        )
    return text


def _derive_correlation_id(context_id: str) -> str:
    """Return the context id, or its hash if it is not a valid correlation id."""
    if len(context_id) <= MAX_CORRELATION_ID_LENGTH and has_no_controls(context_id):
        return context_id
    return f"sha256:{hash_key(context_id).hex()}"


def _find_project_slug(message: CallerMessage) -> str | None:
    """Return the message's `metadata.project`, or None if it is missing."""
    slug = (message.metadata or {}).get("project")
    if slug is not None and (type(slug) is not str or not 1 <= len(slug) <= 64):
        raise InvalidParams("The field metadata.project must be a string of 1 to 64 characters.")
    return slug


def _find_causation_id(message: CallerMessage) -> str | None:
    """Return `metadata.causation_id` if it is an event id. Callers may use it for their own ids."""
    value = (message.metadata or {}).get("causation_id")
    return value if type(value) is str and decode_id(Prefix.EVENT, value) else None
