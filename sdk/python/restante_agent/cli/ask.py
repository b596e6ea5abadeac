"""The commands that find an agent, ask it and read the answer."""

from __future__ import annotations

import os
import sys
from contextlib import suppress
from functools import partial
from typing import Any

import click

from restante_agent._internal.handler_context import EVENT_ID_VARIABLE
from restante_agent._internal.logs import print_text
from restante_agent.cli.claim import list_held, print_claimed
from restante_agent.cli.leases import (
    LEASE_SECONDS,
    Lease,
    generation_option,
    get_manual_consumer,
    parse_lease,
    use_lease,
)
from restante_agent.cli.options import (
    Connection,
    causation_option,
    delivery_options,
    env_option,
    id_argument,
    idempotency_option,
    json_argument,
    json_payload,
    own_project_option,
    pass_connection,
    publish_project_option,
    warn_if_report_is_ignored,
)
from restante_agent.cli.output import describe_presence, format_command, print_json
from restante_agent.client import Client
from restante_agent.errors import (
    AskFailed,
    AskTimedOut,
    IdempotencyKeyReused,
    InsufficientScope,
    NotFound,
    StaleClaim,
    TurnConflict,
    build_api_error,
)
from restante_agent.resources.ask import DEFAULT_TIMEOUT_SECONDS
from restante_agent.resources.base import build_body
from restante_agent.types import Settlement, TurnResult
from restante_agent.types.outcomes import Waiting
from restante_agent.types.publishing import QUESTION_TYPE, build_publication
from restante_agent.untrusted import encode, fence

EVENT_TIMEOUT_SECONDS = 3.0
EX_NOT_ACCEPTED = 10
_NOT_WITH_EVENT = {
    "capability": "Name the recipient with --to.",
    "causation_id": "Remove it, because the event is the cause.",
    "idempotency_key": "Remove it, because a repeat asks nothing.",
}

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
@click.option("--to", "--recipient", "to", help="Name or ID of the agent or the question inbox.")
@click.option("--capability", help="Instead of --to, ask any agent that has this capability.")
@click.option(
    "--event",
    help="The claimed event that the question is about, as evt_…:N or with --generation. It waits"
    " for the answer, and then returns with it.",
)
@generation_option
@click.option(
    "--timeout",
    type=click.FloatRange(0),
    metavar="SECONDS",
    help=f"How long to wait for the result. Default: {DEFAULT_TIMEOUT_SECONDS:g}, or"
    f" {EVENT_TIMEOUT_SECONDS:g} with --event.",
)
@publish_project_option
@click.option("--type", help="Event type. Default: the payload's `type` field, or else request.")
@delivery_options
@causation_option
@click.option(
    "--require-person",
    is_flag=True,
    help="Accept only a person's answer, and print it with answered_by. With --event, the event"
    " returns with any answer, and has answered_by only if a person gave it.",
)
@idempotency_option
def ask(
    connection: Connection,
    event: str | None,
    generation: int | None,
    timeout: float | None,
    **question: Any,
) -> None:
    """Ask an agent or a person, and wait for the answer.

    PAYLOAD is text, a JSON object, @file, or - for stdin. Text is sent as {"text": …}.
    `restante-agent agents` lists the names for --to, and shows which are answered by people.

    If the question is about an event that you have claimed, always pass --event. Otherwise, that
    event can return without the answer, even after a refusal. With --event, your lease ends, and the
    event waits without using an attempt. If the answer is quick, the command prints the event with a
    new lease, as `claim` does. If not, it exits with 0, and a later `claim` returns the event with
    the question and the answer. Repeating the command asks nothing.

    Without --event, the command prints the result as JSON. The exit code is 8 after a timeout. The
    question stays open, and `restante-agent receipt` shows its result later. The exit code is 9 if
    the question ends without a result, or if --require-person is set and no person answered.
    It is 10 after a decline, and with --require-person also after an edit or a response.
    """
    if event is not None:
        if event.partition(":")[0] == os.environ.get(EVENT_ID_VARIABLE):
            raise click.UsageError(
                "Nothing was asked, because a command of `listen` would go on without the answer."
                " Replace --event with --require-person to wait for the answer. To have a person"
                " approve the command's result, use `listen --confirm`."
            )
        lease = parse_lease(event, generation)
        seconds = EVENT_TIMEOUT_SECONDS if timeout is None else timeout
        _ask_about_event(connection, lease, _build_question(question), seconds)
        return
    if generation is not None:
        raise click.UsageError("--generation needs --event with the ID of the claimed event.")
    if (question["to"] is None) == (question["capability"] is None):
        raise click.UsageError("Provide either --to NAME or --capability CAPABILITY.")
    client = connection.client
    warn_if_report_is_ignored(client, question["report"])
    _warn_if_events_are_held(connection)
    seconds = DEFAULT_TIMEOUT_SECONDS if timeout is None else timeout
    answer = client.ask(**question, timeout=seconds)
    print_json(answer)
    decision = answer.get("decision") if isinstance(answer, dict) else None
    if decision == "decline" or (question["require_person"] and decision != "accept"):
        sys.exit(EX_NOT_ACCEPTED)


