"""Create, list, update, pause, resume and delete schedules.

An operator sees all of the tenant's schedules, and a tenant admin can create and change them.

An agent or service sees those that it created, if its token may read or publish in the schedule's
project. If it has lost the grant to publish there, any of its tokens will do, so that it can find
out why the schedule paused and delete it. For any other change, its token must be allowed to
publish in the project. All other callers get NotFound.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any

from sqlalchemy import delete, insert, select, update
from sqlalchemy.orm import Session

from restante import models
from restante.accounts import caps
from restante.accounts.admin import AdminCaller
from restante.accounts.clients import get_client
from restante.accounts.grants import list_publishable_projects
from restante.accounts.redaction import RedactedJson
from restante.accounts.tenants import load_redacted_paths
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.errors import NotFound, ScheduleExists, Unauthenticated
from restante.ids import Prefix, PublicIdProperty, decode_id, encode_id, new_id
from restante.inbox.publishing.library import producer_of
from restante.inbox.publishing.members import build_producer
from restante.inbox.publishing.publication import Publication
from restante.inbox.publishing.publish import prepare_batch
from restante.members.accounts import get_member
from restante.models.accounts import ClientStatus, PrincipalKind, Project
from restante.models.types import AnySelect
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission, role_allows
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.schedules.cron import Recurrence, parse_recurrence
from restante.schedules.template import dump_template, load_template
from restante.storage.clock import database_now
from restante.storage.loading import RowLoader, change_rows, fetch_one
from restante.storage.pagination import Page, fetch_page
from restante.storage.transaction import retry_on_duplicate

Caller = Principal | AdminCaller

_NOT_VISIBLE = (
    "You have no schedule with this ID. Only its creator can see a schedule, with a token for the "
    "schedule's project. The console lists all of a tenant's schedules."
)


@dataclass(frozen=True, slots=True)
class Schedule:
    """A schedule without its publication. All times are naive UTC.

    Attributes:
        project: The project's slug.
        created_by: The public id of the agent, service or member that sends the events.
        next_at: The earliest occurrence that is not published yet, or None while paused.
        due_at: When the server next tries to publish that occurrence.
        paused_reason: Why the schedule paused itself. It is None if a caller paused it.
        delayed_reason: Why the occurrence at `next_at` could not be published yet.
    """

    id: bytes
    name: str
    cron: str
    timezone: str
    coalesce: bool
    project: str
    event_type: str
    created_by: str
    created_at: datetime
    next_at: datetime | None
    due_at: datetime | None
    last_published_at: datetime | None
    paused_reason: str | None
    delayed_reason: str | None

    public_id = PublicIdProperty(Prefix.SCHEDULE)

    @property
    def paused(self) -> bool:
        """Whether the schedule is paused."""
        return self.next_at is None

    def list_next_occurrences(self, count: int) -> list[datetime]:
        """Return up to `count` occurrences, starting with `next_at`. A paused schedule has none."""
        if self.next_at is None:
            return []
        return Recurrence(self.cron, self.timezone).list_from(self.next_at, count)


_SCHEDULES = RowLoader(
    Schedule,
    models.schedules.Schedule.__table__,
    coalesce=models.schedules.Schedule.coalesces,
    project=Project.slug,
)


def create_schedule(
    session: Session,
    creator: Principal,
    audit: AuditContext,
    publication: Publication,
    *,
    name: str,
    cron: str,
    timezone: str = "UTC",
    coalesce: bool = True,
) -> bytes:
    """Create a schedule and return its id.

    The publication passes all checks of `publish`, except that a recipient's inbox may be full.

    Raises:
        InsufficientScope: The creator may not publish in the project.
        RecipientRefused: A recipient or the `reply_to` agent is unknown or lacks the project.
        ValidationFailed: The expression, the time zone or the publication is invalid.
        ScheduleExists: The creator already has a schedule with this name.
        LimitReached: The tenant has reached its limit of schedules.
    """
    batch = prepare_batch(session, creator, [publication])
    now = batch.now
    recurrence, next_at = parse_recurrence(cron, timezone, now)
    namesake = select(models.schedules.Schedule.schedule_id).filter_by(
        created_by=creator.public_id, name=name
    )
    if existing := session.scalar(namesake):
        public_id = encode_id(Prefix.SCHEDULE, existing)
        raise ScheduleExists(
            f"You already have a schedule named {name!r}. To change it, run `restante-agent "
            f"schedule update` or send PATCH /api/v1/schedules/{public_id}.",
            schedule_id=public_id,
        )
    caps.SCHEDULES.reserve(session, creator.tenant_id, models.schedules.Schedule.__table__)
    if creator.kind is not PrincipalKind.MEMBER:
        _lock_active_creator(session, creator)
    schedule_id = new_id()
    row = {
        "schedule_id": schedule_id,
        "tenant_id": creator.tenant_id,
        "project_id": creator.projects[publication.project].id,
        "created_by": creator.public_id,
        "created_at": now,
        "name": name,
        "cron": recurrence.cron,
        "timezone": recurrence.timezone,
        "coalesces": coalesce,
        "next_at": next_at,
        "due_at": next_at,
        **dump_template(publication),
    }
    with retry_on_duplicate():
        session.execute(insert(models.schedules.Schedule), row)
    reason = f"{name}: {recurrence.cron} ({recurrence.timezone})"
    record_change(session, creator.tenant_id, audit, Action.SCHEDULE_CREATE, schedule_id, reason)
    return schedule_id


def load_creator(session: Session, public_id: str) -> Principal:
    """Return the sender of a schedule's events.

    Raises:
        NotFound: The creator is disabled or removed, or is a member whose role is too low.
    """
    if (member_id := decode_id(Prefix.MEMBER, public_id)) is None:
        return producer_of(session, public_id)
    member = get_member(session, member_id)
    is_allowed = role_allows(member.role, Permission.SCHEDULES_MANAGE)
    if member.tenant_id is None or member.is_locked_out or not is_allowed:
        raise NotFound
    return build_producer(session, member.tenant_id, public_id)


def get_schedule(session: Session, caller: Caller, schedule_id: bytes | None) -> Schedule:
    """Return a schedule. Raises NotFound if the caller may not see it."""
    query = _select_schedules(session, caller).where(
        models.schedules.Schedule.schedule_id == schedule_id
    )
    if (found := _SCHEDULES.first(session, query)) is None:
        raise NotFound(_NOT_VISIBLE if isinstance(caller, Principal) else None)
    return found


def load_publication(session: Session, found: Schedule) -> Publication:
    """Return the publication of a schedule from `get_schedule`. The payload is not redacted."""
    query = select(
        models.schedules.Schedule.event_type,
        models.schedules.Schedule.event_fields,
        models.schedules.Schedule.payload,
    )
    return load_template(
        fetch_one(session, query.where(models.schedules.Schedule.schedule_id == found.id))
    )


def list_schedules(
    session: Session, caller: Caller, *, limit: int, token: str | None = None
) -> Page[Schedule]:
    """Return a page of the schedules that the caller may see, oldest first."""
    reader = caller.public_id if isinstance(caller, Principal) else caller.tenant_id.hex()
    list_key = ("schedules", reader)
    query = _select_schedules(session, caller)
    page = fetch_page(
        session, query, list_key, by=models.schedules.Schedule.schedule_id, limit=limit, token=token
    )
    return page.map(_SCHEDULES.build)


def list_self_paused(session: Session, caller: Caller, *, limit: int) -> list[Schedule]:
    """Return up to `limit` schedules that paused themselves, oldest first."""
    query = _select_schedules(session, caller).where(
        models.schedules.Schedule.next_at.is_(None),
        models.schedules.Schedule.paused_reason.is_not(None),
    )
    return _SCHEDULES.all(
        session, query.order_by(models.schedules.Schedule.schedule_id).limit(limit)
    )


def lock_schedule(session: Session, caller: Caller, schedule_id: bytes | None) -> Schedule:
    """Lock and return a schedule that the caller may change. Raises NotFound."""
    found = _get_for_change(session, caller, schedule_id)
    if isinstance(caller, Principal):
        _lock_active_creator(session, caller)
    session.execute(
        select(models.schedules.Schedule.name).filter_by(schedule_id=found.id).with_for_update()
    )
    return _get_for_change(session, caller, schedule_id)


def update_schedule(
    session: Session,
    caller: Caller,
    audit: AuditContext,
    schedule_id: bytes | None,
    *,
    cron: str | None = None,
    timezone: str | None = None,
    publication: Publication | None = None,
) -> Schedule:
    """Change the given parts of a schedule, with the checks of `create_schedule`, and return it.

    A paused schedule stays paused, and an occurrence that is already due is still published. Only
    the creator can replace the publication, because it is the sender of the events.
    """
    found = lock_schedule(session, caller, schedule_id)
    now = database_now(session)
    recurrence, _ = parse_recurrence(
        found.cron if cron is None else cron, found.timezone if timezone is None else timezone, now
    )
    values: dict[str, Any] = {"cron": recurrence.cron, "timezone": recurrence.timezone}
    reason = f"{found.name}: {recurrence.cron} ({recurrence.timezone})"
    if publication is not None:
        if not isinstance(caller, Principal):
            raise TypeError("Only the creator of a schedule can replace its publication.")
        prepare_batch(session, caller, [publication])
        values.update(
            dump_template(publication), project_id=caller.projects[publication.project].id
        )
        reason += ", event replaced"
    if found.next_at is not None and found.next_at > now:
        next_at = recurrence.find_unpublished(now, found.last_published_at)
        values.update(next_at=next_at, due_at=next_at)
    if found.due_at is not None and values.get("next_at", found.next_at) == found.next_at:
        # One of the times must differ, so that a job that has read the old row rolls back.
        values["due_at"] = found.due_at + timedelta(microseconds=1)
    session.execute(
        update(models.schedules.Schedule).filter_by(schedule_id=found.id).values(values)
    )
    record_change(session, caller.tenant_id, audit, Action.SCHEDULE_UPDATE, found.id, reason)
    return get_schedule(session, caller, schedule_id)


def pause_schedule(
    session: Session, caller: Caller, audit: AuditContext, schedule_id: bytes | None
) -> Schedule:
    """Pause a schedule and return it. A paused schedule stays as it is. Raises NotFound."""
    found = _get_for_change(session, caller, schedule_id)
    if _set_next_at(session, found, None):
        record_change(session, caller.tenant_id, audit, Action.SCHEDULE_PAUSE, found.id, found.name)
    return get_schedule(session, caller, schedule_id)


def resume_schedule(
    session: Session, caller: Caller, audit: AuditContext, schedule_id: bytes | None
) -> Schedule:
    """Resume a schedule from now on and return it. A running one stays as it is. Raises NotFound.

    If the cause of a `paused_reason` remains, the schedule pauses again at its next occurrence.
    """
    found = lock_schedule(session, caller, schedule_id)
    now = database_now(session)
    recurrence, _ = parse_recurrence(found.cron, found.timezone, now)
    next_at = recurrence.find_unpublished(now, found.last_published_at)
    if _set_next_at(session, found, next_at):
        record_change(
            session, caller.tenant_id, audit, Action.SCHEDULE_RESUME, found.id, found.name
        )
    return get_schedule(session, caller, schedule_id)


def delete_schedule(
    session: Session, caller: Caller, audit: AuditContext, schedule_id: bytes | None
) -> Schedule:
    """Delete a schedule and return it. The events that it published remain. Raises NotFound."""
    found = _get_for_change(session, caller, schedule_id, allow_lost_grant=True)
    statement = delete(models.schedules.Schedule).where(
        models.schedules.Schedule.schedule_id == found.id
    )
    if not change_rows(session, statement):
        raise NotFound
    record_change(session, caller.tenant_id, audit, Action.SCHEDULE_DELETE, found.id, found.name)
    return found


def record_change(
    session: Session,
    tenant_id: bytes,
    audit: AuditContext,
    action: Action,
    schedule_id: bytes,
    reason: str,
) -> None:
    """Add a change of a schedule to the tenant's audit log."""
    target = encode_id(Prefix.SCHEDULE, schedule_id)
    record(session, tenant_id, audit, action, target, reason=reason)


