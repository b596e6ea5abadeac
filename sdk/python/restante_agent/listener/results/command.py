"""The command of `listen --on-result`."""

from __future__ import annotations

import tempfile
from dataclasses import dataclass, replace
from pathlib import Path

from restante_agent import _json
from restante_agent.listener.child_process import ChildProcess
from restante_agent.listener.command_handler import CommandHandler
from restante_agent.listener.environment import list_secret_values
from restante_agent.types.outcomes import Ack, Action, AttemptFailed
from restante_agent.worker.delivery import WorkerDelivery


@dataclass(frozen=True, slots=True, repr=False, kw_only=True)
class ResultCommand(CommandHandler):
    """A command that gets a result on stdin and in a file in `directory`. Its stdout is not used."""

    directory: Path

    def deliver(self, delivery: WorkerDelivery, text: str) -> Action:
        """Run the command with a result, which is JSON text. An Ack has that result."""
        result, value = _json.RawJson(text.encode()), _json.loads(text)
        with tempfile.NamedTemporaryFile(dir=self.directory, suffix=".txt", delete=False) as file:
            file.write((value if isinstance(value, str) else text).encode())
        command = replace(
            self,
            environ={**self.environ, "RESTANTE_RESULT_FILE": file.name},
            added_fields={"result": _json.loads_keeping_numbers(text)},
            secrets=list_secret_values(self.environ),
        )
        try:
            action = command(delivery)
        finally:
            Path(file.name).unlink(missing_ok=True)
        if isinstance(action, AttemptFailed):
            # The sender reads the message, and the command's output can contain its token.
            message = "The --on-result command failed. See the trace or the listener's log."
            code, output = f"on_result_{action.code}", action.trace or action.message
            return AttemptFailed(code, message, outcome=action.outcome, trace=output)
        return Ack(result) if isinstance(action, Ack) else action

    def _read_result(self, delivery: WorkerDelivery, child: ChildProcess) -> Action:
        return Ack()
