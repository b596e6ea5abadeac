"""Close the inbox of a removed agent."""

from __future__ import annotations

from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.models.inbox import Inbox
from restante.storage.transaction import InboxLocked, must_queue_for_inbox


def close_inbox(session: Session, agent_id: bytes) -> bool:
    """Close an inbox, and return whether it ever had events.

    The update waits for concurrent publishers, so a job that starts afterwards finds their events.
    """
    lock = select(Inbox.recipient_id).filter_by(recipient_id=agent_id).with_for_update
    if must_queue_for_inbox(session) and not session.scalar(lock(skip_locked=True)):
        raise InboxLocked(agent_id, lambda retry: retry.scalar(lock()))
    session.execute(update(Inbox).filter_by(recipient_id=agent_id).values(closed=True))
    used = select(Inbox.head + Inbox.scheduled_total).where(Inbox.recipient_id == agent_id)
    return bool(session.scalar(used))
