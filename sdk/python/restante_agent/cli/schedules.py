"""The `schedule` commands."""

from __future__ import annotations

from datetime import datetime
from typing import Any

import click

from restante_agent.api_types import Publication, Schedule
from restante_agent.cli.options import (
    Connection,
    event_options,
    id_argument,
    idempotency_option,
    json_option,
    option_with_default,
    own_project_option,
    pass_connection,
    warn_if_report_is_ignored,
)
from restante_agent.cli.output import print_fields, print_json, print_table, to_json_text

schedule_argument = id_argument(
    "schedule_id", "sch_", "To find a schedule's ID, run `restante-agent schedule list`."
)


@click.group()
def schedule() -> None:
    """Publish an event on a recurring schedule (cron)."""


@schedule.command("create")
@pass_connection
@json_option
@click.option("--name", required=True, help="Label for the schedule.")
@click.option(
    "--cron",
    required=True,
    help="Minute, hour, day of month, month and day of week, such as '0 9 * * MON-FRI'.",
)
@option_with_default("--timezone", default="UTC", help="IANA time zone, such as Europe/Berlin.")
@option_with_default(
    "--coalesce/--no-coalesce",
    default=True,
    help="Whether an occurrence cancels the schedule's earlier events that are still pending.",
)
@event_options
@idempotency_option
def create_schedule(connection: Connection, name: str, cron: str, **fields: Any) -> None:
    """Create a schedule that publishes an event to one or more agents.

    PAYLOAD is a JSON object, @file, or - for stdin.
    """
    options = {key: fields.pop(key) for key in ("timezone", "coalesce", "idempotency_key")}
    event = Publication(**fields)
    with connection.client() as client:
        warn_if_report_is_ignored(client, event.report)
        created = client.create_schedule(name, cron, event, **options)
    connection.print_result(
        created.raw,
        f"Created {created.schedule_id}. The first occurrence is at {_format(created.next_at)}.",
    )


@schedule.command("list")
@pass_connection
@json_option
@own_project_option
def list_schedules(connection: Connection, project: str | None) -> None:
    """List the schedules that you created."""
    with connection.client() as client:
        found = client.schedules(project=project)
    if found and not connection.as_json:
        rows = (
            (s.schedule_id, s.name, s.cron, s.timezone, _get_status(s), _format(s.next_at))
            for s in found
        )
        print_table(["schedule", "name", "cron", "timezone", "status", "next"], rows)
    else:
        listing = {"schedules": [item.raw for item in found], "next_page_token": None}
        connection.print_result(listing, "No schedules.")


@schedule.command("show")
@pass_connection
@json_option
@schedule_argument
@own_project_option
def show_schedule(connection: Connection, **options: Any) -> None:
    """Show a schedule, its event, and why it is paused or delayed."""
    with connection.client() as client:
        found = client.schedule(**options)
    if connection.as_json:
        print_json(found.raw)
        return
    print_fields(
        {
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
    )


@schedule.command("pause")
@pass_connection
@json_option
@schedule_argument
@own_project_option
def pause_schedule(connection: Connection, **options: Any) -> None:
    """Stop publishing until the schedule is resumed."""
    with connection.client() as client:
        paused = client.pause_schedule(**options)
    connection.print_result(paused.raw, f"Paused {paused.schedule_id}.")


@schedule.command("resume")
@pass_connection
@json_option
@schedule_argument
@own_project_option
def resume_schedule(connection: Connection, **options: Any) -> None:
    """Resume a schedule. Occurrences from the pause are not published."""
    with connection.client() as client:
        resumed = client.resume_schedule(**options)
    connection.print_result(
        resumed.raw,
        f"Resumed {resumed.schedule_id}. The next occurrence is at {_format(resumed.next_at)}.",
    )


@schedule.command("delete")
@pass_connection
@json_option
@schedule_argument
@own_project_option
def delete_schedule(connection: Connection, **options: Any) -> None:
    """Delete a schedule. Its events stay in their inboxes."""
    with connection.client() as client:
        deleted = client.delete_schedule(**options)
    connection.print_result(
        {"schedule_id": deleted.schedule_id, "deleted": True}, f"Deleted {deleted.schedule_id}."
    )


def _get_status(found: Schedule) -> str:
    return "paused" if found.paused else "delayed" if found.delayed_reason else "active"


def _format(moment: datetime | None) -> str | None:
    return None if moment is None else f"{moment:%Y-%m-%dT%H:%M:%SZ}"
