"""A callback and its endpoint on a simulated clock."""

from __future__ import annotations

import threading
from collections.abc import Callable
from datetime import UTC
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest
from flask import Flask, request
from sqlalchemy import func, select, update

from restante.callbacks.challenge import CHALLENGE_TIMEOUT_SECONDS
from restante.egress.errors import CallFailed, FailureCause
from restante.models.callbacks import Callback
from restante.models.inbox import LeaseEntry, TimerEntry
from restante.notifications.hub import Hub
from restante.storage.clock import database_now
from restante.storage.transaction import Database
from restante_agent import Delivery
from restante_agent.callbacks import Receiver
from tests.blueprints.support.callbacks import SECRET, http, right
from tests.end_to_end.progress.scenarios import Ending
from tests.restante.callbacks.fakes import VERBS, Hooks
from tests.support.factories import make_tenant, pass_time
from tests.support.simulated_time import SimulatedThreads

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
        open_counts: The number of open deliveries when each one arrived, including itself.
    """

    def __init__(self, database: Database, patch: pytest.MonkeyPatch) -> None:
        self.handle: Callable[[int], Answer] = lambda _: 204
        self.gateway: Callable[[], Answer | None] = lambda: None
        self.requests: list[EndpointCall] = []
        self.event_ids: list[bytes] = []
        self.now = 0.0
        self.inbox = make_tenant(database).agent(verbs=VERBS)
        self.hooks = Hooks(database)
        self.callback = self.hooks.active(self.inbox, timeout_seconds=TIMEOUT_SECONDS)
        self.hooks.receiver.answering = self._respond
        self.open_counts: list[int] = []
        self._open = 0
        self._threads = SimulatedThreads()
        self._has_work = threading.Event()
        patch.setattr(
            "restante.callbacks.delivery.loop.threading", SimpleNamespace(Event=self._make_event)
        )
        self.start_server()

    def start_server(self) -> None:
        """Replace the dispatcher with a new one, which gets the notifications from now on."""
        hub = Hub()
        self.inbox.database.context.on_notify = hub.publish
        self.dispatcher = self.hooks.dispatcher(hub)
        self.dispatcher.start_thread = partial(self._threads.start, "callback")
        self.dispatcher.on_work = self._has_work.set

    def configure(self, **columns: Any) -> None:
        """Change the callback's settings."""
        self.inbox.run(lambda s: s.execute(update(Callback).values(columns)))

    def work(self, seconds: float, answer: Answer = 204) -> Answer:
        """Take this long to answer, while other requests go on."""
        self._wait(threading.Event(), seconds)
        return answer

    def publish(self, count: int = 1, **fields: Any) -> None:
        """Publish events, which are numbered from 0."""
        numbers = range(len(self.event_ids), len(self.event_ids) + count)
        events = [self.inbox.publication(payload=b'{"number":%d}' % n, **fields) for n in numbers]
        self.event_ids += [event.event_id for event in self.inbox.publish_many(events)]

    def use_sdk(self, handle: Callable[[Delivery], object], *, clock_error: float = 0) -> None:
        """Answer deliveries with the guide's Flask application, whose clock can be ahead."""
        app = Flask("endpoint")
        receiver = Receiver(
            handle, secrets=[SECRET], _clock=lambda: self._read_unix_time() + clock_error
        )
        app.post("/", endpoint="hook")(lambda: receiver.handle_flask(request))

        def forward(_number: int) -> bytes:
            head, _, body = self.hooks.receiver.requests[-1].partition(b"\r\n\r\n")
            headers = dict(line.split(": ", 1) for line in head.decode().split("\r\n")[1:])
            response = app.test_client().post("/", data=body, headers=headers)
            return f"HTTP/1.1 {response.status}\r\n{response.headers}".encode() + response.data

        self.handle = forward

    def run(self, seconds: float) -> None:
        """Run the server for this long, skipping the time in which nothing is due."""
        end = self.now + seconds
        while self.now < end:
            self.inbox.run_due()
            self.dispatcher.poll()
            self._has_work.clear()
            self.dispatcher.dispatch()
            self._threads.run(0)
            idle_seconds = 1 if self.dispatcher.loops else self._find_idle_seconds()
            self._threads.run(max(0.01, min(idle_seconds, end - self.now)), self._has_work.is_set)
            self._advance_clocks()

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

    def _make_event(self) -> SimpleNamespace:
        event = threading.Event()
        wait = partial(self._wait, event)
        return SimpleNamespace(set=event.set, clear=event.clear, is_set=event.is_set, wait=wait)

    def _wait(self, event: threading.Event, seconds: float) -> None:
        self._threads.wait(event, seconds)
        self._advance_clocks()

    def _advance_clocks(self) -> None:
        seconds, self.now = self._threads.now - self.now, self._threads.now
        self.hooks.clock.now += seconds
        pass_time(self.inbox.database, seconds)

    def _find_idle_seconds(self) -> float:
        now = self.inbox.run(database_now)
        columns = Callback.due_at, TimerEntry.due_at, LeaseEntry.due_at
        earliest = select(*(select(func.min(c)).where(c > now).scalar_subquery() for c in columns))
        times = self.inbox.run(lambda s: s.execute(earliest).one())
        return min(((at - now).total_seconds() + 0.01 for at in times if at), default=HOUR)

    def _read_unix_time(self) -> float:
        return self.inbox.run(database_now).replace(tzinfo=UTC).timestamp()

    def _respond(self, body: dict[str, Any]) -> bytes:
        number = body["payload"]["number"] if "event_id" in body else None
        self.requests.append(EndpointCall(self.now, number))
        deadline = self.now + (CHALLENGE_TIMEOUT_SECONDS if number is None else TIMEOUT_SECONDS)
        if number is not None:
            self._open += 1
            self.open_counts.append(self._open)
        answer = self.gateway() or (right()(body) if number is None else self.handle(number))
        if answer is FailureCause.TIMEOUT:
            self.work(deadline - self.now)
        self._open -= number is not None
        if isinstance(answer, FailureCause):
            raise CallFailed(answer, "the endpoint is broken")
        return http(b"", status=answer) if isinstance(answer, int) else answer
