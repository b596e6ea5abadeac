"""An event's timeline: what happened, the time between the entries, and what it waits for now."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import groupby, pairwise

from blueprints.console.common.filters import consumer_label
from restante.audit.entries import Action
from restante.inbox.events.failed_calls import MAX_LISTED, Call, FailedCall
from restante.inbox.events.steps import KEPT_GENERATION
from restante.inbox.publishing.members import COMMAND_ID
from restante.lifecycle import Status
from restante.models.audit import AuditEntry
from restante.models.types import not_null
from restante.quarantine.amend import find_replacement
from restante.reporting.events.event_detail import EventDetail
from restante.reporting.events.event_questions import AskedQuestion
from restante.times import parse_time

_ATTEMPT_FAILED = "Attempt failed: "
_ICON_AND_TITLE = {
    "claimed": ("lease", "Claimed with a trace context"),
    "lease_expired": ("lease", "Lease expired"),
    "resumed": ("lease", "Resumed after its lease expired, without using an attempt"),
    "attempt_returned": ("back", "Attempt returned, because the worker came back"),
    "released": ("failed", "Released"),
    "asked": ("questions", "Question asked"),
    "outage": ("paused", "Released during an outage, without using an attempt"),
    "lease_released": ("back", "Lease released"),
    "delivered_early": ("scheduled", "Delivered early"),
    "rejected": ("failed", "Rejected"),
    "quarantined": ("quarantined", "Quarantined"),
    "redriven": ("back", "Redriven"),
    "discarded": ("cancelled", "Discarded"),
    "cancel_requested": ("cancelled", "Cancellation requested"),
    "cancelled": ("cancelled", "Cancelled"),
    "expired": ("expired", "Expired"),
    "republished": ("back", "Republished"),
    "erased": ("cancelled", "Erased"),
}
_INBOX_CHANGES: dict[str, tuple[str, str]] = {
    Action.AGENT_PAUSE: ("paused", "Inbox paused"),
    Action.AGENT_RESUME: ("back", "Inbox resumed"),
    Action.AGENT_DISABLE: ("disabled", "Agent disabled"),
    Action.AGENT_ENABLE: ("back", "Agent enabled"),
    Action.GRANT_ASSIGN: ("scopes", "Scopes changed"),
}
_CURRENT_STATES = {
    Status.QUARANTINED: "Waiting to be redriven or discarded",
    Status.CLAIMED: "In progress",
    **dict.fromkeys((Status.PENDING, Status.SCHEDULED), "Waiting"),  # The page adds the reason.
}
_DECISIONS = {"accept": "Accepted", "edit": "Edited and accepted", "decline": "Declined"}
_ENDINGS = {
    Status.COMPLETED: ("completed", "Answered"),
    Status.CANCELLED: ("cancelled", "Question cancelled"),
    Status.EXPIRED: ("expired", "Question expired"),
}
MAX_UNFOLDED_STEPS = 30
"""With more steps and failed calls, those that follow each other in one claim share one entry."""
_UNLISTED = "More calls failed. To list all of them, run restante event show."
QUARANTINE_REASONS = {
    "attempts_exhausted": "max attempts reached",
    "release_loop": "release limit reached",
    "loop": "loop limit reached",
    "rejected": "rejected",
}


@dataclass(frozen=True, slots=True, kw_only=True)
class TimelineEntry:
    """One entry in an event's timeline.

    Attributes:
        at: The time of the entry, or None for the current state.
        gap: The time since the previous entry.
        quoted: Untrusted text, such as a reason or an error message.
        name: The untrusted name that the handler gave to a step or a question.
        call: The step or the failed call that the entry stands for.
        repeats: All the entries, if this one stands for several calls or identical entries in a row.

    """

    icon: str
    title: str
    at: datetime | None
    gap: timedelta | None = None
    generation: int | None = None
    actor: str | None = None
    quoted: str | None = None
    outcome: str | None = None
    reference: str | None = None
    link: str | None = None
    question_id: str | None = None
    recipient_id: str | None = None
    name: str | None = None
    call: Call | None = None
    step_number: int = 0
    repeats: tuple[TimelineEntry, ...] = ()

    @property
    def generations(self) -> str:
        """The lease generation, or the range of generations of repeated entries."""
        first = self.generation
        last = (self.repeats and self.repeats[-1].generation) or first
        return f"{first}\N{EN DASH}{last}" if last != first else str(first or "")


def build_timeline(
    event: EventDetail,
    questions: Sequence[AskedQuestion],
    inbox_changes: Sequence[AuditEntry],
    now: datetime,
) -> list[TimelineEntry]:
    """Return the event's timeline, oldest first. An unsettled event ends with its current state."""
    entries, described = [], {question.event.event_id for question in questions}
    for entry in _build_entries(event):
        if entry.link not in described:
            entries.append(entry)
        if entry.link:  # A question that is given a name later has two entries.
            described.add(entry.link)
    entries += _build_question_entries(questions, event.question_names)
    entries += map(_build_change_entry, inbox_changes)
    entries.sort(key=lambda entry: entry.at or now)
    if state := _CURRENT_STATES.get(event.status):
        entries.append(TimelineEntry(icon="now", title=state, at=None))
    gaps = [None, *((b.at or now) - (a.at or now) for a, b in pairwise(entries))]
    timed = [replace(entry, gap=gap) for entry, gap in zip(entries, gaps, strict=True)]
    collapsed = [_collapse(list(group)) for _, group in groupby(timed, key=_grouping_key)]
    return _fold_calls(collapsed) if len(event.calls) > MAX_UNFOLDED_STEPS else collapsed


