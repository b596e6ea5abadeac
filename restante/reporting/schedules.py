"""Read a schedule's payload for an operator."""

from __future__ import annotations

from restante.accounts.operators import Administrator
from restante.accounts.redaction import RedactedJson
from restante.accounts.tenants import load_redacted_paths
from restante.audit.entries import Action
from restante.permissions.roles import Permission
from restante.schedules.manage import get_schedule, load_publication
from restante.session import Session


def read_schedule_payload(
    session: Session, administrator: Administrator, schedule_id: bytes | None
) -> RedactedJson:
    """Return the redacted payload, and audit the read. Raises NotFound."""
    administrator.require(Permission.EVENTS_READ)
    found = get_schedule(session, administrator, schedule_id)
    rules = load_redacted_paths(session, administrator)
    payload = RedactedJson(load_publication(session, found).payload, rules)
    administrator.record(session, Action.PAYLOAD_READ, found.public_id)
    return payload
