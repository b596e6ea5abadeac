"""Inspect one event and its content as an administrator.

Content is read separately from metadata, because reading it is audited.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from typing import Any

import orjson
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.redaction import RedactedJson
from restante.accounts.tenants import load_redacted_paths
from restante.audit.entries import Action
from restante.ids import Prefix, decode_id, encode_id
from restante.inbox.events import failed_calls, failures, kept_payloads, lookup, steps, timeline
from restante.inbox.events.answered_by import AnsweredBy, load_answered_by
from restante.inbox.events.lookup import LocatedEvent, RowWithPayload, RowWithResult, StoredRow
from restante.inbox.publishing.follow_ups import get_conversation_id
from restante.inbox.state import retention, saved_questions
from restante.lifecycle import STATUS_BY_STATE, State, Status, effective_state
from restante.models.inbox import EventFailure
from restante.models.sources import Scheme
from restante.permissions.roles import Permission
from restante.reporting.events.event_timing import EventTiming, load_timings
from restante.storage.clock import database_now
from restante.times import parse_time


@dataclass(frozen=True, slots=True, kw_only=True)
class EventSummary:
    """The fields that identify an event in a list."""

    event_id: str
    recipient_id: str
    sequence_number: int | None
    status: Status
    type: str
    attempts: int
    generation: int
    created_at: datetime
    causation_id: str | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class EventDetail(EventSummary):
    """All metadata of an event. Times are in UTC.

    Attributes:
        waits_until: When a scheduled or pending event expires, by its deadline or by retention.
        payload_bytes: The payload's size, or None if it was dropped when the event completed.
        last_error: The last failure, as the API represents it.
        assigned: The event belongs to an assignment.
        conversation_id: The `correlation_id` of the conversation page that shows the event.
        timeline: The event's history, as the API represents it.
        calls: The handler's saved steps and failed calls, oldest first. Any redaction rule withholds
            their names and errors.
        question_names: The names of its questions by public id, unless a redaction rule applies.
    """

    envelope: Mapping[str, Any]
    max_attempts: int
    consumer: str | None
    available_at: datetime
    not_before: datetime | None
    first_claimed_at: datetime | None
    claim_expires_at: datetime | None
    expires_at: datetime | None
    waits_until: datetime | None
    finished_at: datetime | None
    timing: EventTiming | None
    redriven: bool
    cancel_requested: bool
    archived: bool
    expired_by_retention: bool
    republished_as: str | None
    erased: bool
    payload_bytes: int | None
    result_bytes: int | None
    progress_bytes: int | None
    last_error: Mapping[str, Any] | None
    overall_outcome: str | None
    has_trace: bool
    failure_signature: str | None
    superseded_by: str | None
    assigned: bool
    answered_by: AnsweredBy | None
    conversation_id: str
    timeline: list[dict[str, Any]]
    calls: list[failed_calls.Call]
    question_names: Mapping[str, str]

    @property
    def finished_steps(self) -> list[steps.FinishedStep]:
        return [call for call in self.calls if isinstance(call, steps.FinishedStep)]


def inspect_event(session: Session, admin: AdminCaller, event_id: bytes | None) -> EventDetail:
    """Return the metadata of one of the tenant's events, or raise NotFound."""
    admin.require(Permission.EVENTS_READ)
    found = lookup.get_tenant_event(session, admin.tenant_id, event_id, RowWithPayload)
    row = found.row
    failure = failures.load_last_failure(session, found.event_id)
    now = database_now(session)
    summary = summarize_event(found, now)
    is_claimed = summary.status is Status.CLAIMED
    is_waiting = summary.status in (Status.SCHEDULED, Status.PENDING)
    payload, progress = load_payload(session, found), row.progress
    copy_id, envelope = row.republished_as, orjson.loads(row.envelope)
    entries = timeline.load_timeline(session, found.event_id)
    referring = [entry for entry in entries if "reference" in entry]
    may_have_steps = steps.has_rows(row) or found.table == "archived_event"
    log = steps.load_log(session, found.event_id) if may_have_steps else []
    calls = failed_calls.list_calls(log, with_failures=payload is not None)
    question_names = saved_questions.load_names(session, found.event_id) if may_have_steps else {}
    if (referring or calls or question_names) and load_redacted_paths(session, admin):
        calls, question_names = list(map(failed_calls.redact_call, calls)), {}
        for entry in referring:
            entry["reference"] = "[redacted]"
    outcome = select(failures.OVERALL_OUTCOME).where(EventFailure.event_id == found.event_id)
    return EventDetail(
        **asdict(summary),
        envelope=envelope,
        conversation_id=get_conversation_id(session, found.event_id, envelope),
        max_attempts=row.attempt_limit,
        consumer=row.consumer if is_claimed else None,
        available_at=row.available_at,
        not_before=row.not_before,
        first_claimed_at=row.first_claimed_at,
        claim_expires_at=row.claim_expires_at if is_claimed else None,
        expires_at=row.expires_at,
        waits_until=retention.find_expiry(session, row) if is_waiting else None,
        finished_at=row.finished_at,
        timing=load_timings(session, [row], now).get(found.event_id),
        redriven=row.redriven,
        cancel_requested=row.cancel_requested,
        archived=found.table == "archived_event",
        expired_by_retention=row.reason == retention.REASON,
        republished_as=None if copy_id is None else encode_id(Prefix.EVENT, copy_id),
        erased=timeline.is_erased(session, found.event_id),
        payload_bytes=None if payload is None else len(payload),
        result_bytes=None if (result := row.result) is None else len(result),
        progress_bytes=None if progress is None else len(progress),
        last_error=failure.error,
        overall_outcome=session.scalar(outcome) if failure.error else None,
        has_trace=bool(failure.error and _load_trace(session, found)),
        failure_signature=failure.signature,
        superseded_by=failure.superseded_by,
        assigned=row.is_assignment,
        answered_by=load_answered_by(session, found.event_id),
        timeline=entries,
        calls=calls,
        question_names=question_names,
    )


