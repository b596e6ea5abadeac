"""Keep the replaced secrets of a callback or a source valid while a new one is deployed."""

from __future__ import annotations

from datetime import datetime, timedelta
from itertools import pairwise

from sqlalchemy import ColumnElement, delete, select, update
from sqlalchemy.orm import Session

from restante.models.callbacks import CallbackSecret
from restante.models.sources import SourceSecret

ROTATION_OVERLAP = timedelta(hours=24)
"""How long a secret stays valid after it is replaced. Another rotation does not change that."""
MAX_OLD_SECRETS = 5
"""Limits the signatures that the server computes for one request."""

_END_COLUMNS = {CallbackSecret: CallbackSecret.signs_until, SourceSecret: SourceSecret.expires_at}


def retire_current_secret(
    session: Session,
    model: type[CallbackSecret | SourceSecret],
    of_owner: ColumnElement[bool],
    now: datetime,
) -> None:
    """Let the current secret of a locked owner expire after `ROTATION_OVERLAP`.

    Beyond `MAX_OLD_SECRETS`, the secret that was current for the shortest time is deleted, because
    it is the least likely to be deployed. The first and the last replaced secrets always stay.
    """
    end = _END_COLUMNS[model]
    session.execute(delete(model).where(of_owner, end <= now))
    query = select(model.secret_id, end.label("end")).where(of_owner, end.is_not(None))
    old = session.execute(query.order_by(end, model.secret_id)).all()
    if len(old) >= MAX_OLD_SECRETS:
        # Each secret became current when the one before it was replaced.
        _, briefest_id = min((row.end - before.end, row.secret_id) for before, row in pairwise(old))
        session.execute(delete(model).where(model.secret_id == briefest_id))
    is_current = of_owner, end.is_(None)
    session.execute(update(model).where(*is_current).values({end: now + ROTATION_OVERLAP}))
