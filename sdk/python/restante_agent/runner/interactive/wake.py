"""Wait for events, and wake a harness. Nothing from the network is printed, except for a count."""

from __future__ import annotations

import math
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import anyio
import psutil

from restante_agent._connection import ConnectionSettings
from restante_agent._internal import clock
from restante_agent._internal.logs import print_text
from restante_agent._internal.owners import describe_owner
from restante_agent._internal.state_directory import state_directory
from restante_agent.errors import (
    ACCESS_ERRORS,
    ConfigurationError,
    Forbidden,
    InsufficientScope,
    InvalidScope,
)
from restante_agent.protocol.network import remove_headers
from restante_agent.runner.interactive.sessions import Caller, find_codex_thread, is_headless_claude
from restante_agent.runner.interactive.watcher import MAX_PAUSE_SECONDS, WakeWatcher, is_from_gate
from restante_agent.runner.listener.environment import remove_secrets
from restante_agent.runner.listener.processes import check_command, parse_command, start_command

CHECK_SECONDS = 0.2
# Claude Code stops waking after eight turns in a row without a tool call, so this asks for one.
RENEWAL_MESSAGE = (
    "Restante is renewing its hook, so call the restante claim tool once, handle any events and"
    " end your turn."
)


def describe_events(count: int) -> str:
    """Return the sentence that wakes the model."""
    events, them = ("event", "it") if count == 1 else ("events", "them")
    return (
        f"Your Restante inbox has {count:d} claimable {events}, so claim and handle {them} with the"
        " restante tools."
    )


def wait_and_wake(
    connection: ConnectionSettings,
    *,
    projects: tuple[str, ...],
    command: str | None,
    timeout_seconds: float,
    pass_credentials: bool,
    hook: str | None,
    renew_seconds: float | None,
) -> bool | None:
    """Return True after a wake, False if the command was stopped, or None if it has no work."""
    caller = Caller(sys.stderr, is_parent=command is None)
    environ = os.environ if pass_credentials else remove_secrets(os.environ)
    action = None
    if hook is not None and command is not None:
        raise ConfigurationError("--hook cannot be combined with --exec.")
    if hook == "claude" and is_headless_claude(os.environ):
        return None
    if hook == "codex":
        if (thread := find_codex_thread(sys.stdin.buffer.read())) is None:
            return None
        # Messages would pile up during a long turn, and each would start another. The hook runs
        # again after the turn, so this process repeats the wake only in case the turn fails.
        queue = [_find_codex(), "queue", "--thread", str(thread), "--message"]
        action = _Command(
            lambda message: [*queue, message],
            remove_headers(environ),
            timeout_seconds,
            MAX_PAUSE_SECONDS,
        )
    elif command is not None:
        argv = parse_command(command)
        action = _Command(lambda _: argv, environ, timeout_seconds)
    if action is not None:
        check_command(action.build_argv(""))
    return anyio.run(_watch, connection, projects, action, caller, renew_seconds or math.inf)


def _find_codex() -> str:
    """Return the Codex program. Windows looks in the current folder first, which may be untrusted."""
    program = shutil.which("codex")
    if program and not Path(program).is_absolute():
        raise ConfigurationError(
            "The current folder has a program named codex, which the hook will not run. Rename it."
        )
    return program or "codex"


@dataclass(frozen=True, slots=True, repr=False)
class _Command:
    """A program that wakes the harness. After it succeeds, no wake follows for `rest_seconds`."""

    build_argv: Callable[[str], Sequence[str]]
    environ: Mapping[str, str]
    timeout_seconds: float
    rest_seconds: float = 0.0

    async def run(self, message: str) -> None:
        """Run the program to its end. Cancelling leaves it running, because it may be a turn."""
        process = start_command(
            self.build_argv(message),
            stdin=subprocess.DEVNULL,
            env={**self.environ, "RESTANTE_WAKE_MESSAGE": message},
        )
        running_time = clock.Stopwatch()
        while process.poll() is None and running_time.read() < self.timeout_seconds:  # noqa: ASYNC110 - anyio's processes die with the loop
            await anyio.sleep(0.05)
        if process.returncode is None:
            leader = psutil.Process(process.pid)  # It is in this process's own group.
            for member in (leader, *leader.children(recursive=True)):
                with suppress(psutil.Error):
                    member.kill()
            process.wait()
            print_text("restante-agent: The command timed out. Raise --timeout.", stderr=True)
        elif process.returncode:
            print_text(
                f"restante-agent: The command exited with {process.returncode}.", stderr=True
            )
        else:
            await clock.sleep_async(self.rest_seconds)


async def _watch(
    connection: ConnectionSettings,
    projects: Sequence[str],
    action: _Command | None,
    caller: Caller,
    renew_seconds: float,
) -> bool:
    """Wake by `action` until stopped and return False. Without one, print and return True."""
    signals: list[int] = []
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda received, _: signals.append(received))
    is_woken = False
    async with connection.open_async_client() as client, anyio.create_task_group() as group:
        directory = state_directory(client.session.base_url, client.agent_id, connection.state_dir)
        watcher = WakeWatcher(client, directory, projects=projects, on_outage=_report_outage)
        await watcher.take_over()

        async def stop_when_unwanted() -> None:
            while not (signals or caller.is_gone() or watcher.is_replaced()):  # noqa: ASYNC110 - these have no common event
                await anyio.sleep(CHECK_SECONDS)
            group.cancel_scope.cancel()

        group.start_soon(stop_when_unwanted)
        group.start_soon(watcher.listen)
        while not is_woken:
            message = RENEWAL_MESSAGE
            with anyio.move_on_after(renew_seconds):
                message = describe_events(await watcher.wait())
            if action is None:
                print_text(message, stderr=True)
                is_woken = True
            else:
                await action.run(message)
        group.cancel_scope.cancel()
    return is_woken


def _report_outage(error: Exception) -> None:
    print_text(f"restante-agent: {describe_error(error)} Retrying.", stderr=True)


def describe_error(error: BaseException) -> str:
    """Describe an error without any text from the network."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    if isinstance(error, ConfigurationError):
        return str(error)
    if isinstance(error, OSError) and error.filename:
        return f"Cannot use {error.filename} ({error.strerror}).{describe_owner(error.filename)}"
    if isinstance(error, InsufficientScope | InvalidScope):
        return (
            "The agent cannot read the inbox. Check the project name in --project or"
            " RESTANTE_PROJECT, and that the credentials have the scope agent:PROJECT:read."
        )
    if is_from_gate(error):
        return (
            "The response did not come from Restante. Check the URL. If an access gate asks for a"
            " login, set RESTANTE_HEADERS to pass it."
        )
    cause = "The inbox cannot be watched"
    if isinstance(error, (*ACCESS_ERRORS, Forbidden)):
        cause = "The server rejected the credentials"
    return f"{cause} ({type(error).__name__}). Run `restante-agent stats` for details."
