"""A callback and its endpoint on a simulated clock."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC
from typing import Any, NamedTuple

from flask import Flask, request
from sqlalchemy import func, select

from restante.egress.errors import CallFailed, FailureCause
from restante.models.inbox import TimerEntry
from restante.storage.clock import database_now
from restante.storage.transaction import Database
from restante_agent import Delivery
from restante_agent.callbacks import Receiver
from tests.blueprints.support.callbacks import SECRET, http, right
from tests.end_to_end.progress.scenarios import Ending
from tests.restante.callbacks.fakes import VERBS, Hooks
from tests.support.factories import make_tenant, pass_time

MINUTE, HOUR = 60, 3600
TIMEOUT_SECONDS = 10

Answer = int | bytes | FailureCause
"""An HTTP status, a whole response, or the reason why there is none."""


class EndpointCall(NamedTuple):
    """The time of a request in seconds, and its event's number, which is None for a challenge."""

    at: float
    number: int | None


class Endpoint:
    """An agent with an approved callback. Tests replace the two functions that answer requests.

    Attributes:
        handle: Answers a delivery, given its event's number.
        gateway: Answers any request in place of the endpoint, or returns None.
    """

    def __init__(self, database: Database) -> None:
        self.handle: Callable[[int], Answer] = lambda _: 204
        self.gateway: Callable[[], Answer | None] = lambda: None
        self.requests: list[EndpointCall] = []
        self.event_ids: list[bytes] = []
        self.now = 0.0
        self.inbox = make_tenant(database).agent(verbs=VERBS)
        self.hooks = Hooks(database)
        self.callback = self.hooks.active(self.inbox, timeout_seconds=TIMEOUT_SECONDS)
        self.hooks.receiver.answering = self._respond
        self.relay = self.hooks.relay()

    def publish(self, count: int = 1, **fields: Any) -> None:
        """Publish events, which are numbered from 0."""
        numbers = range(len(self.event_ids), len(self.event_ids) + count)
        events = [self.inbox.publication(payload=b'{"number":%d}' % n, **fields) for n in numbers]
        self.event_ids += [event.event_id for event in self.inbox.publish_many(events)]

    def use_sdk(self, handle: Callable[[Delivery], object]) -> None:
        """Answer deliveries with the guide's Flask application."""
        app, receiver = (
            Flask("endpoint"),
            Receiver(handle, secrets=[SECRET], _clock=self._read_unix_time),
        )
        app.post("/", endpoint="hook")(lambda: receiver.handle_flask(request))

        def forward(_number: int) -> bytes:
            head, _, body = self.hooks.receiver.requests[-1].partition(b"\r\n\r\n")
            headers = dict(line.split(": ", 1) for line in head.decode().split("\r\n")[1:])
            response = app.test_client().post("/", data=body, headers=headers)
            return f"HTTP/1.1 {response.status}\r\n{response.headers}".encode() + response.data

        self.handle = forward

    def run(self, seconds: float) -> None:
        """Run the relay for this long, skipping the time in which nothing is due."""
        end = self.now + seconds
        while self.now < end:
            self.inbox.run_due()
            self.hooks.pass_once(self.relay)
            self.pass_time(max(0.01, min(self._find_idle_seconds(), end - self.now)))

    def pass_time(self, seconds: float) -> None:
        """Advance all clocks."""
        self.now += seconds
        self.hooks.clock.now += seconds
        pass_time(self.inbox.database, seconds)

    def list_endings(self) -> list[Ending]:
        """Return the state of each event."""
        events = map(self.inbox.read, self.event_ids)
        return [Ending(e["status"], e["attempts"], e["last_error"]) for e in events]

    def list_states(self) -> list[tuple[str, int]]:
        """Return the status and the attempts of each event."""
        return [ending[:2] for ending in self.list_endings()]

    def count_runs(self, number: int | None) -> int:
        """Return how many requests carried this event."""
        return sum(sent.number == number for sent in self.requests)

    def _find_idle_seconds(self) -> float:
        now = self.inbox.run(database_now)
        due_at = self.hooks.row(self.callback).due_at
        if (due_at - now).total_seconds() < -0.005:  # The relay found nothing to send.
            due_at = self.inbox.run(lambda s: s.scalar(select(func.min(TimerEntry.due_at))))
        return HOUR if due_at is None else (due_at - now).total_seconds() + 0.01

    def _read_unix_time(self) -> float:
        return self.inbox.run(database_now).replace(tzinfo=UTC).timestamp()

    def _respond(self, body: dict[str, Any]) -> bytes:
        number = body["payload"]["number"] if "event_id" in body else None
        self.requests.append(EndpointCall(self.now, number))
        answer = self.gateway() or (right()(body) if number is None else self.handle(number))
        if answer is FailureCause.TIMEOUT:
            self.pass_time(TIMEOUT_SECONDS)
        if isinstance(answer, FailureCause):
            raise CallFailed(answer, "the endpoint is broken")
        return http(b"", status=answer) if isinstance(answer, int) else answer
