"""Stop or release what a client leaves behind when it is disabled or removed."""

from __future__ import annotations

from sqlalchemy import delete, exists, insert, select, update

from restante.accounts.operators import Administrator
from restante.audit.entries import Action
from restante.lifecycle import RECIPIENT_REMOVED
from restante.session import Session
from restante.storage.clock import database_now
from restante.storage.ids import Prefix, encode_id, new_id
from restante.storage.tables.auth import signing_key
from restante.storage.tables.coordination import room, room_member, room_post
from restante.storage.tables.inbox import inbox
from restante.storage.tables.quarantine import triage_job
from restante.storage.tables.schedules import schedule
from restante.storage.tables.webhooks import callback, callback_secret
from restante.storage.transaction import InboxLocked, holds_turn

CREATOR_INACTIVE = (
    "The schedule's creator was disabled or removed, or is a member who is no longer an admin. To "
    "keep the schedule, restore the creator's access and resume it. Otherwise, delete it."
)


def pause_schedules(session: Session, admin: Administrator, creator: str) -> None:
    """Pause and audit the running schedules of the client with this public id.

    A schedule outlives the credential that created it, which may have been stolen.
    """
    running = (schedule.c.created_by == creator, schedule.c.next_at.is_not(None))
    ids = session.scalars(select(schedule.c.schedule_id).where(*running).with_for_update()).all()
    session.execute(
        update(schedule)
        .where(*running)
        .values(next_at=None, due_at=None, paused_reason=CREATOR_INACTIVE, delayed_reason=None)
    )
    for schedule_id in ids:
        target = encode_id(Prefix.SCHEDULE, schedule_id)
        admin.record(session, Action.SCHEDULE_PAUSE, target, reason=CREATOR_INACTIVE)


def close_inbox(session: Session, admin: Administrator, agent_id: bytes) -> None:
    """Close a removed agent's inbox, and start the job that cancels its events, if it ever had any.

    The update waits for concurrent publishers, so the job finds their events. `quarantine.runner`
    runs the job.
    """
    actor = admin.audit.actor
    lock = select(inbox.c.recipient_id).filter_by(recipient_id=agent_id).with_for_update
    if holds_turn(session) and not session.scalar(lock(skip_locked=True)):
        raise InboxLocked(agent_id, lambda retry: retry.scalar(lock()))
    session.execute(update(inbox).filter_by(recipient_id=agent_id).values(closed=True))
    used = select(inbox.c.head + inbox.c.scheduled_total).where(inbox.c.recipient_id == agent_id)
    if session.scalar(used):
        now = database_now(session)
        job = insert(triage_job).values(
            job_id=new_id(),
            tenant_id=admin.tenant_id,
            agent_id=agent_id,
            action="cancel",
            state="running",
            reason=RECIPIENT_REMOVED,
            actor_kind=actor.kind,
            actor_id=actor.id,
            created_at=now,
            due_at=now,
        )
        session.execute(job)


def retire_webhooks_and_keys(session: Session, client_id: bytes) -> None:
    """Remove a removed client's webhooks and revoke its signing keys, so that they are pruned."""
    now = database_now(session)
    keys = update(signing_key).filter_by(principal_id=client_id, revoked_at=None)
    session.execute(keys.values(revoked_at=now))
    webhooks = select(callback.c.callback_id).filter_by(agent_id=client_id, removed_at=None)
    for callback_id in sorted(session.scalars(webhooks)):
        session.execute(
            update(callback)
            .filter_by(callback_id=callback_id)
            .values(status="removed", changed_at=now, removed_at=now)
            .values(due_at=None, challenge_due_at=None, challenge_id=None)
            .values(lease_generation=callback.c.lease_generation + 1)
        )
        session.execute(delete(callback_secret).filter_by(callback_id=callback_id))


def release_rooms(session: Session, tenant_id: bytes, client_id: bytes, public_id: str) -> None:
    """Take a removed client out of its rooms, so that they do not count towards the cap forever.

    Its own rooms are deleted at once if they have no members and no posts. Retention deletes the
    other rooms that are left without members.
    """
    is_own, is_member = room.c.created_by == public_id, room_member.c.agent_id == client_id
    has_members = exists().where(room_member.c.room_id == room.c.room_id)
    has_posts = exists().where(room_post.c.room_id == room.c.room_id)
    rooms = select(room.c.room_id)
    found = rooms.where(room.c.tenant_id == tenant_id, is_own | has_members.where(is_member))
    is_affected = room.c.room_id.in_(session.scalars(found).all())
    session.execute(rooms.where(is_affected).with_for_update())
    session.execute(delete(room_member).where(is_member))
    session.execute(delete(room).where(is_affected, is_own, ~has_members, ~has_posts))
    session.execute(
        update(room)
        .where(is_affected, ~has_members, room.c.empty_since.is_(None))
        .values(empty_since=database_now(session))
    )