@dataclass(frozen=True, slots=True)
class VisibleContent:
    """An event's payload, result and progress as JSON, after redaction.

    Attributes:
        payload: None if the payload was dropped when the event completed.
        rules: The redaction rules that apply to the reader.
        trace: The stack trace of the last error. Only `read_content` sets it.
        step_results: A JSON object of the results of steps by name. Only `read_content` sets it.
        answers: The same for the answers to questions that have a name.
        saved: The rows of those steps, of failure records and of all questions, oldest first.
    """

    payload: RedactedJson | None
    result: bytes | None
    progress: bytes | None
    rules: tuple[str, ...] = ()
    trace: str | None = None
    step_results: bytes | None = None
    answers: bytes | None = None
    saved: Sequence[steps.StepRow] = ()


def read_content(session: Session, admin: AdminCaller, event_id: bytes | None) -> VisibleContent:
    """Return the content that the administrator may see, and audit the read if there is any.

    Redaction rules describe payloads, so any rule withholds the result, progress, steps and stack
    trace.

    Raises:
        NotFound: The tenant has no such event.
    """
    admin.require(Permission.EVENTS_READ)
    found = lookup.get_tenant_event(session, admin.tenant_id, event_id, RowWithPayload)
    content = load_contents(session, [found], load_redacted_paths(session, admin))[found.event_id]
    trace = _load_trace(session, found)
    stored = (trace, found.row.result, found.row.progress)
    _audit_read(session, admin, found, content.payload or next(filter(None, stored), None))
    if content.rules:
        return content
    # A kept payload can have expired before the cleanup job has deleted it and the results.
    saved = steps.load_rows(session, [found.event_id] if content.payload else [])[found.event_id]
    answers = saved_questions.describe_named(found.row, saved)
    return replace(
        content,
        trace=trace,
        step_results=steps.format_results(row for row in saved if row.is_step),
        answers=orjson.dumps(answers) if answers else None,
        saved=saved,
    )


def load_contents(
    session: Session, events: Sequence[LocatedEvent[RowWithPayload]], rules: tuple[str, ...]
) -> dict[bytes, VisibleContent]:
    """Return each event's content after redaction by `rules`, by id. The caller audits the read."""
    completed = [event.event_id for event in events if event.state is State.COMPLETED]
    payloads = kept_payloads.load_kept_payloads(session, completed) if completed else {}
    payloads |= {
        e.event_id: load_payload(session, e) for e in events if e.event_id not in completed
    }
    return {e.event_id: _redact(e.row, payloads.get(e.event_id), rules) for e in events}


def _redact(row: RowWithResult, stored: bytes | None, rules: tuple[str, ...]) -> VisibleContent:
    payload = None if stored is None else redact_payload(stored, row.envelope, rules)
    if rules:
        return VisibleContent(payload, None, None, rules)
    return VisibleContent(payload, row.result, row.progress)


