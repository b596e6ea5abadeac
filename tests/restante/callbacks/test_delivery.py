"""Test claiming events, posting them and settling them by the receiver's response."""

from __future__ import annotations

from itertools import cycle, islice

import orjson
import pytest
from sqlalchemy import delete

from restante.audit.entries import IN_PROCESS
from restante.callbacks.callbacks import CallbackTransition
from restante.callbacks.registration import manage
from restante.callbacks.registration.rechallenge import challenge_due
from restante.context import Limits
from restante.egress.errors import FailureCause
from restante.errors import CallbackConflict
from restante.instrumentation import EngineMetric
from restante.models.accounts import GrantedScope
from restante.models.callbacks import CallbackMode
from restante.permissions.scopes import ScopeAction
from restante.reporting.stats.counters import CounterBuffer
from restante.reporting.stats.series import sum_counts
from tests.blueprints.support.callbacks import deliveries_get, http
from tests.restante.a2a.support import A2ATasks
from tests.restante.callbacks.fakes import Hooks, answer_deliveries_with, answer_with
from tests.restante.reporting.stats.support import load_points
from tests.support.factories import AgentInbox, pass_time
from tests.support.jobs import make_job

pytestmark = pytest.mark.usefixtures("stopped_clock")


def states(inbox: AgentInbox) -> list[tuple[str, int]]:
    """Return (status, attempts) of each event, excluding those that the server published."""
    events = map(orjson.loads, inbox.page().events)
    return [(e["status"], e["attempts"]) for e in events if e["producer"]["kind"] != "server"]


def test_delivery_completes_an_a2a_task(hooks: Hooks, inbox: AgentInbox) -> None:
    tasks = A2ATasks(inbox)
    task = tasks.send()
    hooks.active(inbox)
    assert hooks.pass_once() == 1
    assert tasks.list_states(task) == ["SUBMITTED", "WORKING", "COMPLETED"]


def test_deliveries_are_counted_in_the_history(hooks: Hooks, inbox: AgentInbox) -> None:
    counters = CounterBuffer()
    hooks.database.context.on_metrics = counters.observe
    responses = iter([http(b"", status=200), http(b"", status=422)])
    hooks.receiver.answering = lambda _: next(responses)
    for _ in range(2):
        inbox.publish(ordering_key="k")
    hooks.active(inbox)
    hooks.pass_once()
    make_job("history", hooks.database, counters=counters).run_once()
    counts = sum_counts(load_points(inbox, inbox.id, "p"))
    assert (counts.completed, counts.webhook_errors) == (1, 1)


def test_every_event_is_delivered_and_acked_in_order(hooks: Hooks, inbox: AgentInbox) -> None:
    published = [inbox.publish() for _ in range(3)]
    callback = hooks.active(inbox)
    assert hooks.pass_once() == 3
    bodies = hooks.receiver.bodies
    assert [body["sequence_number"] for body in bodies] == [1, 2, 3]
    assert len(published) == len({body["event_id"] for body in bodies}) == 3
    for sent, body in zip(hooks.receiver.requests, bodies, strict=True):
        head = sent.partition(b"\r\n\r\n")[0].decode()
        assert f"webhook-id: {body['event_id']}" in head
        assert body["claim_generation"] == 1
        assert body["status"] == "claimed"
    assert [state for state, _ in states(inbox)] == ["completed"] * 3
    assert hooks.attempts(callback) == [("delivered", 200)] * 3
    assert hooks.now(callback).delivered_at is not None
    assert hooks.pass_once() == 0


def test_a_delivery_belongs_to_the_trace_of_its_event(hooks: Hooks, inbox: AgentInbox) -> None:
    trace = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01"
    inbox.publish(traceparent=trace)
    inbox.publish(traceparent="none\r\nthat: may go out")  # set by the application
    hooks.active(inbox)
    assert hooks.pass_once() == 2
    heads = [sent.partition(b"\r\n\r\n")[0].decode() for sent in hooks.receiver.requests]
    assert f"\r\ntraceparent: {trace}\r\n" in f"{heads[0]}\r\n"
    assert "traceparent" not in heads[1]


