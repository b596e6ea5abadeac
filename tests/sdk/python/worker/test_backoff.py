"""The poll schedule and the reconnect backoff."""

from __future__ import annotations

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from restante_agent import RateLimited, Unreachable
from restante_agent.errors import Overloaded, Problem
from restante_agent.types import Claim, Reconnect
from restante_agent.types.decoding import decode
from restante_agent.worker.backoff import PollSchedule, ReconnectBackoff

pytestmark = pytest.mark.quick


def make_claim(events: int = 0, **members: object) -> Claim:
    event = {"event_id": "evt_1", "project": "p", "type": "t", "status": "claimed"}
    items = [{**event, "claim_generation": 1}] * events
    return decode(Claim, {"claim_id": "c", "claimable": 0, **members, "events": items})


def rate_limited(seconds: float | None) -> RateLimited:
    return RateLimited(Problem(slug="rate-limited", status=429, retry_after_seconds=seconds))


def test_first_poll_is_immediate() -> None:
    assert PollSchedule(random=Random(1), now=50.0).due_at() <= 50.0


def test_poll_interval_doubles_from_one_second_to_five_minutes() -> None:
    schedule, now, waits = PollSchedule(random=Random(1), now=0.0), 0.0, []
    for _ in range(12):
        schedule.claim_started()
        schedule.claim_succeeded(make_claim(), limit=1, now=now)
        waits.append(schedule.due_at() - now)
        now = schedule.due_at()
    for number, wait in enumerate(waits):
        minimum = min(300.0, 2.0**number)
        assert minimum <= wait <= minimum * 1.2
    schedule.claim_started()
    schedule.claim_succeeded(make_claim(1), limit=2, now=now)
    assert 1.0 <= schedule.due_at() - now <= 1.2


@given(st.integers(1, 300_000), st.integers(0, 12), st.integers(0, 2**32))
def test_poll_is_never_later_than_next_poll_ms(next_poll_ms: int, idle: int, seed: int) -> None:
    schedule = PollSchedule(random=Random(seed), now=0.0)
    for _ in range(idle + 1):
        schedule.claim_started()
        schedule.claim_succeeded(make_claim(next_poll_ms=next_poll_ms), limit=1, now=0.0)
    assert min(2**idle, next_poll_ms / 1000) <= schedule.due_at() <= next_poll_ms / 1000
    assert schedule.due_at() <= 2**idle * 1.2


def test_polling_continues_until_the_stream_outlasts_its_first_frames() -> None:
    schedule = PollSchedule(random=Random(1), now=0.0)

    def polls_after_frame(now: float, **members: object) -> bool:
        schedule.frame_received(now)
        schedule.claim_succeeded(make_claim(next_poll_ms=60_000, **members), limit=1, now=now)
        return schedule.due_at() < now + 300

    assert [polls_after_frame(now) for now in (0, 1, 30)] == [True, True, False]
    assert polls_after_frame(31, reason="throttled")
    schedule.stream_lost(40, announced=True)
    assert not polls_after_frame(41)
    schedule.stream_lost(50)
    assert polls_after_frame(51)


def test_worker_at_max_in_flight_polls_only_while_events_wait() -> None:
    """Another consumer's ack frees the limit, and sends no notification."""
    schedule = PollSchedule(random=Random(1), now=0.0)
    schedule.is_streaming = schedule.trusts_stream = True

    def get_delay(claimable: int) -> float:
        claim = make_claim(reason="in_flight", claimable=claimable, next_poll_ms=1_000)
        schedule.claim_succeeded(claim, limit=1, now=0.0)
        return schedule.due_at()

    assert get_delay(claimable=3) == 1.0
    assert get_delay(claimable=0) >= 300.0


def test_end_of_a_lease_triggers_a_claim_for_held_back_events() -> None:
    schedule = PollSchedule(random=Random(1), now=0.0)
    schedule.claim_succeeded(make_claim(claimable=3, next_poll_ms=1_000), limit=4, now=0.0)
    assert schedule.due_at() == 1.0
    schedule.lease_ended()
    assert schedule.due_at() <= 0.0


