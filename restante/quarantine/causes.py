"""Group quarantined events by cause.

A cause is a failure signature. Every matching event is counted, so a rare cause is listed however
large the quarantine is.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from itertools import zip_longest

from sqlalchemy import bindparam, func
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.ids import Prefix, encode_id
from restante.inbox.events.error_masks import mask_variables
from restante.inbox.events.error_text import clean_error, summarize_error
from restante.inbox.reading.event_filter import EventFilter
from restante.models.inbox import EventFailure
from restante.models.types import AnySelect
from restante.permissions.roles import Permission
from restante.quarantine.listing import select_failures
from restante.quarantine.selection import (
    EVENT_SENDER,
    EVENT_TYPE,
    choose_index_hint,
)
from restante.storage.repeated_select import RepeatedSelect

MAX_GROUPS = 100
VARIANT_SCAN_LIMIT = 20
_ALIKE_LENGTH = 80


@dataclass(frozen=True, slots=True, kw_only=True)
class CauseCount:
    """The number of events with the same failure signature, and one of their messages.

    `has_variants` says that the events have different messages.
    """

    failure_signature: str
    count: int
    type: str
    code: str
    message: str
    has_variants: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class FailureCause(CauseCount):
    """Quarantined events with the same failure signature. `sample_id` is the latest of them.

    Only `mark_variants` sets `has_variants`.
    """

    first_at: datetime
    last_at: datetime
    sample_id: bytes
    recipient_id: str


def list_groups(session: Session, admin: AdminCaller, filters: EventFilter) -> list[FailureCause]:
    """Return up to MAX_GROUPS causes that match the filter, most frequent first."""
    admin.require(Permission.QUARANTINE_READ)
    tenant_id, failure = admin.tenant_id, EventFailure
    signature, at = failure.failure_signature, failure.quarantined_at
    groups = (
        select_failures(tenant_id, filters, signature, func.count(), func.min(at), func.max(at))
        .group_by(signature)
        .order_by(func.count().desc(), signature)
        .limit(MAX_GROUPS)
    )
    if not (counted := session.execute(groups).all()):
        return []
    samples = RepeatedSelect(
        select_failures(tenant_id, filters, failure.event_id, failure.recipient_id)
        .add_columns(failure.code, failure.message, EVENT_TYPE.label("type"))
        .where(signature == bindparam("name"), at == bindparam("at"))
        .order_by(failure.event_id.desc())
        .limit(1)
    ).rows_for_each(session, [{"name": name, "at": last_at} for name, _, _, last_at in counted])
    return [
        FailureCause(
            failure_signature=name,
            count=count,
            first_at=first_at,
            last_at=last_at,
            sample_id=sample.event_id,
            recipient_id=encode_id(Prefix.AGENT, sample.recipient_id),
            type=sample.type,
            code=sample.code,
            message=sample.message,
        )
        for (name, count, first_at, last_at), latest in zip(counted, samples, strict=True)
        # There is no sample if the latest event has left the quarantine since it was counted.
        for sample in latest
    ]


def mark_variants(
    session: Session,
    admin: AdminCaller,
    filters: EventFilter,
    causes: Sequence[FailureCause],
) -> list[FailureCause]:
    """Return the causes with `has_variants` set, judging by the latest events of each."""
    if not (names := [cause.failure_signature for cause in causes if cause.count > 1]):
        return list(causes)
    hint = choose_index_hint(replace(filters, failure_signature=names[0]))
    latest = RepeatedSelect(
        _select_latest(admin, filters, VARIANT_SCAN_LIMIT)
        .with_only_columns(EventFailure.message)
        .with_hint(EventFailure, hint, "mysql")
        .where(EventFailure.failure_signature == bindparam("name"))
    ).rows_for_each(session, [{"name": name} for name in names])
    varied = {name for name, rows in zip(names, latest, strict=True) if len(set(rows)) > 1}
    return [replace(cause, has_variants=cause.failure_signature in varied) for cause in causes]


def describe_differences(causes: Sequence[FailureCause]) -> dict[str, str]:
    """Return, by signature, the text that tells apart causes whose summaries start alike.

    The text is empty if only their stack traces differ.
    """
    alike = defaultdict(list)
    for cause in causes:
        start = mask_variables(summarize_error(cause.message)[:2000])[:_ALIKE_LENGTH]
        alike[cause.type, cause.code, start].append(cause)
    differences = {}
    for group in (group for group in alike.values() if len(group) > 1):
        messages = [clean_error(cause.message).split() for cause in group]
        columns = enumerate(map(set, zip_longest(*messages, fillvalue="")))
        at = next((i for i, words in columns if len(set(map(mask_variables, words))) > 1), None)
        for cause, message in zip(group, messages, strict=True):
            rest = [] if at is None else message[max(0, at - 3) :]
            differences[cause.failure_signature] = " ".join(rest)
    return differences


def _select_latest(admin: AdminCaller, filters: EventFilter, limit: int) -> AnySelect:
    """Build a query for the signature, time and id of the latest matching events."""
    columns = (EventFailure.failure_signature, EventFailure.quarantined_at, EventFailure.event_id)
    query = select_failures(admin.tenant_id, filters, *columns)
    return query.order_by(EventFailure.quarantined_at.desc()).limit(limit)


BREAKDOWN_SIZE = 200
"""The number of latest events that a breakdown examines."""


@dataclass(frozen=True, slots=True)
class CauseBreakdown:
    """The counts of a cause's latest `examined` events by agent ID and by sender, largest first."""

    examined: int
    inboxes: list[tuple[str, int]]
    senders: list[tuple[str, int]]


def load_breakdown(session: Session, admin: AdminCaller, filters: EventFilter) -> CauseBreakdown:
    """Count the latest BREAKDOWN_SIZE events that match the filter, by inbox and by sender."""
    admin.require(Permission.QUARANTINE_READ)
    latest = _select_latest(admin, filters, BREAKDOWN_SIZE)
    rows = session.execute(latest.with_only_columns(EventFailure.recipient_id, EVENT_SENDER)).all()
    inboxes = Counter(encode_id(Prefix.AGENT, recipient_id) for recipient_id, _ in rows)
    senders = Counter(sender for _, sender in rows)
    return CauseBreakdown(len(rows), inboxes.most_common(), senders.most_common())
