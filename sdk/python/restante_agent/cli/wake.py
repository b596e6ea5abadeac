"""The `wake` command, which starts a turn in an idle harness when events arrive.

A harness gives this command's output to its model as trusted text. So nothing that came over the
network is printed, except for a count. An error may list the agent names that `login` saved.
"""

from __future__ import annotations

import gc
import logging
import sys
from contextlib import suppress
from typing import Any

import click

from restante_agent._internal.logs import print_text
from restante_agent.cli.env_file import env_file_option
from restante_agent.cli.options import (
    Connection,
    option_with_default,
    pass_connection_without_json,
    pass_credentials_option,
    projects_option,
)
from restante_agent.cli.usage import FAILED, FALLBACK, STOPPED, WakeSafeParsing
from restante_agent.runner.interactive.wake import describe_error, wait_and_wake
from restante_agent.runner.listener.child_process import TIMEOUT_SECONDS


def _avoid(code: int, wake_code: int) -> int:
    return FALLBACK if code == wake_code else code


@click.command(cls=WakeSafeParsing)
@pass_connection_without_json
@projects_option
@env_file_option
@option_with_default(
    "--exit-code", type=click.IntRange(0, 125), default=0, help="Exit code for a wake."
)
@click.option(
    "--exec",
    "command",
    help="Run this command for each wake, and keep waiting. Shell syntax is allowed. Its"
    " environment has the sentence in RESTANTE_WAKE_MESSAGE.",
)
@option_with_default(
    "--timeout",
    "timeout_seconds",
    type=click.FloatRange(0.1),
    default=TIMEOUT_SECONDS,
    help="Maximum seconds per command.",
)
@pass_credentials_option
@click.option(
    "--hook",
    type=click.Choice(["claude", "codex"]),
    help="Run as a hook of this harness, and do nothing in its non-interactive sessions. Codex is"
    " woken with `codex queue`.",
)
@click.option(
    "--renew-after",
    "renew_seconds",
    type=click.FloatRange(1),
    help="Wake after this many seconds even if the inbox is empty, so that the harness restarts"
    " the hook before its timeout.",
)
def wake(connection: Connection, *, exit_code: int, **options: Any) -> None:
    """Wait until the inbox has a claimable event, then wake a harness such as Claude Code.

    The command prints one fixed sentence with the number of events to stderr, and exits with
    --exit-code. It claims nothing. `restante-agent connect` sets it up.

    Every wake costs a model turn. While nothing is claimed, the pause between wakes doubles from 30
    seconds to an hour, also across restarts.

    The command exits with 1 if its caller exits, or if a newer `wake` starts for the same agent on
    this machine. It exits with 3 after an error. If that code equals --exit-code, it exits with 4.
    An unreachable server is not an error: the command keeps trying.
    """
    # Log lines quote responses. Without a handler, Python would print the warnings.
    logging.getLogger().addHandler(logging.NullHandler())
    try:
        is_woken = wait_and_wake(connection, **options)
    except Exception as error:  # noqa: BLE001 - a traceback could quote a response
        with suppress(OSError):
            print_text(f"restante-agent: {describe_error(error)}", stderr=True)
        sys.exit(_avoid(FAILED, exit_code))
    gc.freeze()  # The wake is the exit, so spare it the final garbage collection.
    if is_woken is not None:
        sys.exit(exit_code if is_woken else _avoid(STOPPED, exit_code))
