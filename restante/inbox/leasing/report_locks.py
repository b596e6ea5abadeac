"""Lock the producers' inboxes for the delivery reports of events that are being completed.

Inbox rows come first in the lock order, but an ack learns that a report is wanted only when it has
locked the event. The first attempt therefore locks the inbox late and does not wait for it. A retry
looks the producers up and locks their inboxes before anything else. An ack whose event wants no
report runs no statement here on its first attempt.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import NamedTuple

import orjson
from sqlalchemy import bindparam
from sqlalchemy.orm import Session

from restante.inbox.envelope import EventOptions
from restante.inbox.leasing.fence import LockedEvents
from restante.inbox.publishing.append import lock_inboxes
from restante.inbox.rows import join_content, select_by_event_id
from restante.lifecycle import State, Status
from restante.storage.ids import Prefix, decode_id
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.tables.inbox import agent_inbox, event_content
from restante.storage.transaction import may_wait, retry_count


class CompletionReport(NamedTuple):
    """The agent that wants a report when an event is completed, and that event's content."""

    producer_id: bytes
    envelope: bytes
    options: bytes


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
    if retry_count(session) and event_ids:
        reports = _find_reports(session, recipient_ids, event_ids)
        inbox_ids.update(report.producer_id for report in reports.values())
    if inbox_ids:
        lock_inboxes(session, inbox_ids)


def lock_inboxes_without_waiting(
    session: Session, batches: list[LockedEvents | None], ack_ids: Sequence[bytes]
) -> tuple[list[LockedEvents | None], dict[bytes, CompletionReport]]:
    """Lock the inboxes that get reports if the locked events with `ack_ids` are acknowledged.

    If an inbox is already locked, the transaction is retried. In a transaction that may not wait,
    the batches that need it become None instead.

    Returns:
        The batches, and the reports that their events want, by event id.
    """
    rows = [
        row
        for batch in filter(None, batches)
        for row in batch.rows.values()
        if row.options is not None and row.state == State.CLAIMED and _wants_report(row.options)
    ]
    if not rows or not (event_ids := sorted({row.event_id for row in rows}.intersection(ack_ids))):
        return batches, {}
    reports = _find_reports(session, {row.recipient_id for row in rows}, event_ids)
    wanted = {report.producer_id for report in reports.values()}
    locked = lock_inboxes(session, wanted, skip_locked=not may_wait(session), nowait=True)
    blocked = {event_id for event_id, report in reports.items() if report.producer_id not in locked}
    return [b if b and blocked.isdisjoint(b.rows) else None for b in batches], reports


def _wants_report(options: bytes) -> bool:
    return Status.COMPLETED in EventOptions.load(options).report


def _find_reports(
    session: Session, recipient_ids: Collection[bytes], event_ids: Sequence[bytes]
) -> dict[bytes, CompletionReport]:
    values = {"recipients": sorted(recipient_ids), "events": list(event_ids)}
    return {
        event_id: CompletionReport(producer_id, envelope, options)
        for event_id, envelope, options in _WITH_OPTIONS.rows(session, values)
        if _wants_report(options)
        # A service has no inbox.
        and (producer_id := decode_id(Prefix.AGENT, orjson.loads(envelope)["producer"]["id"]))
    }


_WITH_OPTIONS = CompiledStatement(
    join_content(
        select_by_event_id(
            agent_inbox.c.event_id, event_content.c.envelope, event_content.c.options
        )
    )
    .prefix_with("STRAIGHT_JOIN", dialect="mysql")
    .where(
        agent_inbox.c.event_id.in_(bindparam("events", expanding=True)),
        agent_inbox.c.recipient_id.in_(bindparam("recipients", expanding=True)),
        event_content.c.options.is_not(None),
    )
)