def _fold_calls(entries: Sequence[TimelineEntry]) -> list[TimelineEntry]:
    """Fold each series of calls. The latest step and the latest call stay visible as the progress."""
    calls = [entry for entry in entries if entry.call]
    latest = (calls[-1], max(reversed(calls), key=lambda entry: entry.step_number))
    series: list[list[TimelineEntry]] = []
    follows_call = False
    for entry in entries:
        can_fold = entry.call is not None and not any(entry is other for other in latest)
        if can_fold and follows_call and entry.generation is None:
            series[-1].append(entry)
        else:
            series.append([entry])
        follows_call = can_fold
    return [_fold_series(each) if len(each) > 1 else each[0] for each in series]


def _fold_series(series: Sequence[TimelineEntry]) -> TimelineEntry:
    first, numbers = series[0], [entry.step_number for entry in series if entry.step_number]
    is_kept, failed = not_null(first.call).generation == KEPT_GENERATION, len(series) - len(numbers)
    parts = []
    if numbers:
        steps = f"Steps {numbers[0]} to {numbers[-1]}" if numbers[1:] else f"Step {numbers[0]}"
        parts.append(steps if is_kept else f"{steps} finished")
    if failed:
        calls = "call" if failed == 1 else "calls"
        parts.append(f"{failed:,} failed {calls}" if is_kept else f"{failed:,} {calls} failed")
    title = " and ".join(parts) + (" kept from the original" if is_kept else "")
    icon = "check" if numbers else "failed"
    return replace(first, icon=icon, title=title, name=None, quoted=None, repeats=tuple(series))


def _build_change_entry(change: AuditEntry) -> TimelineEntry:
    icon, title = _INBOX_CHANGES[change.action]
    return TimelineEntry(
        icon=icon,
        title=title,
        at=change.at,
        actor=change.actor_id or change.current_actor_kind,
        quoted=change.reason if change.action == Action.GRANT_ASSIGN else None,
    )


def _grouping_key(entry: TimelineEntry) -> object:
    """Return a key that is equal for identical failures or outages, and unique for any other entry."""
    if entry.call or entry.icon not in ("failed", "lease", "paused"):
        return id(entry)
    return entry.title, entry.quoted, entry.outcome, entry.reference


def _collapse(group: list[TimelineEntry]) -> TimelineEntry:
    first, count = group[0], len(group)
    if count == 1:
        return first
    if first.title.startswith(_ATTEMPT_FAILED):
        title = f"{count} attempts failed: {first.title.removeprefix(_ATTEMPT_FAILED)}"
    else:
        title = f"{first.title} ({count} times)"
    actor = first.actor if len({entry.actor for entry in group}) == 1 else None
    return replace(first, title=title, actor=actor, repeats=tuple(group))


