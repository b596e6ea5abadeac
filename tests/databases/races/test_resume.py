"""A resumption races with claims, timers, cancellation, publishing and itself."""

from __future__ import annotations

from typing import Any

import pytest

from restante.inbox.state import ordering
from restante.lifecycle import State
from restante.models.accounts import ClientStatus, PrincipalKind
from restante.operations.offboarding import set_status
from restante.permissions.scopes import TenantScope
from tests.databases.races.players import Player, run_in_turn, stop_before
from tests.databases.races.verbs import (
    Work,
    cancelling,
    claiming,
    ids,
    publishing,
    resuming,
    scavenging,
)
from tests.restante.quarantine.factories import admin_of
from tests.support.factories import AgentInbox, Event, pass_time

pytestmark = pytest.mark.servers_only
CLAIM_ID = "sleeping-claim"


def lapse(inbox: AgentInbox, *, run_timer: bool = True, **fields: Any) -> tuple[bytes, Work]:
    """Let the lease of a new event run out. Return the event's id and its holder's resumption."""
    inbox.publish(**fields)
    event = inbox.take_one(claim_id=CLAIM_ID, resumable=True)
    pass_time(inbox.database, 3600)
    if run_timer:
        inbox.run_due()
    return event.id, resuming(inbox, CLAIM_ID, event)


def test_resume_after_a_claim_returns_only_the_attempt(inbox: AgentInbox) -> None:
    event_id, resume = lapse(inbox)
    claimed, resumed = run_in_turn(inbox, claiming(inbox), resume)
    assert (ids(claimed), ids(resumed)) == ([event_id], [])
    row = inbox.row(event_id)
    assert (row.state, row.claim_generation, row.attempts) == (State.CLAIMED, 2, 1)


def test_resume_after_a_claim_of_the_successor_gets_no_lease(inbox: AgentInbox) -> None:
    event_id, resume = lapse(inbox, ordering_key="k", max_attempts=1)
    successor = inbox.publish(ordering_key="k").event_id
    claimed, resumed = run_in_turn(inbox, claiming(inbox), resume)
    assert (ids(claimed), ids(resumed)) == ([successor], [])
    assert inbox.state(event_id) is State.QUARANTINED


@pytest.mark.parametrize("run_timer", [True, False])
@pytest.mark.parametrize("max_attempts", [1, 5])
def test_claim_and_timer_skip_a_key_that_is_being_resumed(
    inbox: AgentInbox, max_attempts: int, *, run_timer: bool
) -> None:
    event_id, resume = lapse(
        inbox, run_timer=run_timer, ordering_key="k", max_attempts=max_attempts
    )
    successor = inbox.publish(ordering_key="k").event_id
    resumer = Player(inbox.database, resume, holding=True)
    assert (inbox.run(scavenging(inbox)), inbox.take()) == (0, [])
    assert ids(resumer.commit()) == [event_id]
    assert inbox.state(successor) is State.WAITING


@pytest.mark.parametrize("commits", [True, False])
def test_resume_waits_for_the_timer_and_keeps_its_place_in_flight(
    inbox: AgentInbox, *, commits: bool
) -> None:
    inbox.set_limits(max_in_flight=1)
    event_id, resume = lapse(inbox, run_timer=False, max_attempts=1)
    timer = Player(inbox.database, scavenging(inbox), holding=True)
    resumer = Player(inbox.database, resume)
    resumer.wait_until_blocked()
    (timer.commit if commits else timer.roll_back)()
    assert ids(resumer.answer()) == [event_id]
    assert inbox.row(event_id).attempts == 1


def test_resume_after_a_cancellation_gets_no_lease(inbox: AgentInbox) -> None:
    event_id, resume = lapse(inbox, max_attempts=1)
    status, resumed = run_in_turn(inbox, cancelling(inbox, event_id), resume)
    assert (status, ids(resumed), inbox.state(event_id)) == ("cancelled", [], State.CANCELLED)


def test_cancel_after_a_resumption_only_requests_cancellation(inbox: AgentInbox) -> None:
    event_id, resume = lapse(inbox, max_attempts=1)
    resumed, status = run_in_turn(inbox, resume, cancelling(inbox, event_id))
    assert (ids(resumed), status) == ([event_id], "cancel_requested")


def test_duplicate_resume_gets_the_same_lease(inbox: AgentInbox) -> None:
    event_id, resume = lapse(inbox)
    for result in run_in_turn(inbox, resume, resume):
        assert [Event.of(text).generation for text in result.events] == [2]
    assert inbox.row(event_id).attempts == 1


def test_resume_does_not_deadlock_with_a_publish_to_its_key(
    inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    event_id, resume = lapse(inbox, ordering_key="k", max_attempts=1)
    with stop_before(monkeypatch, ordering, "lock_or_create_keys") as stop:
        publisher = Player(inbox.database, publishing(inbox, ordering_key="k"))
        stop.wait_until_reached()
        resumer = Player(inbox.database, resume)
        resumer.wait_until_blocked()
    publisher.answer()
    assert (ids(resumer.answer()), resumer.tries, publisher.tries) == ([event_id], 1, 1)


def test_resume_after_the_agents_removal_changes_nothing(inbox: AgentInbox) -> None:
    event_id, resume = lapse(inbox, max_attempts=1)
    admin, agent_id = admin_of(inbox.tenant, frozenset(TenantScope)), inbox.agent.public_id
    _, resumed = run_in_turn(
        inbox,
        lambda s: set_status(s, admin, PrincipalKind.AGENT, agent_id, ClientStatus.REMOVED),
        resume,
    )
    assert (ids(resumed), inbox.state(event_id)) == ([], State.QUARANTINED)
