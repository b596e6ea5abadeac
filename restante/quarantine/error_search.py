"""Find failures by a part of their error code or message."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.ids import Prefix, encode_id
from restante.inbox.reading.event_filter import EventFilter
from restante.models.inbox import EventFailure
from restante.quarantine.causes import list_groups
from restante.quarantine.selection import choose_index_hint
from restante.storage.text import contains_text

SCAN_LIMIT = 300
"""The number of single failures that are searched, both in the quarantine and outside it."""


class ErrorMatch(NamedTuple):
    """One example of a cause of failure."""

    failure_signature: str
    code: str
    message: str
    event_id: str
    is_quarantined: bool


def search_errors(
    session: Session, admin: AdminCaller, text: str, *, limit: int, event_ids: Sequence[bytes]
) -> list[ErrorMatch]:
    """Return up to `limit` causes whose code or message contains `text`, ignoring case.

    It searches the latest error of every cause in the quarantine. Messages of one cause differ in
    their numbers and names, so it also searches some single failures: the latest ones, and those of
    `event_ids`, which a search of the tenant's events has found.

    Raises:
        PermissionDenied: The administrator may not read the quarantine.
    """
    found = {
        cause.failure_signature: ErrorMatch(
            cause.failure_signature,
            cause.code,
            cause.message,
            encode_id(Prefix.EVENT, cause.sample_id),
            is_quarantined=True,
        )
        for cause in list_groups(session, admin, EventFilter())
        if text.lower() in f"{cause.code}\n{cause.message}".lower()
    }
    failure = EventFailure
    at = failure.quarantined_at
    columns = (failure.failure_signature, failure.code, failure.message, failure.event_id, at)
    latest = (
        select(*columns)
        .with_hint(EventFailure, choose_index_hint(EventFilter()), "mysql")
        .where(failure.tenant_id == admin.tenant_id)
        .order_by(at.desc())
        .limit(SCAN_LIMIT)
    )
    queries = [latest.where(at.is_not(None)), latest.where(at.is_(None))]
    if event_ids:
        queries.append(select(*columns).where(failure.event_id.in_(event_ids)))
    for failures in (query.subquery() for query in queries):
        matches = contains_text(failures.c.code, text) | contains_text(failures.c.message, text)
        rows = session.execute(select(failures).where(matches).limit(10 * limit))
        for signature, code, message, event_id, quarantined_at in rows:
            public_id = encode_id(Prefix.EVENT, event_id)
            match = ErrorMatch(signature, code, message, public_id, quarantined_at is not None)
            found.setdefault(signature, match)
    return list(found.values())[:limit]