def _build_entries(event: EventDetail) -> Iterator[TimelineEntry]:
    producer = event.envelope["producer"]
    sender = producer["id"] if producer["kind"] == "member" else producer["name"]
    yield TimelineEntry(
        icon="publish",
        title="Published",
        at=event.created_at,
        actor="a command" if sender == COMMAND_ID else sender,
    )
    ended_early = event.finished_at is not None and event.finished_at < event.available_at
    if event.available_at - event.created_at > timedelta(seconds=1) and not ended_early:
        yield TimelineEntry(icon="scheduled", title="Scheduled time", at=event.available_at)
    if event.first_claimed_at is not None:
        yield TimelineEntry(icon="claimed", title="First claimed", at=event.first_claimed_at)
    yield from _build_call_entries(event.calls, event.created_at)
    yield from _build_history_entries(event)
    if event.status is Status.COMPLETED and event.finished_at is not None:
        person = event.answered_by["email"] if event.answered_by else None
        title = "Answered" if person else "Completed"
        yield TimelineEntry(icon="completed", title=title, at=event.finished_at, actor=person)
    kinds = {entry["kind"] for entry in event.timeline}
    if event.status is Status.EXPIRED and "expired" not in kinds:
        at = event.finished_at or event.expires_at
        limit = "the end of the retention period" if event.expired_by_retention else "its deadline"
        yield TimelineEntry(icon="expired", title=f"Expired at {limit}", at=at)


def _build_call_entries(calls: Sequence[Call], created_at: datetime) -> Iterator[TimelineEntry]:
    """Yield an entry for each call. The first call of a claim also names that claim and its worker."""
    generation, steps, failures = KEPT_GENERATION, 0, 0
    for call in calls:
        is_kept = call.generation == KEPT_GENERATION
        at = created_at if is_kept else call.saved_at
        if not isinstance(call, FailedCall):
            steps += 1
            title = f"Step {steps} {'kept from the original' if is_kept else 'finished'}"
            entry = TimelineEntry(icon="check", title=title, at=at, step_number=steps)
        elif (failures := failures + 1) <= MAX_LISTED:
            title = "Failed call kept from the original" if is_kept else "Call failed"
            entry = TimelineEntry(icon="failed", title=title, at=at, quoted=call.cause.describe())
        else:
            yield TimelineEntry(icon="failed", title=_UNLISTED, at=at)
            continue
        if call.generation != generation:
            generation = call.generation
            entry = replace(entry, generation=generation, actor=consumer_label(call.consumer))
        yield replace(entry, name=call.name, call=call)


def _build_history_entries(event: EventDetail) -> Iterator[TimelineEntry]:
    last_message = (event.last_error or {}).get("message") or ""
    resumed = {entry["generation"] - 1 for entry in event.timeline if entry["kind"] == "resumed"}
    for entry in event.timeline:
        if entry["kind"] in ("lease_expired", "quarantined") and entry["generation"] in resumed:
            continue  # The resumption stands for it, so that a night of short wakes is one entry.
        icon, title = _ICON_AND_TITLE.get(entry["kind"], ("now", entry["kind"]))
        reason = entry["reason"]
        if entry["kind"] == "quarantined" and reason in QUARANTINE_REASONS:
            title, reason = f"{title}: {QUARANTINE_REASONS[reason]}", None
        if entry["kind"] == "released" and reason:
            icon, title, reason = "failed", f"{_ATTEMPT_FAILED}{reason}", None
        elif entry["kind"] == "released":
            icon = "back"
        elif entry["kind"] == "rejected" and reason and last_message.startswith(reason):
            reason = None  # The page shows the last error above the timeline.
        yield TimelineEntry(
            icon=icon,
            title=title,
            at=parse_time(entry["at"]),
            generation=(entry["generation"] or None) if event.first_claimed_at else None,
            actor=entry.get("actor") or consumer_label(entry["consumer"]),
            outcome=entry.get("outcome"),
            reference=entry.get("reference"),
            quoted=None if entry["kind"] == "asked" else reason,
            link=reason if entry["kind"] == "asked" else find_replacement([entry]),
        )


def _build_question_entries(
    questions: Sequence[AskedQuestion], names: Mapping[str, str]
) -> Iterator[TimelineEntry]:
    for event, text, ended_at, is_erased, answer, reply in questions:
        is_open = event.status in (Status.SCHEDULED, Status.PENDING, Status.CLAIMED)
        state = "erased" if is_erased else "waiting for an answer" if is_open else event.status
        name = names.get(event.event_id)
        yield TimelineEntry(
            icon="questions",
            title="Question asked" if ended_at else f"Question asked ({state})",
            at=event.created_at,
            name=name,
            recipient_id=event.recipient_id,
            quoted=text,
            question_id=event.event_id,
        )
        if ended_at:
            icon, title = _ENDINGS[event.status]
            actor = event.recipient_id if event.status is Status.COMPLETED else None
            if answer:
                icon, title, actor = "account", _DECISIONS.get(answer.decision, title), answer.email
            yield TimelineEntry(
                icon=icon, title=title, at=ended_at, name=name, actor=actor, quoted=reply
            )
