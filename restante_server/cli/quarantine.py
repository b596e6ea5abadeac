"""The `restante quarantine` commands, which inspect, redrive and discard failed events."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import click
import orjson
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.names import display_names
from restante.bulk import jobs
from restante.bulk.jobs import BulkRequest, JobPreview
from restante.errors import NotFound, ValidationFailed
from restante.ids import Prefix, decode_id
from restante.inbox.events.error_text import summarize_error
from restante.inbox.reading.event_filter import QUARANTINE_FILTERS, EventFilter
from restante.lifecycle import Status
from restante.models.bulk import BulkAction, BulkJob, JobState
from restante.quarantine.listing import search_quarantined
from restante.reporting.events.event_detail import VisibleContent, read_content
from restante.reporting.events.event_labels import load_labels
from restante.storage.clock import database_now
from restante.storage.pagination import Page
from restante.storage.search_steps import Resume, SearchPage
from restante_server.cli import base, event_details, output
from restante_server.cli.event_filters import filter_options, read_filter
from restante_server.cli.jobs import finish_job
from restante_server.cli.progress import Progress
from restante_server.cli.transactions import get_admin_caller, open_database, run_as_admin
from restante_server.escaping import escape_unprintable

MAX_LISTED_MESSAGE_LENGTH = 60
_LISTED_FIELDS = (
    "event_id",
    "type",
    "project",
    "attempts",
    "recipient_id",
    "quarantined_at",
    "last_error",
    "failure_signature",
)


bulk_options = base.combine_options(
    base.tenant_option,
    click.argument("event_ids", metavar="[EVENT_ID]...", type=str.strip, nargs=-1),
    filter_options(QUARANTINE_FILTERS),
    click.option("--all", "select_all", is_flag=True, help="Select every quarantined event."),
    base.reason_option("An explanation for the audit log and for the timeline of each event."),
    click.option("--dry-run", is_flag=True, help="Count the events, but change nothing."),
)
"""The arguments and options that `redrive` and `discard` share."""


@click.group(cls=base.Group)
def quarantine() -> None:
    """Triage failed events (the dead-letter queue)."""


@quarantine.command("list", examples=["restante quarantine list --tenant acme --recipient packer"])
@base.tenant_option
@filter_options(QUARANTINE_FILTERS)
@base.pagination_options
def list_events(tenant: str, *, limit: int, token: str | None, **filters: Any) -> None:
    """List quarantined events, latest first.

    The list has no payloads. To read one, run `restante quarantine show`.
    """

    def take_step(session: Session, admin: AdminCaller, resume: Resume | None) -> SearchPage[Any]:
        chosen = read_filter(session, admin, QUARANTINE_FILTERS, filters)
        page = search_quarantined(session, admin, chosen, limit=limit, token=token, resume=resume)
        rows = [{name: e[name] for name in _LISTED_FIELDS} for e in map(orjson.loads, page.items)]
        names = display_names(session, admin.tenant_id, [row["recipient_id"] for row in rows])
        for row in rows:
            row["agent"] = names.get(row["recipient_id"])
            error = row["last_error"] or {}
            row["code"], row["message"] = error.get("code"), _shorten(error.get("message"))
        return SearchPage(rows, page.next_token, page.progress)

    page = run_as_admin(tenant, take_step, None)
    while page.progress.searched_to and page.progress.token:
        page = run_as_admin(tenant, take_step, Resume(page.progress.token))
    columns = ("event_id", "agent", "project", "type", "quarantined_at", "code", "message")
    output.print_page("events", Page(page.items, page.next_token), columns)


def _shorten(message: str | None) -> str | None:
    """Return the start of an error's summary."""
    if message is None:
        return None
    line = " ".join(summarize_error(message).split())
    fits = len(line) <= MAX_LISTED_MESSAGE_LENGTH
    return line if fits else line[: MAX_LISTED_MESSAGE_LENGTH - 1] + "…"


