"""Test retries, concurrency and suspension when a receiver fails."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from typing import Any

import orjson
import pytest
from sqlalchemy.orm import Session

from restante.callbacks.callbacks import CallbackTransition
from restante.callbacks.delivery.capacity import Capacity
from restante.callbacks.delivery.relay import run_in_order
from restante.egress.connection import Deadline
from restante.egress.errors import FailureCause
from restante.errors import Overloaded
from restante.models.callbacks import CallbackMode
from restante_server.jobs.callbacks import WebhookJob
from tests.blueprints.support.callbacks import http
from tests.restante.callbacks.fakes import VERBS, Hooks, answer_with
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, make_tenant, pass_time

pytestmark = pytest.mark.usefixtures("stopped_clock")


def rounds(hooks: Hooks) -> list[int]:
    """Return the number of deliveries in each round of one pass."""
    seen: list[int] = []

    def count_and_run(tasks: Sequence[Callable[[], Any]]) -> list[Future[Any]]:
        seen.append(len(tasks))
        return run_in_order(tasks)

    relay = hooks.relay()
    relay.start_tasks = count_and_run
    hooks.pass_once(relay)
    return seen


def numbers(hooks: Hooks) -> list[int]:
    return [body["sequence_number"] for body in hooks.receiver.bodies]


def server_events(inbox: AgentInbox) -> list[dict[str, Any]]:
    """Return the events that the server published to the inbox."""
    events = map(orjson.loads, inbox.page().events)
    return [event for event in events if event["producer"]["kind"] == "server"]


def suspend(hooks: Hooks) -> None:
    answering = hooks.receiver.answering
    answer_with(hooks, 410)
    assert hooks.pass_once() == 1
    hooks.receiver.answering = answering
    hooks.receiver.requests.clear()


def test_recovery_delivers_in_order_with_slow_start(hooks: Hooks, inbox: AgentInbox) -> None:
    callback = hooks.active(inbox)
    for _ in range(20):
        inbox.publish()
    suspend(hooks)
    assert hooks.receiver.requests == []
    hooks.decide(callback, CallbackTransition.RESUME)
    assert hooks.row(callback).concurrency == 1
    pass_time(hooks.database, 2)
    assert rounds(hooks) == [1, 2, 4, 8, 6]
    assert numbers(hooks) == list(range(1, 22))
    assert hooks.row(callback).concurrency == 8
    inbox.publish()
    pass_time(hooks.database, 2)
    assert rounds(hooks) == [1]


def test_max_in_flight_of_one_delivers_serially(hooks: Hooks, inbox: AgentInbox) -> None:
    hooks.active(inbox, max_in_flight=1)
    for _ in range(4):
        inbox.publish()
    assert rounds(hooks) == [1] * 4
    assert numbers(hooks) == [1, 2, 3, 4]


def test_events_of_a_key_are_delivered_serially_in_one_lease(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    hooks.active(inbox)
    for _ in range(3):
        inbox.publish(ordering_key="k")
    assert rounds(hooks) == [1] * 3
    assert numbers(hooks) == [1, 2, 3]


@pytest.mark.all_databases
def test_eight_concurrent_failures_count_as_one(hooks: Hooks, inbox: AgentInbox) -> None:
    callback = hooks.active(inbox)
    for _ in range(15):
        inbox.publish()
    assert rounds(hooks)[:4] == [1, 2, 4, 8]
    for _ in range(15):
        inbox.publish()
    hooks.receiver.failing = FailureCause.CONNECT
    pass_time(hooks.database, 2)
    assert rounds(hooks) == [8]
    row = hooks.row(callback)
    assert (row.failures, row.circuit, row.concurrency) == (1, "open", 1)
    assert hooks.now(callback).next_try_at == row.retry_at
    assert hooks.attempts(callback)[-8:] == [("failed", None)] * 8
    pass_time(hooks.database, 5)
    assert rounds(hooks) == [1]  # a single probe is sent
    assert hooks.row(callback).failures == 2
    hooks.receiver.failing = None
    hooks.make_due(callback)
    pass_time(hooks.database, 2)
    relay = hooks.relay()
    (turn,) = relay.acquire_leases(Capacity()).leases
    assert turn.degraded
    assert hooks.now(callback).circuit == "half_open"
    assert relay.run_lease(turn) == 15
    row = hooks.row(callback)
    assert (row.failures, row.circuit, row.failing_since) == (0, "closed", None)
    # The probe carried the first event that had not failed.
    assert numbers(hooks) == [*range(1, 16), 25, *range(16, 25), *range(26, 31)]


def test_callbacks_without_free_slots_move_to_the_back(
    hooks: Hooks, database: TestDatabase
) -> None:
    boxes = [make_tenant(database).agent(verbs=VERBS) for _ in range(3)]
    for number, box in enumerate(boxes):
        box.publish()
        hooks.active(box, url=f"https://h{number}.example.com/")
    answer_with(hooks, 503)
    hooks.pass_once()
    pass_time(hooks.database, 5)
    well = make_tenant(database).agent(verbs=VERBS)
    well.publish()
    hooks.active(well, url="https://well.example.com/")
    taken = hooks.relay().acquire_leases(Capacity(free_degraded=1)).leases
    assert [turn.degraded for turn in taken] == [True, False]
    assert hooks.relay().acquire_leases(Capacity(free_degraded=1)).leases == []
    pass_time(hooks.database, 2)
    assert len(hooks.relay().acquire_leases(Capacity(free_degraded=1)).leases) == 1


def test_suspension_event_is_published_in_the_same_transaction(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    callback = hooks.active(inbox, projects=["q"])
    inbox.publish(project="q")
    suspend(hooks)
    (event,) = server_events(inbox)
    at = event["payload"].pop("at")
    assert event["payload"] == {
        "type": "callback_suspended",
        "callback_id": callback.public_id,
        "mode": "deliver",
        "reason": "the endpoint returned 410 Gone",
    }
    assert (event["type"], event["project"], event["status"]) == (
        "callback_suspended",
        "q",
        "pending",
    )
    suspended_at = hooks.now(callback).suspended_at
    assert suspended_at is not None
    assert at == suspended_at.isoformat(timespec="microseconds") + "Z"
    hooks.decide(callback, CallbackTransition.RESUME)
    assert hooks.now(callback).suspended_at is None
    hooks.decide(callback, CallbackTransition.SUSPEND)
    assert [event["payload"]["reason"] for event in server_events(inbox)][1:] == ["agreed"]


def test_suspension_is_atomic_with_event_if_agent_can_read_it(
    hooks: Hooks, inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    callback = hooks.active(inbox, mode=CallbackMode.NOTIFY)

    def breaks(*given: Any) -> None:
        raise RuntimeError

    with monkeypatch.context() as patched:
        patched.setattr("restante.inbox.state.reports.append", breaks)
        with pytest.raises(RuntimeError):
            hooks.decide(callback, CallbackTransition.SUSPEND)
    assert hooks.now(callback).status == "active"
    inbox.set_limits(status="disabled")
    hooks.decide(callback, CallbackTransition.SUSPEND)
    assert hooks.now(callback).status == "suspended"
    assert server_events(inbox) == []


def test_removal_while_connecting_releases_the_event_unsent(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    hooks.receiver.dialled = lambda: hooks.decide(callback, CallbackTransition.REJECT)
    assert hooks.pass_once() == 1
    assert hooks.receiver.requests == []
    assert hooks.attempts(callback) == []
    pass_time(hooks.database, 2)
    assert [event.json["attempts"] for event in inbox.take()] == [1]


def test_removal_during_response_still_settles_the_event(hooks: Hooks, inbox: AgentInbox) -> None:
    event_id = inbox.publish().event_id
    callback = hooks.active(inbox)

    def answering(_: Any) -> bytes:
        hooks.decide(callback, CallbackTransition.REJECT)
        return http(b"")

    hooks.receiver.answering = answering
    assert hooks.pass_once() == 1
    assert inbox.read(event_id)["status"] == "completed"
    assert hooks.now(callback).status == "rejected"
    assert hooks.attempts(callback) == [("delivered", 200)]


class Busy:
    """A database that has no free connection for selected transactions."""

    def __init__(self, database: TestDatabase, refusals: Iterable[bool]) -> None:
        self._database = database
        self._refusals = iter(refusals)
        self.tried = 0

    def run(self, work: Callable[[Session], Any], **options: Any) -> Any:
        self.tried += 1
        if next(self._refusals, False):
            raise Overloaded
        return self._database.run(work, **options)


def test_busy_database_is_retried_without_counting_a_failure(
    hooks: Hooks, inbox: AgentInbox, database: TestDatabase
) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    busy = Busy(
        database, [False, *[True, False] * 4]
    )  # the lease, then each step on its second try
    relay = hooks.relay(busy)
    relay.sleep = lambda _: None
    assert hooks.pass_once(relay) == 1
    assert busy.tried == 9
    assert hooks.attempts(callback) == [("delivered", 200)]


def test_stalled_lease_is_abandoned_and_its_events_released(
    hooks: Hooks, inbox: AgentInbox, database: TestDatabase
) -> None:
    event_id = inbox.publish().event_id
    callback = hooks.active(inbox)
    # the lease and claim succeed, the final check times out, then everything succeeds
    busy = Busy(database, [False, False, True, True])
    relay = hooks.relay(busy)

    def pass_on(seconds: float) -> None:
        hooks.clock.now += 20

    relay.sleep = pass_on
    service = WebhookJob(relay)
    assert service.run_once() == {"turns": 1, "sent": 0}
    assert hooks.receiver.requests == []
    assert inbox.read(event_id)["status"] == "pending"
    row = hooks.row(callback)
    assert (row.failures, row.circuit) == (0, "closed")
    pass_time(database, 2)
    assert hooks.pass_once() == 1
    service.stop()


def test_slow_responses_do_not_double_the_concurrency(hooks: Hooks, inbox: AgentInbox) -> None:
    def respond_slowly(_: Any) -> bytes:
        hooks.clock.now += 2
        return http(b"")

    hooks.active(inbox)
    hooks.receiver.answering = respond_slowly
    for _ in range(4):
        inbox.publish()
    assert rounds(hooks) == [1] * 4


@pytest.mark.parametrize(("status", "expected"), [(200, 60), (504, 15)])
def test_answer_restarts_the_timeouts_of_its_batch(
    hooks: Hooks, inbox: AgentInbox, status: int, expected: int
) -> None:
    deadlines: list[Deadline] = []

    def connect(address: Any, target: Any, deadline: Deadline) -> Any:
        deadlines.append(deadline)
        return hooks.receiver(address, target, deadline)

    def respond(body: dict[str, Any]) -> bytes:
        if body["sequence_number"] < 3:
            return http(b"")
        hooks.clock.now += 45
        return http(b"", status=status)

    hooks.active(inbox)
    hooks.egress.connect, hooks.receiver.answering = connect, respond
    for _ in range(3):
        inbox.publish()
    assert rounds(hooks) == [1, 2]
    assert [deadline.next_timeout(600) for deadline in deadlines[:2]] == [15, expected]
