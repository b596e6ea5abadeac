"""Find what an agent's page mentions besides its diagnosis and the reasons for which events wait."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.audit.listing import list_entries
from restante.auth.denials import WRONG_CREDENTIALS
from restante.auth.ending_logins import list_ending_logins
from restante.ids import Prefix, parse_id
from restante.inbox.events.failures import load_last_failure
from restante.lifecycle import Status
from restante.models.auth import Login
from restante.permissions.roles import Permission
from restante.reporting.inboxes.inbox_events import ListedEvent, list_events
from restante.reporting.inboxes.overviews import InboxOverview
from restante.storage.clock import database_now

LONG_RUN = timedelta(seconds=10)
"""The server cannot tell a slow handler from one that hangs, so it names any run of this length."""
SCAN_LIMIT = 20
"""How many leases, logins or audit entries are checked."""


@dataclass(frozen=True, slots=True, kw_only=True)
class InboxNotes:
    """Facts that may explain an inbox. Each field is empty or None if it does not apply.

    Attributes:
        long_run: The event that has been in progress for the longest time.
        quarantine_error: The error of the newest quarantined event, as the API shows it.
        wrong_credentials_at: When a token request with the agent's id failed, while events wait and
            the agent has not been seen since. Anyone may have sent it.
    """

    long_run: ListedEvent | None
    quarantine_error: Mapping[str, Any] | None
    ended_logins: Sequence[Login]
    wrong_credentials_at: datetime | None


def load_notes(session: Session, admin: AdminCaller, inbox: InboxOverview) -> InboxNotes:
    """Return the notes on one of the tenant's inboxes."""
    admin.require(Permission.EVENTS_READ)
    now = database_now(session)
    logins = list_ending_logins(session, admin, limit=SCAN_LIMIT, agent_id=inbox.agent.id)
    return InboxNotes(
        long_run=_find_long_run(session, admin, inbox, now),
        quarantine_error=_find_quarantine_error(session, admin, inbox),
        ended_logins=[login for login in logins if login.has_ended(now)],
        wrong_credentials_at=_find_wrong_credentials(session, admin, inbox, now),
    )


def _find_long_run(
    session: Session, admin: AdminCaller, inbox: InboxOverview, now: datetime
) -> ListedEvent | None:
    if not inbox.counts[Status.CLAIMED]:
        return None
    page = list_events(
        session, admin, inbox.agent, Status.CLAIMED, limit=SCAN_LIMIT, newest_first=False
    )
    runs = {
        event.claimed_at: event
        for event in page.items
        if event.claim_expires_at and event.claimed_at and now - event.claimed_at >= LONG_RUN
    }
    return runs[min(runs)] if runs else None


def _find_quarantine_error(
    session: Session, admin: AdminCaller, inbox: InboxOverview
) -> Mapping[str, Any] | None:
    if inbox.counts[Status.QUARANTINED]:
        for event in list_events(session, admin, inbox.agent, Status.QUARANTINED, limit=1).items:
            return load_last_failure(session, parse_id(Prefix.EVENT, event.event_id)).error
    return None


def _find_wrong_credentials(
    session: Session, admin: AdminCaller, inbox: InboxOverview, now: datetime
) -> datetime | None:
    if not inbox.counts[Status.PENDING] or inbox.can_claim(now):
        return None
    page = list_entries(session, admin.tenant_id, target=inbox.agent.public_id, limit=SCAN_LIMIT)
    for entry in page.items:
        is_news = inbox.last_seen_at is None or entry.at > inbox.last_seen_at
        if is_news and (entry.action, entry.reason) == (Action.TOKEN_REFUSE, WRONG_CREDENTIALS):
            return entry.at
    return None
