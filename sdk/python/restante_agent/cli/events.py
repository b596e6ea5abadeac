"""The commands that publish, claim, settle and inspect events."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any

import click

from restante_agent._internal import clock
from restante_agent._internal.logs import print_text
from restante_agent.cli.options import (
    Connection,
    causation_option,
    combine_options,
    event_options,
    id_argument,
    idempotency_option,
    json_object,
    json_result,
    option_with_default,
    pass_connection,
    projects_option,
    timestamp,
    warn_if_report_is_ignored,
)
from restante_agent.cli.output import describe_presence, preview, print_json, print_table
from restante_agent.client import BlockingAdapter, Client, run_blocking
from restante_agent.errors import (
    TRANSIENT_ERRORS,
    ConfigurationError,
    CursorGone,
    NotFound,
    RestanteError,
)
from restante_agent.types import Event, FailureOutcome, Page, Publication
from restante_agent.types.outcomes import AttemptFailed, Reject
from restante_agent.types.publishing import with_default_type
from restante_agent.worker.actions import ack_or_reject
from restante_agent.worker.backoff import describe_throttle
from restante_agent.worker.error_text import shorten_trace

FOLLOW_WAIT_SECONDS = 30
FOLLOW_RETRY_SECONDS = 5

event_argument = id_argument("event_id", "evt_", "Use the ID that `claim` printed.")
generation_option = click.option(
    "--generation", type=int, required=True, help="The claim generation that `claim` printed."
)
lease_options = combine_options(pass_connection, event_argument, generation_option)


@click.command()
@pass_connection
@event_options()
@causation_option
@click.option(
    "--delay", "delay_seconds", type=float, help="Seconds until the event can be claimed."
)
@click.option(
    "--at",
    "available_at",
    type=timestamp,
    metavar="TIME",
    help="Time at which the event becomes claimable, such as 2026-01-31T12:00:00Z.",
)
@click.option("--supersedes-key", help="Cancel older unclaimed events that have this key.")
@click.option(
    "--corrects",
    help="ID of an earlier event (evt_…) that the new event corrects. You must have published the "
    "earlier event. The correction does not cancel it.",
)
@idempotency_option
def publish(connection: Connection, idempotency_key: str | None, **fields: Any) -> None:
    """Publish an event to one or more agents.

    PAYLOAD is text, a JSON object, @file, or - for stdin. Text is sent as {"text": …}.
    """
    publication = with_default_type(Publication(**fields))
    client = connection.client
    warn_if_report_is_ignored(client, publication.report)
    published = client.publish(publication, idempotency_key=idempotency_key)
    if connection.as_json:
        print_json(published.raw)
        return
    rows = (
        (
            event.sequence_number,
            event.event_id,
            recipient,
            event.status + (" (already published)" if event.existing else ""),
            event.presence and describe_presence(event.presence),
        )
        for recipient, event in zip(fields["recipients"], published.events, strict=True)
    )
    print_table(["sequence", "event", "recipient", "status", "presence"], rows)


@click.command()
@pass_connection
@option_with_default("--limit", default=1, help="Maximum number of events.")
@option_with_default("--lease", "lease_seconds", default=60, help="Lease duration in seconds.")
@projects_option
@click.option("--consumer", help="Name that identifies this worker as the holder of the leases.")
@click.option(
    "--claim-id",
    help="Idempotency key for this claim. If the response is lost, retry with the same ID to "
    "get the same events.",
)
@click.option("--wait", "wait_seconds", type=int, help="Seconds to wait for events, at most 30.")
def claim(connection: Connection, projects: tuple[str, ...], **options: Any) -> None:
    """Claim events. Settle each with ack, release or reject."""
    claimed = connection.client.claim(projects=projects or None, **options)
    if claimed.events and not connection.as_json:
        _print_events(claimed.events, with_lease=True)
    else:
        reason = f" ({claimed.reason})" if claimed.reason else ""
        connection.print_result(claimed.raw, f"Nothing to claim{reason}.")


@click.command()
@lease_options
@click.option(
    "--result", type=json_result, metavar="JSON", help="Any JSON value, @file, or - for stdin."
)
def ack(connection: Connection, event_id: str, generation: int, result: Any) -> None:
    """Acknowledge an event.

    If the server cannot store the result, the event moves to quarantine and the exit code is 3.
    """
    acked = run_blocking(
        ack_or_reject(BlockingAdapter(connection.client), event_id, generation, result)
    )
    if isinstance(acked, Reject):
        raise RestanteError(f"{event_id} was rejected and is in quarantine: {acked.reason}")
    connection.print_result(acked.raw, f"{event_id} {acked.status}")


@click.command()
@lease_options
@click.option(
    "--delay", "delay_seconds", type=float, help="Seconds until the event can be claimed again."
)
@click.option(
    "--error-code",
    help="Record a failed attempt with this code. Without a code, the release does not count as "
    "a failed attempt.",
)
@click.option("--error-message", default="", help="Description of the failure.")
@click.option("--error-trace", help="Stack trace for the console. The sender does not see it.")
@option_with_default(
    "--outcome",
    type=click.Choice([outcome.value for outcome in FailureOutcome]),
    default=FailureOutcome.FAILED.value,
    help="Whether the failed attempt had side effects. Use none if it had no effect, failed if "
    "the work ran and failed, or unknown if you cannot tell.",
)
def release(
    connection: Connection,
    *,
    event_id: str,
    generation: int,
    delay_seconds: float | None,
    error_code: str | None,
    error_message: str,
    error_trace: str | None,
    outcome: str,
) -> None:
    """Return an event to the inbox to be tried again (nack)."""
    trace = error_trace and shorten_trace(error_trace)
    error = None
    if error_code:
        error = AttemptFailed(
            error_code, error_message, outcome=FailureOutcome(outcome), trace=trace
        )
    released = connection.client.release(
        event_id, generation, delay_seconds=delay_seconds, error=error
    )
    connection.print_result(released.raw, f"{event_id} {released.status}")


@click.command()
@lease_options
@click.option("--reason", required=True, help="Reason for the rejection.")
def reject(connection: Connection, event_id: str, generation: int, reason: str) -> None:
    """Move an event to quarantine (the dead-letter queue)."""
    rejected = connection.client.reject(event_id, generation, reason=reason)
    connection.print_result(rejected.raw, f"{event_id} {rejected.status}")


@click.command()
@lease_options
@click.option("--lease", "lease_seconds", type=int, help="New lease duration in seconds from now.")
@click.option(
    "--progress",
    type=json_object,
    metavar="JSON",
    help="Progress to show in the event's receipt, as a JSON object of up to 4 KiB.",
)
def renew(connection: Connection, event_id: str, generation: int, **options: Any) -> None:
    """Extend the lease on an event."""
    renewed = connection.client.renew(event_id, generation, **options)
    text = f"The lease on {event_id} expires in {renewed.lease_remaining_ms // 1000} s."
    if renewed.cancel_requested:
        text += " The sender has asked to cancel the event."
    connection.print_result(renewed.raw, text)


@click.command()
@pass_connection
def stats(connection: Connection) -> None:
    """Show the inbox's event counts and its range of sequence numbers."""
    inbox = connection.client.inbox.stats()
    if connection.as_json:
        print_json(inbox.raw)
        return
    age, last_seen = inbox.oldest_pending_age_seconds, inbox.last_seen_at
    rows = {
        "agent": connection.client.agent_id,
        "pending": f"{inbox.pending} ({inbox.claimable} claimable now)",
        "claimed": inbox.claimed,
        "scheduled": inbox.scheduled,
        "quarantined": inbox.quarantined,
        "oldest pending": "none" if age is None else f"{age:.0f} s",
        "last sequence": inbox.head,
        "oldest cursor": inbox.oldest_cursor,
        "epoch": inbox.epoch,
        "open streams": inbox.streams,
        "last seen": f"{last_seen:%Y-%m-%d %H:%M:%S} UTC" if last_seen else "never",
    }
    print_table(["", ""], rows.items())
    if inbox.throttled_until:
        print_text(describe_throttle(inbox.throttled_until))