def test_wake_triggers_exactly_one_claim() -> None:
    schedule = PollSchedule(random=Random(1), now=0.0)
    schedule.is_streaming = schedule.trusts_stream = True
    schedule.claim_started()
    schedule.claim_succeeded(make_claim(next_poll_ms=300_000), limit=1, now=0.0)
    assert schedule.due_at() >= 300.0
    schedule.wake()
    assert schedule.due_at() <= 0.0
    schedule.claim_started()
    schedule.claim_succeeded(make_claim(next_poll_ms=300_000), limit=1, now=1.0)
    assert schedule.due_at() >= 301.0


def test_wake_during_a_claim_is_not_lost() -> None:
    schedule = PollSchedule(random=Random(1), now=0.0)
    schedule.claim_started()
    schedule.wake()
    schedule.claim_succeeded(make_claim(next_poll_ms=300_000), limit=1, now=0.0)
    assert schedule.due_at() <= 0.0


@pytest.mark.parametrize(
    "claim",
    [make_claim(1, claimable=3), make_claim(2), make_claim(spent=True)],
    ids=["more", "full", "spent"],
)
def test_remaining_events_are_claimed_immediately(claim: Claim) -> None:
    schedule = PollSchedule(random=Random(1), now=0.0)
    schedule.claim_started()
    schedule.claim_succeeded(claim, limit=2, now=0.0)
    assert schedule.due_at() <= 0.0


def test_paused_inbox_is_polled_slowly() -> None:
    schedule = PollSchedule(random=Random(1), now=0.0)
    schedule.claim_started()
    schedule.claim_succeeded(
        make_claim(claimable=5, reason="paused", next_poll_ms=60_000), limit=1, now=0.0
    )
    assert schedule.due_at() >= 60.0


def test_lost_stream_resumes_polling_within_a_second() -> None:
    schedule = PollSchedule(random=Random(1), now=0.0)
    schedule.is_streaming = schedule.trusts_stream = True
    schedule.claim_started()
    schedule.claim_succeeded(make_claim(next_poll_ms=300_000), limit=1, now=0.0)
    schedule.stream_lost(10.0)
    assert 11.0 <= schedule.due_at() <= 11.2


@given(st.floats(0.001, 3600.0), st.integers(0, 2**32))
def test_wake_does_not_shorten_retry_after(seconds: float, seed: int) -> None:
    schedule = PollSchedule(random=Random(seed), now=0.0)
    schedule.claim_failed(rate_limited(seconds), now=100.0)
    schedule.wake()
    assert 100.0 + seconds <= schedule.due_at() <= 100.0 + seconds * 1.25


@given(st.integers(0, 40), st.integers(0, 2**32))
def test_failure_backoff_is_bounded(times: int, seed: int) -> None:
    schedule = PollSchedule(random=Random(seed), now=0.0)
    for _ in range(times + 1):
        schedule.claim_failed(Unreachable("gone"), now=0.0)
        assert 0.1 <= schedule.due_at() <= 60.0


@given(st.integers(0, 40), st.integers(0, 2**32))
def test_reconnect_uses_full_jitter_up_to_a_minute(losses: int, seed: int) -> None:
    backoff = ReconnectBackoff(random=Random(seed))
    for number in range(losses):
        wait = backoff.after_loss(Unreachable("x"))
        assert 0.0 <= wait <= min(60.0, 2.0**number)


def test_reset_restarts_the_reconnect_backoff() -> None:
    backoff = ReconnectBackoff(random=Random(1))
    for _ in range(8):
        backoff.after_loss()
    assert max(backoff.after_loss() for _ in range(50)) > 10
    backoff.reset()
    assert backoff.after_loss() <= 1.0


def test_retry_after_of_zero_does_not_turn_the_backoff_off() -> None:
    backoff, schedule = ReconnectBackoff(random=Random(1)), PollSchedule(random=Random(1), now=0)
    assert max(backoff.after_loss(rate_limited(0)) for _ in range(20)) > 10
    schedule.claim_failed(rate_limited(0), now=0)
    assert schedule.due_at() > 0


def test_reconnect_honours_the_servers_delay() -> None:
    backoff = ReconnectBackoff(random=Random(1))
    overloaded = Overloaded(Problem(slug="overloaded", status=503, retry_after_seconds=9.0))
    assert 9.0 <= backoff.after_loss(overloaded) <= 11.25
    shutdown = Reconnect(reason="shutdown", retry_after_ms=4000)
    assert 4.0 <= backoff.after_reconnect_frame(shutdown) <= 5.0
    replaced = Reconnect(reason="replaced", retry_after_ms=0)
    assert backoff.after_reconnect_frame(replaced) >= 60.0
