"""The `restante event show` command. The SDKs' `make_delivery` reads the JSON that it prints."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import click
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.accounts.names import display_names
from restante.accounts.projects import MAX_KEEP_PAYLOAD_SECONDS, load_projects
from restante.errors import NotFound
from restante.ids import Prefix, decode_id
from restante.inbox.events.failed_calls import Call, Cause, FailedCall, RecordReader
from restante.inbox.events.steps import StepRow, format_results
from restante.inbox.state.reports import parse_without_result
from restante.inbox.state.saved_questions import describe_enclosing_steps, extract_result
from restante.lifecycle import Status
from restante.models.accounts import DEFAULT_KEEP_PAYLOAD_SECONDS
from restante.models.members import Role
from restante.reporting.events.event_detail import (
    EventDetail,
    VisibleContent,
    inspect_event,
    read_content,
)
from restante.reporting.events.event_labels import load_labels
from restante.reporting.search.event_rows import RUN_COLUMNS
from restante.storage.clock import format_timestamp
from restante_server.cli import base, output
from restante_server.cli.transactions import run_as_admin
from restante_server.escaping import escape_unprintable

FORMAT = "restante-event-1"
"""The SDKs tell this JSON from a payload by its `format`. Change it only with an incompatible change."""
PREVIEW_LENGTH = 120
_HEADER_FIELDS = (
    *("event_id", "title", "status", "type", "project", "recipient", "sender", "ordering_key"),
    *("correlation_id", "created_at", "finished_at", "attempts"),
)
_REDACTED = (
    "The tenant redacts payload fields, so those fields, the title, the result, the steps and the "
    "answers are hidden. To see them, run `restante event show` with --unredacted."
)

unredacted_option = click.option(
    "--unredacted", is_flag=True, help="Also show what the tenant's redaction rules hide."
)


def choose_reader(admin: AdminCaller, *, unredacted: bool) -> AdminCaller:
    """Return a caller to whom the redaction rules apply, unless `--unredacted` was given."""
    return admin if unredacted else replace(admin, role=Role.OPERATOR)


def get_event(session: Session, admin: AdminCaller, event_id: str) -> EventDetail:
    """Return an event's metadata, or raise an error that repeats the ID."""
    try:
        return inspect_event(session, admin, decode_id(Prefix.EVENT, event_id))
    except NotFound:
        raise NotFound(
            f"No event in this tenant has the ID {event_id!r}. Find it with `restante event list`."
        ) from None


def explain_missing_payload(session: Session, admin: AdminCaller, event: EventDetail) -> str:
    """Say why an event has no payload any more, and how to keep those of later events."""
    if event.erased:
        return "The event was erased, with its payload, steps and answers."
    if event.status is not Status.COMPLETED:
        return "The payload, steps and answers were deleted when the event was archived."
    slug = event.envelope["project"]
    seconds = load_projects(session, admin.tenant_id)[slug].keep_payload_seconds
    rule = f"keeps them for {seconds:,} seconds after" if seconds else "deletes them on"
    suggested = max(DEFAULT_KEEP_PAYLOAD_SECONDS, min(2 * seconds, MAX_KEEP_PAYLOAD_SECONDS))
    return (
        f"The payload, steps and answers are no longer kept. The project {slug} {rule} completion. "
        "To keep those of future events for longer, run "
        f"`restante project update {slug} --keep-payload-seconds {suggested}`."
    )


@base.command(examples=["restante event show evt_…", "restante event show evt_… --json > job.json"])
@base.tenant_option
@click.argument("event_id", type=str.strip)
@unredacted_option
def show(tenant: str, event_id: str, *, unredacted: bool) -> None:
    """Show an event's payload, steps, answers, attempts and run report.

    The results of steps and the answers are shortened to one line each. --json prints them whole,
    and `make_delivery` in the SDKs accepts that JSON. The audit log records the read.
    """

    def work(session: Session, admin: AdminCaller) -> tuple[dict[str, Any], VisibleContent]:
        reader = choose_reader(admin, unredacted=unredacted)
        event = get_event(session, reader, event_id)
        content = read_content(session, reader, decode_id(Prefix.EVENT, event_id))
        return _collect_facts(session, reader, event, content), content

    facts, content = run_as_admin(tenant, work)
    if not output.wants_json():
        click.echo("\n".join(map(escape_unprintable, _describe(facts, content))))
        return
    stored = {
        "payload": content.payload.read() if content.payload else None,
        "result": content.result,
        "progress": content.progress,
        "steps": format_results(content.saved) or b"{}",
        "answers": content.answers or b"{}",
    }
    click.echo(output.format_json_with(facts, stored))


