"""Fail any request that still holds a turn or memory of the scheduler when it ends."""

from __future__ import annotations

from typing import Any

import pytest
from flask import Flask, request, request_tearing_down

from blueprints.api_common import admission
from restante_server.fairness.scheduler import Ticket

_TICKETS_KEY = "tests.tickets"


class _RecordedTicket(Ticket):
    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        request.environ.setdefault(_TICKETS_KEY, []).append(self)

    def is_holding(self) -> bool:
        return self.is_running or self._body_bytes > 0


def forbid_leaked_tickets(app: Flask) -> None:
    """Check every ticket of every request to `app`."""
    pytest.MonkeyPatch().setattr(admission, "Ticket", _RecordedTicket)
    request_tearing_down.connect(_check_tickets, app)


def _check_tickets(_app: Flask, **_details: object) -> None:
    leaked = [t.queue.name for t in request.environ.pop(_TICKETS_KEY, []) if t.is_holding()]
    assert not leaked, f"{request.method} {request.path} did not close its tickets: {leaked}"
