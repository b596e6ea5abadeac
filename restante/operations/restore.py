"""After a restored backup: no number of the lost time may be given out a second time.

Every inbox begins a new epoch, far beyond what the lost time can have reached, and whoever holds
a cursor, a claim or a fence of it is refused (contract section 8, `db restored`).
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta

from sqlalchemy import Table, Update, case, delete, insert, select, update
from sqlalchemy.orm import Session

from restante.accounts.approved_logins import DEVICE
from restante.lifecycle import Gate
from restante.storage.clock import database_now
from restante.storage.ids import new_id
from restante.storage.tables.accounts import (
    credential,
    oidc_transaction,
    operator_session,
    sign_in_link,
)
from restante.storage.tables.auth import device_authorization, refresh_token
from restante.storage.tables.coordination import agent_memory, memory_entry, room
from restante.storage.tables.inbox import agent_inbox, inbox, ordering_key, scheduled_event
from restante.storage.tables.notifications import node, notification, open_stream, subscribe_ticket

# MERGED restante/inbox/restored

LEAP = 2**20
BATCH = 50


def restore_inboxes(session: Session, after: bytes, *, leaps: int = 1) -> tuple[bytes | None, int]:
    """Begin new epochs for the next inboxes by id → the last of them (None: no more), and how many.

    `leaps`: more than one where earlier restores have used the numbers next to these (storage/lineage.py).
    Repeating it is safe: it leaps once more.
    """
    recipients = session.connection().execute(
        select(inbox.c.recipient_id)
        .where(inbox.c.recipient_id > after)
        .order_by(inbox.c.recipient_id)
        .limit(BATCH)
        .with_for_update()
    )
    found = recipients.scalars().all()
    for recipient_id in found:
        _restore(session, recipient_id, leaps * LEAP)
    return (found[-1] if found else None), len(found)


def forget_streams(session: Session) -> None:
    """Drop what the backup says about open streams and rings: it was true in another time."""
    for table in (open_stream, node, notification):
        session.connection().execute(delete(table))


def _restore(session: Session, recipient_id: bytes, by: int) -> None:
    connection = session.connection()
    head = inbox.c.head + by
    # one column at a time: MySQL would let a later one see what an earlier one was set to
    connection.execute(_of(inbox, recipient_id).values(head=head, epoch=new_id()))
    connection.execute(_of(inbox, recipient_id).values(oldest_cursor=inbox.c.head))
    connection.execute(_of(ordering_key, recipient_id).values(fence=ordering_key.c.fence + by))
    connection.execute(
        _of(agent_inbox, recipient_id)
        .where(agent_inbox.c.state < Gate.COMPLETED)
        .values(claim_generation=agent_inbox.c.claim_generation + by)
    )
    first = scheduled_event.c.first_generation + by
    connection.execute(_of(scheduled_event, recipient_id).values(first_generation=first))
    # its holder is refused by the generation already; the timers then end the lease by their rules
    now = database_now(session)
    connection.execute(
        _of(agent_inbox, recipient_id)
        .where(agent_inbox.c.state == Gate.CLAIMED)
        .values(claim_expires_at=now, due_at=now)
    )


def _of(table: Table, recipient_id: bytes) -> Update:
    return update(table).where(table.c.recipient_id == recipient_id)


# MERGED restante/identity/restored
# After a restored backup: what is good once may have been used in the lost time, so it is good no more.
#
# Logins end with their refresh tokens, sessions end, links and codes that wait are spent: a login that was
# revoked or rotated since the backup would be back, and whoever holds its old token with it (contract
# section 8, `db restored`). Nonces need no row: what was signed before is refused (signing_keys.py).


@dataclass(frozen=True, slots=True)
class Ended:
    """How many logins of devices and sessions of operators there were."""

    logins: int
    sessions: int


def end_logins(session: Session) -> Ended:
    """End what stands for somebody who has proved who he is. Secrets and registered keys stay good.

    Repeating it is safe: it ends what has begun since, too.
    """
    connection, now = session.connection(), database_now(session)
    ended = connection.execute(
        update(credential)
        .where(credential.c.kind == DEVICE, credential.c.revoked_at.is_(None))
        .values(revoked_at=now)
    )
    connection.execute(
        update(refresh_token).where(refresh_token.c.used_at.is_(None)).values(used_at=now)
    )
    connection.execute(
        update(sign_in_link).where(sign_in_link.c.used_at.is_(None)).values(used_at=now)
    )
    sessions = connection.execute(delete(operator_session)).rowcount
    for table in (oidc_transaction, device_authorization, subscribe_ticket):
        connection.execute(delete(table))
    return Ended(ended.rowcount, sessions)


# MERGED restante/coordination/restored
# After a restored backup: no version and no post's number of the lost time may be given out again.
#
# Every agent's memory goes on far beyond what the lost time can have reached, and forgets nothing:
# who asks after a revision of before is told to fetch the state (contract section 8, `db restored`).
# Rooms go on as far: who has read posts that are lost would pass over new ones with their numbers.
# How far goes by the clock, so that one backup restored twice goes on from two places.

WRITES_PER_SECOND = 1_024
"""More than any agent's memory or room is, so that the line is never reached; it stays below 2^53."""


def restore_memory(session: Session, after: bytes) -> bytes | None:
    """Move the memory of the next agents by id on → the last of them (None: no more).

    Also of agents that have none in the backup: in the lost time they may have had. Repeating it is
    safe: it leaps once more.
    """
    connection, least = session.connection(), _least(session)
    agents = connection.execute(
        select(inbox.c.recipient_id, inbox.c.tenant_id)
        .where(inbox.c.recipient_id > after)
        .order_by(inbox.c.recipient_id)
        .limit(BATCH)
    ).all()
    for agent in agents:
        at = connection.execute(
            select(agent_memory.c.memory_revision)
            .where(agent_memory.c.agent_id == agent.recipient_id)
            .with_for_update()
        ).scalar()
        if at is None:
            row = {"agent_id": agent.recipient_id, "tenant_id": agent.tenant_id}
            told = {"memory_revision": least, "oldest_revision": least}
            connection.execute(insert(agent_memory), row | told)
            continue
        # a clock that was far ahead and is not any more must not lead back
        leap = least - at if least > at else LEAP
        connection.execute(
            update(agent_memory)
            .where(agent_memory.c.agent_id == agent.recipient_id)
            .values(memory_revision=at + leap, oldest_revision=at + leap)
        )
        connection.execute(
            update(memory_entry)
            .where(memory_entry.c.agent_id == agent.recipient_id)
            .values(revision=memory_entry.c.revision + leap)
        )
    return agents[-1].recipient_id if agents else None


def restore_rooms(session: Session) -> None:
    """Have the posts of all rooms numbered on from there. Repeating it is safe: it leaps once more."""
    least = _least(session)
    leapt = case((room.c.last_number < least, least), else_=room.c.last_number + LEAP)
    session.connection().execute(update(room).values(last_number=leapt))


def _least(session: Session) -> int:
    seconds = (database_now(session) - datetime(1970, 1, 1)) // timedelta(seconds=1)
    return seconds * WRITES_PER_SECOND
