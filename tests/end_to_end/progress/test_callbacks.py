"""What happens to a callback's event depends only on its own request."""

from __future__ import annotations

import re
from functools import partial
from itertools import pairwise
from random import Random

import pytest
from sqlalchemy import select

from restante.callbacks.delivery.loop import SHUTDOWN_SECONDS
from restante.callbacks.delivery.requests import TRANSIT_SECONDS
from restante.egress.errors import FailureCause
from restante.inbox.events.timeline import MAX_TIMELINE_ENTRIES
from restante.models.callbacks import Callback
from restante.models.inbox import EventHistory
from restante.storage.loading import count_rows, load_detached
from restante_agent import Delivery, Outage
from tests.blueprints.support.callbacks import http
from tests.end_to_end.progress.endpoint import HOUR, MINUTE, TIMEOUT_SECONDS, Answer, Endpoint

COMPLETED, UNTOUCHED, QUARANTINED = ("completed", 1), ("pending", 0), ("quarantined", 5)
UNAVAILABLE = http(b"", status=503, fields="Retry-After: 600\r\n")
FAILURES: dict[str, Answer] = {
    "callback_302": 302,
    "callback_400": 400,
    "callback_403": 403,
    "callback_500": 500,
    "callback_timeout": FailureCause.TIMEOUT,
    "callback_no_response": FailureCause.PROTOCOL,
}


def fail_first(endpoint: Endpoint, count: int, answer: Answer = 500) -> None:
    """Make the endpoint always fail for its first events, and accept the others."""
    endpoint.handle = lambda number: answer if number < count else 204


@pytest.mark.parametrize("code", FAILURES)
def test_bad_event_delays_no_other_and_is_quarantined(endpoint: Endpoint, code: str) -> None:
    fail_first(endpoint, 1, FAILURES[code])
    endpoint.publish(4)
    endpoint.run(0.1)
    assert endpoint.list_states()[1:] == [COMPLETED] * 3
    endpoint.run(2 * HOUR)
    assert endpoint.list_states()[0] == QUARANTINED
    error = endpoint.inbox.read(endpoint.event_ids[0])["last_error"]
    assert (error["code"], error["outcome"]) == (code, "unknown")
    assert endpoint.count_runs(0) == 5


def test_new_event_does_not_wait_for_the_backoff_of_a_bad_one(endpoint: Endpoint) -> None:
    fail_first(endpoint, 1, UNAVAILABLE)
    endpoint.publish()
    endpoint.run(25 * MINUTE)
    assert (endpoint.list_states(), endpoint.count_runs(0)) == ([UNTOUCHED], 3)
    endpoint.publish()
    endpoint.run(MINUTE)
    assert endpoint.list_states()[1] == COMPLETED


def test_worker_can_claim_an_event_during_a_pause(endpoint: Endpoint) -> None:
    endpoint.gateway = lambda: 502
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
    fail_first(endpoint, 10, 503)
    endpoint.publish(11)
    endpoint.run(5 * MINUTE)
    assert endpoint.list_states()[-1] == COMPLETED


@pytest.mark.parametrize(
    ("part", "answer"),
    [("gateway", 400), ("gateway", 404), ("gateway", 500), ("gateway", 503), ("handle", 503)],
)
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
    assert 30 <= len(endpoint.requests) <= 4 * 30 + 20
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
    endpoint.gateway = lambda: None if endpoint.requests[-1].number == 3 else 502
    endpoint.publish(5, max_attempts=1)
    endpoint.run(30 * MINUTE)
    assert sorted(endpoint.list_states()) == [COMPLETED] + [UNTOUCHED] * 4
    endpoint.gateway = lambda: None
    endpoint.run(15 * MINUTE)
    assert endpoint.list_states() == [COMPLETED] * 5


def test_relapse_of_the_handlers_service_does_not_quarantine_the_backlog(
    endpoint: Endpoint,
) -> None:
    endpoint.handle = lambda number: 204 if number == 8 else 503
    endpoint.publish(12, max_attempts=2)
    endpoint.run(30 * MINUTE)
    assert sorted(endpoint.list_states()) == [COMPLETED, *[UNTOUCHED] * 11]