@click.command()
@pass_connection
@click.option(
    "--after",
    type=int,
    help="Show the events after this sequence number instead of the newest ones.",
)
@option_with_default("-n", "--limit", default=10, help="Maximum number of events.")
@click.option("--open", "only_open", is_flag=True, help="Omit finished events.")
@projects_option
@click.option("-f", "--follow", is_flag=True, help="Print new events until interrupted.")
@click.option("--json-lines", is_flag=True, help="Print one JSON event per line.")
def tail(
    connection: Connection,
    *,
    after: int | None,
    limit: int,
    only_open: bool,
    projects: tuple[str, ...],
    follow: bool,
    json_lines: bool,
) -> None:
    """Show the newest events without claiming them."""
    if follow and connection.as_json:
        raise ConfigurationError("--json cannot be combined with --follow. Use --json-lines.")
    client = connection.client
    if after is None:
        inbox = client.inbox.stats()
        after = max(inbox.oldest_cursor, inbox.head - limit)
    read = partial(
        client.events.list, projects=projects or None, status="open" if only_open else None
    )
    page = read(after, limit=limit)
    if connection.as_json:
        print_json(page.raw)
    elif json_lines:
        _print_lines(client, page.events, as_json=True)
    elif page.events:
        _print_events(page.events, client)
    else:
        print_text("No events.")
    if follow:
        _follow(client, read, page.next_cursor, page.epoch, as_json=json_lines)