def read_schedule_payload(
    session: Session, admin: AdminCaller, schedule_id: bytes | None
) -> RedactedJson:
    """Return the redacted payload, and audit the read. Raises NotFound."""
    admin.require(Permission.EVENTS_READ)
    found = get_schedule(session, admin, schedule_id)
    rules = load_redacted_paths(session, admin)
    payload = RedactedJson(load_publication(session, found).payload, rules)
    admin.record(session, Action.PAYLOAD_READ, found.public_id)
    return payload


def _lock_active_creator(session: Session, creator: Principal) -> None:
    """Keep the creator from being disabled until the commit, so that no schedule escapes the pause."""
    client = get_client(session, creator.tenant_id, creator.kind, creator.public_id, locked=True)
    if client.status is not ClientStatus.ACTIVE:
        raise Unauthenticated("principal_gone", presented=True, bearer=creator.public_id)


def _get_for_change(
    session: Session, caller: Caller, schedule_id: bytes | None, *, allow_lost_grant: bool = False
) -> Schedule:
    if isinstance(caller, AdminCaller):
        caller.require(Permission.SCHEDULES_MANAGE)
    found = get_schedule(session, caller, schedule_id)
    if isinstance(caller, Principal) and (
        not allow_lost_grant or found.project in list_publishable_projects(session, caller)
    ):
        caller.require(ScopeAction.PUBLISH, found.project)
    return found


