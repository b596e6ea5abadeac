"""The `assignment` commands."""

from __future__ import annotations

from typing import Any

import click

from restante_agent.cli.ask import wait_option, wait_until_ended
from restante_agent.cli.options import (
    Connection,
    causation_option,
    id_argument,
    idempotency_option,
    json_argument,
    json_payload,
    own_project_option,
    pass_connection,
    publish_project_option,
    report_option,
    warn_if_report_is_ignored,
)
from restante_agent.cli.output import to_json_text
from restante_agent.cli.usage import SuggestingGroup
from restante_agent.types import Assignment

assignment_argument = id_argument(
    "assignment_id", "asg_", "For an event (evt_…), run `restante-agent receipt`."
)


@click.group(cls=SuggestingGroup)
def assignment() -> None:
    """Send tasks to any suitable agent. To wait for the result, use `ask --capability`."""


@assignment.command("create")
@pass_connection
@json_argument("payload", json_payload)
@click.option("--capability", help="Capability that the agent must have.")
@click.option(
    "--candidate",
    "candidates",
    multiple=True,
    help="Name or ID of an agent to choose from. Can be repeated. Default: all agents.",
)
@publish_project_option
@click.option(
    "--policy",
    type=click.Choice(["least_loaded", "sticky", "in_order"]),
    help="How to choose the agent. Default: least_loaded.",
)
@click.option("--sticky-key", help="With --policy sticky, tasks with this key go to one agent.")
@click.option("--deadline", "deadline_seconds", type=float, help="Seconds until the task expires.")
@click.option(
    "--unread-timeout",
    "unread_timeout_seconds",
    type=float,
    help="Seconds after which an unclaimed task moves to the next agent.",
)
@click.option(
    "--max-candidates", type=int, help="Give up after this many agents have failed. Default: 2."
)
@causation_option
@report_option
@idempotency_option
def create_assignment(connection: Connection, candidates: tuple[str, ...], **task: Any) -> None:
    """Assign a task. The state is unroutable if no agent is eligible.

    PAYLOAD is text, a JSON object, @file, or - for stdin. Text is sent as {"text": …}.
    """
    client = connection.client
    warn_if_report_is_ignored(client, task["report"])
    _print_assignment(connection, client.assignments.create(candidates=candidates or None, **task))


@assignment.command("show")
@pass_connection
@assignment_argument
@wait_option
@own_project_option
def show_assignment(
    connection: Connection, assignment_id: str, wait_seconds: float | None, project: str | None
) -> None:
    """Show the state and result of an assignment."""
    client = connection.client
    if wait_seconds:
        wait_until_ended(client, assignment_id, wait_seconds, project)
    _print_assignment(connection, client.assignments.get(assignment_id, project=project))


@assignment.command("cancel")
@pass_connection
@assignment_argument
@click.option("--reason", help="Reason for the cancellation.")
@own_project_option
def cancel_assignment(connection: Connection, assignment_id: str, **options: Any) -> None:
    """Cancel an assignment. If an agent holds it, the state stays assigned until it stops."""
    _print_assignment(connection, connection.client.assignments.cancel(assignment_id, **options))


def _print_assignment(connection: Connection, task: Assignment) -> None:
    fields: dict[str, object] = {
        "assignment": task.assignment_id,
        "state": task.state,
        "agent": task.agent_id,
        "event": task.event_id,
        "routing": "; ".join(decision.reason for decision in task.routing),
        "reason": task.reason,
        "result": to_json_text(task.result) if task.state == "completed" else None,
    }
    connection.print_result(task.raw, fields)
