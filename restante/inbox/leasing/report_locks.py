"""Lock the producers' inboxes for the delivery reports of events that are being completed.

Inbox rows come first in the lock order, but an ack learns that a report is wanted only when it has
locked the event. The first attempt therefore locks the inbox late and does not wait for it. A retry
looks the producers up and locks their inboxes before anything else. An ack whose event wants no
report runs no statement here on its first attempt.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

import orjson
from sqlalchemy import bindparam
from sqlalchemy.orm import Session

from restante.ids import Prefix, decode_id
from restante.inbox.events.envelope import EventOptions
from restante.inbox.events.indexes import without_index
from restante.inbox.events.rows import join_content, select_by_event_id
from restante.inbox.state.append import lock_inboxes
from restante.lifecycle import LockedEvent, State, Status
from restante.models.inbox import EventContent, InboxEvent
from restante.storage.statements import CompiledStatement
from restante.storage.transaction import may_wait, must_lock_in_order


def lock_inboxes_first(
    session: Session,
    recipient_ids: Collection[bytes],
    event_ids: Sequence[bytes],
    *,
    others: Collection[bytes] = (),
) -> None:
    """On a retry, lock the inboxes that get reports. Call it before locking keys or events.

    Args:
        session: The open transaction.
        recipient_ids: The agents that complete the events.
        event_ids: The events that they may complete.
        others: Further inboxes to lock in the same statement, also on the first attempt.
    """
    inbox_ids = set(others)
    if must_lock_in_order(session) and event_ids:
        values = {"recipients": sorted(recipient_ids), "events": list(event_ids)}
        found = (find_report_inbox(*row) for row in _WITH_OPTIONS.rows(session, values))
        inbox_ids.update(filter(None, found))
    if inbox_ids:
        lock_inboxes(session, inbox_ids)


def lock_inboxes_without_waiting(session: Session, acked: Iterable[LockedEvent]) -> set[bytes]:
    """Lock the inboxes that get reports if these locked events are acknowledged.

    If an inbox is already locked, the transaction is retried, unless it may not wait.

    Returns:
        The ids of the events whose report goes to an inbox that could not be locked.
    """
    inbox_ids = {
        row.event_id: inbox_id
        for row in acked
        if row.options is not None
        and row.state == State.CLAIMED
        and (inbox_id := find_report_inbox(row.envelope, row.options))
    }
    if not inbox_ids:
        return set()
    wanted = set(inbox_ids.values())
    locked = lock_inboxes(session, wanted, skip_locked=not may_wait(session), nowait=True)
    return {event_id for event_id, inbox_id in inbox_ids.items() if inbox_id not in locked}


def find_report_inbox(envelope: bytes, options: bytes | None) -> bytes | None:
    """Return the inbox that gets a report or an answer when an event is completed, if any."""
    loaded = EventOptions.load(options)
    if Status.COMPLETED not in loaded.report and not loaded.has_asker:
        return None
    return decode_id(Prefix.AGENT, orjson.loads(envelope)["producer"]["id"])


_WITH_OPTIONS = CompiledStatement(
    join_content(select_by_event_id(EventContent.envelope, EventContent.options))
    .prefix_with("STRAIGHT_JOIN", dialect="mysql")
    .where(
        InboxEvent.event_id.in_(bindparam("events", expanding=True)),
        without_index(InboxEvent.recipient_id).in_(bindparam("recipients", expanding=True)),
        EventContent.options.is_not(None),
    )
)
