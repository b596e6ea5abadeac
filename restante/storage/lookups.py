"""Lookups that packages in several layers need."""

from __future__ import annotations

from collections.abc import Sequence

from sqlalchemy import bindparam, select
from sqlalchemy.orm import Session

from restante.models.accounts import Client
from restante.models.inbox import Inbox

_TENANT_IDS = select(Inbox.recipient_id, Inbox.tenant_id).where(
    Inbox.recipient_id.in_(bindparam("recipients", expanding=True))
)


def load_tenant_ids(session: Session, recipient_ids: Sequence[bytes]) -> dict[bytes, bytes]:
    """Return the tenant id of each recipient that has an inbox, by recipient id."""
    rows = session.execute(_TENANT_IDS, {"recipients": list(recipient_ids)})
    return {row.recipient_id: row.tenant_id for row in rows}


def lock_principal(session: Session, principal_id: bytes) -> None:
    """Lock an agent or a service until the transaction ends."""
    query = select(Client.principal_id).filter_by(principal_id=principal_id)
    session.execute(query.with_for_update())
