"""Inbox operations as functions that take a session and do not commit."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import get_client
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.ids import Prefix, decode_id
from restante.inbox.events.failures import Failure
from restante.inbox.leasing.ask import ask_and_wait
from restante.inbox.leasing.claim import ClaimOptions, ClaimResult, claim
from restante.inbox.leasing.member_release import release_leases
from restante.inbox.leasing.resume import ClaimRuns, claim_answered, resume_claim
from restante.inbox.leasing.settle import Ack, Release, Renew, settle_one
from restante.inbox.publishing.publish import publish
from restante.inbox.reading.read import ReadRequest, read_page
from restante.inbox.state import cancel, retention, timers
from restante.inbox.state.deliver_now import deliver_now
from restante.models.accounts import PrincipalKind
from restante.models.members import Role
from restante.permissions.scopes import ScopeAction
from restante.quarantine import redrive
from restante.storage.transaction import Database
from tests.support.factories import AgentInbox, Event

Work = Callable[[Session], Any]


def claiming(inbox: AgentInbox, *slugs: str, **members: Any) -> Callable[[Session], ClaimResult]:
    covered = inbox.agent.require_any(ScopeAction.CLAIM)
    projects = tuple(p for p in covered if not slugs or p.slug in slugs)
    request = ClaimOptions(projects=projects, **members)
    return lambda session: claim(session, inbox.agent, request)


def resuming(inbox: AgentInbox, claim_id: str, event: Event, **fields: Any) -> Work:
    projects = inbox.agent.require_any(ScopeAction.CLAIM)
    request = ClaimOptions(projects=projects, claim_id=claim_id, **fields)
    runs = ClaimRuns({event.id: event.generation})
    return lambda session: resume_claim(session, inbox.agent, request, runs)


def claiming_answered(inbox: AgentInbox, question_id: bytes) -> Callable[[Session], ClaimResult]:
    request = ClaimOptions(projects=inbox.agent.require_any(ScopeAction.CLAIM))
    return lambda session: claim_answered(session, inbox.agent, request, question_id)


def acking(inbox: AgentInbox, event: Event) -> Work:
    return lambda session: settle_one(session, inbox.agent, Ack(event.id, event.generation))


def releasing(inbox: AgentInbox, event: Event, error: Failure | None = None) -> Work:
    order = Release(event.id, event.generation, None, error)
    return lambda session: settle_one(session, inbox.agent, order)


def asking(inbox: AgentInbox, event: Event, recipient: AgentInbox, **fields: Any) -> Work:
    """Release an event with a question, and return the question's raw ID, or None."""
    release = Release(event.id, event.generation, ask=recipient.publication(**fields))
    return lambda session: decode_id(
        Prefix.EVENT, ask_and_wait(session, inbox.agent, release).get("question_id", "")
    )


def renewing(inbox: AgentInbox, event: Event, seconds: int = 60) -> Work:
    order = Renew(event.id, event.generation, seconds)
    return lambda session: settle_one(session, inbox.agent, order)


def publishing(inbox: AgentInbox, **members: Any) -> Work:
    publication = inbox.publication(**members)
    return lambda session: publish(session, inbox.tenant.service, [publication])


def cancelling(inbox: AgentInbox, event_id: bytes) -> Work:
    return lambda session: cancel.cancel(session, inbox.tenant.service, event_id, "no longer")


def redriving(inbox: AgentInbox, event_id: bytes) -> Work:
    return lambda session: redrive.redrive(
        session, inbox.tenant.id, event_id, actor="opr_x", reason="fixed"
    )


def scavenging(inbox: AgentInbox, *, nowait: bool = False) -> Work:
    return lambda session: timers.run_due(session, inbox.id, nowait=nowait)


def raising_the_floor(inbox: AgentInbox) -> Work:
    return lambda session: retention.advance_oldest_cursor(session, inbox.id)


def archiving(inbox: AgentInbox) -> Work:
    return lambda session: retention.archive(session, inbox.id)


def reading(inbox: AgentInbox, **members: Any) -> Work:
    request = ReadRequest(projects=inbox.agent.require_any(ScopeAction.READ), **members)
    return lambda session: read_page(session, inbox.agent, request)


def ids(claimed: ClaimResult) -> list[bytes]:
    """Return the IDs of the claimed events."""
    return [Event.of(text).id for text in claimed.events]


def later(inbox: AgentInbox, seconds: float) -> AgentInbox:
    """Return the same inbox with its clock moved forward."""
    database = Database(
        inbox.database.engine,
        clock_offset=inbox.database.clock_offset + timedelta(seconds=seconds),
        context=inbox.database.context,
    )
    return inbox.on(database)


def member_releasing(inbox: AgentInbox, *events: Event) -> Work:
    generations = {event.id: event.generation for event in events}

    def work(session: Session) -> list[bytes]:
        agent = get_client(session, inbox.tenant.id, PrincipalKind.AGENT, inbox.agent.public_id)
        return release_leases(session, _member(inbox), agent, generations)

    return work


def delivering_now(inbox: AgentInbox, event_id: bytes, generation: int = 0) -> Work:
    return lambda session: deliver_now(session, _member(inbox), event_id, generation)


def _member(inbox: AgentInbox) -> AdminCaller:
    by = AuditContext(Actor(ActorKind.MEMBER, "opr_1"))
    return AdminCaller(inbox.tenant.id, by, role=Role.OPERATOR)