def read_payload(session: Session, admin: AdminCaller, event_id: bytes | None) -> bytes | None:
    """Return the unredacted payload and audit the read, or return None if it was dropped.

    Raises:
        NotFound: The tenant has no such event.
        PermissionDenied: Redaction rules apply to the administrator.
    """
    admin.require(Permission.EVENTS_READ)
    found = lookup.get_tenant_event(session, admin.tenant_id, event_id, RowWithPayload)
    if load_redacted_paths(session, admin):
        admin.require(Permission.PAYLOADS_UNREDACTED)
    payload = load_payload(session, found)
    _audit_read(session, admin, found, payload)
    return payload


def load_result(session: Session, admin: AdminCaller, event_id: bytes | None) -> bytes | None:
    """Return an event's result without redaction. The caller checks the rules and audits the read."""
    found = lookup.get_tenant_event(session, admin.tenant_id, event_id, RowWithResult)
    return found.row.result


def load_provider_messages(
    session: Session, admin: AdminCaller, event_ids: Sequence[bytes]
) -> dict[bytes, str]:
    """Return the line that each failed harness has sent as its trace, unless redaction applies."""
    if not event_ids or load_redacted_paths(session, admin):
        return {}
    query = select(EventFailure.event_id, EventFailure.trace)
    traces = session.execute(query.where(EventFailure.event_id.in_(event_ids)))
    return {event_id: text for event_id, text in traces if text and "\n" not in text}


def find_pull_request_url(session: Session, admin: AdminCaller, event_id: str) -> str | None:
    """Return the URL of the pull request that a source's event is about, if any.

    Like a title, the URL needs no audited read, and any redaction rule withholds it.
    """
    raw_id = decode_id(Prefix.EVENT, event_id)
    found = lookup.get_tenant_event(session, admin.tenant_id, raw_id, RowWithPayload)
    is_webhook = orjson.loads(found.row.envelope)["producer"]["kind"] == "source"
    if is_webhook and not load_redacted_paths(session, admin):
        with suppress(orjson.JSONDecodeError):
            match orjson.loads(load_payload(session, found) or b"null"):
                case {"pull_request": {"html_url": str(url)}} if _WEB_URL.fullmatch(url):
                    return url
    return None


_WEB_URL = re.compile(r"https?://[\w.:-]{1,100}/[\w./%~-]{1,500}", re.ASCII)


def load_payload(session: Session, found: LocatedEvent[RowWithPayload]) -> bytes | None:
    """Return an event's payload, which for a completed event exists only if its project keeps it."""
    if found.state is State.COMPLETED:
        return kept_payloads.load_kept_payload(session, found.event_id)
    # A scheduled event's row must have a payload, so erasing leaves a JSON null.
    return None if found.row.payload == b"null" else found.row.payload


def _load_trace(session: Session, found: LocatedEvent[StoredRow]) -> str | None:
    query = select(EventFailure.trace).filter_by(event_id=found.event_id)
    return session.scalar(query)


def redact_payload(payload: bytes, envelope: bytes, rules: tuple[str, ...]) -> RedactedJson:
    """Return an event's payload as a reader with these rules may see it."""
    event_type = orjson.loads(envelope)["type"]  # A replay keeps the type, but not the producer.
    is_webhook = any(event_type.startswith(scheme.type_prefix) for scheme in Scheme)
    return RedactedJson(payload, rules, event_type, is_webhook)


def _audit_read(
    session: Session, admin: AdminCaller, found: LocatedEvent[StoredRow], content: object
) -> None:
    if content is not None:
        target = encode_id(Prefix.EVENT, found.event_id)
        admin.record(session, Action.PAYLOAD_READ, target)


def summarize_event(found: LocatedEvent[StoredRow], now: datetime) -> EventSummary:
    """Return the fields that identify an event, with its status at `now`."""
    envelope = orjson.loads(found.row.envelope)
    return EventSummary(
        event_id=encode_id(Prefix.EVENT, found.event_id),
        recipient_id=encode_id(Prefix.AGENT, found.recipient_id),
        sequence_number=found.sequence_number,
        status=STATUS_BY_STATE[effective_state(found.row, now)],
        type=envelope["type"],
        attempts=found.row.attempts,
        generation=found.row.claim_generation,
        created_at=parse_time(envelope["created_at"]),
        causation_id=envelope["causation_id"],
    )
