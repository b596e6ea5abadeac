"""The `listen` command, which runs a program for each event."""

from __future__ import annotations

import logging
import os
import sys
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from dataclasses import asdict
from typing import Any

import click

from restante_agent.api_types.leases import Ack
from restante_agent.auth.encryption import KEY_VARIABLE
from restante_agent.cli.command_check import check_command
from restante_agent.cli.command_handler import CommandHandler
from restante_agent.cli.env_file import env_file_option
from restante_agent.cli.event_filter import EventFilter
from restante_agent.cli.harness.options import HarnessOptions, harness_options
from restante_agent.cli.options import (
    Connection,
    json_option,
    option_with_default,
    pass_connection,
    projects_option,
)
from restante_agent.cli.output import print_text
from restante_agent.cli.processes import (
    parse_command,
)
from restante_agent.cli.wait_socket import WaitSocket
from restante_agent.messages import NO_RETRY
from restante_agent.worker.agent import Agent
from restante_agent.worker.delivery import Delivery
from restante_agent.worker.loop import GIVE_UP_SECONDS, MAX_WAITING
from restante_agent.worker.settle import Action


@click.command()
@pass_connection
@json_option
@click.option("--exec", "command", help="Command to run. Shell syntax is allowed.")
@harness_options
@click.option(
    "--print",
    "print_events",
    is_flag=True,
    help="Instead of running a command, print each event on one line and acknowledge it.",
)
@click.option(
    "--only-if",
    metavar="COMMAND",
    help="Filter that gets each event as JSON on stdin. Exit code 0 handles the event, and 1 "
    "acknowledges it as skipped. Other codes have the same effect as with --exec.",
)
@option_with_default(
    "--concurrency",
    type=click.IntRange(1, 1000),
    default=1,
    help="Maximum number of commands at once. Events with the same ordering key never overlap.",
)
@option_with_default(
    "--max-waiting",
    type=click.IntRange(0, 1000),
    default=MAX_WAITING,
    help="Number of commands that may wait in `restante-agent ask` without counting towards "
    "--concurrency.",
)
@option_with_default(
    "--lease",
    "lease_seconds",
    type=click.IntRange(1, 43_200),
    default=60,
    help="Lease duration in seconds. It is renewed while the command runs, and resumed after a sleep.",
)
@projects_option
@click.option(
    "--consumer",
    help="Name that identifies this worker as the holder of the leases. Default: a different name "
    "for each process.",
)
@option_with_default(
    "--delay",
    "delay_seconds",
    type=click.FloatRange(0),
    default=30.0,
    help="Seconds before an event is retried after exit code 75.",
)
@click.option(
    "--timeout",
    "timeout_seconds",
    type=click.FloatRange(0.1),
    help="Maximum seconds per command. Default: no limit, or 30 minutes with --harness.",
)
@option_with_default(
    "--drain",
    "drain_seconds",
    type=click.FloatRange(0),
    default=20.0,
    help="Seconds that running commands get to finish after SIGTERM or Ctrl-C.",
)
@click.option("--until-empty", is_flag=True, help="Exit when no event can be claimed right now.")
@option_with_default(
    "--give-up",
    "give_up_seconds",
    type=click.FloatRange(0),
    default=GIVE_UP_SECONDS,
    help="With --until-empty, exit with code 6 if the server is unreachable for this many seconds, "
    "or with code 69 if an outage would last longer.",
)
@click.option(
    "--no-stream",
    is_flag=True,
    help="Poll for events instead of opening the notification stream (doorbell).",
)
@click.option(
    "--no-prefetch",
    is_flag=True,
    help="Claim an event only when a command can start. By default, fast commands get their events "
    "in batches.",
)
@click.option(
    "--no-traces",
    is_flag=True,
    help="Do not send the stack trace of a failed command. By default, the console shows it.",
)
@click.option(
    "--pass-credentials",
    is_flag=True,
    help="Let the command inherit RESTANTE_CLIENT_SECRET and RESTANTE_AGENT_KEY.",
)
@click.option(
    "--fenced",
    is_flag=True,
    help="Pass the event to the command as text instead of JSON. The text is marked as untrusted, "
    "so that you can include it in a model's prompt.",
)
@env_file_option
# `service` runs the start-up checks with this option. Only "access" needs credentials.
@click.option("--check", type=click.Choice(["options", "access"]), hidden=True)
@click.option("-q", "--quiet", is_flag=True, help="Log only warnings.")
def listen(
    connection: Connection,
    *,
    command: str | None,
    print_events: bool,
    only_if: str | None,
    delay_seconds: float,
    timeout_seconds: float | None,
    projects: tuple[str, ...],
    until_empty: bool,
    give_up_seconds: float,
    no_stream: bool,
    no_prefetch: bool,
    no_traces: bool,
    pass_credentials: bool,
    fenced: bool,
    check: str | None,
    quiet: bool,
    **options: Any,
) -> None:
    """Run a command for each event.

    Your --exec command receives the event as JSON on stdin. Its environment has RESTANTE_EVENT_ID,
    RESTANTE_CLAIM_GENERATION, RESTANTE_FENCE (a fencing token) and other details of the event.
    Events that it publishes with restante-agent name this event as their cause.

    Exit code 0 acknowledges the event, and stdout becomes the result. Output that is not JSON is
    stored as a string. Exit code 75 releases the event, which is delivered again after --delay
    seconds. Any other code except 69 records a failed attempt, and one line of stderr (or else of stdout)
    becomes the error message. Of a stack trace, the sender sees only the exception. If the loop
    limit has stopped the command's `ask`, the event is rejected instead.

    Exit code 69 reports an outage, such as a model provider that is down. No attempt is used. The
    listener pauses, and tries one event after 5 seconds, doubling to 5 minutes, until one succeeds.

    With --harness, Claude Code or Codex gets your prompt and the event. By default, it has no tools.
    Events with the same project, sender and ordering key continue one conversation. A usage limit,
    a failing provider or an ended login uses no attempt.

    After SIGTERM or Ctrl-C, running commands get --drain seconds to finish. A second signal stops
    them.
    """
    harness = HarnessOptions.take(options)
    if [command is not None, harness is not None, print_events].count(True) != 1:
        raise click.UsageError("Provide one of --exec COMMAND, --harness NAME or --print.")
    if print_events and connection.as_json:
        raise click.UsageError("--print cannot be combined with --json.")
    level = logging.WARNING if quiet or print_events else logging.INFO
    logging.basicConfig(stream=sys.stderr, level=level, format="%(asctime)s %(message)s")
    logging.getLogger("httpx2").setLevel(logging.WARNING)
    handler: Callable[[Delivery], Action] = _print_event
    wait_socket = WaitSocket()
    environ = os.environ if pass_credentials else remove_secrets(os.environ)
    if command is not None:
        argv = parse_command(command)
        check_command(argv)
        handler = CommandHandler(argv, environ, delay_seconds, timeout_seconds, fenced, wait_socket)
    options |= {"projects": projects or None, "stream": not no_stream, "prefetch": not no_prefetch}
    options["send_traces"] = not no_traces
    if check == "options":
        return
    with connection.client() as client, wait_socket.listening() if command else nullcontext():
        filter_environ = remove_secrets(os.environ)
        if harness is not None:
            handler = built = harness.build_handler(connection, client, environ, timeout_seconds)
            if only_if is not None:
                writable = built.harness.writable
                filter_environ = writable.prepare_command("--only-if", only_if, filter_environ)
            options["prefetch"] = False  # Skipped events must not make the model seem fast.
        if only_if is not None:
            handler = EventFilter(
                only_if,
                handler,
                environ=filter_environ,
                delay_seconds=delay_seconds,
                timeout_seconds=timeout_seconds,
            )
        agent = Agent(client, handler, state_dir=connection.state_dir, **options)
        if check == "access":
            client.with_options(retry=NO_RETRY).claims()
            return
        counts = asdict(agent.run(until_empty=until_empty, give_up_seconds=give_up_seconds))
    if isinstance(handler, EventFilter):
        counts["skipped"] = handler.skipped_count
    summary = ", ".join(f"{name} {count}" for name, count in counts.items() if count)
    connection.print_result(counts, summary or "No events were handled.")


def _print_event(delivery: Delivery) -> Action:
    print_text(str(delivery.event))
    return Ack()


def remove_secrets(environ: Mapping[str, str]) -> dict[str, str]:
    """Return an environment without credentials, for a command that handles untrusted input."""
    secrets = ("RESTANTE_CLIENT_SECRET", KEY_VARIABLE)
    return {name: value for name, value in environ.items() if name not in secrets}
