"""The `listen` command, which runs a program for each event."""

from __future__ import annotations

import logging
import os
from collections.abc import Callable
from contextlib import ExitStack, nullcontext
from dataclasses import asdict
from pathlib import Path
from typing import Any, cast

import click

from restante_agent._internal.checks import OptionError
from restante_agent._internal.logs import log_to_stderr, print_text
from restante_agent.cli.env_file import env_file_option, get_env_files
from restante_agent.cli.options import (
    Connection,
    combine_options,
    option_with_default,
    pass_connection,
    pass_credentials_option,
    projects_option,
)
from restante_agent.runner.harnesses.options import HARNESSES, HarnessOptions
from restante_agent.runner.harnesses.review import Repository
from restante_agent.runner.listener.child_process import TIMEOUT_SECONDS
from restante_agent.runner.listener.command_handler import CommandHandler
from restante_agent.runner.listener.environment import remove_secrets
from restante_agent.runner.listener.event_filter import EventFilter, SkipCounter
from restante_agent.runner.listener.processes import check_command, parse_command
from restante_agent.runner.listener.results.options import (
    CONFIRM_TIMEOUT_SECONDS,
    DEFAULT_INBOX,
    ResultOptions,
)
from restante_agent.runner.listener.wait_socket import WaitSocket
from restante_agent.types.outcomes import Ack, Action
from restante_agent.worker.agent import Agent, Handler
from restante_agent.worker.delivery import WorkerDelivery
from restante_agent.worker.loop import GIVE_UP_SECONDS, MAX_WAITING

_SECTIONS = {
    "Handler (choose one)": "--exec --harness --print",
    "Common options": "--concurrency --timeout --only-if --until-empty --project --env-file",
    "Claude Code and Codex": (
        "--prompt --prompt-file --review --trust --folder --tools --max-cost --mcp-config"
        " --folder-instructions --harness-arg"
    ),
    "Results and approvals": "--on-result --confirm --approvals --approval-timeout",
    "Your commands": "--fenced --pass-credentials --delay --no-traces",
    "Connection": "--url --client-id --client-secret-file --state-dir --proxy --ca-file",
    "Tuning": "--lease --max-waiting --drain --give-up --consumer --no-stream --no-prefetch",
    "Output": "--quiet --json --help",
}


class ListenCommand(click.Command):
    """A command whose help groups the options of `listen` by purpose."""

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        rows = {
            name: row
            for option in self.get_params(ctx)
            if (row := option.get_help_record(ctx))
            for name in option.opts
        }
        for heading, names in _SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([rows[name] for name in names.split()])


def _take_one_file(paths: tuple[Path, ...]) -> Path | None:
    if len(paths) > 1:
        raise click.BadParameter("It can be used only once. Put all servers in one file.")
    return paths[0] if paths else None


def _parse_repository(text: str) -> Repository:
    try:
        return Repository.parse(text)
    except OptionError as error:
        raise click.BadParameter(str(error)) from error


harness_options = combine_options(
    click.option(
        "--harness",
        type=click.Choice(list(HARNESSES)),
        help="Run your installed Claude Code or Codex, and store its answer as the result.",
    ),
    click.option("--prompt", help="Instructions for the harness. The event follows them."),
    click.option(
        "--prompt-file",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        help="File that contains the prompt.",
    ),
    click.option(
        "--review",
        metavar="OWNER/REPO",
        type=_parse_repository,
        help="Check out and review the pull requests of this repository on GitHub, Gitea or "
        "Forgejo. It can also be a Git URL. A prompt adds your own rules.",
    ),
    click.option(
        "--trust",
        multiple=True,
        metavar="LOGIN",
        help="With --review, also trust this author, who is not on the repository's team. Can be "
        "repeated.",
    ),
    click.option(
        "--folder",
        type=click.Path(exists=True, file_okay=False, resolve_path=True, path_type=Path),
        help="Folder that the harness works in. Default: an empty folder.",
    ),
    click.option(
        "--tools",
        metavar="LIST",
        help="Tools of the harness, such as Read,Grep,Edit for Claude Code or shell for Codex. "
        "Default: none.",
    ),
    click.option(
        "--mcp-config",
        type=click.Path(exists=True, dir_okay=False, path_type=Path),
        multiple=True,
        callback=lambda _context, _option, paths: _take_one_file(paths),
        help="JSON file whose `mcpServers` the harness may use. Keep it outside the folder.",
    ),
    click.option(
        "--folder-instructions",
        is_flag=True,
        default=None,
        help="Load the folder's CLAUDE.md or AGENTS.md and its skills. Use it only for a folder "
        "whose files you trust.",
    ),
    click.option(
        "--max-cost",
        type=float,
        metavar="USD",
        help="Stop a run of Claude Code at this cost, and move its event to quarantine.",
    ),
    click.option(
        "--harness-arg",
        multiple=True,
        metavar="ARG",
        help="Extra argument for the harness, as in --harness-arg=--model=sonnet. Can be repeated.",
    ),
)
result_options = combine_options(
    click.option(
        "--on-result",
        metavar="COMMAND",
        help="Command that delivers each result, which is in the file $RESTANTE_RESULT_FILE. Exit "
        "codes have the same effect as with --exec, but a retry uses the same result.",
    ),
    click.option(
        "--confirm",
        metavar="QUESTION",
        help="Ask a person to accept, edit or decline each result before it is delivered.",
    ),
    click.option(
        "--approvals",
        metavar="[INBOX]",
        is_flag=False,
        flag_value=DEFAULT_INBOX,
        help="Ask a person when Claude Code needs permission, instead of denying it. These questions "
        "and those of --confirm go to INBOX, or else to the member who approved the login.",
    ),
    click.option(
        "--approval-timeout",
        type=click.IntRange(1, 4 * CONFIRM_TIMEOUT_SECONDS),
        metavar="SECONDS",
        help="How long a person has to answer. Default: 12 hours for a tool call, and 7 days for "
        "--confirm.",
    ),
)


