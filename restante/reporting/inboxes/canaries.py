"""Describe the test event (canary) of a redrive, and what the job is waiting for."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.bulk.runner import CANARY_TIMEOUT
from restante.errors import NotFound
from restante.ids import Prefix, encode_id
from restante.inbox.events import lookup
from restante.inbox.events.lookup import StoredRow
from restante.lifecycle import STATUS_BY_STATE, State, Status, awaits_answer, effective_state
from restante.models.bulk import BulkJob
from restante.models.inbox import EventFailure
from restante.models.types import not_null
from restante.reporting.inboxes.overviews import InboxOverview, read_inbox
from restante.storage.clock import database_now


@dataclass(frozen=True, slots=True, kw_only=True)
class Canary:
    """The current state of a job's test event.

    Attributes:
        is_blocked: The event waits behind another event with the same ordering key.
        deadline: When the job stops if the event is still claimed, or None if it is not claimed.
        error: The error message, if the event has failed since the job sent it.
    """

    status: Status
    inbox: InboxOverview
    is_blocked: bool
    awaits_answer: bool
    deadline: datetime | None
    error: str | None


def load_canary(session: Session, admin: AdminCaller, job: BulkJob) -> Canary | None:
    """Return the job's test event, or None if it has not sent one or the event was deleted."""
    try:
        event = lookup.get_tenant_event(session, admin.tenant_id, job.canary_id, StoredRow)
    except NotFound:
        return None
    state = effective_state(event.row, database_now(session))
    error = select(EventFailure.message).where(
        EventFailure.event_id == event.event_id, EventFailure.failed_at > job.canary_sent_at
    )
    return Canary(
        status=STATUS_BY_STATE[state],
        inbox=read_inbox(session, admin, encode_id(Prefix.AGENT, event.recipient_id)),
        is_blocked=state is State.WAITING,
        awaits_answer=state is State.DELAYED and awaits_answer(event.row),
        deadline=not_null(event.row.claimed_at) + CANARY_TIMEOUT
        if state is State.CLAIMED
        else None,
        error=session.scalar(error),
    )
