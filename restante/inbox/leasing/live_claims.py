"""Look up the events that an agent holds under a lease, without locking them."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from sqlalchemy import ColumnElement, LargeBinary, cast
from sqlalchemy.orm import Session

from restante.errors import NotFound, StaleClaim
from restante.inbox.events import indexes, lookup
from restante.inbox.events.lookup import RowWithPayload
from restante.inbox.events.page_size import fit_page
from restante.inbox.events.rows import INBOX_TABLES, columns_of
from restante.inbox.leasing.claimed_event import estimate_size, serialize_held_events
from restante.inbox.leasing.fence import build_stale_claim, get_own_event
from restante.lifecycle import EventRow, check_fence
from restante.models.inbox import EventContent, InboxEvent, LeaseEntry
from restante.models.types import AnySelect
from restante.permissions.principal import CachedProject, Principal
from restante.permissions.scopes import ScopeAction
from restante.storage import pagination
from restante.storage.clock import database_now
from restante.storage.keyset import is_after
from restante.storage.loading import count_rows


class FoundClaim(NamedTuple):
    """A claim, which may have ended.

    Attributes:
        event: The event as JSON, as a claim returns it. If the claim has ended, only its envelope.
        stale: The error that a settlement would get now, or None if the lease is live.
    """

    event: bytes
    stale: StaleClaim | None


def get_claim(session: Session, agent: Principal, event_id: bytes, generation: int) -> FoundClaim:
    """Return a claim without locking its event.

    Raises:
        InsufficientScope: The agent may not claim in any project.
        NotFound: The event is not in the agent's inbox, in a project that it may claim in.
    """
    agent.require_any(ScopeAction.CLAIM)
    event = get_own_event(session, agent, event_id, RowWithPayload)
    if event.table != "agent_inbox":
        raise NotFound
    row, now = event.row, database_now(session)
    if reason := check_fence(row, generation, now):
        return FoundClaim(row.envelope, build_stale_claim(session, row, generation, reason))
    return FoundClaim(serialize_held_events(session, [row], now)[0], None)


def claimed_by(consumer: str) -> ColumnElement[bool]:
    """Build the SQL condition that an event is claimed by exactly this consumer.

    It compares bytes, because MySQL ignores trailing spaces when it compares text.
    """
    return cast(InboxEvent.consumer, LargeBinary) == consumer.encode()


def load_live_events(
    session: Session,
    recipient_id: bytes,
    projects: Sequence[CachedProject],
    now: datetime,
    *,
    claim_ref: bytes,
) -> list[bytes]:
    """Return as JSON the events of one claim whose leases are still live.

    The claim itself was limited to one page, so the list needs no limit of its own.
    """
    live = _select_live(recipient_id, projects, now)
    return _load(session, live.where(InboxEvent.claim_ref == claim_ref), now)


def count_live_claims(session: Session, agent: Principal, consumer: str) -> int:
    """Return how many live leases a consumer holds. Raises InsufficientScope."""
    live = _select_live(agent.id, agent.require_any(ScopeAction.CLAIM), database_now(session))
    own = live.where(claimed_by(consumer)).with_only_columns(LeaseEntry.sequence_number)
    return count_rows(session, own.order_by(None))


def list_live_claims(
    session: Session, agent: Principal, *, consumer: str | None, limit: int, token: str | None
) -> pagination.Page[bytes]:
    """List one page of the events that an agent holds under a live lease, in claim order.

    Args:
        session: The open transaction.
        agent: The owner of the inbox.
        consumer: List only this consumer's events. None lists those of all consumers.
        limit: The maximum number of events. A page also ends at `PAGE_BYTES`.
        token: The previous page's token, or None for the first page.

    Returns:
        The events as JSON objects.

    Raises:
        InsufficientScope: The agent may not claim in any project.
        PageTokenInvalid: The token was not issued for this list.

    """
    now = database_now(session)
    live = _select_live(agent.id, agent.require_any(ScopeAction.CLAIM), now)
    if consumer is not None:
        live = live.where(claimed_by(consumer))
    list_key = ("claims", agent.public_id, consumer or "")
    rank, number = InboxEvent.rank, InboxEvent.sequence_number
    if (after := pagination.decode(session, list_key, token)) is not None:
        live = live.where(is_after((rank, number), after))
    without_content = live.with_only_columns(*columns_of(EventRow, InboxEvent.__table__))
    rows = [EventRow(*row) for row in session.execute(without_content.limit(limit + 1))]
    fitting = fit_page(rows[:limit], estimate_size)
    page, next_token = pagination.paginate(
        session, list_key, rows, len(fitting), lambda row: [row.rank, row.sequence_number]
    )
    numbers = [row.sequence_number for row in page]
    return pagination.Page(_load(session, live.where(number.in_(numbers)), now), next_token)


def _select_live(
    recipient_id: bytes, projects: Sequence[CachedProject], now: datetime
) -> AnySelect:
    return (
        indexes.select_events(LeaseEntry.__table__, *_COLUMNS)
        .join(EventContent, indexes.is_event_of(EventContent.__table__))
        .where(
            LeaseEntry.recipient_id == recipient_id,
            LeaseEntry.due_at > now,
            LeaseEntry.project_id.in_([p.id for p in projects]),
        )
        .order_by(InboxEvent.rank, InboxEvent.sequence_number)  # This is the claim order.
    )


def _load(session: Session, statement: AnySelect, now: datetime) -> list[bytes]:
    rows = [RowWithPayload(*row) for row in session.execute(statement)]
    return serialize_held_events(session, rows, now)


_COLUMNS = lookup.stored_columns(RowWithPayload, *INBOX_TABLES)
