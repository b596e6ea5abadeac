"""Read from the audit log what held an inbox back, or let it continue, while an event waited."""

from __future__ import annotations

from datetime import datetime

from sqlalchemy import select, union_all
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.audit.listing import find_first_number_since
from restante.models.audit import AuditEntry
from restante.models.types import AnySelect
from restante.permissions.roles import Permission

MAX_CHANGES = 20
SCAN_LIMIT = 5_000
"""The most audit entries of one action that are examined, counting back from the end of the wait."""

_SWITCHES = ((Action.AGENT_PAUSE, Action.AGENT_RESUME), (Action.AGENT_DISABLE, Action.AGENT_ENABLE))
"""Each action that stops an inbox, with the action that starts it again."""


def list_inbox_changes(
    session: Session, admin: AdminCaller, agent_id: str, since: datetime, until: datetime
) -> list[AuditEntry]:
    """Return the last `MAX_CHANGES` pauses, resumptions and grants in a period, oldest first.

    An earlier pause is included if it still applied at `since`. Disabling counts like a pause.

    Raises:
        PermissionDenied: The administrator may not read the audit log.
    """
    admin.require(Permission.AUDIT_READ)
    entry = AuditEntry
    in_chain = entry.chain_id == admin.tenant_id
    # The index by target is no use here, because it also has every token that the agent requested.
    log = select(entry.number, entry.target, entry.outcome).where(in_chain)
    log = log.with_hint(
        entry, "FORCE INDEX (ix_restante_audit_entry_chain_id_action_number)", "mysql"
    )
    if end := find_first_number_since(session, admin.tenant_id, until):
        log = log.where(entry.number < end)
    scans = [log.where(entry.action == action) for pair in _SWITCHES for action in pair]
    if start := find_first_number_since(session, admin.tenant_id, since):
        scans.append(log.where(entry.action == Action.GRANT_ASSIGN, entry.number >= start))
    numbers = session.scalars(union_all(*(_select_latest(scan, agent_id) for scan in scans))).all()
    if not numbers:
        return []
    found = session.scalars(
        select(entry).where(in_chain, entry.number.in_(numbers)).order_by(entry.number)
    ).all()
    earlier = {change.action: change.number for change in found if change.at < since}
    in_force = [
        earlier[stop] for stop, go in _SWITCHES if earlier.get(stop, 0) > earlier.get(go, 0)
    ]
    changes = [change for change in found if change.at >= since or change.number in in_force]
    return changes[-MAX_CHANGES:]


def _select_latest(scan: AnySelect, agent_id: str) -> AnySelect:
    """Select the numbers of the agent's latest entries among the last `SCAN_LIMIT` of a scan."""
    examined = scan.order_by(AuditEntry.number.desc()).limit(SCAN_LIMIT).subquery().c
    own = select(examined.number).where(examined.target == agent_id, examined.outcome == "done")
    return select(own.order_by(examined.number.desc()).limit(MAX_CHANGES).subquery())
