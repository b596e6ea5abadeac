"""Make a restored backup safe to serve. These are the steps of `restante db restored`.

Everything that happened after the backup is lost, but clients remember it. So:

- Every inbox starts a new epoch, and its counters skip far past any value that could have been
  issued. Old cursors, claims and fences are rejected.
- Memory revisions and room post numbers skip ahead too. A client with an old revision must fetch
  the state again, and a reader of lost posts misses no new ones. The target depends on the clock,
  so two restores of one backup use different numbers.
- Device logins and sessions end, and unused links and codes are invalidated, because they may have
  been used, rotated or revoked since the backup. Nonces need no cleanup, because requests signed
  before the restore are rejected.
- Every tenant's audit log gets an entry, because its members' changes are lost too.

The steps use many small transactions. Repeating them is safe, also after an interruption: the counters
skip ahead again.

A counter therefore says nothing about rows. Count events and posts with `storage.numbering`, and use
`first_claimed_at` to tell whether an event was ever claimed.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from sqlalchemy import (
    ColumnElement,
    SQLColumnExpression,
    case,
    delete,
    func,
    insert,
    select,
    update,
)
from sqlalchemy.orm import Session

from restante.accounts.credentials import mark_revoked
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.ids import new_id
from restante.inbox.events import indexes
from restante.lifecycle import State
from restante.models.accounts import Tenant
from restante.models.audit import AuditEntry
from restante.models.auth import (
    DEVICE,
    AuthorizationCode,
    Credential,
    DeviceAuthorization,
    Login,
    RefreshToken,
)
from restante.models.coordination import AgentMemory, MemoryEntry, Room
from restante.models.inbox import Inbox, InboxEvent, OrderingKey, ScheduledEvent
from restante.models.members import MemberSession, OidcTransaction, SignInLink
from restante.models.notifications import Node, Notification, OpenStream, SubscribeTicket
from restante.storage.batches import change_in_batches, iter_ranges
from restante.storage.clock import database_now, to_unix_time
from restante.storage.numbering import SKIP_SIZE, Numbering, load_numbering
from restante.storage.transaction import Database

BATCH_SIZE = 50


def record_restore(session: Session, after: bytes, audit: AuditContext) -> bytes | None:
    """Audit the restore for the next batch of tenants, and return the last id or None."""
    batch = select(Tenant.tenant_id).where(Tenant.tenant_id > after).order_by(Tenant.tenant_id)
    tenant_ids = session.scalars(batch.limit(BATCH_SIZE)).all()
    reason = _describe_loss(session)
    for tenant_id in tenant_ids:
        record(session, tenant_id, audit, Action.DATABASE_RESTORED, reason=reason)
    return tenant_ids[-1] if tenant_ids else None


def _describe_loss(session: Session) -> str | None:
    """Estimate the backup's time from its last heartbeat or audit entry. It is at least that new."""
    entries = select(AuditEntry.at).where(AuditEntry.action != Action.DATABASE_RESTORED.value)
    last_entry = session.scalar(entries.order_by(AuditEntry.entry_id.desc()).limit(1))
    last_heartbeat = session.scalar(select(func.max(Node.seen_at)))
    last_seen = max(filter(None, (last_entry, last_heartbeat)), default=None)
    if last_seen is None:
        return None
    return f"Changes after {last_seen:%Y-%m-%d %H:%M} UTC may be lost, including revocations."


def restore_inboxes(
    database: Database, *, skip_count: int = 1, report: Callable[[int], None] = lambda _: None
) -> int:
    """Start a new epoch for every inbox, and return the number of inboxes.

    Args:
        skip_count: How many times to skip by `SKIP_SIZE`. It exceeds 1 if earlier restores have
            used the nearer numbers. See `epochs.RestoreLog`.
        report: Receives the number of inboxes in each batch.
    """
    offset, total = skip_count * SKIP_SIZE, 0
    for in_range in iter_ranges(database.read, Inbox.__table__):
        count = database.run(partial(_start_epochs, in_range=in_range, offset=offset))
        total += count
        report(count)
    keys = update(OrderingKey).ordered_values(  # MySQL assigns in order.
        (OrderingKey.completed_sequence, OrderingKey.ordering_sequence + offset),
        (OrderingKey.ordering_sequence, OrderingKey.ordering_sequence + offset),
        (OrderingKey.fence, OrderingKey.fence + offset),
    )
    change_in_batches(database, keys)
    # Scheduled events go first, so that one that becomes due meanwhile is not missed.
    first = ScheduledEvent.first_generation + offset
    change_in_batches(database, update(ScheduledEvent).values(first_generation=first))
    is_unfinished = InboxEvent.state < State.COMPLETED
    for in_range in iter_ranges(database.read, InboxEvent.__table__, is_unfinished):
        database.run(partial(_end_claims, in_range=in_range, offset=offset))
    return total


def delete_stream_records(database: Database) -> None:
    """Delete the backup's stale records of nodes, open streams and notifications."""
    for model in (OpenStream, Node, Notification):
        change_in_batches(database, delete(model))


def _start_epochs(session: Session, in_range: ColumnElement[bool], offset: int) -> int:
    inboxes = select(Inbox.recipient_id).where(in_range).order_by(Inbox.recipient_id)
    recipient_ids = session.scalars(inboxes.with_for_update()).all()
    for recipient_id in recipient_ids:
        numbering = load_numbering(session, recipient_id)
        head = numbering.counter + offset
        session.execute(
            update(Inbox)
            .where(Inbox.recipient_id == recipient_id)
            .values(
                head=head,
                oldest_cursor=head,
                skips=numbering.encode_skip(head),
                epoch=new_id(),
                fence_floor=Inbox.fence_floor + offset,
            )
        )
    return len(recipient_ids)


