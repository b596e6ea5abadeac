"""Pause the schedules of a client that is disabled or removed."""

from __future__ import annotations

from sqlalchemy import select, update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.ids import Prefix, encode_id
from restante.models.schedules import Schedule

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