def test_202_leaves_settling_to_the_receiver_up_to_its_limit(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    for _ in range(3):
        inbox.publish()
    hooks.active(inbox, max_in_flight=2)
    answer_with(hooks, 202)
    assert hooks.pass_once() == 2
    assert [state for state, _ in states(inbox)] == ["claimed", "claimed", "pending"]
    pass_time(hooks.database, 2)
    assert hooks.pass_once() == 0
    pass_time(hooks.database, 61)
    assert [state for state, _ in states(inbox)][2] == "pending"


@pytest.mark.parametrize("status", [409, 413, 422])
def test_409_413_and_422_are_failed_attempts_of_the_event(
    hooks: Hooks, inbox: AgentInbox, status: int
) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    answer_with(hooks, status)
    sent = hooks.pass_once()  # the backoff uses full jitter, so it can be zero
    assert sent >= 1
    assert states(inbox) in ([("pending", sent)], [("quarantined", 5)])
    assert hooks.now(callback).failures == 0
    assert hooks.attempts(callback) == [("refused", status)] * sent


@pytest.mark.parametrize("status", [302, 400, 401, 403, 404, 405, 408, 429, 500, 503])
def test_transport_failure_counts_only_against_the_callback(
    hooks: Hooks, inbox: AgentInbox, status: int
) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    answer_with(hooks, status)
    assert hooks.pass_once() == 1
    assert states(inbox) == [("pending", 0)]
    assert hooks.now(callback).failures == 1
    assert hooks.attempts(callback) == [("failed", status)]
    assert hooks.pass_once() == 0 or hooks.row(callback).failures == 2


@pytest.mark.parametrize("mode", CallbackMode)
@pytest.mark.parametrize(
    "hours", [3, pytest.param(64, marks=pytest.mark.long_simulation(reason="a weekend"))]
)
def test_endpoint_gets_its_events_within_15_minutes_after_an_outage(
    hooks: Hooks, inbox: AgentInbox, mode: CallbackMode, hours: int
) -> None:
    callback = hooks.active(inbox, mode=mode)
    pass_time(hooks.database, days=3)  # The periodic challenge falls into the outage.
    for key in (None, "k", None, "k"):
        inbox.publish(ordering_key=key)
    challenges = 0
    for fault in islice(cycle([502, 404, *FailureCause]), hours * 4):
        hooks.receiver.failing = fault if isinstance(fault, FailureCause) else None
        answer_with(hooks, 404 if fault == 404 else 502, "Retry-After: 86400\r\n")
        challenges += challenge_due(hooks.challenger, limit=5)
        hooks.pass_once()
        pass_time(hooks.database, 15 * 60)
    assert challenges == 1  # The dispatcher has sent the others.
    assert len(hooks.receiver.addresses) >= hours * 2
    assert states(inbox) == [("pending", 0)] * 4

    hooks.receiver.failing = None
    hooks.receiver.requests.clear()
    answer_deliveries_with(hooks, 200)
    hooks.pass_once()
    if mode is CallbackMode.DELIVER:
        probe, *others = [body["sequence_number"] for body in hooks.receiver.bodies[1:]]
        assert probe != 4  # It waits for its ordering key.
        assert others == sorted({1, 2, 3, 4} - {probe})
        assert states(inbox) == [("completed", 1)] * 4
    else:
        assert [body["cursor_hint"] for body in hooks.receiver.bodies[1:]] == [4]
    assert (hooks.now(callback).status, hooks.now(callback).failures) == ("active", 0)


def test_success_resets_the_failure_count(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    answer_with(hooks, 500)
    hooks.pass_once()
    assert hooks.now(callback).failures == 1
    answer_deliveries_with(hooks, 200)
    pass_time(hooks.database, 2)
    hooks.make_due(callback)
    assert hooks.pass_once() == 1
    assert hooks.now(callback).failures == 0


@pytest.mark.parametrize("status", [200, 202])
@pytest.mark.parametrize(
    "page", [b"<!DOCTYPE html><title>Back soon</title>", b"\xef\xbb\xbf\r\n<html lang=en>"]
)
def test_maintenance_page_completes_no_event(
    hooks: Hooks, inbox: AgentInbox, page: bytes, status: int
) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    hooks.receiver.answering = lambda _: http(page, status=status)
    hooks.pass_once()
    pass_time(hooks.database, 2)
    assert states(inbox) == [("pending", 0)]
    assert hooks.now(callback).is_paused


def test_handler_that_answers_with_a_page_completes_its_event(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    inbox.publish()
    hooks.active(inbox)
    hooks.receiver.answering = deliveries_get(http(b"<!doctype html><p>Thanks"))
    hooks.pass_once()
    assert states(inbox) == [("completed", 1)]


def test_410_suspends_immediately_and_releases_the_event(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    answer_with(hooks, 410)
    assert hooks.pass_once() == 1
    assert hooks.now(callback).status == "suspended"
    pass_time(hooks.database, 2)
    assert states(inbox) == [("pending", 0)]
    hooks.decide(callback, CallbackTransition.RESUME)
    answer_deliveries_with(hooks, 200)
    hooks.pass_once()
    assert states(inbox) == [("completed", 1)]


def test_retry_after_is_honoured(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    answer_with(hooks, 503, "Retry-After: 600\r\n")
    hooks.pass_once()
    answer_deliveries_with(hooks, 200)
    pass_time(hooks.database, 590)
    assert hooks.pass_once() == 0
    pass_time(hooks.database, 20)
    assert hooks.pass_once() == 1
    assert hooks.attempts(callback) == [("failed", 503), ("delivered", 200)]


def test_notify_mode_sends_one_request_for_many_events(hooks: Hooks, inbox: AgentInbox) -> None:
    for _ in range(3):
        inbox.publish()
    hooks.active(inbox, mode=CallbackMode.NOTIFY)
    assert hooks.pass_once() == 1
    assert hooks.receiver.bodies == [
        {"type": "inbox_updated", "agent_id": inbox.agent.public_id, "cursor_hint": 3}
    ]
    pass_time(hooks.database, 2)
    assert hooks.pass_once() == 0
    inbox.publish()
    pass_time(hooks.database, 2)
    assert hooks.pass_once() == 1
    assert hooks.receiver.bodies[-1]["cursor_hint"] == 4
    pass_time(hooks.database, 61)
    assert hooks.pass_once() == 1
    assert [state for state, _ in states(inbox)] == ["pending"] * 4


def test_only_granted_and_selected_projects_are_delivered(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish(project="p")
    inbox.publish(project="q")
    hooks.active(inbox, projects=["q"])
    assert hooks.pass_once() == 1
    assert [body["project"] for body in hooks.receiver.bodies] == ["q"]


def test_revoked_access_stops_deliveries(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    scope = GrantedScope.scope.in_([f"agent:{p}:{ScopeAction.CALLBACK}" for p in "pq"])
    hooks.database.run(lambda s: s.execute(delete(GrantedScope).where(scope)))
    assert hooks.pass_once() == 0
    assert hooks.row(callback).due_at is not None
    assert states(inbox) == [("pending", 0)]


def test_disabled_agents_events_are_not_delivered(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish()
    hooks.active(inbox)
    inbox.set_limits(status="disabled")
    assert hooks.pass_once() == 0


@pytest.mark.parametrize(
    "step", [CallbackTransition.SUSPEND, CallbackTransition.REJECT, CallbackTransition.REMOVE]
)
def test_nothing_is_sent_after_the_lease_ends(
    hooks: Hooks, inbox: AgentInbox, step: CallbackTransition
) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    (turn,) = hooks.lease(callback)
    if step is CallbackTransition.REMOVE:
        hooks.database.run(lambda s: manage.remove(s, inbox.agent, callback.id, audit=IN_PROCESS))
    else:
        hooks.decide(callback, step)
    assert hooks.run_lease(turn) == 0
    assert hooks.receiver.requests == []
    assert states(inbox) == [("pending", 0)]


def test_url_that_is_no_longer_allowed_is_not_called(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    dialled = len(hooks.receiver.addresses)
    hooks.names._answers = [["169.254.169.254"]]
    assert hooks.pass_once() == 1
    assert len(hooks.receiver.addresses) == dialled
    assert hooks.attempts(callback) == [("blocked", None)]
    assert states(inbox) == [("pending", 0)]


def test_delivery_attempts_are_counted(hooks: Hooks, inbox: AgentInbox) -> None:
    counted: list[tuple[str, tuple[str, ...]]] = []
    hooks.database.context.on_metrics = lambda seen: counted.extend(
        (callback.metric, callback.labels)
        for callback in seen
        if callback.metric is EngineMetric.CALLBACK_TRIED
    )
    inbox.publish()
    hooks.active(inbox)
    hooks.pass_once()
    assert counted == [("callback_tried", ("delivered",))]

    inbox.publish()
    answer_with(hooks, 502)
    for _ in range(3):  # One delivery, and two challenges during the pause.
        hooks.pass_once()
        pass_time(hooks.database, 60)
    assert counted[1:] == [("callback_tried", ("failed",))] * 3


def test_delivery_carries_the_last_progress(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish()
    event = inbox.take_one()
    inbox.renew(event, progress=b'{"done":2}')
    inbox.release(event)
    hooks.active(inbox)
    assert hooks.pass_once() == 1
    assert [body["progress"] for body in hooks.receiver.bodies] == [{"done": 2}]


def test_events_behind_two_minutes_of_404_are_all_delivered(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    callback = hooks.active(inbox)
    for _ in range(40):
        inbox.publish()
    answer_with(hooks, 404)
    for _ in range(60):
        hooks.pass_once()
        pass_time(hooks.database, 2)
    assert (hooks.now(callback).status, hooks.now(callback).circuit) == ("active", "open")
    assert set(states(inbox)) == {("pending", 0)}
    answer_deliveries_with(hooks, 204)
    pass_time(hooks.database, 900)
    assert hooks.pass_once() == 40
    assert [body["attempts"] for body in hooks.receiver.bodies[-40:]] == [1] * 40
    assert set(states(inbox)) == {("completed", 1)}
    assert hooks.now(callback).circuit == "closed"


def test_endpoint_failures_are_not_a_release_loop(hooks: Hooks, inbox: AgentInbox) -> None:
    hooks.database.context.limits = Limits(max_releases=1)
    inbox.publish()
    hooks.active(inbox)
    answer_deliveries_with(hooks, 503)
    for _ in range(5):
        assert hooks.pass_once() == 1
        pass_time(hooks.database, 900)
    assert states(inbox) == [("pending", 0)]


@pytest.mark.parametrize("status", [400, 404, 422])
def test_refused_notification_counts_against_the_endpoint(
    hooks: Hooks, inbox: AgentInbox, status: int
) -> None:
    inbox.publish()
    callback = hooks.active(inbox, mode=CallbackMode.NOTIFY)
    answer_with(hooks, status)
    assert hooks.pass_once() == 1
    row = hooks.row(callback)
    assert (row.failures, row.circuit, row.notified_cursor) == (1, "open", None)


def test_inbox_that_people_answer_gets_notifications_but_no_deliveries(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    inbox.publish()
    hooks.active(inbox)
    inbox.set_limits(answered_by_people=True)
    assert hooks.pass_once() == 0
    hooks.active(inbox, mode=CallbackMode.NOTIFY, url="https://hooks.example.com/notify")
    assert hooks.pass_once() == 1


def test_deliveries_count_towards_max_claims_per_hour(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.set_limits(max_claims_per_hour=3)
    inbox.publish_many([inbox.publication()] * 5)
    inbox.ack(inbox.take_one())
    hooks.active(inbox)
    assert hooks.pass_once() == 2
    pass_time(inbox.database, 3500)
    assert hooks.pass_once() == 0
    pass_time(inbox.database, 101)
    assert hooks.pass_once() == 2


def test_grant_withdrawn_during_a_lease_stops_delivery(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish()
    (lease,) = hooks.lease(hooks.active(inbox))
    inbox.run(lambda s: s.execute(delete(GrantedScope)))
    assert (hooks.run_lease(lease), hooks.receiver.requests) == (0, [])
    assert states(inbox) == [("pending", 0)]


def test_stale_lease_cannot_change_the_callback(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish()
    callback = hooks.active(inbox)
    (lease,) = hooks.lease(callback)
    hooks.decide(callback, CallbackTransition.SUSPEND)
    hooks.decide(callback, CallbackTransition.RESUME)
    before = hooks.row(callback)
    assert hooks.run_lease(lease) == 0
    assert hooks.row(callback) == before


def test_callback_is_resumed_only_for_the_reviewed_url(hooks: Hooks, inbox: AgentInbox) -> None:
    inbox.publish()
    reviewed = hooks.decide(hooks.active(inbox), CallbackTransition.SUSPEND)
    reviewed.url += "/previous"
    with pytest.raises(CallbackConflict, match=r"has changed .*\(url\)"):
        hooks.decide(reviewed, CallbackTransition.RESUME)
    assert hooks.pass_once() == 0
