"""The `schedule` commands."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import click

from restante_agent._internal.logs import print_text
from restante_agent.cli.options import (
    Connection,
    combine_options,
    event_options,
    idempotency_option,
    option_with_default,
    own_project_option,
    pass_connection,
    warn_if_report_is_ignored,
)
from restante_agent.cli.output import to_json_text
from restante_agent.cli.schedule_differences import list_differences
from restante_agent.cli.usage import SuggestingGroup
from restante_agent.errors import ScheduleExists
from restante_agent.types import Publication, Schedule

ONLY_CREATOR = (
    "A client sees only the schedules that it created. A tenant admin can see all of them."
)
schedule_argument = click.argument("reference", metavar="SCHEDULE")
schedule_options = combine_options(pass_connection, schedule_argument, own_project_option)


def _require_quoted(
    _context: click.Context, _parameter: click.Parameter, cron: str | None
) -> str | None:
    """Reject a single word, which is what remains of an expression without quotes."""
    if cron and len(cron.split()) == 1 and not cron.startswith("@"):
        raise click.BadParameter(
            f"Expected five fields, but got {cron!r}. Put the expression in quotes, as in "
            "--cron '0 9 * * *', or the shell splits it and replaces each * with file names."
        )
    return cron


@click.group(cls=SuggestingGroup)
def schedule() -> None:
    """Publish an event on a recurring schedule (cron)."""


@schedule.command("create")
@pass_connection
@click.option("--name", required=True, help="Name that none of your other schedules has.")
@click.option(
    "--cron",
    required=True,
    callback=_require_quoted,
    is_eager=True,  # Without quotes, the rest of the expression would be reported as the payload.
    help="Minute, hour, day of month, month and day of week, such as '0 9 * * MON-FRI'.",
)
@option_with_default("--timezone", default="UTC", help="IANA time zone, such as Europe/Berlin.")
@option_with_default(
    "--coalesce/--no-coalesce",
    default=True,
    help="Whether an occurrence cancels the schedule's earlier events that are still pending.",
)
@event_options()
@idempotency_option
@click.option(
    "--if-missing",
    is_flag=True,
    help="If you already have a schedule with this name, leave it unchanged and name the options "
    "that differ.",
)
def create_schedule(
    connection: Connection, name: str, cron: str, *, if_missing: bool, **fields: Any
) -> None:
    """Create a schedule that publishes an event to one or more agents.

    PAYLOAD is text, a JSON object, @file, or - for stdin. Text is sent as {"text": …}.
    """
    options = {key: fields.pop(key) for key in ("timezone", "coalesce", "idempotency_key")}
    event = Publication(**fields)
    client = connection.client
    warn_if_report_is_ignored(client, event.report)
    try:
        created = client.schedules.create(name, cron, event, **options)
    except ScheduleExists:
        if not if_missing:
            raise
        existing = client.schedules.get(name)
        connection.print_result(
            {key: existing.raw[key] for key in ("schedule_id", "next_at")} | {"created": False},
            f"Schedule {name} already exists and was not changed: {existing.schedule_id}",
        )
        given = fields | options | {"cron": cron}
        del given["idempotency_key"]
        if differing := ", ".join(list_differences(client, existing, given)):
            print_text(
                f"Warning: these options differ from what exists, and were not applied: {differing}.",
                stderr=True,
            )
        return
    connection.print_result(
        {**created.raw, "created": True} if if_missing else created.raw,
        f"Created {created.schedule_id}. The first occurrence is at {_format(created.next_at)}.",
    )


@schedule.command("update")
@pass_connection
@schedule_argument
@click.option("--cron", callback=_require_quoted, is_eager=True, help="New cron expression.")
@click.option("--timezone", help="New IANA time zone.")
@event_options(required=False)
def update_schedule(
    connection: Connection, reference: str, project: str | None, **fields: Any
) -> None:
    """Change a schedule's time or event. Whatever you leave out keeps its value.

    SCHEDULE is the schedule's name or ID.

    PAYLOAD is text, a JSON object, @file, or - for stdin. Text is sent as {"text": …}.
    --to replaces all recipients. The schedule stays in its project.
    """
    given = {name: value for name, value in fields.items() if value not in (None, (), [])}
    if not given:
        raise click.UsageError("Nothing to change. Pass a payload or an option such as --cron.")
    changes = {name: given.pop(name, None) for name in ("cron", "timezone")}
    client = connection.client
    warn_if_report_is_ignored(client, given.get("report"))
    found = client.schedules.get(reference, project=project)
    if given:
        event = dict(found.event or {})
        if event["type"] == event["payload"].get("type"):  # The type follows the payload.
            event["type"] = given.get("payload", {}).get("type", event["type"])
        changes["event"] = event | given
    updated = client.schedules.update(found.schedule_id, project=found.project, **changes)
    state = (
        "It is paused"
        if updated.paused
        else f"The next occurrence is at {_format(updated.next_at)}"
    )
    connection.print_result(updated.raw, f"Updated {updated.schedule_id}. {state}.")


@schedule.command("list")
@pass_connection
@own_project_option
def list_schedules(connection: Connection, project: str | None) -> None:
    """List the schedules that you created."""
    found = connection.client.schedules.list(project=project)
    rows = (
        (s.schedule_id, s.name, s.cron, s.timezone, _get_status(s), _format(s.next_at))
        for s in found
    )
    connection.print_list(
        "schedules", found, ["schedule", "name", "cron", "timezone", "status", "next"], rows
    )
    if not (found or connection.as_json):
        print_text(ONLY_CREATOR, stderr=True)


@schedule.command("show")
@schedule_options
def show_schedule(connection: Connection, reference: str, project: str | None) -> None:
    """Show a schedule, its event, and why it is paused or delayed.

    SCHEDULE is the schedule's name or ID.
    """
    found = connection.client.schedules.get(reference, project=project)
    fields: dict[str, object] = {
        "schedule": found.schedule_id,
        "name": found.name,
        "cron": found.cron,
        "timezone": found.timezone,
        "coalesce": "yes" if found.coalesce else "no",
        "status": _get_status(found),
        "reason": found.paused_reason or found.delayed_reason,
        "next": _format(found.next_at),
        "last": _format(found.last_published_at),
        "event": to_json_text(found.event),
    }
    connection.print_result(found.raw, fields)


@schedule.command("pause")
@schedule_options
def pause_schedule(connection: Connection, reference: str, project: str | None) -> None:
    """Stop publishing until the schedule is resumed.

    SCHEDULE is the schedule's name or ID.
    """
    paused = connection.client.schedules.pause(reference, project=project)
    connection.print_result(paused.raw, f"Paused {paused.schedule_id}.")


@schedule.command("resume")
@schedule_options
def resume_schedule(connection: Connection, reference: str, project: str | None) -> None:
    """Resume a schedule. Occurrences from the pause are not published.

    SCHEDULE is the schedule's name or ID.
    """
    resumed = connection.client.schedules.resume(reference, project=project)
    connection.print_result(
        resumed.raw,
        f"Resumed {resumed.schedule_id}. The next occurrence is at {_format(resumed.next_at)}.",
    )


@schedule.command("delete")
@schedule_options
def delete_schedule(connection: Connection, reference: str, project: str | None) -> None:
    """Delete a schedule. Its events stay in their inboxes.

    SCHEDULE is the schedule's name or ID.
    """
    deleted = connection.client.schedules.delete(reference, project=project)
    connection.print_result(
        {"schedule_id": deleted.schedule_id, "deleted": True}, f"Deleted {deleted.schedule_id}."
    )


def _get_status(found: Schedule) -> str:
    return "paused" if found.paused else "delayed" if found.delayed_reason else "active"


def _format(moment: datetime | None) -> str | None:
    return None if moment is None else f"{moment:%Y-%m-%dT%H:%M:%SZ}"
