"""Fail any request that still holds a turn or memory of the scheduler when it ends."""

from __future__ import annotations

from typing import Any

import pytest
from flask import Flask, request, request_tearing_down

from blueprints.api import admission
from restante_server.fairness.scheduler import Ticket

_TICKETS_KEY = "tests.tickets"


class _RecordedTicket(Ticket):
    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._is_closed = False
        request.environ.setdefault(_TICKETS_KEY, []).append(self)

    def close(self, response_bytes: int = 0) -> None:
        assert not self._is_closed, "Closing a ticket twice releases its memory twice."
        self._is_closed = True
        super().close(response_bytes)

    def is_holding(self) -> bool:
        has_body = self._body_bytes > 0 and not self._is_closed
        return self.is_running or self._page_bytes > 0 or has_body


def forbid_leaked_tickets(app: Flask) -> None:
    """Check every ticket of every request to `app`."""
    pytest.MonkeyPatch().setattr(admission, "Ticket", _RecordedTicket)
    request_tearing_down.connect(_check_tickets, app)


def _check_tickets(_app: Flask, **_details: object) -> None:
    leaked = [t.kind.name for t in request.environ.pop(_TICKETS_KEY, []) if t.is_holding()]
    assert not leaked, f"{request.method} {request.path} did not close its tickets: {leaked}"
