"""Enforce `max_pending` for inboxes and tenants without counting the backlog at every publish.

An inbox's limit applies to each project separately, because rights are granted by project: events
that an agent may not settle must not block those that it may.

`max_pending` limits pending events and scheduled events separately. A scheduled event becomes
pending without a check, so new ones are also refused while the pending events exceed the limit.
Publishing therefore cannot grow the two together beyond twice the limit.

Every check first compares a cheap upper bound with the limit, and counts rows only if that bound
is too high.

- For the pending events of an inbox, the first bound is the column `unsettled_bound`, which covers
  all of its projects together.
- The other bound is this process's last count plus everything that has arrived since. `head` and
  `scheduled_total` only grow, so they show the arrivals through all processes.

The caller holds the locks of the recipients' inbox rows. Concurrent publishes to different inboxes
do not wait for each other, so together they can exceed a tenant's limit.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from functools import partial
from typing import NamedTuple

from sqlalchemy import Select, bindparam, func, literal, select, update
from sqlalchemy.orm import Session

from restante.context import context
from restante.errors import InboxFull
from restante.inbox.indexes import select_in_states
from restante.inbox.publishing.append import LockedInboxRow
from restante.inbox.summary import IN_FLIGHT_CAP
from restante.lifecycle import PENDING_STATES
from restante.storage.ids import Prefix, encode_id
from restante.storage.mysql.statements import CompiledStatement
from restante.storage.session import FastSession
from restante.storage.tables.accounts import project
from restante.storage.tables.inbox import inbox, lease_entry, scheduled_event

COUNT_LIFETIME = timedelta(seconds=60)
"""How long a count is used. A redrive adds a pending event that only a new count finds."""

MAX_CACHED_COUNTS = 10_000

InboxProject = tuple[bytes, bytes]
"""A recipient id and a project id."""


class TenantTotalsRow(NamedTuple):
    """The numbers of events ever appended and scheduled in a tenant's inboxes."""

    head: int
    scheduled: int


def get_inbox_limit(session: Session, own_limit: int | None) -> int:
    """Return the `max_pending` that applies to an agent. Its own limit can only lower the server's."""
    server_limit = context(session).limits.max_pending
    return server_limit if own_limit is None else min(own_limit, server_limit)


def count_pending(session: Session, key: InboxProject, cap: int) -> int:
    """Count the pending events that `max_pending` applies to, up to `cap`."""
    return _count(session, _PENDING, key, cap)


def get_pending_bound(
    session: Session, row: LockedInboxRow, project_id: bytes, now: datetime
) -> int:
    """Return an upper bound of `count_pending` without a query."""
    key = ("pending", row.recipient_id + project_id)
    return min(row.unsettled_bound, _get_bound(session, key, row.head, now))


def check_inboxes(
    session: Session,
    rows: Mapping[bytes, LockedInboxRow],
    limits: Mapping[bytes, int],
    *,
    due: Mapping[InboxProject, int],
    scheduled: Mapping[InboxProject, int],
    now: datetime,
) -> None:
    """Check that each inbox has room for its new events.

    Args:
        session: The open transaction.
        rows: The locked inbox rows by recipient id, from `lock_inboxes`.
        limits: `max_pending` by recipient id.
        due: The number of new events that are due now.
        scheduled: The number of new scheduled events.
        now: The database's time.

    Raises:
        InboxFull: Names the recipients that have no room.

    """
    full = set()
    for key in sorted({*due, *scheduled}):
        recipient_id, project_id = key
        room = limits[recipient_id] - due.get(key, 0)
        if not _pending_fits(session, rows[recipient_id], project_id, room, now):
            full.add(encode_id(Prefix.AGENT, recipient_id))
    if full:
        raise InboxFull(
            "A recipient's inbox is full in this project, so no events were published. Retry "
            "later, or raise max_pending for the recipients listed.",
            recipients=sorted(full),
        )
    for key, added in sorted(scheduled.items()):
        recipient_id, project_id = key
        count = partial(_count, session, _SCHEDULED, key, limits[recipient_id] + 1)
        if not _fits(
            session,
            ("scheduled", recipient_id + project_id),
            rows[recipient_id].scheduled_total,
            limits[recipient_id] - added,
            now,
            count,
        ):
            full.add(encode_id(Prefix.AGENT, recipient_id))
    if full:
        raise InboxFull(
            "The request would exceed a recipient's limit of scheduled events (max_pending), so "
            "no events were published. Cancel some scheduled events of the listed "
            "recipients, or retry the whole request later.",
            recipients=sorted(full),
        )


