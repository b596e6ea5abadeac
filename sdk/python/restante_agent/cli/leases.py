"""The commands that settle or renew a lease from `claim`, even after it has expired."""

from __future__ import annotations

import functools
import json
import socket
from collections.abc import Callable
from typing import Any, NamedTuple, TypeVar

import click

from restante_agent import _json
from restante_agent._internal.logs import print_text
from restante_agent.cli.options import (
    Connection,
    json_object,
    json_result,
    option_with_default,
    pass_connection,
)
from restante_agent.cli.output import format_command, replace_detail
from restante_agent.client import BlockingAdapter, Client, run_blocking
from restante_agent.errors import InsufficientScope, RestanteError, StaleClaim
from restante_agent.job.error_text import shorten_trace
from restante_agent.types import FailureOutcome
from restante_agent.types.outcomes import AttemptFailed, Reject
from restante_agent.worker.actions import ack_or_reject

T = TypeVar("T")

LEASE_SECONDS = 15 * 60
LEASE_HELP = """EVENT is an event's ID with --generation, or both in one word, as in evt_…:1. The
command also works after the lease has expired, unless the event has ended or was claimed again."""
_RESUMABLE_REASONS = ("lease_expired", "reclaimed", "quarantined")
"""A resumed lease counts as reclaimed, and an expiry on the last attempt quarantines the event."""

generation_option = click.option(
    "--generation", type=int, help="The claim generation that `claim` printed."
)
lease_seconds_option = option_with_default(
    "--lease",
    "lease_seconds",
    type=click.IntRange(1, 43_200),
    default=LEASE_SECONDS,
    metavar="SECONDS",
    help="Seconds from now until the lease expires.",
)


class Lease(NamedTuple):
    """An event and the generation of one of its claims."""

    event_id: str
    generation: int

    def __str__(self) -> str:
        return f"{self.event_id}:{self.generation}"


def get_manual_consumer() -> str:
    """Return the consumer name of this machine's manual claims.

    It needs no file, because a model's sandbox often cannot write to the state directory.
    """
    return f"{socket.gethostname()[:100]}-manual"


def parse_lease(event: str, generation: int | None) -> Lease:
    """Return the lease that ``evt_…:N``, or an ID and --generation, name. Raises UsageError."""
    event_id, colon, suffix = event.partition(":")
    if not event_id.startswith("evt_") or (colon and not suffix.isdecimal()):
        problem = f"Expected an event's ID (evt_…) or its lease (evt_…:N), but got {event!r}."
    elif colon and generation not in (None, int(suffix)):
        problem = f"{event} and --generation {generation} disagree. Pass only one generation."
    elif colon:
        return Lease(event_id, int(suffix))
    elif generation is not None:
        return Lease(event_id, generation)
    else:
        problem = (
            "The generation is missing. Add --generation with the number that `claim` printed."
        )
    raise click.UsageError(
        f"{problem}\nTo see your leases again, run `{format_command('claim', '--held')}`. To get a"
        f" lease, run `{format_command('claim')}`."
    )


def use_lease(client: Client, lease: Lease, send: Callable[[int], T]) -> T:
    """Call `send` with the lease's generation. If the lease has expired, resume it and call again.

    Raises:
        StaleClaim: The lease has ended for good. The message names only commands as remedies.

    """
    try:
        try:
            return send(lease.generation)
        except StaleClaim as stale:
            may_resume = stale.reason in _RESUMABLE_REASONS and not stale.question_id
            resumed = _resume(client, lease) if may_resume else None
            generation = resumed or _find_last_generation(client, lease, stale)
            # A resumption can change the event even without a lease, so its error may be outdated.
            if generation == lease.generation and not may_resume:
                raise
            return send(generation)
    except StaleClaim as stale:
        detail = f"Nothing was changed. {_explain_stale_claim(lease, stale)}"
        raise replace_detail(stale, detail) from stale


def _resume(client: Client, lease: Lease) -> int | None:
    """Return the generation under which a lease continues, or None if it cannot."""
    resumed = client.leases.resume(
        None,
        {lease.event_id: lease.generation},
        consumer=get_manual_consumer(),
        lease_seconds=LEASE_SECONDS,
    )
    return next((e.claim_generation for e in resumed if e.event_id == lease.event_id), None)


def _find_last_generation(client: Client, lease: Lease, stale: StaleClaim) -> int:
    """Return the last generation of a lease that has ended, so that a repeat gets its result."""
    if (stale.current_generation or 0) <= lease.generation:
        return lease.generation
    try:
        timeline = client.events.get(lease.event_id).timeline
    except InsufficientScope:
        return lease.generation
    resumed = {entry.generation for entry in timeline if entry.kind == "resumed"}
    generation = lease.generation
    while generation + 1 in resumed:
        generation += 1
    return generation


