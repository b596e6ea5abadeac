"""The `claim` command. Its output is enough for a model that remembers no earlier command."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import click

from restante_agent._internal.logs import print_text
from restante_agent.cli.leases import Lease, get_manual_consumer, lease_seconds_option
from restante_agent.cli.options import (
    Connection,
    option_with_default,
    pass_connection,
    projects_option,
)
from restante_agent.cli.output import format_command, format_count, print_json
from restante_agent.client import Client
from restante_agent.errors import RestanteError
from restante_agent.types import ActiveClaims, Claim
from restante_agent.worker.backoff import describe_throttle


@click.command()
@pass_connection
@option_with_default(
    "--limit", type=click.IntRange(1, 1000), default=1, help="Maximum number of events."
)
@lease_seconds_option
@projects_option
@click.option(
    "--held",
    is_flag=True,
    help="Claim nothing, and show the events that earlier `claim` commands still hold.",
)
@click.option(
    "--consumer",
    help="Name of the holder of the leases. Default: this machine's host name, then -manual.",
)
@click.option(
    "--claim-id",
    help="Idempotency key for this claim. If the response is lost, retry with the same ID to "
    "get the same events.",
)
@click.option(
    "--wait", "wait_seconds", type=click.IntRange(0, 30), help="Seconds to wait for events."
)
def claim(
    connection: Connection,
    *,
    projects: tuple[str, ...],
    held: bool,
    consumer: str | None,
    **options: Any,
) -> None:
    """Claim events, and show each with the command that acknowledges it.

    End each claim with `ack`, `release` or `reject`. If you need a decision first, run `ask` with
    --event. The event then waits, and a later `claim` returns it with the question and the answer.
    """
    client, name = connection.client, consumer or get_manual_consumer()
    if held:
        _show_held(connection, name)
        return
    claimed = client.claim(
        projects=projects or None,
        consumer=name,
        resumable=True,
        describe=not connection.as_json,
        **options,
    )
    if connection.as_json:
        print_json(claimed.raw)
        return
    if claimed.events:
        print_claimed(claimed)
    else:
        print_text(
            f"Nothing was claimed. {_explain_empty_claim(client, claimed, projects)}".strip()
        )
    new_ids = {event.event_id for event in claimed}
    if earlier := [lease for lease in list_held(client, name) if lease.event_id not in new_ids]:
        command = format_command("claim", "--held", *(["--consumer", name] if consumer else []))
        events = format_count(len(earlier), "event", "events")
        print_text(f"You still hold {events} from earlier claims. For details, run `{command}`.")


def list_held(client: Client, consumer: str) -> list[Lease]:
    """Return a consumer's live leases for a hint, or none if they cannot be listed."""
    try:
        held = client.leases.list(consumer=consumer)
    except RestanteError:
        return []
    return [Lease(event.event_id, event.claim_generation) for event in held]


def print_claimed(claimed: Claim | ActiveClaims) -> None:
    """Print the events of a response with descriptions, and the commands that settle them."""
    print_text(claimed.warning or "")
    leases = [Lease(event.event_id, event.claim_generation) for event in claimed]
    for event, lease in zip(claimed, leases, strict=True):
        # The server has escaped the description. Escaping it again would break its JSON.
        print(f"\n{event.description}\nTo acknowledge this event, run:")
        print_text(format_command("ack", lease.event_id, "--generation", str(lease.generation)))
    print()
    if claimed.advice:
        print_text(claimed.advice)
    target = str(leases[0]) if len(leases) == 1 else "LEASE"
    ask = format_command("ask", "--to", "NAME", "--event", target, "YOUR QUESTION")
    print_text("To give the sender a result, add --result 'YOUR TEXT' to the ack command.")
    if len(leases) > 1:
        print_text("Below, replace LEASE with the event's lease (evt_…:N).")
    print_text(f"To ask a person, and get the event back with the answer: {ask}")
    print_text(f"To find a NAME that is answered by people: {format_command('agents')}")
    print_text(f"To return the event to the inbox: {format_command('release', target)}")
    print_text(f"To give up on it: {format_command('reject', target, '--reason', 'YOUR REASON')}")


def _show_held(connection: Connection, consumer: str) -> None:
    held = connection.client.leases.list(consumer=consumer, describe=not connection.as_json)
    if held.events and not connection.as_json:
        print_claimed(held)
        return
    connection.print_result(
        held.raw,
        "You hold no events from earlier claims. An event whose lease has expired, or that waited"
        f" for an answer, returns through `{format_command('claim')}`.",
    )


def _explain_empty_claim(client: Client, claimed: Claim, projects: tuple[str, ...]) -> str:
    if claimed.spent:
        return "This --claim-id was used before, and its leases have ended. Omit the option."
    if claimed.reason == "paused":
        return "This agent is paused. Its events wait until an administrator resumes it."
    if claimed.throttled_until:
        return describe_throttle(claimed.throttled_until)
    if claimed.reason == "in_flight":
        return "This agent holds as many leases as it may. One of them must end first."
    with suppress(RestanteError):  # The counts need the read scope.
        stats = client.inbox.stats(projects=projects or None)
        counts = {
            "available to a later claim": stats.claimable,
            "waiting for an answer, a retry or an earlier event": stats.pending - stats.claimable,
            "scheduled for later": stats.scheduled,
            "already claimed": stats.claimed,
            "in quarantine": stats.quarantined,
        }
        sentences = [
            f"{format_count(count, 'event is', 'events are')} {state}."
            for state, count in counts.items()
            if count > 0
        ]
        where = f" in {', '.join(projects)}" if projects else ""
        return " ".join(sentences) or f"The inbox has no unfinished events{where}."
    return ""
