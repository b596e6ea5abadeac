"""Report an outbox's state to the server, so that the console shows poison rows and stopped relays.

The server cannot learn either from publish requests. An idle relay sends none, and some poison rows
never reach the server.
"""

from __future__ import annotations

import time
from typing import Any

from restante_agent import _json
from restante_agent._internal.http import Request
from restante_agent._internal.logs import log
from restante_agent.errors import RestanteError
from restante_agent.outbox.database import Database
from restante_agent.outbox.poison import list_poison
from restante_agent.outbox.queues import Queues
from restante_agent.outbox.sender import Publisher
from restante_agent.resources.base import Call

REPORTS_PATH = "/api/v1/outbox-reports"
REPORT_EVERY_SECONDS = 15.0
TIMEOUT_SECONDS = 3.0
# These are the server's limits.
MAX_ROWS = 10
MAX_NAME_LENGTH = 190
MAX_ERROR_LENGTH = 500


class Reporter:
    """Sends a relay's reports. A failed report is logged, and never stops the relay."""

    def __init__(self, client: Publisher, database: Database) -> None:
        self._client, self._database = client, database
        self._due_at = 0.0
        self._poisoned = 0
        self._is_failing = False

    def report_if_due(self, *, poisoned: int, keeps_running: bool) -> None:
        """Send a report if the last one is old, or the relay's total of `poisoned` rows has grown."""
        if time.monotonic() >= self._due_at or poisoned > self._poisoned:
            self._poisoned = poisoned
            self.report(keeps_running=keeps_running)

    def report(self, *, keeps_running: bool) -> None:
        """Send a report. With `keeps_running`, the server expects further ones."""
        try:
            content = _json.dumps({**self._load_state(), "keeps_running": keeps_running})
            request = Request(method="POST", path=REPORTS_PATH, content=content)
            client = self._client.with_options(max_retries=0, timeout=TIMEOUT_SECONDS)
            client.perform(Call(request, lambda _: None))
        except RestanteError as error:
            if not self._is_failing:
                log.warning("Could not report to the console. %s", _json.escape_controls(error))
            self._is_failing = True
        else:
            self._is_failing = False
        self._due_at = time.monotonic() + REPORT_EVERY_SECONDS

    def _load_state(self) -> dict[str, Any]:
        status = Queues(self._database).fetch_status()
        rows = list_poison(self._database, last=MAX_ROWS) if status.poison else []
        return {
            "outbox": _json.escape_controls(self._database.fetch_location())[-MAX_NAME_LENGTH:],
            "unsent": status.unsent,
            "poison": status.poison,
            "poison_rows": [
                {
                    "idempotency_key": _json.escape_controls(row.idempotency_key)[:MAX_NAME_LENGTH],
                    "error": _json.escape_controls(row.error)[:MAX_ERROR_LENGTH],
                }
                for row in reversed(rows)
            ],
        }