def check_tenant(
    session: Session, tenant_id: bytes, limit: int, *, due: int, scheduled: int, now: datetime
) -> None:
    """Check that a tenant has room for new events. Call it before their inboxes' heads move.

    Raises:
        InboxFull: The pending or the scheduled events of all its inboxes would exceed `limit`.

    """
    # Read the totals before counting: an event that arrives in between is then counted twice
    # instead of being missed.
    (totals,) = _TENANT_TOTALS.rows(session, {"tenant": tenant_id})

    def count(statement: Select[int]) -> int:
        values = {"tenant": tenant_id, "max_rows": limit + 1}
        return session.connection().execute(statement, values).scalar_one()

    for kind, applies, room, total, bound, exact in (
        ("pending", due or scheduled, limit - due, totals.head, _TENANT_UNSETTLED, _TENANT_PENDING),
        ("scheduled", scheduled, limit - scheduled, totals.scheduled, _TENANT_SCHEDULED, None),
    ):
        if not applies or _fits(
            session, (kind, tenant_id), int(total), room, now, partial(count, bound)
        ):
            continue
        # The bound includes claimed events, because they can return. The limit does not.
        if exact is None or count(exact) > room:
            raise InboxFull(
                f"The tenant would have more than {limit} {kind} events, so no events were "
                "published. Retry later, or raise the tenant's max_pending.",
                recipients=[],
                tenant_max_pending=limit,
            )


def estimate_tenant_room(session: Session, tenant_id: bytes, limit: int, now: datetime) -> int:
    """Return a number of new events for which `check_tenant` certainly needs no count."""
    (totals,) = _TENANT_TOTALS.rows(session, {"tenant": tenant_id})
    return limit - max(
        _get_bound(session, ("pending", tenant_id), int(totals.head), now),
        _get_bound(session, ("scheduled", tenant_id), int(totals.scheduled), now),
    )


def add_pending(session: Session, counts: Mapping[bytes, int]) -> None:
    """Raise the pending bounds of locked inboxes for events that become pending again."""
    session.connection().execute(
        _ADD_PENDING, [{"recipient": r, "added": n} for r, n in sorted(counts.items())]
    )


def add_scheduled(session: Session, counts: Mapping[bytes, int]) -> None:
    """Add new scheduled events to the totals of locked inboxes."""
    session.connection().execute(
        _ADD_SCHEDULED, [{"recipient": r, "added": n} for r, n in sorted(counts.items())]
    )


def _pending_fits(
    session: Session, row: LockedInboxRow, project_id: bytes, room: int, now: datetime
) -> bool:
    """Return whether a project has at most `room` pending events. Tighten the bounds after a count."""
    if get_pending_bound(session, row, project_id, now) <= room:
        return True
    if (
        room < 0
        or (pending := count_pending(session, (row.recipient_id, project_id), room + 1)) > room
    ):
        return False
    # An application's session may count in an old snapshot, so it leaves the bounds as they are.
    if isinstance(session, FastSession):
        values = {"recipient": row.recipient_id, "project": project_id, "max_rows": IN_FLIGHT_CAP}
        # Claimed events can become pending again without passing this check.
        claimed, elsewhere = session.connection().execute(_CLAIMED_AND_ELSEWHERE, values).one()
        if elsewhere < IN_FLIGHT_CAP:
            session.connection().execute(
                _SET_BOUND,
                {"recipient": row.recipient_id, "waiting": pending + claimed + elsewhere},
            )
        if elsewhere:  # Otherwise another project's backlog would cause a count at every publish.
            key = ("pending", row.recipient_id + project_id)
            _save_departures(session, key, row.head - pending - claimed, now)
    return True


