"""Keep the replaced secrets of a callback or a source valid while a new one is deployed."""

from __future__ import annotations

from datetime import datetime, timedelta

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

    Beyond `MAX_OLD_SECRETS`, the secret that is the least likely to be deployed is deleted. The
    first and the last replaced secrets always stay.
    """
    end = _END_COLUMNS[model]
    session.execute(delete(model).where(of_owner, end <= now))
    query = select(model.secret_id, end.label("end")).where(of_owner, end.is_not(None))
    old = session.execute(query.order_by(end, model.secret_id)).all()
    if len(old) >= MAX_OLD_SECRETS:
        replaced_at = [row.end - ROTATION_OVERLAP for row in old]
        unused = old[_choose_unused(replaced_at, now)]
        session.execute(delete(model).where(model.secret_id == unused.secret_id))
    is_current = of_owner, end.is_(None)
    session.execute(update(model).where(*is_current).values({end: now + ROTATION_OVERLAP}))


def _choose_unused(replaced_at: list[datetime], now: datetime) -> int:
    """Return the position of the old secret that is the least likely to be deployed.

    A secret is likely to be deployed if it was current for long, and its successors have had little
    time to replace it.
    """

    def estimate_use(position: int) -> float:
        time_as_current = replaced_at[position] - replaced_at[position - 1]
        return time_as_current / max(now - replaced_at[position], timedelta(seconds=1))

    return min(range(1, len(replaced_at)), key=estimate_use)