@click.command(cls=ListenCommand)
@pass_connection
@click.option(
    "--exec", "command", metavar="COMMAND", help="Command to run. Shell syntax is allowed."
)
@harness_options
@result_options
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
    help="Number of commands that may wait for a person or in `restante-agent ask` without "
    "counting towards --concurrency.",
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
    help="Name that identifies this worker as the holder of the leases. Default: the host's name "
    "and a different suffix for each process.",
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
    help="Maximum seconds per command. Default: 30 minutes for --exec and --harness.",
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
    help="Poll for events instead of opening the notification stream.",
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
@pass_credentials_option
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
    """Run a command or a coding agent for each event.

    \b
      restante-agent listen --print
      restante-agent listen --exec ./handle.sh
      restante-agent listen --harness claude --prompt "Answer the question."

    Your --exec command receives the event as JSON on stdin. Exit code 0 acknowledges the event,
    and stdout becomes the result. Exit code 75 retries the event later, and 69 pauses the listener
    during an outage. Any other code records a failed attempt.

    For details, see /docs/reference/listen on your server.
    """  # noqa: D301 - Click reads the backspace character
    harness = HarnessOptions.take(options)
    results = ResultOptions.take(
        options, harness.harness if harness else None, can_ask=bool(harness and harness.can_ask)
    )
    _check_handler_choice(command, harness, print_events=print_events, fenced=fenced)
    if print_events and (connection.as_json or results.on_result or results.confirm):
        raise click.UsageError("--print cannot be combined with --json, --on-result or --confirm.")
    level = logging.WARNING if quiet or print_events else logging.INFO
    log_to_stderr(level)
    handler: Callable[[WorkerDelivery], Action] = _print_event
    wait_socket, run_seconds = WaitSocket(), timeout_seconds or TIMEOUT_SECONDS
    environ = os.environ if pass_credentials else remove_secrets(os.environ)
    if command is not None:
        argv = parse_command(command)
        check_command(argv)
        handler = CommandHandler(argv, environ, delay_seconds, run_seconds, fenced, wait_socket)
    options |= {"projects": projects or None, "stream": not no_stream, "prefetch": not no_prefetch}
    options["send_traces"] = not no_traces
    if check == "options":
        return
    with connection.open_client() as client, ExitStack() as stack:
        has_command = command or results.on_result
        stack.enter_context(wait_socket.listening() if has_command else nullcontext())
        filter_environ = remove_secrets(os.environ)
        if harness is not None:
            built = harness.build_handler(
                connection,
                client,
                environ,
                run_seconds,
                inbox=results.find_tool_inbox(client),
                hide_tokens=bool(results.on_result),
                env_files=get_env_files(click.get_current_context()),
            )
            handler = harness.add_review(built, client, filter_environ)
            writable = built.harness.writable
            filter_environ = writable.prepare_command("--only-if", only_if, filter_environ)
            environ = writable.prepare_command("--on-result", results.on_result, environ)
            options["prefetch"] = False  # Skipped events must not make the model seem fast.
        if only_if is not None:
            handler = EventFilter(only_if, handler, filter_environ, delay_seconds, timeout_seconds)
        if results.on_result or results.confirm:
            handler = delivering = results.build_handler(
                handler,
                connection,
                client,
                environ=environ,
                delay_seconds=delay_seconds,
                timeout_seconds=timeout_seconds,
                wait_socket=wait_socket,
            )
            stack.enter_context(nullcontext() if check else delivering.store.cleaning())
            options["prefetch"] = False
        skips = SkipCounter(handler)
        agent = Agent(client, cast("Handler", skips), state_dir=connection.state_dir, **options)
        if check == "access":
            client.with_options(max_retries=0).leases.list()
            return
        counts = asdict(agent.run(until_empty=until_empty, give_up_seconds=give_up_seconds))
    if only_if is not None or skips.count:
        counts["skipped"] = skips.count
    summary = ", ".join(f"{name} {count}" for name, count in counts.items() if count)
    connection.print_result(counts, summary or "No events were handled.")


def _check_handler_choice(
    command: str | None, harness: HarnessOptions | None, *, print_events: bool, fenced: bool
) -> None:
    if [command is not None, harness is not None, print_events].count(True) != 1:
        raise click.UsageError("Provide one of --exec COMMAND, --harness NAME or --print.")
    if fenced and command is None:
        raise click.UsageError("--fenced has an effect only with --exec. Remove it.")


def _print_event(delivery: WorkerDelivery) -> Action:
    print_text(str(delivery.event))
    return Ack()
