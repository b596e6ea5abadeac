"""The `restante event` group, and its commands that list events and send one again."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

import click
from sqlalchemy.orm import Session

from restante.accounts.admin import AdminCaller
from restante.errors import RecipientRefused, ValidationFailed
from restante.ids import Prefix, parse_id
from restante.inbox.events.publication import Published
from restante.inbox.publishing.kept_work import KeptWork, Start
from restante.inbox.reading.event_filter import LIST_FILTERS, EventFilter
from restante.lifecycle import Status
from restante.operations import resend
from restante.reporting.events.event_detail import read_payload
from restante.reporting.search.event_rows import list_event_rows
from restante.storage.pagination import Page
from restante.storage.transaction import Database
from restante_server.cli import base, erasure, event_details, output
from restante_server.cli.event_filters import filter_options, read_filter
from restante_server.cli.transactions import get_admin_caller, open_database, run_as_admin

_COLUMNS = ("event_id", "available_at", "recipient", "status", "type", "cost_usd", "title")


@click.group(
    cls=base.Group, commands=[event_details.show, erasure.cancel_events, erasure.erase_event]
)
def event() -> None:
    """List, show, resend, cancel or erase events."""


@event.command(
    "list",
    examples=[
        "restante event list --recipient support --since 7d",
        "restante event list --status completed --all --json",
    ],
)
@base.tenant_option
@filter_options(LIST_FILTERS)
@base.pagination_options
@click.option("--all", "lists_all", is_flag=True, help="Print every match, and ignore --limit.")
@event_details.unredacted_option
def list_events(
    tenant: str, *, limit: int, token: str | None, lists_all: bool, unredacted: bool, **filters: Any
) -> None:
    """List events with the console's filters, newest first.

    The list has no archived events, and scheduled ones only with --status scheduled. To read a
    payload or a result, run `restante event show`.
    """
    with open_database() as database:
        admin = database.run(lambda session: get_admin_caller(session, tenant))
        chosen = database.run(lambda session: read_filter(session, admin, LIST_FILTERS, filters))
        reader = event_details.choose_reader(admin, unredacted=unredacted)
        pages = _iter_pages(database, reader, chosen, token, None if lists_all else limit)
        if lists_all:
            output.print_stream("events", (page.items for page in pages), _COLUMNS)
            return
        rows = []
        for page in pages:
            rows += page.items
            token = page.next_token
    output.print_page("events", Page(rows, token), _COLUMNS)
    if not (rows or chosen.status or output.wants_json()):
        output.print_notice("To list the events that are not due yet, add --status scheduled.")


def _iter_pages(
    database: Database,
    admin: AdminCaller,
    filters: EventFilter,
    token: str | None,
    limit: int | None,
) -> Iterator[Page[dict[str, Any]]]:
    """Yield pages, each from its own transaction, until they have `limit` rows or the list ends."""
    has_matches = token is not None
    while True:
        read = partial(list_event_rows, admin=admin, filters=filters, token=token, limit=limit)
        page = database.read(read)
        has_matches = has_matches or bool(page.items)
        if page.next_token is None and not has_matches:
            filters.check_sender()
        yield page
        token, limit = page.next_token, limit and limit - len(page.items)
        if token is None or limit == 0:
            return


@event.command(
    "resend",
    examples=["restante event resend evt_…", "restante event resend evt_… --from-step draft"],
)
@base.tenant_option
@click.argument("event_id", type=str.strip)
@click.option(
    "--from-step",
    metavar="NAME",
    help="Keep the steps and answers that were saved before this step or failed call. Nothing is "
    "kept from the first question to a person onward.",
)
@click.option(
    "--keep-steps", is_flag=True, help="Like --from-step, but start after the last saved step."
)
def resend_event(tenant: str, event_id: str, *, from_step: str | None, keep_steps: bool) -> None:
    """Send a copy of a completed, quarantined or cancelled event.

    The copy goes to the same agent, and a quarantined original is discarded. The copy has a new
    event ID, so each step that is not kept runs again, with its side effects.
    """
    if keep_steps and from_step is not None:
        raise click.UsageError("Pass either --from-step or --keep-steps, not both.")
    start = Start.AFTER_LAST_STEP if keep_steps else from_step

    def work(session: Session, admin: AdminCaller) -> tuple[Published, KeptWork, Status]:
        original = event_details.get_event(session, admin, event_id)
        if (payload := read_payload(session, admin, parse_id(Prefix.EVENT, event_id))) is None:
            raise ValidationFailed(event_details.explain_missing_payload(session, admin, original))
        fields: dict[str, Any] = {
            name: original.envelope.get(name) for name in resend.EDITABLE_FIELDS
        }
        recipient_id = parse_id(Prefix.AGENT, original.recipient_id)
        try:
            copy, kept = resend.resend(
                session,
                admin,
                recipient_id,
                copy_of=event_id,
                from_step=start,
                shown_status=original.status,
                payload=payload,
                **fields,
            )
        except RecipientRefused:
            raise ValidationFailed(
                f"The agent {original.recipient_id} was removed, or has lost its access to the "
                f"project {fields['project']}. Restore its access, or use Send again in the console "
                "to choose another agent."
            ) from None
        return copy, kept, original.status

    copy, kept, status = run_as_admin(tenant, work)
    data = {
        "event_id": copy.public_id,
        "copy_of": event_id,
        "kept_steps": kept.step_names,
        "kept_answers": kept.answer_names,
        "warning": kept.warning,
    }
    summary = "All steps run again." if start is None else kept.summary
    if status is Status.QUARANTINED:
        summary += " The original was discarded."
    output.print_result(data, f"Sent the copy {copy.public_id}. {summary}")
    if kept.warning:
        output.print_notice(f"Warning: {kept.warning}")
