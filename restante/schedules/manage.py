"""Create, list, update, pause, resume and delete schedules.

An operator sees all of the tenant's schedules, and a tenant admin can create and change them.

An agent or service sees those that it created, if its token may read or publish in the schedule's
project. If it has lost the grant to publish there, any of its tokens will do, so that it can find
out why the schedule paused and delete it. For any other change, its token must be allowed to
publish in the project. All other callers get NotFound.
"""

from __future__ import annotations

import hmac
from contextlib import suppress
from datetime import timedelta
from typing import Any

from sqlalchemy import Select, select
from sqlalchemy.orm import Session, contains_eager
from sqlalchemy.orm.attributes import set_attribute

from restante.accounts import caps
from restante.accounts.admin import AdminCaller
from restante.accounts.clients import get_client
from restante.accounts.grants import list_publishable_projects
from restante.accounts.redaction import RedactedJson
from restante.accounts.tenants import load_redacted_paths
from restante.audit.chain import record
from restante.audit.entries import Action, AuditContext
from restante.crypto import derive_key
from restante.errors import NotFound, ScheduleExists, Unauthenticated
from restante.ids import Prefix, decode_id, encode_id, new_id
from restante.inbox.events.publication import Publication
from restante.inbox.publishing.library import producer_of
from restante.inbox.publishing.members import build_producer
from restante.inbox.publishing.publish import prepare_batch
from restante.members.accounts import get_member
from restante.models.accounts import ClientStatus, PrincipalKind, Project
from restante.models.schedules import Schedule
from restante.permissions.principal import Principal
from restante.permissions.roles import Permission, role_allows
from restante.permissions.scopes import ScopeAction, TenantScope
from restante.schedules.cron import parse_recurrence
from restante.schedules.template import load_template, store_template
from restante.storage.clock import database_now
from restante.storage.loading import fetch_one, take_turns
from restante.storage.pagination import Page, fetch_page
from restante.storage.transaction import retry_on_duplicate

Caller = Principal | AdminCaller

_NOT_VISIBLE = (
    "You have no schedule with this name or ID. Only its creator can see a schedule, with a token "
    "for the schedule's project. A tenant admin can see all of the tenant's schedules."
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
    **settings: Any,
) -> Schedule:
    """Create a schedule. `settings` are other attributes of `Schedule`, such as `coalesce`.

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
    if existing := _find_id_by_name(session, creator, name):
        public_id = encode_id(Prefix.SCHEDULE, existing)
        raise ScheduleExists(
            f"You already have a schedule named {name!r}. To change it, call schedules.put, run "
            f"`restante-agent schedule update` or send PATCH /api/v1/schedules/{public_id}.",
            schedule_id=public_id,
        )
    caps.SCHEDULES.reserve(session, creator.tenant_id, Schedule.__table__)
    if creator.kind is not PrincipalKind.MEMBER:
        _lock_active_creator(session, creator)
    schedule = Schedule(
        schedule_id=new_id(),
        tenant_id=creator.tenant_id,
        project_id=creator.projects[publication.project].id,
        created_by=creator.public_id,
        created_at=now,
        name=name,
        cron=recurrence.cron,
        timezone=recurrence.timezone,
        **settings,
    )
    schedule.restart_at(next_at)
    store_template(schedule, publication)
    session.add(schedule)
    with retry_on_duplicate():
        session.flush()
    _record(session, audit, Action.SCHEDULE_CREATE, schedule, _describe_time(schedule))
    return schedule


def declare_schedule(
    session: Session,
    creator: Principal,
    audit: AuditContext,
    publication: Publication,
    *,
    name: str,
    cron: str,
    timezone: str,
    coalesce: bool,
) -> tuple[Schedule, bool]:
    """Create the creator's schedule with this name, or update it. Also return whether it is new.

    An unchanged declaration writes nothing. The errors are those of `create_schedule`, except for
    ScheduleExists.
    """
    settings: dict[str, Any] = {"cron": cron, "timezone": timezone, "coalesces": coalesce}
    with suppress(ScheduleExists):
        created = create_schedule(session, creator, audit, publication, name=name, **settings)
        return get_schedule(session, creator, created.id), True
    schedule = lock_schedule(session, creator, _find_id_by_name(session, creator, name))
    recurrence, _ = parse_recurrence(cron, timezone, database_now(session))
    is_unchanged = (
        (schedule.cron, schedule.timezone) == (recurrence.cron, recurrence.timezone)
        and schedule.coalesce == coalesce
        and load_publication(session, schedule) == publication
    )
    if not is_unchanged:
        schedule = update_schedule(
            session, creator, audit, schedule.id, publication=publication, **settings
        )
    return schedule, False


def find_schedule_id(session: Session, creator: Principal, reference: str) -> bytes | None:
    """Return the id for a public id or for the name of one of the creator's schedules, or None."""
    return decode_id(Prefix.SCHEDULE, reference) or _find_id_by_name(session, creator, reference)