def test_only_event_uses_attempts_if_it_times_out(endpoint: Endpoint) -> None:
    fail_first(endpoint, 1, FailureCause.TIMEOUT)
    endpoint.publish()
    endpoint.run(2 * HOUR)
    assert (endpoint.list_states(), endpoint.count_runs(0)) == ([QUARANTINED], 5)


@pytest.mark.parametrize("answer", [500, FailureCause.TIMEOUT])
@pytest.mark.parametrize("key", [None, "k"])
def test_handler_that_fails_for_every_event_sends_them_to_quarantine(
    endpoint: Endpoint, answer: Answer, key: str | None
) -> None:
    fail_first(endpoint, 3, answer)
    endpoint.publish(3, ordering_key=key, max_attempts=2)
    endpoint.run(5 * MINUTE)
    assert endpoint.list_states() == [("quarantined", 2)] * 3
    assert len(endpoint.open_counts) == 6


def test_failing_event_on_a_quiet_callback_frees_its_ordering_key(endpoint: Endpoint) -> None:
    fail_first(endpoint, 1)
    endpoint.publish(2, ordering_key="k")
    endpoint.run(2 * HOUR)
    assert endpoint.list_states() == [QUARANTINED, COMPLETED]


@pytest.mark.parametrize("status", [422, 500])
def test_every_fifth_event_fails_without_slowing_the_others(
    endpoint: Endpoint, status: int
) -> None:
    endpoint.handle = lambda number: endpoint.work(0.1, 204 if number % 5 else status)
    endpoint.publish(100)
    endpoint.run(1.05)
    assert endpoint.list_states().count(COMPLETED) == 80


def test_success_before_an_outage_costs_a_long_event_no_attempt(endpoint: Endpoint) -> None:
    endpoint.handle = lambda number: 204 if number else endpoint.work(5, 503)
    endpoint.publish(2)
    endpoint.run(4 * HOUR)
    assert endpoint.list_states() == [UNTOUCHED, COMPLETED]


@pytest.mark.all_databases
def test_event_that_always_gets_503_waits_longer_each_time_and_says_why(endpoint: Endpoint) -> None:
    fail_first(endpoint, 1, 503)
    endpoint.publish(30, max_attempts=1)
    endpoint.run(10)
    assert endpoint.list_states() == [UNTOUCHED] + [COMPLETED] * 29
    endpoint.run(HOUR)
    times = [sent.at for sent in endpoint.requests if sent.number == 0]
    delays = [round(later - earlier) for earlier, later in pairwise(times)]
    assert (delays, delays[-1]) == (sorted(delays), 14 * MINUTE)
    assert endpoint.inbox.read(endpoint.event_ids[0])["last_error"]["code"] == "callback_503"


def test_wrong_answers_during_a_pause_never_suspend(endpoint: Endpoint) -> None:
    wrong = http(b'{"challenge_response": "00"}')
    endpoint.gateway = lambda: wrong if endpoint.requests[-1].number is None else 401
    endpoint.publish(max_attempts=1)
    endpoint.run(10 * MINUTE)
    callback = endpoint.hooks.now(endpoint.callback)
    assert (callback.status, callback.challenge_reason, endpoint.count_runs(0)) == (
        "active",
        "signature",
        1,
    )
    endpoint.gateway = lambda: None
    endpoint.run(MINUTE)
    assert endpoint.list_states() == [COMPLETED]


@pytest.mark.parametrize("cause", FailureCause)
def test_failure_before_sending_uses_no_attempt(endpoint: Endpoint, cause: FailureCause) -> None:
    endpoint.hooks.receiver.failing = cause  # A handshake can also time out or lose its connection.
    endpoint.publish(max_attempts=1)
    endpoint.run(5 * MINUTE)
    endpoint.hooks.receiver.failing = None
    endpoint.run(MINUTE)
    assert endpoint.list_states() == [COMPLETED]


