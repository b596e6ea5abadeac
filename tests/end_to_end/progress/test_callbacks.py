"""A callback tells a bad event from an outage, within its time limits."""

from __future__ import annotations

from itertools import cycle
from random import Random

import pytest

from restante.callbacks.delivery.relay import run_in_order
from restante.egress.errors import FailureCause
from restante_agent import Delivery, Outage
from tests.blueprints.support.callbacks import http
from tests.end_to_end.progress.endpoint import HOUR, MINUTE, TIMEOUT_SECONDS, Answer, Endpoint

COMPLETED, UNTOUCHED, QUARANTINED = ("completed", 1), ("pending", 0), ("quarantined", 5)
FAILURES: dict[str, Answer] = {
    "callback_302": 302,
    "callback_403": 403,
    "callback_500": 500,
    "callback_503": http(b"", status=503, fields="Retry-After: 600\r\n"),
    "callback_timeout": FailureCause.TIMEOUT,
    "callback_no_response": FailureCause.PROTOCOL,
}


def fail_first(endpoint: Endpoint, count: int, answer: Answer = 500) -> None:
    """Make the endpoint always fail for its first events, and accept the others."""
    endpoint.handle = lambda number: answer if number < count else 204


@pytest.mark.parametrize("code", FAILURES)
def test_bad_event_delays_others_by_under_a_minute_and_is_quarantined(
    endpoint: Endpoint, code: str
) -> None:
    fail_first(endpoint, 1, FAILURES[code])
    endpoint.publish(4)
    endpoint.run(MINUTE)
    assert endpoint.list_states()[1:] == [COMPLETED] * 3
    endpoint.run(2 * HOUR)
    assert endpoint.list_states()[0] == QUARANTINED
    error = endpoint.inbox.read(endpoint.event_ids[0])["last_error"]
    assert (error["code"], error["outcome"]) == (code, "unknown")
    assert endpoint.count_runs(0) == 6


def test_new_event_does_not_wait_for_the_backoff_of_a_bad_one(endpoint: Endpoint) -> None:
    fail_first(endpoint, 1, FAILURES["callback_503"])
    endpoint.publish()
    endpoint.run(25 * MINUTE)
    assert (endpoint.list_states(), endpoint.count_runs(0)) == ([UNTOUCHED], 3)
    endpoint.publish()
    endpoint.run(MINUTE)
    assert endpoint.list_states()[1] == COMPLETED


def test_worker_can_claim_an_event_during_its_backoff(endpoint: Endpoint) -> None:
    endpoint.gateway = lambda: FAILURES["callback_503"]
    endpoint.publish()
    endpoint.run(5)
    assert endpoint.count_runs(0) == len(endpoint.inbox.take()) == 1


def test_run_of_20_slow_events_delays_others_by_under_an_hour(endpoint: Endpoint) -> None:
    fail_first(endpoint, 20, FailureCause.TIMEOUT)
    endpoint.publish(25, max_attempts=2)
    endpoint.run(HOUR)
    assert endpoint.list_states() == [("quarantined", 2)] * 20 + [COMPLETED] * 5