@quarantine.command(
    examples=["restante quarantine show --tenant acme\nevt_0198c5a1f3da7b28a0b2c4d6e8f01234"]
)
@base.tenant_option
@click.argument("event_id", type=str.strip)
@event_details.unredacted_option
def show(tenant: str, event_id: str, *, unredacted: bool) -> None:
    """Show an event's error, history and payload.

    The audit log records that you read the payload.
    """

    def work(session: Session, admin: AdminCaller) -> tuple[dict[str, Any], VisibleContent]:
        raw_id = decode_id(Prefix.EVENT, event_id)
        event = event_details.get_event(session, admin, event_id)
        if event.status is not Status.QUARANTINED:
            raise NotFound(f"The event {event_id} is {event.status}, so it is not in quarantine.")
        names = display_names(session, admin.tenant_id, [event.recipient_id])
        facts = {
            **output.serialize_fields(event, "event_id", "status", "type"),
            "project": event.envelope["project"],
            "agent": names.get(event.recipient_id),
            **output.serialize_fields(event, "recipient_id", "created_at", "attempts"),
            **output.serialize_fields(event, "failure_signature", "superseded_by", "last_error"),
            "timeline": event.timeline,
        }
        reader = event_details.choose_reader(admin, unredacted=unredacted)
        facts["title"] = load_labels(session, reader, [event_id])[event_id].title
        return facts, read_content(session, reader, raw_id)

    facts, content = run_as_admin(tenant, work)
    payload = content.payload.read() if content.payload else None
    click.echo(
        output.format_json_with(facts, {"payload": payload})
        if output.wants_json()
        else _describe_event(facts, output.format_stored_json(payload))
    )


def _describe_event(facts: dict[str, Any], payload: str) -> str:
    def format_fields(fields: dict[str, Any], indent: str = "") -> list[str]:
        return [
            f"{indent + name + ':':<21}{escape_unprintable(str(value))}"
            for name, value in fields.items()
            if value is not None and name not in ("last_error", "timeline")
        ]

    history = (
        " ".join(f"{name}={value}" for name, value in entry.items() if value is not None)
        for entry in facts["timeline"]
    )
    return "\n".join(
        [
            *format_fields(facts),
            "last_error:",
            *format_fields(facts["last_error"] or {}, "  "),
            "timeline:",
            *(f"  {escape_unprintable(line)}" for line in history),
            "payload:",
            f"  {payload}",
        ]
    )


@quarantine.command(
    examples=[
        "restante quarantine redrive --tenant acme --code E_SCHEMA --dry-run",
        'restante quarantine redrive --tenant acme --code E_SCHEMA\n--reason "Fixed the parser"',
    ]
)
@bulk_options
@click.option(
    "--force", is_flag=True, help="Also redrive events that might run twice or in the wrong order."
)
@click.option(
    "--canary",
    is_flag=True,
    help="Redrive one test event first, and the rest only if the agent completes it within "
    "10 minutes of claiming it.",
)
def redrive(*, force: bool, canary: bool, **options: Any) -> None:
    """Return quarantined events to their inboxes.

    Select the events by ID, with filters or with --all. The command does the work itself, so it
    needs no running server. It exits with status 1 if a selected event was not redriven.
    """
    request = partial(BulkRequest, action=BulkAction.REDRIVE, force=force, canary=canary)
    _run_bulk_action(request, **options)


@quarantine.command(
    examples=['restante quarantine discard --tenant acme --until 2026-03-01\n--reason "Obsolete"']
)
@bulk_options
def discard(**options: Any) -> None:
    """Cancel quarantined events permanently.

    Select the events by ID, with filters or with --all. The command does the work itself, so it
    needs no running server. It exits with status 1 if a selected event was not discarded.
    """
    _run_bulk_action(partial(BulkRequest, action=BulkAction.DISCARD), **options)


def _run_bulk_action(
    build_request: Callable[..., BulkRequest],
    *,
    tenant: str,
    event_ids: Sequence[str],
    select_all: bool,
    reason: str | None,
    dry_run: bool,
    **filters: Any,
) -> None:
    has_filters = any(value is not None for value in filters.values())
    if [bool(event_ids), select_all, has_filters].count(True) != 1:
        raise click.UsageError("Select the events in exactly one way: by ID, by filters or --all.")

    def prepare(session: Session) -> tuple[AdminCaller, BulkRequest, JobPreview]:
        admin = get_admin_caller(session, tenant)
        chosen: EventFilter | list[bytes | None] = [decode_id(Prefix.EVENT, e) for e in event_ids]
        if not event_ids:
            # An event that fails again while the command runs must not be selected a second time.
            now = database_now(session)
            chosen = read_filter(session, admin, QUARANTINE_FILTERS, filters).before(now)
        request = build_request(chosen=chosen, reason=reason or "Requested on the command line.")
        return admin, request, jobs.preview_job(session, admin, request)

    finished: list[BulkJob] = []
    with open_database() as database, Progress("Selecting events") as progress:
        try:
            admin, request, preview = database.run(prepare)
            if request.action is BulkAction.REDRIVE and (count := _count_unsafe(preview)):
                output.print_notice(_MAY_REPEAT.format(count))
            while not dry_run and preview.total and _has_more(finished):
                job_id = database.run(lambda session: jobs.start_job(session, admin, request))
                label = "Redriving" if request.action is BulkAction.REDRIVE else "Discarding"
                progress.start_step(label, unit="events")
                finished.append(finish_job(database, admin, job_id, progress))
        except ValidationFailed as error:
            raise _name_event(error, event_ids) from None
    _print_outcome(request, preview, finished, dry_run=dry_run)


