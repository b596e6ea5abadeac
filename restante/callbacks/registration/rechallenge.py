"""Send the routine challenges of active callbacks. The dispatcher repeats one that has failed."""

from __future__ import annotations

from contextlib import suppress
from datetime import timedelta

from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.audit.entries import SERVER
from restante.callbacks.callbacks import lock_callback
from restante.callbacks.registration.approval import record_challenge
from restante.callbacks.registration.challenger import Challenger
from restante.callbacks.registration.manage import start_challenge
from restante.errors import CallbackConflict, NotFound
from restante.models.callbacks import Callback
from restante.storage.clock import database_now
from restante.storage.tenant_status import not_suspended

CHALLENGE_RETRY_DELAY = timedelta(minutes=15)
"""When a routine challenge is sent again if its result was never recorded, as after a crash."""


def challenge_due(challenger: Challenger, *, limit: int) -> int:
    """Challenge up to `limit` active callbacks that are due, and return how many were challenged.

    If any of them raises an error, the first error is raised after all have been tried.
    """
    count = 0
    first_error: Exception | None = None
    for tenant_id, callback_id in challenger.database.run(lambda s: _take_due_challenges(s, limit)):
        try:
            with suppress(NotFound, CallbackConflict):  # The callback has just changed.
                _challenge(challenger, tenant_id, callback_id)
                count += 1
        except Exception as error:  # noqa: BLE001 - Raised after the other callbacks are done.
            first_error = first_error or error
    if first_error is not None:
        raise first_error
    return count


def _challenge(challenger: Challenger, tenant_id: bytes, callback_id: bytes) -> None:
    run, secrets = challenger.database.run, challenger.secrets
    challenge = run(lambda s: start_challenge(s, lock_callback(s, tenant_id, callback_id), secrets))
    result = challenger.post(tenant_id, challenge)
    run(lambda s: record_challenge(s, tenant_id, challenge, result, audit=SERVER))


def _take_due_challenges(session: Session, limit: int) -> list[tuple[bytes, bytes]]:
    """Return the tenant and callback ids of due challenges, and postpone them for other hosts."""
    now = database_now(session)
    rows = session.execute(
        select(Callback.tenant_id, Callback.callback_id)
        .where(Callback.challenge_due_at <= now, not_suspended(Callback))
        .order_by(Callback.challenge_due_at)
        .limit(limit)
        .with_for_update(skip_locked=True)
    ).all()
    if rows:
        is_taken = Callback.callback_id.in_([row.callback_id for row in rows])
        postpone = update(Callback).values(challenge_due_at=now + CHALLENGE_RETRY_DELAY)
        session.execute(postpone.where(is_taken))
    return [(row.tenant_id, row.callback_id) for row in rows]