@pytest.mark.parametrize("answer", [FailureCause.PROTOCOL, 504])
def test_unanswered_request_is_not_repeated_before_its_deadline(
    endpoint: Endpoint, answer: Answer
) -> None:
    endpoint.configure(timeout_seconds=300)
    fail_first(endpoint, 1, answer)
    endpoint.publish(2)
    endpoint.run(300)
    assert (endpoint.list_states(), endpoint.count_runs(0)) == ([("pending", 1), COMPLETED], 1)
    endpoint.run(5)
    assert endpoint.count_runs(0) == 2


@pytest.mark.all_databases
@pytest.mark.parametrize(
    ("fields", "status"),
    [({"max_attempts": 1}, "quarantined"), ({"expires_in_seconds": 30}, "expired")],
)
def test_unanswered_event_keeps_its_key_but_not_its_place_until_its_deadline(
    endpoint: Endpoint, fields: dict[str, int], status: str
) -> None:
    endpoint.configure(timeout_seconds=300, max_in_flight=1)
    fail_first(endpoint, 1, FailureCause.PROTOCOL)
    endpoint.publish(ordering_key="k", **fields)
    endpoint.publish(ordering_key="k")
    endpoint.publish()
    endpoint.run(300)
    assert endpoint.list_states() == [("claimed", 1), UNTOUCHED, COMPLETED]
    endpoint.run(5)
    assert endpoint.list_states() == [(status, 1), COMPLETED, COMPLETED]
    assert (
        endpoint.inbox.read(endpoint.event_ids[0])["last_error"]["code"] == "callback_no_response"
    )


@pytest.mark.parametrize("answer", [FailureCause.TIMEOUT, FailureCause.PROTOCOL, 504])
@pytest.mark.parametrize("ending", ["quarantined", "expired", "cancelled"])
def test_key_waits_for_a_late_handler_however_its_event_ends(
    endpoint: Endpoint, answer: Answer, ending: str
) -> None:
    """A receiver's deadline can be a second after the server's, because timestamps are rounded."""

    def handle(number: int) -> Answer:
        if number == 0 and ending == "cancelled":
            endpoint.inbox.cancel(endpoint.event_ids[0])
        return endpoint.work(TIMEOUT_SECONDS, answer) if number == 0 else 204

    endpoint.handle = handle
    fields = {"quarantined": {"max_attempts": 1}, "expired": {"expires_in_seconds": 5}}
    endpoint.publish(ordering_key="k", **fields.get(ending, {}))
    endpoint.publish(ordering_key="k")
    endpoint.run(MINUTE)
    first, second = (sent.at for sent in endpoint.requests if sent.number is not None)
    assert second - first >= TIMEOUT_SECONDS + TRANSIT_SECONDS
    assert [status for status, _ in endpoint.list_states()] == [ending, "completed"]


def test_key_waits_for_a_late_handler_if_the_server_stops_at_the_timeout(
    endpoint: Endpoint,
) -> None:
    endpoint.handle = lambda number: 204 if number else endpoint.work(MINUTE)
    endpoint.publish(ordering_key="k", expires_in_seconds=5)
    endpoint.publish(ordering_key="k")
    endpoint.run(TIMEOUT_SECONDS - SHUTDOWN_SECONDS + 0.25)
    (loop,) = endpoint.dispatcher.loops
    loop.stop()
    endpoint.run(2 * MINUTE)
    first, second = (sent.at for sent in endpoint.requests if sent.number is not None)
    assert second - first >= TIMEOUT_SECONDS + TRANSIT_SECONDS


def test_timeout_of_an_event_with_a_key_keeps_its_error(endpoint: Endpoint) -> None:
    fail_first(endpoint, 1, FailureCause.TIMEOUT)
    endpoint.publish(ordering_key="k", max_attempts=1)
    endpoint.run(MINUTE)
    assert endpoint.inbox.read(endpoint.event_ids[0])["last_error"]["code"] == "callback_timeout"


