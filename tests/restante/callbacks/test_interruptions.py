"""Test deliveries that an outage, a suspension or a busy database interrupts."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

import orjson
import pytest
from sqlalchemy.orm import Session

from restante.audit.entries import IN_PROCESS
from restante.callbacks.callbacks import CallbackTransition
from restante.callbacks.delivery.loop import DeliveryLoop
from restante.callbacks.registration import manage
from restante.egress.errors import FailureCause
from restante.errors import Overloaded
from restante.lifecycle import State
from restante.models.callbacks import CallbackMode
from restante.notifications.hub import Hub
from tests.blueprints.support.callbacks import dispatch_once, http, make_dispatcher
from tests.restante.callbacks.fakes import Hooks, answer_deliveries_with, answer_with
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, pass_time

pytestmark = pytest.mark.usefixtures("stopped_clock")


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


@pytest.mark.all_databases
def test_concurrent_failures_count_as_one(hooks: Hooks, inbox: AgentInbox) -> None:
    callback = hooks.active(inbox)
    inbox.publish_many([inbox.publication()] * 15)
    hooks.receiver.failing = FailureCause.CONNECT
    assert hooks.pass_once() == 10
    paused = hooks.now(callback)
    assert (paused.failures, paused.circuit, paused.request_limit) == (1, "open", 1)
    assert hooks.attempts(callback) == [("failed", None)] * 10
    pass_time(hooks.database, 5)
    assert (hooks.pass_once(), hooks.row(callback).failures) == (0, 2)

    hooks.receiver.failing = None
    answer_deliveries_with(hooks, 200)
    pass_time(hooks.database, 5)
    (lease,) = hooks.lease(callback)
    assert lease.degraded
    assert hooks.run_lease(lease) == 15
    row = hooks.row(callback)
    assert (row.failures, row.circuit, row.failing_since, row.challenge_reason) == (
        0,
        "closed",
        None,
        None,
    )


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
    assert [event["payload"]["reason"] for event in server_events(inbox)[1:]] == ["agreed"]


@pytest.mark.all_databases
@pytest.mark.parametrize("ending", ["resume", "reject", "remove"])
def test_end_of_a_suspension_cancels_its_event(
    hooks: Hooks, inbox: AgentInbox, ending: str
) -> None:
    callback = hooks.active(inbox, projects=["p"])
    other = hooks.active(inbox, projects=["q"], url=f"{callback.url}/other")
    for each in (callback, other):
        hooks.decide(each, CallbackTransition.SUSPEND)
    if ending == "remove":
        inbox.run(lambda s: manage.remove(s, inbox.agent, callback.id, audit=IN_PROCESS))
    else:
        hooks.decide(callback, CallbackTransition(ending))
    if ending != "resume":
        hooks.active(inbox, projects=["p"], url=f"{callback.url}/new")
    inbox.publish()
    assert hooks.pass_once() == 1
    assert [event["status"] for event in server_events(inbox)] == ["cancelled", "pending"]


@pytest.mark.parametrize("settle", [AgentInbox.ack, AgentInbox.fail, AgentInbox.reject])
def test_resumed_callback_gets_no_suspension_event_that_a_worker_has_tried(
    hooks: Hooks, inbox: AgentInbox, settle: Callable[..., object]
) -> None:
    callback = hooks.active(inbox)
    hooks.decide(callback, CallbackTransition.SUSPEND)
    event = inbox.take_one()
    settle(inbox, event)
    hooks.decide(callback, CallbackTransition.RESUME)
    assert hooks.pass_once() == 0
    assert inbox.state(event.id) in (State.COMPLETED, State.CANCELLED)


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
        self.context = database.context

    def run(self, work: Callable[[Session], Any], **options: Any) -> Any:
        if next(self._refusals, False):
            raise Overloaded
        return self._database.run(work, **options)


def test_busy_database_is_retried_without_counting_a_failure(
    hooks: Hooks, inbox: AgentInbox, database: TestDatabase
) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    # The poll, the lease, the claim twice, the check after connecting, and the settlement twice.
    busy: Any = Busy(database, [False, False, True, False, False, True, False])
    assert dispatch_once(make_dispatcher(busy, hooks.egress)) == 1
    assert hooks.attempts(callback) == [("delivered", 200)]


def test_event_is_released_unsent_if_the_lease_cannot_be_confirmed(
    hooks: Hooks, inbox: AgentInbox, database: TestDatabase
) -> None:
    event_id = inbox.publish().event_id
    callback = hooks.active(inbox)
    busy: Any = Busy(database, [False, False, False, True])  # The check after connecting fails.
    dispatch_once(make_dispatcher(busy, hooks.egress))
    assert hooks.receiver.requests == []
    assert inbox.read(event_id)["status"] == "pending"
    row = hooks.row(callback)
    assert (row.failures, row.circuit) == (0, "closed")
    pass_time(database, 2)
    assert hooks.pass_once() == 1


def test_event_published_while_a_loop_ends_is_delivered_without_a_poll(
    hooks: Hooks, inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    hub = Hub()
    monkeypatch.setattr(inbox.database.context, "on_notify", hub.publish)
    dispatcher = hooks.dispatcher(hub)
    hooks.active(inbox)
    inbox.publish()
    run = DeliveryLoop.run

    def run_and_publish(loop: DeliveryLoop) -> None:
        run(loop)
        inbox.publish()  # The dispatcher still passes the notification to the finished loop.

    with monkeypatch.context() as patch:
        patch.setattr(DeliveryLoop, "run", run_and_publish)
        assert dispatch_once(dispatcher) == 1

    assert [loop.sent for loop in dispatcher.dispatch()] == [1]