def _set_next_at(session: Session, found: Schedule, next_at: datetime | None) -> bool:
    """Pause or resume a schedule. Return False if it is in that state already."""
    is_paused = models.schedules.Schedule.next_at.is_(None)
    statement = (
        update(models.schedules.Schedule)
        .where(
            models.schedules.Schedule.schedule_id == found.id,
            ~is_paused if next_at is None else is_paused,
        )
        .values(next_at=next_at, due_at=next_at, paused_reason=None, delayed_reason=None)
    )
    return bool(change_rows(session, statement))


def _select_schedules(session: Session, caller: Caller) -> AnySelect:
    query = _SCHEDULES.select().join(
        Project, Project.project_id == models.schedules.Schedule.project_id
    )
    if isinstance(caller, AdminCaller):
        caller.require(Permission.SCHEDULES_READ)
        return query.where(models.schedules.Schedule.tenant_id == caller.tenant_id)
    own = query.where(models.schedules.Schedule.created_by == caller.public_id)
    if caller.has(TenantScope.EVENTS_READ):
        return own
    in_token = caller.allowed_projects(ScopeAction.PUBLISH) + caller.allowed_projects(
        ScopeAction.READ
    )
    left_out = set(list_publishable_projects(session, caller)) - {p.slug for p in in_token}
    return own.where(Project.slug.not_in(sorted(left_out)))