@pytest.mark.parametrize("key", [None, "k"])
def test_handler_that_a_wrong_clock_stops_uses_an_attempt_and_names_the_clock(
    endpoint: Endpoint, key: str | None
) -> None:
    def handle(delivery: Delivery) -> None:
        delivery.wait_stopped(30)

    endpoint.use_sdk(handle, clock_error=TIMEOUT_SECONDS - 2)
    endpoint.publish(ordering_key=key, max_attempts=1)
    endpoint.run(MINUTE)
    ((status, attempts, error),) = endpoint.list_endings()
    assert (status, attempts) == ("quarantined", 1)
    assert re.search("seconds late.*clock", str(error))


@pytest.mark.parametrize("passes_challenge", [True, False])
def test_report_of_a_late_request_slows_the_callback_as_a_timeout_does(
    endpoint: Endpoint, *, passes_challenge: bool
) -> None:
    body = b'{"error": {"code": "callback_late", "message": "It was late."}}'
    endpoint.handle = lambda _: http(body, status=504, fields="Restante-Outcome: release\r\n")
    endpoint.gateway = lambda: None if passes_challenge or not endpoint.count_runs(None) else 502
    endpoint.publish()
    endpoint.run(0.5)
    hook = endpoint.inbox.run(lambda s: load_detached(s, select(Callback), {}))[0]
    assert hook.reduced_limit == (7.5 if passes_challenge else 1)
    assert endpoint.list_states() == [("pending", 1)]


@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.parametrize("count", [12, 30, 250])
def test_run_of_events_that_use_no_attempts_lets_later_ones_pass(
    endpoint: Endpoint, status: int, count: int
) -> None:
    fail_first(endpoint, count, status)
    endpoint.publish(count + 20)
    endpoint.run(MINUTE)
    assert endpoint.list_states() == [UNTOUCHED] * count + [COMPLETED] * 20


def test_events_keep_their_order_after_an_outage(endpoint: Endpoint) -> None:
    endpoint.gateway = lambda: 502 if endpoint.now < 100 else None
    endpoint.publish(15)
    endpoint.run(3 * MINUTE)
    assert [sent.number for sent in endpoint.requests[-15:]] == list(range(15))


def test_each_only_event_uses_attempts_if_it_times_out(endpoint: Endpoint) -> None:
    fail_first(endpoint, 2, FailureCause.TIMEOUT)
    for _ in range(2):
        endpoint.publish(max_attempts=1)
        endpoint.run(MINUTE)
    assert endpoint.list_states() == [("quarantined", 1)] * 2


@pytest.mark.parametrize("status", [404, 429, 502, 503])
def test_outage_does_not_use_up_the_hourly_limit(endpoint: Endpoint, status: int) -> None:
    endpoint.inbox.set_limits(max_claims_per_hour=3)
    endpoint.gateway = lambda: status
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
    assert len(endpoint.open_counts) == 3


def test_endpoint_that_hangs_costs_only_the_open_requests_one_attempt(endpoint: Endpoint) -> None:
    endpoint.gateway = lambda: FailureCause.TIMEOUT
    endpoint.publish(15)
    endpoint.run(30 * MINUTE)
    assert endpoint.list_states() == [("pending", 1)] * 10 + [UNTOUCHED] * 5
    assert endpoint.count_runs(None) <= 10 + 2 * 30
    endpoint.gateway = lambda: None
    endpoint.run(MINUTE)
    assert endpoint.list_states() == [("completed", 2)] * 10 + [COMPLETED] * 5


def crash_on(endpoint: Endpoint, bad_number: int, answer: Answer = 502) -> None:
    """Let one event stop the endpoint for a while. The requests that are open then fail with it."""
    back_at = 0.0

    def handle(number: int) -> Answer:
        nonlocal back_at
        started_at = endpoint.now
        if number == bad_number:
            back_at = endpoint.now + TIMEOUT_SECONDS + 5
        else:
            endpoint.work(3)
        return answer if back_at > started_at else 204

    endpoint.handle = handle
    endpoint.gateway = lambda: answer if endpoint.now < back_at else None


