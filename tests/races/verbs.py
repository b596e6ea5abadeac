"""Inbox operations as functions that take a session and do not commit."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

from restante.accounts.clients import find_client
from restante.accounts.operators import Administrator
from restante.audit.entries import Actor, ActorKind, AuditContext
from restante.inbox import cancel, retention, timers
from restante.inbox.deliver_now import deliver_now
from restante.inbox.failures import Failure
from restante.inbox.leasing.claim import ClaimOptions, ClaimResult, claim
from restante.inbox.leasing.operator_release import release_leases
from restante.inbox.leasing.settle import Ack, Release, Renew, settle_one
from restante.inbox.publishing.publish import publish
from restante.inbox.read import ReadRequest, read_page
from restante.permissions.principal import PrincipalKind
from restante.permissions.roles import Role
from restante.permissions.scopes import ScopeAction
from restante.quarantine import redrive
from restante.session import Session
from restante.storage.transaction import Database
from testkit.factories import Event, Mailbox

Work = Callable[[Session], Any]


def claiming(mail: Mailbox, *slugs: str, **members: Any) -> Callable[[Session], ClaimResult]:
    covered = mail.agent.require_any(ScopeAction.CLAIM)
    projects = tuple(p for p in covered if not slugs or p.slug in slugs)
    request = ClaimOptions(projects=projects, **members)
    return lambda session: claim(session, mail.agent, request)


def acking(mail: Mailbox, event: Event) -> Work:
    return lambda session: settle_one(session, mail.agent, Ack(event.id, event.generation))


def releasing(mail: Mailbox, event: Event, error: Failure | None = None) -> Work:
    order = Release(event.id, event.generation, None, error)
    return lambda session: settle_one(session, mail.agent, order)


def renewing(mail: Mailbox, event: Event, seconds: int = 60) -> Work:
    order = Renew(event.id, event.generation, seconds)
    return lambda session: settle_one(session, mail.agent, order)


def publishing(mail: Mailbox, **members: Any) -> Work:
    publication = mail.publication(**members)
    return lambda session: publish(session, mail.tenant.service, [publication])


def cancelling(mail: Mailbox, event_id: bytes) -> Work:
    return lambda session: cancel.cancel(session, mail.tenant.service, event_id, "no longer")


def redriving(mail: Mailbox, event_id: bytes) -> Work:
    return lambda session: redrive.redrive(
        session, mail.tenant.id, event_id, actor="opr_x", reason="mended"
    )


def scavenging(mail: Mailbox, *, nowait: bool = False) -> Work:
    return lambda session: timers.run_due(session, mail.id, nowait=nowait)


def raising_the_floor(mail: Mailbox) -> Work:
    return lambda session: retention.advance_oldest_cursor(session, mail.id)


def archiving(mail: Mailbox) -> Work:
    return lambda session: retention.archive(session, mail.id)


def reading(mail: Mailbox, **members: Any) -> Work:
    request = ReadRequest(projects=mail.agent.require_any(ScopeAction.READ), **members)
    return lambda session: read_page(session, mail.agent, request)


def ids(claimed: ClaimResult) -> list[bytes]:
    """Return the IDs of the claimed events."""
    return [Event.of(text).id for text in claimed.events]


def later(mail: Mailbox, seconds: float) -> Mailbox:
    """Return the same inbox with its clock moved forward."""
    database = Database(
        mail.database.engine,
        clock_offset=mail.database.clock_offset + timedelta(seconds=seconds),
        context=mail.database.context,
    )
    return mail.on(database)


def operator_releasing(mail: Mailbox, *events: Event) -> Work:
    generations = {event.id: event.generation for event in events}

    def work(session: Session) -> list[bytes]:
        agent = find_client(session, mail.tenant.id, PrincipalKind.AGENT, mail.agent.public_id)
        return release_leases(session, _operator(mail), agent, generations)

    return work


def delivering_now(mail: Mailbox, event_id: bytes, generation: int = 0) -> Work:
    return lambda session: deliver_now(session, _operator(mail), event_id, generation)


def _operator(mail: Mailbox) -> Administrator:
    by = AuditContext(Actor(ActorKind.OPERATOR, "opr_1"))
    return Administrator(mail.tenant.id, by, role=Role.OPERATOR)