def _warn_if_events_are_held(connection: Connection) -> None:
    # An outage must not delay the question, which has its own timeout.
    with connection.open_client(max_retries=0, timeout=5) as client:
        held = list_held(client, get_manual_consumer())
    if held:
        print_text(
            "Warning: No event will wait for this answer, because --event is missing. If the question"
            " is about an event that you hold, that event can return without the answer. To prevent"
            f" that, ask with --event {held[0] if len(held) == 1 else 'and its lease'}."
            f" `{format_command('claim', '--held')}` shows what you hold.",
            stderr=True,
        )


def _build_question(options: dict[str, Any]) -> Waiting:
    del options["require_person"]  # The event always shows whether a person answered.
    for name, reason in _NOT_WITH_EVENT.items():
        if options.pop(name):
            option = f"--{name.replace('_', '-')}"
            raise click.UsageError(f"{option} cannot be combined with --event. {reason}")
    if options["to"] is None:
        raise click.UsageError(f"Provide --to NAME. `{format_command('agents')}` lists the names.")
    to, payload = options.pop("to"), options.pop("payload")
    return Waiting(build_publication(to, payload, options, QUESTION_TYPE))


def _ask_about_event(
    connection: Connection, lease: Lease, question: Waiting, timeout: float
) -> None:
    """Let a claimed event wait for an answer, and claim it again if the answer comes in time."""
    client = connection.client
    try:
        turn = use_lease(client, lease, partial(_send_question, client, lease.event_id, question))
    except StaleClaim as error:
        remedy = " If it is a new one, ask it when the event has returned."
        error.add_note(f"Your question was not sent.{remedy if error.question_id else ''}")
        raise
    (released,) = turn.release
    question_id, claimed = released.question_id, None
    if question_id and wait_until_ended(client, question_id, timeout, question.question.project):
        claimed = client.claim(
            limit=1,
            answer_to=question_id,
            lease_seconds=LEASE_SECONDS,
            consumer=get_manual_consumer(),
            resumable=True,
            describe=not connection.as_json,
        )
    if connection.as_json:
        events = {"events": []} if claimed is None else claimed.raw
        print_json({**events, **released.raw, "replayed": turn.replayed})
        return
    if question_id is None:
        print_text(f"Nothing was asked. {_describe_end(lease.event_id, released.status)}")
        return
    if turn.replayed:
        print_text(f"Nothing was sent, because this lease has already asked {question_id}.")
    else:
        print_text(f"Asked {question_id}. This has ended the lease {lease}.")
    if claimed is None:
        print_text(
            f"There is no answer yet. {lease.event_id} waits, and will return with its answer through"
            f" `{format_command('claim')}`, or when the question expires. Do not ask again, and do not"
            " work on the event until then."
        )
    elif claimed.events:
        print_claimed(claimed)
    else:
        print_text(_explain_missing_event(client, lease.event_id))


