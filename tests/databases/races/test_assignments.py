"""Races between an assignment's timer, claims, cancellation and rerouting."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest
from sqlalchemy import select
from sqlalchemy.orm import Session

from restante.coordination import assignments
from restante.coordination.assignments import AssignmentRequest
from restante.coordination.rerouting import run_timer
from restante.errors import RestanteError
from restante.inbox.leasing.claim import ClaimOptions, claim
from restante.inbox.leasing.settle import Ack, Reject, settle_one
from restante.lifecycle import State
from restante.models.coordination import Assignment, AssignmentState, RoutingPolicy
from restante_server.engine_context import FOLLOWERS
from tests.databases.races.players import Player, at_once, stop_after
from tests.support.factories import AgentInbox, Tenant, pass_time

pytestmark = pytest.mark.servers_only


@pytest.fixture(autouse=True)
def _listening(tenant: Tenant) -> None:
    tenant.database.context.followers = FOLLOWERS


def work_for(*candidates: AgentInbox, **options: Any) -> AssignmentRequest:
    return AssignmentRequest(
        project="p", payload=b"{}", candidates=tuple(inbox.id for inbox in candidates), **options
    )


def assign(tenant: Tenant, *candidates: AgentInbox) -> bytes:
    work = work_for(*candidates, policy=RoutingPolicy.IN_ORDER, unread_timeout_seconds=60)
    return tenant.database.run(lambda s: assignments.assign(s, tenant.service, work))


def row(tenant: Tenant, assignment_id: bytes):
    query = select(Assignment.__table__).where(Assignment.assignment_id == assignment_id)
    return tenant.database.run(lambda s: s.execute(query).one())


def claiming(inbox: AgentInbox) -> Callable[[Session], object]:
    request = ClaimOptions(projects=tuple(inbox.tenant.projects.values()), limit=1, consumer="c")
    return lambda s: claim(s, inbox.agent, request).events


def timing(assignment_id: bytes) -> Callable[[Session], object]:
    return lambda s: run_timer(s, assignment_id)


def test_claim_before_timer_keeps_the_assignment(tenant: Tenant) -> None:
    one, two = tenant.agent("p"), tenant.agent("p")
    assigned = assign(tenant, one, two)
    pass_time(tenant.database, 61)
    holder = Player(tenant.database, claiming(one), holding=True)
    timer = Player(tenant.database, timing(assigned))
    timer.wait_until_blocked()
    assert len(holder.commit()) == 1
    timer.answer()
    assert (row(tenant, assigned).agent_id, row(tenant, assigned).due_at) == (one.id, None)
    assert two.take() == []


def test_claim_after_timer_finds_nothing(tenant: Tenant) -> None:
    one, two = tenant.agent("p"), tenant.agent("p")
    assigned = assign(tenant, one, two)
    pass_time(tenant.database, 61)
    timer = Player(tenant.database, timing(assigned), holding=True)
    assert one.take() == []
    timer.commit()
    assert one.take() == []
    assert row(tenant, assigned).agent_id == two.id
    assert len(two.take()) == 1


def test_concurrent_timers_reroute_once(tenant: Tenant) -> None:
    mails = [tenant.agent("p") for _ in range(3)]
    assigned = assign(tenant, *mails)
    pass_time(tenant.database, 61)
    outcomes = at_once(tenant.database, [timing(assigned) for _ in range(3)])
    assert sorted(map(bool, outcomes)) == [False, False, True]
    assert row(tenant, assigned).agent_id == mails[1].id
    assert mails[2].take() == []


def test_concurrent_cancel_and_ack_complete_the_assignment(tenant: Tenant) -> None:
    for _ in range(5):
        one = tenant.agent("p")
        assigned = assign(tenant, one)
        event = one.take_one()
        ack = Ack(event.id, event.generation, b'{"n":1}')
        outcomes = at_once(
            tenant.database,
            [
                lambda s, ack=ack, one=one: settle_one(s, one.agent, ack),
                lambda s, assigned=assigned: assignments.cancel(
                    s, tenant.service, assigned, "no longer"
                ),
            ],
        )
        assert not isinstance(outcomes[0], RestanteError)
        assert (row(tenant, assigned).state, row(tenant, assigned).result) == (
            AssignmentState.COMPLETED,
            b'{"n":1}',
        )
        assert one.state(event.id) is State.COMPLETED


def test_opposite_reroutes_both_succeed(tenant: Tenant) -> None:
    """Each agent rejects its event, which reroutes the work to the other's inbox."""
    one, two = tenant.agent("p"), tenant.agent("p")
    for _ in range(5):
        assigned = [assign(tenant, one, two), assign(tenant, two, one)]
        events = [one.take_one(), two.take_one()]
        works = [
            lambda s, m=inbox, e=event: settle_one(s, m.agent, Reject(e.id, e.generation, "no"))
            for inbox, event in zip((one, two), events, strict=True)
        ]
        outcomes = at_once(tenant.database, works)
        assert not [o for o in outcomes if isinstance(o, Exception)]
        assert [row(tenant, m).agent_id for m in assigned] == [two.id, one.id]
        for inbox in (one, two):
            inbox.ack(inbox.take_one())
        assert [row(tenant, m).state for m in assigned] == [AssignmentState.COMPLETED] * 2


def test_least_loaded_policy_balances_a_burst(tenant: Tenant) -> None:
    mails = [tenant.agent("p") for _ in range(3)]
    mails[0].publish_many([mails[0].publication()] * 2)
    work = work_for(*mails, policy=RoutingPolicy.LEAST_LOADED)
    burst = [lambda s: assignments.assign(s, tenant.service, work)] * 7
    outcomes = at_once(tenant.database, burst)
    assert not [o for o in outcomes if isinstance(o, Exception)]
    assert [inbox.inbox_row().head for inbox in mails] == [3, 3, 3]


@pytest.mark.parametrize("cause", ["unread", "rejected"])
def test_cancel_follows_an_assignment_that_is_rerouted_meanwhile(
    tenant: Tenant, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    one, two = tenant.agent("p"), tenant.agent("p")
    assigned = assign(tenant, one, two)
    pass_time(tenant.database, 61)
    with stop_after(monkeypatch, assignments, "get_assignment") as stop:
        sender = Player(
            tenant.database, lambda s: assignments.cancel(s, tenant.service, assigned, "no longer")
        )
        stop.wait_until_reached()
        if cause == "unread":
            assert tenant.database.run(timing(assigned))
        else:
            event = one.take_one()
            one.run(lambda s: settle_one(s, one.agent, Reject(event.id, event.generation, "no")))
    assert sender.answer()
    assert row(tenant, assigned).state == AssignmentState.CANCELLED
    assert one.take() == two.take() == []
