"""Test how servers share callbacks, tenant fairness and repeated challenges."""

from __future__ import annotations

from typing import Any

import orjson
import pytest

from restante.accounts.admin import AdminCaller
from restante.audit.entries import IN_PROCESS
from restante.callbacks.callbacks import CallbackTransition
from restante.callbacks.delivery import signed_request
from restante.callbacks.delivery.capacity import Capacity
from restante.callbacks.delivery.exchange import Exchange
from restante.callbacks.registration.approval import ApprovalTerms
from restante.callbacks.registration.challenger import MAX_CONCURRENT_CHALLENGES
from restante.callbacks.registration.rechallenge import challenge_due
from restante.errors import Overloaded
from restante.models.members import Role
from tests.blueprints.support.callbacks import right
from tests.restante.callbacks.fakes import VERBS, Hooks, answer_with
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import AgentInbox, make_tenant, pass_time

pytestmark = [pytest.mark.quick, pytest.mark.usefixtures("stopped_clock")]


def states(inbox: AgentInbox) -> list[tuple[str, int]]:
    return [
        (event["status"], event["attempts"]) for event in map(orjson.loads, inbox.page().events)
    ]


def test_event_of_a_dead_server_is_sent_again_after_its_deadline(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    inbox.publish()
    callback, sender = hooks.active(inbox, timeout_seconds=600), hooks.dispatcher().sender
    (lease,) = hooks.lease(callback)
    assert hooks.lease(callback) == []
    (request,) = inbox.run(
        Exchange(lease, sender.keys, hooks.secrets, [], allowance=1).run
    ).requests
    sender.send(lease, request)  # The server dies before it can settle.
    inbox.publish()
    pass_time(hooks.database, 61)
    assert hooks.pass_once() == 1
    pass_time(hooks.database, 540)
    assert hooks.pass_once() == 0
    pass_time(hooks.database, 40)
    assert hooks.pass_once() == 1
    claims = [(body["sequence_number"], body["claim_generation"]) for body in hooks.receiver.bodies]
    assert claims == [(1, 1), (2, 1), (1, 2)]
    assert states(inbox) == [("completed", 2), ("completed", 1)]
    assert hooks.run_lease(lease) == 0


def test_the_tenants_start_round(hooks: Hooks, database: TestDatabase) -> None:
    loud, quiet = make_tenant(database), make_tenant(database)
    boxes = [loud.agent(verbs=VERBS) for _ in range(4)] + [quiet.agent(verbs=VERBS)]
    for box in boxes:
        box.publish()
    turns = hooks.lease(*map(hooks.active, boxes), capacity=Capacity(2))
    assert {turn.callback.tenant_id for turn in turns} == {loud.id, quiet.id}


def test_active_callback_is_rechallenged_after_three_days(hooks: Hooks, inbox: AgentInbox) -> None:
    callback = hooks.active(inbox)
    assert challenge_due(hooks.challenger, limit=5) == 0
    pass_time(hooks.database, days=3, seconds=1)
    hooks.receiver.answering = right()
    assert challenge_due(hooks.challenger, limit=5) == 1
    assert hooks.now(callback).status == "active"
    assert challenge_due(hooks.challenger, limit=5) == 0
    pass_time(hooks.database, days=3, seconds=1)
    answer_with(hooks, 200)  # Without the response to the challenge.
    assert challenge_due(hooks.challenger, limit=5) == 1
    assert hooks.now(callback).is_paused


def test_every_resume_sends_one_challenge(hooks: Hooks, inbox: AgentInbox) -> None:
    callback = hooks.active(inbox)
    hooks.receiver.answering = right()

    admin = AdminCaller(callback.tenant_id, IN_PROCESS, role=Role.TENANT_ADMIN, sudo=True)
    for count in range(1, 13):
        hooks.decide(callback, CallbackTransition.SUSPEND)
        resumed = hooks.challenger.activate(
            admin,
            callback.public_id,
            CallbackTransition.RESUME,
            reason="agreed",
            expected=ApprovalTerms.of(callback),
        )
        assert (resumed.is_paused, len(hooks.receiver.requests)) == (False, count)
    assert challenge_due(hooks.challenger, limit=5) == 0


def test_unexpected_call_error_counts_only_against_the_callback(
    hooks: Hooks, inbox: AgentInbox
) -> None:
    event_id = inbox.publish().event_id
    callback = hooks.active(inbox)
    hooks.receiver.dialled = lambda: int("nobody foresaw this")
    assert hooks.pass_once() == 1
    event = inbox.read(event_id)
    assert (event["status"], event["attempts"]) == ("pending", 0)
    assert hooks.attempts(callback) == [("failed", None)]
    assert hooks.now(callback).failures == 1


def test_error_before_the_call_releases_the_event(
    caplog: pytest.LogCaptureFixture,
    hooks: Hooks,
    inbox: AgentInbox,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    event_id = inbox.publish().event_id
    hooks.active(inbox)
    monkeypatch.setattr(
        signed_request, "build_signed_headers", lambda *_, **__: int("nobody foresaw this")
    )
    assert hooks.pass_once() == 1
    assert "nobody foresaw this" in caplog.text
    event = inbox.read(event_id)
    assert (event["status"], event["attempts"]) == ("pending", 0)


def test_challenge_error_does_not_block_other_callbacks(
    hooks: Hooks, database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    ones = [hooks.active(make_tenant(database).agent(verbs=VERBS)) for _ in range(2)]
    pass_time(database, days=3, seconds=1)
    hooks.receiver.answering = right()
    live, called = hooks.secrets.load_live, []

    def broken_once(*given: Any) -> list[str]:
        called.append(given)
        if len(called) == 1:
            raise KeyError("nobody foresaw this")
        return live(*given)

    monkeypatch.setattr(hooks.secrets, "load_live", broken_once)
    with pytest.raises(KeyError):
        challenge_due(hooks.challenger, limit=5)
    assert len(hooks.receiver.requests) == 1
    assert len({hooks.row(callback).challenge_due_at for callback in ones}) == 2


def test_one_tenant_cannot_take_every_challenge_slot(
    hooks: Hooks, inbox: AgentInbox, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("restante.callbacks.registration.challenger.WAIT_SECONDS", 1)
    other, noisy = make_tenant(inbox.database).agent(verbs=VERBS), [inbox]

    def register_another() -> None:
        """Start a challenge while all earlier ones are still in progress."""
        noisy.append(inbox.tenant.agent(verbs=VERBS))
        try:
            hooks.active(noisy[-1], url=f"https://h{len(noisy)}.example.com/")
        except Overloaded:
            hooks.receiver.dialled = lambda: None
            statuses.append((len(noisy), hooks.active(other).status))

    statuses: list[tuple[int, str]] = []
    hooks.receiver.dialled = register_another
    register_another()
    ((count, status),) = statuses
    assert (count <= MAX_CONCURRENT_CHALLENGES, status) == (True, "active")