def _collect_facts(
    session: Session, admin: AdminCaller, event: EventDetail, content: VisibleContent
) -> dict[str, Any]:
    label = load_labels(session, admin, [event.event_id])[event.event_id]
    run = label.run.report if label.run else None
    if run and content.rules:
        run = {name: run[name] for name in (*RUN_COLUMNS, "session_id") if name in run}
    incomplete = _REDACTED if content.rules else None
    if content.payload is None:
        incomplete = explain_missing_payload(session, admin, event)
    producer = event.envelope["producer"]
    return {
        "format": FORMAT,
        **output.serialize_fields(event, "event_id", "status", "sequence_number", "recipient_id"),
        "recipient": display_names(session, admin.tenant_id, [event.recipient_id]).get(
            event.recipient_id
        ),
        "sender": producer["name"] or producer["kind"],
        **event.envelope,
        "title": label.title,
        **output.serialize_fields(event, "available_at", "first_claimed_at", "finished_at"),
        **output.serialize_fields(event, "attempts", "max_attempts", "last_error", "answered_by"),
        "trace": content.trace,
        "timeline": event.timeline,
        "run": run,
        "incomplete": incomplete,
        "step_log": list(_build_log(content.saved)) or list(map(_build_call_entry, event.calls)),
    }


def _build_log(saved: Sequence[StepRow]) -> Iterator[dict[str, Any]]:
    reader = RecordReader()
    for row in saved:
        entry = _build_entry(row)
        if row.is_step:
            yield {"kind": "step", **entry}
        elif row.question_id:
            entry |= {"to": row.addressee, "step": row.asked_in, **describe_enclosing_steps(row)}
            yield {"kind": "question", **entry}
        elif failed := list(reader.read_new_calls(row)):
            yield from map(_build_call_entry, failed)
        else:
            yield {"kind": "retry", **entry, "name": None, "saved_as": row.name}


def _build_call_entry(call: Call) -> dict[str, Any]:
    if not isinstance(call, FailedCall):
        return {"kind": "step", **_build_entry(call)}
    details = {"saved_as": call.saved_as, **call.cause._asdict()}
    return {"kind": "failure", **_build_entry(call), **details}


def _build_entry(item: StepRow | Call) -> dict[str, Any]:
    return {"name": item.name, "at": format_timestamp(item.saved_at), "generation": item.generation}


def _describe(facts: Mapping[str, Any], content: VisibleContent) -> Iterator[str]:
    """Yield the lines for a person. The caller escapes them."""
    yield from _format_fields({name: facts[name] for name in _HEADER_FIELDS})
    payload = content.payload.read() if content.payload else None
    sections = {
        "run": _format_fields(facts["run"] or {}),
        "last_error": _format_fields(facts["last_error"] or {}),
        "trace": (content.trace or "").splitlines(),
        "timeline": [_format_timeline_entry(entry) for entry in facts["timeline"]],
        "payload": [output.format_stored_json(payload)] if payload else [],
        "steps": _describe_steps(facts["step_log"], content),
        "result": [output.format_stored_json(content.result)] if content.result else [],
        "note": [facts["incomplete"]] if facts["incomplete"] else [],
    }
    for heading, lines in sections.items():
        if lines:
            yield f"{heading}:"
            yield from (f"  {line}" for line in lines)


def _format_fields(fields: Mapping[str, Any]) -> list[str]:
    return [f"{name + ':':<16} {value}" for name, value in fields.items() if value is not None]


def _format_timeline_entry(entry: Mapping[str, Any]) -> str:
    details = (
        f"{name}={value}" for name, value in entry.items() if name not in ("at", "kind") and value
    )
    return " ".join([entry["at"], entry["kind"], *details])


def _describe_steps(log: list[dict[str, Any]], content: VisibleContent) -> list[str]:
    lines, rows = [], (row for row in content.saved if not row.is_failure_record)
    for entry in log:
        if entry["kind"] == "retry":
            lines.append(f"{entry['at']} retry requested")
            continue
        kind = "failed call" if entry["kind"] == "failure" else entry["kind"]
        name = "[redacted]" if entry["name"] is None else entry["name"] or "(no name)"
        line = f"{entry['at']} {kind} {name}{'' if entry['generation'] else ' (kept)'}"
        if entry["kind"] == "failure":
            cause = Cause(entry["error"], entry["message"], entry["cancelled"]).describe()
            lines.append(f"{line}: {' '.join(cause.split())}" if cause else line)
        elif (row := next(rows, None)) is None:
            lines.append(line)
        elif row.question_id is None:
            lines.append(f"{line}: {_preview(row.result)}")
        else:
            recipient = f" to {row.addressee}" if row.addressee else ""
            lines.append(
                f"{line}{recipient}: {_preview(row.question) if row.question else 'erased'}"
            )
            lines.append(f"  {_describe_outcome(row.result)}")
    return lines


def _describe_outcome(outcome: bytes | None) -> str:
    if outcome is None:
        return "no answer"
    fields = parse_without_result(outcome)
    if fields["status"] != Status.COMPLETED:
        return f"no answer: {fields['status']}"
    person = f" by {fields['answered_by']['email']}" if fields["answered_by"] else ""
    return f"answered{person}: {_preview(extract_result(outcome))}"


def _preview(stored: bytes | None) -> str:
    stored = stored or b"null"
    text = " ".join(stored[: 4 * PREVIEW_LENGTH + 4].decode(errors="ignore").split())
    if len(stored) <= 4 * PREVIEW_LENGTH and len(text) <= PREVIEW_LENGTH:
        return text
    return f"{text[:PREVIEW_LENGTH]}… ({len(stored):,} bytes)"
