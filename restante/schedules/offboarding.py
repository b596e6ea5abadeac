"""Pause the schedules that cannot go on when a client is disabled or removed."""

from __future__ import annotations

from sqlalchemy import ColumnElement, String, cast, select, update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action
from restante.ids import Prefix, encode_id
from restante.models.accounts import Client
from restante.models.schedules import Schedule
from restante.schedules.template import names_agent
from restante.storage.text import contains_text

CREATOR_INACTIVE = (
    "The schedule's creator was disabled or removed, or is a member who is no longer an admin. To "
    "keep the schedule, restore the creator's access and resume it. Otherwise, delete it."
)


def pause_schedules(session: Session, admin: AdminCaller, creator: str) -> None:
    """Pause and audit the running schedules of the client with this public id.

    A schedule outlives the credential that created it, which may have been stolen.
    """
    _pause(session, admin, Schedule.created_by == creator, CREATOR_INACTIVE)


def pause_schedules_to(session: Session, admin: AdminCaller, agent: Client) -> None:
    """Pause and audit the running schedules whose events go to an agent that is being removed."""
    ids = [schedule.id for schedule in list_dependent_schedules(session, agent)]
    reason = (
        f"The schedule sends to the agent {agent.name}, which was removed. Delete the schedule, "
        "and create a new one without that agent."
    )
    if ids:
        _pause(session, admin, Schedule.schedule_id.in_(ids), reason)


def list_dependent_schedules(session: Session, agent: Client) -> list[Schedule]:
    """Return the schedules that an agent has created, or that send their events or replies to it."""
    may_name_it = contains_text(cast(Schedule.event_fields, String), agent.id.hex())
    is_creator = Schedule.created_by == agent.public_id
    query = select(Schedule, Schedule.event_fields).where(Schedule.tenant_id == agent.tenant_id)
    found = session.execute(query.where(is_creator | may_name_it).order_by(Schedule.schedule_id))
    return [
        schedule
        for schedule, event_fields in found
        if schedule.created_by == agent.public_id or names_agent(event_fields, agent.id)
    ]


def _pause(session: Session, admin: AdminCaller, which: ColumnElement[bool], reason: str) -> None:
    running = (which, Schedule.next_at.is_not(None))
    ids = session.scalars(select(Schedule.schedule_id).where(*running).with_for_update()).all()
    session.execute(
        update(Schedule)
        .where(*running)
        .values(next_at=None, due_at=None, paused_reason=reason, delayed_reason=None)
    )
    for schedule_id in ids:
        target = encode_id(Prefix.SCHEDULE, schedule_id)
        admin.record(session, Action.SCHEDULE_PAUSE, target, reason=reason)