def _count_unsafe(preview: JobPreview) -> int:
    return sum(count for outcome, count in preview.outcomes if outcome != "none")


def _has_more(finished: Sequence[BulkJob]) -> bool:
    """Return whether to start a job. A selection that is too large for one job needs several."""
    if not finished:
        return True
    last = finished[-1]
    return last.capped and last.done > 0 and last.state is JobState.COMPLETED


def _name_event(error: ValidationFailed, event_ids: Sequence[str]) -> ValidationFailed:
    """Replace the pointer to the first unusable event with the ID that the user typed."""
    for problem in error.members.get("errors", ()):
        if match := re.fullmatch(r"/event_ids/(\d+)", problem["pointer"]):
            event_id = event_ids[int(match[1])]
            return ValidationFailed(f"Nothing was changed. {event_id!r} {problem['detail']}")
    return error


def _print_outcome(
    request: BulkRequest, preview: JobPreview, finished: Sequence[BulkJob], *, dry_run: bool
) -> None:
    last_job = finished[-1] if finished else None
    last = last_job or preview
    state = last_job.state if last_job else JobState.COMPLETED
    stop_reason = last_job and last_job.stop_reason
    done, skipped = sum(job.done for job in finished), sum(job.skipped for job in finished)
    data = {
        "job_id": last_job and last_job.public_id,
        "action": request.action,
        "state": "dry_run" if dry_run else state,
        "matched": last.matched + sum(job.done for job in finished[:-1]),
        "later_settled": last.later_settled,
        "beyond_dedup_horizon": last.beyond_dedup_horizon,
        "removed": preview.removed,
        "may_have_taken_effect": _count_unsafe(preview),
        "capped": last.capped,
        "total": sum(job.total for job in finished) if finished else preview.total,
        "done": done,
        "skipped": skipped,
        "stopped_because": stop_reason,
    }
    headline = (
        f"Events that would be {_PAST[request.action]}: {preview.total} of {preview.matched}. "
        "Nothing was changed."
        if dry_run
        else f"Events {_PAST[request.action]}: {done} of {data['matched']}."
    )
    needs_force = request.action is BulkAction.REDRIVE and not request.force
    problems = [
        text.format(count)
        for count, text in (
            (needs_force and last.later_settled, _OUT_OF_ORDER),
            (needs_force and last.beyond_dedup_horizon, _TOO_OLD),
            (preview.removed, "Events of removed agents, which you can only discard: {}."),
            (skipped, "Events that were skipped, because they changed in the meantime: {}."),
            (last.capped, "More events match than are counted here."),
            (stop_reason, "The test event did not complete, so the rest stay in quarantine."),
            (state is JobState.CANCELLED and not stop_reason, _CANCELLED),
        )
        if count
    ]
    output.print_result(data, headline)
    for problem in problems:
        output.print_notice(problem)
    if problems and not dry_run:
        sys.exit(1)


_PAST = {BulkAction.REDRIVE: "redriven", BulkAction.DISCARD: "discarded"}
_OUT_OF_ORDER = (
    "Events that need --force, because later events with their ordering key are settled: {}."
)
_MAY_REPEAT = (
    "Warning: a redrive can repeat work. Events with an attempt that may have taken effect: {}. "
    "`restante quarantine show` lists the outcome and reference of each attempt."
)
_TOO_OLD = "Events that need --force, because their agent may not recognize a duplicate: {}."
_CANCELLED = "The job was cancelled, so the remaining events stay in quarantine."