def _find_id_by_name(session: Session, creator: Principal, name: str) -> bytes | None:
    query = select(Schedule.schedule_id).filter_by(created_by=creator.public_id, name=name)
    return session.scalar(query)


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
    query = _select_schedules(session, caller).where(Schedule.schedule_id == schedule_id)
    if (schedule := session.scalar(query)) is None:
        raise NotFound(_NOT_VISIBLE if isinstance(caller, Principal) else None)
    return schedule


def load_publication(session: Session, schedule: Schedule) -> Publication:
    """Return the publication of a schedule from `get_schedule`. The payload is not redacted."""
    query = select(
        Schedule.event_type,
        Schedule.event_fields,
        Schedule.payload,
    )
    return load_template(fetch_one(session, query.where(Schedule.schedule_id == schedule.id)))


def load_event_version(session: Session, schedule: Schedule, secret_key: str) -> str:
    """Return a text that changes whenever the event of a schedule from `get_schedule` does.

    The hash has a key, so that nobody can use it to guess a redacted value.
    """
    query = select(Schedule.event_fields, Schedule.payload)
    row = fetch_one(session, query.where(Schedule.schedule_id == schedule.id))
    content = b"%b%d%b%b" % (schedule.id, schedule.coalesces, row.event_fields, row.payload)
    return hmac.digest(derive_key(secret_key, "schedule versions"), content, "sha256")[:8].hex()


def list_schedules(
    session: Session, caller: Caller, *, limit: int, token: str | None = None
) -> Page[Schedule]:
    """Return a page of the schedules that the caller may see, oldest first."""
    reader = caller.public_id if isinstance(caller, Principal) else caller.tenant_id.hex()
    list_key = ("schedules", reader)
    query = _select_schedules(session, caller)
    page = fetch_page(session, query, list_key, by=Schedule.schedule_id, limit=limit, token=token)
    return page.map(lambda row: row[0])


def list_self_paused(session: Session, caller: Caller, *, limit: int) -> list[Schedule]:
    """Return up to `limit` schedules that paused themselves, each creator's oldest first."""
    query = _select_schedules(session, caller).where(
        Schedule.next_at.is_(None),
        Schedule.paused_reason.is_not(None),
    )
    order = take_turns(Schedule.created_by, Schedule.schedule_id)
    return list(session.scalars(query.order_by(*order).limit(limit)))


def lock_schedule(session: Session, caller: Caller, schedule_id: bytes | None) -> Schedule:
    """Lock and return a schedule that the caller may change. Raises NotFound."""
    schedule = _get_for_change(session, caller, schedule_id)
    if isinstance(caller, Principal):
        _lock_active_creator(session, caller)
    _lock_row(session, schedule)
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
    **settings: Any,
) -> Schedule:
    """Change the given parts of a schedule, with the checks of `create_schedule`, and return it.

    A paused schedule stays paused, and an occurrence that is already due is still published. Only
    the creator can replace the publication, because it is the sender of the events.
    """
    schedule = lock_schedule(session, caller, schedule_id)
    now = database_now(session)
    recurrence, _ = parse_recurrence(
        schedule.cron if cron is None else cron,
        schedule.timezone if timezone is None else timezone,
        now,
    )
    if publication is not None:
        if not isinstance(caller, Principal):
            raise TypeError("Only the creator of a schedule can replace its publication.")
        prepare_batch(session, caller, [publication])
        store_template(schedule, publication)
        schedule.project_id = caller.projects[publication.project].id
    schedule.cron, schedule.timezone = recurrence.cron, recurrence.timezone
    for name, value in settings.items():
        set_attribute(schedule, name, value)  # Unlike setattr, this rejects an unknown name.
    next_at = schedule.next_at
    if next_at is not None and next_at > now:
        next_at = recurrence.find_unpublished(now, schedule.last_published_at)
    if next_at != schedule.next_at:
        schedule.next_at = schedule.due_at = next_at
    elif schedule.due_at is not None:
        # One of the times must differ, so that a job that has read the old row rolls back.
        schedule.due_at += timedelta(microseconds=1)
    session.flush()
    details = _describe_time(schedule) + (", event replaced" if publication else "")
    _record(session, audit, Action.SCHEDULE_UPDATE, schedule, details)
    return get_schedule(session, caller, schedule_id)


