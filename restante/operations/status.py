"""Report the state of an installation: its processes, its maintenance backlog and its database.

The reports are for platform admins and contain no tenant data.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime

from sqlalchemy import Table, func, select
from sqlalchemy.orm import Session

from restante.callbacks.delivery.scheduler import list_ready
from restante.inbox.state.timers import oldest_due
from restante.lifecycle import State
from restante.models.bulk import BulkJob
from restante.models.callbacks import Callback, CallbackMode
from restante.models.coordination import Assignment
from restante.models.members import Member
from restante.models.notifications import Node, OpenStream
from restante.models.schedules import Schedule
from restante.models.types import not_null
from restante.notifications.registry import NODE_TIMEOUT
from restante.permissions.roles import Permission, require
from restante.reporting.inboxes.findings import iter_batches
from restante.reporting.stats.depths import measure_depths
from restante.reporting.stats.samples import find_last_slot
from restante.storage.clock import database_now
from restante.storage.diagnostics import ServerReport, check_connection
from restante.storage.migrate import revision_through
from restante.storage.tenant_status import not_suspended


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """A process that serves streams."""

    node_id: str
    seen_at: datetime
    streams: int
    gone: bool


@dataclass(frozen=True, slots=True)
class SystemStatus:
    """The state of the processes and of background maintenance.

    Attributes:
        due: Pairs of a kind of work and the time since its oldest item is due, or None if none is.
        sampled_at: The time of the last statistics sample.
    """

    nodes: Sequence[NodeStatus]
    due: Sequence[tuple[str, datetime | None]]
    sampled_at: datetime | None


def load_system_status(session: Session, member: Member) -> SystemStatus:
    """Return the current system status, or raise PermissionDenied."""
    require(member.role, Permission.TENANTS_READ)
    now = database_now(session)
    nodes = session.execute(
        select(Node.node_id, Node.seen_at, func.count(OpenStream.stream_id).label("streams"))
        .outerjoin(OpenStream, OpenStream.node_id == Node.node_id)
        .group_by(Node.node_id, Node.seen_at)
        .order_by(Node.seen_at.desc())
    )
    sampled_at = find_last_slot(session)
    return SystemStatus(
        [
            NodeStatus(
                row.node_id.hex(), row.seen_at, row.streams, row.seen_at < now - NODE_TIMEOUT
            )
            for row in nodes
        ],
        [
            ("Leases, delays, expiries and scheduled events", oldest_due(session)),
            ("Bulk jobs, such as redrives", _oldest_due_at(session, BulkJob.__table__, now)),
            ("Unread assignments", _oldest_due_at(session, Assignment.__table__, now)),
            ("Schedules", _oldest_due_at(session, Schedule.__table__, now)),
            ("Callbacks", _find_oldest_unsent(session, now)),
        ],
        sampled_at,
    )


def database_report(session: Session, member: Member) -> tuple[ServerReport, str | None]:
    """Return the database server's diagnostics and the schema revision, or raise PermissionDenied."""
    require(member.role, Permission.TENANTS_READ)
    connection = session.connection()
    return check_connection(connection), revision_through(connection)


def _oldest_due_at(session: Session, table: Table, now: datetime) -> datetime | None:
    query = select(table.c.due_at).where(table.c.due_at <= now).order_by(table.c.due_at).limit(1)
    due_at: datetime | None = session.scalar(query)
    return due_at


def _find_oldest_unsent(session: Session, now: datetime) -> datetime | None:
    """Return since when a callback has had something to send, and no dispatcher has taken it.

    An idle callback stays due, so its `due_at` alone says nothing. A reminder is not counted.
    """
    due = session.scalars(select(Callback).where(Callback.due_at <= now, not_suspended(Callback)))
    ready, _ = list_ready(session, due.all(), now)
    groups = {
        depth.recipient_id: depth.pending_groups
        for ids in iter_batches({each.hook.agent_id for each in ready})
        for depth in measure_depths(session, b"", ids)[0]
    }
    times = list[datetime]()
    for hook, project_ids, head in ready:
        due_at = not_null(hook.due_at)
        if hook.is_paused:
            times.append(due_at)
        elif hook.mode is CallbackMode.DELIVER or head != hook.notified_cursor:
            times += [
                max(due_at, group.oldest_at)
                for group in groups.get(hook.agent_id, ())
                if group.state == State.CLAIMABLE and group.project_id in project_ids
            ]
    return min(times, default=None)