def _explain_stale_claim(lease: Lease, stale: StaleClaim) -> str:
    event_id = lease.event_id
    claim, held = f"`{format_command('claim')}`", f"`{format_command('claim', '--held')}`"
    if stale.question_id and stale.reason != "quarantined":
        asked = (
            f"{event_id} has already asked the question {stale.question_id}, which ended this lease."
            f" The event will return with its answer through {claim}. Do not repeat that question."
        )
        if stale.reason == "released":
            return asked
        return f"{asked} If you have claimed it since, {held} shows its new lease and the answer."
    explanations = {
        "lease_expired": f"The lease {lease} has expired and cannot be resumed. The event will"
        f" return through {claim}.",
        "released": f"{event_id} was already released. It will return through {claim}.",
        "reclaimed": f"{event_id} was claimed again, so the lease {lease} has ended. If that claim"
        f" was yours, {held} shows the new lease. Otherwise, stop working on the event.",
        "never_claimed": f"{event_id} never had the generation {lease.generation}. To see your"
        f" leases, run {held}. To get a lease, run {claim}.",
        "completed": f"{event_id} is already completed. Stop working on it.",
        "cancelled": f"{event_id} was cancelled. Stop working on it.",
        "expired": f"{event_id} has expired. Stop working on it.",
        "quarantined": f"{event_id} is in quarantine, and only an operator can return it. Stop"
        " working on it.",
    }
    return explanations.get(stale.reason, stale.problem.detail)


def pass_lease(command: Callable[..., None]) -> Callable[..., None]:
    """Add the connection options, EVENT and --generation. Pass a `Connection` and a `Lease`."""

    @pass_connection
    @click.argument("event")
    @generation_option
    @functools.wraps(command)
    def wrapper(connection: Connection, event: str, generation: int | None, **options: Any) -> None:
        command(connection, parse_lease(event, generation), **options)

    return wrapper


@click.command(epilog=LEASE_HELP)
@pass_lease
@click.option(
    "--result",
    type=json_result,
    metavar="RESULT",
    help="Result for the sender: text, any JSON value, @file, or - for stdin. Text is sent as a"
    " JSON string.",
)
def ack(connection: Connection, lease: Lease, result: Any) -> None:
    """Acknowledge an event.

    Repeating the command is safe, and keeps the first result. If the server cannot store the
    result, the event moves to quarantine and the exit code is 3.
    """
    client, event_id = connection.client, lease.event_id
    acked = use_lease(
        client,
        lease,
        lambda n: run_blocking(ack_or_reject(BlockingAdapter(client), event_id, n, result)),
    )
    if isinstance(acked, Reject):
        raise RestanteError(f"{event_id} was rejected and is in quarantine: {acked.reason}")
    connection.print_result(acked.raw, f"{event_id} {acked.status}")
    if result is not None and _has_other_result(client, event_id, result):
        print_text(
            "Warning: This result was not stored, because an earlier `ack` has completed the event.",
            stderr=True,
        )


def _has_other_result(client: Client, event_id: str, result: Any) -> bool:
    """Return whether an event has a different result, as far as the client may read it."""
    try:
        return bool(client.events.get(event_id).result != json.loads(_json.dumps(result)))
    except RestanteError:
        return False


@click.command(epilog=LEASE_HELP)
@pass_lease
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
    lease: Lease,
    *,
    delay_seconds: float | None,
    error_code: str | None,
    error_message: str,
    error_trace: str | None,
    outcome: str,
) -> None:
    """Return an event to the inbox to be tried again (nack).

    To let the event wait for an answer, use `ask --event` instead.
    """
    trace = error_trace and shorten_trace(error_trace)
    error = None
    if error_code:
        error = AttemptFailed(
            error_code, error_message, outcome=FailureOutcome(outcome), trace=trace
        )
    client, event_id = connection.client, lease.event_id
    released = use_lease(
        client,
        lease,
        lambda n: client.release(event_id, n, delay_seconds=delay_seconds, error=error),
    )
    connection.print_result(released.raw, f"{event_id} {released.status}")


@click.command(epilog=LEASE_HELP)
@pass_lease
@click.option("--reason", required=True, help="Reason for the rejection.")
def reject(connection: Connection, lease: Lease, reason: str) -> None:
    """Move an event to quarantine (the dead-letter queue)."""
    client, event_id = connection.client, lease.event_id
    rejected = use_lease(client, lease, lambda n: client.reject(event_id, n, reason=reason))
    connection.print_result(rejected.raw, f"{event_id} {rejected.status}")


@click.command(epilog=LEASE_HELP)
@pass_lease
@lease_seconds_option
@click.option(
    "--progress",
    type=json_object,
    metavar="JSON",
    help="Progress to show in the event's receipt, as a JSON object of up to 4 KiB.",
)
def renew(connection: Connection, lease: Lease, **options: Any) -> None:
    """Extend the lease on an event."""
    client, event_id = connection.client, lease.event_id
    renewed = use_lease(client, lease, lambda n: client.renew(event_id, n, **options))
    text = f"The lease on {event_id} expires in {renewed.lease_remaining_ms // 1000} s."
    if renewed.cancel_requested:
        text += " The sender has asked to cancel the event."
    connection.print_result(renewed.raw, text)