def _end_claims(session: Session, in_range: ColumnElement[bool], offset: int) -> None:
    events = update(InboxEvent).where(in_range)
    # No claim can be resumed, because another worker may have had the event in the lost history.
    generation = InboxEvent.claim_generation + offset
    session.execute(events.values(claim_generation=generation, claim_ref=None))
    # The new generation already rejects the holder. Expire the lease so that the timers end it.
    now, is_claimed = database_now(session), InboxEvent.state == State.CLAIMED
    rows = session.execute(select(InboxEvent.__table__).where(in_range, is_claimed)).all()
    session.execute(events.where(is_claimed).values(claim_expires_at=now, due_at=now))
    indexes.move_entries(session, [(row, State.CLAIMED, now) for row in rows])


_LAST_RESTORE_TIME = (
    select(AuditEntry.at)
    .where(
        AuditEntry.chain_id == Login.tenant_id, AuditEntry.action == Action.DATABASE_RESTORED.value
    )
    .order_by(AuditEntry.number.desc())
    .limit(1)
    .scalar_subquery()
)


@dataclass(frozen=True, slots=True)
class EndedLogins:
    """The numbers of device logins and member sessions that were ended."""

    logins: int
    sessions: int


def end_logins(database: Database) -> EndedLogins:
    """End all device logins and member sessions. Client secrets and registered keys stay valid.

    A login's `lost_at` becomes the time of the entry from `record_restore`, which marks the restore
    as its reason. A login that had already ended keeps its own time.

    Repeating this is safe. It also ends those that have started since.
    """
    ended = sum(
        database.run(partial(_end_device_logins, in_range=in_range))
        for in_range in iter_ranges(database.read, Credential.__table__, Credential.kind == DEVICE)
    )
    now = database.run(database_now)
    for model in (RefreshToken, SignInLink):
        change_in_batches(database, update(model).values(used_at=now), model.used_at.is_(None))
    sessions = change_in_batches(database, delete(MemberSession))
    for unused in (OidcTransaction, DeviceAuthorization, AuthorizationCode, SubscribeTicket):
        change_in_batches(database, delete(unused))
    return EndedLogins(ended, sessions)


def _end_device_logins(session: Session, in_range: ColumnElement[bool]) -> int:
    now = database_now(session)
    ended = mark_revoked(session, in_range, now)
    just_ended = select(Credential.credential_id).where(in_range, Credential.revoked_at == now)
    lost = update(Login).where(Login.family_id.in_(just_ended), Login.lost_at.is_(None))
    restored_at = func.coalesce(_LAST_RESTORE_TIME, now)
    lost_at = case((Login.expires_at <= now, Login.expires_at), else_=restored_at)
    session.execute(lost.values(lost_at=lost_at))
    return ended


WRITES_PER_SECOND = 1_024
"""A rate that no memory or room reaches. Multiplied by Unix time, it stays below 2^53."""


def restore_memory(database: Database) -> None:
    """Advance the memory revisions of all agents.

    This includes agents without memory, which may have written some after the backup.
    """
    minimum = database.run(_minimum_from_clock)

    def offset(revision: SQLColumnExpression[int]) -> ColumnElement[int]:
        # Always move forward, even if the clock was once far ahead.
        return case((revision < minimum, minimum - revision), else_=SKIP_SIZE)

    # The entries go first. One that is ahead of its agent has been moved by an interrupted run.
    revision = AgentMemory.memory_revision
    of_entry = select(revision).where(AgentMemory.agent_id == MemoryEntry.agent_id)
    latest = of_entry.scalar_subquery()
    entries = update(MemoryEntry).values(revision=MemoryEntry.revision + offset(latest))
    change_in_batches(database, entries, MemoryEntry.revision <= latest)
    agents = update(AgentMemory).ordered_values(  # MySQL assigns in order.
        (AgentMemory.oldest_revision, revision + offset(revision)),
        (revision, revision + offset(revision)),
    )
    change_in_batches(database, agents)
    for in_range in iter_ranges(database.read, Inbox.__table__):
        database.run(partial(_add_empty_memory, in_range=in_range, revision=minimum))


def _add_empty_memory(session: Session, in_range: ColumnElement[bool], revision: int) -> None:
    agents = session.execute(
        select(Inbox.recipient_id.label("agent_id"), Inbox.tenant_id)
        .outerjoin(AgentMemory, AgentMemory.agent_id == Inbox.recipient_id)
        .where(in_range, AgentMemory.agent_id.is_(None))
    )
    revisions = {"memory_revision": revision, "oldest_revision": revision}
    if rows := [agent._asdict() | revisions for agent in agents]:
        session.execute(insert(AgentMemory), rows)


def restore_rooms(database: Database) -> None:
    """Advance the post numbers of all rooms."""
    for in_range in iter_ranges(database.read, Room.__table__):
        database.run(partial(_skip_posts, in_range=in_range))


def _skip_posts(session: Session, in_range: ColumnElement[bool]) -> None:
    minimum = _minimum_from_clock(session)
    rooms = select(Room.room_id, Room.last_number, Room.skips).where(in_range).with_for_update()
    for room_id, last_number, skips in session.execute(rooms).all():
        raised = minimum if last_number < minimum else last_number + SKIP_SIZE
        values = {"last_number": raised, "skips": Numbering(last_number, skips).encode_skip(raised)}
        session.execute(update(Room).where(Room.room_id == room_id), values)


def _minimum_from_clock(session: Session) -> int:
    return int(to_unix_time(database_now(session))) * WRITES_PER_SECOND
