"""The `listen` command, which runs a program for each event."""

from __future__ import annotations

import logging
import os
import signal
import subprocess
import sys
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import asdict, dataclass
from functools import partial
from threading import Thread, Timer
from typing import IO, Any

import click

from restante_agent import jsontext
from restante_agent.api_types.leases import Ack, FailureOutcome, Reject, Release
from restante_agent.auth.encryption import KEY_VARIABLE
from restante_agent.cli.command_check import check_command
from restante_agent.cli.options import (
    Connection,
    json_option,
    option_with_default,
    pass_connection,
    projects_option,
)
from restante_agent.cli.output import print_text
from restante_agent.cli.processes import (
    NEW_PROCESS_GROUP,
    parse_command,
    prevent_orphans,
    start_command,
    stop_process_group,
)
from restante_agent.cli.wait_socket import WaitSocket
from restante_agent.handler_context import EVENT_ID_VARIABLE, WAIT_SOCKET_VARIABLE
from restante_agent.jsontext import parse_result
from restante_agent.untrusted import encode_word, escape_markup, render_untrusted
from restante_agent.worker.agent import Agent
from restante_agent.worker.delivery import Delivery
from restante_agent.worker.error_text import remove_colors, split_trace
from restante_agent.worker.loop import GIVE_UP_SECONDS, MAX_WAITING
from restante_agent.worker.settle import Action, make_failure, reject_result

log = logging.getLogger("restante_agent")

EX_TEMPFAIL = 75
KILL_AFTER_SECONDS = 5.0
MAX_STDOUT_BYTES = 256 * 1024 * 1024
"""Protects this process from endless output. The server decides how large a result may be."""
STDOUT_TAIL_BYTES = 64 * 1024
STDERR_TRACE_LINES = 2_000  # Java prints up to 1,024 frames after the exception.
PIPE_CLOSE_SECONDS = 1.0
"""How long to wait for a pipe that a background process of the command keeps open."""