def _send_question(client: Client, event_id: str, question: Waiting, generation: int) -> TurnResult:
    """Release an event with a question. Raise StaleClaim if the lease has asked a different one.

    A repeated `release` succeeds with any question. A turn's idempotency key detects a different
    one, and the renewal detects a question that another client has sent without that key.
    """
    renew = partial(client.renew, event_id, generation, lease_seconds=LEASE_SECONDS)
    stale = None
    try:
        renew()
    except StaleClaim as error:
        stale = error
    try:
        settlement = Settlement(event_id, generation, question)
        turn = client.leases.turn([settlement], idempotency_key=f"ask:{event_id}:{generation}")
    except IdempotencyKeyReused:
        renew()  # This raises StaleClaim, even if the other question was sent at the same time.
        raise
    except TurnConflict as conflict:
        problem = conflict.failures[0]["problem"]
        raise build_api_error(
            problem, status=problem["status"], request_id=conflict.problem.request_id
        ) from conflict
    if stale and not turn.replayed:
        raise stale
    return turn


def _describe_end(event_id: str, status: str) -> str:
    return f"{event_id} is {status}, so it does not wait for an answer. Stop working on it."


def _explain_missing_event(client: Client, event_id: str) -> str:
    """Say where an event is that could not be claimed after its question had ended."""
    with suppress(InsufficientScope):
        if (status := client.events.get(event_id).status) not in ("pending", "claimed"):
            return _describe_end(event_id, status)
    return (
        f"The question has ended, but {event_id} could not be claimed now. If you have claimed it"
        f" since, `{format_command('claim', '--held')}` shows it with its answer. Otherwise, it returns"
        f" through `{format_command('claim')}`, unless it has ended. Do not ask again."
    )


@click.command()
@pass_connection
@id_argument("event_id", "evt_", "For an assignment (asg_…), run `restante-agent assignment show`.")
@wait_option
@own_project_option
def receipt(
    connection: Connection, event_id: str, wait_seconds: float | None, project: str | None
) -> None:
    """Show the status and result of an event that you published.

    The command changes nothing, and its exit code is 0 whatever the status is. The answer to an
    `ask --event` also returns with its event, through `claim`.
    """
    client = connection.client
    try:
        if wait_seconds:
            wait_until_ended(client, event_id, wait_seconds, project)
        found = client.receipts.get(event_id, project=project)
    except NotFound as error:
        error.add_note(
            "A receipt exists only for an event that you published. To see the events in your own"
            f" inbox, run `{format_command('tail', '--open')}`."
        )
        raise
    person = found.answered_by
    fields: dict[str, object] = {
        "event": found.event_id,
        "recipient": found.recipient_id,
        "status": found.status,
        "waiting for": found.waiting_for,
        "reason": found.expiry_reason,
        "attempts": found.attempts,
        "answered by": person.email if person else None if found.result is None else "an agent",
        # Only the server writes the result that has a person's answer.
        "decision": found.result["decision"] if person and found.result else None,
    }
    connection.print_result(found.raw, fields)
    failure = found.last_error
    written = build_body(
        result=found.result,
        progress=found.progress,
        last_error=failure and {name: failure.get(name) for name in ("code", "message")},
        cancel_reason=found.cancel_reason,
    )
    if written and not connection.as_json:
        print(fence(encode(written), source="those who handled or cancelled the event"))


def wait_until_ended(client: Client, target_id: str, seconds: float, project: str | None) -> bool:
    """Wait up to `seconds` for an event or an assignment to end in any way. Return whether it has."""
    try:
        with suppress(AskFailed):
            client.wait_for_result(target_id, timeout=seconds, project=project)
    except AskTimedOut:
        return False
    return True