@pytest.mark.parametrize("answer", [502, 504, FailureCause.TIMEOUT, FailureCause.PROTOCOL])
def test_event_that_stops_the_endpoint_is_quarantined_and_frees_its_key(
    endpoint: Endpoint, answer: Answer
) -> None:
    crash_on(endpoint, 0, answer)
    endpoint.publish(2, ordering_key="k")
    endpoint.publish(3)
    endpoint.run(3 * HOUR)
    first, *others = endpoint.list_states()
    assert (first, [status for status, _ in others]) == (QUARANTINED, ["completed"] * 4)
    assert endpoint.count_runs(0) == (6 if isinstance(answer, int) else 5)


@pytest.mark.parametrize("places", [10, 100])
@pytest.mark.parametrize(("count", "bad_number"), [(2, 0), (2, 1), (10, 5), (30, 9)])
def test_events_beside_a_crash_complete_although_they_have_the_same_retry_delay(
    endpoint: Endpoint, places: int, count: int, bad_number: int
) -> None:
    endpoint.configure(max_in_flight=places)
    crash_on(endpoint, bad_number)
    endpoint.publish(count, max_attempts=3, backoff=(1, 1))
    endpoint.run(HOUR)
    statuses = [status for status, _ in endpoint.list_states()]
    assert (statuses.pop(bad_number), set(statuses)) == ("quarantined", {"completed"})


def test_events_that_crash_the_endpoint_do_not_make_its_pauses_grow(endpoint: Endpoint) -> None:
    back_at = 0.0

    def handle(number: int) -> Answer:
        nonlocal back_at
        if number >= 3:
            return 204
        back_at = endpoint.now + 2
        return 502

    endpoint.handle = handle
    endpoint.gateway = lambda: 502 if endpoint.now < back_at else None
    endpoint.publish(11)
    endpoint.run(30)
    assert endpoint.list_states()[3:] == [COMPLETED] * 8


@pytest.mark.parametrize("answer", [502, FailureCause.PROTOCOL])
@pytest.mark.parametrize("others", [1, 8])
def test_events_beside_a_killed_worker_complete_although_challenges_pass(
    endpoint: Endpoint, answer: Answer, others: int
) -> None:
    crashes = 0

    def handle(number: int) -> Answer:
        nonlocal crashes
        earlier, end = crashes, endpoint.now + (8 if number else 1.5)
        while endpoint.now < end and crashes == earlier:
            endpoint.work(0.25)
        if number == 0:
            crashes += 1
        return 204 if crashes == earlier else answer

    endpoint.handle = handle
    endpoint.publish(1 + others, backoff=(1, 1))
    endpoint.run(10 * MINUTE)
    assert [status for status, _ in endpoint.list_states()] == ["quarantined"] + [
        "completed"
    ] * others


@pytest.mark.parametrize("answer", [502, FailureCause.PROTOCOL])
def test_event_beside_a_crash_completes_although_the_limit_recovers_between_retries(
    endpoint: Endpoint, answer: Answer
) -> None:
    crashes = 0

    def handle(number: int) -> Answer:
        nonlocal crashes
        earlier, end = crashes, endpoint.now + {0: 1.5, 1: 8}.get(number, 0)
        while endpoint.now < end and crashes == earlier:
            endpoint.work(0.25)
        if number == 0:
            crashes += 1
        return 204 if crashes == earlier else answer

    endpoint.handle = handle
    endpoint.publish(2, max_attempts=3, backoff=(1, 1))
    for _ in range(40):
        endpoint.run(1)
        endpoint.publish(4)
    bad, slow, *_ = endpoint.list_states()
    assert (bad, slow[0], endpoint.count_runs(0)) == (("quarantined", 3), "completed", 3)


def test_accepted_last_attempt_holds_back_another_without_using_it(endpoint: Endpoint) -> None:
    endpoint.handle = lambda _: 202
    endpoint.publish(2, max_attempts=2, backoff=(0, 0))
    endpoint.run(1.5 * MINUTE)
    assert endpoint.list_states() == [("claimed", 2), ("pending", 1)]
    endpoint.handle = lambda _: 204
    endpoint.run(MINUTE)
    assert endpoint.list_states() == [("quarantined", 2), ("completed", 2)]


