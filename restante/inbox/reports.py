"""Delivery reports: an event in the inbox of an agent whose own event ended otherwise than by ack.

In the same transaction as that end (arriving.py).
"""

from __future__ import annotations

from collections import Counter
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.context import context
from restante.inbox.envelope import Options, instant
from restante.inbox.publishing.append import lock_inboxes, place
from restante.inbox.publishing.publication import Arrival
from restante.inbox.rows import EndingEvent, content_of
from restante.lifecycle import STATUS_OF, Gate
from restante.storage.ids import Prefix, decode_id, encode_id, new_id
from restante.storage.tables.accounts import principal
from restante.storage.transaction import TransactionLocal, before_commit

# MERGED restante/inbox/arriving
# Events that come of the end of others, in the same transaction, as its last statements.
#
# The recipient's inbox row is locked late here, against the order; a deadlock over it repeats the
# unit of work.

_ARRIVALS: TransactionLocal[list[Arrival]] = TransactionLocal()


def arrive_later(session: Session, arrival: Arrival) -> None:
    """Place this event before the commit, unless its recipient is removed."""
    _ARRIVALS.setdefault(session, []).append(arrival)
    before_commit(session, _write)


def arriving(session: Session) -> Counter[bytes]:
    """How many events are to be placed before the commit, by recipient."""
    return Counter(a.recipient_id for a in _ARRIVALS.get(session) or ())


def _write(session: Session) -> None:
    arrivals = _ARRIVALS.pop(session) or []
    here = set(
        session.connection()
        .execute(
            select(principal.c.principal_id).where(
                principal.c.principal_id.in_(sorted({a.recipient_id for a in arrivals})),
                principal.c.status != "removed",
            )
        )
        .scalars()
    )
    arrivals = [a for a in arrivals if a.recipient_id in here]
    if not arrivals:
        return
    heads = {r: row.head for r, row in lock_inboxes(session, here).items()}
    place(session, arrivals, heads, max(a.available_at for a in arrivals))


# MERGED restante/inbox/reports

TYPE = "delivery_report"
BY_SERVER = {"kind": "server", "id": "restante", "name": "restante", "signed": False}
"""The producer of what the server itself says."""


def report(
    session: Session, row: EndingEvent, state: Gate, now: datetime, *, reason: str | None
) -> None:
    """Tell the producer of `row`'s event of its end, if he asked to be told."""
    report_content(session, row, content_of(session, row), state, now, reason=reason)


def report_content(
    session: Session,
    row: EndingEvent,
    content: Any,
    state: Gate,
    now: datetime,
    *,
    reason: str | None,
) -> None:
    """The same, for one whose envelope and options are at hand."""
    status = STATUS_OF[state]
    if status not in Options.load(content.options).report:
        return
    envelope = orjson.loads(content.envelope)
    producer_id = decode_id(Prefix.AGENT, envelope["producer"]["id"])
    if producer_id is None:
        return
    payload = orjson.dumps(
        {
            "type": TYPE,
            "event_id": encode_id(Prefix.EVENT, row.event_id),
            "recipient_id": encode_id(Prefix.AGENT, row.recipient_id),
            "status": status,
            "reason": reason,
            "at": instant(now),
        }
    )
    arrival = Arrival(
        event_id=new_id(),
        recipient_id=producer_id,
        project_id=row.project_id,
        rank=0,
        max_attempts=context(session).limits.max_attempts,
        key_hash=None,
        available_at=now,
        expires_at=None,
        envelope=orjson.dumps(server_envelope(envelope, row.event_id, now, type=TYPE)),
        options=None,
        payload=payload,
    )
    arrive_later(session, arrival)


def server_envelope(
    of: dict[str, Any], event_id: bytes, now: datetime, *, type: str
) -> dict[str, Any]:
    """The envelope of what the server itself says of an event whose envelope is `of`."""
    return {
        **of,
        "type": type,
        "priority": 0,
        "causation_id": encode_id(Prefix.EVENT, event_id),
        "reply_to": None,
        "ordering_key": None,
        "producer": BY_SERVER,
        "created_at": instant(now),
        "corrects": None,
    }
