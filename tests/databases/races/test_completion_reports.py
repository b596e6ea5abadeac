"""An ack that sends a completion report locks its producer's inbox without deadlocks."""

from __future__ import annotations

import pytest

from restante.coordination.turn import Turn, take_turn
from restante.inbox.leasing.exchange import settle_and_claim
from restante.inbox.leasing.settle import Ack
from restante.lifecycle import State
from restante.storage.group_commit import Postponed
from tests.databases.races.players import Player, at_once, hold_inbox_lock
from tests.databases.races.verbs import Work, acking, publishing, renewing
from tests.support.factories import AgentInbox, Event, Tenant
from tests.support.groups import exchange_request, run_group

pytestmark = pytest.mark.servers_only
COMPLETED = frozenset({"completed"})


def ask(producer: AgentInbox, worker: AgentInbox, key: str | None = None) -> Event:
    worker.publish(producer=producer.agent, report=COMPLETED, ordering_key=key)
    return worker.take_one()


def test_ack_waits_for_the_producers_inbox_without_holding_its_key(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    producer = tenant.agent()
    event, holder = ask(producer, inbox, "k"), hold_inbox_lock(producer)
    acker = Player(inbox.database, acking(inbox, event))
    acker.wait_until_blocked()
    publisher = Player(inbox.database, publishing(inbox, ordering_key="k"))
    assert (publisher.answer()[0].state, publisher.tries) == (State.WAITING, 1)
    holder.commit()
    assert (acker.answer()["status"], acker.tries) == ("completed", 2)
    assert len(producer.take()) == 1


def test_only_an_ack_that_reports_needs_the_producers_inbox(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    producer = tenant.agent()
    reported = ask(producer, inbox)
    inbox.publish(producer=producer.agent, report=frozenset({"expired"}))
    plain, holder = inbox.take_one(), hold_inbox_lock(producer)
    for work in (renewing(inbox, reported), acking(inbox, plain)):
        player = Player(inbox.database, work)
        player.answer()
        assert player.tries == 1
    holder.commit()


def test_locked_inbox_postpones_only_the_ack_that_reports_to_it(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    busy, idle, other = tenant.agent(), tenant.agent(), tenant.agent()
    held = [(inbox, ask(busy, inbox)), (other, ask(idle, other))]
    group = [exchange_request(worker, Ack(e.id, e.generation), limit=0) for worker, e in held]
    holder = hold_inbox_lock(busy)
    postponed, served = run_group(inbox, settle_and_claim, *group)
    assert (postponed, served.settled[0]["status"]) == (Postponed(inbox.id), "completed")
    assert inbox.state(held[0][1].id) is State.CLAIMED
    holder.commit()
    run_group(inbox, settle_and_claim, *group)
    assert (len(busy.take()), len(idle.take())) == (1, 1)


def test_concurrent_repeat_of_an_ack_sends_no_second_report(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    producer = tenant.agent()
    event = ask(producer, inbox)
    first = Player(inbox.database, acking(inbox, event), holding=True)
    second = Player(inbox.database, acking(inbox, event))
    second.wait_until_blocked()
    assert first.commit() == second.answer()
    assert len(producer.take()) == 1


def test_agents_that_complete_each_others_events_both_finish(
    inbox: AgentInbox, tenant: Tenant
) -> None:
    """Each turn also publishes to its own inbox, so the two need the inboxes in opposite orders."""
    other = tenant.agent()

    def answering(worker: AgentInbox, event: Event) -> Work:
        turn = Turn(ack=[Ack(event.id, event.generation)], publish=[worker.publication()])
        return lambda session: take_turn(session, worker.agent, turn)

    for _ in range(5):
        held = [(inbox, ask(other, inbox)), (other, ask(inbox, other))]
        for outcome in at_once(inbox.database, [answering(*pair) for pair in held]):
            assert not isinstance(outcome, Exception), outcome
        for worker in (inbox, other):
            assert sorted(e.json["type"] for e in worker.take()) == ["delivery_report", "t"]
