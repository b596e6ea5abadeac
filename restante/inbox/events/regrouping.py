"""Split the causes in quarantine whose errors only an earlier release took for the same.

A signature is stored when its event fails. Without this, discarding an old cause could discard events
that this release tells apart. Every other cause keeps its signature, so its links keep working.
"""

from __future__ import annotations

import hashlib
from collections import defaultdict
from functools import partial

from sqlalchemy import func, select, update
from sqlalchemy.orm import Session

from restante.inbox.events.failures import normalize_message
from restante.models.inbox import EventFailure
from restante.storage.transaction import Database

BATCH_SIZE = 500
_IS_QUARANTINED = EventFailure.quarantined_at.is_not(None)


def split_causes(database: Database) -> None:
    """Split the causes of all tenants, each in its own transaction. Repeating this changes nothing."""
    for tenant_id, signature in database.run(_list_varied_causes):
        database.run(partial(_split_cause, tenant_id=tenant_id, signature=signature))


def _list_varied_causes(session: Session) -> list[tuple[bytes, str]]:
    """Return the tenant id and the signature of each cause whose messages differ."""
    key = EventFailure.tenant_id, EventFailure.failure_signature
    varies = func.min(EventFailure.message) != func.max(EventFailure.message)
    query = select(*key).where(_IS_QUARANTINED).group_by(*key).having(varies)
    return [(row.tenant_id, row.failure_signature) for row in session.execute(query)]


def _split_cause(session: Session, tenant_id: bytes, signature: str) -> None:
    """Give each error of a cause its own signature, if it has several."""
    key = {"tenant_id": tenant_id, "failure_signature": signature}
    query = select(EventFailure.event_id, EventFailure.message).filter_by(**key)
    ids_by_error = defaultdict[str, list[bytes]](list)
    for event_id, message in session.execute(query.where(_IS_QUARANTINED)):
        ids_by_error[normalize_message(message)].append(event_id)
    if len(ids_by_error) < 2:
        return
    for error, ids in ids_by_error.items():
        # The old signature stands for the type, the code and the stack trace.
        new = hashlib.sha256(f"{signature}\0{error}".encode()).hexdigest()[:32]
        for start in range(0, len(ids), BATCH_SIZE):
            in_batch = EventFailure.event_id.in_(ids[start : start + BATCH_SIZE])
            statement = update(EventFailure).filter_by(**key).where(in_batch)
            session.execute(statement.values(failure_signature=new))
