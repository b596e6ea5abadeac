"""A callback uses its places as a worker does, and sends fewer requests only after a failure."""

from __future__ import annotations

from random import Random

import pytest

from restante.accounts.throttle import notify_agent
from restante.callbacks.callbacks import CallbackTransition
from restante.callbacks.challenge import CHALLENGE_TIMEOUT_SECONDS
from restante.callbacks.delivery.loop import DeliveryLoop
from restante.egress.errors import FailureCause
from restante.inbox.leasing.settle import Ack, Release, Renew, Settlement, settle_one
from tests.end_to_end.progress.endpoint import HOUR, MINUTE, TIMEOUT_SECONDS, Answer, Endpoint
from tests.restante.callbacks.fakes import VERBS
from tests.support.databases.statements import collect_statements

COMPLETED, UNTOUCHED = ("completed", 1), ("pending", 0)


def settle(endpoint: Endpoint, settlement: Settlement) -> None:
    """Settle an event as the endpoint would through the API."""
    endpoint.inbox.run(lambda s: settle_one(s, endpoint.inbox.agent, settlement))


@pytest.mark.quick
@pytest.mark.parametrize("places", [1, 10, 100])
def test_healthy_endpoint_has_all_its_places_filled(endpoint: Endpoint, places: int) -> None:
    durations = Random(1)
    endpoint.configure(max_in_flight=places)
    endpoint.handle = lambda _: endpoint.work(durations.uniform(0.1, 9))
    endpoint.publish(places + 20)
    endpoint.run(5 * MINUTE)
    assert endpoint.open_counts == [*range(1, places + 1), *[places] * 20]
    assert (set(endpoint.list_states()), endpoint.count_runs(None)) == ({COMPLETED}, 0)


def test_events_of_one_key_follow_each_other_without_a_gap(endpoint: Endpoint) -> None:
    endpoint.handle = lambda _: endpoint.work(0.25)
    endpoint.publish(3, ordering_key="k")
    endpoint.run(1)
    assert endpoint.requests == [(0, 0), (0.25, 1), (0.5, 2)]


def test_notification_wakes_an_idle_callback_without_a_poll(endpoint: Endpoint) -> None:
    endpoint.run(1)
    assert not endpoint.dispatcher.dispatch()
    endpoint.publish()
    assert endpoint.dispatcher.dispatch()


def test_sweep_makes_up_for_a_lost_notification(endpoint: Endpoint) -> None:
    endpoint.run(1)
    endpoint.inbox.database.context.on_notify = None
    endpoint.publish()
    endpoint.run(10)
    assert endpoint.list_states() == [UNTOUCHED]
    endpoint.run(1)
    assert endpoint.list_states() == [COMPLETED]


@pytest.mark.all_databases
def test_slow_request_keeps_its_leases_and_holds_back_no_other_event(endpoint: Endpoint) -> None:
    endpoint.configure(timeout_seconds=600)
    endpoint.handle = lambda number: 204 if number else endpoint.work(150)
    endpoint.publish()
    endpoint.run(5)
    settle(endpoint, Renew(endpoint.event_ids[0], 1, progress=b"{}"))  # This shortens the lease.
    endpoint.run(120)
    endpoint.publish()
    assert endpoint.hooks.lease(endpoint.callback) == []
    endpoint.run(0.1)
    assert endpoint.list_states() == [("claimed", 1), COMPLETED]
    endpoint.run(30)
    assert endpoint.list_states() == [COMPLETED] * 2


def test_accepted_event_keeps_its_place_for_a_minute_or_until_its_ack(endpoint: Endpoint) -> None:
    endpoint.configure(max_in_flight=1, timeout_seconds=600)
    endpoint.handle = lambda _: 202
    endpoint.publish(2, max_attempts=1)
    endpoint.run(59)
    assert endpoint.list_states() == [("claimed", 1), UNTOUCHED]
    settle(endpoint, Ack(endpoint.event_ids[0], 1))
    endpoint.run(62)
    assert endpoint.list_states() == [COMPLETED, ("quarantined", 1)]


