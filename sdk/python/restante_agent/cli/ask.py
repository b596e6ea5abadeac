"""The commands that find an agent, ask it and read the answer."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

import click

from restante_agent.cli.options import (
    Connection,
    causation_option,
    delivery_options,
    env_option,
    id_argument,
    idempotency_option,
    json_argument,
    json_payload,
    option_with_default,
    own_project_option,
    pass_connection,
    publish_project_option,
    warn_if_report_is_ignored,
)
from restante_agent.cli.output import describe_presence, print_json, to_json_text
from restante_agent.client import Client
from restante_agent.errors import AskFailed, AskTimedOut
from restante_agent.resources.ask import DEFAULT_TIMEOUT_SECONDS

wait_option = click.option(
    "--wait",
    "wait_seconds",
    type=click.FloatRange(0),
    metavar="SECONDS",
    help="First wait up to this long for it to end.",
)


@click.command()
@pass_connection
@env_option("--project", envvar="RESTANTE_PROJECT", help="List only the agents of this project.")
@click.option("--capability", help="List only the agents that have this capability.")
def agents(connection: Connection, **filters: str | None) -> None:
    """List the agents that you may publish to."""
    entries = connection.client.agents.list(**filters)
    rows = [
        (
            entry.name,
            entry.agent_id,
            entry.presence and describe_presence(entry.presence),
            ", ".join(entry.projects),
            ", ".join(entry.capabilities),
            entry.description,
        )
        for entry in entries
    ]
    columns = ["name", "agent", "presence", "projects", "capabilities", "description"]
    connection.print_list("agents", entries, columns, rows)


@click.command()
@pass_connection
@json_argument("payload", json_payload)
@click.option("--to", "--recipient", "to", help="Name or ID of the agent.")
@click.option("--capability", help="Instead of --to, ask any agent that has this capability.")
@option_with_default(
    "--timeout",
    type=click.FloatRange(0),
    default=DEFAULT_TIMEOUT_SECONDS,
    metavar="SECONDS",
    help="How long to wait for the result.",
)
@publish_project_option
@click.option("--type", help="Event type. Default: the payload's `type` field, or else request.")
@delivery_options
@causation_option
@click.option(
    "--require-person",
    is_flag=True,
    help="Accept only a person's answer, and print it with answered_by.",
)
@idempotency_option
def ask(connection: Connection, **question: Any) -> None:
    """Send a question to an agent, wait, and print its result as JSON.

    PAYLOAD is text, a JSON object, @file, or - for stdin. Text is sent as {"text": …}.

    The exit code is 8 after a timeout. The question stays open, and `restante-agent receipt` shows
    its result later. The exit code is 9 if the question ends without a result, or if
    --require-person is set and no person answered.
    """
    if (question["to"] is None) == (question["capability"] is None):
        raise click.UsageError("Provide either --to NAME or --capability CAPABILITY.")
    client = connection.client
    warn_if_report_is_ignored(client, question["report"])
    print_json(client.ask(**question))


@click.command()
@pass_connection
@id_argument("event_id", "evt_", "For an assignment (asg_…), run `restante-agent assignment show`.")
@wait_option
@own_project_option
def receipt(
    connection: Connection, event_id: str, wait_seconds: float | None, project: str | None
) -> None:
    """Show the status and result of an event that you published.

    The exit code is 0 whatever the status is.
    """
    client = connection.client
    wait_until_ended(client, event_id, wait_seconds, project)
    found = client.receipts.get(event_id, project=project)
    error = found.last_error
    fields: dict[str, object] = {
        "event": found.event_id,
        "recipient": found.recipient_id,
        "status": found.status,
        "waiting for": found.waiting_for,
        "reason": found.cancel_reason or found.expiry_reason,
        "attempts": found.attempts,
        "progress": found.progress and to_json_text(found.progress),
        "last error": error and f"{error.get('code')}: {error.get('message')}",
        "result": to_json_text(found.result) if found.status == "completed" else None,
        "answered by": found.answered_by and found.answered_by.email,
    }
    connection.print_result(found.raw, fields)


def wait_until_ended(
    client: Client, target_id: str, seconds: float | None, project: str | None
) -> None:
    """Wait up to `seconds` for an event or an assignment to end in any way."""
    if seconds:
        with suppress(AskTimedOut, AskFailed):
            client.wait_for_result(target_id, timeout=seconds, project=project)
