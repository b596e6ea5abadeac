"""Create, preview, list and cancel bulk jobs, which act on many events.

A job covers only the events that it selected when it was created, and `runner` executes it. The
exceptions are the jobs that cancel a removed agent's events or erase its data, which search as they go.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from sqlalchemy import delete, false, func, select, update
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.audit.entries import Action, AuditOutcome
from restante.errors import ValidationFailed
from restante.ids import Prefix, encode_id, new_id
from restante.inbox.reading.event_filter import EventFilter
from restante.inbox.reading.presence import get_presences
from restante.models.accounts import Client, ClientStatus
from restante.models.audit import AuditEntry
from restante.models.bulk import BulkAction, BulkJob, BulkJobItem, JobState
from restante.permissions.roles import Permission
from restante.quarantine.amend import check_amended_payload, check_may_amend
from restante.quarantine.selection import (
    BulkSelection,
    has_newer_quarantine,
    select_by_filter,
    select_by_ids,
)
from restante.storage.clock import database_now
from restante.storage.loading import change_rows, get_or_raise, insert_many
from restante.storage.pagination import Page, fetch_page

REQUIRED_PERMISSIONS = {
    BulkAction.REDRIVE: Permission.EVENTS_REDRIVE,
    BulkAction.AMEND: Permission.EVENTS_REDRIVE,
    BulkAction.DISCARD: Permission.EVENTS_DISCARD,
    BulkAction.CANCEL: Permission.EVENTS_CANCEL,
    BulkAction.ERASE: Permission.DATA_ERASE,
}
QUARANTINE_ACTIONS = frozenset(BulkAction) - {BulkAction.CANCEL, BulkAction.ERASE}
"""The actions that work on quarantined events."""
MAX_CANARY_INBOXES = 500
"""The number of inboxes among which a job looks for an online agent to get its canary."""
_AUDIT_ACTIONS = {
    BulkAction.REDRIVE: Action.EVENT_REDRIVE,
    BulkAction.AMEND: Action.EVENT_AMEND,
    BulkAction.DISCARD: Action.EVENT_DISCARD,
    BulkAction.CANCEL: Action.EVENT_CANCEL,
}


@dataclass(frozen=True, slots=True, kw_only=True)
class BulkRequest:
    """A request to create or preview a bulk job.

    Attributes:
        chosen: A filter, or event ids in the order given. None stands for a malformed id. For
            CANCEL, the result of `select_waiting`.
        amended_payload: The new payload, for AMEND.
        expected: The total from a dry run. The job is rejected if the total has changed.
        counted_at: The time of a dry run. The job is rejected if an event was quarantined later.
        canary: Process one event first, and the rest only after that event is completed.
    """

    action: BulkAction
    chosen: EventFilter | BulkSelection | Sequence[bytes | None]
    reason: str
    force: bool = False
    amended_payload: bytes | None = None
    expected: int | None = None
    counted_at: datetime | None = None
    canary: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class JobPreview:
    """The result of a dry run. The counts are those that a `BulkJob` would have.

    Attributes:
        removed: The events that cannot run because their agent was removed.
        inboxes: Pairs of agent id and event count, largest count first.
        outcomes: Pairs of an `OVERALL_OUTCOME` and its number of matching events.
        first_event_id: The event that would be processed first.
    """

    matched: int
    later_settled: int
    beyond_dedup_horizon: int
    capped: bool
    total: int
    removed: int | None
    inboxes: tuple[tuple[str, int], ...] = ()
    outcomes: tuple[tuple[str, int], ...] = ()
    first_event_id: str | None = None


class SelectionChanged(ValidationFailed):
    """The selection has changed since the dry run, so no job was started."""


def preview_job(session: Session, admin: AdminCaller, request: BulkRequest) -> JobPreview:
    """Return what the job would do now, without changing anything (a dry run)."""
    selection = _select_events(session, admin, request)
    event_ids = _eligible_ids(request, selection)
    by_inbox = Counter(selection.recipients[event_id] for event_id in event_ids)
    return replace(
        _summarize(request, selection),
        inboxes=tuple(
            (encode_id(Prefix.AGENT, id_), total) for id_, total in by_inbox.most_common()
        ),
        first_event_id=encode_id(Prefix.EVENT, event_ids[0]) if event_ids else None,
        outcomes=tuple(sorted(selection.outcomes.items(), reverse=True)),
    )


def start_job(session: Session, admin: AdminCaller, request: BulkRequest) -> bytes:
    """Create a job that is due immediately, and return its id.

    Raises:
        ValidationFailed: A named event is not in the tenant's quarantine, or cannot be redriven or
            amended.
        SelectionChanged: The number of events differs from `request.expected`, or an event was
            quarantined after `request.counted_at`.
        PermissionDenied: The caller lacks the permission, or amends a payload that is redacted.
    """
    selection = _select_events(session, admin, request)
    summary = _summarize(request, selection)
    if request.expected is not None and request.expected != summary.total:
        raise SelectionChanged.at(
            "/expected",
            f"is {request.expected}, but the selection now has {summary.total} events. Repeat the "
            "dry run and use its count.",
        )
    if request.counted_at and has_newer_quarantine(session, selection.events, request.counted_at):
        raise SelectionChanged.at(
            "/event_ids", "has an event that was quarantined after the dry run. Repeat the dry run."
        )
    canary = request.canary and request.action is BulkAction.REDRIVE
    job_id = insert_job(
        session,
        admin,
        request.action,
        request.reason,
        has_work=summary.total > 0,
        forced=request.force,
        amended_payload=request.amended_payload,
        canary=canary,
        **{name: getattr(summary, name) for name in _COUNT_COLUMNS},
    )
    items = [
        {"job_id": job_id, "ordinal": n, "event_id": event_id}
        for n, event_id in enumerate(_eligible_ids(request, selection))
    ]
    insert_many(session, BulkJobItem, items)
    admin.record(
        session,
        _AUDIT_ACTIONS[request.action],
        encode_id(Prefix.JOB, job_id),
        reason=f"{_format_total(summary.total, canary=canary)}: {request.reason}",
    )
    return job_id


def insert_job(
    session: Session,
    admin: AdminCaller,
    action: BulkAction,
    reason: str,
    *,
    has_work: bool = True,
    **columns: Any,
) -> bytes:
    """Insert a job that is due immediately, or already completed if it has no work. Return its id."""
    job_id, now, actor = new_id(), database_now(session), admin.audit.actor
    session.add(
        BulkJob(
            job_id=job_id,
            tenant_id=admin.tenant_id,
            action=action,
            state=JobState.RUNNING if has_work else JobState.COMPLETED,
            reason=reason,
            actor_kind=actor.kind,
            actor_id=actor.id,
            created_at=now,
            finished_at=None if has_work else now,
            due_at=now if has_work else None,
            **columns,
        )
    )
    session.flush()
    return job_id


def read_job(session: Session, admin: AdminCaller, job_id: bytes | None) -> BulkJob:
    """Return one of the tenant's jobs, or raise NotFound."""
    admin.require(Permission.QUARANTINE_READ, *REQUIRED_PERMISSIONS.values())
    job = get_job(session, admin.tenant_id, job_id)
    admin.require(Permission.QUARANTINE_READ, REQUIRED_PERMISSIONS[job.action])
    return job


