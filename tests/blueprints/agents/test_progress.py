"""A new step or an answer forgives an event's earlier failures."""

from __future__ import annotations

from datetime import datetime

import pytest

from restante.lifecycle import MAX_FAILED_ATTEMPTS
from restante.permissions.scopes import TenantScope
from tests.blueprints.support.administration import administrator
from tests.blueprints.support.asks import ask, redrive, start
from tests.blueprints.support.events import settle, settle_next

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("database")]
ERROR = {"code": "timeout"}
NO_BACKOFF = {"base_seconds": 0, "max_seconds": 0}


def save(agent, event, name, **fields):
    return settle(agent, event, "renew", step={"name": name, "result": 1}, **fields)


def fail(agent, event, times=1):
    """Fail attempts, and return the next claim, or None if there is none."""
    for _ in range(times):
        settle(agent, event, "release", error=ERROR, delay_seconds=0)
        event = next(iter(agent.claim()), None)
    return event


def test_new_step_restarts_the_attempts_and_the_delay(world, alice, ci):
    event = fail(alice, start(ci, alice), times=4)
    renewed = save(alice, event, "a")
    assert (event["attempts"], renewed["attempts"], renewed["max_attempts"]) == (5, 1, 5)
    released = settle(alice, event, "release", error=ERROR)
    assert released["status"] == "pending"
    assert datetime.fromisoformat(released["not_before"]) < datetime.fromisoformat(
        event["claim_expires_at"]
    )
    world.pass_time(6)
    assert alice.claim()[0]["attempts"] == 2


def test_repeated_step_is_no_progress(alice, ci):
    event = start(ci, alice)
    for attempt in range(1, 6):
        assert save(alice, event, "a")["attempts"] == attempt
        event = fail(alice, event)
    assert event is None


def test_answer_restarts_the_attempts(alice, bob, ci):
    ask(alice, fail(alice, start(ci, alice), times=4), bob)
    settle_next(bob, "ack")
    assert alice.claim()[0]["attempts"] == 1


def test_new_step_restarts_the_count_of_releases(alice, ci):
    event = start(ci, alice)
    for number in range(105):
        if number == 50:
            save(alice, event, "a")
        assert settle(alice, event, "release")["status"] == "pending"
        (event,) = alice.claim()


def test_event_is_quarantined_after_100_failures_and_its_holder_can_tell(world, alice, ci):
    event = first = start(ci, alice)
    is_last = []
    while event is not None:
        renewed = save(alice, event, f"step-{len(is_last)}")
        is_last.append(renewed["attempts"] >= renewed["max_attempts"])
        event = fail(alice, event)
    assert is_last == [False] * (MAX_FAILED_ATTEMPTS - 1) + [True]
    redrive(world, administrator(world, "acme", "admin", *TenantScope), first["event_id"])
    (again,) = alice.claim()
    assert (again["attempts"], again["max_attempts"]) == (1, 5)


def test_sleeper_cannot_get_back_an_attempt_that_was_forgiven(world, alice, ci):
    ci.publish(alice, backoff=NO_BACKOFF, max_attempts=100)
    alice.claim(claim_id="the-claim-that-sleeps", consumer="a", resumable=True)
    world.pass_time(61)
    (event,) = alice.claim(consumer="b")
    assert save(alice, event, "a")["max_attempts"] == 99
    alice.claim(consumer="a", resume={"claim_id": "the-claim-that-sleeps"})
    (held,) = alice.get("A/inbox/claims").json["events"]
    assert (held["attempts"], held["max_attempts"]) == (1, 100)
