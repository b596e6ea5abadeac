"""Find out which optional features are in use, so that the console can leave out the others."""

from __future__ import annotations

from sqlalchemy import bindparam, exists, select
from sqlalchemy.orm import Session

from restante.models.accounts import Client, PrincipalKind
from restante.models.coordination import Assignment, Room

_TENANT = bindparam("tenant", type_=Client.tenant_id.type)
_USED = select(
    exists().where(Assignment.tenant_id == _TENANT).label("assignments"),
    exists().where(Room.tenant_id == _TENANT).label("rooms"),
    exists()
    .where(Client.tenant_id == _TENANT, Client.kind == PrincipalKind.SERVICE)
    .label("services"),
)


def list_unused_features(session: Session, tenant_id: bytes) -> set[str]:
    """Return those of `assignments`, `rooms` and `services` of which the tenant has none."""
    row = session.execute(_USED, {"tenant": tenant_id}).mappings().one()
    return {name for name, is_used in row.items() if not is_used}