def test_only_the_later_of_two_claims_on_one_event_settles(endpoint: Endpoint) -> None:
    endpoint.handle = lambda _: endpoint.work(5 - endpoint.now, 204 if endpoint.now else 422)
    endpoint.publish()
    endpoint.run(1)
    settle(endpoint, Release(endpoint.event_ids[0], 1))
    endpoint.run(5)
    assert (endpoint.list_states(), endpoint.open_counts) == ([COMPLETED], [1, 2])


@pytest.mark.parametrize("answer", [429, 503, FailureCause.TIMEOUT])
def test_callback_sends_fewer_requests_after_a_failure_and_recovers(
    endpoint: Endpoint, answer: Answer
) -> None:
    endpoint.handle = lambda _: endpoint.work(8) if endpoint.now else answer
    endpoint.publish(70)
    endpoint.run(10 * MINUTE)
    assert endpoint.open_counts[10:12] == [1, 1]
    assert max(endpoint.open_counts[12:]) == 10
    assert {status for status, _ in endpoint.list_states()} == {"completed"}


@pytest.mark.parametrize(
    ("seconds", "places", "queues_challenges"),
    [(1.5, 10, True), (3.4, 10, True), (3.4, 100, True), (9, 10, True), (3.4, 10, False)],
)
def test_endpoint_with_one_thread_finishes_its_backlog(
    endpoint: Endpoint, seconds: float, places: int, *, queues_challenges: bool
) -> None:
    free_at = 0.0

    def wait_for_thread() -> Answer | None:
        """The thread also works on the requests that have timed out, as gunicorn's does."""
        nonlocal free_at
        is_challenge = endpoint.requests[-1].number is None
        if is_challenge and not queues_challenges:
            return None
        free_at = max(free_at, endpoint.now) + (0 if is_challenge else seconds)
        if free_at - endpoint.now > (
            CHALLENGE_TIMEOUT_SECONDS if is_challenge else TIMEOUT_SECONDS
        ):
            return FailureCause.TIMEOUT
        endpoint.work(free_at - endpoint.now)
        return None

    endpoint.configure(max_in_flight=places)
    endpoint.gateway = wait_for_thread
    endpoint.publish(60)
    endpoint.run(2 * HOUR)
    assert {status for status, _ in endpoint.list_states()} == {"completed"}
    if queues_challenges:
        assert len(endpoint.open_counts) <= 60 + places + 6


def test_restart_does_not_run_two_events_of_one_key_at_once(endpoint: Endpoint) -> None:
    endpoint.configure(timeout_seconds=120)
    endpoint.handle = lambda number: endpoint.work(100 if (number, endpoint.now) == (0, 0) else 1.5)
    endpoint.publish(2, ordering_key="k")
    endpoint.publish()
    endpoint.run(1)
    endpoint.dispatcher.loops[0].stop()
    endpoint.run(2.1)
    assert endpoint.dispatcher.loops == []
    assert endpoint.list_states() == [("claimed", 0), UNTOUCHED, COMPLETED]
    endpoint.start_server()
    endpoint.run(120 - endpoint.now)
    assert len(endpoint.requests) == 2
    endpoint.run(15)
    assert endpoint.list_states() == [COMPLETED] * 3
    assert endpoint.hooks.now(endpoint.callback).request_limit == 10


