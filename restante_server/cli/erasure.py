"""The commands that erase an event or an agent, and that cancel events."""

from __future__ import annotations

import sys
from dataclasses import asdict
from typing import Any

import click
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.bulk import jobs
from restante.bulk.jobs import BulkRequest, JobPreview
from restante.bulk.waiting_events import select_waiting
from restante.erasure import agents, events
from restante.errors import EventFinal, NotFound, ValidationFailed
from restante.ids import Prefix, decode_id
from restante.inbox.reading.event_filter import CANCEL_FILTERS
from restante.inbox.state.cancel import cancel_as_admin
from restante.lifecycle import Status
from restante.models.accounts import ClientStatus
from restante.models.bulk import BulkAction, BulkJob, JobState
from restante_server.cli import base
from restante_server.cli.accounts import get_agent
from restante_server.cli.event_details import get_event
from restante_server.cli.event_filters import filter_options, read_filter
from restante_server.cli.jobs import finish_job
from restante_server.cli.output import print_result, serialize_fields
from restante_server.cli.progress import Progress
from restante_server.cli.transactions import get_admin_caller, open_database, run_as_admin

erasure_reason_option = base.reason_option(
    "An explanation for the audit log, which is never erased.",
    default="Requested on the command line.",
)


@base.command(
    "erase", examples=['restante event erase --tenant acme evt_… --reason "Request 4711"']
)
@base.tenant_option
@click.argument("event_id", type=str.strip)
@erasure_reason_option
@base.yes_option
def erase_event(tenant: str, event_id: str, *, reason: str, yes: bool) -> None:
    """Permanently erase an event's content.

    Its copies and its original are erased too.
    An event that is not final is cancelled, even if it is claimed. IDs, names and audit entries stay.
    """
    base.confirm_in_terminal(
        f"Permanently erase the event {event_id!r}, with its copies and its original?", yes=yes
    )

    def work(session: Session, admin: AdminCaller) -> events.ErasedEvent:
        try:
            return events.erase_event(session, admin, decode_id(Prefix.EVENT, event_id), reason)
        except NotFound:
            raise NotFound(f"No event in this tenant has the ID {event_id!r}.") from None

    erased = run_as_admin(tenant, work)
    lines = [f"Erased {erased.event_id}. Its status is {erased.status}."]
    lines += [f"Also erased {copy}, which shares its content." for copy in erased.copies]
    print_result(asdict(erased), *lines)


@base.command(
    "erase", examples=['restante agent erase --tenant acme packer --reason "Request 4711"']
)
@base.tenant_option
@click.argument("agent")
@erasure_reason_option
@base.yes_option
def erase_agent(tenant: str, agent: str, *, reason: str, yes: bool) -> None:
    """Permanently erase the data of a removed agent.

    AGENT is the agent's name or ID. This erases every event that the agent received or published,
    and deletes its memory, room posts and schedules. If the command is interrupted, run it again.
    """
    base.confirm_in_terminal(f"Permanently erase the data of the agent {agent!r}?", yes=yes)
    with open_database() as database, Progress("Erasing", unit="events") as progress:
        admin = database.run(lambda session: get_admin_caller(session, tenant))

        def start(session: Session) -> bytes:
            found = get_agent(session, admin, agent)
            if found.status is not ClientStatus.REMOVED:
                raise ValidationFailed(
                    f"The agent {agent!r} is {found.status}. Run `restante agent remove` first."
                )
            return agents.start_agent_erasure(session, admin, found.public_id, reason)

        job = finish_job(database, admin, database.run(start), progress)
    text = f"Erased the data of {agent}. Events erased: {job.done}."
    _print_job(job, text)