def pause_schedule(
    session: Session, caller: Caller, audit: AuditContext, schedule_id: bytes | None
) -> Schedule:
    """Pause a schedule and return it. A paused schedule stays as it is. Raises NotFound."""
    _lock_row(session, _get_for_change(session, caller, schedule_id))
    schedule = get_schedule(session, caller, schedule_id)
    if not schedule.paused:
        schedule.restart_at(None)
        session.flush()
        _record(session, audit, Action.SCHEDULE_PAUSE, schedule)
    return schedule


def resume_schedule(
    session: Session, caller: Caller, audit: AuditContext, schedule_id: bytes | None
) -> Schedule:
    """Resume a schedule from now on and return it. A running one stays as it is. Raises NotFound.

    If the cause of a `paused_reason` remains, the schedule pauses again at its next occurrence.
    """
    schedule = lock_schedule(session, caller, schedule_id)
    now = database_now(session)
    recurrence, _ = parse_recurrence(schedule.cron, schedule.timezone, now)
    if schedule.paused:
        schedule.restart_at(recurrence.find_unpublished(now, schedule.last_published_at))
        session.flush()
        _record(session, audit, Action.SCHEDULE_RESUME, schedule)
    return schedule


def delete_schedule(
    session: Session, caller: Caller, audit: AuditContext, schedule_id: bytes | None
) -> Schedule:
    """Delete a schedule and return it. The events that it published remain. Raises NotFound."""
    schedule = _get_for_change(session, caller, schedule_id, allow_lost_grant=True)
    _lock_row(session, schedule)
    session.delete(schedule)
    session.flush()
    _record(session, audit, Action.SCHEDULE_DELETE, schedule)
    return schedule


def read_schedule_payload(
    session: Session, admin: AdminCaller, schedule_id: bytes | None
) -> RedactedJson:
    """Return the redacted payload, and audit the read. Raises NotFound."""
    admin.require(Permission.EVENTS_READ)
    schedule = get_schedule(session, admin, schedule_id)
    rules = load_redacted_paths(session, admin)
    payload = RedactedJson(load_publication(session, schedule).payload, rules)
    admin.record(session, Action.PAYLOAD_READ, schedule.public_id)
    return payload


def _record(
    session: Session, audit: AuditContext, action: Action, schedule: Schedule, details: str = ""
) -> None:
    reason = schedule.name + details
    record(session, schedule.tenant_id, audit, action, schedule.public_id, reason=reason)


def _describe_time(schedule: Schedule) -> str:
    return f": {schedule.cron} ({schedule.timezone})"


def _lock_row(session: Session, schedule: Schedule) -> None:
    """Lock the schedule but not its project. Raises NotFound if it has just been deleted."""
    query = select(Schedule.name).where(Schedule.schedule_id == schedule.id)
    fetch_one(session, query.with_for_update())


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
    schedule = get_schedule(session, caller, schedule_id)
    if isinstance(caller, Principal) and (
        not allow_lost_grant or schedule.project.slug in list_publishable_projects(session, caller)
    ):
        caller.require(ScopeAction.PUBLISH, schedule.project.slug)
    return schedule


def _select_schedules(session: Session, caller: Caller) -> Select[Schedule]:
    # With an inner join, MySQL can start at the project and read all of its schedules.
    query = select(Schedule).outerjoin(Schedule.project).options(contains_eager(Schedule.project))
    if isinstance(caller, AdminCaller):
        caller.require(Permission.SCHEDULES_READ)
        return query.where(Schedule.tenant_id == caller.tenant_id)
    own = query.where(Schedule.created_by == caller.public_id)
    if caller.has(TenantScope.EVENTS_READ):
        return own
    actions = (ScopeAction.PUBLISH, ScopeAction.READ)
    in_token = {p.slug for action in actions for p in caller.allowed_projects(action)}
    left_out = set(list_publishable_projects(session, caller)) - in_token
    return own.where(Project.slug.not_in(sorted(left_out)))