def _fits(
    session: Session,
    key: tuple[str, bytes],
    total: int,
    room: int,
    now: datetime,
    count: Callable[[], int],
) -> bool:
    """Return whether at most `room` of the `total` events that ever arrived are still there."""
    if _get_bound(session, key, total, now) <= room:
        return True
    remaining = count()
    if remaining > room:
        return False
    _save_departures(session, key, total - remaining, now)
    return True


def _save_departures(
    session: Session, key: tuple[str, bytes], departed: int, now: datetime
) -> None:
    if (counts := context(session).pending_counts) is not None:
        counts.put(key, (departed, now + COUNT_LIFETIME))


def _get_bound(session: Session, key: tuple[str, bytes], total: int, now: datetime) -> int:
    """Return `total` minus the events that had left at the last count, if that is still valid."""
    counts = context(session).pending_counts
    departed, valid_until = (None if counts is None else counts.get(key)) or (0, now)
    return total - (departed if now < valid_until else 0)


def _count(session: Session, statement: Select[int], key: InboxProject, limit: int) -> int:
    recipient_id, project_id = key
    values = {"recipient": recipient_id, "project": project_id, "max_rows": limit}
    return session.connection().execute(statement, values).scalar_one()


def _capped_count(rows: Select[int]) -> Select[int]:
    return select(func.count()).select_from(rows.limit(bindparam("max_rows")).subquery())


_PENDING_ROWS = select_in_states(*PENDING_STATES)
_CLAIMED_ROWS = select(lease_entry.c.sequence_number).join_from(
    inbox, lease_entry, lease_entry.c.recipient_id == inbox.c.recipient_id
)
_SCHEDULED_ROWS = (
    select(literal(1).label("one"))
    .select_from(inbox)
    .join(scheduled_event, scheduled_event.c.recipient_id == inbox.c.recipient_id)
    .where(scheduled_event.c.due_at.is_not(None))
)
_IS_INBOX = inbox.c.recipient_id == bindparam("recipient")
_IS_PROJECT = project.c.project_id == bindparam("project")
_PENDING = _capped_count(_PENDING_ROWS.where(_IS_INBOX, _IS_PROJECT))
_CLAIMED_AND_ELSEWHERE = select(
    _capped_count(_CLAIMED_ROWS.where(_IS_INBOX)).scalar_subquery(),
    _capped_count(_PENDING_ROWS.where(_IS_INBOX, ~_IS_PROJECT)).scalar_subquery(),
)
_SCHEDULED = _capped_count(
    _SCHEDULED_ROWS.where(_IS_INBOX, scheduled_event.c.project_id == bindparam("project"))
)
_TENANT_PENDING = _capped_count(_PENDING_ROWS.where(inbox.c.tenant_id == bindparam("tenant")))
_TENANT_CLAIMED = _capped_count(_CLAIMED_ROWS.where(inbox.c.tenant_id == bindparam("tenant")))
# One statement, so that an event that is claimed or released meanwhile is counted exactly once.
_TENANT_UNSETTLED = select(_TENANT_PENDING.scalar_subquery() + _TENANT_CLAIMED.scalar_subquery())
_TENANT_SCHEDULED = _capped_count(_SCHEDULED_ROWS.where(inbox.c.tenant_id == bindparam("tenant")))
_TENANT_TOTALS = CompiledStatement(
    select(
        func.sum(inbox.c.head).label("head"), func.sum(inbox.c.scheduled_total).label("scheduled")
    ).where(inbox.c.tenant_id == bindparam("tenant")),
    TenantTotalsRow,
)
_SET_BOUND = (
    update(inbox)
    .where(inbox.c.recipient_id == bindparam("recipient"))
    .values(unsettled_bound=bindparam("waiting"))
)
_ADD_PENDING = (
    update(inbox)
    .where(inbox.c.recipient_id == bindparam("recipient"))
    .values(unsettled_bound=inbox.c.unsettled_bound + bindparam("added"))
)
_ADD_SCHEDULED = (
    update(inbox)
    .where(inbox.c.recipient_id == bindparam("recipient"))
    .values(scheduled_total=inbox.c.scheduled_total + bindparam("added"))
)