def test_backlog_gives_up_its_slot_to_a_callback_that_waits(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.callbacks.delivery.capacity.MAX_TENANT_LEASES", 1)
    other = endpoint.inbox.tenant.agent(verbs=VERBS)
    endpoint.hooks.active(other)
    endpoint.handle = lambda _: endpoint.work(1)
    endpoint.publish(20, ordering_key="k")
    endpoint.run(1)
    other.publish(payload=b'{"number": 99}')
    endpoint.run(22)
    assert [sent.number for sent in endpoint.requests] == [*range(10), 99, *range(10, 20)]


def test_callback_keeps_ten_places_when_others_have_used_up_the_sockets(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.callbacks.delivery.dispatcher.MAX_OPEN_REQUESTS", 0)
    endpoint.configure(max_in_flight=100)
    endpoint.handle = lambda _: endpoint.work(1)
    endpoint.publish(30)
    endpoint.run(4)
    assert (max(endpoint.open_counts), set(endpoint.list_states())) == (10, {COMPLETED})


def test_slow_handlers_stay_busy_although_some_time_out(endpoint: Endpoint) -> None:
    endpoint.handle = lambda number: endpoint.work(6) if number % 20 else FailureCause.TIMEOUT
    endpoint.publish(600, max_attempts=1)
    endpoint.run(5 * MINUTE)
    last = [sent.number for sent in endpoint.requests if sent.number and sent.at >= 4 * MINUTE]
    assert sum(6 if number % 20 else TIMEOUT_SECONDS for number in last) / MINUTE >= 8


@pytest.mark.parametrize(("places", "second"), [(10, COMPLETED), (1, UNTOUCHED)])
def test_resumed_callback_uses_its_free_places_beside_an_old_request(
    endpoint: Endpoint, places: int, second: tuple[str, int]
) -> None:
    endpoint.configure(timeout_seconds=300, max_in_flight=places)
    endpoint.handle = lambda number: 204 if number else endpoint.work(200)
    endpoint.publish()
    endpoint.run(1)
    for transition in (CallbackTransition.SUSPEND, CallbackTransition.RESUME):
        endpoint.hooks.decide(endpoint.callback, transition)
    endpoint.publish()
    endpoint.run(2)
    assert endpoint.list_states() == [("claimed", 1), second]
    endpoint.run(210)
    assert (endpoint.list_states(), endpoint.dispatcher.loops) == ([COMPLETED] * 2, [])


@pytest.mark.all_databases
@pytest.mark.parametrize("obstacle", ["paused", "max_claims_per_hour", "max_in_flight", "places"])
def test_callback_that_cannot_send_writes_nothing_and_continues_at_once(
    endpoint: Endpoint, obstacle: str
) -> None:
    endpoint.handle = lambda number: 204 if number else 202
    if obstacle == "places":
        endpoint.configure(max_in_flight=1)
    elif obstacle != "paused":
        endpoint.inbox.set_limits(**{obstacle: 1})
    endpoint.publish()
    endpoint.run(1)
    endpoint.inbox.set_limits(paused=obstacle == "paused")
    endpoint.publish()
    with collect_statements(endpoint.inbox.database.engine) as statements:
        for _ in range(30):
            endpoint.run(1)
    assert len(statements) >= 30
    assert [text for text in statements if text.startswith(("INSERT", "UPDATE", "DELETE"))] == []
    assert endpoint.list_states() == [("claimed", 1), UNTOUCHED]
    if obstacle in ("max_in_flight", "places"):
        settle(endpoint, Ack(endpoint.event_ids[0], 1))
    else:
        endpoint.inbox.set_limits(paused=False, max_claims_per_hour=None)
        agent = endpoint.inbox.agent
        endpoint.inbox.run(lambda s: notify_agent(s, agent.tenant_id, agent.id))
    endpoint.run(1)
    assert endpoint.list_states()[1] == COMPLETED


def test_event_that_arrives_while_a_loop_ends_needs_no_poll(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    run = DeliveryLoop.run

    def run_and_publish(loop: DeliveryLoop) -> None:
        run(loop)
        if len(endpoint.event_ids) == 1:
            endpoint.publish()

    monkeypatch.setattr(DeliveryLoop, "run", run_and_publish)
    endpoint.run(1)
    monkeypatch.setattr(endpoint.dispatcher, "poll", lambda: None)
    endpoint.publish()
    endpoint.run(1)
    assert endpoint.list_states() == [COMPLETED] * 2
