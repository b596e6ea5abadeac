"""Store and list the reports of outbox relays, which reveal poison rows and stopped relays."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime

from sqlalchemy import delete, select
from sqlalchemy.orm import Session, contains_eager

from restante.accounts.admin import AdminCaller
from restante.accounts.clients import get_client
from restante.accounts.enrollment import parse_client_id
from restante.audit.entries import Action
from restante.models.accounts import Client, ClientStatus
from restante.models.outboxes import MAX_SILENCE, OutboxReport, PoisonRow
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission
from restante.storage.clock import database_now
from restante.storage.loading import change_rows, take_turns
from restante.storage.lookups import lock_principal

MAX_OUTBOXES = 100
"""The reports that are kept for one client. A further one replaces the oldest."""
MAX_LISTED = 100
"""The failing outboxes that are listed for one tenant."""


def save_report(
    session: Session,
    relay: Principal,
    *,
    outbox: str,
    unsent: int,
    poison: int,
    poison_rows: Sequence[Mapping[str, str]],
    keeps_running: bool,
) -> OutboxReport:
    """Replace the report about one of the caller's outboxes, and return it."""
    lock_principal(session, relay.id)  # Two relays can send the first report at the same time.
    now = database_now(session)
    own = select(OutboxReport).filter_by(principal_id=relay.id)
    report = session.scalar(own.filter_by(outbox=outbox).with_for_update())
    if report is None:
        oldest = own.order_by(OutboxReport.reported_at.desc()).offset(MAX_OUTBOXES - 1)
        for replaced in session.scalars(oldest).all():
            session.delete(replaced)
        report = OutboxReport(principal_id=relay.id, outbox=outbox, tenant_id=relay.tenant_id)
        session.add(report)
    report.reported_at = now
    report.unsent, report.poison = unsent, poison
    report.poison_rows = tuple(PoisonRow(**row) for row in poison_rows)
    if keeps_running:
        report.running_at = now
    session.flush()
    return report


def list_reports(session: Session, admin: AdminCaller, client: Client) -> Sequence[OutboxReport]:
    """Return the reports about a client's outboxes, sorted by name."""
    admin.require(Permission.EVENTS_READ)
    query = select(OutboxReport).filter_by(tenant_id=admin.tenant_id, principal_id=client.id)
    return session.scalars(query.order_by(OutboxReport.outbox)).all()


def list_failing_outboxes(
    session: Session, tenant_id: bytes, now: datetime
) -> Sequence[OutboxReport]:
    """Return the reports with poison rows or a stopped relay, except those of removed clients."""
    query = (
        select(OutboxReport)
        .join(OutboxReport.client)
        .options(contains_eager(OutboxReport.client))
        .where(
            OutboxReport.tenant_id == tenant_id,
            Client.status != ClientStatus.REMOVED,
            (OutboxReport.poison > 0) | (OutboxReport.running_at <= now - MAX_SILENCE),
        )
        .order_by(*take_turns(OutboxReport.principal_id, Client.name, OutboxReport.outbox))
        .limit(MAX_LISTED)
    )
    return session.scalars(query).all()


def dismiss_report(session: Session, admin: AdminCaller, client_id: str, outbox: str) -> None:
    """Delete a report, which ends its alerts until a relay reports again. Raises NotFound."""
    admin.require(Permission.EVENTS_DISCARD)
    kind, _ = parse_client_id(client_id)
    client = get_client(session, admin.tenant_id, kind, client_id)
    if change_rows(session, delete(OutboxReport).filter_by(principal_id=client.id, outbox=outbox)):
        admin.record(session, Action.OUTBOX_DISMISS, client.public_id)
