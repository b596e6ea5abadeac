"""Find out which optional features are in use, so that the console can leave out the others."""

from __future__ import annotations

from sqlalchemy import bindparam, exists, select
from sqlalchemy.orm import Session

from restante.models.coordination import Assignment, Room

_TENANT = bindparam("tenant", type_=Room.tenant_id.type)
_USED = select(
    exists().where(Assignment.tenant_id == _TENANT).label("assignments"),
    exists().where(Room.tenant_id == _TENANT).label("rooms"),
)


def list_unused_features(session: Session, tenant_id: bytes) -> set[str]:
    """Return those of `assignments` and `rooms` of which the tenant has none."""
    row = session.execute(_USED, {"tenant": tenant_id}).mappings().one()
    return {name for name, is_used in row.items() if not is_used}
