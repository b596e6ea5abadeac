"""Races for a host's challenge limit, callback activation and delivery leases."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Any

import pytest
from sqlalchemy.orm import Session

from restante.accounts import caps
from restante.audit.entries import IN_PROCESS
from restante.callbacks.callbacks import CallbackTransition
from restante.callbacks.delivery import scheduler
from restante.callbacks.delivery.exchange import Exchange
from restante.callbacks.registration import manage
from restante.callbacks.registration.manage import CallbackConfig, check_callback_url
from restante.egress.policy import Policy
from restante.errors import CallbackConflict, ChallengeFailed, RateLimited
from restante.models.callbacks import CallbackMode
from restante.permissions.principal import Principal
from restante.storage.lookups import lock_principal
from tests.blueprints.support.callbacks import SECRET, URL, right
from tests.databases.races.players import Player, stop_after
from tests.restante.callbacks.fakes import VERBS, Hooks, answer_with
from tests.support.databases.per_worker import TestDatabase
from tests.support.factories import make_tenant


def together(*works: Callable[[], Any]) -> list[Any]:
    """Run the functions concurrently and return the result or exception of each."""
    barrier, outcomes = threading.Barrier(len(works)), [None] * len(works)

    def one(place: int, work: Callable[[], Any]) -> None:
        barrier.wait(20)
        try:
            outcomes[place] = work()
        except Exception as error:  # noqa: BLE001 - returned to the test
            outcomes[place] = error

    threads = [threading.Thread(target=one, args=given) for given in enumerate(works)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(60)
    return outcomes


def register_together(hooks: Hooks, agents: list[Principal]) -> list[Any]:
    config = CallbackConfig(check_callback_url(URL, Policy()), CallbackMode.NOTIFY, None, 1)
    hooks.challenger.sleep = time.sleep
    register = partial(hooks.challenger.register, config=config, secret=SECRET, audit=IN_PROCESS)
    with (
        pytest.MonkeyPatch.context() as patch
    ):  # The result must not depend on the machine's speed.
        patch.setattr("restante.callbacks.registration.challenger.WAIT_SECONDS", 120)
        return together(*(partial(register, agent) for agent in agents))


@pytest.mark.servers_only
def test_burst_sends_ten_challenges_to_a_failing_host(database: TestDatabase) -> None:
    hooks, tenant = Hooks(database), make_tenant(database)
    answer_with(hooks, 404)
    outcomes = register_together(hooks, [tenant.agent(verbs=VERBS).agent for _ in range(20)])
    assert Counter(map(type, outcomes)) == {ChallengeFailed: 10, RateLimited: 10}
    assert len(hooks.receiver.requests) == 10


@pytest.mark.servers_only
def test_burst_registers_every_agent_of_a_healthy_host(database: TestDatabase) -> None:
    hooks, tenant = Hooks(database), make_tenant(database)
    hooks.receiver.answering = right()
    outcomes = register_together(hooks, [tenant.agent(verbs=VERBS).agent for _ in range(100)])
    assert [outcome for outcome in outcomes if isinstance(outcome, Exception)] == []


@pytest.mark.servers_only
def test_only_one_of_two_overlapping_callbacks_is_activated(database: TestDatabase) -> None:
    hooks = Hooks(database)
    inbox = make_tenant(database).agent(verbs=VERBS)
    callbacks = []
    for number in range(2):
        url = check_callback_url(f"https://h{number}.example.com/", Policy())
        wanted = CallbackConfig(url, CallbackMode.DELIVER, ("p",), 1)
        callbacks.append(
            hooks.challenger.register(inbox.agent, wanted, secret=SECRET, audit=IN_PROCESS)[0]
        )
    outcomes = together(
        *(lambda one=one: hooks.decide(one, CallbackTransition.APPROVE) for one in callbacks)
    )
    refused = [outcome for outcome in outcomes if isinstance(outcome, Exception)]
    assert [type(error) for error in refused] == [CallbackConflict]


@pytest.mark.servers_only
def test_only_one_dispatcher_leases_a_callback(database: TestDatabase) -> None:
    hooks = Hooks(database)
    inbox = make_tenant(database).agent(verbs=VERBS)
    inbox.publish()
    callback = hooks.active(inbox)
    outcomes = together(*[lambda: hooks.lease(callback)] * 4)
    assert sorted(len(turns) for turns in outcomes) == [0, 0, 0, 1]


@pytest.mark.servers_only
def test_two_approvals_of_one_callback_both_succeed(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    hooks, inbox = Hooks(database), make_tenant(database).agent(verbs=VERBS)
    url = check_callback_url("https://hooks.example.com/", Policy())
    wanted = CallbackConfig(url, CallbackMode.DELIVER, ("p",), 1)
    callback, _ = hooks.challenger.register(inbox.agent, wanted, secret=SECRET, audit=IN_PROCESS)
    both_checked = threading.Barrier(2)

    def lock_together(*args: Any) -> None:
        both_checked.wait(20)
        lock_principal(*args)

    monkeypatch.setattr("restante.callbacks.registration.approval.lock_principal", lock_together)
    outcomes = together(*[lambda: hooks.decide(callback, CallbackTransition.APPROVE)] * 2)
    assert not [outcome for outcome in outcomes if isinstance(outcome, Exception)]


@pytest.mark.servers_only
def test_registration_locks_the_tenant_before_the_agent(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    agent, secrets = make_tenant(database).agent(verbs=VERBS).agent, Hooks(database).secrets
    config = CallbackConfig(check_callback_url(URL, Policy()), CallbackMode.DELIVER, None, 1)

    def lock_like_a_new_schedule(session: Session) -> None:
        caps.lock_tenant_row(session, agent.tenant_id)
        lock_principal(session, agent.id)

    with stop_after(monkeypatch, caps, "lock_tenant_row") as stop:
        first = Player(database, lock_like_a_new_schedule)
        stop.wait_until_reached()
        second = Player(
            database,
            lambda s: manage.register(s, agent, secrets, config, secret=SECRET, audit=IN_PROCESS),
        )
        second.wait_until_blocked()
    first.answer()
    second.answer()
    assert (first.tries, second.tries) == (1, 1)


@pytest.mark.servers_only
def test_suspension_during_a_claim_sends_nothing_and_uses_no_attempt(
    database: TestDatabase, monkeypatch: pytest.MonkeyPatch
) -> None:
    hooks, inbox = Hooks(database), make_tenant(database).agent(verbs=VERBS)
    inbox.publish()
    callback, keys = hooks.active(inbox), hooks.dispatcher().sender.keys
    (lease,) = hooks.lease(callback)
    with stop_after(monkeypatch, scheduler, "find_leased_callback") as stop:
        sender = Player(database, Exchange(lease, keys, hooks.secrets, [], allowance=10).run)
        stop.wait_until_reached()
        hooks.decide(callback, CallbackTransition.SUSPEND)
    assert not sender.answer().requests
    assert inbox.take_one().json["attempts"] == 1


@pytest.mark.servers_only
def test_replicas_register_one_callback(database: TestDatabase) -> None:
    hooks, agent = Hooks(database), make_tenant(database).agent(verbs=VERBS).agent
    hooks.receiver.answering = right()
    first = [hook for hook, _ in register_together(hooks, [agent] * 15)]
    approved = hooks.decide(first[0], CallbackTransition.APPROVE)
    again = [hook for hook, _ in register_together(hooks, [agent] * 15)]
    assert {hook.id for hook in first + again} == {approved.id}
    assert {hook.status for hook in again} == {"active"}
