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

A counter therefore says nothing about rows. Count events and posts with `storage.numbering`, and use
`first_claimed_at` to tell whether an event was ever claimed.
"""

from __future__ import annotations

from dataclasses import dataclass

from sqlalchemy import Table, Update, case, delete, func, insert, select, update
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
from restante.storage.clock import database_now, to_unix_time
from restante.storage.loading import change_rows
from restante.storage.numbering import SKIP_SIZE, Numbering, load_numbering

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
    session: Session, after: bytes, *, skip_count: int = 1
) -> tuple[bytes | None, int]:
    """Start new epochs for the next batch of inboxes. Repeating this is safe: it skips ahead again.

    Args:
        after: The last inbox id of the previous batch.
        skip_count: How many times to skip by `SKIP_SIZE`. It exceeds 1 if earlier restores have
            used the nearer numbers. See `epochs.RestoreLog`.

    Returns:
        The last inbox id, or None if there were no more, and the number of inboxes.
    """
    recipients = session.execute(
        select(Inbox.recipient_id)
        .where(Inbox.recipient_id > after)
        .order_by(Inbox.recipient_id)
        .limit(BATCH_SIZE)
        .with_for_update()
    )
    recipient_ids = recipients.scalars().all()
    for recipient_id in recipient_ids:
        _restore_inbox(session, recipient_id, skip_count * SKIP_SIZE)
    return (recipient_ids[-1] if recipient_ids else None), len(recipient_ids)


def delete_stream_records(session: Session) -> None:
    """Delete the backup's stale records of nodes, open streams and notifications."""
    for table in (OpenStream.__table__, Node.__table__, Notification.__table__):
        session.execute(delete(table))


def _restore_inbox(session: Session, recipient_id: bytes, offset: int) -> None:
    numbering = load_numbering(session, recipient_id)
    head = numbering.counter + offset
    session.execute(
        _update_inbox_rows(Inbox.__table__, recipient_id).values(
            head=head,
            oldest_cursor=head,
            skips=numbering.encode_skip(head),
            epoch=new_id(),
            fence_floor=Inbox.fence_floor + offset,
        )
    )
    session.execute(
        _update_inbox_rows(
            OrderingKey.__table__, recipient_id
        ).ordered_values(  # MySQL assigns in order.
            (OrderingKey.completed_sequence, OrderingKey.ordering_sequence + offset),
            (OrderingKey.ordering_sequence, OrderingKey.ordering_sequence + offset),
            (OrderingKey.fence, OrderingKey.fence + offset),
        )
    )
    # No claim can be resumed, because another worker may have had the event in the lost history.
    session.execute(
        _update_inbox_rows(InboxEvent.__table__, recipient_id)
        .where(InboxEvent.state < State.COMPLETED)
        .values(claim_generation=InboxEvent.claim_generation + offset, claim_ref=None)
    )
    first = ScheduledEvent.first_generation + offset
    session.execute(
        _update_inbox_rows(ScheduledEvent.__table__, recipient_id).values(first_generation=first)
    )
    # The new generation already rejects the holder. Expire the lease so that the timers end it.
    now = database_now(session)
    claimed = (InboxEvent.recipient_id == recipient_id) & (InboxEvent.state == State.CLAIMED)
    rows = session.execute(select(InboxEvent.__table__).where(claimed)).all()
    session.execute(update(InboxEvent).where(claimed).values(claim_expires_at=now, due_at=now))
    indexes.move_entries(session, [(row, State.CLAIMED, now) for row in rows])


def _update_inbox_rows(table: Table, recipient_id: bytes) -> Update:
    return update(table).where(table.c.recipient_id == recipient_id)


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


def end_logins(session: Session) -> EndedLogins:
    """End all device logins and member sessions. Client secrets and registered keys stay valid.

    A login's `lost_at` becomes the time of the entry from `record_restore`, which marks the restore
    as its reason. A login that had already ended keeps its own time.

    Repeating this is safe. It also ends those that have started since.
    """
    now = database_now(session)
    ended = mark_revoked(session, Credential.kind == DEVICE, now)
    just_ended = select(Credential.credential_id).filter_by(revoked_at=now)
    lost = update(Login).where(Login.family_id.in_(just_ended), Login.lost_at.is_(None))
    restored_at = func.coalesce(_LAST_RESTORE_TIME, now)
    lost_at = case((Login.expires_at <= now, Login.expires_at), else_=restored_at)
    session.execute(lost.values(lost_at=lost_at))
    for table in (RefreshToken.__table__, SignInLink.__table__):
        session.execute(update(table).where(table.c.used_at.is_(None)).values(used_at=now))
    sessions = change_rows(session, delete(MemberSession))
    for table in (
        OidcTransaction.__table__,
        DeviceAuthorization.__table__,
        AuthorizationCode.__table__,
        SubscribeTicket.__table__,
    ):
        session.execute(delete(table))
    return EndedLogins(ended, sessions)


WRITES_PER_SECOND = 1_024
"""A rate that no memory or room reaches. Multiplied by Unix time, it stays below 2^53."""


def restore_memory(session: Session, after: bytes) -> bytes | None:
    """Advance the memory revisions of the next batch of agents, and return the last id or None.

    This includes agents without memory, which may have written some after the backup. Repeating
    this is safe: it skips ahead again.
    """
    minimum = _minimum_from_clock(session)
    agents = session.execute(
        select(Inbox.recipient_id, Inbox.tenant_id)
        .where(Inbox.recipient_id > after)
        .order_by(Inbox.recipient_id)
        .limit(BATCH_SIZE)
    ).all()
    for agent in agents:
        revision = session.scalar(
            select(AgentMemory.memory_revision)
            .filter_by(agent_id=agent.recipient_id)
            .with_for_update()
        )
        if revision is None:
            row = {"agent_id": agent.recipient_id, "tenant_id": agent.tenant_id}
            revisions = {"memory_revision": minimum, "oldest_revision": minimum}
            session.execute(insert(AgentMemory), row | revisions)
            continue
        # Always move forward, even if the clock was once far ahead.
        offset = minimum - revision if minimum > revision else SKIP_SIZE
        session.execute(
            update(AgentMemory)
            .filter_by(agent_id=agent.recipient_id)
            .values(memory_revision=revision + offset, oldest_revision=revision + offset)
        )
        session.execute(
            update(MemoryEntry)
            .filter_by(agent_id=agent.recipient_id)
            .values(revision=MemoryEntry.revision + offset)
        )
    return agents[-1].recipient_id if agents else None


def restore_rooms(session: Session) -> None:
    """Advance the post numbers of all rooms. Repeating this is safe: it skips ahead again."""
    minimum = _minimum_from_clock(session)
    rooms = select(Room.room_id, Room.last_number, Room.skips).with_for_update()
    for room_id, last_number, skips in session.execute(rooms).all():
        raised = minimum if last_number < minimum else last_number + SKIP_SIZE
        values = {"last_number": raised, "skips": Numbering(last_number, skips).encode_skip(raised)}
        session.execute(update(Room).where(Room.room_id == room_id), values)


def _minimum_from_clock(session: Session) -> int:
    return int(to_unix_time(database_now(session))) * WRITES_PER_SECOND