@click.command()
@pass_connection
@json_option
@click.option("--exec", "command", help="Command to run. Shell syntax is allowed.")
@click.option(
    "--print",
    "print_events",
    is_flag=True,
    help="Instead of running a command, print each event on one line and acknowledge it.",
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
    help="Lease duration in seconds. The lease is renewed while the command runs.",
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
    "--timeout", "timeout_seconds", type=click.FloatRange(0.1), help="Maximum seconds per command."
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
    help="With --until-empty, exit with code 6 if the server is unreachable for this many seconds.",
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
@click.option("-q", "--quiet", is_flag=True, help="Log only warnings.")
def listen(
    connection: Connection,
    *,
    command: str | None,
    print_events: bool,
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
    quiet: bool,
    **options: Any,
) -> None:
    """Run a command for each event.

    Your --exec command receives the event as JSON on stdin. Its environment has RESTANTE_EVENT_ID,
    RESTANTE_CLAIM_GENERATION, RESTANTE_FENCE (a fencing token) and other details of the event.
    Events that it publishes with restante-agent name this event as their cause.

    Exit code 0 acknowledges the event, and stdout becomes the result. Output that is not JSON is
    stored as a string. Exit code 75 releases the event, which is delivered again after --delay
    seconds. Any other code records a failed attempt, and one line of stderr (or else of stdout)
    becomes the error message. Of a stack trace, the sender sees only the exception. If the loop
    limit has stopped the command's `ask`, the event is rejected instead.

    After SIGTERM or Ctrl-C, running commands get --drain seconds to finish. A second signal stops
    them.
    """
    if print_events == (command is not None):
        raise click.UsageError("Provide either --exec COMMAND or --print.")
    if print_events and connection.as_json:
        raise click.UsageError("--print cannot be combined with --json.")
    level = logging.WARNING if quiet or print_events else logging.INFO
    logging.basicConfig(stream=sys.stderr, level=level, format="%(asctime)s %(message)s")
    logging.getLogger("httpx2").setLevel(logging.WARNING)
    handler: Callable[[Delivery], Action] = _print_event
    wait_socket = WaitSocket()
    if command is not None:
        argv = parse_command(command)
        check_command(argv)
        environ = os.environ if pass_credentials else remove_secrets(os.environ)
        handler = CommandHandler(argv, environ, delay_seconds, timeout_seconds, fenced, wait_socket)
    options |= {"projects": projects or None, "stream": not no_stream, "prefetch": not no_prefetch}
    options["send_traces"] = not no_traces
    with connection.client() as client, wait_socket.listening() if command else nullcontext():
        agent = Agent(client, handler, state_dir=connection.state_dir, **options)
        counts = asdict(agent.run(until_empty=until_empty, give_up_seconds=give_up_seconds))
    summary = ", ".join(f"{name} {count}" for name, count in counts.items() if count)
    connection.print_result(counts, summary or "No events were handled.")


def _print_event(delivery: Delivery) -> Action:
    print_text(str(delivery.event))
    return Ack()


def remove_secrets(environ: Mapping[str, str]) -> dict[str, str]:
    """Return an environment without credentials, for a command that handles untrusted input."""
    secrets = ("RESTANTE_CLIENT_SECRET", KEY_VARIABLE)
    return {name: value for name, value in environ.items() if name not in secrets}


@dataclass(frozen=True, slots=True, repr=False)
class CommandHandler:
    """An event handler that runs `argv` and settles the event according to its exit code."""

    argv: Sequence[str]
    environ: Mapping[str, str]
    delay_seconds: float
    timeout_seconds: float | None
    fenced: bool
    wait_socket: WaitSocket

    def __call__(self, delivery: Delivery) -> Action:
        with self.wait_socket.watching(delivery.event.event_id) as command:
            action = self._run(delivery)
        if command.loop_reason and isinstance(action, Release) and action.error:
            return Reject(command.loop_reason)  # A retry would ask again.
        return action

    def _run(self, delivery: Delivery) -> Action:
        event = delivery.event
        text = (
            render_untrusted(event)
            if self.fenced
            else escape_markup(jsontext.dumps_printable(event.raw))
        )
        environ = {**self.environ, **_event_variables(delivery, self.wait_socket.address)}
        try:
            child = ChildProcess(self.argv, environ, stdin=f"{text}\n".encode())
        except OSError as error:  # The event is not at fault, so the attempt does not count.
            log.warning("Cannot start %s: %s", self.argv[0], error.strerror)
            return Release(delay_seconds=self.delay_seconds)
        delivery.on_stop(lambda _: child.terminate())
        code = child.wait(self.timeout_seconds)
        if code is None:
            output, trace = split_trace(child.error_text)
            message = f"The command timed out after {self.timeout_seconds:g} s.\n{output}"
            return Release(error=make_failure("timeout", message, FailureOutcome.UNKNOWN, trace))
        if code == 0:
            return child.read_result(event.event_id)
        delivery.raise_if_stopped()
        if code == EX_TEMPFAIL:
            return Release(delay_seconds=self.delay_seconds)
        name = f"signal_{-code}" if code < 0 else f"exit_{code}"
        message, trace = split_trace(child.error_text)
        return Release(error=make_failure(name, message or _describe_exit(code), trace=trace))


class ChildProcess:
    """A command in its own process group. Threads serve its pipes, so it never blocks on them."""

    def __init__(self, argv: Sequence[str], environ: Mapping[str, str], *, stdin: bytes) -> None:
        with ExitStack() as stack:
            self._process = process = start_command(
                argv,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=subprocess.PIPE,
                # On Windows, Python would use a legacy code page for the pipes.
                env={"PYTHONIOENCODING": "utf-8", **environ},
                preexec_fn=stack.enter_context(prevent_orphans()),
                **NEW_PROCESS_GROUP,  # Ctrl-C reaches only the listener, which then drains.
            )
            self._orphan_guard = stack.pop_all()
        self._stdout = bytearray()
        self._stderr: deque[bytes] = deque(maxlen=STDERR_TRACE_LINES)
        self._kill_timer: Timer | None = None
        self._stdout_reader = _start_thread(self._read_stdout, process.stdout)
        self._stderr_reader = _start_thread(self._read_stderr, process.stderr)
        _start_thread(_write_and_close, process.stdin, stdin)

    @property
    def error_text(self) -> str:
        """The last lines of stderr, or else of stdout."""
        output = b"".join(self._stderr).rstrip() or self._stdout[-STDOUT_TAIL_BYTES:]
        return remove_colors(output.decode(errors="replace")).rstrip()

    def wait(self, timeout_seconds: float | None) -> int | None:
        """Return the exit code, or terminate the command after the timeout and return None."""
        code = None
        try:
            code = self._process.wait(timeout_seconds)
        except subprocess.TimeoutExpired:
            self.terminate()
            self._process.wait()
        finally:
            self._orphan_guard.close()
        if self._kill_timer is not None:
            self._kill_timer.cancel()
        self._stdout_reader.join(PIPE_CLOSE_SECONDS)
        self._stderr_reader.join(PIPE_CLOSE_SECONDS)
        return code

    def terminate(self) -> None:
        """Send SIGTERM to the process group, and SIGKILL after `KILL_AFTER_SECONDS`."""
        stop = partial(stop_process_group, self._process)
        stop(force=False)
        self._kill_timer = Timer(KILL_AFTER_SECONDS, partial(stop, force=True))
        self._kill_timer.daemon = True
        self._kill_timer.start()

    def read_result(self, event_id: str) -> Ack | Reject:
        """Return an Ack with stdout as its result, or a Reject if stdout cannot be a result."""
        if self._stdout_reader.is_alive():
            log.warning(
                "A background process still has stdout open. Its later output is not part of"
                " the result. event_id=%s",
                event_id,
            )
        if len(self._stdout) > MAX_STDOUT_BYTES:
            cause = f"The command wrote more than {MAX_STDOUT_BYTES} bytes to stdout."
            return reject_result(event_id, "result_too_large", cause)
        try:
            text = bytes(self._stdout).decode()
            return Ack(parse_result(text))
        except UnicodeDecodeError as error:
            return reject_result(
                event_id, "result_invalid", f"The command's stdout is not valid UTF-8: {error}"
            )
        except ValueError:
            newline = "\r\n" if text.endswith("\r\n") else "\n"
            return Ack(text.removesuffix(newline) if text.strip() else None)

    def _read_stdout(self, pipe: IO[bytes]) -> None:
        while chunk := os.read(pipe.fileno(), 65_536):
            if len(self._stdout) <= MAX_STDOUT_BYTES:
                self._stdout += chunk

    def _read_stderr(self, pipe: IO[bytes]) -> None:
        while line := pipe.readline(8192):
            self._stderr.append(line)
            # The command may repeat a sender's text.
            sys.stderr.write(jsontext.escape_lines(remove_colors(line.decode(errors="replace"))))
            sys.stderr.flush()


def _start_thread(target: Callable[..., None], *arguments: object) -> Thread:
    thread = Thread(target=target, args=arguments, daemon=True)
    thread.start()
    return thread


def _write_and_close(pipe: IO[bytes], content: bytes) -> None:
    with suppress(OSError), pipe:  # The command need not read its input.
        pipe.write(content)


def _event_variables(delivery: Delivery, wait_socket: str | None) -> dict[str, str]:
    """Return the event's environment variables, omitting values that are null."""
    event = delivery.event
    variables: dict[str, object] = {
        EVENT_ID_VARIABLE: event.event_id,
        WAIT_SOCKET_VARIABLE: wait_socket,
        "RESTANTE_EVENT_TYPE": encode_word(event.type),
        "RESTANTE_PROJECT": event.project,
        "RESTANTE_SEQUENCE_NUMBER": event.sequence_number,
        "RESTANTE_CLAIM_GENERATION": event.claim_generation,
        "RESTANTE_FENCE": event.fence,
        "RESTANTE_LEASE_REMAINING_MS": delivery.lease_remaining_ms,
        "RESTANTE_ATTEMPT": event.attempts,
        "RESTANTE_ORDERING_KEY": encode_word(event.ordering_key),
        "RESTANTE_ORDERING_SEQUENCE": event.ordering_sequence,
        "RESTANTE_CORRELATION_ID": encode_word(event.correlation_id),
        "RESTANTE_HOPS": event.hops,
        "RESTANTE_REPLY_TO": event.reply_to,
        "RESTANTE_SCHEDULE_ID": event.schedule and event.schedule.schedule_id,
        "RESTANTE_OCCURRENCE_AT": event.schedule and event.raw["schedule"]["occurrence_at"],
        "RESTANTE_TRACEPARENT": delivery.traceparent,
    }
    return {name: str(value) for name, value in variables.items() if value is not None}


def _describe_exit(code: int) -> str:
    if code >= 0:
        return f"The command exited with code {code}."
    try:
        return f"The command was terminated by {signal.Signals(-code).name}."
    except ValueError:
        return f"The command was terminated by signal {-code}."
