"""Stop or release what a client leaves behind when it is disabled or removed."""

from __future__ import annotations

from sqlalchemy import delete, exists, insert, select, update
from sqlalchemy.orm import Session

from restante.accounts.members import AdminCaller
from restante.audit.entries import Action
from restante.ids import Prefix, encode_id, new_id
from restante.lifecycle import RECIPIENT_REMOVED
from restante.models.auth import SigningKey
from restante.models.bulk import BulkJob
from restante.models.callbacks import Callback, CallbackSecret
from restante.models.coordination import Room, RoomMember, RoomPost
from restante.models.inbox import Inbox
from restante.models.schedules import Schedule
from restante.storage.clock import database_now
from restante.storage.transaction import InboxLocked, holds_permit

CREATOR_INACTIVE = (
    "The schedule's creator was disabled or removed, or is a member who is no longer an admin. To "
    "keep the schedule, restore the creator's access and resume it. Otherwise, delete it."
)


def pause_schedules(session: Session, admin: AdminCaller, creator: str) -> None:
    """Pause and audit the running schedules of the client with this public id.

    A schedule outlives the credential that created it, which may have been stolen.
    """
    running = (Schedule.created_by == creator, Schedule.next_at.is_not(None))
    ids = session.scalars(select(Schedule.schedule_id).where(*running).with_for_update()).all()
    session.execute(
        update(Schedule)
        .where(*running)
        .values(next_at=None, due_at=None, paused_reason=CREATOR_INACTIVE, delayed_reason=None)
    )
    for schedule_id in ids:
        target = encode_id(Prefix.SCHEDULE, schedule_id)
        admin.record(session, Action.SCHEDULE_PAUSE, target, reason=CREATOR_INACTIVE)


def close_inbox(session: Session, admin: AdminCaller, agent_id: bytes) -> None:
    """Close a removed agent's inbox, and start the job that cancels its events, if it ever had any.

    The update waits for concurrent publishers, so the job finds their events. `quarantine.runner`
    runs the job.
    """
    actor = admin.audit.actor
    lock = select(Inbox.recipient_id).filter_by(recipient_id=agent_id).with_for_update
    if holds_permit(session) and not session.scalar(lock(skip_locked=True)):
        raise InboxLocked(agent_id, lambda retry: retry.scalar(lock()))
    session.execute(update(Inbox).filter_by(recipient_id=agent_id).values(closed=True))
    used = select(Inbox.head + Inbox.scheduled_total).where(Inbox.recipient_id == agent_id)
    if session.scalar(used):
        now = database_now(session)
        job = insert(BulkJob).values(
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
    keys = update(SigningKey).filter_by(principal_id=client_id, revoked_at=None)
    session.execute(keys.values(revoked_at=now))
    webhooks = select(Callback.callback_id).filter_by(agent_id=client_id, removed_at=None)
    for callback_id in sorted(session.scalars(webhooks)):
        session.execute(
            update(Callback)
            .filter_by(callback_id=callback_id)
            .values(status="removed", changed_at=now, removed_at=now)
            .values(due_at=None, challenge_due_at=None, challenge_id=None)
            .values(lease_generation=Callback.lease_generation + 1)
        )
        session.execute(delete(CallbackSecret).filter_by(callback_id=callback_id))


def release_rooms(session: Session, tenant_id: bytes, client_id: bytes, public_id: str) -> None:
    """Take a removed client out of its rooms, so that they do not count towards the cap forever.

    Its own rooms are deleted at once if they have no members and no posts. Retention deletes the
    other rooms that are left without members.
    """
    is_own, is_member = Room.created_by == public_id, RoomMember.agent_id == client_id
    has_members = exists().where(RoomMember.room_id == Room.room_id)
    has_posts = exists().where(RoomPost.room_id == Room.room_id)
    rooms = select(Room.room_id)
    found = rooms.where(Room.tenant_id == tenant_id, is_own | has_members.where(is_member))
    is_affected = Room.room_id.in_(session.scalars(found).all())
    session.execute(rooms.where(is_affected).with_for_update())
    session.execute(delete(RoomMember).where(is_member))
    session.execute(delete(Room).where(is_affected, is_own, ~has_members, ~has_posts))
    session.execute(
        update(Room)
        .where(is_affected, ~has_members, Room.empty_since.is_(None))
        .values(empty_since=database_now(session))
    )
