"""Load what the console adds to the reason for a wait."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.clients import load_agent
from restante.accounts.grants import get_grants
from restante.accounts.projects import load_projects
from restante.auth.credentials import select_usable_credentials
from restante.inbox.events import failures, lookup
from restante.inbox.events.lookup import StoredRow
from restante.inbox.leasing.lost_leases import list_lost
from restante.lifecycle import awaits_answer
from restante.models.accounts import Client, PrincipalKind
from restante.models.inbox import InboxEvent, OrderingKey
from restante.models.types import not_null
from restante.permissions.scopes import ProjectScope, ScopeAction, parse_scopes
from restante.questions.answerers import load_enabled_answerers
from restante.reporting.events.event_detail import EventSummary, summarize_event
from restante.reporting.inboxes.reasons import Reason
from restante.reporting.inboxes.waits import Wait
from restante.storage.clock import format_timestamp


@dataclass(slots=True)
class WaitDetails:
    """The cause of the wait of a group's first event. Each reason sets only what it needs.

    Attributes:
        may_be_loop: The loop limit has scheduled the event, because a source itself never does.
        other: The question, or the head of the ordering key.
        other_awaits_answer: That head has asked a question.
        asked: The inbox that has the question.
        answerers: The email addresses of the members who can answer it.
        error: The failure of the last claim, as the API shows it.
        is_granted: The agent may claim in `project`, so only a credential is missing.
        narrow_logins: The labels of the agent's logins that may not claim in `project`.
        has_lost_lease: A worker that holds another such event may have to pass it over.
    """

    wait: Wait
    may_be_loop: bool = False
    other: EventSummary | None = None
    other_awaits_answer: bool = False
    asked: Client | None = None
    answerers: Sequence[str] = ()
    error: Mapping[str, Any] | None = None
    project: str = ""
    is_granted: bool = False
    narrow_logins: Sequence[str] = ()
    has_lost_lease: bool = False


def load_details(session: Session, tenant_id: bytes, wait: Wait) -> WaitDetails:
    """Return the details of a wait in one of the tenant's inboxes."""
    details, event, agent = WaitDetails(wait), wait.first, wait.facts.agent
    match wait.reason:
        case Reason.SCHEDULE:
            producer = orjson.loads(event.envelope)["producer"]
            details.may_be_loop = producer["kind"] == PrincipalKind.SOURCE
        case Reason.ANSWER:
            question = lookup.get_event(session, not_null(event.question_id), StoredRow)
            details.other = summarize_event(question, wait.facts.summary.now)
            details.asked = load_agent(session, tenant_id, question.recipient_id)
        case Reason.PERSON | Reason.ACCESS if agent.answered_by_people:
            details.asked = agent
        case Reason.RETRY:
            error = failures.load_last_failure(session, event.event_id).error
            if error and error["at"] >= format_timestamp(event.claimed_at):
                details.error = error
        case Reason.ORDERING_KEY if head_id := _find_head(session, event):
            head = lookup.get_event(session, head_id, StoredRow)
            details.other = summarize_event(head, wait.facts.summary.now)
            details.other_awaits_answer = awaits_answer(head.row)
        case Reason.ACCESS | Reason.AGENT:
            details.has_lost_lease = bool(list_lost(session, [event]))
            projects = load_projects(session, tenant_id).values()
            details.project = next(p.slug for p in projects if p.id == event.project_id)
            needed = list_claim_scopes(details.project)
            details.is_granted = not needed.isdisjoint(get_grants(session, agent.id))
            details.narrow_logins = [
                login.label
                for login in session.scalars(select_usable_credentials(session, agent.id)).all()
                if login.has_fixed_scopes
                and needed.isdisjoint(parse_scopes(str(login.scopes).split()))
            ]
    if details.asked and details.asked.answered_by_people:
        details.answerers = load_enabled_answerers(session, [details.asked])[details.asked.id]
    return details


def list_claim_scopes(project: str) -> set[ProjectScope]:
    """Return the scopes of which an agent needs one to claim in a project, given its slug."""
    return {ProjectScope(slug, ScopeAction.CLAIM) for slug in (project, "*")}


def _find_head(session: Session, event: StoredRow) -> bytes | None:
    head = select(OrderingKey.head_sequence).filter_by(
        recipient_id=event.recipient_id, project_id=event.project_id, key_hash=event.key_hash
    )
    query = select(InboxEvent.event_id).filter_by(recipient_id=event.recipient_id)
    return session.scalar(query.filter_by(sequence_number=head.scalar_subquery()))