@base.command(
    "cancel",
    examples=[
        "restante event cancel --tenant acme evt_…",
        "restante event cancel --tenant acme --sender ci --dry-run",
        'restante event cancel --tenant acme --sender ci\n--reason "A faulty release"',
    ],
)
@base.tenant_option
@click.argument("event_id", type=str.strip, required=False)
@filter_options(CANCEL_FILTERS)
@erasure_reason_option
@click.option("--dry-run", is_flag=True, help="Count the events, but change nothing.")
def cancel_events(
    tenant: str, event_id: str | None, *, reason: str, dry_run: bool, **filters: Any
) -> None:
    """Cancel an event, or the waiting events that match.

    Give an ID or at least one filter. If the event with that ID is claimed, its worker is asked to
    stop. Filters select only pending and scheduled events, and none that are published after the
    command has started.
    """
    has_filter = any(value is not None for value in filters.values())
    if event_id is not None:
        if has_filter or dry_run:
            raise click.UsageError("An event ID cannot be combined with filters or --dry-run.")
        _cancel_one(tenant, event_id, reason)
        return
    if not has_filter:
        raise click.UsageError(
            "Pass an event ID, or at least one filter, such as --recipient, --sender or --type."
        )
    job: BulkJob | JobPreview
    with open_database() as database, Progress("Selecting events") as progress:
        admin = database.run(lambda session: get_admin_caller(session, tenant))
        chosen = database.run(lambda session: read_filter(session, admin, CANCEL_FILTERS, filters))
        selection = select_waiting(database, admin, chosen)
        request = BulkRequest(action=BulkAction.CANCEL, chosen=selection, reason=reason)
        if dry_run:
            job = database.run(lambda session: jobs.preview_job(session, admin, request))
            text = f"Events that would be cancelled: {job.total}. Nothing was changed."
        else:
            job_id = database.run(lambda session: jobs.start_job(session, admin, request))
            progress.start_step("Cancelling", unit="events")
            job = finish_job(database, admin, job_id, progress)
            text = f"Events cancelled: {job.done} of {job.total}."
            if job.skipped:
                text += (
                    f"\nSkipped because they were no longer pending or scheduled: {job.skipped}."
                )
    if job.capped:
        text += "\nMore events match than one job can take. Run the command again for the rest."
    if chosen.status is None and not chosen.includes_scheduled:
        text += "\nWith --since, scheduled events are selected only with --status scheduled."
    _print_job(job, text)


def _cancel_one(tenant: str, event_id: str, reason: str) -> None:
    def work(session: Session, admin: AdminCaller) -> str:
        get_event(session, admin, event_id)  # Its error repeats the ID.
        try:
            return cancel_as_admin(session, admin, decode_id(Prefix.EVENT, event_id), reason)
        except EventFinal as error:
            if (status := error.members["event_status"]) == Status.CANCELLED:
                return Status.CANCELLED
            raise ValidationFailed(
                f"The event is already {status}, so you cannot cancel it."
            ) from None

    status = run_as_admin(tenant, work)
    text = f"Cancelled {event_id}."
    if status != Status.CANCELLED:
        text = (
            f"Asked the worker that holds {event_id} to stop. "
            "The event is cancelled unless the worker completes it."
        )
    print_result({"event_id": event_id, "status": status}, text)


def _print_job(job: BulkJob | JobPreview, text: str) -> None:
    """Print a job's result. Exit with code 1 if it was stopped before its end."""
    counts = serialize_fields(job, "matched", "capped", "total")
    if isinstance(job, JobPreview):
        dry_run = {"job_id": None, "action": "cancel", "state": "dry_run", "agent_id": None}
        print_result(dry_run | counts | {"done": 0, "skipped": 0}, text)
        return
    data: dict[str, Any] = {
        "job_id": job.public_id,
        "action": job.action,
        "state": job.state,
        "agent_id": job.agent_public_id,
        **counts,
        **serialize_fields(job, "done", "skipped"),
    }
    is_stopped = job.state is JobState.CANCELLED
    if is_stopped:
        text = f"The job was stopped after {job.done} events. Run the command again to finish."
    print_result(data, text)
    if is_stopped:
        sys.exit(1)
