"""The event handler of `listen --exec`."""

from __future__ import annotations

import re
import signal
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from restante_agent import _json
from restante_agent._internal.handler_context import (
    EVENT_ID_VARIABLE,
    PROJECT_VARIABLE,
    WAIT_SOCKET_VARIABLE,
)
from restante_agent.errors import ConfigurationError
from restante_agent.job.error_text import split_trace
from restante_agent.runner.listener.child_process import ChildProcess
from restante_agent.runner.listener.processes import check_command
from restante_agent.runner.listener.wait_socket import WaitSocket, WatchedCommand
from restante_agent.types import FailureOutcome
from restante_agent.types.outcomes import Action, AttemptFailed, Outage, Reject, Release
from restante_agent.untrusted import encode_word, escape_markup, render_untrusted
from restante_agent.worker.delivery import WorkerDelivery

EX_UNAVAILABLE, EX_TEMPFAIL = 69, 75
_RETRY_IN = re.compile(r"Retry in (\d+) seconds\.\s*\Z")


@dataclass(frozen=True, slots=True, repr=False)
class CommandHandler:
    """An event handler that runs `argv` and settles the event according to its exit code."""

    argv: Sequence[str]
    environ: Mapping[str, str]
    delay_seconds: float
    timeout_seconds: float
    fenced: bool = False
    wait_socket: WaitSocket = field(default_factory=WaitSocket)
    added_fields: Mapping[str, object] = field(default_factory=dict, kw_only=True)

    def __call__(self, delivery: WorkerDelivery) -> Action:
        with self.wait_socket.watching(delivery.event.event_id) as command:
            action = self._run(delivery, command)
        if command.loop_reason and isinstance(action, AttemptFailed):
            return Reject(command.loop_reason)  # A retry would ask again.
        return action

    def _run(self, delivery: WorkerDelivery, command: WatchedCommand) -> Action:
        event = delivery.event
        text = (
            render_untrusted(event)
            if self.fenced
            else escape_markup(_json.dumps({**event.raw, **self.added_fields}).decode())
        )
        environ = {**self.environ, **_event_variables(delivery, self.wait_socket.address)}
        try:
            child = ChildProcess(self.argv, environ, stdin=f"{text}\n".encode())
        except OSError as error:
            raise Outage(f"Cannot start {self.argv[0]}: {error.strerror}") from error
        child.follow_lease(delivery)
        code = child.wait(self.timeout_seconds, lambda: command.waits)
        if code is None:
            delivery.raise_if_stopped()
            output, trace = split_trace(child.error_text)
            message = f"The command timed out after {self.timeout_seconds:g} s.\n{output}"
            return AttemptFailed("timeout", message, outcome=FailureOutcome.UNKNOWN, trace=trace)
        return self._action_for_exit(delivery, child, code)

    def _read_result(self, delivery: WorkerDelivery, child: ChildProcess) -> Action:
        return child.read_result(delivery.event.event_id)

    def _action_for_exit(self, delivery: WorkerDelivery, child: ChildProcess, code: int) -> Action:
        if code == 0:
            return self._read_result(delivery, child)
        if code == EX_TEMPFAIL:
            return Release(delay_seconds=self.delay_seconds)
        name = f"signal_{-code}" if code < 0 else f"exit_{code}"
        message, trace = split_trace(child.error_text)
        if code == EX_UNAVAILABLE:
            wait = _RETRY_IN.search(child.error_text)
            raise Outage(message or _describe_exit(code), float(wait[1]) if wait else None)
        try:
            check_command(self.argv)
        except ConfigurationError as error:
            # An update has removed a program that every event needs.
            raise Outage(str(error)) from error
        return AttemptFailed(name, message or _describe_exit(code), trace=trace)


def _event_variables(delivery: WorkerDelivery, wait_socket: str | None) -> dict[str, str]:
    """Return the event's environment variables, omitting values that are null."""
    event = delivery.event
    variables: dict[str, object] = {
        EVENT_ID_VARIABLE: event.event_id,
        WAIT_SOCKET_VARIABLE: wait_socket,
        "RESTANTE_EVENT_TYPE": encode_word(event.type),
        PROJECT_VARIABLE: event.project,
        "RESTANTE_SEQUENCE_NUMBER": event.sequence_number,
        "RESTANTE_CLAIM_GENERATION": event.claim_generation,
        "RESTANTE_FENCE": event.fence,
        "RESTANTE_LEASE_REMAINING_MS": delivery.lease_remaining_ms,
        "RESTANTE_ATTEMPT": event.attempts,
        "RESTANTE_ORDERING_KEY": encode_word(event.ordering_key),
        "RESTANTE_ORDERING_SEQUENCE": event.ordering_sequence,
        "RESTANTE_ORDERING_GAP": event.ordering_gap or None,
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
