"""Tell a producer that its event has ended: send a delivery report, and wake waiting requests.

A report is a follow-up event. It is appended just before the commit of the transaction that ended
the original event. That locks the recipient's inbox row later than the lock order allows. If this
causes a deadlock, the transaction is retried. Acks are too frequent for that, so they lock the
inbox beforehand (see `leasing.report_locks`).
"""

from __future__ import annotations

from collections import Counter
from datetime import datetime
from typing import Any, NamedTuple

import orjson
from sqlalchemy.orm import Session

from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.inbox.events.answered_by import AnsweredBy
from restante.inbox.events.envelope import EventOptions
from restante.inbox.events.publication import NewEvent
from restante.inbox.events.retries import load_policy
from restante.inbox.state.append import append, lock_inboxes
from restante.lifecycle import STATUS_BY_STATE, LockedEvent, State, Status
from restante.notifications.notify import notify_outcome
from restante.storage.clock import format_timestamp
from restante.storage.transaction import RetryTransaction, TransactionLocal, before_commit

EVENT_TYPE = "delivery_report"
SERVER_PRODUCER = {"kind": "server", "id": "restante", "name": "restante", "signed": False}
"""The `producer` field of the events that the server creates."""

_FOLLOW_UPS: TransactionLocal[list[NewEvent]] = TransactionLocal()


class ReportedEvent(NamedTuple):
    """The event that a report is about."""

    event_id: bytes
    recipient_id: bytes
    project_id: bytes


def append_before_commit(session: Session, event: NewEvent) -> None:
    """Append an event just before the commit, unless its recipient has been removed."""
    _FOLLOW_UPS.setdefault(session, []).append(event)
    before_commit(session, write_follow_ups)


def build_server_event(
    session: Session,
    recipient_id: bytes,
    project_id: bytes,
    envelope: dict[str, Any],
    payload: bytes,
    now: datetime,
) -> NewEvent:
    """Return an event that is available at `now`, with its project's retry policy."""
    policy = load_policy(session, project_id)
    return NewEvent(
        event_id=new_id(),
        recipient_id=recipient_id,
        project_id=project_id,
        rank=0,
        max_attempts=policy.max_attempts,
        key_hash=None,
        available_at=now,
        expires_at=None,
        envelope=orjson.dumps(envelope),
        options=EventOptions(policy.backoff).dump(),
        payload=payload,
    )


def count_follow_ups(session: Session, project_id: bytes | None = None) -> Counter[bytes]:
    """Count the events that `append_before_commit` has queued in one or all projects, by recipient."""
    events = _FOLLOW_UPS.get(session) or ()
    return Counter(e.recipient_id for e in events if project_id in (None, e.project_id))


def write_follow_ups(session: Session) -> None:
    """Append the queued events now. This runs automatically before the commit."""
    if not (events := _FOLLOW_UPS.pop(session)):
        return
    locked = lock_inboxes(session, {event.recipient_id for event in events})
    inboxes = {recipient_id: row for recipient_id, row in locked.items() if not row.closed}
    if any(event.is_assignment and event.recipient_id not in inboxes for event in events):
        raise RetryTransaction  # The chosen agent has just been removed. The retry chooses another.
    if events := [event for event in events if event.recipient_id in inboxes]:
        append(session, events, inboxes, max(event.available_at for event in events))


def report_outcome(
    session: Session,
    row: LockedEvent,
    state: State,
    now: datetime,
    *,
    reason: str | None,
    result: bytes | None,
    answered_by: AnsweredBy | None,
) -> None:
    """Wake the requests that wait for an event, and send a report if its producer asked for one.

    `result` is the JSON text of an ack's result. The report contains it byte for byte.
    """
    status, options = STATUS_BY_STATE[state], EventOptions.load(row.options)
    if options.awaited:
        notify_outcome(session, row.event_id)
    if status in options.report:
        fields = {} if answered_by is None else {"answered_by": answered_by}
        queue_report(
            session, row, row.envelope, status, now, reason=reason, result=result, **fields
        )


def queue_report(
    session: Session,
    row: LockedEvent | ReportedEvent,
    original: bytes,
    status: str,
    now: datetime,
    *,
    reason: str | None,
    result: bytes | None,
    **fields: str | AnsweredBy,
) -> None:
    """Send a report to the producer in the envelope `original`, if that is an agent.

    `fields` are added to the payload.
    """
    envelope = orjson.loads(original)
    producer_id = decode_id(Prefix.AGENT, envelope["producer"]["id"])
    if producer_id is None:
        return
    is_completed = status == Status.COMPLETED
    payload = orjson.dumps(
        {
            "type": EVENT_TYPE,
            **fields,
            "event_id": encode_id(Prefix.EVENT, row.event_id),
            "recipient_id": encode_id(Prefix.AGENT, row.recipient_id),
            "status": status,
            "reason": reason,
            "at": format_timestamp(now),
            **({"result": orjson.Fragment(result or b"null")} if is_completed else {}),
        }
    )
    envelope.pop("title", None)
    # The report keeps the original's project, correlation id, trace and hops.
    envelope |= {
        "type": EVENT_TYPE,
        "priority": 0,
        "causation_id": encode_id(Prefix.EVENT, row.event_id),
        "reply_to": None,
        "ordering_key": None,
        "producer": SERVER_PRODUCER,
        "created_at": format_timestamp(now),
        "corrects": None,
    }
    if "answered_by" in fields:  # A conversation in which a person takes part is no loop.
        envelope["hops"] = 0
    event = build_server_event(session, producer_id, row.project_id, envelope, payload, now)
    event.original_id = row.event_id
    append_before_commit(session, event)


def without_outcome(payload: bytes, *, reason: str) -> bytes:
    """Return a report's payload with a null result, another reason and no `answered_by`."""
    fields = parse_without_result(payload)
    fields.pop("answered_by", None)
    return orjson.dumps(fields | {"reason": reason})


def read_recipient(payload: bytes) -> str | None:
    """Return the public id of the agent whose event a report is about."""
    return parse_without_result(payload).get("recipient_id")


def parse_without_result(payload: bytes) -> dict[str, Any]:
    """Parse a JSON object whose last field may be `result`. That becomes None, and is not parsed."""
    head, has_result, _ = payload.partition(b',"result":')
    fields: dict[str, Any] = orjson.loads(head + b',"result":null}' if has_result else payload)
    return fields
