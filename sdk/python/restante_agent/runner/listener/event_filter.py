"""`listen --only-if`: a command that decides which events reach the handler."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from threading import Lock

from restante_agent._internal.logs import log
from restante_agent._internal.tracebacks import hide_locals
from restante_agent._json import escape_controls
from restante_agent.job.error_text import has_stack_trace
from restante_agent.runner.listener.child_process import ChildProcess
from restante_agent.runner.listener.command_handler import CommandHandler
from restante_agent.runner.listener.processes import check_command, parse_command
from restante_agent.types import FailureOutcome, RunReport
from restante_agent.types.outcomes import Ack, Action, AttemptFailed
from restante_agent.worker.delivery import WorkerDelivery

DEFAULT_TIMEOUT_SECONDS = 60.0


class EventFilter:
    """An event handler that calls `handler` only if `command` exits with 0.

    Exit code 1 acknowledges the event as skipped. Any other ending has the same effect as with
    --exec, so a broken filter neither lets an event through nor discards it.

    Raises:
        ConfigurationError: The command cannot be parsed, or its program is missing.

    """

    def __init__(
        self,
        command: str,
        handler: Callable[[WorkerDelivery], Action],
        environ: Mapping[str, str],
        delay_seconds: float,
        timeout_seconds: float | None,
    ) -> None:
        argv = parse_command(command, "--only-if")
        check_command(argv, "--only-if")
        seconds = timeout_seconds or DEFAULT_TIMEOUT_SECONDS
        self._test = _TestCommand(argv, environ, delay_seconds, seconds)
        self._handler = handler

    def __call__(self, delivery: WorkerDelivery) -> Action:
        match self._test(delivery):
            case Ack(result=True):
                return self._handler(delivery)
            case Ack():
                return skip_event(delivery, "Skipped by --only-if")
            case AttemptFailed() as error:
                code = f"only_if_{error.code}"
                return replace(error, code=code, outcome=FailureOutcome.NONE)
            case action:
                return action


class SkipCounter:
    """An event handler that counts the events that another one skips."""

    def __init__(self, handler: Callable[[WorkerDelivery], Action]) -> None:
        self._handler, self._lock, self.count = handler, Lock(), 0

    @hide_locals
    def __call__(self, delivery: WorkerDelivery) -> Action:
        delivery.must_read_answers = False  # A command or a model gets them with the event.
        action = self._handler(delivery)
        if delivery.skipped:
            with self._lock:
                self.count += 1
        return action


def skip_event(delivery: WorkerDelivery, explanation: str) -> Ack:
    """Complete an event without its work. The log and the console show the explanation."""
    log.info("%s event_id=%s", escape_controls(explanation), delivery.event.event_id)
    delivery.skipped, delivery.run = True, RunReport(step=explanation, skipped=True)
    return Ack({"skipped": True})


class _TestCommand(CommandHandler):
    """A command whose result is true for exit code 0, and false for exit code 1."""

    def _action_for_exit(self, delivery: WorkerDelivery, child: ChildProcess, code: int) -> Action:
        # Python and Node.js also exit with 1 when they crash.
        if code == 0 or (code == 1 and not has_stack_trace(child.error_text)):
            return Ack(code == 0)
        return super()._action_for_exit(delivery, child, code)