def cancel_job(session: Session, admin: AdminCaller, job_id: bytes | None) -> BulkJob:
    """Stop a running job and return it. A job that has ended is left unchanged.

    Raises:
        ValidationFailed: The job is cancelling the events of a removed agent.
    """
    found = get_job(session, admin.tenant_id, job_id)
    admin.require(REQUIRED_PERMISSIONS[found.action])
    if found.state == JobState.RUNNING and not found.can_be_stopped:
        raise ValidationFailed.at(
            "job_id", "cancels the events of a removed agent and cannot be stopped. Let it finish."
        )
    # A redrive keeps its items, so that it can be continued (see `remaining`).
    if found.state == JobState.RUNNING and found.action != BulkAction.REDRIVE:
        # Lock order: the job's items, then the job, as in the runner.
        session.execute(delete(BulkJobItem).where(BulkJobItem.job_id == found.job_id))
    ended = change_rows(
        session,
        update(BulkJob)
        .where(BulkJob.job_id == found.job_id, BulkJob.state == JobState.RUNNING)
        .values(build_end_values(JobState.CANCELLED, database_now(session)))
        .values(amended_payload=None),
    )
    if ended:
        admin.record(session, Action.JOB_CANCEL, found.public_id)
    return get_job(session, admin.tenant_id, job_id)


def _format_total(total: int, *, canary: bool) -> str:
    if total == 1:
        return "1 event"
    return f"{total} events, starting with one" if canary and total else f"{total} events"


