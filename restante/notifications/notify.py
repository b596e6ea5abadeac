"""Signal that a transaction has made events claimable, or has ended work that a request awaits.

A notification is written with the transaction and delivered after the commit, so a rollback sends
nothing. Its row informs other hosts (see `tailer`), and an after-commit hook informs this process.
"""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy.orm import Session

from restante.context import context
from restante.models.notifications import Notification
from restante.storage.statements import BulkInsert
from restante.storage.transaction import TransactionLocal, after_commit, before_commit

_PENDING: TransactionLocal[dict[tuple[bytes, bytes], InboxSignal]] = TransactionLocal()

NO_PROJECT = bytes(16)
"""A project id that wakes nobody. Streams still learn the head, so the sweep stays quiet too."""

OUTCOME = b"\xff" * 16
"""The `project_id` of a notification whose `recipient_id` is an event or assignment that has
ended, or an A2A task that has changed."""

NEW_GRANTS = b"\xfe" * 16
"""The `project_id` of a notification that tells an agent's streams to check their scopes."""


@dataclass(frozen=True, slots=True)
class InboxSignal:
    """A signal that an inbox has claimable events in a project.

    `head` is the inbox's highest sequence number, if it is known.
    """

    recipient_id: bytes
    project_id: bytes
    head: int | None = None


def notify(
    session: Session, recipient_id: bytes, project_id: bytes, *, head: int | None = None
) -> None:
    """Notify the subscribers to an inbox and project when the transaction commits.

    Repeated calls in one transaction produce one notification, with the highest `head`.
    """
    notifications = _PENDING.setdefault(session, {})
    if not notifications:
        before_commit(session, _write_pending)
    existing = notifications.get((recipient_id, project_id))
    if existing is None or (head or 0) > (existing.head or 0):
        notifications[recipient_id, project_id] = InboxSignal(recipient_id, project_id, head)


def notify_outcome(session: Session, subject_id: bytes) -> None:
    """Notify the requests that wait for this event, assignment or task, after the commit."""
    notify(session, subject_id, OUTCOME)


def record_change(session: Session, recipient_id: bytes) -> None:
    """Have the sampler count an inbox again, without waking its subscribers."""
    notify(session, recipient_id, NO_PROJECT)


def _write_pending(session: Session) -> None:
    notifications = list((_PENDING.pop(session) or {}).values())
    _INSERT.defer(
        session, sorted((item.recipient_id, item.project_id, item.head) for item in notifications)
    )
    listener = context(session).on_notify
    for_subscribers = [item for item in notifications if item.head or item.project_id != NO_PROJECT]
    if listener is not None and for_subscribers:
        after_commit(session, lambda: listener(for_subscribers))


_INSERT = BulkInsert(Notification, "recipient_id", "project_id", "head")