def test_run_that_fills_the_probes_candidates_does_not_hide_the_newest_event(
    endpoint: Endpoint, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.inbox.leasing.claim.PROBE_CANDIDATES", 3)
    fail_first(endpoint, 10)
    endpoint.publish(11)
    endpoint.run(5 * MINUTE)
    assert endpoint.list_states()[-1] == COMPLETED


def test_bad_event_is_recognized_by_the_rest_of_its_batch(endpoint: Endpoint) -> None:
    endpoint.publish(15)
    endpoint.run(MINUTE)
    endpoint.relay.start_tasks = lambda tasks: run_in_order(tasks[::-1])[::-1]  # It ends last.
    endpoint.handle = lambda number: 500 if number == 15 else 204
    endpoint.publish(4)
    endpoint.run(2 * HOUR)
    assert endpoint.list_states()[15:] == [QUARANTINED] + [COMPLETED] * 3


@pytest.mark.parametrize("part", ["gateway", "handle"])
@pytest.mark.parametrize("answer", [500, FailureCause.TIMEOUT])
def test_outage_uses_no_attempts_and_few_requests(
    endpoint: Endpoint, part: str, answer: Answer
) -> None:
    endpoint.publish(15)
    endpoint.run(MINUTE)
    healthy = getattr(endpoint, part)
    setattr(endpoint, part, lambda *_: answer)
    endpoint.requests.clear()
    endpoint.publish(30, max_attempts=1)
    endpoint.run(30 * MINUTE)
    assert endpoint.list_states()[15:] == [UNTOUCHED] * 30
    assert 30 <= len(endpoint.requests) <= 75
    setattr(endpoint, part, healthy)
    endpoint.run(15 * MINUTE)
    assert endpoint.list_states() == [COMPLETED] * 45


def test_bad_event_does_not_prolong_an_outage(endpoint: Endpoint) -> None:
    fail_first(endpoint, 1)
    endpoint.gateway = lambda: 502
    endpoint.publish(3)
    endpoint.run(HOUR)
    endpoint.gateway = lambda: None
    endpoint.run(15 * MINUTE)
    assert endpoint.list_states()[1:] == [COMPLETED] * 2


def test_bad_event_keeps_its_attempts_during_an_outage(endpoint: Endpoint) -> None:
    fail_first(endpoint, 1)
    endpoint.publish(2)
    endpoint.run(3)
    endpoint.gateway = lambda: 502
    endpoint.run(HOUR)
    assert endpoint.list_states() == [("pending", 1), COMPLETED]


def test_outage_with_one_success_in_between_uses_no_attempts(endpoint: Endpoint) -> None:
    endpoint.gateway = lambda: None if len(endpoint.requests) == 8 else 502
    endpoint.publish(5, max_attempts=1)
    endpoint.run(30 * MINUTE)
    assert sorted(endpoint.list_states()) == [COMPLETED] + [UNTOUCHED] * 4
    endpoint.gateway = lambda: None
    endpoint.run(15 * MINUTE)
    assert endpoint.list_states() == [COMPLETED] * 5


def test_relapse_of_the_handlers_service_does_not_quarantine_the_backlog(
    endpoint: Endpoint,
) -> None:
    endpoint.handle = lambda number: 204 if number == 8 else 500
    endpoint.publish(12, max_attempts=2)
    endpoint.run(30 * MINUTE)
    assert sorted(endpoint.list_states()) == [COMPLETED, *[UNTOUCHED] * 10, ("pending", 1)]


def test_only_event_uses_attempts_if_it_times_out(endpoint: Endpoint) -> None:
    fail_first(endpoint, 1, FailureCause.TIMEOUT)
    endpoint.publish()
    endpoint.run(2 * HOUR)
    assert (endpoint.list_states(), endpoint.count_runs(0)) == ([QUARANTINED], 5)


def test_handler_that_hangs_does_not_quarantine_a_whole_ordering_key(endpoint: Endpoint) -> None:
    fail_first(endpoint, 4, FailureCause.TIMEOUT)
    endpoint.publish(4, ordering_key="k", max_attempts=1)
    endpoint.run(10 * MINUTE)
    assert endpoint.list_states() == [("quarantined", 1)] + [UNTOUCHED] * 3


def test_each_only_event_uses_attempts_if_it_times_out(endpoint: Endpoint) -> None:
    fail_first(endpoint, 2, FailureCause.TIMEOUT)
    for _ in range(2):
        endpoint.publish(max_attempts=1)
        endpoint.run(MINUTE)
    assert endpoint.list_states() == [("quarantined", 1)] * 2


def test_outage_does_not_use_up_the_hourly_limit(endpoint: Endpoint) -> None:
    endpoint.inbox.set_limits(max_claims_per_hour=3)
    endpoint.gateway = lambda: 502
    endpoint.publish(4)
    endpoint.run(5 * MINUTE)
    endpoint.gateway = lambda: None
    endpoint.run(15 * MINUTE)
    assert endpoint.list_states().count(COMPLETED) == 3


def test_hourly_limit_bounds_the_runs_of_a_failing_handler(endpoint: Endpoint) -> None:
    endpoint.inbox.set_limits(max_claims_per_hour=3)
    fail_first(endpoint, 4)
    endpoint.publish(4)
    endpoint.run(5 * MINUTE)
    assert len(endpoint.requests) == 3


def test_only_event_uses_no_attempt_if_every_request_times_out(endpoint: Endpoint) -> None:
    endpoint.gateway = lambda: FailureCause.TIMEOUT
    endpoint.publish(max_attempts=1)
    endpoint.run(30 * MINUTE)
    assert endpoint.list_states() == [UNTOUCHED]


@pytest.mark.parametrize("answer", [502, FailureCause.TIMEOUT])
def test_event_that_stops_the_endpoint_is_quarantined(endpoint: Endpoint, answer: Answer) -> None:
    back_at = 0.0

    def handle(number: int) -> Answer:
        nonlocal back_at
        if number > 0:
            return 204
        back_at = endpoint.now + TIMEOUT_SECONDS + 5
        return answer

    endpoint.handle = handle
    endpoint.gateway = lambda: answer if endpoint.now < back_at else None
    endpoint.publish(4)
    endpoint.run(3 * HOUR)
    assert endpoint.list_states() == [QUARANTINED] + [COMPLETED] * 3


@pytest.mark.parametrize("status", [429, 503])
def test_limit_of_one_request_at_a_time_uses_no_attempts(endpoint: Endpoint, status: int) -> None:
    free_at = 0.0

    def limit() -> Answer | None:
        nonlocal free_at
        if endpoint.now < free_at:
            return status
        free_at = endpoint.now + 5
        return None

    endpoint.gateway = limit
    endpoint.publish(10, max_attempts=1)
    endpoint.run(HOUR)
    assert endpoint.list_states() == [COMPLETED] * 10


def test_429_pauses_every_event_for_its_retry_after(endpoint: Endpoint) -> None:
    limited = http(b"", status=429, fields="Retry-After: 120\r\n")
    endpoint.gateway = lambda: limited if len(endpoint.requests) == 1 else None
    endpoint.publish(3)
    endpoint.run(119)
    assert len(endpoint.requests) == 1
    endpoint.run(5)
    assert [sent.number for sent in endpoint.requests] == [0, 0, 1, 2]


def test_event_that_always_gets_429_waits_alone(endpoint: Endpoint) -> None:
    fail_first(endpoint, 1, 429)
    endpoint.publish(20, max_attempts=1)
    endpoint.run(MINUTE)
    assert endpoint.list_states() == [UNTOUCHED] + [COMPLETED] * 19


@pytest.mark.parametrize(
    "backends", ["x.", "x..", "".join(Random(3).choices("x" + "." * 9, k=99))], ids=len
)
def test_flaky_route_quarantines_nothing(endpoint: Endpoint, backends: str) -> None:
    turns = cycle(backends)
    endpoint.gateway = lambda: 502 if next(turns) == "x" else None
    endpoint.publish(20)
    endpoint.run(3 * HOUR)
    assert {status for status, _ in endpoint.list_states()} == {"completed"}


def test_exception_in_an_sdk_receiver_fails_the_attempt_at_once(
    endpoint: Endpoint, caplog: pytest.LogCaptureFixture
) -> None:
    endpoint.use_sdk(lambda delivery: delivery.payload["customer"])
    endpoint.publish(max_attempts=1)
    endpoint.run(1)
    assert endpoint.list_states() == [("quarantined", 1)]
    assert "KeyError: 'customer'" in caplog.text


def test_event_that_always_reports_an_outage_waits_alone(endpoint: Endpoint) -> None:
    def handle(delivery: Delivery) -> None:
        if delivery.payload["number"] == 0:
            raise Outage("The provider is down.", seconds=600)

    endpoint.use_sdk(handle)
    endpoint.publish(10, max_attempts=1)
    for seconds in (MINUTE, HOUR):
        endpoint.run(seconds)
        assert endpoint.list_states() == [UNTOUCHED] + [COMPLETED] * 9


def test_healthy_endpoint_gets_no_further_challenges(endpoint: Endpoint) -> None:
    endpoint.publish(20)
    endpoint.run(HOUR)
    assert [sent.number for sent in endpoint.requests] == list(range(20))