def build_end_values(state: JobState, now: datetime) -> dict[str, Any]:
    """Return the column values that end a job."""
    return {"state": state, "finished_at": now, "due_at": None}


def _select_events(session: Session, admin: AdminCaller, request: BulkRequest) -> BulkSelection:
    tenant_id, to_run = admin.tenant_id, request.action is not BulkAction.DISCARD
    admin.require(REQUIRED_PERMISSIONS[request.action])
    if request.action is BulkAction.AMEND:
        check_may_amend(session, admin)
    if isinstance(request.chosen, BulkSelection):
        return request.chosen
    if isinstance(request.chosen, EventFilter):
        found = select_by_filter(session, tenant_id, request.chosen, to_run=to_run)
    else:
        found = select_by_ids(session, tenant_id, request.chosen, to_run=to_run)
        if request.action is BulkAction.AMEND:
            found.check_amendable()
            check_amended_payload(session, found.events, request.amended_payload or b"{}")
    return _put_online_first(session, found) if request.canary and to_run else found


def _put_online_first(session: Session, selection: BulkSelection) -> BulkSelection:
    """Move the inboxes of agents that can claim now to the front, so that one gets the canary."""
    recipient_ids = list(dict.fromkeys(selection.recipients.values()))[:MAX_CANARY_INBOXES]
    if len(recipient_ids) < 2:
        return selection
    presences = get_presences(session, recipient_ids)
    may_claim = select(Client.principal_id).where(
        Client.status == ClientStatus.ACTIVE, Client.paused == false()
    )
    rows = session.scalars(may_claim.where(Client.principal_id.in_(presences)))
    online = {agent_id for agent_id in rows if presences[agent_id]["mode"] != "away"}
    events = sorted(selection.events, key=lambda id_: selection.recipients[id_] not in online)
    return replace(selection, events=events)


def _eligible_ids(request: BulkRequest, selection: BulkSelection) -> list[bytes]:
    force = request.force or request.action is BulkAction.DISCARD
    return selection.eligible_ids(force=force)


def _summarize(request: BulkRequest, selection: BulkSelection) -> JobPreview:
    return JobPreview(
        matched=len(selection.events),
        later_settled=len(selection.late),
        beyond_dedup_horizon=len(selection.forgotten),
        capped=selection.capped,
        total=len(_eligible_ids(request, selection)),
        removed=None
        if request.action in (BulkAction.DISCARD, BulkAction.CANCEL)
        else len(selection.removed),
    )


def get_job(session: Session, tenant_id: bytes, job_id: bytes | None) -> BulkJob:
    """Return one of the tenant's jobs without checking permissions, or raise NotFound."""
    query = select(BulkJob).where(BulkJob.tenant_id == tenant_id, BulkJob.job_id == job_id)
    return get_or_raise(session, query)


_COUNT_COLUMNS = ("matched", "later_settled", "beyond_dedup_horizon", "capped", "total")


def list_jobs(
    session: Session, admin: AdminCaller, *, limit: int, token: str | None = None
) -> Page[BulkJob]:
    """Return a page of the tenant's jobs, newest first."""
    admin.require(Permission.QUARANTINE_READ)
    list_key = ("jobs", admin.tenant_id.hex())
    query = select(BulkJob).where(BulkJob.tenant_id == admin.tenant_id)
    page = fetch_page(
        session, query, list_key, by=BulkJob.job_id, limit=limit, token=token, descending=True
    )
    return page.map(lambda row: row[0])


def find_cancelling_actor(session: Session, admin: AdminCaller, job: BulkJob) -> str | None:
    """Return the actor who cancelled the job, according to the audit log.

    The result is an `opr_…` or `svc_…` id, or the actor's kind if it has no id. It is None if the
    job was not cancelled by an actor.
    """
    admin.require(Permission.QUARANTINE_READ)
    if job.state is not JobState.CANCELLED or job.stop_reason is not None:
        return None
    query = select(func.coalesce(AuditEntry.actor_id, AuditEntry.actor_kind)).where(
        AuditEntry.chain_id == admin.tenant_id,
        AuditEntry.action == Action.JOB_CANCEL.value,
        AuditEntry.target == job.public_id,
        AuditEntry.outcome == AuditOutcome.DONE.value,
    )
    return session.scalar(query.limit(1))