@pytest.mark.all_databases
def test_other_outages_do_not_use_up_the_free_failure(endpoint: Endpoint) -> None:
    endpoint.publish(max_attempts=1)
    for status in (429, 503, 502):
        endpoint.gateway = partial(int, status)
        endpoint.run(15 * MINUTE)
        assert (
            endpoint.inbox.read(endpoint.event_ids[0])["last_error"]["code"] == f"callback_{status}"
        )
    endpoint.gateway = lambda: None
    endpoint.run(15 * MINUTE)
    assert endpoint.list_states() == [COMPLETED]


@pytest.mark.long_simulation(reason="Each case sends about 7,000 requests.")
@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("status", [None, 502, 503])
def test_weekend_outage_uses_no_attempt_and_keeps_timelines_short(
    endpoint: Endpoint, status: int | None
) -> None:
    endpoint.hooks.receiver.failing = None if status else FailureCause.CONNECT
    endpoint.gateway = lambda: status
    endpoint.publish(15, max_attempts=1)
    endpoint.run(63 * HOUR)
    assert endpoint.list_states() == [UNTOUCHED] * 15
    assert 0.5 <= len(endpoint.hooks.receiver.addresses) / (63 * 60) <= 3
    entries = endpoint.inbox.run(lambda s: count_rows(s, select(EventHistory.entry_id)))
    assert entries <= 15 * MAX_TIMELINE_ENTRIES
    endpoint.hooks.receiver.failing, endpoint.gateway = None, lambda: None
    endpoint.run(15 * MINUTE)
    assert endpoint.list_states() == [COMPLETED] * 15


@pytest.mark.parametrize("outages", [1, 2, 3, 4, 5])
def test_priorities_hold_after_an_outage(endpoint: Endpoint, outages: int) -> None:
    endpoint.handle = lambda _: 503
    endpoint.publish()
    while endpoint.count_runs(0) < outages:
        endpoint.run(0.5)
    endpoint.handle = lambda _: 204
    for count, priority in ((1, 100), (30, 0), (1, 50)):
        endpoint.publish(count, priority=priority)
    endpoint.run(15 * MINUTE)
    assert [sent.number for sent in endpoint.requests if sent.number][:2] == [1, 32]


def test_urgent_event_that_met_the_outage_follows_the_first_success(endpoint: Endpoint) -> None:
    endpoint.configure(max_in_flight=2)
    endpoint.handle = lambda _: 503 if endpoint.now < 20 else endpoint.work(1)
    endpoint.publish(priority=100)
    endpoint.publish(30)
    endpoint.run(5 * MINUTE)
    assert 0 in [sent.number for sent in endpoint.requests if sent.at >= 20][:2]


def test_urgent_events_that_always_get_503_do_not_starve_the_others(endpoint: Endpoint) -> None:
    fail_first(endpoint, 40, 503)
    endpoint.publish(40, priority=100)
    endpoint.publish(5)
    endpoint.run(30 * MINUTE)
    assert endpoint.list_states() == [UNTOUCHED] * 40 + [COMPLETED] * 5


@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.parametrize(("interval", "seconds"), [(0.2, 2 * MINUTE), (5, HOUR)])
def test_rate_limit_uses_no_attempts_and_gets_no_challenges(
    endpoint: Endpoint, status: int, interval: float, seconds: int
) -> None:
    free_at = 0.0

    def limit() -> Answer | None:
        nonlocal free_at
        if endpoint.now < free_at:
            return status
        free_at = endpoint.now + interval
        return None

    endpoint.gateway = limit
    endpoint.publish(20, max_attempts=1)
    endpoint.run(seconds)
    assert (endpoint.list_states(), endpoint.count_runs(None)) == ([COMPLETED] * 20, 0)


def test_429_pauses_every_event_for_its_retry_after(endpoint: Endpoint) -> None:
    endpoint.configure(max_in_flight=1)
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


def test_route_that_fails_one_request_in_ten_quarantines_nothing(endpoint: Endpoint) -> None:
    chance = Random(3)
    endpoint.gateway = lambda: 502 if chance.random() < 0.1 else None
    endpoint.publish(50)
    endpoint.run(3 * HOUR)
    assert endpoint.count_runs(None) >= 3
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