def _follow(client: Client, read: partial[Page], cursor: int, epoch: str, *, as_json: bool) -> None:
    """Print new events until interrupted. If the cursor expires, continue from the head."""
    while True:
        try:
            try:
                page = read(cursor, epoch=epoch, limit=100, wait_seconds=FOLLOW_WAIT_SECONDS)
            except CursorGone as gone:
                lost = (gone.lost or {}).get("count", "unknown")
                print_text(
                    f"Cursor {cursor} is no longer valid (reason: {gone.reason}, events lost:"
                    f" {lost}). Continuing from the newest event.",
                    stderr=True,
                )
                cursor, epoch = gone.head, gone.epoch
                page = read(cursor, epoch=epoch, limit=100)
        except TRANSIENT_ERRORS as error:  # The client has already retried with backoff.
            print_text(f"{error} Retrying.", stderr=True)
            clock.sleep(max(FOLLOW_RETRY_SECONDS, getattr(error, "retry_after_seconds", 0) or 0))
            continue
        cursor, epoch = page.next_cursor, page.epoch
        _print_lines(client, page.events, as_json=as_json)
        if not page.events and not page.has_more:
            # A long poll returns at once while an event is claimable, so pause as the server suggests.
            pause = (page.next_poll_ms or 1000) / 1000
            clock.sleep(pause if page.claimable else min(1.0, pause))


def _print_lines(client: Client, events: Iterable[Event], *, as_json: bool) -> None:
    for event in events:
        if as_json:
            print_json(event.raw)
        else:
            print_text(
                f"{' '.join(map(str, _summarize(event)))}  {_preview_content(event, client)}"
            )


def _print_events(
    events: Iterable[Event], client: Client | None = None, *, with_lease: bool = False
) -> None:
    rows = []
    for event in events:
        raw = event.raw
        if with_lease:
            details = [raw.get("claim_generation"), int(raw.get("lease_remaining_ms") or 0) // 1000]
        else:
            details = [f"{raw.get('attempts', 0)}/{raw.get('max_attempts') or '-'}"]
        rows.append([*_summarize(event), *details, _preview_content(event, client)])
    columns = ["generation", "lease (s)"] if with_lease else ["attempts"]
    print_table(["sequence", "event", "type", "project", "status", *columns, "content"], rows)


def _preview_content(event: Event, client: Client | None) -> str:
    """Return an event's title, followed by its payload or, once it is completed, its result."""
    parts = [event.title, None if event.payload is None else preview(event.payload)]
    if client is not None and event.status == "completed":
        try:
            result = client.events.get(event.event_id).result
            parts.append(None if result is None else f"result: {preview(result)}")
        except (NotFound, *TRANSIENT_ERRORS):
            parts.append("result not available")
    return "  ".join(filter(None, parts)) or "-"


def _summarize(event: Event) -> list[object]:
    return [event.sequence_number, event.event_id, event.type, event.project, event.status]
